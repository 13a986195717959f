//! Which tables are replicated, and which are being altered, at each statement of a file.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::db::DbError;
use crate::db::crdt::crsqlite::damage::clocked_tables;
use crate::migration::script::Statement;
use crate::migration::script::crsql::Control;
use crate::text::name::SqlName;

/// The replicated tables, by their names in lower case.
#[derive(Debug, Default)]
pub(crate) struct ReplicatedTables {
    all: BTreeSet<String>,
    /// Those between `crsql_begin_alter` and `crsql_commit_alter`.
    altering: BTreeSet<String>,
}

impl ReplicatedTables {
    pub fn read(conn: &Connection) -> Result<Self, DbError> {
        let all = clocked_tables(conn)?.iter().map(|name| name.to_ascii_lowercase()).collect();
        Ok(Self { all, ..Self::default() })
    }

    pub fn contains(&self, table: &str) -> bool {
        self.all.contains(&table.to_ascii_lowercase())
    }

    pub fn is_altering(&self, table: &str) -> bool {
        self.altering.contains(&table.to_ascii_lowercase())
    }

    /// Whether a write to `table` makes change records at this point.
    pub fn is_recording(&self, table: &str) -> bool {
        self.contains(table) && !self.is_altering(table)
    }

    /// Whether `step` writes rows that make change records.
    pub fn records(&self, step: &Step) -> bool {
        step.written_tables().any(|table| self.is_recording(table))
    }

    /// A table whose alter has begun and is not committed.
    pub fn open_alter(&self) -> Option<&str> {
        self.altering.first().map(String::as_str)
    }

    /// The replicated table that `step` alters or drops without `crsql_begin_alter`.
    pub fn altered_without_call<'s>(&self, step: &'s Step) -> Option<&'s SqlName> {
        step.ddl()?.changed_table().filter(|table| self.is_recording(table))
    }

    /// Moves past `statement`.
    pub fn follow(&mut self, statement: &Statement) {
        for call in statement.control_calls() {
            let table = call.table.to_ascii_lowercase();
            match call.control {
                Control::AsCrr => _ = self.all.insert(table),
                Control::AsTable => _ = self.all.remove(&table),
                Control::BeginAlter => _ = self.altering.insert(table),
                Control::CommitAlter => {
                    self.altering.remove(&table);
                    self.all.insert(table);
                }
                Control::AsOrdered | Control::Finalize => {}
            }
        }
    }
}
