//! The columns of a database to which the rule of ownership applies
//! ([`crate::derived::kind::column::rule`]), from their first fill until their publication or `forget`.
//!
//! An earlier release did not create the rule's triggers, and a rebuild of their table drops them.
//! They hold no state, so restoring them needs no lease, and covers all migrations of a database.

use std::path::Path;
use std::sync::atomic::Ordering;

use rusqlite::{Connection, TransactionBehavior};

use super::gone::gone;
use crate::db::cluster::{AgentStart, wake_agent};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::{environment, reader};
use crate::db::{self, DbError, Doing};
use crate::derived::kind::column::Target;
use crate::derived::kind::column::rule::stored_triggers;
use crate::derived::kind::resolve::{At, Origin};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::publication::is_derived_column;
use crate::job::session::connect;
use crate::job::state::{ChangeRow, MigrationRow, drop_rule};
use crate::migration::Migration;

const WHAT: &str = "update the triggers that protect users' writes";

/// Resolves a change that has begun; `None` if the migration no longer fits its table. `conn` must
/// not be a job's, because resolving turns its triggers off.
fn resolve_begun(
    conn: &mut Connection,
    migration: &Migration,
    change: &ChangeRow,
) -> Result<Option<Target>> {
    // The triggers read no source, and those may be gone.
    let mut subject = match At(migration, change.position).resolve(conn, Origin::Deltas) {
        Err(RunError::Unfit { .. } | RunError::Db(DbError::Unusable { .. })) => None,
        resolved => resolved?.values().cloned(),
    };
    if let Some(subject) = &mut subject {
        subject.load_state(change);
    }
    Ok(subject.and_then(|subject| subject.as_column().cloned()))
}

/// A change whose triggers are not those of the rule.
struct Repair {
    change: ChangeRow,
    /// `None` if the column or its clock table is gone: the triggers are dropped.
    target: Option<Target>,
}

impl Repair {
    fn find_all(db: &Path) -> Result<Vec<Self>> {
        let mut conn = reader(db)?;
        let mut repairs = Vec::new();
        for row in MigrationRow::all(&conn)? {
            for change in ChangeRow::of(&conn, &row.id)?.into_iter().filter(is_derived_column) {
                repairs.extend(Self::find(&mut conn, &row, change)?);
            }
        }
        Ok(repairs)
    }

    fn find(conn: &mut Connection, row: &MigrationRow, change: ChangeRow) -> Result<Option<Self>> {
        if !CrTable::exists(conn, &change.table)? || gone(conn, &change)?.is_some() {
            let has_triggers = !stored_triggers(conn, change.n)?.is_empty();
            return Ok(has_triggers.then_some(Self { change, target: None }));
        }
        // A text that does not parse was stored by a later release.
        let Ok(migration) = Migration::parse(&row.text, Path::new(&row.id)) else {
            return Ok(None);
        };
        Ok(match resolve_begun(conn, &migration, &change)? {
            Some(target) if target.lacks_rule(conn)? => Some(Self { change, target: Some(target) }),
            _ => None,
        })
    }

    /// Does nothing if the change has ended, or its column was dropped, since it was read.
    fn apply(&self, conn: &Connection) -> Result<(), DbError> {
        let now = ChangeRow::at(conn, &self.change.migration, self.change.position)?;
        let Some(now) = now.filter(|now| now.n == self.change.n && is_derived_column(now)) else {
            return Ok(());
        };
        match &self.target {
            Some(_) if gone(conn, &now)?.is_some() => Ok(()),
            Some(target) => target.install_rule(conn),
            None => drop_rule(conn, now.n),
        }
    }
}

/// Gives every derived column of `db` the rule's triggers; `conn` is any connection to it. Returns
/// whether the schema was changed. Writes nothing if none is missing.
pub fn restore(conn: &Connection, db: &Path, options: &RunOptions) -> Result<bool> {
    if !environment(conn)?.crsqlite {
        return Ok(false);
    }
    db::marker::check_triggers(conn)?;
    let repairs = Repair::find_all(db)?;
    if repairs.is_empty() {
        return Ok(false);
    }
    write_without_lease(db, options, |conn| repairs.iter().try_for_each(|one| one.apply(conn)))?;
    Ok(true)
}

/// Runs `write` in a transaction on a new connection.
pub fn write_without_lease(
    db: &Path,
    options: &RunOptions,
    write: impl FnOnce(&Connection) -> Result<(), DbError>,
) -> Result<()> {
    let mut conn = connect(db)?;
    let should_continue = || !options.cancel.load(Ordering::Relaxed);
    wake_agent(&conn, db, options.agent.as_deref(), &should_continue)?;
    AgentStart::new(db, &conn)?.wait();
    let tx = db::begin_unless(&mut conn, TransactionBehavior::Immediate, WHAT, &options.cancel)?;
    write(&tx)?;
    Ok(tx.commit().doing(WHAT)?)
}

/// As [`restore`], at the start of a job.
pub fn restore_for(job: &mut Job<'_>) -> Result<()> {
    if restore(job.conn(), &job.db, job.options)? {
        job.session.accept_schema()?;
    }
    Ok(())
}
