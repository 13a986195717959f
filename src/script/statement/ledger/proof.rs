//! What a database keeps of the proof of a cut-over: the member `proof` of [`super::cutover::State`].

use serde::{Deserialize, Serialize};

words! {
    /// What a proof has shown.
    #[derive(Default)]
    pub(crate) enum Outcome {
        Passed = "passed",
        Failed = "failed",
        Undecided = "undecided",
        #[default]
        Skipped = "skipped",
        NotNeeded = "not needed",
    }
}

/// The reason of a proof that the user has turned off.
pub(crate) const NO_PROOF: &str = "--no-proof asks for that";

/// The last proof that has ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub outcome: Outcome,
    /// A clause that follows "because".
    pub reason: String,
    /// The columns that were not compared, as `table.column`.
    pub left_out: Vec<String>,
    pub seconds: f64,
    /// The size of its scratch database, about.
    pub scratch_bytes: u64,
    /// Whether it has passed in parts; or why it ran whole, which earlier releases did not record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_parts: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why_whole: Option<String>,
    /// If parts have made the copies, the source rows on which it has run the file again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows_repeated: Option<u64>,
    /// Whether it is the result of `--prepare`, on which the run that switches may rely.
    pub is_prepared: bool,
    /// The value of `--bytes-written-max` that it has exceeded, if it has.
    pub exceeded_budget: Option<u64>,
    /// How many rows had caught up at its snapshot; and, once the file has switched, how many have caught up since.
    pub rows_before: u64,
    pub rows_after: Option<u64>,
}

impl Record {
    pub fn new(outcome: Outcome, reason: impl Into<String>) -> Self {
        Self { outcome, reason: reason.into(), ..Self::default() }
    }
}
