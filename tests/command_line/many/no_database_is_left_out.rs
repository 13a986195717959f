//! Over many databases, exit code 0 means all of them, and steering commands reach the whole run.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::common::without_read_override;
use crate::many::many_files_are_done_side_by_side::{Tenants, is_filled, tells};
use crate::scene::eventually;

#[test]
fn whatever_cannot_be_found_or_read_is_named_and_fails_the_run() {
    for (db, prepare, named) in [
        ("tenants", "rm -r tenants/more; head -c 4096 /dev/zero > tenants/zeros.db", "zeros.db"),
        ("tenants", "rm -r tenants/more; ln -s /nowhere tenants/disk", "tenants/disk"),
        ("'tenants/*.db'", "ln -s /nowhere/a.db tenants/link.db", "link.db"),
        ("'tenants/*/*.db'", "ln -s /nowhere tenants/disk", "tenants/disk"),
        ("tenants/0.db --db typo.db", "true", "typo.db"),
    ] {
        let tenants = Tenants::new(2, 3);
        tenants.0.shell(prepare).expect(0);
        let said = tenants.call(&format!("run m.toml --db {db}"));
        assert_ne!(said.code, 0, "{said:#?}");
        tells(&said, &[named]);
    }
    let tenants = Tenants::new(2, 3);
    tenants.0.shell("cp \"$(command -v dotfill)\" .; chmod 000 tenants/more").expect(0);
    let said = without_read_override(|| tenants.0.shell("./dotfill run m.toml --db tenants"));
    tenants.0.shell("chmod 755 tenants/more").expect(0);
    tells(&said.expect(1), &["cannot list the folder", "tenants/more"]);
}

#[test]
fn odd_names_linked_folders_and_unquoted_patterns_are_migrated() {
    let tenants = Tenants::new(3, 3);
    let prepare = "mkdir far; cp t.db far/x.db; ln -s ../far tenants/far; ln -s .. tenants/up
                   cp t.db \"tenants/$(printf 'm\\374ller').db\"; echo notes > tenants/README";
    tenants.0.shell(prepare).expect(0);
    tells(&tenants.call("run --db tenants/*.db m.toml").expect(0), &["3 databases verified"]);
    tells(&tenants.run("").expect(0), &["5 databases verified"]);
    tells(&tenants.call("status m.toml --db tenants").expect(0), &["5 databases", "README"]);
    tenants.assert_filled("far/x.db");
    tenants.call("digest labels --db tenants/*.db").expect(2).says(&["one database"]);
    assert!(!tenants.0.path("tenants/.dotfill-runs").exists());
}

#[test]
fn a_folder_with_backups_is_refused() {
    for backup in ["a.db.bak", "old/a.db", "a-backup.db", "a copy.db", "a (1).db", "a.20270105.db"]
    {
        let tenants = Tenants::new(0, 3);
        let prepare = format!(
            "mkdir -p all/old; for db in a.db a-2.db old-b.db '{backup}'; do cp t.db \"all/$db\"; done"
        );
        tenants.0.shell(&prepare).expect(0);
        tenants.call("run m.toml --db all").expect(2).says(&[backup, "may be a backup"]);
        tenants.0.shell(&format!("cmp t.db all/a.db && rm 'all/{backup}'")).expect(0);
        tells(&tenants.call("run m.toml --db all").expect(0), &["3 databases verified"]);
    }
}

#[test]
fn folders_that_look_like_connection_parameters_are_paths() {
    let tenants = Tenants::new(0, 3);
    let prepare = "for t in 'tenant=a b' 'password=c d'; do mkdir -p \"service=mail/$t\"; cp t.db \"service=mail/$t\"; done
                   find service=mail -name t.db > list";
    tenants.0.shell(prepare).expect(0);
    for (db, verified) in [
        ("- < list", "2 databases verified"),
        ("@list", "2 databases verified"),
        ("'service=mail/*=? ?/t.db'", "2 databases verified"),
        ("'service=*/password=c d/*.db' --db 'service=*/tenant=a b/t.db'", "2 databases verified"),
    ] {
        tells(&tenants.call(&format!("run m.toml --db {db}")).expect(0), &[verified]);
    }
    tenants.assert_filled("service=mail/tenant=a b/t.db");

    let said = tenants.0.shell("echo 'service=web password=sec*ret' | dotfill run m.toml --db -");
    let text = format!("{said:?}");
    assert!(
        said.code != 0 && text.contains("connection parameters") && !text.contains("sec*"),
        "{text}"
    );
}

