//! Library names of release 2026-11 that moved or were renamed. `lib.rs` re-exports them,
//! hidden from the documentation.
#![allow(missing_docs, reason = "the deprecation notes say what each is")]

use crate::api::inspect::status::MigrationStatus;

#[deprecated(note = "use `dotfill::segment`")]
pub mod delta {
    use std::path::Path;

    pub use crate::legacy_api::paths::segment::*;

    /// Verifies every file of the chain in a folder.
    pub fn verify_chain(dir: &Path) -> Result<ChainStats, DeltaError> {
        let mut reader = ChainReader::open_directory(dir)?;
        while reader.next_item()?.is_some() {}
        reader.finish()
    }
}

#[deprecated(note = "use `dotfill::digest`")]
pub mod verify {
    pub use crate::job::state::proof::Proof;
    pub use crate::legacy_api::paths::digest::*;
}

#[deprecated(note = "use `dotfill::digest`")]
pub mod transform {
    pub use crate::legacy_api::paths::digest::{cohort, dot};
}

#[deprecated(note = "use `dotfill::db`")]
pub mod split {
    pub use crate::db::{Position, Range, Splitter};
}

#[deprecated(note = "use `dotfill::engine`")]
pub mod phase {
    pub use crate::api::engine::RunError as PhaseError;

    pub mod ack {
        pub use crate::api::engine::{Ack, Readiness};
    }

    pub mod gate {
        pub use crate::api::engine::Condition;
    }

    pub mod outcome {
        pub use crate::api::engine::OutcomeCount;
    }
}

impl MigrationStatus {
    #[doc(hidden)]
    #[deprecated(note = "use `is_verified`")]
    pub fn is_proven(&self) -> bool {
        self.is_verified()
    }
}
