//! Drafts edits in the sample of `plan`, only to time that. The drafts are dropped.

use std::sync::Arc;

use rusqlite::Connection;

use super::draft::Drafter;
use super::{Edit, Edits, Tree};
use crate::db::{self, DbError, Table};
use crate::pages::access::{Pages, Purpose};

impl Tree {
    /// As [`Self::try_for_update`], without asking whether edits are safe. Nothing may be written with it.
    #[doc(hidden, alias = "internal")]
    pub fn for_trial(
        conn: &Connection,
        table: &str,
        columns: &[String],
    ) -> Result<Option<Arc<Self>>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        Ok(Self::describe_for_update(conn, &Table::read_to_index(conn, table)?, columns)?.ok())
    }
}

impl Edits {
    /// Drafts and audits all leaves, also in a database without a WAL. Returns whether that was possible.
    #[doc(hidden, alias = "internal")]
    pub fn try_drafting(&self, conn: &Connection) -> Result<bool, DbError> {
        if self.is_empty() || !self.is_ascending() {
            return Ok(false);
        }
        let _snapshot = db::ensure_snapshot(conn)?;
        let pages = Pages::open(conn, Purpose::Migrating)?;
        let edits: Vec<Edit<'_>> = (0..self.len()).map(|at| self.get(at)).collect();
        let Some(mut drafter) = Drafter::new(&pages, &self.tree, &edits)? else { return Ok(false) };
        while !drafter.is_done() {
            if drafter.next()?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
