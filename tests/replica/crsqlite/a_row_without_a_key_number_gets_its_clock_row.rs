//! cr-sqlite numbers the keys of rows in a table of its own. A row that was written without its triggers is missing there.

use crate::common::{Replica, dotfill, migration_file};
use crate::crsqlite::scenario::{DERIVE, NATIVE, run};

#[test]
fn whether_values_are_derived_or_published() {
    for (toml, records) in [(DERIVE, 0), (NATIVE, 19)] {
        let replica = Replica::machines();
        replica.insert_machines(21);
        replica.run("DELETE FROM machines WHERE id = 5", []);
        replica.run("UPDATE machines SET app = NULL WHERE id = 9", []);
        replica.alter("machines", "ALTER TABLE machines ADD COLUMN owner TEXT");
        replica.run("DELETE FROM machines__crsql_clock WHERE key = 7", []);
        assert_eq!(replica.run("DELETE FROM machines__crsql_pks WHERE id = 7", []), 1);

        run(&migration_file(replica.folder(), toml), &replica);

        assert_eq!(replica.owner(7).as_deref(), Some("o-app-7"));
        let versions = [5, 6, 7, 9].map(|id| replica.owner_version(id));
        assert_eq!(versions, [None, Some(0), Some(0), None]);
        let published = "SELECT count(DISTINCT db_version || '/' || seq) FROM machines__crsql_clock \
                         WHERE col_name = 'owner' AND db_version > 0";
        assert_eq!(replica.count(published), records);
    }
}

/// Ranges without a gap get their clock rows without a look at each row.
#[test]
fn among_dense_keys_exactly_the_filled_cells_get_one() {
    let replica = Replica::machines();
    replica.insert_machines(200);
    replica.alter("machines", "ALTER TABLE machines ADD COLUMN owner TEXT");
    // Each is alone in a batch. The key 133.5 must not stand in for row 133, which has no key number.
    replica
        .execute_batch(
            "DELETE FROM machines__crsql_clock WHERE col_name = 'owner';
             DELETE FROM machines WHERE id = 50;
             UPDATE machines SET app = NULL WHERE id = 70;
             UPDATE machines SET owner = 'ada' WHERE id = 90;
             INSERT INTO machines__crsql_clock VALUES (110, 'owner', 0, 0, 0, 0, '0');
             DELETE FROM machines__crsql_clock WHERE key = 133;
             UPDATE machines__crsql_pks SET id = 133.5 WHERE id = 133;",
        )
        .unwrap();

    let file = migration_file(replica.folder(), DERIVE);
    dotfill(&["run", &file, "--db", replica.db(), "--batch-rows-max", "10", "--json"])
        .expect_complete();

    let managed = "SELECT p.id FROM machines__crsql_clock AS c JOIN machines__crsql_pks AS p \
                   ON p.__crsql_key = c.key WHERE col_name = 'owner' AND col_version = 0";
    let counts = format!("SELECT count(*) FROM ({managed})");
    assert_eq!(replica.count(&counts), 197);
    assert_eq!(replica.count(&format!("{counts} WHERE id IN (50, 70, 90, 133.5)")), 0);
}

/// A large table is searched only if its keys differ from the numbered ones.
#[test]
fn in_a_large_table_no_other_key_stands_in_for_it() {
    let unnumbered = "DELETE FROM machines__crsql_clock WHERE key = 7; DELETE FROM machines__crsql_pks WHERE id = 7";
    // As after a change of the row's key that no trigger has seen.
    let rekeyed = "UPDATE machines__crsql_pks SET id = 9000 WHERE id = 7";
    for (flags, damage) in [(&[][..], unnumbered), (&["--no-pages"], unnumbered), (&[], rekeyed)] {
        let replica = Replica::machines();
        replica.insert_machines(4300);
        replica.alter("machines", "ALTER TABLE machines ADD COLUMN owner TEXT");
        replica
            .execute_batch(&format!(
                "DELETE FROM machines__crsql_clock WHERE col_name = 'owner'; {damage};
                 DELETE FROM machines WHERE id = 4200;"
            ))
            .unwrap();

        let file = migration_file(replica.folder(), DERIVE);
        dotfill(&[&["run", &file, "--db", replica.db(), "--json"], flags].concat())
            .expect_complete();

        let versions = [6, 7, 4200, 4300].map(|id| replica.owner_version(id));
        assert_eq!(versions, [Some(0), Some(0), None, Some(0)], "{flags:?} {damage}");
    }
}
