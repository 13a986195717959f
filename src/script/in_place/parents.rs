//! Tells a stored proposal whose parent the application has deleted from one that never had a parent.
//!
//! A statement that is evaluated whole writes its rows long after its snapshot. The parents of its proposals are looked up in
//! that snapshot. If one is missing later, the application has deleted it, and wins: the proposal is left out.

use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, params_from_iter};

use super::proposal::{Proposal, Proposals};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident};
use crate::db::{DbError, Sql};
use crate::script::analyse::Batched;
use crate::script::key::values;

/// The foreign keys of a statement's table whose values it proposes, and whose parents it does not write itself.
pub(super) struct Parents(Vec<Lookup>);

struct Lookup {
    sql: String,
    /// For each parameter, the number of its value in a proposal.
    columns: Vec<usize>,
}

impl Parents {
    pub fn of(conn: &Connection, batched: &Batched) -> Result<Self, DbError> {
        let (Some(table), written) = (&batched.target, batched.written_columns()) else {
            return Ok(Self(Vec::new()));
        };
        let lookup = |key: ForeignKey| {
            let is_written =
                batched.writes().any(|(name, _)| name.eq_ignore_ascii_case(&key.parent));
            let place = |(child, _): &(String, String)| {
                written.iter().position(|name| name.eq_ignore_ascii_case(child))
            };
            let columns = key.columns.iter().map(place).collect::<Option<_>>()?;
            let equal = all(key.columns.iter().map(|(_, parent)| format!("{} = ?", ident(parent))));
            let sql = format!("SELECT 1 FROM main.{} WHERE {equal}", ident(&key.parent));
            (key.child == table.name && !is_written && conn.prepare_cached(&sql).is_ok())
                .then_some(Lookup { sql, columns })
        };
        Ok(Self(ForeignKey::all(conn)?.into_iter().filter_map(lookup).collect()))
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
        for Lookup { sql, columns } in &self.0 {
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
