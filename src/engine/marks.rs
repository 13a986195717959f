//! What of ours has to stand in the schema while a change is followed: side tables, and the triggers
//! that note what others write or refuse what a closed epoch does not allow. An application that builds
//! a table anew takes them along, so whoever relies on them looks first.

use rusqlite::Connection;

use super::job::Job;
use crate::db::{DbError, Doing, has_table};
use crate::epoch::{EpochSet, note_unknown};
use crate::error::{Result, RunError};
use crate::layout::or_set::{SetTarget, set_note_tables};
use crate::layout::{Subject, Target, correct_notes, note_indexes, note_schema, standing};
use crate::migration::Migration;
use crate::state::{self, ChangeRow, MigrationRow, Mode, ModeRow, Phase};
use crate::write::Prepared;

/// The kind of the event that says that triggers were put back.
const LOST: &str = "triggers-lost";

/// The names of what should stand for a change and does not.
pub(super) fn lost(
    conn: &Connection,
    migration: &Migration,
    change: &ChangeRow,
    subject: &Subject,
) -> Result<Vec<String>, DbError> {
    if !is_followed(conn, change)? {
        return Ok(Vec::new());
    }
    let schema = match subject {
        Subject::Column(target) if target.strategy.writes_cells() => note_schema(target),
        Subject::Column(_) => return Ok(Vec::new()),
        Subject::OrSet(target) => set_schema(conn, migration, change, target)?,
    };
    let lost = standing::lost(conn, &schema)?;
    Ok(lost.into_iter().map(|(name, _)| name.to_owned()).collect())
}

/// Refuses what relies on our triggers while `lost` ones are gone.
pub(super) fn must_stand(id: &str, lost: &[String]) -> Result<()> {
    if lost.is_empty() { Ok(()) } else { Err(refused(id, lost)) }
}

/// The refusal of whoever relies on triggers that are gone.
pub(super) fn refused(id: &str, lost: &[String]) -> RunError {
    RunError::refused(
        id,
        why(lost),
        format!("`dotfill run {id} --db FILE` puts them back and verifies again"),
    )
}

/// True for the name of a side table or its index: a trigger's has the change's number first.
pub(super) fn is_table(name: &str) -> bool {
    !name.trim_start_matches("_dotfill_").starts_with(|c: char| c.is_ascii_digit())
}

/// Why nothing is proven while triggers are gone.
pub(super) fn why(lost: &[String]) -> String {
    let more = match lost.len() {
        0 | 1 => String::new(),
        n => format!(" and {} more", n - 1),
    };
    format!(
        "the triggers that notice what others write are gone or altered, as after a table was \
         rebuilt ({}{more})",
        lost.first().map_or("", String::as_str)
    )
}

/// Refuses to go on with a change whose triggers are gone: whoever begins again puts them back.
pub(super) fn check(job: &Job<'_>, subject: &Subject) -> Result<()> {
    let conn = job.session.conn();
    for change in ChangeRow::of(conn, job.id())?.iter().filter(|c| c.n == subject.n()) {
        if !lost(conn, job.migration, change, subject)?.is_empty() {
            return Err(RunError::altered(job.id(), &subject.table().sql()));
        }
    }
    Ok(())
}

/// True while what others write is noted, or refused, for a change.
pub(super) fn is_followed(conn: &Connection, change: &ChangeRow) -> Result<bool, DbError> {
    let row = MigrationRow::read(conn, &change.migration)?;
    let fed_or_over =
        row.is_none_or(|row| matches!(row.phase, Phase::Applying | Phase::Applied | Phase::Closed));
    Ok(!fed_or_over && matches!(change.phase, Phase::Filling | Phase::Following))
}

