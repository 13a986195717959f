//! One or more migrations as a single file of the engine, with messages in the framework's terms.

use std::path::Path;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::attempts::Attempts;
use super::context::Context;
use super::each::handover::store_sources;
use super::each::stored::Stored;
use super::file::id_for;
use super::member::Member;
use crate::api::engine::{self, RunError, RunOptions, RunReport};
use crate::ending::Failure;
use crate::job::monitor::{Deleted, Monitor, Progress};
use crate::migration::script::group::Joining;
use crate::migration::{Migration, MigrationId};
use crate::script::Concern;
use crate::script::group::Sources;
use crate::script::statement::history;

pub(super) struct Group<'m> {
    pub members: &'m [Member],
    pub name: String,
    migration: Migration,
}

impl<'m> Group<'m> {
    /// `None` if no member has a statement.
    pub fn new(members: &'m [Member]) -> Result<Option<Self>, Failure> {
        let migration = match members {
            _ if !members.iter().any(|member| member.has_work) => return Ok(None),
            [only] => only.migration.clone(),
            _ => {
                let ids: String = members.iter().map(|member| member.file.id()).collect();
                let id =
                    MigrationId::new(&id_for(&members[0].name, &ids)).map_err(Failure::refused)?;
                let files: Vec<_> = members.iter().map(|member| &member.migration).collect();
                Migration::group(id, &files, Joining::Anonymous)?
            }
        };
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        Ok(Some(Self { members, name: names.join(" + "), migration }))
    }

    pub fn id(&self) -> &str {
        self.migration.id.as_str()
    }

    /// Runs the group, and updates `sources` right after its switch. The inner error is the engine's.
    pub fn run(
        &self,
        context: &Context<'_>,
        options: &RunOptions,
        sources: Option<&mut Sources>,
    ) -> Result<Result<RunReport, RunError>, Failure> {
        let sources = sources.filter(|sources| {
            !options.sql.engine.preconditions.is_empty()
                || self
                    .members
                    .iter()
                    .any(|member| sources.exposed_by(member.usage()).next().is_some())
        });
        let reader = sources.is_some().then(|| Attempts(context).reader()).transpose()?;
        let sources = reader.zip(sources);

        let label = match self.members {
            [first, _, _, ..] => format!("{} and {} more", first.name, self.members.len() - 1),
            _ => self.name.clone(),
        };
        context.show(Some((self.id(), &label)), |monitor| {
            let observer = Observer {
                group: self,
                db: &context.db,
                monitor,
                sources: Mutex::new(sources),
                promises: Mutex::default(),
            };
            let ran = engine::run_diagnosed(&context.db, &self.migration, options, &observer);
            observer.commit(true);
            if ran.is_ok() {
                observer.promises.lock().iter().for_each(|promise| monitor.warn(promise));
            }
            Ok(ran.map(|full| full.report).map_err(RunError::from))
        })
    }

    pub fn failed_member(&self, error: &RunError) -> usize {
        crate::script::group::failed_member(&self.migration, error).unwrap_or(0)
    }

    pub fn translate(&self, message: &str) -> String {
        let message = self.migration.with_member_lines(message);
        let message =
            self.members.iter().fold(message, |text, member| member.file.translate(&text));
        message.replace(&format!("migration {}", self.id()), &self.name)
    }

    /// As [`Self::translate`], for a sentence that has named one member already.
    pub fn translate_clause(&self, message: &str) -> String {
        match self.members {
            [only] => only.file.translate_clause(message),
            _ => format!("its group cannot run online ({})", self.translate(message)),
        }
    }

    pub fn named(&self, failure: Failure) -> Failure {
        let message = self.translate(&failure.message);
        let is_named = self.members.iter().any(|member| message.starts_with(&member.name));
        let message = if is_named { message } else { format!("{}: {message}", self.name) };
        Failure { message, ..failure }
    }
}

struct Observer<'a> {
    group: &'a Group<'a>,
    db: &'a Path,
    monitor: &'a dyn Monitor,
    /// Until the switch.
    sources: Mutex<Option<(Connection, &'a mut Sources)>>,
    /// Warnings that are untrue if the framework runs the migration after all.
    promises: Mutex<Vec<String>>,
}

impl Monitor for Observer<'_> {
    fn progress(&self, progress: &Progress) {
        self.monitor.progress(progress);
    }

    fn deleting(&self, deleted: Option<Deleted>) {
        self.monitor.deleting(deleted);
    }

    fn indexing(&self, names: &[&str]) {
        self.monitor.indexing(names);
    }

    fn slow(&self, reason: &str) {
        self.monitor.slow(reason);
    }

    fn note(&self, message: &str) {
        self.monitor.note(&self.group.translate(message));
    }

    fn warn(&self, message: &str) {
        self.monitor.warn(&self.group.translate(message));
    }

    fn warn_about(&self, concern: &str, message: &str) {
        let losses = [Concern::LostIndex, Concern::LostForeignKey, Concern::LostTrigger];
        if losses.iter().any(|loss| concern == loss.as_str()) {
            let mut removals = self.group.members.iter().flat_map(|member| &member.removals);
            if !removals.any(|removal| removal.is_subject_of(message)) {
                self.warn(&format!("{message} (only the migration's author can do that)"));
            }
        } else if concern != Concern::DropWouldCascade.as_str() {
            self.warn(message);
        } else if !self.group.members.iter().any(|member| member.request.checks_foreign_keys) {
            // A framework that only checks the keys at its end has them off, and keeps those rows too.
            self.promises.lock().push(self.group.translate(message));
        }
    }

    /// Takes the digests at once, because the application writes while the former rows are removed.
    fn commit(&self, done: bool) {
        let switched = self.sources.lock().take_if(|(conn, _)| {
            done && history::is_written(conn, self.group.id()).unwrap_or(false)
        });
        let Some((conn, sources)) = switched else { return };

        for Member { name, footprint, .. } in self.group.members {
            sources.stop_watching(
                |table| footprint.usage.tables.contains(table),
                |digest| !digest.has_failed(),
            );
            self.promises.lock().extend(sources.warning(name, &footprint.usage));
            sources.add(name, &footprint.usage);
        }
        sources.watch(&conn);
        let first = &self.group.members[0];
        let record = Stored::of(&first.name, &first.request.recorded_if, true);
        if let Err(failure) = store_sources(self.db, record, sources.saved()) {
            self.monitor.warn(&failure.message);
        }
    }
}
