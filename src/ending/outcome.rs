//! How a command ends: the exit code, the word for it, and the keys that each JSON object begins with.
//! The only place that knows them.

use std::collections::HashMap;

use serde::Serialize;

use crate::api::engine;

/// How a command has ended. Its number is the exit code, its name in snake case the word in JSON.
/// The manual's table of exit codes is generated from the comments of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum Outcome {
    /// The command has finished. The result is verified, unless its first line says
    /// `done without a proof`.
    Done = 0,
    /// An error occurred, perhaps an internal one. Correct the cause, and repeat the command.
    Failed = 1,
    /// The usage or the input is invalid, and nothing was written.
    Refused = 2,
    /// Some rows do not hold the expected value, or the proof has failed.
    Diverged = 3,
    /// The migration is unfinished: interrupted, stopped, outside its limits, or prepared.
    /// `run` continues it.
    Stopped = 4,
    /// Another process is running the migration. `dotfill wait` waits for it.
    InProgress = 5,
    /// A precondition is not met. The message names it, and the remedy.
    Blocked = 6,
    /// A budget was exceeded. Raise it, and the same command continues.
    OverBudget = 7,
}

impl Outcome {
    /// A command whose parts end differently ends with the first of these that occurs.
    pub(crate) const WORST_FIRST: [Self; 7] = [
        Self::Diverged,
        Self::Failed,
        Self::Refused,
        Self::Blocked,
        Self::OverBudget,
        Self::InProgress,
        Self::Stopped,
    ];

    /// The exit code.
    pub const fn code(self) -> u8 {
        self as u8
    }
}

impl From<engine::Outcome> for Outcome {
    fn from(outcome: engine::Outcome) -> Self {
        match outcome {
            engine::Outcome::Complete => Self::Done,
            engine::Outcome::Interrupted => Self::Stopped,
            engine::Outcome::Budget => Self::OverBudget,
            engine::Outcome::Failed => Self::Failed,
        }
    }
}

/// What a command has come to: the first keys of its JSON object.
#[derive(Clone, Debug, Serialize)]
pub struct Ending<'a> {
    /// The migration; `None` for a command that is about none, or about several.
    pub id: Option<&'a str>,
    /// How it ended.
    pub outcome: Outcome,
    /// Why it is not done.
    pub reason: Option<&'a str>,
}

impl<'a> Ending<'a> {
    /// Of a command about the migration `id`.
    pub fn new(id: &'a str, outcome: impl Into<Outcome>, reason: Option<&'a str>) -> Self {
        Self { id: Some(id), outcome: outcome.into(), reason }
    }

    /// Done with the migration `id`.
    pub fn done(id: &'a str) -> Self {
        Self::new(id, Outcome::Done, None)
    }

    /// Of a command that is about no migration, or about several.
    pub const fn none(outcome: Outcome, reason: Option<&'a str>) -> Self {
        Self { id: None, outcome, reason }
    }

    /// The JSON object on one line: these keys, then those of `about`, which has to be a struct or a
    /// map without them.
    pub fn json(&self, about: &impl Serialize) -> serde_json::Result<String> {
        #[derive(Serialize)]
        struct Object<'o, T> {
            #[serde(flatten)]
            ending: &'o Ending<'o>,
            #[serde(flatten)]
            about: &'o T,
        }
        serde_json::to_string(&Object { ending: self, about })
    }
}

/// A list under its key, for [`Ending::json`].
pub fn list<'a, T>(key: &'a str, items: &'a [T]) -> HashMap<&'a str, &'a [T]> {
    HashMap::from([(key, items)])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_begins_with_the_same_three_keys() {
        let ending = Ending::new("m", Outcome::OverBudget, Some("why"));
        let text = ending.json(&json!({"rows": 3, "a": "b\nc"})).expect("JSON");
        assert_eq!(
            text,
            r#"{"id":"m","outcome":"over_budget","reason":"why","a":"b\nc","rows":3}"#
        );
        let text = Ending::none(Outcome::Done, None).json(&json!({})).expect("JSON");
        assert_eq!(text, r#"{"id":null,"outcome":"done","reason":null}"#);
    }
}
