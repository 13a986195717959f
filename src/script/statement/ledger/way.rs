//! The way of a file as its ledger stores it.
//!
//! The member `cause` marks the present form. A record without it was last written by release
//! 2026-12.6 or an earlier one, and gets its cause when it is read.

use serde::{Deserialize, Serialize};

words! {
    /// The name of a way, as users see it.
    pub(crate) enum Way {
        /// The application sees each batch.
        InPlace = "in place",
        /// The application sees nothing, and then everything.
        CutOver = "cut-over",
        /// Other writers wait for the whole file.
        Locked = "locked",
    }
}

words! {
    /// What has decided the way.
    pub(crate) enum Cause {
        /// An option, an earlier run, or something else that concerns the whole file.
        File = "file",
        Statement = "statement",
        /// A statement that could run in place, but computes from a column that the file converts.
        MixedValues = "mixed-values",
        /// An unfinished purge whose copy writes far less. In place, that copy was given up.
        Writes = "writes",
    }
}

/// The way of a file, and what has decided it. `line` and `reason` are only shown.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub(crate) struct Recorded {
    pub way: Way,
    pub line: Option<usize>,
    pub reason: String,
    pub cause: Cause,
}

impl Recorded {
    /// A way that no single statement has decided.
    pub fn of_file(way: Way, reason: &str) -> Self {
        Self { way, line: None, reason: reason.to_owned(), cause: Cause::File }
    }
}

#[derive(Deserialize)]
struct Stored {
    way: Way,
    line: Option<usize>,
    reason: String,
    cause: Option<Cause>,
}

impl From<Stored> for Recorded {
    fn from(Stored { way, line, reason, cause }: Stored) -> Self {
        let cause = cause.unwrap_or_else(|| match line {
            None => Cause::File,
            // These are the words of release 2026-12.6.
            Some(_) if reason.ends_with("which the file converts") => Cause::MixedValues,
            Some(_) => Cause::Statement,
        });
        Self { way, line, reason, cause }
    }
}
