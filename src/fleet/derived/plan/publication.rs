//! What `publish` sends and writes. Its writes are measured by publishing a sample.

use rusqlite::functions::FunctionFlags;

use super::cells::scaled;
use super::scratch::Scratch;
use crate::db::crdt::crsqlite::publication::{CellSet, Publication, Recheck};
use crate::db::crdt::crsqlite::record::Records;
use crate::db::{Doing, Range, Sql};
use crate::job::error::Result;

/// The pages that each transaction writes besides the clock table: the lease, and the site's version.
const PAGES_PER_TRANSACTION: u64 = 2;

/// The cost of publishing one or more columns.
#[derive(Clone, Copy, Debug, Default)]
pub struct PublicationCost {
    pub records: Records,
    /// The bytes that the publisher writes to its WAL.
    pub wal_bytes: u64,
}

impl PublicationCost {
    /// Publishes the values of `sample`, in transactions of so many `records`.
    pub(super) fn measure(
        sample: &mut Scratch,
        column: &Publication,
        records: u64,
    ) -> Result<Self> {
        let what = "publish the plan's sample";
        let all =
            Range::all_of(&sample.conn, &column.table, column.table.count_rows(&sample.conn)?)?;
        let Some(all) = all else { return Ok(Self::default()) };
        let (survey, found) = column.survey_range(&sample.conn, &all)?;
        let mut cells = CellSet::default();
        cells.add_found(&found);
        let cells = cells.take_first(usize::MAX);

        // These stand in for the extension's functions, with results of a usual size.
        let (conn, flags) = (&sample.conn, FunctionFlags::SQLITE_UTF8);
        conn.create_scalar_function("crsql_next_db_version", 0, flags, |_| Ok(1 << 30))
            .doing(what)?;
        conn.create_scalar_function("crsql_get_ts", 0, flags, |_| Ok(i64::MAX.to_string()))
            .doing(what)?;
        conn.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").doing(what)?;
        let transaction_bytes = PAGES_PER_TRANSACTION * conn.setting::<u64>("page_size")?;

        let batches = cells.chunks(usize::try_from(records.max(1)).unwrap_or(usize::MAX));
        let other_bytes = batches.len() as u64 * transaction_bytes;
        let ((), measured) = sample.measure(|conn| {
            for batch in batches {
                column.write(conn, batch, Recheck::ClockFirst)?;
            }
            Ok(())
        })?;
        Ok(Self { records: survey.pending, wal_bytes: measured.wal + other_bytes })
    }

    /// The cost of what is left to publish of a closed column. Its records are counted exactly.
    pub fn of_closed(conn: &rusqlite::Connection, column: &Publication) -> Result<Self> {
        let (table, options) = (&column.table, super::PlanOptions::default());
        let records = column.survey(conn)?.pending;
        if records.count == 0 {
            return Ok(Self::default());
        }
        let mut sample = Scratch::like(conn)?;
        let names = ["", "__crsql_clock", "__crsql_pks"].map(|end| format!("{}{end}", table.name));
        sample.imitate(conn, &names)?;
        let rows = table.count_rows(conn)?;
        sample.sample(conn, (table, Some(&column.cr)), rows, options.sample_rows_max)?;
        let measured = Self::measure(&mut sample, column, options.records_per_transaction)?;
        let wal_bytes = match measured.records.count {
            // The values are so rare that each may have a page of its own.
            0 => records.count.saturating_mul(conn.setting("page_size")?),
            sampled => scaled(measured.wal_bytes, records.count, sampled),
        };
        Ok(Self { records, wal_bytes })
    }

    /// The same for a table of `rows`, of which `sampled` were published.
    pub(super) fn of_sample(self, sampled: u64, rows: u64) -> Self {
        let up = |count| scaled(count, rows, sampled);
        let records = Records { count: up(self.records.count), bytes: up(self.records.bytes) };
        Self { records, wal_bytes: up(self.wal_bytes) }
    }
}

impl std::ops::AddAssign for PublicationCost {
    fn add_assign(&mut self, other: Self) {
        self.records += other.records;
        self.wal_bytes += other.wal_bytes;
    }
}
