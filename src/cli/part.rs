//! One part of a larger command: one database of many, or one migration of a folder. The part runs
//! as the ordinary command would, and its result is captured instead of printed.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Value};

use super::outcome::{Ending, Outcome};
use super::sequence::Sequence;
use super::{Context, Failure};

/// How a part differs from the command line.
#[derive(Clone)]
pub(super) struct Part {
    /// The migrations, if the command is about several.
    pub sequence: Option<Arc<Sequence>>,
    /// Replaces the migration argument.
    pub name: Option<String>,
    /// What its folder says about that migration.
    pub in_folder: Option<super::history::InFolder>,
    /// Replaces that migration by a group.
    pub group: Option<Arc<crate::migration::Migration>>,
    /// Whether its group was given up, because a later member has failed.
    pub precedes_failed_file: bool,
    /// Whether the database is one of many: then only the summary of all is shown.
    pub is_one_of_many: bool,
    /// Replaces `--follow`.
    pub follow: Option<bool>,
    /// Limits that override the flags.
    pub limits: Map<String, Value>,
    /// Receives the requests to a command that shrinks many databases.
    pub shrinks_all: Option<Arc<super::files::control::Announced>>,
    /// When the whole command started; `--timeout` counts from here.
    pub began: Instant,
    /// Receives the result.
    pub answer: Option<Arc<Mutex<Option<Answer>>>>,
}

impl Part {
    /// The whole command.
    pub fn whole() -> Self {
        Self {
            sequence: None,
            name: None,
            in_folder: None,
            group: None,
            precedes_failed_file: false,
            is_one_of_many: false,
            follow: None,
            limits: Map::new(),
            shrinks_all: None,
            began: Instant::now(),
            answer: None,
        }
    }
}

/// The result of a part.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub outcome: Outcome,
    /// Why it did not succeed.
    pub reason: Option<String>,
    /// The object that `--json` prints.
    pub json: String,
    /// The error, if the command ended with one; it has not been shown yet.
    pub failure: Option<Failure>,
}

impl Answer {
    pub fn new(ending: &Ending<'_>, about: &impl Serialize) -> Self {
        Self {
            outcome: ending.outcome,
            reason: ending.reason.filter(|_| ending.outcome != Outcome::Done).map(str::to_owned),
            json: ending.json(about).unwrap_or_default(),
            failure: None,
        }
    }

    pub fn failed(failure: Failure) -> Self {
        let answer = Self::new(&failure.ending(), &failure.details);
        Self { failure: Some(failure), ..answer }
    }

    /// The JSON object, parsed.
    pub fn value(&self) -> Value {
        serde_json::from_str(&self.json).unwrap_or_default()
    }
}

impl Context {
    /// Has the failure of a group name the files and lines of its members.
    pub(super) fn with_member_lines(&self, failure: Failure) -> Failure {
        let Some(group) = &self.part.group else { return failure };
        Failure { message: group.with_member_lines(&failure.message), ..failure }
    }

    /// Runs `command` and returns its result; `None` if it reported none.
    pub(super) fn capture<T>(
        &self,
        command: impl FnOnce(&Self) -> Result<T, Failure>,
    ) -> Option<Answer> {
        let (mut context, answer) = (self.clone(), Arc::default());
        context.part.answer = Some(Arc::clone(&answer));
        match super::failure::caught(|| command(&context)) {
            Ok(_) => answer.lock().take(),
            Err(mut failure) => {
                failure.message = self.advice().filled_in(&failure.message);
                Some(Answer::failed(self.with_member_lines(failure)))
            }
        }
    }
}
