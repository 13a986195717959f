//! A NULL that a user wrote over a value is a value.

use crate::common::dotfill;
use crate::crsqlite::scenario::{DERIVE, Pair, command};

#[test]
fn at_version_2_before_the_run() {
    let pair = Pair::with_clockless_column(DERIVE);
    pair.a.run("UPDATE machines SET owner = 'mine' WHERE id = 1", []);
    pair.a.run("UPDATE machines SET owner = NULL WHERE id = 1", []);
    assert_eq!(pair.a.owner_version(1), Some(2), "premise");
    pair.assert_settles(&[(1, None)]);
}

#[test]
fn at_version_2_after_the_run() {
    let pair = Pair::filled(DERIVE);
    pair.b.run("UPDATE machines SET owner = 'theirs' WHERE id = 1", []);
    pair.b.run("UPDATE machines SET owner = NULL WHERE id = 1", []);
    assert!(pair.b.owner_version(1) >= Some(2), "premise");
    pair.assert_settles(&[(1, None)]);
}

#[test]
fn over_a_migrated_value_without_fill_null() {
    let toml = format!("{DERIVE}fill_null = false\n");
    let pair = Pair::filled(&toml);
    pair.a.run("UPDATE machines SET owner = NULL WHERE id = 1", []);
    assert_eq!(pair.a.owner_version(1), Some(2), "as every write of a user");
    pair.assert_settles(&[(1, None)]);
}

#[test]
fn over_a_migrated_value_it_gets_version_2() {
    let pair = Pair::filled(DERIVE);
    pair.a.run("UPDATE machines SET owner = NULL WHERE id = 1", []);
    assert_eq!(pair.a.owner_version(1), Some(2), "an INSERT's NULL has version 1");
    pair.assert_settles(&[(1, None)]);
}

#[test]
fn a_migration_of_an_earlier_release_gets_that_trigger_without_a_warning() {
    let pair = Pair::filled(DERIVE);
    pair.a.run("DROP TRIGGER _dotfill_1_raise_update", []);
    dotfill(&["doctor", "--db", pair.a.db()]).expect(0);

    let run = command("run", &pair.migration, &pair.a).expect_complete();
    assert!(!run.stderr.contains("triggers"), "{}", run.stderr);
    pair.a.run("UPDATE machines SET owner = NULL WHERE id = 1", []);
    pair.assert_settles(&[(1, None)]);
}
