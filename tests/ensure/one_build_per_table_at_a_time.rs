//! Builds on one table wait for each other's snapshots, so that there is one at a time: across
//! migrations, and beside other tools.

use crate::common::{dotfill, eventually, migration_file, start};
use crate::database::{Database, INDEX, UNIQUE, ends};
use crate::server::shared;
use crate::sql::Sql;

#[test]
#[ignore = "slow"]
fn migrations_of_one_table_build_one_after_the_other() {
    let scene = Database::new(UNIQUE);
    let folder = tempfile::tempdir().unwrap();
    let writer = scene.writer();
    let mut running: Vec<_> = ["id", "email", "gone"]
        .map(|column| {
            let place = folder.path().join(column);
            std::fs::create_dir(&place).unwrap();
            let text = format!(
                "id = \"{column}\"\n[[change]]\nkind = \"index\"\nname = \"on_{column}\"\n\
                 table = \"users\"\ncolumns = [\"{column}\"]\n"
            );
            let file = migration_file(&place, &text);
            let args = ["ensure", &file, "--url", &scene.url, "--json", "-v", "--timeout", "3m"];
            (format!("on_{column}"), start(&args))
        })
        .into();
    let pid = scene.building();
    let build = scene.sql.cell(&format!("SELECT query FROM pg_stat_activity WHERE pid = {pid}"));
    for (_, caller) in running.iter_mut().filter(|(index, _)| !build.contains(index)) {
        caller.wait_for("waiting for it");
    }
    let at_it = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'CREATE INDEX CONC%'
      AND datname = current_database() AND state = 'active'";
    assert_eq!(scene.sql.cell(at_it), "1");
    writer.run("COMMIT");
    for (_, caller) in running {
        caller.end().expect_complete();
    }
    assert_eq!(shared().statements(&scene.database, "deadlock detected"), 0);
    assert_eq!(shared().statements(&scene.database, "CREATE INDEX CONCURRENTLY"), 3);
}

#[test]
fn an_operators_reindex_is_waited_for_and_nothing_removed() {
    let scene = Database::new(UNIQUE);
    let create = format!("CREATE UNIQUE INDEX CONCURRENTLY {INDEX} ON users (lower(email))");
    scene.sql.run("INSERT INTO users VALUES (-1, 'USER7@example')");
    assert!(scene.sql.try_run(&create).is_err(), "it is left INVALID");
    scene.sql.run("DELETE FROM users WHERE id < 0");
    let writer = scene.writer();
    let reindex = Sql::open(&scene.url).start(&format!("REINDEX INDEX CONCURRENTLY {INDEX}"));
    scene.building();
    let waiters = scene.waiters(2, &[]);
    writer.run("COMMIT");
    assert_eq!(reindex.join().unwrap(), Ok(()));
    for waiter in waiters {
        assert_eq!(waiter.end().expect_complete().json["indexes"][0]["how"], "attached");
    }
    assert_eq!(scene.builds(), 0);
    assert_eq!(shared().statements(&scene.database, "DROP INDEX"), 0);
}

#[test]
#[ignore = "slow"]
fn callers_who_wait_have_no_connection() {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    let callers = scene.callers(12, &[]);
    scene.building();
    let ours = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'dotfill %'
      AND datname = current_database()";
    // One builds, one watches it, and one looks.
    eventually("the others have given theirs back", || {
        scene.sql.cell(ours).parse::<u32>().unwrap() <= 3
    });
    writer.run("COMMIT");
    for output in ends(callers) {
        output.expect_complete();
    }
    assert_eq!(scene.builds(), 1);
}

#[test]
#[ignore = "slow"]
fn a_table_that_another_migration_rewrites_is_waited_for_until_the_time_is_over() {
    let scene = Database::new(UNIQUE);
    let locker = Sql::open(&scene.url);
    locker.run("BEGIN; LOCK TABLE users IN ACCESS EXCLUSIVE MODE");
    let output = scene.time_out(4000, "has or wants a lock on the table").expect(4);
    assert_eq!(output.json["building"], false);
    scene.ensure(&["--no-wait"]).expect(4);
    output.expect_words(&["LOCK TABLE users"]);
    let status = dotfill(&["status", &scene.file, "--url", &scene.url, "--json"]).expect(4);
    assert_eq!(status.json["migrations"][0]["indexes"][0]["state"], "locked", "{}", status.json);
    locker.run("COMMIT");
    scene.ensure(&[]).expect_complete();
}
