//! What a migration may do to an application that has another `SQLite` than dotfill, and the warning
//! about Litestream. Every engine, and `plan`, asks before the first write.

use rusqlite::Connection;

use super::options::RunOptions;
use crate::compat::Release;
use crate::db::application::entries::{Written, differing};
use crate::db::application::syntax::unreadable;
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
    refuses: bool,
}

impl<'c> Application<'c> {
    /// `None` if the application is known to have our own `SQLite`.
    pub(crate) fn of(conn: &'c Connection, options: &RunOptions) -> Result<Option<Self>, DbError> {
        let version = sqlite_version(conn, options)?;
        let proceeds = options.sql.ignore_sqlite_version || Release::Third.is_selected();
        let refuses = version.is_some() && !proceeds;
        Ok((version != Some(SqliteVersion::own())).then_some(Self { conn, version, refuses }))
    }

    /// The new and changed definitions that the application cannot read.
    pub(crate) fn unreadable<'d>(
        &self,
        before: &[Definition],
        after: &'d [Definition],
    ) -> Result<Vec<(&'d Definition, Mismatch)>, DbError> {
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
        schema: &[Definition],
        written: &Written,
    ) -> Result<Vec<Mismatch>, DbError> {
        let found = differing(self.conn, schema, written, self.assumed_version())?;
        let own = SqliteVersion::own();
        let described = found.into_iter().map(|(index, cause)| {
            let problem = format!(
                "{index} depends on {cause}, which dotfill's SQLite {own} computes differently \
                 from other versions"
            );
            let harm = "it could miss rows, and fail with \"database disk image is malformed\" \
                        until it runs REINDEX";
            let remedy = "have the application create the index after the migration";
            self.mismatch(&problem, harm, remedy)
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
        if self.refuses {
            remedy += ", and --ignore-sqlite-version proceeds anyway";
        }
        Mismatch { problem, remedy, is_refused: self.refuses }
    }
}

impl Mismatch {
    pub(crate) fn message(&self) -> String {
        format!("{}; {}", self.problem, self.remedy)
    }
}
