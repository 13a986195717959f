//! Everything that was measured in one call.

use crate::deltas::Deltas;
use crate::files::Files;
use crate::functions::Functions;
use crate::indexed::beside::Beside;
use crate::machine::Machine;

/// The results, part by part; a part that was not asked for is absent.
#[derive(Debug)]
pub struct Results {
    /// When and on what.
    pub machine: Machine,
    /// Rows of each table.
    pub rows: u64,
    /// Rounds.
    pub repeat: u32,
    /// The part about jobs beside several applications.
    pub applications: Option<Beside>,
    /// The part about the way back.
    pub way_back: Option<crate::indexed::back::WayBack>,
    /// The part about shrinking a file.
    pub shrinking: Option<crate::indexed::shrink::Shrinking>,
    /// The same for a file whose pages are half empty.
    pub packing: Option<crate::indexed::shrink::Shrinking>,
    /// The part about many files.
    pub files: Option<Files>,
    /// The part about the user's own functions.
    pub functions: Option<Functions>,
    /// The part about sets.
    pub sets: Option<Vec<crate::sets::Cost>>,
    /// The part about deltas.
    pub deltas: Option<Deltas>,
}

impl Results {
    /// Whether anyone said it was done and left wrong data.
    pub fn anyone_wrong(&self) -> bool {
        self.applications.as_ref().is_some_and(Beside::anyone_wrong)
            || self.way_back.as_ref().is_some_and(|back| back.difference.is_some())
            || self.deltas.as_ref().is_some_and(Deltas::anyone_wrong)
    }
}
