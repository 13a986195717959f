//! A replica that was off gets every row, whatever was filled meanwhile: change records are all that it
//! asks for, and the only one of a row may be that of the cell that was filled.

use crate::common::{Records, Replica, merge, merge_both_ways, migration_file};
use crate::crsqlite::scenario::run;

/// A table with nothing but its key and migrated columns.
const KEYS: &str = "CREATE TABLE k(id TEXT NOT NULL PRIMARY KEY, owner TEXT, zone TEXT)";

const BOTH: &str = r#"
id = "both"

[[change]]
kind = "column"
table = "k"
column = "owner"
type = "TEXT"
value = "'o-' || id"

[[change]]
kind = "column"
table = "k"
column = "zone"
type = "TEXT"
value = "'z-' || id"
"#;

struct Fleet {
    replicas: [Replica; 3],
    migration: String,
}

impl Fleet {
    fn new() -> Self {
        let replicas: [Replica; 3] = std::array::from_fn(|_| Replica::with_tables(KEYS, &["k"]));
        let migration = migration_file(replicas[0].folder(), BOTH);
        replicas[0].run("INSERT INTO k(id) VALUES ('old')", []);
        merge(&replicas[0], &replicas[1]);
        merge(&replicas[0], &replicas[2]);
        Self { replicas, migration }
    }

    fn run(&self, at: usize) {
        let before = Records::of(&self.replicas[at]).versions;
        assert_eq!(run(&self.migration, &self.replicas[at]).counter("change_records_written"), 0);
        assert_eq!(
            Records::of(&self.replicas[at]).versions,
            before,
            "nothing new is to be shipped"
        );
    }

    fn rows(&self, at: usize) -> Vec<Vec<rusqlite::types::Value>> {
        self.replicas[at].rows("SELECT id, owner, zone FROM k ORDER BY id", [])
    }

    fn assert_equal(&self, want: i64) {
        for at in 0..3 {
            let all = "SELECT count(*) FROM k WHERE owner = 'o-' || id AND zone = 'z-' || id";
            assert_eq!(self.replicas[at].count(all), want, "{at}: {:?}", self.rows(at));
            assert_eq!(self.rows(at), self.rows(0));
        }
    }
}

#[test]
#[ignore = "slow"]
fn that_was_inserted_by_a_client_that_does_not_know_the_column() {
    // Who fills before the row reaches the replica that was off, and who passes it on.
    for (fillers, from) in [(vec![0], 0), (vec![0, 1], 1), (vec![1], 1), (vec![0, 1], 0)] {
        let fleet = Fleet::new();
        (0..3).for_each(|at| fleet.run(at));
        fleet.replicas[0].run("INSERT INTO k(id) VALUES ('new'), ('newer')", []);
        merge(&fleet.replicas[0], &fleet.replicas[1]);
        for at in &fillers {
            fleet.run(*at);
        }
        assert!(merge(&fleet.replicas[from], &fleet.replicas[2]) > 0, "{fillers:?}, {from}");
        assert_eq!(fleet.replicas[2].count("SELECT count(*) FROM k"), 3, "{fillers:?}, {from}");
        (0..3).for_each(|at| fleet.run(at));
        fleet.assert_equal(3);
    }
}

#[test]
fn and_a_users_write_of_it_wins_everywhere() {
    for writer in 0..3 {
        let fleet = Fleet::new();
        (0..3).for_each(|at| fleet.run(at));
        // Less than any derived value, so that no comparison of values hides a tie.
        fleet.replicas[writer].run("UPDATE k SET owner = 'a' WHERE id = 'old'", []);
        for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 1), (1, 2), (2, 1), (1, 0)] {
            merge(&fleet.replicas[from], &fleet.replicas[to]);
        }
        (0..3).for_each(|at| fleet.run(at));
        for replica in &fleet.replicas {
            assert_eq!(replica.value::<String>("SELECT owner FROM k", []), "a");
            assert_eq!(replica.value::<String>("SELECT zone FROM k", []), "z-old");
        }
    }
}

#[test]
fn after_a_rollback_too() {
    let fleet = Fleet::new();
    let before = Records::of(&fleet.replicas[0]);
    fleet.run(0);
    crate::crsqlite::scenario::command("rollback", &fleet.migration, &fleet.replicas[0]).expect(0);
    let mut wanted = before;
    wanted.changes.retain(|change| change.column == "zone");
    assert_eq!(Records::of(&fleet.replicas[0]), wanted, "the row's last record is as it was");
    let late = Replica::with_tables(KEYS, &["k"]);
    merge_both_ways(&fleet.replicas[0], &late);
    assert_eq!(late.count("SELECT count(*) FROM k WHERE owner IS NULL AND zone IS NULL"), 1);
}
