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
pub(crate) enum Verification {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statement::ledger::cutover::State;

    #[test]
    fn the_stored_text_survives_reading_and_writing() {
        for (members, verification) in [
            (r#""is_verified":false"#, Verification::Due),
            (r#""is_verified":false,"may_lack_writes":true"#, Verification::MayLackWrites),
            (r#""is_verified":true"#, Verification::Done),
        ] {
            let text = [
                r#"{"version":2,"stage":"prepared","is_part":false,"digest":"d","sizes":{"t":6}"#,
                r#""small":2,"waits":true,"tables":["t"],"copies":[],"has_asserted":false"#,
                members,
                r#""is_distinct":true,"is_undoable":false,"inherits":true,"is_falling_behind":false"#,
                r#""filled":{"version":3,"columns":{}},"disk_bytes":8192,"preparing_token":7"#,
                r#""switch_seconds":0.003793874,"switched_at":null,"undo":null}"#,
            ]
            .join(",");
            let state: State = serde_json::from_str(&text).expect(&text);
            assert_eq!(
                (state.checks, state.verification, state.duplicate_search),
                (Work::Due, verification, Work::Done)
            );
            assert_eq!(
                (state.scope, state.has_fingerprints, state.indexes),
                (Scope::File, false, UnchangedIndexes::Inherited)
            );
            assert_eq!(serde_json::to_string(&state).expect("JSON"), text);
        }
    }
}
