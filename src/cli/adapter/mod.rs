//! `adapter`: serves one framework's migrations over standard input and output, as JSON lines.
//!
//! An adapter offers each statement of a migration. [`rehearsal`] holds it or answers it, and [`commit`] runs all of
//! them as one cut-over, with the framework's history row. Whenever that cannot give the framework's own result, the
//! answer is `direct` and the database is unchanged. The page `adapters` of the guide specifies the protocol.

mod attempts;
mod commit;
mod connection;
mod file;
mod parameters;
mod protocol;
mod queries;
mod rehearsal;
mod scratch;

use std::io::{BufRead, Read, Write};
use std::os::unix::process::parent_id;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Command;
use clap::builder::Resettable;

use self::attempts::Attempts;
use self::commit::Committed;
use self::connection::{DESCRIBE, Profile};
use self::protocol::{Answer, Commit, Description, LINE_BYTES_MAX, Offer, Request, VERSION};
use self::rehearsal::{Kind, Rehearsal};
use self::scratch::Scratch;
use super::outcome::Outcome;
use super::{Context, Failure};
use crate::cli::earlier::adapters::{self as earlier, FirstPart};
use crate::db::schema::Objects;

/// Flags of `run` that make no sense for a framework's migration.
const FOREIGN_FLAGS: [&str; 9] =
    ["migration", "dry-run", "follow", "baseline", "record", "deltas", "derive", "tool", "shrink"];

/// The command, which takes the flags of `run`.
pub(super) fn command(run: Command) -> Command {
    let help = "Takes the flags of `run` too. `dotfill guide adapters` specifies the protocol.";
    run.name("adapter")
        .about("Serve a framework's adapter: JSON lines on standard input and output")
        .mut_args(|arg| match arg.get_id().as_str() {
            "db" => arg.help("The database"),
            "migration" => arg.required_unless_present(Resettable::<clap::Id>::Reset).hide(true),
            _ => arg.hide(true),
        })
        .after_help(help)
        .after_long_help(help)
}

/// Answers requests until standard input ends.
pub(super) fn run(context: &Context) -> Result<Outcome, Failure> {
    let is_given = |flag: &&str| {
        context.cli.args.value_source(flag) == Some(clap::parser::ValueSource::CommandLine)
    };
    if let Some(flag) = FOREIGN_FLAGS.into_iter().find(is_given) {
        let what = if flag == "migration" { "a file".to_owned() } else { format!("--{flag}") };
        return Err(Failure::refused(format!(
            "`dotfill adapter` does not take {what}; leave it out"
        )));
    }
    cancel_with_parent(context);
    let broken = |error| Failure::failed(format!("cannot talk to the adapter: {error}"));
    let mut session = Session { context, is_greeted: false, current: None };
    let mut input = std::io::stdin().lock();
    loop {
        let mut line = Vec::new();
        if input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(broken)? == 0 {
            return Ok(Outcome::Done);
        }
        let answer = if line.len() as u64 == LINE_BYTES_MAX && !line.ends_with(b"\n") {
            input.skip_until(b'\n').map_err(broken)?;
            session.too_long()
        } else if line.trim_ascii().is_empty() {
            continue;
        } else {
            session.answer(line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&line))
        };
        let mut text = serde_json::to_vec(&answer.unwrap_or_else(Answer::from))
            .map_err(|error| broken(error.into()))?;
        text.push(b'\n');
        let mut output = std::io::stdout().lock();
        output.write_all(&text).and_then(|()| output.flush()).map_err(broken)?;
    }
}

/// Stops the work if the framework is killed, so that no migration takes effect after its command has ended.
fn cancel_with_parent(context: &Context) {
    let (parent, cancel) = (parent_id(), Arc::clone(&context.cancel));
    // Without this thread the migration still takes effect as a whole or not at all.
    let _ = std::thread::Builder::new().spawn(move || {
        while parent_id() == parent {
            std::thread::sleep(Duration::from_millis(20));
        }
        cancel.store(true, Ordering::Relaxed);
    });
}

/// The migration between `begin` and its end.
struct Current {
    rehearsal: Rehearsal,
    /// Statements at its start that an earlier release has applied.
    first_part: Option<FirstPart>,
    /// Removes what that release has stored of it.
    forget_sql: Option<String>,
    has_read: bool,
}

