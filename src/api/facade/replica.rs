//! The commands for deltas, with the [`Options`] and the results of the root functions.

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use super::{Options, in_form, require_complete, require_current, require_equal};
use crate::api::engine::form::Use;
use crate::api::engine::{
    self, Against, ApplyReport, CompareOptions, Deltas, Destination, ExportOptions, ExportReport,
    VerifyReport,
};
use crate::db::pause_readers_as_guest;
use crate::exchange::digest::DigestReport;
use crate::job::error::Result;
use crate::migration::Migration;

/// A database that sends, receives or compares derived values. As with [`run`](crate::run), `Ok` means that the work is
/// finished.
///
/// ```
/// use dotfill::deltas::{Against, Deltas, Destination, Replica};
/// use dotfill::{Migration, Options};
///
/// # let folder = tempfile::tempdir()?;
/// # let [here, late, deltas] = ["here.db", "late.db", "deltas"].map(|name| folder.path().join(name));
/// # for db in [&here, &late] {
/// #     rusqlite::Connection::open(db)?.execute_batch(
/// #         "CREATE TABLE users(id INTEGER PRIMARY KEY, name TEXT); INSERT INTO users VALUES (1, 'Ann')",
/// #     )?;
/// # }
/// let text = r#"
///     id = "loud"
///     [[change]]
///     kind = "column"
///     table = "users"
///     column = "loud"
///     type = "TEXT"
///     value = "upper(name)"
/// "#;
/// let migration = Migration::parse(text, "loud.toml".as_ref())?;
/// let options = Options::new();
/// dotfill::run(&here, &migration, &options)?;
///
/// let sender = Replica::new(&here, &options);
/// sender.export(&migration, Destination::Folder(deltas.clone()))?;
/// let applied = Replica::new(&late, &options).apply(Deltas::Folder(deltas))?;
/// assert_eq!(applied.rows_written, 1);
/// sender.verify_against(&migration, &Against::Replica(late))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Replica<'a> {
    db: PathBuf,
    options: &'a Options,
    only: Option<PathBuf>,
    diff: Option<PathBuf>,
}

impl<'a> Replica<'a> {
    /// Names the database, and opens nothing yet.
    pub fn new(db: impl AsRef<Path>, options: &'a Options) -> Self {
        Self { db: db.as_ref().to_owned(), options, only: None, diff: None }
    }

    /// Has [`Self::verify_against`] write all differing keys to this file.
    pub fn diff(mut self, file: impl Into<PathBuf>) -> Self {
        self.diff = Some(file.into());
        self
    }

    /// Has [`Self::export`] write only the rows that a file of [`Self::diff`] names.
    pub fn only(mut self, file: impl Into<PathBuf>) -> Self {
        self.only = Some(file.into());
        self
    }

    /// Writes the values of a verified migration as deltas.
    ///
    /// # Errors
    /// If this fails or is cancelled, the same call continues a folder.
    pub fn export(&self, migration: &Migration, to: Destination) -> Result<ExportReport> {
        let look = self.options.look();
        let options = ExportOptions {
            threads: look.threads,
            cancel: look.cancel,
            only: self.only.clone(),
            segments: self.options.run.segments,
        };
        let migration = self.in_form(migration)?;
        let report =
            engine::export(&self.db, &migration, to, &options, self.options.monitor.as_ref())?;
        require_complete(&report.migration, report.outcome, report.reason.as_deref())?;
        Ok(report)
    }

    /// Stores and verifies the values that another replica has exported.
    ///
    /// # Errors
    /// A damaged folder is refused before anything is written. Otherwise the same call continues.
    pub fn apply(&self, deltas: Deltas) -> Result<ApplyReport> {
        pause_readers_as_guest();
        let report =
            engine::apply(&self.db, deltas, &self.options.run, self.options.monitor.as_ref())?;
        require_complete(&report.migration, report.outcome, report.reason.as_deref())?;
        Ok(report)
    }

    /// Returns the digest with which another replica can compare itself. Writes nothing.
    ///
    /// # Errors
    /// Refuses a migration that is not verified yet.
    pub fn digest(&self, migration: &Migration) -> Result<DigestReport> {
        let migration = self.in_form(migration)?;
        engine::digest(&self.db, &migration, &self.options.look(), self.options.monitor.as_ref())
    }

    /// Verifies a migration, and compares its values with those of another replica.
    ///
    /// # Errors
    /// [`Error::Unverified`](crate::Error::Unverified) if rows differ, or if dotfill cannot tell whether they do.
    pub fn verify_against(&self, migration: &Migration, other: &Against) -> Result<VerifyReport> {
        let look = self.options.look();
        let options = CompareOptions {
            threads: look.threads,
            cancel: look.cancel,
            diff: self.diff.clone(),
            ..CompareOptions::default()
        };
        let monitor = self.options.monitor.as_ref();
        let migration = self.in_form(migration)?;
        let report = engine::verify_against(&self.db, &migration, other, &options, monitor)?;
        require_current(&self.db, &migration, &report)?;
        require_equal(report, "synchronise the replicas, and run the migration again on both")
    }

    fn in_form<'m>(&self, migration: &'m Migration) -> Result<Cow<'m, Migration>> {
        Ok(in_form(&self.db, migration, self.options, Use::Continue)?.0)
    }
}
