//! Stops a framework's migration before it sends a change record for each row of a replicated table.
//!
//! An adapter cannot derive: a derived column stays open until `close` and `publish`, while a
//! framework's migration ends with its history row, and leaves no state of dotfill's.

use super::session::{Current, Session, State};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::ending::Failure;
use crate::text::clauses::updated_or_inserted_table;
use crate::text::tokens::Tokens;

impl Session<'_> {
    /// The current migration, unless it has opted out, or may write replicated rows.
    fn guarded_migration(&self) -> Option<&Current> {
        let is_ours =
            |current: &&Current| current.state != State::Direct || current.has_fallen_back;
        self.current.as_ref().filter(is_ours).filter(|_| !self.context.sql.replicate)
    }

    /// Whether a later statement of the current migration can be refused here.
    pub(super) fn guards_replicated_rows(&self) -> bool {
        let has_clock = |names: Vec<String>| names.iter().any(|it| it.ends_with("__crsql_clock"));
        self.guarded_migration().is_some_and(|current| {
            Objects::tables(&current.rehearsal.scratch.conn).names().map_or(true, has_clock)
        })
    }

    /// Refuses an `UPDATE` or `INSERT` of a replicated table without the option `replicate`.
    pub(super) fn check_may_replicate(&self, sql: &str) -> Result<(), Failure> {
        let table = Tokens::new(sql).ok().and_then(|tokens| updated_or_inserted_table(&tokens));
        let table = table.filter(|name| !self.hello.history_tables.contains(name));
        table.map_or(Ok(()), |table| self.check_may_write(&table))
    }

    /// As [`Self::check_may_replicate`], for any write of `table`.
    pub(super) fn check_may_write(&self, table: &str) -> Result<(), Failure> {
        let Some(Current { rehearsal, .. }) = self.guarded_migration() else { return Ok(()) };
        if !CrTable::exists(&rehearsal.scratch.conn, table)? {
            return Ok(());
        }
        Err(Failure::refused(format!(
            "{} is not applied: table {} is replicated, so writing it sends a change record for \
             each value to each other replica, and each replica that migrates does so again. To \
             send none, put the new column and its UPDATE into a SQL file, and run that with \
             `dotfill run` on every replica. If this replica alone runs the write, set the option \
             replicate",
            rehearsal.migration,
            ident(table)
        )))
    }
}
