//! A stand-in for `CockroachDB`: a proxy in front of `PostgreSQL` that imitates the behaviours below. It shows
//! how dotfill handles what the sources describe, and proves nothing about the real server.
//!
//! Sources are CockroachDB's documentation, and files below `pkg/sql` of its source.
//!
//! | behaviour | versions | source |
//! |---|---|---|
//! | `to_regclass` does not exist | before 23.1 | release notes, #147362 |
//! | DDL commits the open transaction, unless `autocommit_before_ddl` is off | from 25.1 | release notes, #139871 |
//! | that variable is unknown | before 24.1 | release notes, #118440 |
//! | a new table cannot be changed in a transaction, unless `create_table_with_schema_locked` is off | from 26.1 | release notes of 26.1 |
//! | `crdb_internal` is refused | from 26.1 | release notes, #158085 |
//! | `SHOW JOBS` lists the jobs of all databases, and takes a list of ids | all | `delegate/show_jobs.go` |
//! | without ids it shortens descriptions of more than 70 characters | newer ones; here from 24.1 | `delegate/show_jobs.go` |
//! | `CANCEL JOB` ends a job | all | page "CANCEL JOB" |
//! | `CONCURRENTLY` changes nothing, and a failed build leaves nothing | all | page "CREATE INDEX" |
//! | index names are unique per table | all | page "CREATE INDEX" |
//!
//! dotfill also relies on these, which need no imitation or cannot be imitated:
//!
//! | behaviour | source |
//! |---|---|
//! | `pg_indexes` lists only finished indexes; newer `pg_index` lists others with `indisvalid` false | `pg_catalog.go` |
//! | `convalidated` may be true while a job validates, but the definition then ends in `NOT VALID` | `pg_catalog.go`, `show_create_clauses.go` |
//! | a printed index is not always valid SQL | `catalog/catformat/index.go` |
//! | a job's description is its statement with the table's full name | `alter_table.go` |

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use crate::database::Database;
use crate::server::shared;

/// Versions on both sides of every difference.
pub const VERSIONS: [u32; 4] = [221, 243, 252, 262];

const SCHEMA: &str = "CREATE SCHEMA copies;
  CREATE TABLE jobs (job_id int8, description text, status text DEFAULT 'running',
    job_type text DEFAULT 'NEW SCHEMA CHANGE', fraction_completed float8 DEFAULT 0.4);
  CREATE VIEW short_jobs AS SELECT job_id, status, job_type, fraction_completed,
    CASE WHEN length(description) > 70 THEN left(description, 59) || ' \u{2026} ' || right(description, 7)
      ELSE description END AS description FROM jobs";

/// A scene whose URL leads to the stand-in for a version, such as 221 for 22.1. Its own session is direct,
/// and the table `jobs` holds what `SHOW JOBS` lists.
pub fn standin(version: u32, migration: &str) -> Database {
    let mut scene = Database::new(migration);
    scene.sql.run(SCHEMA);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    scene.url = scene.url.replace(&format!(":{}/", shared().port), &format!(":{port}/"));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            std::thread::spawn(move || serve(client, version));
        }
    });
    scene
}

fn serve(mut client: TcpStream, version: u32) -> std::io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", shared().port))?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || (std::io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
    let mut session = Session { version, turned_off: Vec::new() };
    // The first message has no byte for its kind.
    let mut kind = Vec::new();
    let mut forward = || -> std::io::Result<()> {
        let mut length = [0; 4];
        client.read_exact(&mut kind).and_then(|()| client.read_exact(&mut length))?;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        client.read_exact(&mut body)?;
        if kind == b"P" {
            let end = 1 + body[1..].iter().position(|byte| *byte == 0).unwrap();
            let sql = session.translate(str::from_utf8(&body[1..end]).unwrap());
            body.splice(1..end, sql.bytes());
        }
        // The copy gets a schema of its own, so that its index may have the name of the table's.
        let copy = b"\"public\".\"_dotfill_copy\"";
        while let Some(at) = body.windows(copy.len()).position(|text| text == copy) {
            body[at + 1..at + 7].copy_from_slice(b"copies");
        }
        server.write_all(&[&kind[..], &(body.len() as u32 + 4).to_be_bytes(), &body].concat())?;
        kind = vec![0];
        Ok(())
    };
    while forward().is_ok() {}
    server.shutdown(Shutdown::Both)
}

struct Session {
    version: u32,
    turned_off: Vec<&'static str>,
}

impl Session {
    fn translate(&mut self, sql: &str) -> String {
        let version = self.version;
        let variables = [("autocommit_before_ddl", 241), ("create_table_with_schema_locked", 253)];
        for (name, since) in variables {
            if version >= since && sql.contains(name) {
                self.turned_off.retain(|other| *other != name);
                self.turned_off.extend(sql.ends_with("off").then_some(name));
                return "SELECT".to_owned();
            }
        }
        let is_on = |name: &str, since: u32| version >= since && !self.turned_off.contains(&name);
        let changes_copy = sql.contains("_dotfill_copy") && !sql.contains("(LIKE");
        if version < 231 && sql.contains("to_regclass") || version >= 261 && sql.contains("crdb_") {
            return "SELECT this_version_refuses_that()".to_owned();
        } else if changes_copy && is_on("create_table_with_schema_locked", 261) {
            return "SELECT the_table_is_schema_locked()".to_owned();
        } else if sql == "BEGIN" && is_on("autocommit_before_ddl", 251) {
            return "SELECT".to_owned();
        } else if let Some(id) = sql.strip_prefix("CANCEL JOB ") {
            return format!("UPDATE jobs SET status = 'canceled' WHERE job_id = {id}");
        }
        let name = format!("'CockroachDB CCL v{}.{}.0' AS version", version / 10, version % 10);
        sql.replace("version()", &name)
            .replace("CONCURRENTLY ", "")
            .replace("[SHOW JOBS]", if version >= 241 { "short_jobs" } else { "jobs" })
            .replace("[SHOW JOBS VALUES", "(SELECT * FROM jobs WHERE job_id IN (VALUES")
            .replace(")] WHERE job_type", "))) AS jobs WHERE job_type")
    }
}
