//! Positions in the logs, which separate the checked writes from the later ones.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::WHAT;
use crate::db::{DbError, Sql};
use crate::reversible::down::Down;
use crate::reversible::log::Log;

/// The number of the last entry of each log, at some moment.
#[derive(Clone, Default)]
pub(super) struct Marks(BTreeMap<String, u64>);

impl Marks {
    pub fn read(conn: &Connection, down: &Down<'_>) -> Result<Self, DbError> {
        let read = |name: &String| {
            let sql = format!("SELECT coalesce(max(rowid), 0) FROM {name}");
            Ok((name.clone(), conn.value(WHAT, &sql, [])?))
        };
        down.new.iter().map(|new| read(&new.log.name)).collect::<Result<_, _>>().map(Self)
    }

    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }

    pub fn of(&self, log: &Log) -> u64 {
        self.0.get(&log.name).copied().unwrap_or(0)
    }

    /// A subquery for the later entries of `log`, with their numbers as `entry`.
    pub fn entries_after(&self, log: &Log) -> String {
        format!("(SELECT rowid AS entry, * FROM {} WHERE rowid > {})", log.name, self.of(log))
    }
}
