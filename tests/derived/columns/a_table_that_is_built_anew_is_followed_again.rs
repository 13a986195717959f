//! Applications change a table by building a new one, which takes our triggers along: the next run puts
//! them back, and a value that differs from the derived one by then is a user's.

use dotfill::internal::engine::{self, LookOptions, Outcome, RunError, Verdict};
use dotfill::internal::monitor::Quiet;
use rusqlite::Connection;

use crate::common::{PlainDb, plain_db};
use crate::job::{Job, assert_none, assert_sound, objects, one_column, threads};
use crate::watch::AfterCommit;

/// The documented way to change a table, here to one with another order of columns.
const REBUILD: &str = "BEGIN; CREATE TABLE new_t (target TEXT, id TEXT PRIMARY KEY, src TEXT NOT NULL);
    INSERT INTO new_t SELECT target, id, src FROM t; DROP TABLE t; ALTER TABLE new_t RENAME TO t; COMMIT";
const WRONG: &str = "SELECT count(*) FROM t WHERE target IS NOT 'v-' || src";

fn database() -> (PlainDb, Job) {
    let db = plain_db(
        "CREATE TABLE t (id TEXT PRIMARY KEY, src TEXT);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40)
         INSERT INTO t SELECT 'k' || i, 's' || i FROM n",
    );
    let job = Job::new(db.db(), one_column("t", "target", "TEXT", "'v-' || src", ""));
    (db, job)
}

fn value(db: &Connection, id: &str) -> Option<String> {
    db.query_row("SELECT target FROM t WHERE id = ?1", [id], |row| row.get(0)).unwrap()
}

#[test]
fn with_what_was_noted_before_and_written_meanwhile() {
    let (db, job) = database();
    job.run();
    let triggers = objects(&db, "\\_dotfill\\_1\\_%");
    db.execute_batch("UPDATE t SET src = 'before' WHERE id = 'k1'").unwrap();
    db.execute_batch("INSERT INTO t VALUES ('old', 'client', NULL), ('late', 'client', NULL)")
        .unwrap();
    db.execute_batch(REBUILD).unwrap();
    db.execute_batch(
        "UPDATE t SET target = 'mine' WHERE id IN ('k2', 'late');
         INSERT INTO t VALUES (NULL, 'new', 'row')",
    )
    .unwrap();
    let attested = engine::attest(&job.db, &job.migration, &threads(1), &Quiet);
    assert!(matches!(attested, Err(RunError::Refused { .. } | RunError::Unverified { .. })));
    let verdict = engine::verify(&job.db, &job.migration, &LookOptions::default(), &Quiet);
    assert_ne!(verdict.unwrap().verdict, Verdict::Equal);
    job.run();
    assert_eq!(objects(&db, "\\_dotfill\\_1\\_%"), triggers);
    db.execute_batch("UPDATE t SET src = 'after'").unwrap();
    job.run();
    for mine in ["k2", "late"] {
        assert_eq!(value(&db, mine).as_deref(), Some("mine"));
    }
    assert_none(&db, &format!("{WRONG} AND id NOT IN ('k2', 'late')"));
    assert_sound(&db);
}

#[test]
fn when_one_trigger_was_dropped_or_rewritten() {
    for sql in [
        "DROP TRIGGER _dotfill_1_source",
        "DROP TRIGGER _dotfill_1_insert",
        "DROP TABLE _dotfill_dirty_1",
        "DROP TABLE _dotfill_user_1",
        "ALTER TABLE t RENAME TO kept; CREATE TABLE t AS SELECT * FROM kept WHERE 0; DROP TABLE t;
         CREATE TABLE t (id TEXT PRIMARY KEY, src TEXT, target TEXT); INSERT INTO t SELECT * FROM kept",
    ] {
        let (db, job) = database();
        job.run();
        Connection::open(db.db()).unwrap().execute_batch(sql).unwrap();
        job.run();
        let writes = "UPDATE t SET src = 'after'; INSERT INTO t (id, src) VALUES ('new', 'row')";
        let app = Connection::open(db.db()).unwrap();
        app.execute_batch(writes).unwrap_or_else(|error| panic!("{sql}: {error}"));
        job.run();
        assert_none(&db, WRONG);
    }
}

#[test]
#[ignore = "slow"]
fn at_every_commit_of_a_run() {
    for at in 1.. {
        let (db, job) = database();
        let app = Connection::open(db.db()).unwrap();
        app.busy_timeout(std::time::Duration::from_secs(10)).unwrap();
        let monitor = AfterCommit::new(move |commits| {
            if commits == at {
                let column =
                    if app.prepare("SELECT target FROM t").is_ok() { "target" } else { "NULL" };
                app.execute_batch(&REBUILD.replace("SELECT target", &format!("SELECT {column}")))
                    .unwrap();
            }
        });
        job.run_to(Outcome::Complete, &monitor);
        assert_none(&db, WRONG);
        // The last commits come after the proof.
        job.run();
        db.execute_batch("UPDATE t SET src = 'after' WHERE id > 'k3'").unwrap();
        job.run();
        assert_none(&db, WRONG);
        if monitor.commits() < at {
            assert!(at > 10, "premise: only {at} commits");
            return;
        }
    }
}

#[test]
fn a_users_value_stays_if_its_row_is_written_just_after_the_triggers_are_back() {
    let (db, job) = database();
    job.run();
    db.execute_batch(REBUILD).unwrap();
    db.execute_batch("UPDATE t SET target = 'mine' WHERE id IN ('k1', 'k2', 'k3')").unwrap();
    let app = Connection::open(db.db()).unwrap();
    let mut writes = Some(
        "UPDATE t SET src = src, target = target WHERE id = 'k1'; UPDATE t SET id = 'a' WHERE id = 'k2';
         UPDATE t SET src = 'after' WHERE id IN ('k3', 'k4')",
    );
    let monitor = AfterCommit::new(move |_| {
        if let Some(sql) = writes.take_if(|_| !objects(&app, "\\_dotfill\\_1\\_source").is_empty())
        {
            app.execute_batch(sql).unwrap();
        }
    });
    job.run_to(Outcome::Complete, &monitor);
    let values = ["k1", "a", "k3", "k4"].map(|id| value(&db, id).unwrap());
    assert_eq!(values, ["mine", "mine", "mine", "v-after"]);
}
