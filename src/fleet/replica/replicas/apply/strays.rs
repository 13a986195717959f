//! Deletes a fed replica's derived adds whose objects are not here any more. No chain tells of them.

use super::rows::Applier;
use crate::db::Datum;
use crate::db::crdt::crsqlite::CrTable;
use crate::derived::kind::Subject;
use crate::derived::kind::deltas::Overwrite;
use crate::derived::pipeline::DerivedJob;
use crate::job::error::{Result, RunError};
use crate::job::pace::Batch;
use crate::job::state::ChangeRow;

/// The keys that one transaction looks at.
const KEYS: u64 = 500;

/// Does nothing for a column.
pub(crate) fn clear(job: &mut DerivedJob<'_>, subject: &Subject, change: &ChangeRow) -> Result<()> {
    let cr = CrTable::find(job.conn(), subject.table())?;
    let applier = Applier::new(subject, job.id(), Overwrite::Differing, cr.as_ref());
    let mut after: Option<Vec<Datum>> = None;
    loop {
        let keys = applier.adds_without_object(job.conn(), after.as_deref(), KEYS)?;
        if keys.is_empty() {
            return Ok(());
        }
        job.turn()?;
        match job.session.transact(|conn| applier.clear_adds(conn, change, &keys)) {
            Err(RunError::SchemaChanged) => {
                job.reload_schema(subject)?;
                continue;
            }
            done => job.pace.after_commit(done?, Batch::rows(keys.len() as u64)),
        }
        after = keys.last().cloned();
    }
}
