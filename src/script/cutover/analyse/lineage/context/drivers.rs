//! Which table drives an inner join: each row of the result is traced to one of its rows.
//!
//! Every choice gives the same rows. It only decides how many of them a write affects.

use std::cmp::Reverse;

use super::super::model::{Part, Source};
use super::catalog::Catalog;
use crate::script::ledger::cutover::Sizes;

/// What precedes the name of a preferred table in the stored sizes.
const PREFIX: &str = "_dotfill_driver ";

/// Makes `source` drive its joins in a plan with these sizes. The entry is too large to be counted again.
pub(crate) fn prefer_driver(sizes: &mut Sizes, source: &Source) {
    sizes.insert(format!("{PREFIX}{}", source.table.name), 1 << 32);
}

/// The names of the tables that drive their joins although others are larger.
pub(crate) fn preferred_drivers(sizes: &Sizes) -> impl Iterator<Item = &str> {
    sizes.keys().filter_map(|entry| entry.strip_prefix(PREFIX))
}

/// The order in which the tables of a join are tried.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DriverRank {
    /// Of two preferred tables, the smaller one was preferred to the other.
    Preferred(u64),
    /// The largest table reaches the fewest rows from each of its own.
    BySize(Reverse<u64>),
}

impl Catalog<'_> {
    pub fn driver_rank(&self, parts: &[Part]) -> DriverRank {
        let roots = parts.iter().filter_map(Part::root).map(|root| &self.sources[root]);
        let preferred =
            roots.filter(|root| preferred_drivers(self.sizes).any(|name| name == root.table.name));
        match preferred.map(|root| root.rows).min() {
            Some(rows) => DriverRank::Preferred(rows),
            None => DriverRank::BySize(Reverse(self.largest_source(parts))),
        }
    }
}
