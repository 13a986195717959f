//! Measures the change records of a running job for `wire_bytes_max`.

use std::collections::HashMap;

use crate::db::DbError;
use crate::db::crdt::crsqlite::Publisher;
use crate::db::crdt::crsqlite::record::{Records, last_version, records_between};
use crate::derived::kind::Subject;
use crate::job::Job;
use crate::job::state::Strategy;

/// What a change record weighs at least: table, key, column, value and clocks.
const RECORD_BYTES: u64 = 64;

#[derive(Default)]
pub(crate) struct WireMeter {
    /// The last version that was measured, by change and publisher.
    versions: HashMap<(i64, i64), i64>,
    measured: Records,
}

impl WireMeter {
    /// Adds the records that `subject` has got since the last call. Reads nothing without a budget.
    pub fn measure(&mut self, job: &Job<'_>, subject: &Subject) -> Result<(), DbError> {
        if job.migration.budget.wire_bytes_max.is_none()
            || subject.strategy() != Strategy::Replicate
        {
            return Ok(());
        }
        let (conn, cells) = (job.conn(), (subject.table(), subject.name()));
        for ordinal in Publisher::ordinals(conn, job.id())? {
            let through = last_version(conn, subject.table(), ordinal)?;
            let after = self.versions.insert((subject.n(), ordinal), through).unwrap_or(0);
            self.measured += records_between(conn, cells, ordinal, (after, through))?;
        }
        Ok(())
    }

    /// The bytes of `count` records of the mean size. The measured ones can be fewer, because a
    /// user's write replaces a record, or more, because other replicas publish too.
    pub fn estimate(&self, count: u64) -> u64 {
        let bytes = u128::from(self.measured.bytes) * u128::from(count)
            / u128::from(self.measured.count.max(1));
        u64::try_from(bytes).unwrap_or(u64::MAX).max(count.saturating_mul(RECORD_BYTES))
    }
}
