//! Methods that earlier releases had on [`CrTable`]. They take a derived column, which a higher crate defines.

use super::CrTable;

#[doc(hidden, alias = "internal")]
pub trait DerivedColumn {
    fn seed_from_clocks_sql(&self, cr: &CrTable, publishers: &[i64]) -> String;
    fn managed_clock_sql(&self, cr: &CrTable, publishers: &[i64], unwritten: &str) -> String;
    fn claimed_by_clock_sql(&self, cr: &CrTable) -> String;
    fn unwritten_clock_sql(&self, cr: &CrTable) -> String;
}

impl CrTable {
    pub fn seed(&self, target: &impl DerivedColumn, publishers: &[i64]) -> String {
        target.seed_from_clocks_sql(self, publishers)
    }

    pub fn managed(
        &self,
        target: &impl DerivedColumn,
        publishers: &[i64],
        unwritten: &str,
    ) -> String {
        target.managed_clock_sql(self, publishers, unwritten)
    }

    pub fn claims(&self, target: &impl DerivedColumn) -> String {
        target.claimed_by_clock_sql(self)
    }

    pub fn is_unwritten(&self, target: &impl DerivedColumn) -> String {
        target.unwritten_clock_sql(self)
    }
}
