//! The order and the headings of the flags in the help of `run`, `plan`, `rollback` and `adapter`.
//!
//! Other commands share most of these flags, but have few enough for the headings of their structs.

use clap::Command;
use clap::builder::{Resettable, StyledStr};

use super::text::PLAN_HELP;

/// What `run -h` shows; `--help` has the rest.
const FIRST_FLAGS: &str = "migration db reversible in-place prepare together repeat max-lock \
                           pause-readers shrink replicate crsqlite";

/// The same for `rollback -h`.
const FIRST_OF_ROLLBACK: &str =
    "migration db down prepare drop-anyway anyway left max-lock crsqlite";

/// What `plan --help` leaves out of the flags of `run`: they change little or nothing in a plan.
const HIDDEN_IN_PLAN: &str = "follow node close forget deltas shrink pack optimize-fts retry left \
    baseline record unrecord recorded-if listen on-event first max-failures recheck threads \
    hold-ms batch-rows-max records-per-transaction rows-per-second bytes-per-second pause-when \
    window pause-readers no-pause-readers stage bytes-written-max nodes-percent lease-seconds \
    no-wait linked";

/// Each task with its flags, the common tasks first.
const TASKS: [(&str, &str); 13] = [
    (
        "SQL files",
        "repeat atomic prepare in-place max-lock online-indexes foreign-keys \
         double-quoted-text user-triggers",
    ),
    ("The proof", "prove no-proof"),
    ("Keeping or discarding old values", "reversible no-undo drop-anyway"),
    ("After a failure", "skip-errors left retry run-again"),
    ("Your migration tool", "tool baseline create record unrecord recorded-if"),
    (
        "Your own functions, in .sql files",
        "functions function load-extension workers function-timeout function-batch",
    ),
    ("The application's SQLite", "sqlite-version ignore-sqlite-version"),
    (
        "Speed and pauses",
        "threads hold-ms batch-rows-max rows-per-second bytes-per-second pause-readers \
         no-pause-readers pause-when window stage no-pages",
    ),
    (
        "Disk",
        "shrink pack optimize-fts disk-reserve temp-dir wal-bytes-max bytes-written-max linked",
    ),
    ("Monitoring", "listen on-event"),
    ("Several processes", "no-wait lease-seconds"),
    ("Several databases", "first max-failures recheck"),
    (
        "Replicas",
        "derive replicate node deltas crsqlite agent records-per-transaction nodes-percent",
    ),
];

pub(super) fn arrange_for_run(run: Command) -> Command {
    group_by_task(show_in_short_help(run, FIRST_FLAGS))
}

pub(super) fn arrange_for_rollback(rollback: Command) -> Command {
    show_in_short_help(rollback, FIRST_OF_ROLLBACK)
}

fn show_in_short_help(command: Command, flags: &str) -> Command {
    command.mut_args(|arg| {
        let is_shown = flags.split(' ').any(|name| arg.get_id() == name);
        arg.hide_short_help(!is_shown)
    })
}

pub(super) fn arrange_for_plan(plan: Command) -> Command {
    let no_node = |_: &str| Err::<String, _>("a node has no plan; name a migration instead");
    group_by_task(plan)
        .mut_args(|arg| {
            let is_hidden = HIDDEN_IN_PLAN.split(' ').any(|name| arg.get_id() == name);
            match arg.get_id().as_str() {
                "migration" => {
                    arg.required_unless_present(Resettable::<clap::Id>::Reset).required(true)
                }
                "node" => arg.value_parser(no_node).hide(true),
                _ if is_hidden => arg.hide(true),
                _ => arg,
            }
        })
        .after_help(format!("Takes the other flags of `run` too.\n\n{PLAN_HELP}"))
        .after_long_help(Resettable::<StyledStr>::Reset)
}

fn group_by_task(mut run: Command) -> Command {
    let flags = TASKS.iter().flat_map(|(task, flags)| flags.split(' ').map(|flag| (*task, flag)));
    // `mut_arg` moves its argument to the end, and headings appear in the order of the arguments.
    for (place, (task, flag)) in flags.enumerate() {
        run = run.mut_arg(flag, |arg| arg.help_heading(task).display_order(place));
    }
    run
}

/// Hides the flags of `run` in the help of `adapter`, which needs no migration.
pub(super) fn hide_for_adapter(run: Command) -> Command {
    let help = "Takes the flags of `run` too. `dotfill guide protocol` specifies the protocol.";
    run.mut_args(|arg| match arg.get_id().as_str() {
        "db" => arg.help("The database"),
        "migration" => arg.required_unless_present(Resettable::<clap::Id>::Reset).hide(true),
        _ => arg.hide(true),
    })
    .after_help(help)
    .after_long_help(help)
}
