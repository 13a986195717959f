//! What can go wrong with delta segments. Owns no policy: whether to try again is the caller's.

use std::io;

/// Why a chain could not be written or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DeltaError {
    /// The operating system failed. Nothing was written after it; the same command continues.
    #[error("cannot {doing} {place}: {source}{}", remedy_for(.source))]
    Io {
        /// What was being done.
        doing: String,
        /// To which file, folder or stream.
        place: String,
        /// What the system said.
        source: io::Error,
    },
    /// A file of a chain is not what belongs there.
    #[error("{file} {} at byte {offset}: {problem}; {}", .fault.0, .fault.1)]
    File {
        /// The file, or the part of a stream.
        file: String,
        /// Where in it, in bytes from its beginning: the part that does not fit begins here.
        offset: u64,
        /// What that makes of the file.
        fault: Fault,
        /// What does not fit.
        problem: String,
    },
    /// A folder or stream is not a whole chain, or cannot take one.
    #[error("{place} {problem}")]
    Place {
        /// The folder or stream.
        place: String,
        /// What is wrong with it, and what helps.
        problem: String,
    },
    /// Another process writes deltas into the folder.
    #[error(
        "another dotfill process is writing deltas into {0}; wait for it, or name another \
     folder"
    )]
    Busy(String),
    /// A stream took nothing while its writer was to end.
    #[error("{0} stopped accepting data, so dotfill gave up; repeat the command")]
    Stuck(String),
    /// An earlier write failed.
    #[error("nothing more is written to {0} after a failure; repeat the command")]
    Latched(String),
    /// More than the format allows in one piece.
    #[error("{0} fit into one piece of a delta")]
    TooLarge(String),
    /// Rows that do not fit the shape that they are said to have.
    #[error("rows do not fit their table: {0}; this is a bug in dotfill: please report it")]
    Shape(String),
}

/// What is wrong with a file, and what helps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault(&'static str, &'static str);

impl Fault {
    /// Bytes are not what was written.
    pub const DAMAGED: Self = Self("is damaged", "copy it again from its source");
    /// A sound file stands where another belongs.
    pub const ORDER: Self =
        Self("is not the next file of its chain", "copy the whole folder again");
    /// A sound file of something else.
    pub const FOREIGN: Self =
        Self("belongs to something else", "name the folder of this migration");
    /// Something that a later release writes.
    pub const NEWER: Self = Self("is newer than this dotfill", "read it with a newer one");
}

impl DeltaError {
    /// Names what was being done when the system failed.
    pub(super) fn io(doing: &str, place: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing: doing.to_owned(), place: place.into(), source }
    }

    /// Refuses more of `what` than a reader takes.
    pub(super) fn limit(what: &str, got: usize, limit: usize) -> Result<(), Self> {
        if got <= limit {
            return Ok(());
        }
        Err(Self::TooLarge(format!("{got} {what} are too many: at most {limit}")))
    }
}

fn remedy_for(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull => "; free some disk space and repeat the command",
        io::ErrorKind::PermissionDenied => "; grant this user access, then repeat the command",
        io::ErrorKind::BrokenPipe => "; the program that read it has ended: repeat the command",
        _ => "; fix that, then repeat the command",
    }
}