/// What has to stand for a set, in the mode in which it is.
pub(crate) fn set_schema(
    conn: &Connection,
    migration: &Migration,
    change: &ChangeRow,
    target: &SetTarget,
) -> Result<String, DbError> {
    let position = usize::try_from(change.position).unwrap_or(usize::MAX);
    let set = EpochSet::new(conn, migration, position, target.clone())?;
    let mode = ModeRow::read(conn, migration.id.as_str())?.mode;
    Ok(set.map(|set| set.schema(mode == Mode::ReadNewWriteBoth)).unwrap_or_default())
}

/// Puts back what a change has lost, or what had ended, so that others' writes are noted again.
pub(super) fn put_back(job: &mut Job<'_>, ready: &mut Prepared) -> Result<()> {
    let Prepared { subject, change } = ready;
    match subject {
        Subject::Column(target) if target.strategy.writes_cells() => {
            note_again(job, target, change)
        }
        Subject::Column(_) => Ok(()),
        Subject::OrSet(target) => put_back_set(job, target, change),
    }
}

/// Others' writes of a column may not be noted because cr-sqlite's clock rows tell whose a cell is, or because the table was
/// built anew without our triggers. Whose the cells are is read again then, as [`crate::write::Seeder`] says.
fn note_again(job: &mut Job<'_>, target: &Target, change: &mut ChangeRow) -> Result<()> {
    let schema = note_schema(target);
    if standing::lost(job.session.conn(), &schema)?.is_empty() {
        return Ok(());
    }
    let rebuilt = is_noted(job.session.conn(), target.n)?;
    let detail = rebuilt.then(|| tell(job, &target.table.sql()));
    let mut after = change.clone();
    after.seeded = false;
    job.session.transact_again(|conn| {
        standing::put_back(conn, &schema)?;
        conn.execute_batch(&note_indexes(target)).doing("index dirty rows")?;
        let correct = if target.layout.is_plain() {
            correct_notes(target)
        } else {
            format!("DELETE FROM {}", target.user_table())
        };
        conn.execute_batch(&correct).doing("correct dirty rows")?;
        if let Some(detail) = &detail {
            state::event(conn, &after.migration, LOST, detail)?;
        }
        Ok(after.save(conn)?)
    })?;
    *change = after;
    Ok(())
}

/// What was written meanwhile to an old form that is followed is found by the proof; what a closed epoch would have refused
/// is decided as if it had arrived by replication.
fn put_back_set(job: &mut Job<'_>, target: &SetTarget, change: &ChangeRow) -> Result<()> {
    let conn = job.session.conn();
    if !is_followed(conn, change)? {
        return Ok(());
    }
    let phase = MigrationRow::read(conn, &change.migration)?.map(|row| row.phase);
    let schema = if phase == Some(Phase::RollingBack) {
        // What is taken back can be told from the adds alone, whatever became of the old form.
        set_note_tables(target)
    } else {
        set_schema(conn, job.migration, change, target)?
    };
    if standing::lost(conn, &schema)?.is_empty() {
        return Ok(());
    }
    let detail = tell(job, &target.table.sql());
    job.session.transact_again(|conn| {
        standing::put_back(conn, &schema)?;
        if !target.is_followed() && phase != Some(Phase::RollingBack) {
            let what = "look for old writes that nobody has refused";
            conn.execute_batch(&note_unknown(target)).doing(what)?;
        }
        Ok(state::event(conn, &change.migration, LOST, &detail)?)
    })?;
    Ok(())
}

/// Whether triggers note what others write for change `n`.
pub(super) fn is_noted(conn: &Connection, n: i64) -> Result<bool, DbError> {
    has_table(conn, &format!("_dotfill_dirty_{n}"))
}

/// Says that the triggers of a table are put back, and what that means.
fn tell(job: &Job<'_>, table: &str) -> String {
    let detail = format!(
        "the triggers of {table} were gone or altered, as after it was rebuilt, and are put back: \
         what others wrote in the meantime was not noticed, and stays where it differs from the \
         derived value"
    );
    job.monitor.warn(&detail);
    detail
}
