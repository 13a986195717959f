//! Tells a stored proposal whose parent the application has deleted from one that never had a parent.
//!
//! A statement that is evaluated whole writes its rows long after its snapshot. The parents of its proposals are looked up in
//! that snapshot. If one is missing later, the application has deleted it, and wins: the proposal is left out.

use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, params_from_iter};

use super::proposal::{Proposal, Proposals};
use crate::analyse::Batched;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident};
use crate::db::replace::unique_keys;
use crate::db::{DbError, Sql, Table};
use crate::statement::key::values;
use crate::text::name::SqlName;

/// The foreign keys of a statement's table whose values it proposes, and whose parents it does not write itself.
#[derive(Clone, Default)]
pub(crate) struct Parents(Vec<Lookup>);

#[derive(Clone)]
struct Lookup {
    parent: SqlName,
    sql: String,
    /// For each parameter, the number of its value in a proposal.
    columns: Vec<usize>,
}

/// Whether the parent's columns are unique. `SQLite` can enforce no other key.
pub(super) fn is_indexed(conn: &Connection, key: &ForeignKey) -> bool {
    let is_named = |name: &String| key.columns.iter().any(|(_, to)| to == name);
    let unique =
        Table::read_to_index(conn, &key.parent).and_then(|table| unique_keys(conn, &table));
    unique.is_ok_and(|all| all.iter().any(|columns| columns.iter().all(is_named)))
}

impl Parents {
    pub fn of(conn: &Connection, batched: &Batched) -> Result<Self, DbError> {
        let (Some(table), written) = (&batched.target, batched.written_columns()) else {
            return Ok(Self(Vec::new()));
        };
        let lookup = |key: ForeignKey| {
            if key.child != table.name || !is_indexed(conn, &key) {
                return None;
            }

            let is_written = batched.writes().any(|(name, _)| name == key.parent);
            let place =
                |(child, _): &(SqlName, SqlName)| written.iter().position(|name| name == child);
            let columns = key.columns.iter().map(place).collect::<Option<_>>()?;
            let equal = all(key.columns.iter().map(|(_, parent)| format!("{} = ?", ident(parent))));
            let sql = format!("SELECT 1 FROM main.{} WHERE {equal}", ident(&key.parent));
            (!is_written && conn.prepare_cached(&sql).is_ok()).then_some(Lookup {
                parent: key.parent,
                sql,
                columns,
            })
        };
        Ok(Self(ForeignKey::all(conn)?.into_iter().filter_map(lookup).collect()))
    }

    /// Whether the statement finds a parent in another row than the one that it goes through.
    pub fn are_looked_up_by(&self, batched: &Batched) -> bool {
        let is_read = |table: &String| self.0.iter().any(|key| key.parent == table);
        batched.other_reads.keys().any(is_read)
    }

    /// Divides `proposals` into runs that all have their parents, or that all lack one.
    pub fn split(
        &self,
        conn: &Connection,
        proposals: &Proposals,
    ) -> Result<Vec<Proposals>, DbError> {
        let mut runs: Vec<Proposals> = Vec::new();
        for rows in proposals.rows.chunk_by(|a, b| a.key == b.key) {
            let mut had_parents = true;
            for row in rows {
                had_parents &= !self.lacks_one(conn, proposals, row)?;
            }

            let new = || Proposals {
                had_parents,
                is_inexact: proposals.is_inexact,
                ..Proposals::default()
            };
            let mut run = runs.pop_if(|run| run.had_parents == had_parents).unwrap_or_else(new);
            for Proposal { key, bounds } in rows {
                let moved = bounds.map(|at| at - bounds[0] + run.bytes.len());
                run.bytes.extend(&proposals.bytes[bounds[0]..bounds[3]]);
                run.rows.push(Proposal { key: key.clone(), bounds: moved });
            }
            runs.push(run);
        }
        Ok(runs)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether there are such keys, and all `proposals` have their parents.
    pub fn exist_for_all(&self, conn: &Connection, proposals: &Proposals) -> Result<bool, DbError> {
        for row in proposals.rows.iter().filter(|_| !self.0.is_empty()) {
            if self.lacks_one(conn, proposals, row)? {
                return Ok(false);
            }
        }
        Ok(!self.0.is_empty())
    }

    /// Whether `row` refers to a parent that does not exist.
    pub fn lacks_one(
        &self,
        conn: &Connection,
        proposals: &Proposals,
        row: &Proposal,
    ) -> Result<bool, DbError> {
        let proposed: Vec<_> = values(proposals.new_values(row)).collect();
        for Lookup { sql, columns, .. } in &self.0 {
            let key = columns.iter().filter_map(|at| proposed.get(*at).copied());
            let key: Vec<_> = key
                .filter(|value| *value != rusqlite::types::ValueRef::Null)
                .map(ToSqlOutput::Borrowed)
                .collect();
            if key.len() == columns.len()
                && !conn.has("look for a parent", sql, params_from_iter(key))?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