struct Session<'c> {
    context: &'c Context,
    is_greeted: bool,
    current: Option<Current>,
}

impl Session<'_> {
    fn answer(&mut self, line: &[u8]) -> Result<Answer, Failure> {
        let request = serde_json::from_slice(line).map_err(|error| {
            Failure::refused(format!("this is no request: {error}; see `dotfill guide adapters`"))
        })?;
        match request {
            Request::Hello { protocol, history_tables, known_migrations } => {
                self.hello(protocol, &history_tables, known_migrations.as_deref())
            }
            _ if !self.is_greeted => Err(Failure::refused("the first request must be `hello`")),
            Request::Begin { migration, offline: true, .. } => self.begin(migration, None),
            Request::Begin { migration, connection, .. } => self.begin(migration, Some(connection)),
            Request::Offer(offer) => self.offer(offer),
            Request::Commit(request) => self.commit(request),
            Request::Leave { reason } => self.direct(Some(&reason)),
            Request::Abandon => self.abandon(),
        }
    }

    fn attempts(&self) -> Attempts<'_> {
        Attempts(self.context)
    }

    fn hello(
        &mut self,
        protocol: u64,
        history_tables: &[String],
        known: Option<&[String]>,
    ) -> Result<Answer, Failure> {
        if protocol != VERSION {
            return Err(Failure::refused(format!(
                "the adapter speaks protocol {protocol}, and this dotfill speaks {VERSION}; install both from one release"
            )));
        }
        // SQLite creates the file with the first table.
        let mut is_new = std::fs::metadata(&self.context.db).is_ok_and(|file| file.len() == 0);
        if !is_new {
            if let Some(known) = known {
                self.attempts().abandon(|one| one.is_running || known.contains(&one.migration))?;
            } else {
                self.attempts().settle()?;
                earlier::tidy(&self.context.db)?;
            }
            let tables =
                Objects::tables(&self.attempts().reader()?).not_prefixed("sqlite_").names()?;
            is_new = tables.iter().all(|table| history_tables.contains(table));
        }
        self.is_greeted = true;
        Ok(Answer::Ready { protocol, describe: DESCRIBE, is_new })
    }

    /// `connection` is `None` for a migration that the framework runs itself in any case.
    fn begin(
        &mut self,
        migration: String,
        connection: Option<Description>,
    ) -> Result<Answer, Failure> {
        self.current = None;
        let attempts = Attempts(self.context);
        attempts.abandon(|attempt| attempt.migration == migration)?;
        let conn = attempts.reader()?;
        if let Some(id) = earlier::file_to_continue(&conn, &migration)? {
            match attempts.finish(&id) {
                Err(failure) if failure.outcome == Outcome::Stopped => return Err(failure),
                Err(_) => attempts.roll_back(&id)?,
                Ok(()) => {}
            }
        }
        let (stored, first_part) = earlier::progress(&conn, &migration)?.unzip();
        let first_part = first_part.flatten();
        let functions = &self.context.functions;
        let profile = connection.map(|rows| Profile::read(rows, functions)).transpose()?;
        let obstacle = profile.as_ref().and_then(|profile| profile.obstacle.as_ref());
        let is_recorded = stored.as_ref().is_some_and(|stored| stored.is_recorded);
        if first_part.is_none() && (profile.is_none() || obstacle.is_some()) || is_recorded {
            attempts.abandon(|_| false)?;
            let warning = obstacle.filter(|_| !is_recorded).map(|why| warning(&migration, why));
            return Ok(Answer::Begun { online: false, warning, earlier: stored });
        }
        let definitions = match &first_part {
            Some(part) => part.definitions(),
            None => scratch::definitions(&conn)?,
        };
        let scratch = Scratch::new(&definitions, functions)?;
        let rehearsal = Rehearsal::new(migration, scratch, profile.unwrap_or_default())?;
        let forget_sql = stored.as_ref().map(|stored| stored.forget_sql.clone());
        self.current = Some(Current { rehearsal, first_part, forget_sql, has_read: false });
        Ok(Answer::Begun { online: true, warning: None, earlier: stored })
    }

    fn offer(&mut self, mut offer: Offer) -> Result<Answer, Failure> {
        let attempts = Attempts(self.context);
        let current = self.current.as_mut().ok_or_else(not_begun)?;
        let count_before = current.rehearsal.held.len();
        offer.needs_result &= current.first_part.is_none();
        let answer = current.rehearsal.offer(&offer)?;
        if let Some(part) = &mut current.first_part {
            let kind =
                current.rehearsal.held.get(count_before).map(|held| (held.kind, held.sql.as_str()));
            match (&answer, kind) {
                (Ok(Answer::Held), Some((Kind::Write, inlined))) => part.add(inlined),
                (Ok(Answer::Held), _) => part.add(&offer.sql),
                (Ok(Answer::Run { reads_rows: true }) | Err(_), _) => return Err(edited(current)),
                _ => return answer.map_err(Failure::failed),
            }
            let is_setting = matches!(kind, Some((Kind::Setting(..), _)));
            match part.is_passed() {
                Some(true) => {
                    current.first_part = None;
                    current.rehearsal.discard_held()?;
                }
                Some(false) => return Err(edited(current)),
                None => {}
            }
            return Ok(if is_setting { Answer::Held } else { Answer::Skipped });
        }
        match answer {
            Ok(answer) => {
                // The adapter may take the write lock for this query, so a later `direct` must have nothing to write.
                if matches!(answer, Answer::Run { reads_rows: true }) && !current.has_read {
                    current.has_read = true;
                    attempts.abandon(|_| false)?;
                }
                Ok(answer)
            }
            Err(why) => self.direct(Some(&why)),
        }
    }

    fn too_long(&mut self) -> Result<Answer, Failure> {
        match &self.current {
            Some(current) if current.first_part.is_none() => {
                self.direct(Some(&format!("a statement exceeds {LINE_BYTES_MAX} bytes")))
            }
            _ => Err(Failure::refused(format!("a request has at most {LINE_BYTES_MAX} bytes"))),
        }
    }

    fn commit(&mut self, mut request: Commit) -> Result<Answer, Failure> {
        let current = self.current.as_ref().ok_or_else(not_begun)?;
        if current.first_part.is_some() {
            return Err(edited(current));
        }
        if !current.rehearsal.has_work() {
            return self.direct(None);
        }
        request.history.extend(current.forget_sql.clone());
        match commit::commit(self.context, &current.rehearsal, request) {
            Ok(Committed::Direct(why)) => self.direct(Some(&why)),
            Ok(Committed::Done) => {
                let lasts =
                    |kind| matches!(kind, Kind::Setting(name, _) if name != "defer_foreign_keys");
                let held =
                    self.current.take().into_iter().flat_map(|current| current.rehearsal.held);
                let settings = held.filter(|held| lasts(held.kind)).map(|held| held.sql).collect();
                Ok(Answer::Done { settings })
            }
            Err(failure) => {
                self.current = None;
                Err(failure)
            }
        }
    }

    /// Ends the rehearsal, and leaves the migration to the framework. `why` follows "because".
    fn direct(&mut self, why: Option<&str>) -> Result<Answer, Failure> {
        let current = self.current.take().ok_or_else(not_begun)?;
        if !current.has_read {
            self.attempts().abandon(|_| false)?;
        }
        Ok(Answer::Direct { warning: why.map(|why| warning(&current.rehearsal.migration, why)) })
    }

    fn abandon(&mut self) -> Result<Answer, Failure> {
        self.current = None;
        self.attempts().abandon(|_| false)?;
        for migration in earlier::tidy(&self.context.db)? {
            log::warn!(
                "an earlier release has applied the first part of {migration}; apply that migration to finish it"
            );
        }
        Ok(Answer::Done { settings: Vec::new() })
    }
}

fn not_begun() -> Failure {
    Failure::refused("no migration is being rehearsed; send `begin` first")
}

fn edited(current: &Current) -> Failure {
    Failure::new(Outcome::Blocked, earlier::edited(&current.rehearsal.migration))
}

fn warning(migration: &str, why: &str) -> String {
    format!(
        "{migration} runs on the framework's own connection, under the write lock, because {why}; \
         to keep its other operations online, move that part into a migration of its own"
    )
}
