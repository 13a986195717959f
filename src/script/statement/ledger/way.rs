//! The way of a file as its ledger records it, and what follows from that.

use super::Ledger;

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
#[derive(Clone, Debug, PartialEq)]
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

impl Ledger {
    /// Its way. A cut-over that is a single transaction has this way too, but never the stage.
    pub fn way(&self) -> Option<Way> {
        Some(self.way.as_ref()?.way)
    }

    pub fn cause(&self) -> Option<Cause> {
        Some(self.way.as_ref()?.cause)
    }

    pub fn choice(&self) -> Option<(Way, Cause)> {
        self.way().zip(self.cause())
    }

    /// Whether an option of an earlier run has asked for a cut-over that has not switched. That outlasts its copies.
    pub fn awaits_requested_cut_over(&self) -> bool {
        matches!((self.choice(), self.done.len()), (Some((Way::CutOver, Cause::File)), 0))
    }

    /// Whether it is a cut-over that has not taken effect. Its rollback needs no undo log.
    pub fn has_only_copies(&self) -> bool {
        matches!((self.way(), self.done.len(), self.current()), (Some(Way::CutOver), 0, None))
    }

    /// Whether a cut-over may have written its undo log. An online alter replaces [`Self::cutover`].
    pub fn has_had_cut_over(&self) -> bool {
        matches!((self.way(), self.cutover()), (Some(Way::CutOver), _) | (_, Some(_)))
    }

    /// Whether the cut-over only avoids mixed values. Release 2026-12.5 ran such a file in place, and
    /// its scripts rely on that rollback.
    pub fn rolls_back_as_in_place(&self) -> bool {
        matches!(self.cause(), Some(Cause::MixedValues))
    }
}
