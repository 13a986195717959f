//! Readers derive ahead of the writer. Once another connection has committed, the verifiers read the lists again.

use rusqlite::config::DbConfig;

use crate::common::plain_db;
use crate::common::watch::AfterCommit;
use crate::sets::set::{Job, PROJECTS, rows, tags};

#[test]
fn and_derived_again() {
    let db = plain_db(&format!(
        "{PROJECTS}; WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 500)
         INSERT INTO projects (id, tags) SELECT i, '[\"old\"]' FROM i"
    ));
    let mut job = Job::new(db.db(), tags("json", ""));
    job.options.tuning.batch_rows_max = 50;
    let conn = rusqlite::Connection::open(db.db()).unwrap();
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    let application = AfterCommit::new(move |_| {
        if conn.query_row("SELECT 1 FROM tag_adds", [], |_| Ok(())).is_ok() {
            conn.execute("UPDATE projects SET tags = '[\"new\"]' WHERE id = 500", []).unwrap();
        }
    });

    job.try_run(&application).unwrap();
    assert_eq!(rows(&db, "SELECT element FROM tag_adds WHERE id = 500"), ["Text(\"new\")"]);
}
