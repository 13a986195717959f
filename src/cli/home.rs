//! The tool's folder to which a migration belongs. A rollback of a single file, of an id, or without an argument reads that
//! folder and its history as one of the whole folder does.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::Connection;

use super::folder::{Sequence, recorded_folder};
use super::survey::Survey;
use super::{Context, Failure};
use crate::api::engine::SqlOptions;
use crate::db::DbError;
use crate::migration::Migration;
use crate::migration::tools::{DownRules, Tool, folder};
use crate::script::statement::history;

/// The folder around a migration, as it stands in one database.
pub(super) struct Home {
    pub sequence: Arc<Sequence>,
    pub survey: Survey,
}

impl Home {
    /// That of `file`, if a tool's history has the file, or has had it.
    pub fn find(file: &Migration, context: &Context) -> Result<Option<Self>, Failure> {
        let id = file.id.as_str();
        let found = context.read(|conn| {
            let tools: Vec<_> = Tool::all_in(conn)?.iter().map(|tool| tool.name).collect();
            let is_written = !tools.is_empty() && history::is_written(conn, id)?;
            // Any other file may lie in a large folder, which is not searched.
            if !is_written && (tools.is_empty() || !folder::is_numbered(&file.path)) {
                return Ok(None);
            }
            let Some(path) = find_folder(file, conn)? else { return Ok(None) };
            let key = (id.to_owned(), path.clone(), tools);
            let around = context.part.sources.home(key, || Sequence::around(id, &path, conn));
            Ok((is_written || around.is_ok()).then_some((around, is_written)))
        })?;
        let Some((around, is_written)) = found else { return Ok(None) };
        let Some(sequence) = around? else { return Ok(None) };
        let survey = Survey::read(&sequence, context)?;
        let is_recorded = sequence.position(id).is_some_and(|at| survey.is_recorded(at));
        Ok((is_written || is_recorded).then_some(Self { sequence, survey }))
    }
}

/// Gives the options `sql` of a rollback what the tool of `migration` requires. Refuses if its history is in the way.
pub(super) fn follow_tool(
    migration: &Migration,
    context: &Context,
    sql: &mut SqlOptions,
) -> Result<(), Failure> {
    let named = context.part.in_folder.as_ref().and_then(|folder| folder.sequence.as_deref());
    if let Some(sequence) = named.filter(|sequence| sequence.tool.is_some()) {
        sql.engine.down_rules = down_rules(migration, sequence, context);
        return Ok(());
    }
    if migration.script().is_none() || context.flags().tool.is_some() {
        return Ok(());
    }
    let files = migration.files();
    let Some(Home { sequence, survey }) = Home::find(files[files.len() - 1], context)? else {
        return Ok(());
    };
    let positions = files.iter().filter_map(|file| sequence.position(file.id.as_str()));
    let is_applied =
        |at: &usize| survey.is_recorded(*at) && (survey.is_foreign(*at) || survey.is_verified(*at));
    let applied: Vec<_> = positions.filter(is_applied).collect();
    if applied.is_empty() {
        return Ok(());
    }
    survey.check_can_undo(&sequence, &applied, context)?;

    sql.engine.down_rules = down_rules(migration, &sequence, context);
    sql.double_quoted_text |= sequence.tool.is_some_and(|tool| tool.double_quoted_text);
    // dotfill has stored the rows that it has written itself.
    let lacks_row = |at: usize| {
        !survey.standings[at].as_ref().is_some_and(|standing| standing.has_written_history)
    };
    if let ([_], &[at]) = (&files[..], &applied[..])
        && lacks_row(at)
    {
        sql.history = sequence.entry(at).map(|entry| entry.row.clone());
        sql.engine.folder = Some(Arc::clone(&sequence.ids));
    }
    Ok(())
}

/// How the tool of `sequence` runs the down migrations of `migration`. It does not run another file that `--down` names.
fn down_rules(migration: &Migration, sequence: &Sequence, context: &Context) -> DownRules {
    let mut rules = DownRules::default();
    let Some((tool, home)) = sequence.tool.zip(sequence.folder.as_ref()) else { return rules };
    if context.flags().ways.foreign_keys.is_none() {
        rules.foreign_keys = Some((tool.foreign_keys)(home));
    }
    let given = context.args.down_file().map(|path| path.canonicalize().ok());
    for file in migration.files() {
        let own = sequence
            .position(file.id.as_str())
            .and_then(|at| folder::way_down(&sequence.items[at].path));
        if let Some(path) =
            own.filter(|path| given.as_ref().is_none_or(|given| *given == path.canonicalize().ok()))
        {
            rules.add(tool, home, &path);
        }
    }
    rules
}

/// The folder with which `file` has run, unless the file now lies in another one.
fn find_folder(file: &Migration, conn: &Connection) -> Result<Option<PathBuf>, DbError> {
    let recorded =
        recorded_folder(conn, file.id.as_str())?.and_then(|path| path.canonicalize().ok());
    let recorded = recorded.filter(|path| path.is_dir());
    let Some(real) = file.path.canonicalize().ok().filter(|path| path.is_file()) else {
        return Ok(recorded.map(|path| relative(&path)));
    };
    let depth = if folder::is_in_own_folder(&file.path) { 2 } else { 1 };
    let given = std::path::absolute(&file.path).unwrap_or_else(|_| real.clone());
    let parent = || given.ancestors().nth(depth).map(Path::to_owned);
    // Flyway searches subfolders.
    Ok(recorded.filter(|path| real.starts_with(path)).or_else(parent).map(|path| relative(&path)))
}

/// The absolute `path` as it is best shown to the user.
fn relative(path: &Path) -> PathBuf {
    let here = std::env::current_dir().unwrap_or_default();
    let below = path.strip_prefix(here).unwrap_or(path);
    if below.as_os_str().is_empty() { PathBuf::from(".") } else { below.to_owned() }
}
