//! The columns of a database to which the rule of ownership applies
//! ([`crate::derived::kind::column::rule`]), from their first fill until `forget`.
//!
//! An earlier release did not create the rule's triggers, and a rebuild of their table drops them.
//! They hold no state, so restoring them needs no lease, and covers all migrations of a database.

use std::path::Path;
use std::sync::atomic::Ordering;

use rusqlite::{Connection, TransactionBehavior};

use super::gone::gone;
use crate::db::cluster::{AgentStart, wake_agent};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::crsqlite::publication::Publication;
use crate::db::crdt::crsqlite::record::Records;
use crate::db::crdt::{environment, reader};
use crate::db::{self, DbError, Doing, Table};
use crate::derived::kind::column::Target;
use crate::derived::kind::column::rule::stored_triggers;
use crate::derived::kind::resolve::{At, Origin};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::session::connect;
use crate::job::state::{ChangeKind, ChangeRow, MigrationRow, Phase, Strategy};
use crate::job::track;
use crate::migration::Migration;

/// The kind of the event that says that this replica has begun to publish.
pub(crate) const PUBLISHING: &str = "publishing";

const WHAT: &str = "restore the triggers that protect users' writes";

/// Returns the changes of a migration that derive a column in a table of cr-sqlite.
pub(crate) fn derived_columns(conn: &Connection, id: &str) -> Result<Vec<ChangeRow>, DbError> {
    let mut columns = Vec::new();
    for change in ChangeRow::of(conn, id)? {
        if is_derived_column(&change) && CrTable::exists(conn, &change.table)? {
            columns.push(change);
        }
    }
    Ok(columns)
}

fn is_derived_column(change: &ChangeRow) -> bool {
    change.kind == ChangeKind::Column
        && change.strategy == Strategy::Derive
        && !change.was_plain
        && !matches!(change.phase, Phase::RollingBack | Phase::RolledBack)
}

/// A derived column as the schema has it now. Its sources may be gone.
pub(crate) struct DerivedColumn {
    cr: CrTable,
    table: Table,
    column: String,
}

impl DerivedColumn {
    /// Returns those of a migration's [`derived_columns`] that still exist.
    pub fn all(conn: &Connection, id: &str) -> Result<Vec<Self>, DbError> {
        let mut columns = Vec::new();
        for change in derived_columns(conn, id)? {
            if gone(conn, &change)?.is_none() {
                let table = Table::read(conn, &change.table)?;
                let cr = CrTable::find(conn, &table)?;
                columns.extend(cr.map(|cr| Self { cr, table, column: change.column }));
            }
        }
        Ok(columns)
    }

    pub fn publication(&self) -> Publication<'_> {
        Publication { cr: &self.cr, table: &self.table, column: &self.column }
    }
}

/// Returns the records that are still to be published for `columns`. Reads every row.
pub(crate) fn count_unpublished(
    conn: &Connection,
    columns: &[DerivedColumn],
) -> Result<Records, DbError> {
    let mut records = Records::default();
    for column in columns {
        records += column.publication().count(conn)?;
    }
    Ok(records)
}

/// Resolves a change that has begun; `None` if the migration no longer fits its table. `conn` must
/// not be a job's, because resolving turns its triggers off.
pub(crate) fn resolve_begun(
    conn: &mut Connection,
    migration: &Migration,
    change: &ChangeRow,
    origin: Origin,
) -> Result<Option<Target>> {
    let mut subject = match At(migration, change.position).resolve(conn, origin) {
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
        // The triggers read no source, and those may be gone.
        Ok(match resolve_begun(conn, &migration, &change, Origin::Deltas)? {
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
            None => track::drop_named(conn, stored_triggers(conn, now.n)?),
        }
    }
}

/// Gives every derived column of `db` the rule's triggers; `conn` is any connection to it. Returns
/// whether the schema was changed. Writes nothing if none is missing.
pub(crate) fn restore(conn: &Connection, db: &Path, options: &RunOptions) -> Result<bool> {
    if !environment(conn)?.crsqlite {
        return Ok(false);
    }
    let repairs = Repair::find_all(db)?;
    if repairs.is_empty() {
        return Ok(false);
    }

    let mut conn = connect(db)?;
    let should_continue = || !options.cancel.load(Ordering::Relaxed);
    wake_agent(&conn, db, options.agent.as_deref(), &should_continue)?;
    AgentStart::new(db, &conn)?.wait();
    let tx = db::begin_unless(&mut conn, TransactionBehavior::Immediate, WHAT, &options.cancel)?;
    repairs.iter().try_for_each(|repair| repair.apply(&tx))?;
    tx.commit().doing(WHAT)?;
    Ok(true)
}

/// As [`restore`], at the start of a job.
pub(crate) fn restore_for(job: &mut Job<'_>) -> Result<()> {
    if restore(job.conn(), &job.db, job.options)? {
        job.session.accept_schema()?;
    }
    Ok(())
}
