//! Where a sequence stands in one database, by dotfill's record and by the tool's history, and what stops a run before
//! its first write. `undo_order` adds what a rollback takes.

use std::collections::HashSet;
use std::path::Path;

use rusqlite::Connection;

use super::folder::Sequence;
use super::{Context, Failure};
use crate::api::inspect::standing::{self, Standing};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, Access, DbError, Doing};
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::migration::tools::{History, State, order};

/// What a database knows of each migration of a sequence.
pub(super) struct Survey {
    pub standings: Vec<Option<Standing>>,
    /// `None` for a migration that belongs to no tool.
    pub states: Vec<Option<State>>,
    /// The positions of the new files that are derived although they do not say so.
    derived: HashSet<usize>,
    /// Why the folder or its tool's settings allow no run and no rollback.
    folder_problem: Option<String>,
    /// The same for the tool's history.
    pub history_problem: Option<String>,
    /// A version of that history which no file has.
    pub missing: Option<String>,
    /// The positions of the migrations that the tool can undo. It takes the last one first.
    pub undoable: Vec<usize>,
}

impl Survey {
    pub fn read(sequence: &Sequence, context: &Context) -> Result<Self, DbError> {
        context.read(|conn| {
            let mut survey = Self::read_on(conn, sequence)?;
            for (at, item) in sequence.items.iter().enumerate() {
                if let Ok(file) = &item.migration
                    && survey.is_new(at)
                    && super::derive::derives_by_default(context, conn, file)?
                {
                    survey.derived.insert(at);
                }
            }
            Ok(survey)
        })
    }

    fn read_on(conn: &Connection, sequence: &Sequence) -> Result<Self, DbError> {
        let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
        let standings = standing::read_in(&conn, &sequence.ids)?;
        let History { states, problem, missing, undoable } = match sequence.tool {
            Some(tool) => tool.read_history(&conn, &sequence.entries)?,
            None => History::default(),
        };
        // The entries are among the items in their own order.
        let positions: Vec<_> =
            (0..sequence.items.len()).filter(|at| sequence.entry(*at).is_some()).collect();
        let mut survey = Self {
            standings,
            states: sequence.items.iter().map(|item| Some(states[item.entry?].clone())).collect(),
            derived: HashSet::new(),
            folder_problem: sequence.problem.clone(),
            history_problem: problem,
            missing,
            undoable: undoable.into_iter().map(|entry| positions[entry]).collect(),
        };
        survey.stop_at_doubtful_skip(sequence);
        Ok(survey)
    }

    /// Drizzle applies all pending files in one transaction, also one with an older time than the file before it. If
    /// dotfill has applied that earlier file, its run may have ended between the two.
    fn stop_at_doubtful_skip(&mut self, sequence: &Sequence) {
        let is_applied = |at: &usize| self.states[*at] == Some(State::Applied);
        let Some(last) = (0..self.states.len()).rfind(is_applied) else { return };
        if !self.standings[last].as_ref().is_some_and(|one| one.has_written_history) {
            return;
        }
        let keys = if sequence.foreign_keys == Some(false) { "off" } else { "on" };
        for at in last + 1..self.states.len() {
            if self.states[at] == Some(State::Passed) && self.is_unknown(at) {
                self.states[at] = Some(State::Conflict(format!(
                    "it has not run, and its tool would now skip it because dotfill has applied {}, \
                     which is not older; run this file alone with --foreign-keys {keys} and repeat \
                     the command, or leave it out with --baseline {}",
                    sequence.ids[last], sequence.ids[at]
                )));
            }
        }
    }

    /// Reads one migration again: an earlier step, or another process, may have changed what it has to do.
    pub fn refresh(&mut self, sequence: &Sequence, at: usize, db: &Path) -> Result<(), DbError> {
        let conn = db::open(db, Access::Read)?;
        let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
        self.standings[at] = standing::read_in(&conn, &sequence.ids[at..=at])?.pop().flatten();
        if let (Some(entry), Some(state @ State::Pending)) =
            (sequence.entry(at), &mut self.states[at])
            && entry.row.is_present(&conn)? == Some(true)
        {
            *state = State::Applied;
        }
        Ok(())
    }

    /// Whether dotfill has nothing of the migration that counts.
    pub fn is_unknown(&self, at: usize) -> bool {
        self.standings[at].as_ref().is_none_or(|one| one.phase == Phase::RolledBack)
    }

    /// Whether dotfill has run it to its end.
    pub fn is_verified(&self, at: usize) -> bool {
        self.standings[at].as_ref().is_some_and(|one| {
            matches!(one.phase, Phase::Following | Phase::Closed | Phase::Applied)
        })
    }

    /// Whether the tool has dealt with it without dotfill.
    pub fn is_foreign(&self, at: usize) -> bool {
        self.is_unknown(at) && (self.is_recorded(at) || self.states[at] == Some(State::Passed))
    }

