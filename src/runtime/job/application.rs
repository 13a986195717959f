//! What a migration may do to an application that has another `SQLite` than dotfill, and the warning
//! about Litestream. Every engine, and `plan`, asks before the first write.

use std::cell::OnceCell;

use rusqlite::Connection;

use super::late_values::{ValueCheck, WriteGuard, Writing};
use super::letter_case::LetterCase;
use super::options::RunOptions;
use crate::db::application::entries::{Cause, Written, differing};
use crate::db::application::syntax::unreadable;
use crate::db::application::values::Values;
use crate::db::application::{self, Definition, VersionRange};
use crate::db::quote::ident;
use crate::db::{DbError, SqliteVersion, has_litestream, has_own_process};

const LITESTREAM: &str = "Litestream replicates this database. Versions up to 0.5.20 can miss \
    pages of the WAL, so a backfill can leave a replica that cannot be restored, or that restores \
    with wrong pages. Use 0.5.22 or later, and test a restore afterwards";

/// The version that the options state, or else the one that the database shows.
pub fn sqlite_version(
    conn: &Connection,
    options: &RunOptions,
) -> Result<Option<SqliteVersion>, DbError> {
    options.sql.sqlite_version.map_or_else(|| application::version(conn), |stated| Ok(Some(stated)))
}

impl super::Job<'_> {
    /// Fails a write that gives a BLOB to the `LIKE` or `GLOB` of an index, also of one among the `expected` definitions.
    pub fn guard_matching(&mut self, expected: &[Definition]) {
        if !self.options.sql.ignore_sqlite_version {
            self.session.guard_matching(expected);
        }
    }

    /// Fails a build or a write that gives an index a value which [`Application::unsound_indexes`] would refuse. The job does what
    /// `written` lists, and leaves the definitions `expected`.
    pub fn guard_values(
        &mut self,
        (expected, written): (&[Definition], Vec<Written>),
        way: Writing,
    ) -> Result<(), DbError> {
        let application = Application::of(self.conn(), self.options)?;
        let guard = if application.refuses() {
            let is_sql = way != Writing::Derived;
            let check = ValueCheck {
                versions: application.versions(),
                imitated: application::imitated(application.version.filter(|_| is_sql)),
                replaced: self.options.functions.replaced_functions().to_vec(),
                folds_letters: false,
            };
            WriteGuard::new(self.conn(), check, (expected, written), way)?
        } else {
            None
        };
        self.session.value_guard = guard;
        Ok(())
    }
}

/// The warning for a database that Litestream replicates.
pub fn litestream_warning(conn: &Connection) -> Result<Option<String>, DbError> {
    Ok(has_litestream(conn)?.then(|| LITESTREAM.to_owned()))
}

/// Something that a migration stores and the application's `SQLite` cannot use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    pub problem: String,
    pub remedy: String,
    /// False if it is only a warning.
    pub is_refused: bool,
    /// Whether it concerns only a rare build, of which the database shows no sign.
    pub is_unlikely: bool,
}

/// The application of one database, as a migration with these options has to treat it.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Application<'c> {
    conn: &'c Connection,
    version: Option<SqliteVersion>,
    /// Whether only dotfill's record has that version.
    is_remembered: bool,
    /// Whether that version is newer than those that dotfill knows, and the user has not stated it.
    is_unexamined: bool,
    proceeds: bool,
    /// Whether the migration restores definitions that have worked for the application before.
    restores: bool,
    letter_case: OnceCell<LetterCase>,
}

impl<'c> Application<'c> {
    pub fn of(conn: &'c Connection, options: &RunOptions) -> Result<Self, DbError> {
        let version = sqlite_version(conn, options)?;
        let proceeds = options.sql.ignore_sqlite_version;
        let is_remembered =
            options.sql.sqlite_version.is_none() && application::is_remembered(conn);
        let letter_case = OnceCell::new();
        let is_stated =
            options.sql.sqlite_version.is_some() && !options.sql.engine.is_sqlite_version_found;
        let is_unexamined = !is_stated && version.is_some_and(|version| !version.is_examined());
        Ok(Self {
            conn,
            version,
            is_remembered,
            is_unexamined,
            proceeds,
            restores: false,
            letter_case,
        })
    }

    /// The same for a rollback, which only stored values can stop.
    pub fn restoring(self) -> Self {
        Self { restores: true, ..self }
    }

