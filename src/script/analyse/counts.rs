//! Keeps `last_insert_rowid()`, `changes()` and `total_changes()` what the file's own statements make them, although
//! dotfill writes its records on the same connection in between.

use std::ops::Range;

use rusqlite::Connection;

use super::rehearse::{Step, run_to_end};
use crate::migration::script::ParsedSql;

/// The counters of a connection that has run only the file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    /// Whether any statement asks for them.
    are_read: bool,
    last_rowid: i64,
    changes: u64,
    total_changes: u64,
}

impl Counts {
    pub fn new(steps: &[Step]) -> Self {
        Self {
            are_read: steps.iter().any(|step| first_call(&step.sql).is_some()),
            ..Self::default()
        }
    }

    /// Runs `sql`, which calls the functions itself and does not store calls in a definition. `is_counted` says that
    /// it is an `INSERT`, an `UPDATE` or a `DELETE`.
    pub fn run(
        &mut self,
        conn: &Connection,
        sql: &ParsedSql,
        is_counted: bool,
    ) -> rusqlite::Result<()> {
        if !self.are_read {
            return run_to_end(conn, sql);
        }
        // The last rowid changes while a statement runs, so the connection must hold it.
        conn.execute_batch(&format!(
            "CREATE TEMP TABLE IF NOT EXISTS _dotfill_rowid (x);
             REPLACE INTO temp._dotfill_rowid (rowid) VALUES ({})",
            self.last_rowid
        ))?;
        // A bare number would name a column in ORDER BY.
        let edit = |(place, name): (Range<usize>, &str)| match name {
            "changes" => Some((place, format!("(0 + {})", self.changes))),
            "total_changes" => Some((place, format!("(0 + {})", self.total_changes))),
            _ => None,
        };
        let before = conn.total_changes();
        run_to_end(conn, &sql.edited(calls(sql).filter_map(edit).collect()))?;
        if is_counted {
            (self.last_rowid, self.changes) = (conn.last_insert_rowid(), conn.changes());
            self.total_changes += conn.total_changes() - before;
        }
        Ok(())
    }
}

/// The first of those three functions that `sql` calls.
pub(crate) fn first_call(sql: &ParsedSql) -> Option<&str> {
    calls(sql).next().map(|(_, name)| name)
}

/// Whether `step` calls `last_insert_rowid()` and may insert several rows, each of which changes its value.
pub(crate) fn reads_own_rowids(step: &Step) -> bool {
    let tokens = step.sql.tokens();
    let has_several = |values: usize| tokens.is(tokens.close(values + 1) + 1, ",");
    let is_insert = step.sql.has_clause("into");
    let is_set = step.sql.has_clause("from union");
    calls(&step.sql).any(|(_, name)| name == "last_insert_rowid")
        && is_insert
        && (is_set || tokens.find(tokens.all(), "values").is_some_and(has_several))
}

fn calls(sql: &ParsedSql) -> impl Iterator<Item = (Range<usize>, &str)> {
    sql.calls().iter().filter_map(|call| {
        let (tokens, name) = (sql.tokens(), call.name.as_str());
        let is_counter = ["last_insert_rowid", "changes", "total_changes"].contains(&name);
        (is_counter && tokens.is(call.at + 2, ")"))
            .then(|| (tokens.bytes(&(call.at..call.at + 3)), name))
    })
}
