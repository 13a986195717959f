//! The statements that a slice runs, and what each of them reads and writes.

use std::collections::BTreeSet;

use super::part::Part;
use crate::connection::seeded::Seeding;
use crate::lineage::index_types::{ObjectId, SourceId, StepId};
use crate::migration::script::ParsedSql;
use crate::text::name::SqlName;

/// What must run or exist for the rows of an object to be right.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    Operation(usize),
    /// Names are in lower case.
    Trigger(String),
    View(String),
    /// The ids of the `Numbering` with this number.
    Numbering(usize),
}

/// One statement as a private database runs it. A step of the file has any number of them.
#[derive(Clone, Debug)]
pub struct Operation {
    pub step: StepId,
    pub sql: ParsedSql,
    pub role: Role,
}

impl Operation {
    /// The name of `object` and its rowid as SQL, if it inserts there.
    pub fn inserts_into(&self, object: ObjectId) -> Option<(&str, &str)> {
        let Role::Rows(rows) = &self.role else { return None };
        let inserted = rows.inserted.iter().find(|one| one.object == object)?;
        Some((&inserted.name, &inserted.rowid))
    }

    /// See [`RowAccess::is_refill`].
    pub fn is_refill(&self) -> bool {
        matches!(&self.role, Role::Rows(rows) if rows.is_refill)
    }

    /// See [`RowAccess::seeding`].
    pub fn seeding(&self) -> Option<&Seeding> {
        if let Role::Rows(rows) = &self.role { rows.seeding.as_ref() } else { None }
    }

    /// See [`RowAccess::nullable_ids`].
    pub fn nullable_ids(&self) -> &[(String, String)] {
        if let Role::Rows(rows) = &self.role { &rows.nullable_ids } else { &[] }
    }
}

/// What an operation does.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a file has few operations")]
pub enum Role {
    /// Creates or alters a table. `visits_rows` if it checks or rewrites them.
    Define {
        object: ObjectId,
        visits_rows: bool,
    },
    DropTable {
        object: ObjectId,
    },
    /// Creates the stand-in of a search index that exists.
    StandIn {
        object: ObjectId,
    },
    /// `is_on_source` if the statement would also run before the file.
    CreateIndex {
        object: ObjectId,
        name: SqlName,
        is_unique: bool,
        is_on_source: bool,
    },
    DropIndex {
        object: ObjectId,
        name: SqlName,
    },
    /// Creates a trigger or a view.
    Create(Use),
    /// Drops a trigger or a view.
    Drop,
    Rows(RowAccess),
}

/// What a statement reads and writes, with its triggers and foreign key actions.
#[derive(Clone, Debug, Default)]
pub struct RowAccess {
    pub reads: BTreeSet<ObjectId>,
    pub writes: BTreeSet<ObjectId>,
    /// The columns that it reads, each by its object and its name in lower case.
    pub columns: BTreeSet<(ObjectId, String)>,
    /// The indexes through which it finds rows.
    pub searched_indexes: BTreeSet<SqlName>,
    /// The most rows of a source that it goes through.
    pub size: u64,
    /// The tables with `AUTOINCREMENT` into which it inserts.
    pub counters: Vec<Counter>,
    /// Whether the ids that it assigns may differ from one connection to another: by its query plan, or by a counter.
    pub ids_vary: bool,
    /// The tables, each with its rowid as SQL, for which it gives ids that may be NULL. `SQLite` would assign those.
    pub(crate) nullable_ids: Vec<(String, String)>,
    /// The objects with rowids into which it inserts.
    pub inserted: BTreeSet<InsertedTable>,
    /// What its random values derive from, if all slices must agree on them.
    pub seeding: Option<Seeding>,
    /// The text of its step, if the calls of the user's functions must name their rows there.
    pub step_with_rows: Option<ParsedSql>,
    /// The search indexes whose triggers slices leave out. The next operations refill those.
    pub refilled: BTreeSet<ObjectId>,
    /// Whether it is such an operation, and no statement of the file.
    pub is_refill: bool,
    /// If it is volatile, the only columns whose values differ each time, where those are known.
    pub varying: Option<BTreeSet<String>>,
    /// Whether more than the clock varies those columns.
    pub is_random: bool,
    /// Why it depends on all rows that it can read, if it does.
    pub opaque: Option<&'static str>,
    /// Why it cannot run in a private database, if it cannot.
    pub obstacle: Option<String>,
}

/// A query of which a statement only takes a summary, as a guard does that counts offending rows.
///
/// The summary depends on all rows. But it stays the same while the query has no row, and slices can show that it gets none.
#[derive(Clone, Debug)]
pub struct Probe {
    /// The query runs just before this operation.
    pub operation: usize,
    pub sql: ParsedSql,
    /// Its rows, as far as they have a root.
    pub parts: Vec<Part>,
    /// Whether it would find the same rows before the file.
    pub is_on_sources: bool,
}

/// A row of `sqlite_sequence` that an `INSERT` raises.
#[derive(Clone, Debug)]
pub struct Counter {
    pub object: ObjectId,
    /// The table's name at that statement.
    pub name: String,
    /// The source whose every rowid it inserts, if it does.
    pub source: Option<SourceId>,
    /// Whether it may take ids from the counter.
    pub assigns: bool,
}

/// A table with rowids into which a statement inserts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InsertedTable {
    pub object: ObjectId,
    /// The table's name at that statement.
    pub(crate) name: String,
    /// Its rowid as SQL.
    pub(crate) rowid: String,
}

/// The statements from operation number `first` on, with their numbers.
pub(crate) fn statements_from(
    operations: &[Operation],
    first: usize,
) -> impl Iterator<Item = (usize, &RowAccess)> {
    operations.iter().enumerate().skip(first).filter_map(|(at, one)| match &one.role {
        Role::Rows(rows) => Some((at, rows)),
        _ => None,
    })
}
