//! Finds the writes to rows that the first copy had not reached yet. The copy has read those rows
//! afterwards, so catching up skips them.
//!
//! Nothing of this is stored: after a kill, every logged row is computed again.

use std::collections::BTreeMap;

use rusqlite::{Connection, params_from_iter};

use super::rows::RowBuffer;
use super::write_log::{Images, SourceLog};
use crate::cutover::analyse::flow::Dependents;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::slice::SliceRunner;
use crate::cutover::special::{assigned_ids, instant};
use crate::db::{DbError, Position, Range};
use crate::lineage::index_types::CopyId;

/// The copies whose logs may still have such writes.
pub(crate) type Unreached = BTreeMap<CopyId, ReadOrder>;

/// When the ranges of one copy were read, compared with the images of its source.
#[derive(Debug, Default)]
pub(crate) struct ReadOrder {
    /// The images up to this number were logged before any row after this position was read.
    marks: Vec<(i64, Option<Position>)>,
    /// No row after this position was read.
    end: Option<Position>,
}

impl ReadOrder {
    /// Whether a row of `copy` depends only on its own source row, and a write needs no other check.
    /// A BLOB handle fills a row after its image was logged.
    pub fn applies_to(slices: &SliceRunner<'_>, copy: &CopyPlan) -> bool {
        copy.flow.keeps_keys
            && copy.flow.nodes.len() == 1
            && slices.encoding == "UTF-8"
            && !assigned_ids::occur_in(copy)
            && !instant::is_compared(slices.file().steps)
            && !slices.plan.root_table(copy).has_blobs()
    }

    /// Call it for each range in turn, before any thread can read that range.
    pub fn before_reading(
        &mut self,
        conn: &Connection,
        log: &SourceLog<'_>,
        range: &Range,
    ) -> Result<(), DbError> {
        if let Some(images) = log.first_images(conn, u32::MAX.into())?
            && !self.has_marks_after(images.last - 1)
        {
            self.marks.push((images.last, range.after.clone()));
        }
        self.end = Some(range.through.clone());
        Ok(())
    }

    pub fn has_marks_after(&self, image: i64) -> bool {
        self.marks.last().is_some_and(|(last, _)| *last > image)
    }

    /// The keys of those `images` whose writes the copy may lack; `None` if that is unknown.
    pub fn outdated_keys(
        &self,
        conn: &Connection,
        plan: &Plan,
        copy: &CopyPlan,
        images: Images<'_>,
    ) -> Result<Option<RowBuffer>, DbError> {
        let log = images.log;
        let Some((end, first)) = self.end.as_ref().zip(log.first_images(conn, 1)?) else {
            return Ok(None);
        };
        let mut keys = RowBuffer::default();
        let mut first = first.last;
        while first <= images.last {
            let mark = self.marks.get(self.marks.partition_point(|(last, _)| *last < first));
            let last = mark.map_or(images.last, |(last, _)| images.last.min(*last));
            let unread = mark.map(|(_, after)| Range {
                after: after.clone(),
                through: end.clone(),
                rows: 0,
            });
            let is_unread = unread.as_ref().map(|range| log.source.table.scan.within(range));
            let rows = format!(
                "{} AND ({}) IS NOT 1",
                log.between_sql(first, last),
                is_unread.as_deref().unwrap_or("0")
            );
            let Dependents::Values(sql) = copy.flow.dependents(&plan.sources, "main", 0, &rows)
            else {
                return Ok(None);
            };
            keys.read(conn, &sql, params_from_iter(unread.iter().flat_map(Range::parameters)))?;
            first = last + 1;
        }
        let mut sorted = keys.sorted();
        sorted.dedup();
        Ok(Some(sorted.into_iter().collect()))
    }
}
