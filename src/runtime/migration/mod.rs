//! The migration file: read, checked and turned into values that the other stages trust.
//!
//! Does not look at the application's database: whether a table exists and whether an expression
//! compiles is for `plan` and `SQLite` to judge.

use crate::text::input;

use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

mod change;
mod constraint;
mod parse;
pub mod script;
mod section;
#[cfg(test)]
mod tests;
mod text;
pub mod tools;
pub mod translated;

pub use crate::text::term::Term;
pub use change::{
    Change, ColumnChange, IndexChange, IndexTerms, Malformed, OldWrites, OnError, OnFailure,
    OrSetChange, SetFormat, SetSource, Strategy,
};
pub use constraint::{Action, ConstraintChange, Deferrable, ForeignKey, Match, Rule};
pub use script::Script;
pub use text::nearest;
pub use text::{MigrationId, parse_bytes};
pub use tools::HistoryRow;

/// The size, in bytes, above which a migration file is refused: 1 MiB.
#[doc(hidden, alias = "internal")]
pub const FILE_BYTES_MAX: usize = 1 << 20;

/// One migration file, validated.
#[derive(Clone, Debug, PartialEq)]
pub struct Migration {
    /// The name of the migration; part of every dot and of the publisher site.
    pub id: MigrationId,
    /// The name of the boundary that this migration opens, if it opens one.
    pub epoch: Option<String>,
    /// The oldest client that may write once the epoch is open; quoted in rejections.
    pub minimum_client: Option<String>,
    /// What the run may cost before it stops, resumable.
    pub budget: Budget,
    /// The changes, 1 to 64, in the order in which they run; none of a SQL file.
    pub changes: Vec<Change>,
    /// The file, as the caller named it; for messages.
    pub path: PathBuf,
    /// The file's text; kept in the database, so that a migration can be named by its id there.
    pub text: String,
    /// BLAKE3 of what the migration means: comments, white space, the order of keys, the path
    /// and the budget do not change it; the encoding is specified in `migration/section.rs`.
    pub digest: [u8; 32],
    /// What each section says, the top of the file first.
    said: Vec<Vec<section::Said>>,
    script: Option<Script>,
}

/// What a run may cost. A limit that is `None` is not enforced.
///
/// A budget is no part of [`Migration::digest`]: raising it lets a stopped run resume.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Budget {
    /// Change records per row changed, over all replicas; finite and at least 0.
    pub change_records_per_row_max: Option<f64>,
    /// Bytes on the wire, over all replicas.
    pub wire_bytes_max: Option<u64>,
}

impl Migration {
    /// Reads and validates the migration file at `path`.
    pub fn load(path: &Path) -> Result<Self, MigrationError> {
        Self::parse(&Self::read(path)?, path)
    }

    /// Reads a SQL file in which any heading of a way down that follows one of a way up begins a down section, as
    /// releases up to 2027-01.3 did. That is a guess, so the result counts only where a database has its digest.
    #[doc(hidden, alias = "internal")]
    pub fn load_with_loose_headings(path: &Path) -> Option<Self> {
        let text = Self::read(path).ok()?;
        Self::parse(&tools::down::without_loosely_headed_down(&text).ok()?, path).ok()
    }

    /// Reads a down file, for the rollback of a reversible migration. Of a file that marks a way down, as those of dbmate
    /// and goose do, only that part counts.
    ///
    /// # Errors
    /// If it cannot be read, or is not valid SQL.
    pub fn load_down(path: &Path) -> Result<Self, MigrationError> {
        script::way_down(&Self::read(path)?, path)
    }

    /// The same with only the statements for which `keep` returns true, as it leaves them.
    #[doc(hidden, alias = "internal")]
    pub fn retaining(&self, keep: impl FnMut(&mut script::Statement) -> bool) -> Self {
        let mut kept = self.clone();
        if let Some(script) = &mut kept.script {
            script.statements.retain_mut(keep);
        }
        kept
    }