#[test]
fn the_journal_does_not_overwrite_another_file() {
    let tenants = Tenants::new(1, 3);
    tenants.0.write("labels.files", "tenants/0.db\n");
    tenants.call("run m.toml --db @labels.files").expect(2).says(&["another file has this name"]);
}

#[test]
fn rollback_and_forget_can_be_repeated() {
    let tenants = Tenants::new(4, 3);
    tenants.call("run m.toml --db 'tenants/*.db'").expect(0);
    tenants.call("rollback lables --db 'tenants/**/*.db'").expect(2);
    for verb in ["rollback", "rollback", "forget", "forget"] {
        tells(
            &tenants.call(&format!("{verb} labels --db 'tenants/**/*.db'")).expect(0),
            &["nothing to do"],
        );
    }
    let ours = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill*'";
    assert_eq!(tenants.conn("tenants/0.db").query_row(ours, [], |row| row.get(0)), Ok(0));
}

#[test]
fn pause_and_stop_hold_for_databases_that_the_run_has_not_reached() {
    let tenants = Tenants::new(6, 20);
    let untouched = fs::read(tenants.0.path("tenants/4.db")).unwrap();
    tenants.call("pause m.toml --db 'tenants/**/*.db'").expect(0);
    std::thread::scope(|scope| {
        let running = scope.spawn(|| tenants.run(""));
        // From another working directory, and with the databases named in another way.
        let stop = || tenants.0.shell("cd tenants/more; dotfill stop labels --db .");
        eventually("it is stopped", || stop().code == 0);
        tells(&running.join().unwrap().expect(4), &["6 not started", "`dotfill stop`"]);
    });
    assert_eq!(fs::read(tenants.0.path("tenants/4.db")).unwrap(), untouched);
    std::thread::scope(|scope| {
        let running = scope.spawn(|| tenants.run(""));
        eventually("it runs", || tenants.call("rollback m.toml --db 'tenants/**/*.db'").code == 5);
        let waiting = scope.spawn(|| tenants.call("wait labels --db 'tenants/**/*.db'"));
        tenants.call("resume labels --db 'tenants/**/*.db'").expect(0);
        tells(&running.join().unwrap().expect(0), &["6 databases verified"]);
        tells(&waiting.join().unwrap().expect(0), &["6 databases verified"]);
    });
    assert!(!tenants.0.path("tenants/.dotfill-runs").exists());
}

#[test]
#[ignore = "slow"]
fn follow_needs_few_descriptors_and_takes_in_new_databases() {
    let tenants = Tenants::new(30, 3);
    let is_complete = |name: &str| {
        let empty = "SELECT count(*) FROM t WHERE label IS NULL";
        is_filled(&tenants, name)
            && tenants.conn(name).query_row(empty, [], |row| row.get(0)) == Ok(0)
    };
    std::thread::scope(|scope| {
        let run = "ulimit -n 128; timeout 100 dotfill run m.toml --db 'tenants/**/*.db' --follow --threads 30";
        let running = scope.spawn(|| tenants.0.shell(run));
        eventually("the first pass is over", || {
            tenants.call("status labels --db 'tenants/**/*.db'").code == 0
        });
        tenants.conn("tenants/28.db").execute("INSERT INTO t (a) VALUES ('late')", []).unwrap();
        eventually("the new row is filled", || is_complete("tenants/28.db"));
        tenants.0.shell("cp t.db new; mv new tenants/new.db").expect(0);
        eventually("the new database is filled", || is_complete("tenants/new.db"));
        // Another database in the same inode.
        tenants.0.shell("cp t.db tenants/0.db").expect(0);
        eventually("the replaced database is filled", || is_complete("tenants/0.db"));
        tenants.call("stop labels --db 'tenants/**/*.db'").expect(0);
        running.join().unwrap().expect(4);
    });
}

