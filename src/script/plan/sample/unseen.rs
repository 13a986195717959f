//! The large values that are too few for a row of the sample to stand for them.
//!
//! A statement takes the same share of them as of all rows. One that selects only a few has them counted as its matches.

use rusqlite::{Connection, params_from_iter};

use super::{BYTES_MAX, WHAT};
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::quote::{ident, list};
use crate::db::{DbError, Sql, Table};
use crate::locked::estimate::ratio;
use crate::migration::script::{Ddl, ParsedSql};
use crate::plan::trial::scaled;
use crate::runner::log::block::compress;
use crate::statement::key::Key;
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::select::Select;

/// So much of one value shows how well those of its column are compressed.
const COMPRESSED_BYTES: u64 = 1 << 20;

/// The functions whose result is about as large as their argument.
const KEEPING_SIZE: &str = "cast coalesce ifnull json jsonb lower nullif replace trim upper";

#[derive(Default)]
pub(in crate::plan) struct Unseen(Vec<Value>);

#[derive(Clone)]
struct Value {
    table: SqlName,
    column: SqlName,
    bytes: u64,
    /// How likely it is to be there after the statements so far.
    chance: f64,
    /// The share of its bytes that it takes in the undo log.
    compressed: f64,
}

impl Value {
    fn is_in(&self, table: &str) -> bool {
        self.table == table
    }

    fn is_of(&self, table: &str, column: &str) -> bool {
        self.is_in(table) && self.column == column
    }

    fn expected_bytes(&self) -> u64 {
        scaled(self.bytes, self.chance)
    }
}

/// What one statement does with them, in bytes.
#[derive(Default)]
pub(in crate::plan) struct Taken {
    /// Written to a table. `SQLite` writes a whole row again if one of its values changes.
    pub stored: u64,
    /// What the undo log gets, before compression and after it.
    pub undo: u64,
    pub undo_compressed: u64,
    /// By how much the file grows at most.
    pub grown: u64,
    pub largest: u64,
}

impl Unseen {
    /// Adds the largest value of a row.
    pub(super) fn add(
        &mut self,
        source: &Connection,
        table: &Table,
        key: &Key,
    ) -> Result<(), DbError> {
        let names: Vec<&str> = table.stored_columns().map(|column| column.name.as_str()).collect();
        let lengths =
            list(names.iter().map(|name| format!("ifnull(octet_length({}), 0)", ident(name))));
        let select =
            |what: &str| format!("SELECT {what} FROM {} WHERE {}", table.sql(), table.scan.is_at());
        let at_key = || params_from_iter(key.position().0);
        let lengths: Option<Vec<u64>> = source.first(WHAT, &select(&lengths), at_key(), |row| {
            (0..names.len()).map(|at| row.get(at)).collect()
        })?;
        let Some((bytes, column)) = lengths.into_iter().flatten().zip(names).max() else {
            return Ok(());
        };
        let compressed = match self.0.iter().find(|other| other.is_of(&table.name, column)) {
            Some(other) => other.compressed,
            // Reading a part loads all of it.
            None if bytes > BYTES_MAX as u64 => 1.0,
            None => {
                let part =
                    format!("substr(CAST({} AS BLOB), 1, {COMPRESSED_BYTES})", ident(column));
                let part = source.first(WHAT, &select(&part), at_key(), |row| row.get(0))?;
                let part: Vec<u8> = part.flatten().unwrap_or_default();
                ratio(compress(&part)?.len() as u64, part.len() as u64).min(1.0)
            }
        };
        let (table, column) = (table.name.clone(), column.into());
        self.0.push(Value { table, column, bytes, chance: 1.0, compressed });
        Ok(())
    }

    pub fn bytes_in_table(&self, table: &str) -> u64 {
        self.0.iter().filter(|value| value.is_in(table)).map(Value::expected_bytes).sum()
    }

    /// What they add to an index of the sample.
    pub fn bytes_in_index(
        &self,
        conn: &Connection,
        table: &str,
        index: &str,
    ) -> Result<u64, DbError> {
        let sql = "SELECT name FROM pragma_index_info(?1) WHERE name IS NOT NULL";
        let columns: Vec<String> = conn.all(WHAT, sql, [index], |row| row.get(0))?;
        let is_indexed = |value: &&Value| columns.iter().any(|column| value.is_of(table, column));
        Ok(self.0.iter().filter(is_indexed).map(Value::expected_bytes).sum())
    }

