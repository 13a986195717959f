//! What a migration has read from the application's rows, and which later statements that rules out.
//!
//! The framework's transaction keeps the result of a query true until the migration ends. Online, the application
//! keeps writing. A migration that moves values through its own code would lose the ones that it has not seen.

use std::collections::{BTreeSet, HashSet};

use super::parameters::is_parameter;
use super::scratch::{ColumnName, Compiled, Scratch};
use crate::db::DbError;
use crate::migration::script::tokens::Tokens;

/// Exists from the migration's first query of rows.
pub(super) struct Queries {
    /// The columns at the time of that query.
    existing: BTreeSet<ColumnName>,
    read: BTreeSet<ColumnName>,
    /// The writes since then, without their values.
    shapes: HashSet<String>,
}

impl Queries {
    pub fn new(scratch: &Scratch) -> Result<Self, DbError> {
        Ok(Self { existing: scratch.columns()?, read: BTreeSet::new(), shapes: HashSet::new() })
    }

    /// `columns` is `None` for a query that only the framework's connection can compile.
    pub fn add_query(&mut self, columns: Option<&BTreeSet<ColumnName>>) {
        self.read.extend(columns.unwrap_or(&self.existing).intersection(&self.existing).cloned());
    }

    /// Notes a write, and returns why it cannot be held: a clause that follows the operation.
    pub fn add_write(&mut self, tokens: &Tokens<'_>, compiled: &Compiled) -> Option<&'static str> {
        // The values of such a loop would be out of date at the switch, and overwrite the application's.
        if !self.shapes.insert(shape(tokens)) {
            return Some("writes in a loop over rows");
        }
        let deletes_read = self.read.iter().any(|read| compiled.deleted.contains(&read.table));
        (deletes_read && self.shapes.len() > 1)
            .then_some("deletes rows that the migration has read and may have copied")
    }

    /// A column or table that a query has read, and that no longer exists in `scratch`.
    pub fn find_removed(&self, scratch: &Scratch) -> Result<Option<String>, DbError> {
        let name = |ColumnName { table, column }: &ColumnName| {
            if column.is_empty() { table.clone() } else { format!("{table}.{column}") }
        };
        Ok(self.read.difference(&scratch.columns()?).next().map(name))
    }
}

/// A statement without its values, which is the same in each round of a loop.
fn shape(tokens: &Tokens<'_>) -> String {
    let is_value = |word: &&str| {
        word.starts_with(|c: char| c.is_ascii_digit() || "-,.".contains(c))
            || word.ends_with('\'')
            || is_parameter(word)
            || ["null", "true", "false"].iter().any(|value| word.eq_ignore_ascii_case(value))
    };
    tokens.all().map(|at| tokens.word(at)).filter(|word| !is_value(word)).collect()
}
