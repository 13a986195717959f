//! `hello` and `begin`: what happens before the first statement of a command and of a migration.

use std::collections::{BTreeMap, BTreeSet};

use super::cause::Remedy;
use super::connection::{Profile, describe};
use super::earlier::{self, Earlier, FirstPart};
use super::protocol::{Answer, Begin, Fallback, Hello, VERSION};
use super::rehearsal::Rehearsal;
use super::scratch::{self, Scratch};
use super::session::{Current, Flow, Interruption, Reads, Session, State};
use super::turn::Turn;
use crate::db::schema::Objects;
use crate::ending::Failure;
use crate::ending::outcome::Outcome;
use crate::script::group::Tracker;

impl Session<'_> {
    pub(super) fn greet(&mut self, hello: Hello) -> Result<Answer, Failure> {
        let protocol = hello.protocol;
        if protocol != VERSION {
            return Err(Failure::refused(format!(
                "the adapter speaks protocol {protocol}, and this dotfill speaks {VERSION}; install both from one release"
            )));
        }

        if hello.known_migrations.is_none() && self.turn.lock().is_none() {
            *self.turn.lock() = Turn::join(&self.context.db);
        }

        // SQLite creates the file with the first table.
        let mut tables = Vec::<String>::new();
        if !std::fs::metadata(&self.context.db).is_ok_and(|file| file.len() == 0) {
            self.end_stops()?;
            if let Some(known) = &hello.known_migrations {
                self.attempts().abandon(|attempt| {
                    attempt.is_running || attempt.migrations.iter().all(|name| known.contains(name))
                })?;
                self.tidy_loops()?;
                self.warn_of_loops();
            } else {
                self.attempts().settle()?;
                earlier::tidy(&self.context.db)?;
                self.tidy_loops()?;
            }
            let conn = self.attempts().reader()?;
            self.restore_sources(&conn)?;
            tables = Objects::tables(&conn).not_prefixed("sqlite_").names()?;
            self.tracker = Tracker::new(&conn, &hello.history_tables)?;
        }

        tables.retain(|table| !hello.history_tables.iter().any(|listed| listed == table));
        if !self.context.sql.drop_anyway {
            let names = tables.iter().filter(|name| !name.starts_with("_dotfill"));
            self.sources.tables = names.map(|name| name.to_ascii_lowercase()).collect();
        }
        self.hello = hello;
        let journal_note = crate::job::journal::note_path(&self.context.db).display().to_string();
        Ok(Answer::Ready {
            protocol,
            describe: describe(),
            is_new: tables.is_empty(),
            journal_note,
        })
    }

    pub(super) fn begin(&mut self, request: Begin) -> Flow<Answer> {
        let Begin { migration, position, connection, offline, locked, recorded_if, .. } = request;
        self.end_direct();
        let previous = self.current.take().filter(|_| !self.held.is_empty());
        if previous.is_none() {
            // `abandon` has given these up.
            self.held.clear();
            self.open = None;
        }
        self.note_begin(&migration, position, locked, offline);
        self.check_no_other_loop(&migration, position)?;

        let is_locked = locked && self.is_tidy;
        let is_first = self.held.is_empty() && !is_locked;
        let (stored, first_part) = if is_first { self.resume(&migration)? } else { (None, None) };
        let is_recorded = stored.as_ref().is_some_and(|stored| stored.is_recorded);

        let mut profile = Profile::read(connection, &self.context.functions)?;
        let obstacle = profile.obstacle.take().map(|why| Remedy::Connection.because(why));
        let (scratch, unchanged) = if let Some(previous) = previous {
            self.continue_schema(previous)?
        } else {
            let definitions = match &first_part {
                Some(part) => part.definitions(),
                None if let Some(prefix) = self.stored_prefix(&migration) => {
                    prefix.definitions.clone()
                }
                None if is_locked && !profile.definitions.is_empty() => {
                    std::mem::take(&mut profile.definitions)
                }
                None => scratch::definitions(&self.attempts().reader()?)?,
            };
            (Scratch::new(&definitions, &self.context.functions)?, None)
        };
        let cause = self.forced.get(&migration).cloned().or(obstacle);
        let online = !is_recorded && (first_part.is_some() || !offline && cause.is_none());
        if offline {
            self.check_may_lock(&migration, "because it opts out of running online")?;
        }

        let finished = self.finished.get(&migration).cloned();
        let mut rehearsal =
            Rehearsal::new(migration, scratch, profile, &self.tracker, &self.context.db)?;
        rehearsal.unchanged_by_earlier = unchanged;
        rehearsal.removals.extend(finished.iter().flat_map(|code| code.removals.clone()));
        self.current = Some(Current {
            rehearsal,
            position,
            recorded_if,
            first_part,
            forget_sql: stored.as_ref().map(|stored| stored.forget_sql.clone()),
            state: State::Rehearsing,
            reads: Reads::None,
            limit: None,
            next_loops: BTreeMap::new(),
            has_step_after_loop: false,
            has_fallen_back: false,
            after_loop: None,
            autocommits: request.autocommits,
        });
        self.note_next_migration();
        let cause = cause.filter(|_| !offline && !is_recorded);
        let fallback = match if online { Ok(Fallback::default()) } else { self.fall_back(cause) } {
            Err(Interruption::Replay(cause)) => self.replay_held(&cause),
            fallback => fallback,
        }?;
        // Its code begins now.
        self.current()?.rehearsal.runs_once = request.runs_once && finished.is_none();
        let statements = finished.map(|code| code.statements);
        Ok(Answer::Begun { online, fallback, earlier: stored, statements })
    }

    fn note_begin(&mut self, migration: &str, position: usize, locked: bool, offline: bool) {
        self.summary.begin(position, migration);
        if !(locked && self.hello.one_transaction) {
            self.summary.note_applied(self.held.first().map_or(position, |first| first.position));
        }
        if locked {
            self.summary.lock(position);
        }
        if offline {
            self.summary.explain(position, "it opts out of running online");
        }
        if self.stored_loops.iter().any(|stored| stored.migration == migration) {
            self.looping.insert(migration.to_owned());
        }
    }

    /// The schema as the held migrations leave it, and the tables that none of them changes.
    fn continue_schema(&self, previous: Current) -> Flow<(Scratch, Option<BTreeSet<String>>)> {
        if previous.state != State::Ended {
            return Err(Failure::refused(
                "send `hold`, `commit` or `abandon` before the next `begin`",
            )
            .into());
        }
        let Rehearsal { scratch, mut unchanged, unchanged_by_earlier, .. } = previous.rehearsal;
        unchanged.retain(|name| {
            unchanged_by_earlier.as_ref().is_none_or(|names| names.contains(name))
                && !self.hello.history_tables.iter().any(|table| table == name)
        });
        Ok((scratch, Some(unchanged)))
    }

    /// Keeps only the unfinished work that begins with `migration`. Returns what release 2026-12.3
    /// has applied of it.
    fn resume(&mut self, migration: &str) -> Result<(Option<Earlier>, Option<FirstPart>), Failure> {
        self.tidy(|attempt| attempt.migrations[0] == migration)?;
        self.resumed_members =
            self.attempts().list()?.first().map_or(0, |kept| kept.migrations.len());

        let attempts = self.attempts();
        let conn = attempts.reader()?;
        if let Some(id) = earlier::file_to_continue(&conn, migration)? {
            match attempts.finish(&id) {
                Err(failure) if failure.outcome == Outcome::Stopped => return Err(failure),
                Err(_) => attempts.roll_back(&id)?,
                Ok(()) => {}
            }
        }
        let (stored, first_part) = earlier::progress(&conn, migration)?.unzip();
        Ok((stored, first_part.flatten()))
    }
}
