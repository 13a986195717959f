//! cr-sqlite numbers the keys of rows in a table of its own. A row that was written without its triggers is missing there.

use crate::common::{Replica, migration_file};
use crate::scenario::{DERIVE, NATIVE, run};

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
