//! The flags for the history table of the application's own migration tool, and for a database that has none yet.

use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::sync::Arc;

use clap::{Arg, arg};

use super::{Context, Failure};
use crate::api::engine::SqlOptions;
use crate::db::DbError;
use crate::migration::HistoryRow;
use crate::migration::tools::TOOLS;

const HEADING: &str = "Your migration tool";

/// What a folder, and the tool that it belongs to, say about one of its files.
#[derive(Clone)]
pub(super) struct InFolder {
    pub history: Option<HistoryRow>,
    pub foreign_keys: Option<bool>,
    pub foreign_keys_doubt: Option<&'static str>,
    pub double_quoted_text: bool,
    /// The ids of all its files.
    pub ids: Arc<[String]>,
    /// A digest of all its files.
    pub digest: String,
    /// For a group: the history rows of its members, and whether one has begun with `--reversible`.
    pub member_history: std::collections::BTreeMap<String, HistoryRow>,
    pub is_reversible: bool,
}

/// The flag of the commands that depend on a folder's tool.
pub(super) fn tool_arg() -> Arg {
    let names = TOOLS.map(|tool| tool.name).into_iter().chain(["none"]);
    arg!(--tool <TOOL> "The tool that the folder belongs to, if it is not recognised")
        .value_parser(names.collect::<Vec<_>>())
}

/// The flags of `run`.
pub(super) fn run_args() -> impl Iterator<Item = Arg> {
    let args = [
        tool_arg(),
        arg!(--baseline [LAST] "Record the files up to LAST, or all, as applied; runs none"),
        arg!(--create "Create the database if it does not exist"),
        arg!(--record <SQL> "Run this in the transaction that completes the file, to record it"),
        arg!(--unrecord <SQL> "Run this in the transaction that completes a later rollback")
            .requires("record"),
        arg!(--"recorded-if" <SQL> "A query that returns a row while the file is recorded")
            .requires("record"),
    ];
    args.into_iter().map(|arg| arg.help_heading(HEADING))
}

/// Adds the history row and the tool's settings to the options of the file that the command runs. Flags come first.
pub(super) fn add_to(mut options: SqlOptions, context: &Context) -> SqlOptions {
    let (delete, exists) = (context.get("unrecord"), context.get("recorded-if"));
    options.history = context.get("record").map(|insert| HistoryRow { insert, delete, exists });
    if let Some(folder) = context.part.in_folder.clone() {
        options.history = folder.history;
        let is_assumed = options.foreign_keys.is_none() && folder.foreign_keys.is_some();
        options.foreign_keys_doubt = folder.foreign_keys_doubt.filter(|_| is_assumed);
        options.foreign_keys = options.foreign_keys.or(folder.foreign_keys);
        options.double_quoted_text |= folder.double_quoted_text;
        options.folder = Some(folder.ids);
        options.deploy = Some(folder.digest);
        options.member_history = folder.member_history;
        options.reversible |= folder.is_reversible;
    }
    if context.part.precedes_failed_file {
        options.precede_failed_file();
    }
    options
}

/// With `run --create`, creates a missing database as an empty file.
pub(super) fn create_database(context: &Context) -> Result<(), Failure> {
    if !context.flag("create") || context.cli.verb != "run" {
        return Ok(());
    }
    match OpenOptions::new().write(true).create_new(true).open(&context.db) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(DbError::io(&context.db, "create it")(error).into())
        }
        _ => Ok(()),
    }
}