    pub fn largest(&self, table: &str) -> u64 {
        let sizes = self.0.iter().filter(|value| value.is_in(table)).map(|value| value.bytes);
        sizes.max().unwrap_or(0).min(self.bytes_in_table(table))
    }

    /// Applies a change of the schema to them.
    pub fn follow_schema(&mut self, step: &Step) {
        match step.ddl() {
            Some(Ddl::DropColumn { table, column }) => {
                self.0.retain(|value| !value.is_of(table, column));
            }
            Some(Ddl::RenameColumn { table, from, to }) => {
                for value in self.0.iter_mut().filter(|value| value.is_of(table, from)) {
                    value.column.clone_from(to);
                }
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
    }

    /// Applies a statement to them that takes this `share` of its rows.
    pub fn follow_rows(&mut self, conn: &Connection, batched: &Batched, share: f64) -> Taken {
        let (mut taken, mut copies) = (Taken::default(), Vec::new());
        let Some(driver) = batched.driver() else { return taken };
        for value in self.0.iter_mut().filter(|value| value.is_in(&driver.name)) {
            let (is_stored, is_logged) = match batched.verb {
                Verb::Insert => (batched.query.selects(&value.column), false),
                Verb::Update if batched.query.sets.iter().any(|name| name == value.column) => {
                    (batched.value_reads.contains(value.column.as_str()), true)
                }
                Verb::Update => (true, false),
                Verb::Delete => (false, true),
            };
            let part = Value { chance: value.chance * share, ..value.clone() };
            let bytes = part.expected_bytes();
            if is_stored {
                taken.stored += bytes;
            }
            if is_logged {
                taken.undo += bytes;
                taken.undo_compressed += scaled(bytes, value.compressed);
            }
            if is_stored || is_logged {
                taken.largest = taken.largest.max(value.bytes);
            }
            // The log can reuse the pages of a value that is removed.
            match (is_stored, is_logged) {
                (true, true) => taken.grown += bytes,
                (false, true) => value.chance -= part.chance,
                _ => {}
            }
            let mut receivers = list_receivers(conn, batched, &value.column);
            if batched.verb == Verb::Update {
                receivers.retain(|column| column != value.column);
                taken.stored += bytes * receivers.len() as u64;
            } else if is_stored && receivers.is_empty() {
                receivers.push(value.column.to_string());
            }
            for column in receivers {
                taken.grown += bytes;
                copies.push(Value {
                    table: batched.clauses.table.clone(),
                    column: column.into(),
                    ..part.clone()
                });
            }
        }
        self.0.extend(copies);
        Taken { largest: taken.largest.min(taken.stored.max(taken.undo)), ..taken }
    }
}

/// The columns in which a statement is known to store the values of `column`. `conn` has its table.
fn list_receivers(conn: &Connection, batched: &Batched, column: &str) -> Vec<String> {
    let is_copy = |expression: &str| {
        let sql = ParsedSql::new(expression);
        let tokens = sql.tokens();
        let is_name = tokens.all().len() == 1 || tokens.all().len() == 3 && tokens.is(1, ".");
        sql.mentions(&[column]) && (is_name || tokens.is_any(0, KEEPING_SIZE))
    };
    match &batched.clauses.body {
        Body::Update { sets, .. } => {
            let copying = sets.iter().filter(|set| is_copy(&set.value));
            copying.filter_map(|set| set.columns.first()).cloned().collect()
        }
        Body::Insert { columns, select, .. } => {
            let outputs = Select::parse(select).map_or_default(|select| select.outputs());
            let Ok(table) = Table::read_to_index(conn, &batched.clauses.table) else {
                return Vec::new();
            };
            let mut names: Vec<String> =
                table.stored_columns().map(|one| one.name.to_string()).collect();
            if !columns.is_empty() {
                let listed = ParsedSql::new(columns.as_str());
                names = listed
                    .names()
                    .filter(|name| table.column(name).is_some())
                    .map(String::from)
                    .collect();
            }
            let is_aligned = names.len() == outputs.len();
            let pairs = names.into_iter().zip(outputs);
            pairs
                .filter(|(_, one)| is_aligned && is_copy(&one.expression))
                .map(|(name, _)| name)
                .collect()
        }
        Body::Delete(_) | Body::Values => Vec::new(),
    }
}
