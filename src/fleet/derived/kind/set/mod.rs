//! Where the new form of a set lives: the tables of adds and removes, the view of what is visible,
//! and our own side tables beside them. Owns the SQL; knows nothing of threads, speed or order.
//!
//! # Definitions
//! `adds(key.., element, dot)` holds a fact per row, and nothing else; `removes(dot)` holds the dots
//! of facts that were removed. An element is visible in an object that exists while it has an add
//! of the object's present life whose dot is not in `removes` ([`lives`]).
//!
//! An add is *migrated* when its dot is the migration dot of its key and element in some life
//! ([`crate::exchange::digest::dot`]): that can be computed from the row alone. It is *clockless* when
//! cr-sqlite has no clock row for it (in a plain table every row is). Clockless migrated adds are
//! ours; every other row is a user's and is never touched.
//!
//! # Invariants
//! While the old form is authoritative, the clockless migrated adds of each object are exactly its
//! elements of the old form, but for those that have a clock row of a deletion, and but for objects
//! that are noted. That is a function of what the replicas share.

pub(crate) mod clocks;
pub mod deltas;
pub mod earlier;
pub mod elements;
pub mod epoch;
pub mod lasting;
mod listed;
pub(crate) mod lives;
pub mod mode;
pub mod notes;
mod plain;
#[cfg(test)]
pub(crate) mod plans;
pub mod read;
pub mod resolve;
pub mod schema;
mod sorted;
pub mod sql;
pub mod tables;
pub mod verify;
pub mod view;
pub mod write;

use self::tables::SetTables;
use super::{Kind, Ship, Subject};
use crate::db::Table;
use crate::db::crdt::Layout;
use crate::db::keys::{side_declarations, side_keys};
use crate::exchange::digest::dot::DotDeriver;
use crate::job::state::{ChangeKind, ClosedObjects, Mode};
use crate::migration::SetFormat;

/// Where the old form is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldForm {
    /// A text in a column of the table.
    Column {
        /// The column, unquoted, as the schema spells it.
        column: String,
        /// How its text holds a set.
        format: SetFormat,
    },
    /// Rows of another table.
    Rows {
        /// The table, unquoted, as the schema spells it.
        table: String,
        /// Its column that holds the element.
        element: String,
        /// Its columns that hold the key, in the order of that key.
        key: Vec<String>,
    },
}

impl OldForm {
    /// What it is called: its format, or `rows`.
    pub(crate) const fn as_str(&self) -> &'static str {
        match self {
            Self::Column { format, .. } => format.as_str(),
            Self::Rows { .. } => "rows",
        }
    }
}

/// One set of every row of a table.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct SetTarget {
    /// The number of the change in this database; names its side tables.
    pub n: i64,
    /// The table of the objects, walked by its key.
    pub table: Table,
    /// The old form.
    pub old: OldForm,
    /// The UPDATE that may change it, as the event of a trigger; empty if it is not here.
    pub old_update: String,
    /// The tables from which REPLACE can remove rows.
    pub replaceable: Vec<notes::Replaceable>,
    /// The table of adds, unquoted.
    pub adds: String,
    /// The table of removes, unquoted.
    pub removes: String,
    /// The view, unquoted.
    pub view: String,
    /// True if flawed elements are left out and counted; false if they stop the run.
    pub skip_malformed: bool,
    /// The objects whose epoch is closed.
    pub closed: ClosedObjects,
    /// The mode of its migration.
    pub mode: Mode,
    /// Where the new form lives.
    pub layout: Layout,
    /// Derives the migration dots.
    pub dots: DotDeriver,
    /// Whether adds are held against the old form.
    pub compares: bool,
    /// Which of its tables were there when it was resolved.
    pub tables: SetTables,
    /// Whether its view is still that of an [`earlier`] release.
    pub is_earlier: bool,
    /// Whether its copy of the [`clocks`] is complete.
    pub has_clock_copy: bool,
}

impl SetTarget {
    /// The quoted key columns, which table and adds share.
    pub fn keys(&self) -> Vec<String> {
        self.table.keys()
    }

    /// The key columns after `prefix` and a dot.
    pub(crate) fn keys_of(&self, prefix: &str) -> Vec<String> {
        self.table.keys_of(prefix)
    }

    /// The columns of our side tables that hold a key: `k1, k2, ..`.
    pub(crate) fn side_keys(&self) -> Vec<String> {
        side_keys(&self.table)
    }

    /// The declarations of those columns.
    pub(crate) fn side_declarations(&self) -> String {
        side_declarations(&self.table, 'k')
    }

    /// The name of the table of noted keys.
    pub(crate) fn dirty_table(&self) -> String {
        format!("_dotfill_dirty_{}", self.n)
    }

    /// The name of the table that holds the last key that the fill has passed.
    pub(crate) fn frontier_table(&self) -> String {
        format!("_dotfill_frontier_{}", self.n)
    }

    /// The name of the table of objects whose epoch is closed before that of the others.
    pub(crate) fn cohort_table(&self) -> String {
        format!("_dotfill_cohort_{}", self.n)
    }
}

impl Kind for SetTarget {
    fn boxed(&self) -> Subject {
        Box::new(self.clone())
    }
    fn kind(&self) -> ChangeKind {
        ChangeKind::Set
    }
    fn ship(&self) -> Option<&dyn Ship> {
        Some(self)
    }
    fn as_set(&self) -> Option<&SetTarget> {
        Some(self)
    }
    fn n(&self) -> i64 {
        self.n
    }
    fn table(&self) -> &Table {
        &self.table
    }
    fn name(&self) -> &str {
        match &self.old {
            OldForm::Column { column, .. } => column,
            OldForm::Rows { table, .. } => table,
        }
    }
    fn form(&self) -> &str {
        self.old.as_str()
    }
    fn is_replicated(&self) -> bool {
        !self.layout.is_plain()
    }
    fn is_followed(&self) -> bool {
        self.closed != ClosedObjects::All
    }
    fn store(&self) -> Option<&str> {
        Some(&self.adds)
    }
}
