//! The enums of a cut-over's state that its JSON stores as booleans.

use serde::{Deserialize, Serialize};

macro_rules! stored_as_bool {
    ($(#[$doc:meta])* $name:ident { $(#[$no_doc:meta])* $no:ident = false, $(#[$yes_doc:meta])* $yes:ident = true, }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(from = "bool", into = "bool")]
        pub enum $name {
            $(#[$no_doc])*
            #[default]
            $no,
            $(#[$yes_doc])*
            $yes,
        }

        impl From<bool> for $name {
            fn from(stored: bool) -> Self {
                if stored { Self::$yes } else { Self::$no }
            }
        }

        impl From<$name> for bool {
            fn from(value: $name) -> Self {
                value == $name::$yes
            }
        }
    };
}

stored_as_bool! {
    /// The statements that a cut-over covers.
    Scope {
        File = false,
        /// Only those of one rebuild, in a file that runs in place.
        Rebuild = true,
    }
}

stored_as_bool! {
    /// The state of some work that precedes the switch.
    Work {
        Due = false,
        Done = true,
    }
}

stored_as_bool! {
    /// Until when a cut-over can be rolled back.
    Rollback {
        UntilSwitch = false,
        /// The copies have fingerprints for that.
        UntilClose = true,
    }
}

stored_as_bool! {
    /// How a copy gets the indexes on columns that the file leaves unchanged.
    UnchangedIndexes {
        /// A cut-over that builds them never returns to inheriting them.
        Built = false,
        Inherited = true,
    }
}

/// Whether the rows of the copies have been compared with what they should be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredVerification", into = "StoredVerification")]
pub enum Verification {
    #[default]
    Due,
    /// Due, and writes may have bypassed the triggers: another connection has changed the schema, or the proof has found
    /// a difference.
    MayLackWrites,
    Done,
}

#[derive(Serialize, Deserialize)]
struct StoredVerification {
    is_verified: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_lack_writes: bool,
}

impl From<StoredVerification> for Verification {
    fn from(stored: StoredVerification) -> Self {
        match stored {
            StoredVerification { may_lack_writes: true, .. } => Self::MayLackWrites,
            StoredVerification { is_verified: true, .. } => Self::Done,
            StoredVerification { .. } => Self::Due,
        }
    }
}

impl From<Verification> for StoredVerification {
    fn from(value: Verification) -> Self {
        Self {
            is_verified: value == Verification::Done,
            may_lack_writes: value == Verification::MayLackWrites,
        }
    }
}
