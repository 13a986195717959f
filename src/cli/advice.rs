//! The commands that the program prints: `next`, `undo`, and those in the remedies of errors. All
//! are built here from the user's own arguments, or from those that an unfinished job remembers.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::Connection;

use super::args::{Args, Verb, definition};
use crate::api::inspect::doctor::shell::word;
use crate::api::inspect::suggestion::{Suggestion, resuming_verb};
use crate::db::{self, Access, DbError};
use crate::job::request::Request;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::script::sealed::Seal;
use crate::text::message::{self, Command, MIGRATION};

/// The request that the jobs of this command remember.
pub(super) fn to_remember(args: &Args) -> Option<Arc<Request>> {
    let is_resumed = matches!(args.verb, Verb::Run | Verb::Rollback | Verb::Publish);
    (is_resumed && args.migration().is_some()).then(|| Arc::clone(&args.request))
}

/// Builds commands for one migration and one database of a command line.
pub(super) struct Advice<'a> {
    pub args: &'a Args,
    /// One migration of the several that the command line names.
    pub name: Option<&'a str>,
    pub db: &'a Path,
    pub is_one_of_many: bool,
}

impl<'a> Advice<'a> {
    /// For all that `args` names, on its only database.
    pub fn of_whole(args: &'a Args, db: &'a Path) -> Self {
        Self { args, name: None, db, is_one_of_many: false }
    }

    /// The command `verb`, for a caller that changes it further.
    pub fn command(&self, verb: &str) -> Suggestion {
        let own = &self.args.request;
        let plain = self.plain(verb, own);
        let full = if own.verb == verb { plain.repeating(own) } else { plain.with_access_of(own) };
        self.accepted(verb, full)
    }

    /// The command `verb` with the code and the access that this one was given, for migration
    /// `name`.
    pub fn command_for(&self, verb: &str, name: &str) -> Suggestion {
        self.accepted(verb, Suggestion::new(verb, name, self.db).with_access_of(&self.args.request))
    }

    /// The command `verb` that continues the job of migration `id`, which another process has
    /// begun.
    pub fn continuing(&self, verb: &str, name: &str, id: &str) -> Suggestion {
        self.stored(Suggestion::new(verb, name, self.db), |plain, conn| plain.continuing(conn, id))
    }

    /// See [`Suggestion::resuming`].
    pub fn resuming(&self, id: &str, phase: Phase, is_sql: bool) -> Suggestion {
        let plain = Suggestion::new(resuming_verb(phase), id, self.db);
        self.stored(plain, |_, conn| Suggestion::resuming(conn, self.db, id, phase, is_sql))
    }

    /// The command that has last run migration `id`. A rollback removes it from the database, so read it before that.
    pub fn last_run(&self, id: &str) -> Option<Request> {
        Request::read(&db::open(self.db, Access::Read).ok()?, id, "run").ok()?
    }

    /// The run that starts migration `id` again after this rollback, as it was started `last` time.
    pub fn run_again(&self, id: &str, last: Option<&Request>) -> Suggestion {
        let own = &self.args.request;
        let of_rollback =
            self.plain("run", own).repeating(own).without(&["prepare", "left", "foreign-keys"]);
        let again = self.stored(of_rollback, |of_rollback, conn| {
            let as_before = last.map(|last| of_rollback.clone().repeating(last).for_one_database());
            // Outside of its folder, a file would run without its history row.
            let seal = MigrationRow::read(conn, id)?.and_then(|row| Seal::read(&row.text));
            let folder = seal.and_then(|seal| seal.folder).filter(|_| !of_rollback.names_several());
            let here = std::env::current_dir().unwrap_or_default();
            let folder = folder.as_deref().map(Path::new).filter(|path| path.is_dir());
            let folder =
                folder.map(|path| Path::new(".").join(path.strip_prefix(here).unwrap_or(path)));
            Ok(match (as_before, folder) {
                (Some(as_before), _) => as_before,
                (None, Some(folder)) => {
                    of_rollback.with_operands(vec![folder.display().to_string()])
                }
                (None, None) => of_rollback,
            })
        });
        // That was consent to lose the writes of one moment.
        self.accepted("run", again.without(&["drop-anyway", "retry"]))
    }

