//! Copies the result of a fill from its workspace to the twin as finished pages, checks them, and stores the undo records.

use super::load::Loaded;
use super::workspace::Workspace;
use super::{Fill, NEEDS_SMALL_BATCHES, declined, rows};
use crate::analyse::rehearse::Step;
use crate::cutover::{check_placed, needs_small_batches};
use crate::db::schema::Object;
use crate::db::{Doing, KeyKind};
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::pace::{Batch, BatchKind};
use crate::job::{Job, btree};
use crate::pages::{self, Format, Keys, Leaves, Packer, Placing};
use crate::runner::Runner;
use crate::runner::reading::Reading;

/// The blocks of the undo log in one transaction.
const BLOCKS_MAX: i64 = 16;

/// Fills the twin, and reads it back.
pub(super) fn store_rows(
    runner: &mut Runner<'_, '_>,
    reading: &Reading,
    fill: &Fill,
    loaded: &Loaded,
) -> Result<()> {
    let (job, workspace, twin) = (&mut *runner.job, &loaded.workspace, &fill.twin);
    job.pace.stage(Stage::Filling, 0, workspace.result.count_rows(&workspace.conn)?);
    let keys = if twin.key_kind == KeyKind::WithoutRowid { Keys::Records } else { Keys::Rowids };
    let format = Format::of(job.conn())?;
    let (mut packer, mut room) = (Packer::new(format, keys), job.pace.placing_room().bytes);
    let root = Object::existing(&workspace.conn, &workspace.result.name)?.root();
    let (mut source, mut placed) = (pages::pages_of(&workspace.conn)?, Ok(()));
    let visit = &mut |rowid: i64, record: &[u8]| {
        if packer.bytes() as u64 >= room && !packer.fits(rowid, record) {
            let full = std::mem::replace(&mut packer, Packer::new(format, keys));
            placed = place(job, &twin.name, &full.finish());
            room = job.pace.placing_room().bytes;
        }
        if placed.is_err() {
            // Only an error ends a walk. The caller gets the one in `placed`.
            return Err(rusqlite::Error::InvalidQuery).doing("place pages");
        }
        packer.push(rowid, record);
        Ok(())
    };
    let own_format = Format::of(&workspace.conn)?;
    let walked = pages::walk(&mut source, own_format, root, i64::MIN..=i64::MAX, visit);
    placed?;
    walked?;
    place(job, &twin.name, &packer.finish())?;

    check_placed(job, &twin.name)?;
    if reading.long_snapshot(runner, |conn| Ok(rows::digest(conn, twin)?))? != loaded.digest {
        return Err(declined(
            "its pages do not hold the rows that were computed (please report this)",
        ));
    }
    Ok(())
}

/// Appends `leaves` to the table `twin` in one transaction.
fn place(job: &mut Job<'_>, twin: &str, leaves: &Leaves) -> Result<()> {
    if leaves.is_empty() {
        return Ok(());
    }
    job.turn()?;
    if needs_small_batches(job.pace.tuning()) {
        return Err(declined(NEEDS_SMALL_BATCHES));
    }
    let all = [leaves];
    let trees = [(twin, &all[..])];
    let placing = Placing::prepare(job.conn(), &trees)?;
    let done = job.session.transact_interruptible(|conn| Ok(placing.apply(conn)?));
    let done = done.map_err(|error| job.explain_interruption(error))?;
    job.pace.after_commit(done, Batch::new(BatchKind::Placed { bytes: leaves.bytes() as u64 }, 0));
    job.pace.passed(leaves.rows());
    Ok(())
}

/// Appends the records of the fill to the undo log. They are void until the hand-over.
pub(super) fn store_blocks(
    runner: &mut Runner<'_, '_>,
    step: &Step,
    workspace: &Workspace,
) -> Result<()> {
    let (statement, mut number) = ((step.position, step.statement.foreign_keys), 1);
    while workspace.block(number)?.is_some() {
        btree::transact(runner.job, |conn, budget| {
            while let Some(block) = workspace.block(number)? {
                runner.ledger.append(conn, statement, "rows", &block)?;
                number += 1;
                // The commit writes these bytes, and so takes longer than the statements.
                if !budget.spend(0, block.len() as u64) || number % BLOCKS_MAX == 0 {
                    break;
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}