    /// Whether the tool's history has it.
    pub fn is_recorded(&self, at: usize) -> bool {
        self.states[at].as_ref().is_some_and(State::is_recorded)
    }

    /// Whether nobody has begun it.
    pub fn is_new(&self, at: usize) -> bool {
        self.is_unknown(at) && !self.is_foreign(at)
    }

    /// Whether a run has to apply it, or to finish it.
    pub fn is_pending(&self, at: usize) -> bool {
        !(self.is_foreign(at) || self.is_verified(at) && self.continues(at))
    }

    /// Whether a run would continue what dotfill has begun, and not start the migration again.
    pub fn continues(&self, at: usize) -> bool {
        let is_reverted = self.states[at] == Some(State::Pending)
            && self.standings[at].as_ref().is_some_and(|one| one.has_written_history);
        !self.is_unknown(at) && !is_reverted
    }

    /// The migration at this position, if it is a SQL file that runs as it is written, and that
    /// nobody has begun.
    pub fn new_script<'s>(&self, sequence: &'s Sequence, at: usize) -> Option<&'s Migration> {
        let file = sequence.items[at].migration.as_ref().ok();
        let file = file.filter(|_| !self.derived.contains(&at));
        file.filter(|file| file.script().is_some() && !file.is_marked_derived() && self.is_new(at))
    }

    /// Refuses a history that the tool has marked as failed, or that is not the tool's.
    pub fn check_history(&self) -> Result<(), Failure> {
        let problem = self.folder_problem.as_ref().or(self.history_problem.as_ref());
        problem.map_or(Ok(()), |problem| Err(Failure::refused(problem)))
    }

    /// Refuses a run that would repeat a migration, or run in a doubtful order.
    pub fn check(&self, sequence: &Sequence, context: &Context) -> Result<(), Failure> {
        self.check_history()?;
        (0..sequence.items.len()).try_for_each(|at| self.check_one(sequence, at))?;
        if sequence.tool.is_none() && context.flags().tool.is_none() {
            self.check_order(sequence)?;
        }
        self.check_is_no_replay(sequence, context)
    }

    fn check_one(&self, sequence: &Sequence, at: usize) -> Result<(), Failure> {
        let (item, id) = (&sequence.items[at], &sequence.ids[at]);
        if let Some(refusal) = item.refusal.as_ref().filter(|_| self.is_unknown(at)) {
            return Err(refusal.clone().into());
        }
        let (Some(tool), Some(entry)) = (sequence.tool, sequence.entry(at)) else { return Ok(()) };
        let is_edited = || {
            let digests = self.standings[at].as_ref().zip(item.migration.as_ref().ok());
            digests.is_some_and(|(standing, migration)| standing.digest != migration.digest)
        };
        // The switch writes the history row, and a run may end before it has cleaned up.
        let is_own_row = self.standings[at]
            .as_ref()
            .is_some_and(|one| one.has_written_history && one.phase != Phase::RollingBack);
        let problem = match (&self.states[at], &item.migration) {
            (Some(State::Conflict(problem) | State::Edited(problem)), _) => problem.clone(),
            // The migrations before one that only the tool can run are run first.
            (Some(State::Pending), Err(error)) if entry.obstacle.is_none() => {
                return Err(error.clone().into());
            }
            (Some(State::Applied), _)
                if !self.is_unknown(at) && !self.is_verified(at) && !is_own_row =>
            {
                self.describe_double_run(sequence, at)
            }
            (Some(State::Applied), _)
                if self.is_verified(at) && !tool.has_checksums && is_edited() =>
            {
                format!(
                    "it was edited after it was applied; restore its text and put the change into a \
                     new migration, or accept the edit with `dotfill close {id} --db FILE` and \
                     `dotfill forget {id} --db FILE`"
                )
            }
            (Some(State::Passed), _) if self.is_unknown(at) => {
                log::warn!(
                    "{} is not run: it has no history row, but {} skips it because a newer migration is applied",
                    item.path.display(),
                    tool.name
                );
                return Ok(());
            }
            _ => return Ok(()),
        };
        Err(Failure::refused(format!("{}: {problem}", item.path.display())).of(id))
    }

    /// The problem of a migration that the tool has applied while dotfill's own run of it was unfinished, with its remedy.
    pub fn describe_double_run(&self, sequence: &Sequence, at: usize) -> String {
        let lacks_rollback =
            self.standings[at].as_ref().is_some_and(|standing| standing.lacks_rollback);
        let verb = if lacks_rollback { "forget" } else { "rollback" };
        format!(
            "{} has recorded it as applied, but dotfill's own run or rollback of it is not finished, so rows may \
             have been changed twice; check them, then end it with `dotfill {verb} {} --db FILE`",
            sequence.tool.map_or("its tool", |tool| tool.name),
            sequence.ids[at]
        )
    }

    fn check_order(&self, sequence: &Sequence) -> Result<(), Failure> {
        let new: Vec<_> = (0..sequence.items.len()).filter(|at| self.is_new(*at)).collect();
        for pair in new.windows(2) {
            let [first, second] = [pair[0], pair[1]].map(|at| &sequence.items[at].path);
            if let Some(why) = order::disagreement(first, second) {
                let (first, second) = (first.display(), second.display());
                return Err(Failure::refused(format!(
                    "it is unclear whether {first} runs before {second}: {why}; rename one, name the \
                     folder's tool with --tool, or pass --tool none to run them in this order"
                )));
            }
        }
        Ok(())
    }

    /// Refuses if the first migrations are in no history, and would create a table that the database has.
    fn check_is_no_replay(&self, sequence: &Sequence, context: &Context) -> Result<(), Failure> {
        if self.states.contains(&Some(State::Applied)) {
            return Ok(());
        }
        if let Some(tool) = sequence.tool
            && let Some(table) = context.read(|conn| tool.renamed_table(conn, &sequence.entries))?
        {
            return Err(Failure::refused(format!(
                "table {} seems to be the history of these migrations, but dotfill only knows {}'s \
                 default table, {}; apply them with {}, or name single files",
                ident(&table),
                tool.name,
                tool.table,
                tool.name
            )));
        }
        let unknown =
            sequence.items.iter().zip(&self.standings).take_while(|(_, one)| one.is_none());
        let files: Vec<_> = unknown.filter_map(|(item, _)| item.migration.as_ref().ok()).collect();
        if files.is_empty() {
            return Ok(());
        }
        let mut tables = context.read(application_tables)?;
        tables.retain(|table| sequence.tool.is_none_or(|tool| tool.table != table));
        let found = files.into_iter().find_map(|file| Some((file, created(file, &mut tables)?)));
        let Some((file, table)) = found else { return Ok(()) };
        Err(Failure::refused(format!(
            "{} creates table {}, which the database already has, and no history says which \
             migrations were applied; to run them again could change rows twice. Record the applied \
             ones with `dotfill run MIGRATION --db FILE --baseline LAST_APPLIED_FILE`; if none was \
             applied, run that file alone first",
            file.path.display(),
            ident(&table)
        )))
    }
}

