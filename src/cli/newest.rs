//! `rollback` without a migration: finds the newest one, which must be the same in all databases. dotfill's records lead to a
//! folder, and then the history of that folder's tool decides.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::Connection;

use super::args::Cli;
use super::files::Files;
use super::home::Home;
use super::sequence::newest::Newest;
use super::{Context, Failure, output};
use crate::api::engine;
use crate::db::{self, Access, DbError, Doing};
use crate::job::state::{self, MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::script::group::Joining;
use crate::migration::tools::Tool;
use crate::script::statement::history::members::StoredGroup;
use crate::script::{self, reversible};

/// Gives the command the id or the file of that migration as its argument, and says so.
pub(super) fn name_migration(
    cli: &Cli,
    context: &mut Context,
    files: Option<&Files>,
) -> Result<(), Failure> {
    let dbs: Vec<PathBuf> = match files {
        Some(files) => files.list(&|_| false)?.files.into_iter().map(|file| file.path).collect(),
        None => vec![context.db.clone()],
    };
    let mut newest: Option<(String, &Path)> = None;
    for db in &dbs {
        let id = find(&Context { db: db.clone(), ..context.clone() });
        db::let_go(db);
        match (id?, &newest) {
            (id, Some((other, first))) if id != *other => {
                let (db, first) = (db.display(), first.display());
                return Err(Failure::refused(format!(
                    "the newest migration is {other} in {first}, but {id} in {db}; name the one to roll back, or its folder"
                )));
            }
            (id, _) => _ = newest.get_or_insert((id, db)),
        }
    }
    let (id, _) =
        newest.ok_or_else(|| Failure::refused("--db names no database; check the path"))?;
    if !context.args.output.json {
        output::explain_text(&format!("the newest migration is {id}\n"))?;
    }
    let mut args = cli.parse().map_err(|error| Failure::refused(error.to_string()))?;
    Arc::make_mut(&mut args.request).operands = vec![id.clone()];
    args.shared.migration = vec![id];
    context.args = Arc::new(args);
    Ok(())
}

/// The id of the newest migration, or its path if the application's own tool has applied it.
fn find(context: &Context) -> Result<String, Failure> {
    let id = find_own(&context.db)?;
    let conn = db::open(&context.db, Access::Read)?;
    let mut tool = None;
    for other in Tool::all_in(&conn)? {
        tool = tool.or(other.has_applied_any(&conn)?.then_some(other));
    }
    let is_finished = |row: &MigrationRow| matches!(row.phase, Phase::Following | Phase::Closed);
    let Some((tool, row)) = tool.zip(MigrationRow::read(&conn, &id)?.filter(is_finished)) else {
        return Ok(id);
    };
    let migration = Migration::parse(&row.text, Path::new(&id))?;
    let Some(last) =
        migration.files().pop().filter(|file| file.script().is_some() || file.is_translated())
    else {
        return Ok(id);
    };

    let unknown = || {
        Failure::refused(format!(
            "dotfill has last applied {id}, but table {} may have a later migration; name its folder, or pass {id} to roll back that one",
            tool.table
        ))
    };
    let Home { sequence, survey } = Home::find(last, context)?.ok_or_else(unknown)?;
    Newest::find(&sequence, &survey, context)?.name(&sequence, &survey).ok_or_else(unknown)
}

/// The migration that dotfill has begun last in `db`, of those that are not rolled back.
fn find_own(db: &Path) -> Result<String, Failure> {
    let conn = db::open(db, Access::Read)?;
    let conn = &conn.unchecked_transaction().doing("begin a snapshot")?;
    let files = script::list_newest_first(conn)?;
    let mut candidates = Vec::from_iter(find_file(conn, &files)?);
    for row in MigrationRow::all(conn)?.into_iter().filter(|row| row.phase != Phase::RolledBack) {
        if files.iter().all(|(id, _)| *id != row.id) {
            let first = state::events(conn, &row.id, u32::MAX)?.into_iter().next();
            candidates.push((row.id, first.map(|(at, ..)| at.replace('T', " "))));
        }
    }
    let db = db.display();
    if candidates.len() > 1
        && let Some((id, _)) = candidates.iter().find(|(_, began)| began.is_none())
    {
        return Err(Failure::refused(format!(
            "{db} has not recorded when {id} began, so its newest migration is unknown; name the one to roll back"
        )));
    }
    let newest = candidates.into_iter().max_by(|one, other| one.1.cmp(&other.1));
    newest.map(|(id, _)| id).ok_or_else(|| {
        Failure::refused(format!("dotfill has applied no migration to {db}; name a file or a folder, or use your framework's own command"))
    })
}

/// The first of `files` that has something to undo, or its group, with the time at which it began.
fn find_file(
    conn: &Connection,
    files: &[(String, String)],
) -> Result<Option<(String, Option<String>)>, DbError> {
    for (id, began) in files {
        if Phase::of(conn, id)? == Some(Phase::RolledBack) && !engine::is_being_undone(conn, id)? {
            continue;
        }
        // An interrupted rollback comes first.
        let undone = reversible::file_undone_by(conn, id)?.or(engine::file_reverted_by(conn, id)?);
        let mut id = undone.unwrap_or(id).to_owned();
        if let Some(group) = StoredGroup::of_member(conn, &id)?.filter(|_| undone.is_none()) {
            let is_last = group.roster.members.last().is_some_and(|member| member.id == id);
            let is_whole = is_last && group.roster.joining == Joining::Requested
                || !engine::group::has_applied_all(conn, &group)?
                || reversible::is_kept(conn, &group.id)?;
            if is_whole {
                id = group.id;
            }
        } else if undone.is_none()
            && StoredGroup::read(conn, &id)?.is_some_and(|it| it.phase == Phase::Closed)
        {
            // Its members come before it, so each of them has gone back alone.
            continue;
        }
        return Ok(Some((id, Some(began.clone()))));
    }
    Ok(None)
}
