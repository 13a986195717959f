//! The signatures that release 2027-01.2 has in `dotfill::stages`. They do not say why there are no edits.

use std::sync::Arc;

use rusqlite::Connection;

use super::{Edits, Tree};
use crate::db::{DbError, WalMark};

impl Tree {
    /// As [`Self::try_for_update`].
    pub fn for_update(
        conn: &Connection,
        table: &str,
        columns: &[String],
        compared: &[String],
    ) -> Result<Option<Arc<Self>>, DbError> {
        Self::try_for_update(conn, table, columns, compared).map(Result::ok)
    }

    /// As [`Self::try_for_insert`].
    pub fn for_insert(
        conn: &Connection,
        table: &str,
        columns: &[String],
    ) -> Result<Option<Arc<Self>>, DbError> {
        Self::try_for_insert(conn, table, columns).map(Result::ok)
    }
}

impl Edits {
    /// As [`Self::try_drafted`].
    pub fn drafted(
        self,
        conn: &Connection,
        read_at: WalMark,
    ) -> Result<Option<Arc<Self>>, DbError> {
        self.try_drafted(conn, read_at).map(Result::ok)
    }
}
