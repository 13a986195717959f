//! What is decided of an operation, in types; their JSON is specified in
//! `dotfill::guide::admit`.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};

use super::{Object, Operation};
use crate::job::state::Mode;

/// What is to be done with one operation. Never a part of it: an operation is applied whole,
/// translated whole, or not at all.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "decision", rename_all = "lowercase")]
pub enum Decision {
    /// Apply it as it is, without the fields in `dropped`.
    Apply {
        /// Which form of the data it is for.
        form: FormOfData,
        /// Fields that are unknown here and that its writer marked optional.
        #[serde(skip_serializing_if = "BTreeSet::is_empty")]
        dropped: BTreeSet<String>,
    },
    /// Apply these instead of it, all of them; none when it adds nothing to the new form.
    Translate {
        /// The new form of the operation.
        operations: Vec<Operation>,
        /// Fields that are unknown here and that its writer marked optional.
        #[serde(skip_serializing_if = "BTreeSet::is_empty")]
        dropped: BTreeSet<String>,
    },
    /// Keep it, whole, until what is missing arrives.
    Buffer {
        /// What it waits for; never empty.
        missing: Vec<Missing>,
    },
    /// Do not apply it.
    Reject(Rejection),
}

words! {
    /// Which form of the data an operation is for.
    pub enum FormOfData {
        /// The form before the migration, from which the new one is derived.
        Old = "old",
        /// The form after the migration.
        New = "new",
        /// No migration changes it.
        Only = "only",
    }
}

/// Something that an operation waits for. Its JSON is also the key under which those that wait are
/// found.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the fields say what they are")]
pub enum Missing {
    /// The definition of a kind at a version.
    Schema { table: String, kind: String, schema_version: u32 },
    /// The definition of a field that must not be left out.
    Field { kind: String, schema_version: u32, field: String },
    /// An epoch that is unknown here, or not open for the object.
    Epoch(String),
    /// A mode of a migration in which the new form may be written.
    Mode { migration: String, mode: Mode },
    /// The object's row.
    Object(Object),
    /// Another operation, by id.
    Operation(String),
    /// An operator's word, by a command, on what the rules of a migration hold.
    Approval { migration: String, by: &'static str },
}

/// Why an operation is not applied, and what its sender can do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Rejection {
    /// A word for machines.
    pub reason: Reason,
    /// What is wrong, for people.
    pub message: String,
    /// What to do about it, for people.
    pub action: String,
    /// Whether the same operation may be decided otherwise when it is sent again.
    pub retryable: bool,
}

words! {
    /// Why an operation is not applied.
    #[non_exhaustive]
    pub enum Reason {
        /// A write of the old form in an epoch that is closed to them.
        OldWrite = "old-write",
        /// A value that the kind cannot have.
        Malformed = "malformed",
        /// A field that is unknown here and not marked.
        UnknownField = "unknown-field",
        /// A kind that does not exist at that version.
        UnknownKind = "unknown-kind",
        /// An epoch that is of something else.
        WrongEpoch = "wrong-epoch",
        /// Another operation has that id.
        OpIdReused = "op-id-reused",
        /// An operation that it needs was rejected.
        NeededRejected = "needed-rejected",
        /// The buffer has no room: not decided, to be sent again.
        BufferFull = "buffer-full",
        /// An operator gave it up.
        Dropped = "dropped",
    }
}

impl Decision {
    pub(super) fn reject(
        reason: Reason,
        message: impl Into<String>,
        action: impl Into<String>,
    ) -> Self {
        let (message, action) = (message.into(), action.into());
        Self::Reject(Rejection { reason, message, action, retryable: reason == Reason::BufferFull })
    }

    pub(super) fn wait_for(missing: Missing) -> Self {
        Self::Buffer { missing: vec![missing] }
    }

    /// Whether it is to apply or to translate the operation.
    pub(super) fn admits(&self) -> bool {
        matches!(self, Self::Apply { .. } | Self::Translate { .. })
    }

    /// Whether the operation waits for something of which nobody knows if it ever comes.
    pub(super) fn waits_for_unknown(&self) -> bool {
        let is_unknown = |missing: &Missing| {
            matches!(missing, Missing::Schema { .. } | Missing::Field { .. } | Missing::Epoch(_))
        };
        matches!(self, Self::Buffer { missing } if missing.iter().any(is_unknown))
    }

    /// The JSON object, without line and id.
    pub fn to_json(&self) -> Value {
        json!(self)
    }
}
