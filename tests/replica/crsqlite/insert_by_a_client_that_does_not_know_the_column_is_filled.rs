//! An INSERT that leaves the target out is filled, where it happened and where it was merged.

use crate::common::{Clock, merge};
use crate::crsqlite::scenario::{CRSQL_TRIGGERS, DERIVE, Pair, command, run, triggers};

#[test]
fn after_the_run() {
    let pair = Pair::filled(DERIVE);
    pair.a.run("INSERT INTO machines(id, app) VALUES (101, 'new')", []);
    assert_eq!(pair.a.owner_version(101), Some(1), "premise: NULL, stamped at version 1");
    merge(&pair.a, &pair.b);
    assert_eq!(pair.b.owner_version(101), Some(1), "premise: the NULL is shipped");
    pair.assert_settles(&[]);
    assert_eq!(pair.b.owner(101).as_deref(), Some("o-new"));
}

#[test]
fn before_the_run() {
    let pair = Pair::with_nulls_at_version_1(DERIVE);
    pair.run();
    pair.assert_equal(&[]);
    pair.assert_settles(&[]);
}

#[test]
fn and_the_filled_cell_keeps_its_clock_row_at_version_0_without_a_record() {
    let pair = Pair::with_nulls_at_version_1(DERIVE);
    let before = pair.both().map(|replica| replica.owner_clock(1).unwrap());
    pair.run();
    for (replica, before) in pair.both().iter().zip(before) {
        assert_eq!(replica.owner_clock(1), Some(Clock { col_version: 0, db_version: 0, ..before }));
    }
}

#[test]
fn on_a_replica_that_lacks_the_column() {
    let pair = Pair::without_column(DERIVE);
    run(&pair.migration, &pair.a);
    pair.b.run("INSERT INTO machines(id, app) VALUES (101, 'new')", []);
    merge(&pair.b, &pair.a);
    assert_eq!(pair.a.owner_clock(101), None, "premise: nothing is shipped for the column");
    pair.assert_settles(&[]);
    assert_eq!(pair.a.owner(101).as_deref(), Some("o-new"));
}

#[test]
fn while_an_insert_that_knows_it_is_a_users() {
    let pair = Pair::filled(DERIVE);
    pair.a.run("INSERT INTO machines(id, app, owner) VALUES (101, 'new', 'mine')", []);
    pair.assert_settles(&[(101, Some("mine"))]);
}

#[test]
fn unless_null_has_a_meaning_of_its_own() {
    let toml = format!("{DERIVE}fill_null = false\n");
    let pair = Pair::filled(&toml);
    pair.a.run("INSERT INTO machines(id, app) VALUES (101, 'new')", []);
    pair.assert_settles(&[(101, None)]);
}

#[test]
fn if_the_column_has_a_default_too() {
    let pair = Pair::without_column(DERIVE);
    for replica in pair.both() {
        replica.alter("machines", "ALTER TABLE machines ADD COLUMN owner TEXT NOT NULL DEFAULT ''");
    }
    pair.a.run("INSERT INTO machines(id, app) VALUES (101, 'before')", []);
    pair.run();
    pair.a.run("INSERT INTO machines(id, app) VALUES (102, 'new')", []);
    pair.b.run("INSERT OR REPLACE INTO machines(id, app) VALUES (5, 'again')", []);
    pair.b.run("UPDATE machines SET owner = 'mine' WHERE id = 6", []);
    assert_eq!(pair.a.owner(102).as_deref(), Some(""), "premise: what the insert leaves");
    pair.assert_settles(&[(6, Some("mine"))]);
    for replica in pair.both() {
        command("rollback", &pair.migration, replica).expect(0);
        let values = "SELECT count(*) FROM machines WHERE owner <> ''";
        assert_eq!(replica.count(values), 1, "the default is back, but for the user's");
        assert_eq!(triggers(replica), CRSQL_TRIGGERS, "ours are gone");
    }
}
