//! What of a migration can be exported, and how it is told whose a cell is.

use std::path::Path;

use rusqlite::Connection;

use crate::db::Sql;
use crate::delta::Shape;
use crate::engine::job::check_same;
use crate::engine::{marks, shapes};
use crate::error::{Result, RunError};
use crate::layout::or_set::SetTarget;
use crate::layout::{Layout, Ownership, Strategy, Subject, Target, any_null_key};
use crate::migration::{Change, Migration};
use crate::plan::{resolve, resolve_set_at, resolve_shipped, resolve_shipped_set};
use crate::state::{self, ChangeRow, MigrationRow, Phase};

/// The phase, where there is something to export.
pub(super) fn check_phase(conn: &Connection, db: &Path, migration: &Migration) -> Result<Phase> {
    let id = migration.id.as_str();
    let row = if state::exists(conn)? { MigrationRow::read(conn, id)? } else { None };
    let Some(row) = row else {
        return Err(RunError::never_run(id, db));
    };
    check_same(&row, migration)?;
    match row.phase {
        phase @ (Phase::Following | Phase::Closed | Phase::Applied) => Ok(phase),
        phase => Err(RunError::not_verified(id, phase)),
    }
}

/// What of one change is exported, and how.
pub(in crate::engine) struct Source {
    pub subject: Subject,
    /// `None` if its cells do not have to travel.
    pub ownership: Option<Ownership>,
    pub rows_total: u64,
}

/// What is exported of each change.
pub(in crate::engine) fn sources(
    conn: &mut Connection,
    migration: &Migration,
    phase: Phase,
) -> Result<Vec<Source>> {
    let mut sources = Vec::new();
    for (index, change) in ChangeRow::of(conn, migration.id.as_str())?.into_iter().enumerate() {
        sources.push(source(conn, migration, phase, index, &change)?);
    }
    if sources.iter().all(|source| source.ownership.is_none()) {
        let strategies = sources.iter().map(|source| match &source.subject {
            Subject::Column(target) => target.strategy,
            Subject::OrSet(_) => Strategy::Derive,
        });
        return Err(nothing_to_ship(migration, strategies));
    }
    Ok(sources)
}

/// The refusal of a migration with these strategies, none of which needs values to be shipped.
pub(in crate::engine) fn nothing_to_ship(
    migration: &Migration,
    strategies: impl Iterator<Item = Strategy>,
) -> RunError {
    let strategies: Vec<&str> = strategies.map(Strategy::as_str).collect();
    RunError::refused(
        migration.id.as_str(),
        format!("its strategy is {}, so there are no values to export", strategies.join(", ")),
        "generated and default values are part of the schema, replicated ones travel as change \
         records: run the migration on the other replica, or let it replicate",
    )
}

fn source(
    conn: &mut Connection,
    migration: &Migration,
    phase: Phase,
    index: usize,
    change: &ChangeRow,
) -> Result<Source> {
    let source = source_of(conn, migration, phase, index, change)?;
    marks::must_stand(&change.migration, &marks::lost(conn, migration, change, &source.subject)?)?;
    Ok(source)
}

fn source_of(
    conn: &mut Connection,
    migration: &Migration,
    phase: Phase,
    index: usize,
    change: &ChangeRow,
) -> Result<Source> {
    if let Some(Change::OrSet(_)) = migration.changes.get(index) {
        return source_of_set(conn, migration, phase, index, change);
    }
    let (mut target, derives) = match resolve(conn, migration, index) {
        Ok(resolved) => (resolved.target, true),
        Err(RunError::Unfit { .. }) if phase != Phase::Following => {
            (resolve_shipped(conn, migration, index)?.target, false)
        }
        Err(error) => return Err(error),
    };
    target.n = change.n;
    target.strategy = Strategy::named(&change.strategy).unwrap_or(target.strategy);
    target.table.walk_by_key();
    let rows_total = change.rows_total;
    if target.strategy != Strategy::Derive {
        let subject = Subject::Column(Box::new(target));
        return Ok(Source { subject, ownership: None, rows_total });
    }
    let ownership = ownership(conn, &target, phase, derives)?;
    if ownership == Ownership::Value && !derives {
        // Says what of the expression does not fit.
        resolve(conn, migration, index)?;
    }
    check_keys(conn, migration, &target)?;
    let subject = Subject::Column(Box::new(target));
    Ok(Source { subject, ownership: Some(ownership), rows_total })
}

/// The objects of a set: whose an add is can be told from the add, in every mode and phase.
fn source_of_set(
    conn: &Connection,
    migration: &Migration,
    phase: Phase,
    index: usize,
    change: &ChangeRow,
) -> Result<Source> {
    let mut target: SetTarget = match resolve_set_at(conn, migration, index) {
        Err(RunError::Unfit { .. }) if phase != Phase::Following => {
            resolve_shipped_set(conn, migration, index)?.target
        }
        other => other?.target,
    };
    target.n = change.n;
    // Whether objects are noted: nothing more is asked for.
    let noted = marks::is_noted(conn, change.n)?;
    let ownership = if noted { Ownership::Marks { nulls: false } } else { Ownership::Value };
    let subject = Subject::OrSet(Box::new(target));
    Ok(Source { subject, ownership: Some(ownership), rows_total: change.rows_total })
}

/// How it is told whose a cell of `target` is, while its migration is in `phase`; `derives` where its
/// expression can be evaluated.
fn ownership(conn: &Connection, target: &Target, phase: Phase, derives: bool) -> Result<Ownership> {
    Ok(match (&target.layout, marks::is_noted(conn, target.n)?) {
        (_, true) => Ownership::Marks { nulls: phase == Phase::Following },
        (Layout::CrSqlite(_), false) => {
            Ownership::Clock { derived: derives && phase == Phase::Closed }
        }
        (Layout::Plain, false) => Ownership::Value,
    })
}

/// Refuses rows that cannot be named elsewhere.
pub(in crate::engine) fn check_keys(
    conn: &Connection,
    migration: &Migration,
    target: &Target,
) -> Result<()> {
    let Some(sql) = any_null_key(target) else { return Ok(()) };
    if !conn.has("look at the keys", &sql, [])? {
        return Ok(());
    }
    Err(RunError::refused(
        migration.id.as_str(),
        format!(
            "table {} has rows whose key holds a NULL, which names no row on another replica",
            target.table.sql()
        ),
        "give those rows a key, or run the migration on the other replica",
    ))
}

impl Source {
    /// What its rows belong to.
    pub(super) fn shape(&self) -> Shape {
        shapes::shape_of(&self.subject, self.ownership.is_some())
    }
}