#[test]
fn a_sql_file_is_followed_on_every_database() {
    let tenants = Tenants::new(3, 3);
    tenants.0.write("mark.sql", "UPDATE t SET a = '#' || a WHERE a NOT LIKE '#%';");
    let marked = || {
        let sql = "SELECT group_concat(a) FROM t";
        tenants.conn("tenants/2.db").query_row(sql, [], |row| row.get::<_, String>(0)).unwrap()
    };
    std::thread::scope(|scope| {
        let run = "timeout 100 dotfill run mark.sql --db 'tenants/**/*.db' --follow --threads 1";
        let running = scope.spawn(|| tenants.0.shell(run));
        eventually("the first pass is over", || {
            tenants.call("status mark --db 'tenants/**/*.db'").code == 0
        });
        tenants.conn("tenants/2.db").execute("INSERT INTO t (a) VALUES ('late')", []).unwrap();
        eventually("the new row is updated", || marked() == "#1,#2,#3,#late");
        tenants.call("stop mark --db 'tenants/**/*.db'").expect(0);
        running.join().unwrap().expect(4);
    });
}

/// Starts a run, and returns a function that waits for its next line.
fn start_run(tenants: &Tenants, flags: &[&str]) -> (Child, impl FnMut() -> String + use<>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    command.args(["run", "m.toml", "--db", "tenants/**/*.db", "--json"]).args(flags);
    let mut run = command.current_dir(tenants.0.path("")).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(run.stdout.take().unwrap()).lines();
    (run, move || lines.next().unwrap().unwrap())
}

fn lock(tenants: &Tenants, name: &str) -> rusqlite::Connection {
    let conn = tenants.conn(name);
    conn.execute_batch("BEGIN IMMEDIATE").unwrap();
    conn
}

#[test]
fn a_signal_after_the_last_database_does_not_hide_a_new_one() {
    let tenants = Tenants::new(1, 1);
    // The full pipe holds the run while it reports its only database.
    let script = r#"head -c 65536 /dev/zero; exec "$0" run m.toml --db 'tenants/**/*.db' --json"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_dotfill")]).current_dir(tenants.0.path(""));
    let run = shell.stdout(Stdio::piped()).spawn().unwrap();
    eventually("the database is done", || is_filled(&tenants, "tenants/0.db"));
    // An earlier signal only misses the case.
    std::thread::sleep(Duration::from_millis(500));
    fs::copy(tenants.0.path("t.db"), tenants.0.path("tenants/new.db")).unwrap();
    kill_process(Pid::from_child(&run), Signal::INT).unwrap();
    let code = run.wait_with_output().unwrap().status.code();
    assert!(code == Some(4) || is_filled(&tenants, "tenants/new.db"), "{code:?}");
}

#[test]
fn a_briefly_locked_database_does_not_wait_behind_one_that_stays_locked() {
    for names in [["tenants/0.db", "tenants/2.db"], ["tenants/2.db", "tenants/0.db"]] {
        let tenants = Tenants::new(3, 1);
        let [brief, lasting] = names.map(|name| lock(&tenants, name));
        let (mut run, mut next_line) = start_run(&tenants, &["--threads", "1"]);
        next_line();
        // A run that has not seen both locks by then only misses the case.
        std::thread::sleep(Duration::from_millis(300));
        drop(brief);
        let second = next_line();
        drop(lasting);
        assert!(run.wait().unwrap().success() && second.contains(names[0]), "{second}");
    }
}

#[test]
fn stop_reaches_a_follower_whose_first_databases_are_gone() {
    let tenants = Tenants::new(0, 1);
    fs::copy(tenants.0.path("t.db"), tenants.0.path("tenants/more/1.db")).unwrap();
    let (mut run, mut next_line) = start_run(&tenants, &["--follow"]);
    next_line();
    tenants.0.shell("rm tenants/more/1.db; mv t.db tenants").expect(0);
    while !next_line().contains("t.db") {}
    let stop = tenants.call("stop m.toml --db 'tenants/**/*.db'");
    run.kill().unwrap();
    run.wait().unwrap();
    stop.expect(0);
    assert!(!tenants.0.path("tenants/more/.dotfill-runs").exists());
}
