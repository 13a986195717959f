//! `shrink`, and the flags that ask for it after another command.

use clap::{Arg, Command, arg};

use super::pace::tuning;
use super::shared::db;

/// The flags of a job that also apply here.
const PACE_FLAGS: [&str; 9] = [
    "threads",
    "hold-ms",
    "bytes-per-second",
    "wal-bytes-max",
    "pause-when",
    "window",
    "bytes-written-max",
    "disk-reserve",
    "linked",
];

const HELP: &str = "\
Moves pages from the end of the file into free ones, in short transactions, and truncates it.
No row changes, and no second copy is needed. After a kill, repeat the command to continue.";

pub(super) fn command() -> Command {
    Command::new("shrink")
        .about("Return the free space of a live database to the file system")
        .arg(db())
        .arg(arg!(--pack "First merge partly empty pages, which returns about as much as VACUUM"))
        .arg(arg!(--"dry-run" "List the free and the packable bytes of each table; writes nothing"))
        .args(tuning().filter(|arg| PACE_FLAGS.contains(&arg.get_id().as_str())))
        .mut_arg("threads", |arg| arg.help("Databases to shrink at once; 0 chooses by the cores"))
        .after_help(HELP)
}

pub(super) fn shrink_flag() -> Arg {
    arg!(--shrink "Afterwards, return the file's free space to the file system")
}

pub(super) fn pack_flag() -> Arg {
    arg!(--pack "With --shrink, first merge partly empty pages, as VACUUM would").requires("shrink")
}
