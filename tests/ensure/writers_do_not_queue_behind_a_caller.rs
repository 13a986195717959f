//! The statements that lock writers out are not tried behind a long transaction, and still get their turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::eventually;
use crate::database::{Database, UNIQUE};
use crate::server::{Server, shared};
use crate::sql::Sql;

const TABLES: &str = "CREATE TABLE events (id int PRIMARY KEY, a int) PARTITION BY HASH (id);
  CREATE TABLE e1 PARTITION OF events FOR VALUES WITH (MODULUS 1, REMAINDER 0);
  CREATE INDEX by_hand ON e1 (a);
  CREATE TABLE notes (id int); CREATE TABLE heir () INHERITS (notes)";
const INDEX: &str = "CREATE INDEX i ON events (a)";
const CHECK: &str = "ALTER TABLE notes ADD CONSTRAINT c CHECK (id > 0)";
const KEY: &str = "ALTER TABLE notes ADD CONSTRAINT k FOREIGN KEY (id) REFERENCES events";

#[test]
fn a_long_transaction_on_any_table_that_is_reached_is_waited_for() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(TABLES);
    for (statement, table) in [(INDEX, "e1"), (CHECK, "heir"), (KEY, "e1")] {
        let (writer, write) = (Sql::open(&scene.url), format!("DELETE FROM {table}"));
        writer.run(&format!("BEGIN; {write}"));
        scene.sql_file(statement);
        let before = shared().statements(&scene.database, "DECLARE statements");
        let mut caller = scene.start(&["-v"]);
        caller.wait_for(&format!("{write}) has a lock on the table"));
        assert_eq!(shared().statements(&scene.database, "DECLARE statements"), before);
        writer.run("COMMIT");
        caller.end().expect_complete();
    }
}

#[test]
fn a_long_transaction_that_begins_at_the_last_moment_is_not_queued_for() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(TABLES);
    scene.sql.run(&format!("ALTER DATABASE {} SET log_lock_waits = on", scene.database));
    scene.sql.run(&format!("ALTER DATABASE {} SET deadlock_timeout = '20ms'", scene.database));
    // The second transaction begins while the caller waits for the first.
    let writers = [Sql::open(&scene.url), Sql::open(&scene.url)];
    writers[0].run("BEGIN; DELETE FROM e1");
    scene.sql_file(INDEX);
    let mut caller = scene.start(&["-v"]);
    let looks = "SELECT count(*) FROM pg_stat_activity
      WHERE datname = current_database() AND query LIKE '/* look for open transactions%'";
    eventually("the caller waits for the first writer", || scene.sql.cell(looks) == "1");
    writers[1].run("BEGIN; DELETE FROM e1");
    writers[0].run("COMMIT");
    caller.wait_for("has a lock on the table");
    assert_eq!(shared().statements(&scene.database, "still waiting for"), 0);
    writers[1].run("COMMIT");
    caller.end().expect_complete();
}

#[test]
fn a_table_that_short_transactions_never_leave_free_gets_its_turn() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(TABLES);
    let is_over = Arc::new(AtomicBool::new(false));
    let write = |_| {
        let (writer, is_over) = (Sql::open(&scene.url), Arc::clone(&is_over));
        std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                writer.run(
                    "BEGIN; DELETE FROM events; SELECT pg_sleep(0.05 + random() / 20); COMMIT",
                );
            }
        })
    };
    let writers: Vec<_> = (0..3).map(write).collect();
    scene.sql_file(INDEX);
    let output = scene.ensure(&["--timeout", "2m"]);
    is_over.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(|writer| writer.join().unwrap());
    output.expect_complete();
}

#[test]
fn autovacuum_gives_way() {
    let server =
        Server::start_with(&["autovacuum=on", "autovacuum_naptime=1", "deadlock_timeout=200ms"]);
    let mut scene = Database::on(&server, UNIQUE);
    scene.sql.run(TABLES);
    scene.sql.run(
        "ALTER TABLE e1 SET (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1,
           fillfactor = 10);
         INSERT INTO events SELECT g, g FROM generate_series(1, 20000) g; DELETE FROM events",
    );
    let vacuums = "SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 'e1'::regclass";
    for (before, statement) in [(0, INDEX), (1, KEY)] {
        eventually("autovacuum has begun", || scene.sql.cell(vacuums) == "1");
        scene.sql_file(statement);
        scene.ensure(&["--timeout", "1m"]).expect_complete();
        assert!(server.statements("", "canceling autovacuum") > before);
    }
}

#[test]
fn verdicts_are_in_no_publication() {
    let scene = Database::new(UNIQUE);
    scene
        .sql
        .run("CREATE PUBLICATION p FOR ALL TABLES; INSERT INTO users VALUES (0, 'user7@example')");
    let published = "SELECT string_agg(tablename, ' ') FROM pg_publication_tables";
    scene.ensure(&[]).expect(1);
    assert_eq!((scene.has_verdicts(), scene.sql.cell(published).as_str()), (true, "users"));
    // Earlier releases have created an ordinary table.
    scene.sql.run("ALTER TABLE _dotfill_ensure SET LOGGED");
    scene.ensure(&["--retry"]).expect(1);
    assert_eq!((scene.has_verdicts(), scene.sql.cell(published).as_str()), (true, "users"));
}
