//! Another tool, which knows nothing of our lock, is building the index already.

use crate::database::{Database, INDEX, UNIQUE};
use crate::sql::Sql;

fn other_tool(scene: &Database) -> std::thread::JoinHandle<Result<(), String>> {
    let sql = format!("CREATE UNIQUE INDEX CONCURRENTLY {INDEX} ON users (lower(email))");
    Sql::open(&scene.url).start(&sql)
}

#[test]
#[ignore = "slow"]
fn it_is_attached_to_and_not_removed() {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    let other = other_tool(&scene);
    let pid = scene.building();
    let held = scene.ensure(&["--no-wait"]).expect(5);
    held.expect_words(&[&format!("pid {pid} builds it"), "not valid"]);
    let waiters = scene.waiters(3, &[]);
    writer.run("COMMIT");
    assert_eq!(other.join().unwrap(), Ok(()));
    for waiter in waiters {
        assert_eq!(waiter.end().expect_complete().json["indexes"][0]["how"], "attached");
    }
    assert_eq!(scene.builds(), 0);
}

#[test]
#[ignore = "slow"]
fn when_it_fails_we_build() {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    let other = other_tool(&scene);
    let pid = scene.building();
    let waiters = scene.waiters(3, &[]);
    scene.sql.run(&format!("SELECT pg_cancel_backend({pid})"));
    assert!(other.join().unwrap().is_err());
    writer.run("COMMIT");
    for waiter in waiters {
        waiter.end().expect_complete();
    }
    assert_eq!(scene.builds(), 1);
}

#[test]
#[ignore = "slow"]
fn a_build_that_locks_writers_out_is_waited_for() {
    let scene = Database::new(UNIQUE);
    let other = Sql::open(&scene.url);
    other.run(&format!("BEGIN; CREATE UNIQUE INDEX {INDEX} ON users (lower(email))"));
    let waiters = scene.waiters(2, &[]);
    other.run("COMMIT");
    for waiter in waiters {
        waiter.end().expect_complete();
    }
}