    /// The text of the file at `path`, up to just beyond [`FILE_BYTES_MAX`].
    #[doc(hidden, alias = "internal")]
    pub fn read(path: &Path) -> Result<String, MigrationError> {
        let mut bytes = Vec::new();
        let refused = |line, problem| MigrationError { at: place(path, line), problem };
        input::open_stream(path)
            .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| {
                let problem = match error.kind() {
                    ErrorKind::NotFound => "there is no such migration file; check the path".into(),
                    ErrorKind::IsADirectory => {
                        "this is a directory; name the migration file in it".into()
                    }
                    _ => format!(
                        "cannot read the migration file: {error}; check the path and its permissions"
                    ),
                };
                refused(None, problem)
            })?;
        if bytes.len() > FILE_BYTES_MAX && !bytes.starts_with(b"SQLite format 3\0") {
            // The limit may have cut a letter in two; `parse` refuses the size.
            return Ok(String::from_utf8_lossy(&bytes).into_owned());
        }
        String::from_utf8(bytes).map_err(|error| {
            if error.as_bytes().starts_with(b"SQLite format 3\0") {
                return refused(
                    None,
                    "this is a database; name the migration file first, and the database with --db"
                        .into(),
                );
            }
            let offset = error.utf8_error().valid_up_to();
            let lines = error.as_bytes()[..offset].split(|byte| *byte == b'\n').count();
            refused(Some(lines), format!("byte {offset} is not UTF-8; save the file as UTF-8"))
        })
    }

    /// Validates `text`. It is SQL if `path` ends in `.sql`, and then gets its id from that name; else it is TOML.
    pub fn parse(text: &str, path: &Path) -> Result<Self, MigrationError> {
        if translated::source_digest(text).is_some() {
            translated::parse(text, path)
        } else if script::is_sql(text, path) {
            script::migration(text, path)
        } else if script::saved::looks_like_sql(text) {
            parse::migration(text, path).map_err(|_| MigrationError {
                at: place(path, None),
                problem:
                    "this looks like SQL, which dotfill reads only from a file whose name ends \
                          in .sql; save it under such a name"
                        .to_owned(),
            })
        } else {
            parse::migration(text, path)
        }
    }

    /// Its statements, if it is a SQL file.
    pub fn script(&self) -> Option<&Script> {
        self.script.as_ref()
    }

    /// Whether it is a SQL file that must be translated before it runs, because it says so.
    #[doc(hidden, alias = "internal")]
    pub fn is_marked_derived(&self) -> bool {
        self.script().is_some_and(|script| script.is_derived)
    }

    /// Whether it is the translation of a SQL file.
    #[doc(hidden, alias = "internal")]
    pub fn is_translated(&self) -> bool {
        translated::source_digest(&self.text).is_some()
    }

    /// `FILE:LINE` of `key` in the change with index `change`, for messages of later stages.
    ///
    /// Falls back to the line where the section begins when the key is absent, and to `FILE` alone when
    /// there is no such change.
    pub fn at(&self, change: usize, key: &str) -> String {
        let said = self.said.get(change + 1).into_iter().flatten();
        let begins = said.clone().map(|said| said.line).min();
        place(
            &self.path,
            said.filter(|said| said.key == key).map(|said| said.line).max().or(begins),
        )
    }

    /// The first key whose meaning differs in `other`, with both values: `value of change 1
    /// (machines.owner) was ..., is ...`. `None` if the two mean the same.
    ///
    /// Compares what the digest covers: comments, the budget and the path are left out.
    pub fn difference(&self, other: &Self) -> Option<String> {
        for (n, (was, is)) in self.said.iter().zip(&other.said).enumerate() {
            if let Some((was, is)) = was.iter().zip(is).find(|(was, is)| was.bytes != is.bytes) {
                let change = n.checked_sub(1).map(|n| self.changes[n].to_string());
                let of = change.map_or_default(|name| format!(" of change {n} ({name})"));
                return Some(format!("{}{of} was {}, is {}", was.key, was.shown(), is.shown()));
            }
        }
        let (was, is) = (self.changes.len(), other.changes.len());
        (was != is).then(|| format!("it had {was} changes, and has {is}"))
    }

    /// Whether one of its changes is a set.
    #[doc(hidden, alias = "internal")]
    pub fn has_sets(&self) -> bool {
        self.sets().next().is_some()
    }

    /// The change at a position, if it is a set.
    #[doc(hidden, alias = "internal")]
    pub fn set(&self, position: usize) -> Option<&OrSetChange> {
        if let Change::OrSet(set) = self.changes.get(position)? { Some(set) } else { None }
    }

    /// Its sets, each with its position.
    #[doc(hidden, alias = "internal")]
    pub fn sets(&self) -> impl Iterator<Item = (usize, &OrSetChange)> {
        (0..self.changes.len()).filter_map(|position| Some((position, self.set(position)?)))
    }
}

/// `FILE:LINE`, or `FILE` where no line is known.
fn place(path: &Path, line: Option<usize>) -> String {
    format!("{}{}", path.display(), line.map_or_default(|line| format!(":{line}")))
}

/// Why a file was refused: the place, the key and the remedy. Nothing was written, and another try
/// without an edit gives the same answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {problem}")]
pub struct MigrationError {
    /// `FILE:LINE`, or `FILE` where no line is known.
    pub at: String,
    /// What is wrong, and what to do about it.
    pub problem: String,
}
