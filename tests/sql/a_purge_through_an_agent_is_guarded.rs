//! A Corrosion agent commits a batch after dotfill has judged it. A stand-in for the agent lets the application write
//! in between.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::common::{Client, corrosion_tables};
use crate::sql_file::SqlFile;

const SCHEMA: &str = "CREATE TABLE mails (id TEXT NOT NULL PRIMARY KEY, sent TEXT);
    CREATE TABLE stars (mail TEXT NOT NULL PRIMARY KEY);
    CREATE TABLE files (id INTEGER NOT NULL PRIMARY KEY, mail TEXT); CREATE TABLE archive (id, mail);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 20)
    INSERT INTO mails SELECT 'm''' || x, '2001-01-01' FROM c; INSERT INTO files SELECT rowid, id FROM mails";
const OLD: &str =
    "sent < date('now', '-1 day') AND sent < CURRENT_DATE AND id NOT IN (SELECT mail FROM stars)";

/// The statements of a request; `None` if the connection has none.
fn read_request(stream: &TcpStream) -> Option<Vec<String>> {
    let mut reader = BufReader::new(stream);
    let headers = (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
    let lengths = headers.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; lengths.last()?];
    reader.read_exact(&mut body).unwrap();
    Some(serde_json::from_slice(&body).unwrap())
}

/// Runs `sql`. The application makes `write` just before the agent gets the first batch that deletes a mail.
fn run_overtaken(sql: &str, write: &str) -> SqlFile {
    let (mut scene, listener) =
        (SqlFile::new(SCHEMA, sql), TcpListener::bind("127.0.0.1:0").unwrap());
    let (agent, address) = (Client::open(&scene.db), listener.local_addr().unwrap());
    for table in ["mails", "stars", "files"] {
        agent.run("SELECT crsql_as_crr(?1)", [table]);
    }
    corrosion_tables(&agent);
    let config = scene.folder.path("agent.toml");
    let settings = format!("db.path = '{}'\napi.addr = '{address}'", scene.db.display());
    std::fs::write(&config, settings).unwrap();
    scene.options.agent = Some(config);

    let mut write = Some(write.to_owned());
    let server = std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let Some(statements) = read_request(&stream) else { return };
            let deletes = statements.iter().any(|sql| sql.starts_with("DELETE FROM \"mails\""));
            if let Some(write) = write.take_if(|_| deletes) {
                agent.run(&write, []);
            }
            let transaction = agent.unchecked_transaction().unwrap();
            let done = statements.iter().try_for_each(|sql| transaction.execute_batch(sql));
            let answer = match done.and_then(|()| transaction.commit()) {
                Ok(()) => serde_json::json!({"results": []}),
                Err(error) => serde_json::json!({"results": [{"error": error.to_string()}]}),
            };
            write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{answer}").unwrap();
        }
    });
    scene.run();
    drop(TcpStream::connect(address).unwrap());
    server.join().unwrap();
    scene
}

#[test]
fn a_row_that_comes_into_use_stays_with_its_children() {
    let sql = format!(
        "DELETE FROM files WHERE mail IN (SELECT id FROM mails WHERE {OLD}); DELETE FROM mails WHERE {OLD}"
    );
    let scene = run_overtaken(&sql, "INSERT INTO stars VALUES ('m''1')");
    assert_eq!(scene.read("SELECT rowid FROM mails UNION ALL SELECT id FROM files"), "1,1");
}

#[test]
fn a_new_child_is_not_left_without_its_parent() {
    let of_old = format!("FROM files WHERE mail IN (SELECT id FROM mails WHERE {OLD})");
    let sql = format!(
        "INSERT INTO archive SELECT * {of_old}; DELETE {of_old}; DELETE FROM mails WHERE {OLD}"
    );
    let scene = run_overtaken(&sql, "INSERT INTO files VALUES (99, 'm''1')");
    assert_eq!(scene.read("SELECT rowid FROM mails UNION ALL SELECT id FROM files"), "");
    assert_eq!(scene.read("SELECT count(*) || ',' || max(id) FROM archive"), "21,99");
}

#[test]
fn a_condition_that_the_agent_cannot_evaluate_still_runs() {
    let sql = format!("DELETE FROM mails WHERE random() NOT NULL AND {OLD}");
    let scene = run_overtaken(&sql, "INSERT INTO stars VALUES ('m''20')");
    assert_eq!(scene.read("SELECT rowid FROM mails"), "20");
}