/// The names of the tables, in lower case.
fn application_tables(conn: &Connection) -> Result<HashSet<String>, DbError> {
    Ok(Objects::tables(conn).lowercase_names()?.into_iter().collect())
}

/// The first of `tables` that a file creates. One that a statement needs before that, as a rebuild does, is taken out of
/// `tables`: the folder was written for a database that has it.
fn created(file: &Migration, tables: &mut HashSet<String>) -> Option<String> {
    for statement in &file.script()?.statements {
        let tokens = statement.text.tokens();
        let is_create = tokens.is(0, "create") && tokens.is(tokens.skip(1, "virtual"), "table");
        let name = match &statement.action {
            Action::Schema(Ddl::RenameTable { to, .. }) => Some(to.clone()),
            _ if is_create => Some(
                tokens
                    .qualified_name(tokens.skip(tokens.skip(1, "virtual") + 1, "if not exists"))
                    .0,
            ),
            _ => None,
        };
        if let Some(name) = name.filter(|name| tables.contains(&name.to_ascii_lowercase())) {
            return Some(name.into());
        }
        let needs_none = tokens.skip(0, "drop table if exists") > 0;
        for at in tokens.all().skip(1).filter(|_| !needs_none) {
            if tokens.is_any(at - 1, "table from join into update") {
                tables.remove(&tokens.qualified_name(at).0.to_ascii_lowercase());
            }
        }
    }
    None
}

/// Whether the file at a position names its tool's history table, which the database lacks.
pub(super) fn awaits_history_table(
    sequence: &Sequence,
    at: usize,
    context: &Context,
) -> Result<bool, Failure> {
    let script = sequence.items[at].migration.as_ref().ok().and_then(Migration::script);
    let Some((tool, script)) = sequence.tool.zip(script) else { return Ok(false) };
    let names_table =
        script.statements.iter().any(|one| one.text.to_lowercase().contains(tool.table));
    Ok(names_table && !context.read(|conn| tool.has_table(conn))?)
}

/// The ids of the migrations that the application's own tool has dealt with without dotfill, and why that tool's history
/// allows no run, if it is dirty or unreadable.
pub(super) fn read_tool_history<'s>(
    sequence: &'s Sequence,
    conn: &Connection,
) -> Result<(Vec<&'s str>, Option<String>), Failure> {
    if sequence.tool.is_none() {
        return Ok((Vec::new(), None));
    }
    let survey = Survey::read_on(conn, sequence)?;
    let foreign = (0..sequence.ids.len()).filter(|at| survey.is_foreign(*at));
    let ids = foreign.map(|at| sequence.ids[at].as_str()).collect();
    Ok((ids, survey.history_problem))
}
