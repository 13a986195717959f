//! The migration that a rollback takes, and what stops it before its first write. It is the one that the application's own tool
//! would undo. Only what dotfill has left unfinished comes before that, because giving it up runs no down migration.

use rusqlite::Connection;

use super::folder::{Sequence, recorded_folder};
use super::survey::Survey;
use super::{Context, Failure};
use crate::api::engine;
use crate::db::DbError;
use crate::job::state::Phase;
use crate::migration::script;
use crate::migration::tools::State;
use crate::migration::tools::folder::Folder;

impl Survey {
    /// The position of the migration that a rollback of the whole sequence takes first; `None` if none is applied.
    pub fn find_newest(
        &self,
        sequence: &Sequence,
        context: &Context,
    ) -> Result<Option<usize>, Failure> {
        let all = 0..sequence.items.len();
        let is_unfinished =
            |at: &usize| self.continues(*at) && !self.is_verified(*at) && !self.is_recorded(*at);
        let interrupted = context.read(|conn| self.find_interrupted(sequence, conn))?;
        if let Some(at) = interrupted.or_else(|| all.clone().rfind(is_unfinished)) {
            return Ok(Some(at));
        }
        self.check_history()?;
        self.check_has_all_versions(sequence)?;

        // The tool has no row for a TOML file, or for one that dotfill has run alone.
        let last = all.clone().rfind(|at| self.continues(*at) && !self.is_recorded(*at));
        let newest = if last > self.undoable.iter().copied().max() {
            last
        } else {
            self.undoable.last().copied()
        };
        let Some(at) = newest else {
            return match all.clone().rfind(|at| self.is_recorded(*at)) {
                Some(at) => Err(refuse(
                    sequence,
                    at,
                    "its tool never undoes a repeatable migration or a baseline, \
                    and no other one is applied; name the file to roll it back regardless",
                )),
                None => Ok(None),
            };
        };
        let is_own_row = self.standings[at].as_ref().is_some_and(|standing| {
            standing.has_written_history || standing.phase == Phase::RollingBack
        });
        if self.continues(at) && !self.is_verified(at) && !is_own_row {
            return Err(refuse(sequence, at, &self.describe_double_run(sequence, at)));
        }
        if !context.args.has_down() {
            self.check_is_unedited(sequence, all)?;
        }
        if let Some(folder) = sequence.folder.as_ref().filter(|_| sequence.tool.is_none())
            && let Some(later) = context.read(|conn| find_later_file(sequence, folder, at, conn))?
        {
            return Err(Failure::refused(format!(
                "the database has the later migration {later}, which {} lacks, so the folder may be older than \
                 the database; use the folder that has it, or name the file to roll back",
                folder.path.display()
            )));
        }
        Ok(Some(at))
    }

    /// Refuses to undo the applied files at `positions`, which the user has named, if the tool's history is in the way.
    pub fn check_can_undo(
        &self,
        sequence: &Sequence,
        positions: &[usize],
        context: &Context,
    ) -> Result<(), Failure> {
        if let Some(problem) = &self.history_problem {
            return Err(Failure::refused(problem));
        }
        if context.args.has_down() {
            return Ok(());
        }
        self.check_has_all_versions(sequence)?;
        self.check_is_unedited(sequence, positions.iter().copied())?;

        // The engine judges by their statements whether one of dotfill's own migrations builds on another.
        let mut since = self.undoable.iter().copied().skip_while(|at| !positions.contains(at));
        let Some(first) = since.next() else { return Ok(()) };
        let is_in_the_way = |at: &usize| {
            !positions.contains(at) && (self.is_foreign(*at) || self.is_foreign(first))
        };
        let Some(later) = since.find(is_in_the_way) else { return Ok(()) };
        let problem = format!(
            "it cannot be rolled back: the later migration {} may build on it, and one of the two was applied \
             without dotfill; roll that one back first, or add --down to run the down migration regardless",
            sequence.items[later].path.display()
        );
        Err(refuse(sequence, first, &problem))
    }

    /// A migration whose rollback has taken effect, and has not cleaned up. The repeated command must not take the one before it.
    pub fn find_interrupted(
        &self,
        sequence: &Sequence,
        conn: &Connection,
    ) -> Result<Option<usize>, DbError> {
        for at in (0..sequence.items.len())
            .rev()
            .filter(|at| !self.continues(*at) && !self.is_recorded(*at))
        {
            let group = self.standings[at].as_ref().and_then(|standing| standing.group.as_ref());
            for id in group.into_iter().chain([&sequence.ids[at]]) {
                if engine::is_being_undone(conn, id)? {
                    return Ok(Some(at));
                }
            }
        }
        Ok(None)
    }

    fn check_has_all_versions(&self, sequence: &Sequence) -> Result<(), Failure> {
        let Some((version, tool)) = self.missing.as_ref().zip(sequence.tool) else { return Ok(()) };
        Err(Failure::refused(format!(
            "the history in table {} has version {version}, which no file of the folder has, so the folder may be \
             older than the database; restore that file, or name the file to roll back and add --down",
            tool.table
        )))
    }

    fn check_is_unedited(
        &self,
        sequence: &Sequence,
        mut positions: impl Iterator<Item = usize>,
    ) -> Result<(), Failure> {
        let problem = "it was edited after it was applied, so the down migrations may not fit the database; restore \
                       its text, or add --down to go back regardless";
        let edited = positions.find(|at| matches!(self.states[*at], Some(State::Edited(_))));
        edited.map_or(Ok(()), |at| Err(refuse(sequence, at, problem)))
    }
}

fn refuse(sequence: &Sequence, at: usize, problem: &str) -> Failure {
    Failure::refused(format!("{}: {problem}", sequence.items[at].path.display()))
        .of(&sequence.ids[at])
}

/// For a folder of no tool: a migration that `folder` lacks, and that dotfill has applied after the one at `at`, from
/// another checkout of the same folder.
fn find_later_file(
    sequence: &Sequence,
    folder: &Folder,
    at: usize,
    conn: &Connection,
) -> Result<Option<String>, DbError> {
    let (id, name) = (&sequence.ids[at], folder.path.canonicalize().unwrap_or_default());
    let all = crate::script::list_newest_first(conn)?;
    let place = all.iter().position(|(other, _)| other == id).unwrap_or(0);
    for (other, _) in &all[..place] {
        if sequence.ids.contains(other)
            || other.starts_with(script::group::ID_PREFIX)
            || Phase::of(conn, other)? == Some(Phase::RolledBack)
            || crate::script::repeats(conn, other)?
        {
            continue;
        }
        let Some(origin) = recorded_folder(conn, other)? else { continue };
        let is_same = match Folder::read(&origin) {
            Ok(origin) => origin
                .migrations
                .iter()
                .any(|path| script::id(path).is_ok_and(|own| own.as_str() == id)),
            Err(_) => origin.file_name() == name.file_name(),
        };
        if is_same {
            return Ok(Some(other.clone()));
        }
    }
    Ok(None)
}
