//! Finds the rows that belong to a group at the moment of its batch, although the snapshot has not picked them for it.
//!
//! The application may have inserted such a row, given it another key or group, or pushed it out of the rows that the
//! condition keeps. `temp._dotfill_written` has the key of each row that it has written, with the name of its group.

use std::collections::HashSet;

use rusqlite::Connection;

use super::catalog::Catalog;
use super::picks::Picked;
use super::plan::Sweep;
use super::selection::{fill_batch, in_batch, in_keys};
use super::verdicts::Verdicts;
use crate::db::quote::list;
use crate::db::{DbError, Doing, Sql, Table};
use crate::runner::conflicts::rules::RowStates;
use crate::statement::key::Key;

const WRITTEN: &str = "_dotfill_written";
const WHAT: &str = "find the rows of a group";
/// The most rows that one query adds to a batch. Any others wait for the next run.
const ROWS_MAX: usize = 5000;

pub(super) struct Latecomers<'l> {
    table: &'l Table,
    /// Records the groups of the rows in the table of the batch.
    record: String,
    /// The query for the written rows of one group.
    written: String,
    /// If the condition compares the rows of a group: the query for all rows in the groups of the batch.
    whole: Option<String>,
    is_indexed: bool,
    is_divisible: bool,
}

/// The rows that join one step of a batch.
#[derive(Default)]
pub(super) struct Joining {
    /// No snapshot can judge those that the application has written.
    pub written: HashSet<Key>,
    pub all: Vec<Key>,
}

impl<'l> Latecomers<'l> {
    /// `None` if `sweep` has no groups that its condition needs. `marks` are those of its table.
    pub fn create(
        catalog: Catalog<'_>,
        sweep: &'l Sweep,
        marks: &RowStates,
    ) -> Result<Option<Self>, DbError> {
        let (conn, selection, table) = (catalog.conn, &sweep.selection, &sweep.selection.table);
        let groups =
            sweep.groups.as_ref().filter(|_| !sweep.ranks_groups && !sweep.reads.is_empty());
        let Some(groups) = groups else { return Ok(None) };
        let (key, source, stored) = (selection.key(), selection.source(), table.scan.over('k'));
        let record = |rows: &str| {
            let name = groups.name_sql();
            format!(
                "INSERT OR REPLACE INTO temp.{WRITTEN} SELECT {key}, {name} FROM {source} WHERE {rows}"
            )
        };
        drop_table(conn)?;
        conn.execute_batch(&format!(
            "CREATE TEMP TABLE {WRITTEN} ({}, name, PRIMARY KEY ({})) WITHOUT ROWID;
             CREATE INDEX temp.{WRITTEN}_name ON {WRITTEN} (name); {}",
            table.scan_declarations('k'),
            stored.order(),
            record(&in_keys(table, &selection.alias, &marks.write_log.marks()))
        ))
        .doing(WHAT)?;

        let (terms, batch) =
            (list(groups.terms.iter().cloned()), in_batch(table, &selection.alias));
        let whole = format!(
            "SELECT {key} FROM {source} WHERE ({terms}) IN (SELECT {terms} FROM {source} WHERE {batch}) LIMIT {ROWS_MAX}"
        );
        Ok(Some(Self {
            table,
            record: record(&batch),
            written: format!(
                "SELECT {} FROM temp.{WRITTEN} WHERE name = CAST(?1 AS TEXT) LIMIT {ROWS_MAX}",
                stored.columns()
            ),
            is_indexed: catalog.is_search(&whole),
            whole: sweep.reads.contains_key(table.name.as_str()).then_some(whole),
            is_divisible: groups.divisible_at.is_some(),
        }))
    }

    /// Records the present groups of the rows that the application has `written`.
    pub fn record(&self, conn: &Connection, written: &[Key]) -> Result<(), DbError> {
        if !written.is_empty() {
            fill_batch(conn, self.table, &written.iter().collect::<Vec<_>>())?;
            conn.run(WHAT, &self.record, [])?;
        }
        Ok(())
    }

    /// The other rows of the groups that end among `rows`.
    pub fn find(
        &self,
        conn: &Connection,
        rows: &[Picked],
        verdicts: &Verdicts<'_>,
    ) -> Result<Joining, DbError> {
        let mut joining = Joining::default();
        let Some(last) = rows.iter().rposition(|row| row.ended_group.is_some()) else {
            return Ok(joining);
        };
        // New rows behind the kept ones change nothing for the rows that were picked.
        if self.is_divisible && !verdicts.has_been_outdated() {
            return Ok(joining);
        }
        let width = self.table.scan.terms.len();
        let key = |row: &rusqlite::Row<'_>| Ok(Key::in_row(row, 0..width));
        for name in rows.iter().filter_map(|row| row.ended_group.as_deref()) {
            joining.all.extend(conn.all(WHAT, &self.written, [name], key)?);
        }
        joining.written.extend(joining.all.iter().cloned());
        // Without an index, only a batch that evaluates the condition reads the table anyway.
        let is_due = verdicts.is_outdated() || self.is_indexed && verdicts.has_been_outdated();
        if let Some(sql) = self.whole.as_ref().filter(|_| is_due) {
            let ended: Vec<&Key> =
                rows[..=last].iter().map(|row| &row.key).chain(&joining.all).collect();
            fill_batch(conn, self.table, &ended)?;
            joining.all.extend(conn.all(WHAT, sql, [], key)?);
        }
        let mut known: HashSet<Key> = rows.iter().map(|row| row.key.clone()).collect();
        joining.all.retain(|key| known.insert(key.clone()));
        Ok(joining)
    }
}

pub(super) fn drop_table(conn: &Connection) -> Result<(), DbError> {
    conn.execute_batch(&format!("DROP TABLE IF EXISTS temp.{WRITTEN}")).doing(WHAT)
}
