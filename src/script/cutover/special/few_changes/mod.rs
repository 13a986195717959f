//! An `UPDATE` or a `DELETE` that changes few pages of a large table runs in the switch, and the table is not copied.
//!
//! What takes long is finding the rows. So the cut-over finds *candidates* beforehand, and keeps them current from its
//! log. The switch runs the author's statement, *narrowed* to the candidates, with undo records like any other statement there.
//!
//! | module | what it does |
//! |---|---|
//! | [`matching`] | decides from the statements and the schema whether narrowing keeps their meaning and bounds their cost |
//! | [`extent`] | bounds the rows and the pages that the switch changes |
//! | [`candidates`] | finds the rows, follows the application's writes, and gives the proof the statements that the switch will run |
//!
//! Candidates are not stored: a run that continues searches again. If they are too many, or a statement fails, the
//! cut-over begins again with copies, whose slices name the row.

mod candidates;
mod extent;
mod matching;

use std::collections::BTreeSet;

pub(crate) use self::candidates::verify;
pub(crate) use self::candidates::{Candidates, when_complete};
use self::extent::Extent;
pub(crate) use self::matching::narrow;
use crate::cutover::analyse::plan::Plan;
use crate::db::Table;
use crate::db::quote::list;
use crate::lineage::index_types::{SourceId, StepId};

/// A statement that the switch runs on the candidates of its table.
#[derive(Clone, Debug)]
pub(crate) struct Narrowed {
    pub step: StepId,
    pub source: SourceId,
    /// The text before `WHERE`, and after it.
    head: String,
    condition: String,
    duplicates: Option<Duplicates>,
    /// The candidates with which the switch is short.
    extent: Extent,
}

/// The condition `rowid NOT IN (SELECT min(rowid) FROM table GROUP BY columns)`. Its candidates are all rows that share
/// their group with another.
#[derive(Clone, Debug)]
struct Duplicates {
    /// The text before `GROUP BY`.
    head: String,
    /// The quoted columns.
    columns: Vec<String>,
    /// The operation that creates a unique index on them.
    index: usize,
}

impl Narrowed {
    /// Its condition, for the `rows` of `table` alone. The `CASE` keeps `SQLite` from searching by anything else.
    fn condition_within(&self, table: &Table, rows: &BTreeSet<i64>) -> String {
        let within = within(table, rows);
        let condition = match &self.duplicates {
            Some(Duplicates { head, columns, .. }) => {
                &format!("{head} NOT INDEXED WHERE {within} GROUP BY {})", columns.join(", "))
            }
            None => &self.condition,
        };
        format!("{within} AND CASE WHEN ({condition}) THEN 1 END")
    }
}

fn within(table: &Table, rows: &BTreeSet<i64>) -> String {
    format!("{} IN ({})", table.scan.columns(), list(rows.iter().map(i64::to_string)))
}

/// The query for the rowids of the rows that meet `condition`.
fn select(table: &Table, condition: &str) -> String {
    format!("SELECT {} FROM main.{} WHERE {condition}", table.scan.columns(), table.sql())
}

impl Plan {
    pub(crate) fn narrows(&self, step: StepId) -> bool {
        self.narrowed.iter().any(|one| one.step == step)
    }

    /// Whether the switch deletes all duplicates of the index that operation number `at` creates.
    pub(crate) fn deletes_duplicates_of(&self, at: usize) -> bool {
        self.narrowed.iter().flat_map(|one| &one.duplicates).any(|one| one.index == at)
    }

    /// The names before the file of the tables that narrowed and indexed statements write.
    pub(crate) fn narrowed_tables(&self) -> BTreeSet<&str> {
        let narrowed = self.narrowed.iter().map(|one| self.sources[one.source].table.name.as_str());
        narrowed.chain(self.indexed.tables.iter().map(String::as_str)).collect()
    }
}
