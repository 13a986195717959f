//! One part of a larger command: one database of many, or one migration of a folder. The part runs
//! as the ordinary command would, and its result is captured instead of printed.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Value};

use super::Failure;
use super::folder::Sequence;
use super::left_file::LeftFile;
use super::outcome::{Ending, Outcome};
use super::sources::Sources;
use super::visit::Visit;
use crate::job::error::Stop;
use crate::migration::tools::ForeignKeys;
use crate::migration::{HistoryRow, Migration};

/// How a part differs from the command line.
#[derive(Clone)]
pub(super) struct Part {
    /// The migrations, if the command is about several.
    pub sequence: Option<Arc<Sequence>>,
    pub sources: Arc<Sources>,
    /// The file of `--left`, if the command has several parts. The first of them begins it.
    pub left: Option<Arc<Mutex<Option<LeftFile>>>>,
    /// Replaces the migration argument.
    pub name: Option<String>,
    /// What its folder says about that migration.
    pub in_folder: Option<InFolder>,
    /// Replaces that migration by a group.
    pub group: Option<Arc<Migration>>,
    /// Whether its group was given up, because a later member has failed.
    pub precedes_failed_file: bool,
    /// Whether the database is known to have no Corrosion agent.
    pub lacks_agent: bool,
    /// Whether the database is one of many: then only the summary of all is shown.
    pub is_one_of_many: bool,
    /// The most threads that a job on such a database gets.
    pub threads: usize,
    /// Set if such a database is small.
    pub visit: Option<Arc<Visit>>,
    /// The positions of the migrations that a rollback undoes in all databases, if it goes back one step.
    pub rollback_step: Option<Arc<[usize]>>,
    /// Replaces `--follow`.
    pub follow: Option<bool>,
    /// Limits that override the flags.
    pub limits: Map<String, Value>,
    /// Receives the requests to a command that shrinks many databases.
    pub shrinks_all: Option<Arc<super::files::control::Announced>>,
    /// When the whole command started; `--timeout` counts from here.
    pub began: Instant,
    /// The database that `plan --create` has named, if an empty one stands in for it.
    pub uncreated: Option<std::path::PathBuf>,
    /// Receives the result.
    pub answer: Option<Arc<Mutex<Option<Answer>>>>,
}

impl Part {
    /// The whole command.
    pub fn whole() -> Self {
        Self {
            sequence: None,
            uncreated: None,
            sources: Arc::default(),
            left: None,
            name: None,
            in_folder: None,
            group: None,
            precedes_failed_file: false,
            lacks_agent: false,
            is_one_of_many: false,
            threads: 1,
            visit: None,
            rollback_step: None,
            follow: None,
            limits: Map::new(),
            shrinks_all: None,
            began: Instant::now(),
            answer: None,
        }
    }
}

/// What a folder, and the tool that it belongs to, say about one of its files.
#[derive(Clone)]
pub(super) struct InFolder {
    pub sequence: Option<Arc<Sequence>>,
    pub history: Option<HistoryRow>,
    pub foreign_keys: Option<bool>,
    pub foreign_keys_doubt: Option<ForeignKeys>,
    pub ignored_key_pragmas: Arc<[String]>,
    pub double_quoted_text: bool,
    /// The ids of all its files.
    pub ids: Arc<[String]>,
    /// A digest of all its files.
    pub digest: String,
    /// For a group: the history rows of its members, and whether one has begun with `--reversible`.
    pub member_history: std::collections::BTreeMap<String, HistoryRow>,
    pub is_reversible: bool,
}

/// The result of a part.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub outcome: Outcome,
    /// Why it did not succeed.
    pub reason: Option<String>,
    /// The same as a value, if a job of this process has stopped.
    pub stop: Option<Stop>,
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
            stop: None,
            json: ending.json(about).unwrap_or_default(),
            failure: None,
        }
    }

    pub fn failed(failure: Failure) -> Self {
        let answer = Self::new(&failure.ending(), &failure.details);
        Self { failure: Some(failure), ..answer }
    }

    /// The index of the member of `group` in which the command has failed.
    pub fn failed_member(&self, group: &Migration) -> Option<usize> {
        group.roster()?.member_at(&group.with_member_lines(self.failure.as_ref()?.place.as_ref()?))
    }

    /// The JSON object, parsed.
    pub fn value(&self) -> Value {
        // Unlike `from_str`, this is compiled in the optimised crate.
        self.json.parse().unwrap_or_default()
    }
}
