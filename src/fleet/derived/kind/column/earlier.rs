//! Lets the former methods of [`CrTable`] call those of [`Target`].

use super::Target;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::crsqlite::earlier::DerivedColumn;

impl DerivedColumn for Target {
    fn seed_from_clocks_sql(&self, cr: &CrTable, publishers: &[i64]) -> String {
        Target::seed_from_clocks_sql(self, cr, publishers)
    }

    fn managed_clock_sql(&self, cr: &CrTable, publishers: &[i64], unwritten: &str) -> String {
        Target::managed_clock_sql(self, cr, publishers, unwritten)
    }

    fn claimed_by_clock_sql(&self, cr: &CrTable) -> String {
        Target::claimed_by_clock_sql(self, cr)
    }

    fn unwritten_clock_sql(&self, cr: &CrTable) -> String {
        Target::unwritten_clock_sql(self, cr)
    }
}
