//! The tables and columns that a statement can read and write, including those that it only joins.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::joined::Joined;
use crate::db::DbError;
use crate::db::authorizer::{Access, Action};

/// What a statement accesses, by name.
#[derive(Default)]
pub(crate) struct Accesses {
    pub reads: BTreeSet<String>,
    pub writes: BTreeSet<String>,
    /// The written tables into which it or one of its triggers inserts.
    pub inserts: BTreeSet<String>,
    /// Tables, each with a column that is read.
    pub columns: BTreeSet<(String, String)>,
    /// Triggers, views and common table expressions.
    pub through: BTreeSet<String>,
}

impl Accesses {
    /// Completes what the authorizer has `reported` for `sql`.
    pub fn new(scratch: &Connection, sql: &str, reported: Vec<Access>) -> Result<Self, DbError> {
        let mut accesses = Self::default();
        for Access { action, through } in reported {
            accesses.through.extend(through);
            match action {
                Action::Read { table, column } => _ = accesses.columns.insert((table, column)),
                Action::Insert(table) => {
                    accesses.inserts.insert(table.clone());
                    accesses.writes.insert(table);
                }
                Action::Delete(table) | Action::Update { table, .. } => {
                    accesses.writes.insert(table);
                }
                Action::Call(_) | Action::Other => {}
            }
        }
        let joined = Joined::of(scratch, sql, &accesses.through)?;
        accesses.columns.extend(joined.reads);
        accesses.reads.extend(accesses.columns.iter().map(|(table, _)| table.clone()));
        accesses.through.extend(joined.through);
        Ok(accesses)
    }
}