    /// The file of migration `id`: the one that is named, or else the one that has run.
    pub fn file_of(&self, id: &str) -> Option<PathBuf> {
        let named = self.name().map(PathBuf::from).filter(|path| path.is_file());
        named.or_else(|| {
            let run = self.last_run(id)?;
            let [file] = &run.operands[..] else { return None };
            Some(Path::new(&run.directory).join(file)).filter(|path| path.is_file())
        })
    }

    /// Completes the commands in a message, whose author knew neither the arguments nor the
    /// database.
    pub fn filled_in(&self, text: &str) -> String {
        let db = word(&self.db.display().to_string());
        let filled = message::with_commands(text, &db, |Command { verb, name, flags }| {
            definition(verb)?;
            let is_given =
                |flag: &str| flags.split(' ').any(|own| own.strip_prefix("--") == Some(flag));
            let command = self.remedy(verb, name, flags.is_empty());
            Some(command.retaining(&|flag| !is_given(flag)).ending_in(flags))
        });
        message::with_migration(&filled, &self.name().map_or_else(|| MIGRATION.to_owned(), word))
    }

    /// The command that a message gives as `dotfill VERB NAME`. One with flags of its own asks for
    /// something else than the user has, so it `may_continue` no request.
    fn remedy(&self, verb: &str, name: &str, may_continue: bool) -> Suggestion {
        let own = &self.args.request;
        let own_id = self.name().and_then(|own| super::name::id(own).ok());
        let is_placeholder = name == MIGRATION;
        let id = own_id.as_deref().filter(|_| is_placeholder).unwrap_or(name);
        let plain = if is_placeholder {
            self.plain(verb, own)
        } else {
            Suggestion::new(verb, name, self.db)
        };
        if may_continue && own.verb == verb && (is_placeholder || own_id.as_deref() == Some(id)) {
            return self.accepted(verb, plain.repeating(own));
        }

        let with_own_access = plain.clone().with_access_of(own);
        let full = self.stored(with_own_access, |with_own_access, conn| {
            let is_unfinished = matches!(
                (verb, Phase::of(conn, id)?),
                ("run", Some(Phase::Filling | Phase::Failed))
                    | ("rollback", Some(Phase::RollingBack))
            );
            if may_continue && is_unfinished && Request::read(conn, id, verb)?.is_some() {
                plain.continuing(conn, id)
            } else if with_own_access.has_flags() {
                Ok(with_own_access)
            } else {
                plain.with_stored_access(conn, id)
            }
        });
        self.accepted(verb, full)
    }

    fn name(&self) -> Option<&str> {
        self.name.or(self.args.migration())
    }

    /// The command `verb` without flags.
    fn plain(&self, verb: &str, own: &Request) -> Suggestion {
        let mut plain = Suggestion::new(verb, self.name().unwrap_or(MIGRATION), self.db);
        if self.name.is_none() && own.verb == verb {
            plain = plain.with_operands(own.operands.clone());
        } else if self.name.is_none() && self.args.migration().is_some() {
            plain = plain.with_operands(self.args.shared.migration.clone());
        }

        let databases = self.args.shared.db.paths.clone();
        let is_whole = !self.is_one_of_many && databases.first().is_some_and(|db| db == self.db);
        if is_whole { plain.with_databases(databases) } else { plain }
    }

    /// `command` without the flags that `verb` lacks.
    fn accepted(&self, verb: &str, command: Suggestion) -> Suggestion {
        let flags = || definition(verb).into_iter().flat_map(clap::Command::get_arguments);
        let command = command.retaining(&|name| flags().any(|arg| arg.get_long() == Some(name)));
        if self.is_one_of_many { command.for_one_database() } else { command }
    }

    /// `command` as `complete` leaves it. Advice must not fail, so an unreadable database adds
    /// nothing.
    fn stored(
        &self,
        command: Suggestion,
        complete: impl FnOnce(Suggestion, &Connection) -> Result<Suggestion, DbError>,
    ) -> Suggestion {
        let conn = db::open(self.db, Access::Read);
        conn.and_then(|conn| complete(command.clone(), &conn)).unwrap_or(command)
    }
}
