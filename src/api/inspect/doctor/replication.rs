//! Whether cr-sqlite can still replicate each of its tables.

use super::{Doctor, Finding};
use crate::db::DbError;
use crate::db::crdt::crsqlite::damage::{self, Damage};

impl Doctor<'_> {
    pub(super) fn replication(&mut self) -> Result<(), DbError> {
        if !self.knows_crsqlite {
            return Ok(());
        }

        for table in damage::clocked_tables(&self.conn)? {
            for find in [damage::unrecorded_writes, damage::stale_clock, damage::unique_index] {
                if let Some(Damage { problem, remedy }) = find(&self.conn, &table)? {
                    let what = format!("replication of {table}");
                    self.findings.push(Finding::wrong(what, problem, remedy));
                    break;
                }
            }
        }
        Ok(())
    }
}
