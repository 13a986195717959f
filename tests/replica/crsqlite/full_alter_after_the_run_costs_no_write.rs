//! cr-sqlite's full `crsql_commit_alter` stamps values that have no clock row: as if a user had written
//! them, which can beat what a user did write elsewhere. What dotfill fills has one.

use crate::common::{Records, dotfill, merge, merge_both_ways};
use crate::crsqlite::scenario::{DERIVE, Pair, command, run};

const ZONE: &str = "ALTER TABLE machines ADD COLUMN zone TEXT";

#[test]
#[ignore = "slow"]
fn of_a_user_in_whatever_order_replicas_meet() {
    for (who, first) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let pair = Pair::filled(DERIVE);
        let both = pair.both();
        // Less than the derived value: a tie would go to that.
        both[who].run("UPDATE machines SET owner = 'a-user' WHERE id = 1", []);
        let before = both.map(Records::of);
        for (replica, before) in both.iter().zip(&before) {
            replica.alter("machines", ZONE);
            before.assert_none_created(replica);
        }
        merge(both[first], both[1 - first]);
        merge(both[1 - first], both[first]);
        pair.assert_settles(&[(1, Some("a-user"))]);
    }
}

#[test]
fn of_rows_that_came_after_it_or_were_changed() {
    let pair = Pair::filled(DERIVE);
    pair.a.run("INSERT INTO machines(id, app) VALUES (101, 'new')", []);
    pair.a.run("UPDATE machines SET app = 'moved' WHERE id = 2", []);
    pair.a.run("UPDATE machines SET id = 103 WHERE id = 3", []);
    pair.assert_settles(&[]);
    let before = Records::of(&pair.a);
    pair.a.alter("machines", ZONE);
    before.assert_none_created(&pair.a);
    pair.b.run("UPDATE machines SET owner = 'a-user' WHERE id IN (2, 101, 103)", []);
    pair.assert_settles(&[(2, Some("a-user")), (101, Some("a-user")), (103, Some("a-user"))]);
}

#[test]
fn once_it_is_closed_either() {
    let pair = Pair::filled(DERIVE);
    for replica in pair.both() {
        command("close", &pair.migration, replica).expect(0);
        let before = Records::of(replica);
        replica.alter("machines", ZONE);
        before.assert_none_created(replica);
        command("verify", &pair.migration, replica).expect(0);
    }
    pair.b.run("UPDATE machines SET owner = 'a-user' WHERE id = 1", []);
    merge_both_ways(&pair.a, &pair.b);
    pair.assert_equal(&[(1, Some("a-user"))]);
}

/// A file that an earlier version of dotfill has filled.
#[test]
fn and_values_that_had_no_clock_row_are_reported() {
    let pair = Pair::filled(DERIVE);
    pair.a.run("DELETE FROM machines__crsql_clock WHERE db_version = 0", []);
    let before = Records::of(&pair.a);
    pair.a.alter("machines", ZONE);
    assert_eq!(pair.a.owner_version(1), Some(1), "premise: a full alter stamps at version 1");
    let stamped = Records::of(&pair.a);
    assert_eq!(stamped.of_column("owner").count(), 20, "premise: every value");
    assert_eq!(
        stamped.versions, before.versions,
        "premise: under the last db_version, so a peer that has seen it never asks for them"
    );
    let report = dotfill(&["doctor", "--db", pair.a.db(), "--json"]);
    report.expect_words(&["machines", "owner", "stamped"]);

    pair.b.alter("machines", ZONE);
    merge_both_ways(&pair.a, &pair.b);
    pair.assert_equal(&[]);
    for replica in pair.both() {
        assert_eq!(run(&pair.migration, replica).counter("rows_written"), 0);
    }
    pair.assert_equal(&[]);
}
