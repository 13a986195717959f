//! Library names of release 2026-11 that moved or were renamed. `lib.rs` re-exports them,
//! hidden from the documentation.
#![allow(missing_docs, non_upper_case_globals, reason = "the deprecation notes say what each is")]

use crate::api::inspect::status::MigrationStatus;
use crate::derived::plan::Way;
use crate::job::monitor::Stage;
use crate::job::state::{self, Phase};
use crate::migration::Strategy;
use crate::replica::admit::{Registry, SetEntry};

#[deprecated(note = "use `dotfill::segment`")]
pub mod delta {
    use std::path::Path;

    pub use crate::exchange::segment::*;

    /// Verifies every file of the chain in a folder.
    pub fn verify_chain(dir: &Path) -> Result<ChainStats, DeltaError> {
        let mut reader = ChainReader::open_directory(dir)?;
        while reader.next_item()?.is_some() {}
        reader.finish()
    }
}

#[deprecated(note = "use `dotfill::digest`")]
pub mod verify {
    pub use crate::exchange::digest::*;
    pub use crate::job::state::proof::Proof;
}

#[deprecated(note = "use `dotfill::digest`")]
pub mod transform {
    pub use crate::exchange::digest::{cohort, dot};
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

impl Registry {
    #[doc(hidden)]
    pub fn sets(&self) -> impl Iterator<Item = &SetEntry> {
        self.sets.iter()
    }
}

impl MigrationStatus {
    #[doc(hidden)]
    #[deprecated(note = "use `is_verified`")]
    pub fn is_proven(&self) -> bool {
        self.is_verified()
    }
}

/// Renamed variants, as constants that can also be matched.
macro_rules! variants {
    ($($type:ty { $($old:ident = $new:ident),+ })+) => {$(
        impl $type {$(
            #[doc(hidden)]
            #[deprecated = concat!("use `", stringify!($new), "`")]
            pub const $old: Self = Self::$new;
        )+}
    )+};
}

variants! {
    Phase { Open = Following }
    Stage { Seeding = Scanning, Draining = Deriving, Proving = Verifying }
    Strategy { Virtual = Generated, Elide = Default, Native = Replicate }
    state::Strategy { Virtual = Generated, Elide = Default, Native = Replicate }
    Way { Naive = Update, NaiveEverywhere = UpdateEverywhere, Virtual = Generated, Elide = Default, Native = Replicate }
}
