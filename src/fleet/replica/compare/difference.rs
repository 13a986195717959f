//! A row that differs between two replicas: as it is shown, and as the list of keys has it.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::Value;

use crate::db::output::NewFile;
use crate::db::{Datum, DbError, to_json};
use crate::derived::kind::Subject;
use crate::derived::kind::contents::Held;

/// How a row differs between two replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RowVerdict {
    /// Equal sources, different values.
    Diverged,
    /// Its existence, a source or a user's value is on its way.
    InFlight,
}

/// A row that differs, and what each side holds.
#[derive(Clone, Debug, Serialize)]
pub struct Difference {
    /// The table.
    pub table: String,
    /// The column.
    pub column: String,
    /// The values of the key's columns, as `to_json` has them.
    pub key: Vec<Value>,
    /// How it differs.
    pub verdict: RowVerdict,
    /// What this replica holds; null if it has no such row.
    pub here: Option<Held>,
    /// What the other one holds.
    pub there: Option<Held>,
    /// The key as SQL literals, for people.
    #[serde(skip)]
    pub key_sql: String,
}

impl Difference {
    /// `TABLE: KEY`, as in `examples`.
    pub fn example(&self) -> String {
        format!("{}: {}", self.table, self.key_sql)
    }
}

/// The file of differing keys: one JSON object a line, with `table`, `column`, `key` (an array, as
/// [`to_json`] has the values) and `verdict` (`diverged` or `in_flight`).
#[derive(Debug)]
pub(crate) struct DiffFile {
    path: PathBuf,
    out: BufWriter<NewFile>,
}

/// How a file of differing keys begins.
pub(crate) const DIFF_BEGINS: &str = "{\"table\":";

#[derive(Serialize)]
struct DiffLine<'l> {
    table: &'l str,
    column: &'l str,
    key: Vec<Value>,
    verdict: RowVerdict,
}

impl DiffFile {
    /// A list of keys of the database `db`.
    pub fn create(path: &Path, db: &Path) -> std::io::Result<Self> {
        let out = BufWriter::new(NewFile::create(path, Some(db))?);
        Ok(Self { path: path.to_owned(), out })
    }

    pub fn push(
        &mut self,
        subject: &Subject,
        key: &[Datum],
        verdict: RowVerdict,
    ) -> Result<(), DbError> {
        let line = DiffLine {
            table: &subject.table().name,
            column: subject.name(),
            key: key.iter().map(to_json).collect(),
            verdict,
        };
        let done = serde_json::to_writer(&mut self.out, &line).map_err(std::io::Error::from);
        done.and_then(|()| self.out.write_all(b"\n")).map_err(|source| failed(&self.path, source))
    }

    /// Writes what is left, and gives the file its name.
    pub fn finish(self) -> Result<(), DbError> {
        let Self { path, out } = self;
        let done = out.into_inner().map_err(std::io::Error::from).and_then(NewFile::finish);
        done.map_err(|source| failed(&path, source))
    }
}

fn failed(path: &Path, source: std::io::Error) -> DbError {
    DbError::Io { path: path.to_owned(), doing: "write the differing keys", source }
}
