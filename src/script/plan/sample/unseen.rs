//! The large values that are too few for a row of the sample to stand for them.
//!
//! They follow the statements that take every row. One that selects only a few has them counted as its matches.

use rusqlite::{Connection, params_from_iter};

use super::WHAT;
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Sql, Table};
use crate::migration::script::Ddl;
use crate::plan::disk::Footprint;
use crate::statement::key::Key;

#[derive(Default)]
pub(in crate::plan) struct Unseen(Vec<Value>);

struct Value {
    table: String,
    column: String,
    bytes: u64,
}

impl Value {
    fn is_in(&self, table: &str) -> bool {
        self.table.eq_ignore_ascii_case(table)
    }
}

impl Unseen {
    /// Adds the largest value of a row.
    pub(super) fn add(
        &mut self,
        source: &Connection,
        table: &Table,
        key: &Key,
    ) -> Result<(), DbError> {
        let names: Vec<&String> = table.stored_columns().map(|column| &column.name).collect();
        let lengths =
            list(names.iter().map(|name| format!("ifnull(octet_length({}), 0)", ident(name))));
        let sql = format!("SELECT {lengths} FROM {} WHERE {}", table.sql(), table.scan.is_at());
        let lengths: Option<Vec<u64>> =
            source.first(WHAT, &sql, params_from_iter(key.position().0), |row| {
                (0..names.len()).map(|at| row.get(at)).collect()
            })?;
        let largest = lengths.into_iter().flatten().zip(names).max();
        self.0.extend(largest.map(|(bytes, column)| Value {
            table: table.name.clone(),
            column: column.clone(),
            bytes,
        }));
        Ok(())
    }

    /// Their sizes in a table.
    pub fn sizes(&self, table: &str) -> impl Iterator<Item = u64> {
        self.0.iter().filter(move |value| value.is_in(table)).map(|value| value.bytes)
    }

    /// Applies `step` to them, and adds that to its `footprint`. Returns what the undo log gets, before compression.
    pub fn follow(&mut self, step: &Step, footprint: &mut Footprint) -> u64 {
        match step.ddl() {
            Some(Ddl::DropColumn { table, column }) => {
                self.0.retain(|value| {
                    !value.is_in(table) || !value.column.eq_ignore_ascii_case(column)
                });
            }
            Some(Ddl::RenameTable { from, to }) => {
                self.0
                    .iter_mut()
                    .filter(|value| value.is_in(from))
                    .for_each(|value| value.table.clone_from(to));
            }
            _ => {
                self.0
                    .retain(|value| !step.dropped_table().is_some_and(|table| value.is_in(table)));
            }
        }
        let batched = step.batched().filter(|batched| batched.query.takes_every_row());
        let Some((batched, driver)) =
            batched.and_then(|batched| Some((batched, batched.driver()?)))
        else {
            return 0;
        };

        let (mut undo_bytes, mut copies) = (0, Vec::new());
        self.0.retain(|value| {
            let (is_written, stays) = match batched.verb {
                _ if !value.is_in(&driver.name) => (false, true),
                Verb::Insert => (batched.query.selects(&value.column), true),
                Verb::Update => (
                    batched.query.sets.contains(&value.column),
                    batched.value_reads.contains(&value.column),
                ),
                Verb::Delete => (true, false),
            };
            if !is_written {
                return true;
            }
            if batched.verb == Verb::Insert {
                copies.push(Value {
                    table: batched.clauses.table.clone(),
                    column: value.column.clone(),
                    ..*value
                });
            } else {
                undo_bytes += value.bytes;
            }
            // Either a copy or the undo log takes the value, and the log can reuse the pages of one that is removed.
            footprint.grown += if stays { value.bytes } else { 0 };
            footprint.dirtied += value.bytes;
            footprint.logged += value.bytes;
            footprint.indivisible = footprint.indivisible.max(value.bytes);
            stays
        });
        self.0.extend(copies);
        undo_bytes
    }
}
