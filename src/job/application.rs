//! What a migration may do to an application that has another `SQLite` than dotfill, and the warning
//! about Litestream. Every engine, and `plan`, asks before the first write.

use rusqlite::Connection;

use super::options::RunOptions;
use crate::compat::Release;
use crate::db::application::entries::{Cause, Written, differing};
use crate::db::application::syntax::unreadable;
use crate::db::application::values::Values;
use crate::db::application::{self, Definition};
use crate::db::{DbError, SqliteVersion, has_table};

/// The version that warnings assume if the application's is unknown: that of Debian 12.
const ASSUMED: SqliteVersion = SqliteVersion::minor(40);

const LITESTREAM: &str = "Litestream replicates this database. Up to 0.5.15 it checkpoints without \
    the write lock, and a backfill can leave a replica that cannot be restored, or that restores \
    with wrong pages. Use 0.5.17 or later, and test a restore afterwards";

/// The version that the options state, or else the one that the database shows.
pub(crate) fn sqlite_version(
    conn: &Connection,
    options: &RunOptions,
) -> Result<Option<SqliteVersion>, DbError> {
    options.sql.sqlite_version.map_or_else(|| application::version(conn), |stated| Ok(Some(stated)))
}

/// Whether the options turn refusals into warnings.
pub(crate) fn only_warns(options: &RunOptions) -> bool {
    options.sql.ignore_sqlite_version || Release::Third.is_selected()
}

/// The warning for a database that Litestream replicates.
pub(crate) fn litestream_warning(conn: &Connection) -> Result<Option<String>, DbError> {
    Ok(has_table(conn, "_litestream_seq")?.then(|| LITESTREAM.to_owned()))
}

/// Something that a migration stores and the application's `SQLite` cannot use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mismatch {
    pub problem: String,
    pub remedy: String,
    /// False if it is only a warning.
    pub is_refused: bool,
}

/// The application of one database, as a migration with these options has to treat it.
pub(crate) struct Application<'c> {
    conn: &'c Connection,
    version: Option<SqliteVersion>,
    proceeds: bool,
}

impl<'c> Application<'c> {
    pub(crate) fn of(conn: &'c Connection, options: &RunOptions) -> Result<Self, DbError> {
        let version = sqlite_version(conn, options)?;
        let proceeds = only_warns(options);
        Ok(Self { conn, version, proceeds })
    }

    /// The new and changed definitions that the application cannot read.
    pub(crate) fn unreadable<'d>(
        &self,
        before: &[Definition],
        after: &'d [Definition],
    ) -> Result<Vec<(&'d Definition, Mismatch)>, DbError> {
        if self.version == Some(SqliteVersion::own()) {
            return Ok(Vec::new());
        }
        let found = unreadable(self.conn, (before, after), self.assumed_version())?;
        let described = found.into_iter().map(|(definition, need)| {
            let harm = if need.feature.contains("()") || need.feature.starts_with("FTS5") {
                "its statements that use this definition would fail"
            } else {
                "it could no longer read any table"
            };
            let (title, feature, version) = (definition.title(), need.feature, need.version);
            let problem = format!("{title} uses {feature}, which needs SQLite {version}");
            let remedy = "write it without that, or upgrade the application's SQLite";
            (definition, self.mismatch(&problem, harm, remedy))
        });
        Ok(described.collect())
    }

    /// The indexes whose entries the application may not find after `written`.
    pub(crate) fn unsound_indexes(
        &self,
        values: &Values<'_>,
        schema: &[Definition],
        written: &Written,
    ) -> Result<Vec<Mismatch>, DbError> {
        let found = differing(values, schema, written)?;
        let harm = "it could miss rows, and fail with \"database disk image is malformed\" \
                    until it runs REINDEX";
        let described = found.into_iter().map(|(index, cause)| {
            let (problem, remedy) = describe(&index, &cause);
            if !matches!(cause, Cause::MatchedBlob(_)) {
                return self.mismatch(&problem, harm, remedy);
            }
            let flag = if self.proceeds { "" } else { "; --ignore-sqlite-version proceeds anyway" };
            Mismatch {
                problem: format!("{problem}. If the application has such a build, {harm}"),
                remedy: format!("{remedy}{flag}"),
                is_refused: !self.proceeds,
            }
        });
        Ok(described.collect())
    }

    /// The version to judge by.
    pub(crate) fn assumed_version(&self) -> SqliteVersion {
        self.version.unwrap_or(ASSUMED)
    }

    pub(crate) fn mismatch(&self, problem: &str, harm: &str, remedy: &str) -> Mismatch {
        let problem = match self.version {
            Some(version) => format!("{problem}. The application has SQLite {version}: {harm}"),
            None => format!("{problem}. If the application has an older SQLite, {harm}"),
        };
        let mut remedy = format!("{remedy}; --sqlite-version states the application's version");
        let is_refused = self.version.is_some() && !self.proceeds;
        if is_refused {
            remedy += ", and --ignore-sqlite-version proceeds anyway";
        }
        Mismatch { problem, remedy, is_refused }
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
        Cause::MatchedBlob(what) => (
            format!(
                "{subject} uses {what}. dotfill's SQLite reads a BLOB there as text, but it never matches in builds with \
                 LIKE_DOESNT_MATCH_BLOBS, such as those of Debian and better-sqlite3"
            ),
            "write CAST(.. AS TEXT) around the operand, which means the same in every build, or have the application \
             store those values as text first",
        ),
    }
}

impl Mismatch {
    /// The warning for a statement whose result depends on `cause`, through `subject`.
    pub(crate) fn warn_of(subject: &str, cause: &Cause) -> Self {
        let (problem, remedy) = describe(subject, cause);
        Self { problem, remedy: remedy.to_owned(), is_refused: false }
    }

    pub(crate) fn message(&self) -> String {
        format!("{}; {}", self.problem, self.remedy)
    }
}
