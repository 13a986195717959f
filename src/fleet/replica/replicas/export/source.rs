//! What of a migration can be exported, and how it is told whose a cell is.
//!
//! After `close` on a plain table, every cell that holds the derived value is exported.

use rusqlite::Connection;

use crate::db::Table;
use crate::derived::kind::Subject;
use crate::derived::kind::deltas::Ownership;
use crate::derived::kind::resolve::At;
use crate::derived::pipeline::tracking;
use crate::exchange::segment::Shape;
use crate::job::error::{Result, RunError};
use crate::job::state::{ChangeKind, ChangeRow, Phase, Strategy, is_noted};
use crate::migration::Migration;
use crate::replica::replicas::shapes;

/// What of one change is exported, and how.
pub(crate) struct ExportedChange {
    /// Its position in the file, from 0.
    pub position: usize,
    pub subject: Subject,
    /// `None` if its cells do not have to travel.
    pub ownership: Option<Ownership>,
    pub rows_total: u64,
}

/// What is exported of each column and set. Every replica builds its own indexes.
pub(crate) fn sources(
    conn: &mut Connection,
    migration: &Migration,
    phase: Phase,
) -> Result<Vec<ExportedChange>> {
    let mut sources = Vec::new();
    for change in ChangeRow::of(conn, migration.id.as_str())? {
        if change.kind != ChangeKind::Index {
            sources.push(source(conn, migration, phase, &change)?);
        }
    }
    if sources.iter().all(|source| source.ownership.is_none()) {
        let strategies = sources.iter().map(|source| source.subject.strategy());
        return Err(nothing_to_ship(migration, strategies));
    }
    Ok(sources)
}

/// The refusal of a migration with these strategies, none of which needs values to be shipped.
pub(crate) fn nothing_to_ship(
    migration: &Migration,
    strategies: impl Iterator<Item = Strategy>,
) -> RunError {
    let strategies: Vec<&str> = strategies.map(Strategy::as_str).collect();
    if strategies.is_empty() {
        let problem = "kind = \"index\" has no column values that could be exported or applied";
        let remedy = "each replica builds its own: run the migration on every one";
        return RunError::refused(migration.id.as_str(), problem, remedy);
    }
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
    change: &ChangeRow,
) -> Result<ExportedChange> {
    let at = At(migration, change.position);
    let (resolved, unfit) = at.resolve_any(conn, phase != Phase::Following)?;
    let mut subject = at.values(&resolved)?;
    subject.load_state(change);
    tracking::require_intact(
        &change.migration,
        &tracking::lost(conn, migration, change, &subject)?,
    )?;
    let ship = subject.require_ship(conn)?;
    let (subject, ownership) = ship.for_export(phase, is_noted(conn, change.n)?, unfit.is_none());
    let ownership = (change.strategy == Strategy::Derive).then_some(ownership);
    match (ownership, unfit) {
        (Some(Ownership::Value), Some(unfit)) => return Err(unfit),
        (Some(_), _) => check_keys(conn, migration, subject.table())?,
        (None, _) => {}
    }
    Ok(ExportedChange {
        position: change.position,
        subject,
        ownership,
        rows_total: change.rows_total,
    })
}

/// Refuses rows that cannot be named elsewhere.
pub(crate) fn check_keys(conn: &Connection, migration: &Migration, table: &Table) -> Result<()> {
    if table.null_key(conn)?.is_none() {
        return Ok(());
    }
    Err(RunError::refused(
        migration.id.as_str(),
        format!(
            "table {} has rows whose key contains NULL, which cannot identify a row on another \
             replica",
            table.sql()
        ),
        "give those rows a key, or run the migration on the other replica",
    ))
}

impl ExportedChange {
    /// What its rows belong to.
    pub fn shape(&self) -> Shape {
        shapes::shape_of(&self.subject, self.ownership.is_some())
    }
}