    /// The new and changed definitions that the application cannot read.
    pub fn unreadable<'d>(
        &self,
        before: &[Definition],
        after: &'d [Definition],
    ) -> Result<Vec<(&'d Definition, Mismatch)>, DbError> {
        if self.version == Some(SqliteVersion::own()) {
            return Ok(Vec::new());
        }
        let found = unreadable(self.conn, (before, after), self.assumed_version())?;
        let described = found.into_iter().map(|(definition, need)| {
            let harm = if need.is_syntax {
                "it could no longer read any table"
            } else {
                "its statements that use this definition would fail"
            };
            let (title, feature, version) = (definition.title(), need.feature, need.version);
            let problem = format!("{title} uses {feature}, which needs SQLite {version}");
            let remedy = "write it without that, or upgrade the application's SQLite";
            (definition, self.mismatch(&problem, harm, remedy))
        });
        Ok(described.collect())
    }

    /// The indexes whose entries the application may not find after `written`.
    pub fn unsound_indexes(
        &self,
        values: &Values<'_>,
        schema: &[Definition],
        written: &Written,
    ) -> Result<Vec<Mismatch>, DbError> {
        let harm = "it could miss rows, and fail with \"database disk image is malformed\" \
                    until it runs REINDEX";
        let mut found = Vec::new();
        for (index, cause) in differing(values, schema, written)? {
            let Some(mut mismatch) = self.warn_of(&index, &cause)? else { continue };
            if let Cause::Computation(_) | Cause::Default(_) | Cause::Reading(..) = cause {
                let may_refuse = !self.restores || !matches!(cause, Cause::Computation(_));
                mismatch =
                    self.judge_by_version(&mismatch.problem, harm, &mismatch.remedy, may_refuse);
            } else {
                mismatch.problem += &[". If the application has such a build, ", harm].concat();
                mismatch.is_refused = !self.proceeds && !mismatch.is_unlikely;
                if mismatch.is_refused {
                    mismatch.remedy += "; --ignore-sqlite-version proceeds anyway";
                }
            }
            found.push(mismatch);
        }
        Ok(found)
    }

    /// The warning for a `subject` that depends on `cause`; `None` if the database shows that the application agrees with us.
    pub fn warn_of(&self, subject: &str, cause: &Cause) -> Result<Option<Mismatch>, DbError> {
        let mut warning = Mismatch::warn_of(subject, cause);
        if !matches!(cause, Cause::Letters(_)) {
            return Ok(Some(warning));
        }
        let known = self.letter_case.get().cloned();
        let known = known.map_or_else(|| LetterCase::read(self.conn), Ok)?;
        match self.letter_case.get_or_init(|| known) {
            LetterCase::Kept => return Ok(None),
            LetterCase::Unknown => warning.is_unlikely = true,
            LetterCase::Converted(index) => {
                warning.problem += &[", as the entries of index ", &ident(index), " show"].concat();
            }
        }
        Ok(Some(warning))
    }

    /// The version that must be able to read the definitions.
    pub fn assumed_version(&self) -> SqliteVersion {
        self.version.unwrap_or(VersionRange::ALL.oldest)
    }

    /// The versions that must agree about a value.
    pub fn versions(&self) -> VersionRange {
        if self.is_unexamined || self.is_hidden() {
            VersionRange::ALL
        } else {
            VersionRange::only(self.assumed_version())
        }
    }

    /// Whether the application may have any version. A program that calls the library has our own `SQLite`, so it is probably
    /// the only writer of a database that shows no other version.
    fn is_hidden(&self) -> bool {
        self.version.is_none() && has_own_process()
    }

    /// Whether a difference between versions is refused, and not only warned of.
    fn refuses(&self) -> bool {
        !self.proceeds && (self.version.is_some() || self.is_hidden())
    }

    /// The version like which a SQL file computes.
    pub fn imitated_version(&self) -> SqliteVersion {
        application::imitated(self.version)
    }

    /// The warning for a statement that stores a REAL as text, if its digits are those of a version that is unknown or only remembered.
    pub fn warn_of_digits(&self) -> Option<Mismatch> {
        let own = SqliteVersion::own();
        if self.is_hidden() {
            let problem = format!(
                "this statement may store a REAL as text, with the {} digits of dotfill's SQLite {own}. The application's version is \
                 unknown, and versions before 3.52 write 15 digits",
                own.real_digits()
            );
            return Some(Mismatch::warning(problem, "state its version with --sqlite-version"));
        }
        let version = self
            .version
            .filter(|it| self.is_remembered && it.real_digits() != own.real_digits())?;
        let problem = format!(
            "this statement may store a REAL as text, with the {} digits of SQLite {version}. dotfill has recorded that version \
             earlier, and cannot notice an upgrade to its own {own}",
            version.real_digits()
        );
        Some(Mismatch::warning(
            problem,
            "if the application has upgraded, state its version with --sqlite-version",
        ))
    }

    pub fn mismatch(&self, problem: &str, harm: &str, remedy: &str) -> Mismatch {
        self.judge_by_version(problem, harm, remedy, !self.restores)
    }

    fn judge_by_version(
        &self,
        problem: &str,
        harm: &str,
        remedy: &str,
        may_refuse: bool,
    ) -> Mismatch {
        let problem = match self.version {
            Some(version) if self.is_unexamined => format!(
                "{problem}. The application has SQLite {version}, which is newer than the versions that dotfill knows, so it gets only \
                 what all of those agree on: {harm}"
            ),
            Some(version) if self.is_remembered => format!(
                "{problem}. The application has SQLite {version}, unless it has upgraded since dotfill recorded that: {harm}"
            ),
            Some(version) => format!("{problem}. The application has SQLite {version}: {harm}"),
            None => format!(
                "{problem}. The database does not show the application's version; with another SQLite, {harm}"
            ),
        };
        let mut remedy = format!("{remedy}; --sqlite-version states the application's version");
        let is_refused = may_refuse && self.refuses();
        if is_refused {
            remedy += ", and --ignore-sqlite-version proceeds anyway";
        }
        Mismatch { problem, remedy, is_refused, is_unlikely: false }
    }
}

