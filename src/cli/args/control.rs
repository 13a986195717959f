//! The commands that begin, steer and end a migration.

use clap::{ArgGroup, Command, arg, value_parser};

use super::EXIT_CODES;
use super::pace::{limits, tuning, wal_bytes_max};
use super::sets::MODES_HELP;
use super::shared::{
    application_sqlite, db, disk_reserve, linked, one, several, temp_dir, user_triggers,
};
use super::shrink::{pack_flag, shrink_flag};
use super::sql::{deny, derive, left, online_indexes, sql_files, way_back, ways};
use crate::cli::functions;
use crate::cli::history::tool_arg;

pub(super) fn begin() -> Vec<Command> {
    vec![
        Command::new("init")
            .about("Generate a TOML migration for a derived column, an index or a set")
            .args([
                arg!(target: ["TABLE.COLUMN"]
                    "An existing or new column; omit it to list the tables"),
                db(),
                arg!(--kind <KIND> "What to do with the column")
                    .value_parser(["column", "set", "index"])
                    .default_value("column"),
            ]),
        Command::new("plan")
            .about("Preview a migration and estimate its cost; writes nothing")
            .args(several())
            .arg(tool_arg())
            .args([
                arg!(--replicas <N> "Estimate the cost for this many replicas")
                    .value_parser(value_parser!(u64).range(1..))
                    .default_value("1"),
                derive(),
                arg!(--crsqlite <PATH> "The cr-sqlite extension, which then judges the file's tables"),
                super::shared::agent(),
                online_indexes(),
                arg!(--exact "Count all rows instead of sampling them"),
                temp_dir(),
                disk_reserve(),
                user_triggers(),
            ])
            .args(sql_files())
            .args(ways())
            .arg(deny())
            .arg(wal_bytes_max().help_heading("SQL files"))
            .args(functions::args())
            .args(application_sqlite())
            .after_help(PLAN_HELP),
        crate::cli::flag_groups::group_by_task(run()),
        Command::new("status")
            .about("Show the progress and speed of migrations, and why they are paused")
            .args([
                arg!(migration: [MIGRATION] ... "Only these migrations: files, a folder, or one id"),
                arg!(--db <FILE> "The database file"),
                tool_arg(),
                arg!(--watch "Refresh every second until nothing is running").conflicts_with("url"),
                arg!(--url <URL> "The server that `ensure` migrates")
                    .requires("migration"),
            ])
            .group(ArgGroup::new("place").required(true).args(["db", "url"])),
    ]
}

/// What `run -h` shows; `--help` has the rest.
const FIRST_FLAGS: &str = "migration db close atomic together prepare prove reversible no-undo \
                           max-lock shrink derive crsqlite";

pub(super) fn run() -> Command {
    let [migration, db] = several();
    let looking_on = [
        arg!(--listen <ADDRESS>
            "Serve a status page and Prometheus /metrics, for example at 127.0.0.1:9187"),
        arg!(--"on-event" <PROGRAM>
            "Start this program at each phase change, with one line of JSON on its standard input"),
    ];
    let many = [
        arg!(--first <"N|N%">
            "Migrate this many first, such as 100 or 1%, and the rest only if all succeed"),
        arg!(--"max-failures" <"N|N%"> "Start no further database once more than this many have \
         failed"),
        arg!(--recheck "Also verify databases that are already done and unchanged"),
    ];
    Command::new("run")
        .about("Run a migration and verify every row; repeat the command to resume")
        .args([
            // A node hears from the cluster which migrations there are.
            migration.required(false).required_unless_present("node").conflicts_with("node"),
            db,
            arg!(--follow "Keep processing the rows that the application changes, until stopped")
                .conflicts_with("close"),
            arg!(--node <NAME>
                "Run as this node of a cluster, and carry out `dotfill fleet` commands")
            .requires("follow")
            .conflicts_with_all(["deltas", "retry"]),
            arg!(--"dry-run" "Show what would happen, as `plan` does; writes nothing")
                .conflicts_with("node"),
            arg!(--close "Close the migration once it is verified"),
            arg!(--deltas <"DIR|-">
                "Also export the values to a folder for `apply`; - for standard output"),
            derive(),
            online_indexes(),
            shrink_flag().conflicts_with_all(["follow", "prepare"]),
            pack_flag(),
            arg!(--retry "Retry a migration that has failed permanently"),
        ])
        .args(ways())
        .args(sql_files())
        .arg(left().help_heading("SQL files"))
        .args(crate::cli::history::run_args())
        .args(functions::args())
        .args(application_sqlite())
        .args(looking_on.map(|arg| arg.help_heading("Monitoring")))
        .args(many.map(|arg| arg.help_heading("Several databases")))
        .args(tuning())
        .mut_args(|arg| {
            let is_first = FIRST_FLAGS.split(' ').any(|name| arg.get_id() == name);
            arg.hide_short_help(!is_first)
        })
        .after_help("Example: dotfill run changes.sql --db app.db")
        .after_long_help(format!("{RUN_HELP}\n\n{EXIT_CODES}"))
}

