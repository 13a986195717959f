//! What a tool's table says about the migrations of a folder. `run`, `plan`, `status` and `rollback` share this reading.

use std::collections::{HashMap, HashSet};

use rusqlite::Connection;

use super::{Entry, READ, State, Stop, TOOLS, Tool, flyway, goose};
use crate::db::quote::list;
use crate::db::{self, DbError, Sql};

/// A tool's history in one database.
#[derive(Debug, Default)]
pub struct History {
    /// The state of each entry.
    pub states: Vec<State>,
    /// Why the tool would neither apply nor undo anything, with the remedy.
    pub problem: Option<String>,
    /// An applied version that no entry has.
    pub missing: Option<String>,
    /// The indexes of the entries that the tool can undo. It takes the last one first.
    pub undoable: Vec<usize>,
}

impl Tool {
    /// The tools whose history table the database has.
    pub fn all_in(conn: &Connection) -> Result<Vec<&'static Self>, DbError> {
        let mut found = Vec::new();
        for tool in TOOLS {
            found.extend(tool.has_table(conn)?.then_some(tool));
        }
        Ok(found)
    }

    /// Whether its history table, which the database must have, records any migration.
    pub fn has_applied_any(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(!(self.recorded)(conn)?.is_empty())
    }

    /// Reads the history of `entries`, in the caller's snapshot.
    pub fn read_history(&self, conn: &Connection, entries: &[Entry]) -> Result<History, DbError> {
        let (states, problem) = (self.states(conn, entries)?, self.problem(conn)?);
        let recorded = if self.has_table(conn)? { (self.recorded)(conn)? } else { Vec::new() };
        let undoable = if self.undoes_last_applied() {
            let index = |(at, entry): (usize, &Entry)| (self.comparable(&entry.version), at);
            let indexes: HashMap<_, _> = entries.iter().enumerate().map(index).collect();
            recorded.iter().filter_map(|version| indexes.get(version).copied()).collect()
        } else {
            (0..entries.len()).filter(|at| states[*at].is_recorded()).collect()
        };
        Ok(History { missing: self.find_missing(recorded, entries), states, problem, undoable })
    }

    /// The first of the `recorded` versions that no entry has.
    pub(super) fn find_missing(&self, recorded: Vec<String>, entries: &[Entry]) -> Option<String> {
        let known: HashSet<_> =
            entries.iter().map(|entry| self.comparable(&entry.version)).collect();
        recorded.into_iter().find(|version| !known.contains(version))
    }

    /// Whether it undoes in the order of its history's rows, and not in that of the folder.
    fn undoes_last_applied(&self) -> bool {
        [goose::TOOL.name, flyway::TOOL.name].contains(&self.name)
    }

    /// An entry's version as [`Self::recorded`] spells it.
    fn comparable(&self, version: &str) -> String {
        if self.name == flyway::TOOL.name { flyway::canonical(version) } else { version.to_owned() }
    }

    /// Why the history allows no run and no rollback, with the remedy.
    fn problem(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let (name, table) = (self.name, self.table);
        if !self.has_table(conn)? {
            return Ok(db::has_table(conn, table)?.then(|| {
                format!(
                    "the folder looks like one of {name}, but table {table} has other columns; name \
                     the right tool with --tool, or pass --tool none"
                )
            }));
        }
        let Some((query, remedy)) = self.failed else { return Ok(None) };
        let version = conn.first(READ, query, [], |row| row.get::<_, String>(0))?;
        Ok(version.map(|version| {
            format!(
                "{name} has marked migration {version} as failed (dirty) in table {table}; repair \
                 the database, then {remedy}"
            )
        }))
    }

    /// What the history says of each entry.
    fn states(&self, conn: &Connection, entries: &[Entry]) -> Result<Vec<State>, DbError> {
        let mut states = vec![State::Pending; entries.len()];
        let has_table = self.has_table(conn)?;
        if has_table {
            for (state, entry) in states.iter_mut().zip(entries) {
                if entry.row.is_present(conn)? == Some(true) {
                    *state = State::Applied;
                }
            }
            (self.review)(conn, entries, &mut states)?;
        }
        let mut head = String::new();
        if !has_table {
            let columns = list(self.columns.iter().map(|name| format!("NULL AS {name}")));
            head = format!("WITH {} AS (SELECT {columns} WHERE 0) ", self.table);
        }
        for (state, entry) in states.iter_mut().zip(entries) {
            for Stop { query, problem } in &entry.stops {
                let applies = |query| conn.has(READ, &format!("{head}{query}"), []);
                if *state == State::Pending && query.as_ref().map_or(Ok(true), applies)? {
                    *state = State::Conflict(problem.clone());
                }
            }
        }
        Ok(states)
    }
}