/// Returns the problem of a `subject` that depends on `cause`, and its remedy.
fn describe(subject: &str, cause: &Cause) -> (String, &'static str) {
    let own = SqliteVersion::own();
    match cause {
        Cause::Computation(what) => (
            format!(
                "{subject} depends on {what}, which dotfill's SQLite {own} computes differently from other versions"
            ),
            "have the application create the index after the migration",
        ),
        Cause::Default(what) => (
            format!(
                "{subject} depends on {what}, which dotfill's SQLite {own} may read differently from other versions"
            ),
            "give a new column a plain default of its own type, such as '0' for text; for an existing one, have the \
             application store the value first, by setting the column to itself in every row",
        ),
        Cause::Reading(function, reading) => {
            let (what, remedy) = reading.describe();
            let problem = format!(
                "{subject} uses {function} with {what}, which dotfill's SQLite {own} reads differently from older versions"
            );
            (problem, remedy)
        }
        Cause::MatchedBlob(what) => (
            format!(
                "{subject} uses {what}. dotfill's SQLite reads a BLOB there as text, but it never matches in builds with \
                 LIKE_DOESNT_MATCH_BLOBS, such as those of Debian and better-sqlite3"
            ),
            "write CAST(.. AS TEXT) around the operand, which means the same in every build, or have the application \
             store those values as text first",
        ),
        Cause::Letters(what) => (
            format!(
                "{subject} uses {what} with letters beyond ASCII. dotfill's SQLite knows only the case of ASCII letters, \
                 while builds with ENABLE_ICU know that of all"
            ),
            "if the application's SQLite gives 1 for lower('\u{c9}') = '\u{e9}', pass its ICU extension to a SQL file with \
             --load-extension PATH",
        ),
        Cause::Replaced(what) => (
            format!(
                "{subject} uses {what}, which an extension replaces, but a TOML file runs with the built-in one"
            ),
            "write this change as a SQL file",
        ),
    }
}

impl Mismatch {
    /// The warning for a statement whose result depends on `cause`, through `subject`.
    pub fn warn_of(subject: &str, cause: &Cause) -> Self {
        let (problem, remedy) = describe(subject, cause);
        Self::warning(problem, remedy)
    }

    pub fn warning(problem: String, remedy: &str) -> Self {
        Self { problem, remedy: remedy.to_owned(), is_refused: false, is_unlikely: false }
    }

    pub fn message(&self) -> String {
        format!("{}; {}", self.problem, self.remedy)
    }
}
