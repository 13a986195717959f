//! The short way for the rollback of a single file: the usual rollback, inside one transaction and without a lease.

use std::path::Path;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::cores::Core;
use super::{basis, fits, has_no_requests, lock_limit};
use crate::db;
use crate::job::deadline::{Limit, Timer};
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::{Monitor, Progress};
use crate::job::options::RunOptions;
use crate::job::report::Cleared;
use crate::job::state::{MigrationRow, Phase};
use crate::job::{Job, Unclaimed, session};
use crate::migration::Migration;
use crate::statement::ledger::{Ledger, Records, note};

/// Holds warnings back: if the attempt is given up, the usual way repeats them.
#[derive(Default)]
struct Withheld(Mutex<Vec<String>>);

impl Monitor for Withheld {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn warn(&self, text: &str) {
        self.0.lock().push(text.to_owned());
    }
}

/// Rolls a finished file back on `conn`, which may write `db`, and closes that. `None` if the usual way
/// has to do it; nothing is written then.
pub fn roll_back(
    (conn, db): (Connection, &Path),
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<Option<Cleared>> {
    if migration.script().is_none() || !fits(db, options) {
        return Ok(None);
    }
    let (mut options, withheld) = (options.clone(), Withheld::default());
    options.sql.no_pages = true;
    let attempt = || {
        let job = Unclaimed::with_connection(session::adopt(conn)?, db, migration, &options)?;
        let limit = lock_limit(&job.conn, &options, options.sql.effective_max_lock())?;
        let core = matches!(limit, Limit::Total(_)).then(Core::take);
        job.in_one_transaction(&withheld, |job| {
            let _until_commit = core;
            let handle = job.conn().get_interrupt_handle();
            Timer::new(limit, db).run_on(handle, &options.cancel, || undo(job))
        })
    };
    let Ok(cleared) = attempt() else { return Ok(None) };
    db::make_closed_durable(db)?;
    withheld.0.into_inner().iter().for_each(|warning| monitor.warn(warning));
    Ok(Some(cleared))
}

/// Fails for a file that has more than an undo log, and for a rollback that keeps a part of that.
fn undo(job: &mut Job<'_>) -> Result<Cleared> {
    let (id, declined) = (job.id(), || RunError::Stopped(Stop::Interrupted));
    let is_finished = MigrationRow::read(job.conn(), id)?
        .is_some_and(|row| row.phase == Phase::Following && row.digest == job.migration.digest);
    let has_only_log =
        |it: &Ledger| it.cutover().is_none() && it.settings.group.is_none() && !it.settings.repeats;
    let ledger = Ledger::read(job.conn(), id)?.filter(|it| is_finished && has_only_log(it));
    let mut ledger = ledger.ok_or_else(declined)?;
    if !basis::is_plain(job.conn(), job.options)? || !has_no_requests(job.conn(), id)? {
        return Err(declined());
    }

    note::earlier::upgrade(job)?;
    // Tables of its own would stay in the file as free pages.
    let was_packed = ledger.is_packed();
    if was_packed {
        job.session.transact(|conn| Ok(ledger.unpack_into(conn, "temp")?))?;
    }
    let mut cleared = Cleared::default();
    crate::rollback(job, crate::make_way, &mut cleared)?;
    job.session.transact(|conn| {
        let mut ledger = Ledger::read(conn, id)?.ok_or_else(declined)?;
        if ledger.has_kept(conn)? {
            return Err(declined());
        }
        if was_packed {
            ledger.copy_to_shared(conn, ledger.n)?;
            ledger.finish(Records::Packed)?;
            ledger.save(conn)?;
        }
        Ok(())
    })?;
    Ok(cleared)
}
