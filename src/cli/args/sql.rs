//! The flags that only SQL files have.

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, arg};

pub(super) fn online_indexes() -> Arg {
    arg!(--"online-indexes" "Build each index in batches, even if its lock would be within --max-lock")
}

pub(super) fn derive() -> Arg {
    arg!(--derive "Fill a SQL file's columns on each replica, without change records")
        .conflicts_with_all(["atomic", "prepare", "reversible", "in-place", "no-undo"])
}

pub(super) fn left() -> Arg {
    arg!(--left <FILE> "List the rows that a SQL file has left alone, or that fail its proof, in this file as JSON lines")
}

/// How a SQL file is read, and which way it runs.
pub(super) fn ways() -> [Arg; 11] {
    [
        arg!(--atomic "Make the file take effect at one moment, even if it could run in place"),
        arg!(--together "Make all pending files take effect at one moment, or none").conflicts_with("in-place"),
        arg!(--prepare "Do everything but the switch, and exit with 4; the next `run` switches"),
        arg!(--"no-proof" "Switch without comparing the copies with the file in one go"),
        arg!(--"no-pages" "Write copies and indexes row by row, not as finished pages"),
        arg!(--prove "Switch only if the proof passes; after --prepare, repeat the proof").conflicts_with("no-proof"),
        arg!(--reversible "Keep the former tables and a log of writes until `close`, so that `rollback` also undoes drops"),
        arg!(--"in-place" "Run statement by statement; the application sees each batch")
            .conflicts_with_all(["atomic", "prepare"]),
        arg!(--"max-lock" <TIME> "Maximum time that a statement or a file blocks other writers (100ms)"),
        arg!(--"foreign-keys" <"on|off"> "The setting with which a file begins (on)")
            .value_parser(["on", "off"])
            .hide_possible_values(true),
        arg!(--"double-quoted-text" "Read \"word\" as a text if no column has that name"),
    ]
    .map(|arg| arg.help_heading("SQL files"))
}

/// How a reversible file is rolled back.
pub(super) fn way_back() -> [Arg; 5] {
    [
        arg!(--down [FILE] "SQL that translates later writes to the former schema; by default the tool's down migration"),
        arg!(--prepare "Do everything but the switch back, and exit with 4"),
        arg!(--"drop-anyway" "Go back although some writes have no old form; they are listed"),
        arg!(--"assume-foreign-keys" <"on|off"> "The application's setting, which decides whether cascades reach restored rows")
            .value_parser(["on", "off"])
            .hide_possible_values(true),
        arg!(--"max-lock" <TIME> "Maximum time that the rollback blocks other writers (100ms)"),
    ]
    .map(|arg| arg.help_heading("Files that have run with --reversible"))
}

pub(super) fn deny() -> Arg {
    let names = crate::script::Concern::ALL.map(crate::script::Concern::as_str);
    arg!(--deny <WARNINGS> "Exit with 6 if the file has one of these warnings: all, or names such as dropped-column")
        .value_parser(PossibleValuesParser::new(["all"].into_iter().chain(names)))
        .hide_possible_values(true)
        .value_delimiter(',')
        .action(ArgAction::Append)
        .help_heading("SQL files")
}

pub(super) fn sql_files() -> [Arg; 4] {
    [
        arg!(--"no-undo" "Keep no copy of old values; the file cannot be rolled back"),
        arg!(--"skip-errors" "Leave a row as it is if a statement fails for it, and continue"),
        arg!(--"run-again" "Run statements that have already run under another file name"),
        arg!(--"drop-anyway" "Drop a table or column although the application has written it since it was read"),
    ]
    .map(|arg| arg.help_heading("SQL files"))
}