pub(super) fn steer() -> Vec<Command> {
    vec![
        Command::new("stop")
            .about("Stop a running migration, from any shell; `run` continues it")
            .args(several()),
        Command::new("pause")
            .about("Pause a migration until `resume`, even across restarts")
            .args(several()),
        Command::new("resume").about("Resume a paused migration").args(several()),
        Command::new("tune")
            .about("Change the limits of a migration while it runs; without flags, show them")
            .args(several())
            .args(limits())
            .arg(arg!(--reset "Remove all limits set by `tune`, and any pause")),
        Command::new("wait")
            .about("Wait until a migration is verified, without running it")
            .args(several())
            .arg(tool_arg())
            .arg(arg!(--timeout <TIME> "Give up after this long, such as 90s, 10m or 2h")),
    ]
}

pub(super) fn end() -> Vec<Command> {
    vec![
        Command::new("close")
            .about("Finish a migration permanently; it cannot be rolled back afterwards")
            .args(several())
            .arg(tool_arg())
            .args([shrink_flag(), pack_flag()])
            .arg(arg!(--anyway "Close derived columns although a replica is known to be behind"))
            .args(functions::args())
            .args(tuning()),
        Command::new("rollback")
            .about("Undo a migration, keeping the application's own writes")
            .args(several())
            .arg(tool_arg())
            .arg(
                arg!(--to <MODE> "Only return a set to this mode, if that loses no data")
                    .hide_possible_values(true),
            )
            .arg(super::sets::keep_guards().requires("to"))
            .arg(left())
            // Under the id that `run` uses, it would also apply to the files of `--down`.
            .arg(arg!(one_group: --together "Refuse to undo several files unless they have run as one group"))
            .args(way_back())
            .args(functions::args())
            .args(tuning())
            .after_help(MODES_HELP),
        Command::new("forget")
            .about("Remove dotfill's bookkeeping for a finished migration; the data stays")
            .args(several())
            .arg(tool_arg())
            .arg(arg!(--crsqlite <PATH> "The extension of cr-sqlite 0.16, to withdraw a claim on a file"))
            .arg(super::shared::agent())
            .arg(linked()),
        Command::new("doctor")
            .about("Diagnose a database and suggest the next command; writes nothing")
            .arg(db()),
        Command::new("report").about("Print a report on a migration as one HTML page").args(one()),
    ]
}

/// The migration file of the examples.
macro_rules! example {
    ($rest:literal) => {
        concat!(
            "\
Example: give every customer a full name. This is full-name.sql:

  ALTER TABLE customers ADD COLUMN full_name TEXT;
  UPDATE customers SET full_name = first_name || ' ' || last_name;

",
            $rest
        )
    };
}

const PLAN_HELP: &str = example!(
    "  $ dotfill plan full-name.sql --db shop.db
    sample  row (1): full_name NULL -> 'Ada Lovelace'
  .."
);

const RUN_HELP: &str = example!(
    "  $ dotfill run full-name.sql --db shop.db
  full-name: done and verified
  ..
  $ sqlite3 shop.db \"SELECT full_name FROM customers WHERE id = 1\"
  Ada Lovelace

To correct a file that has run: `dotfill rollback` it, edit it, and run it again."
);
