//! An INVALID index that somebody has left behind: its name exists, and it is worth nothing.

use crate::database::{Database, INDEX, UNIQUE, ends};
use crate::sql::Sql;

fn with_leftover() -> Database {
    let scene = Database::new(UNIQUE);
    scene.sql.run("INSERT INTO users VALUES (-1, 'USER7@example')");
    let left = scene
        .sql
        .try_run(&format!("CREATE UNIQUE INDEX CONCURRENTLY {INDEX} ON users (lower(email))"));
    assert!(left.is_err());
    assert_eq!(scene.valid(), "f");
    scene.sql.run("DELETE FROM users WHERE id < 0");
    scene
}

#[test]
#[ignore = "slow"]
fn it_is_removed_and_built() {
    let scene = with_leftover();
    let trap = format!("CREATE UNIQUE INDEX IF NOT EXISTS {INDEX} ON users (lower(email))");
    scene.sql.run(&trap);
    assert_eq!(scene.valid(), "f", "IF NOT EXISTS has said yes");

    let output = scene.ensure(&[]).expect_complete();
    assert_eq!(output.json["indexes"][0]["how"], "built");
}

#[test]
fn callers_at_once_remove_it_once() {
    let scene = with_leftover();
    for output in ends(scene.callers(6, &[])) {
        output.expect_complete();
    }
    assert_eq!(scene.builds(), 1);
}

#[test]
#[ignore = "slow"]
fn one_with_another_definition_is_called_a_leftover_and_the_command_helps() {
    let mut scene = with_leftover();
    scene.migration(&UNIQUE.replace("lower(email)", "upper(email)"));
    let output = scene.ensure(&[]).expect(2);
    output.expect_words(&[
        "a failed build has left it behind",
        "wanted (upper(email)), found (lower(email))",
    ]);
    assert_eq!(scene.valid(), "f");
    let command = "DROP INDEX CONCURRENTLY \"public\".\"users_email\"";
    output.expect_words(&[command]);
    scene.sql.run(command);
    scene.ensure(&[]).expect_complete();
}

/// It would slow every write for ever, and refuse some.
#[test]
#[ignore = "slow"]
fn what_a_failure_could_not_take_back_the_next_call_does() {
    let scene = Database::new(UNIQUE);
    scene.sql.run("INSERT INTO users VALUES (-1, 'USER7@example')");
    let reader = Sql::open(&scene.url);
    reader.run("BEGIN; SELECT count(*) FROM users");
    scene.ensure(&[]).expect(1).expect_words(&["an INVALID index is left"]);
    assert_eq!(scene.valid(), "f");
    reader.run("COMMIT");
    assert_eq!(scene.ensure(&[]).expect(1).json["earlier"], true);
    assert_eq!(scene.valid(), "");
    assert_eq!(scene.builds(), 1);
}
