//! The flags for the history table of the application's own migration tool.

use clap::{Arg, arg};

use super::Context;
use crate::migration::HistoryRow;

const HEADING: &str = "Your migration tool";

/// The flags of `run`.
pub(super) fn run_args() -> impl Iterator<Item = Arg> {
    let args = [
        arg!(--record <SQL> "Run this in the transaction that completes the file, to record it"),
        arg!(--unrecord <SQL> "Run this in the transaction that completes a later rollback")
            .requires("record"),
        arg!(--"recorded-if" <SQL> "A query that returns a row while the file is recorded")
            .requires("record"),
    ];
    args.into_iter().map(|arg| arg.help_heading(HEADING))
}

/// The history row of the file that the command runs.
pub(super) fn row(context: &Context) -> Option<HistoryRow> {
    let (delete, exists) = (context.get("unrecord"), context.get("recorded-if"));
    Some(HistoryRow { insert: context.get("record")?, delete, exists })
}
