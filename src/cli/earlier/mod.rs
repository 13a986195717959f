//! Command lines and JSON of release 2026-11.
//!
//! Its flags and JSON keys always work, hidden from help. Where it contradicts later releases, the
//! later answer is the default, and `DOTFILL_COMPAT=2026-11` selects the earlier one.

pub mod adapters;
pub mod json;
mod keys;
mod tree;

use std::path::PathBuf;
use std::sync::OnceLock;

use clap::{Arg, ArgAction, Command, value_parser};
use serde_json::{Value, json};

use crate::cli::outcome::Outcome;
use crate::cli::progress::Show;
use crate::cli::{Context, Failure};
use crate::compat::Release;
use crate::job::earlier::options::EarlierOptions;
use crate::job::error::RunError;

impl Context {
    /// The earlier name of [`Self::with_progress`].
    pub fn watch<T, E: Into<Failure>>(
        &self,
        work: impl FnOnce(&Show) -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.with_progress(work)
    }
}

const JOBS: &[&str] = &["run", "close", "advance", "rollback", "apply"];

/// Hidden flags: the commands that have one, its name, and whether it takes a path.
const FLAGS: [(&[&str], &str, bool); 6] = [
    (JOBS, "pause-file", true),
    (JOBS, "limits", true),
    // It was hidden, for benchmarks. It lifts nothing any more.
    (JOBS, "lift-limits", false),
    (&["wait"], "recheck", false),
    (&["digest"], "keys", false),
    (&["export"], "keys-of", true),
];

/// The command that this process runs.
static VERB: OnceLock<String> = OnceLock::new();

/// Whether the answers of 2026-11 were asked for.
fn is_selected() -> bool {
    Release::First.is_selected()
}

/// Adds the hidden flags of a command. Manual pages and completions are made without them.
pub fn with_flags(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let flags = FLAGS.iter().filter(|(verbs, ..)| verbs.contains(&name.as_str()));
    command.args(flags.map(|&(_, name, takes_path)| {
        let flag = Arg::new(name).long(name).hide(true);
        if takes_path {
            flag.value_name("FILE").value_parser(value_parser!(PathBuf))
        } else {
            flag.action(ArgAction::SetTrue)
        }
    }))
}

/// Remembers the command, and refuses an unknown release in the environment.
pub fn begin(verb: &str) -> Result<(), Failure> {
    VERB.get_or_init(|| verb.to_owned());
    Release::selected().map(drop).map_err(Failure::refused)
}

/// Does what hidden flags ask for before a command; returns its outcome if that was all of it.
pub fn before(context: &Context) -> Result<Option<Outcome>, Failure> {
    let is_only_database =
        || context.cli.args.get_many::<PathBuf>("db").is_some_and(|dbs| dbs.eq([&context.db]));
    // For many databases `--recheck` has a meaning of its own.
    let recheck = context.get("recheck") == Some(true) && is_only_database();
    let (limits, pause_file) = (context.get("limits"), context.get("pause-file"));
    EarlierOptions { limits, pause_file, recheck }.install().map_err(RunError::from)?;
    if let Some(path) = context.get::<PathBuf>("keys-of") {
        keys::check(&path, context)?;
    }
    (context.get("keys") == Some(true)).then(|| keys::print(context)).transpose()
}

/// The outcome and the JSON keys of a replica that `--nodes-percent` has not reached.
pub fn outside_ramp(verb: &str) -> (Outcome, Value) {
    if is_selected() && matches!(verb, "run" | "apply") {
        (Outcome::Done, json!({ "skipped": true }))
    } else {
        (Outcome::Stopped, json!({}))
    }
}
