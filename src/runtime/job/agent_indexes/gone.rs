//! The indexes that an open SQL file has built, and that are gone. The agent drops one if it starts
//! between the reload and the edit of its schema files.

use rusqlite::Connection;

use super::{Build, EVENT, list_builds, record_build, why_not_built};
use crate::db::crdt::corrosion::schema::{CreateIndex, is_agents_table};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Sql};
use crate::job::Job;
use crate::job::btree::{self, NewIndex, Writers};
use crate::job::error::{Result, RunError};
use crate::job::state::{self, MigrationRow, Phase};
use crate::migration::script::{Action, Ddl, Statement, sealed};

/// The indexes that the SQL file `id` has built on the agent's tables, and that no longer exist.
/// Once the file is closed, or another file has dropped an index, its absence is no fault.
pub fn list_gone(conn: &Connection, id: &str) -> Result<Vec<CreateIndex>, DbError> {
    if state::last_event(conn, id, EVENT)?.is_none() {
        return Ok(Vec::new());
    }
    let files = MigrationRow::all(conn)?;
    let Some(own) = files.iter().find(|row| row.id == id && row.phase == Phase::Following) else {
        return Ok(Vec::new());
    };
    let builds = list_builds(conn)?;
    let mut gone = Vec::new();
    for index in created_indexes(own) {
        let last = builds.iter().find(|build| build.name == index.name);
        let Some(last) = last.filter(|build| build.migration == id) else { continue };
        if !Objects::indexes(conn).named(&index.name).exists()?
            && is_agents_table(conn, &index.table)?
            && !is_dropped_since(conn, &files, last)?
        {
            gone.push(index);
        }
    }
    Ok(gone)
}

/// Builds the indexes of [`list_gone`] again, online. Returns whether there was any.
pub fn build_gone(job: &mut Job<'_>) -> Result<bool> {
    let (id, gone) = (job.id(), list_gone(job.conn(), job.id())?);
    for CreateIndex { name, table, sql, .. } in &gone {
        if let Some((problem, remedy)) =
            why_not_built(job.conn(), job.options.agent.as_deref(), sql)?
        {
            return Err(RunError::refused(id, format!("its index is gone, and {problem}"), remedy));
        }
        job.monitor.warn(&format!("index {} is gone, and is built again", ident(name)));
        job.session.transact_again(|conn| Ok(record_build(conn, id, name)?))?;
        let index = [NewIndex { name: name.clone(), table: table.clone(), sql: sql.clone() }];
        job.retry_after_schema_change(|job| btree::build(job, &index, Writers::Application))?;
    }
    Ok(!gone.is_empty())
}

fn statements(row: &MigrationRow) -> Vec<Statement> {
    sealed::statements_or_outline(&row.text, &row.id)
}

fn drops_index(statement: &Statement, index: &str) -> bool {
    matches!(&statement.action, Action::Schema(Ddl::Drop { kind, name })
        if kind == "index" && name == index)
}

/// The indexes that a file creates and does not drop again.
fn created_indexes(row: &MigrationRow) -> Vec<CreateIndex> {
    let mut indexes: Vec<CreateIndex> = Vec::new();
    for statement in statements(row) {
        indexes.retain(|index| !drops_index(&statement, &index.name));
        indexes.extend(CreateIndex::parse(&statement.text));
    }
    indexes
}

/// Whether one of the other `files` drops the index of `build`, and has run since then.
fn is_dropped_since(
    conn: &Connection,
    files: &[MigrationRow],
    build: &Build,
) -> Result<bool, DbError> {
    let is_later = "SELECT 1 WHERE (SELECT min(id) FROM _dotfill_events WHERE migration = ?1) > ?2";
    let others = files.iter().filter(|row| row.id != build.migration);
    for row in others.filter(|row| row.phase != Phase::RolledBack) {
        if statements(row).iter().any(|statement| drops_index(statement, &build.name))
            && conn.has("read the events", is_later, (&row.id, build.event))?
        {
            return Ok(true);
        }
    }
    Ok(false)
}
