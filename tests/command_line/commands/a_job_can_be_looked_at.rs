//! While a job runs, and afterwards: a page, numbers for Prometheus, and a program that hears of each phase.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::scene::{Scene, eventually};

/// Too many for one transaction.
const ROWS: u32 = 60_000;

/// The lines that a program has heard.
fn heard(folder: &Scene) -> Vec<Value> {
    let text = std::fs::read_to_string(folder.path("heard")).unwrap_or_default();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// A program that writes down what it hears.
fn program(folder: &Scene) -> String {
    folder.write("hear", format!("#!/bin/sh\necho said\ncat >> '{}'\n", folder.arg("heard")));
    std::fs::set_permissions(folder.path("hear"), std::fs::Permissions::from_mode(0o755)).unwrap();
    folder.arg("hear")
}

#[test]
#[ignore = "slow"]
fn a_page_and_its_numbers_are_served_while_it_runs() {
    let folder = Scene::with_rows(ROWS);
    // Free, as far as anybody can know.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let flags = ["--listen", &address, "--rows-per-second", "10000", "--json"];
    folder.run("run", &flags).expect(2).says(&["cannot listen", &address, "another address"]);
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema"), 1, "nothing is written");
    drop(taken);

    let running = folder.start("run", &flags);
    let get = |path: &str| {
        let answer = ureq::get(format!("http://{address}{path}")).call().ok()?;
        answer.into_body().read_to_string().ok()
    };
    eventually("it is filling", || folder.status()["percent"].as_f64() > Some(0.0));
    eventually("a pause is counted", || get("/metrics").unwrap().contains("dotfill_pauses_"));
    let numbers = get("/metrics").unwrap();
    for line in [
        "dotfill_rows{migration=\"labels\"} 60000.0",
        "dotfill_pauses_seconds_total{migration=\"labels\",reason=\"rows-per-second\"} ",
        "dotfill_write_lock_seconds_total{migration=\"labels\"} ",
        "dotfill_written_bytes_total{migration=\"labels\"} ",
        "dotfill_wal_bytes ",
        "# EOF",
    ] {
        assert!(numbers.contains(line), "{line}: {numbers}");
    }
    folder.run("pause", &[]).expect(0);
    eventually("the page says that it pauses", || {
        get("/").is_some_and(|page| page.contains(">paused</p>") && page.contains("http-equiv"))
    });
    let page = get("/?from=bookmark").unwrap();
    for part in [&folder.arg("t.db"), "'l-' || a", "Limits in force", "10,000", "--rows-per-second"]
    {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert_eq!(get("/elsewhere"), None);
    // More clients than the server keeps: with a huge body, with half a body, with half a header.
    let requests =
        ["Content-Length: 99999999999999\r\n\r\nab", "Content-Length: 5000\r\n\r\nab", "X"];
    let connect = |rest: &&str| {
        let mut client = TcpStream::connect(&address).unwrap();
        client.write_all(format!("POST / HTTP/1.1\r\nHost: x\r\n{rest}").as_bytes()).unwrap();
        client
    };
    let _stalled: Vec<_> = requests.iter().cycle().take(120).map(connect).collect();
    // The page reads the database; the metrics follow the job's next report of progress.
    eventually("the metrics say that it pauses", || {
        get("/metrics").unwrap().contains("dotfill_paused{migration=\"labels\"} 1")
    });
    folder.run("resume", &[]).expect(0);
    assert_eq!(running.end().expect(0).json()["outcome"], "done");
    assert_eq!(get("/"), None, "nobody listens any more");

    let page = folder.run("report", &[]).expect(0).stdout;
    for part in [">verified</p>", "100 %", "60,000", "<svg", "Paused for", "estimated", "labels"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    for part in ["http-equiv", "<script", "src=", "href=", "url("] {
        assert!(!page.replace("url(#", "").contains(part), "{part}: {page}");
    }
}

#[test]
fn text_of_the_database_is_text_on_the_page() {
    let folder = Scene::with_rows(ROWS);
    folder.conn().execute_batch("ALTER TABLE t RENAME TO \"<b>&t\"").unwrap();
    let file = crate::scene::MIGRATION.replace("\"t\"", "\"<b>&t\"");
    folder.write("m.toml", file);
    folder.run("report", &[]).expect(2).says(&["does not know it"]);
    folder.run("run", &[]).expect(0);
    let page = folder.run("report", &[]).expect(0).stdout;
    assert!(page.contains("&lt;b&gt;&amp;t") && !page.contains("<b>"), "{page}");
}

#[test]
fn a_program_hears_of_each_phase() {
    let folder = Scene::with_rows(ROWS);
    let program = program(&folder);
    folder.run("run", &["--on-event", "/no/such/program"]).expect(2).says(&["no such program"]);
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema"), 1, "nothing is written");

    let ended = folder.run("run", &["--on-event", &program, "--json"]).expect(0);
    assert_eq!(ended.json()["outcome"], "done", "what the program says is no result");
    let phases = |heard: &[Value]| -> Vec<[String; 2]> {
        let word = |line: &Value, name: &str| line[name].as_str().unwrap_or_default().to_owned();
        heard.iter().map(|line| [word(line, "phase"), word(line, "outcome")]).collect()
    };
    let told = heard(&folder);
    assert_eq!(phases(&told), [["filling", "in_progress"], ["following", "done"]]);
    assert_eq!((&told[1]["id"], &told[1]["rows_written"]), (&"labels".into(), &ROWS.into()));
    folder.run("run", &["--on-event", &program]).expect(0);
    assert_eq!(heard(&folder).len(), 2, "nothing has changed");

    folder.run("rollback", &[]).expect(0);
    folder.run("forget", &[]).expect(0);
    folder.conn().execute_batch("UPDATE t SET a = '{' WHERE id = 1700").unwrap();
    folder.write("m.toml", crate::scene::MIGRATION.replace("'l-' || a", "json(a)"));
    folder.run("run", &["--on-event", &program]).expect(1);
    let told = heard(&folder);
    let last = told.last().unwrap();
    assert_eq!((&last["phase"], &last["outcome"]), (&"failed".into(), &"failed".into()));
    assert!(last["reason"].as_str().unwrap().contains("malformed JSON"), "{last}");
}
