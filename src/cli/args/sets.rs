//! The commands for sets: modes, admission and quarantine.

use clap::{Arg, Command, arg, value_parser};

use super::pace::tuning;
use super::shared::{db, linked, one};

/// What is said of the time after the old form.
pub(super) fn readiness() -> [Arg; 5] {
    [
        arg!(--"writers-on-new-form" "For compaction: every active writer writes the new form"),
        arg!(--"old-clients-blocked" "For compaction: old clients are blocked, or forced to resync"),
        arg!(--"repair-tools-moved" "For compaction: repair tools no longer use the old form"),
        arg!(--"snapshots-moved" "For compaction: snapshots and backups hold the new form"),
        arg!(--"dashboards-moved" "For compaction: dashboards no longer read the old form"),
    ]
}

pub(super) fn named_objects() -> Arg {
    arg!(--object <KEY> ...
        "Refuse old writes for this object first (read-new-write-new only); can be repeated")
    .allow_negative_numbers(true)
}

pub(super) fn keep_guards() -> Arg {
    arg!(--"keep-guards" "End a set's partial rollout; objects whose forms differ stay guarded")
}

fn object() -> Command {
    Command::new("object")
        .about("Show an object's epoch, minimum client, both forms and quarantined writes")
        .args(one())
        .args([
            arg!(key: [KEY]
                "Its key: a value, or a JSON array. Without it, list the objects of a partial rollout")
            .allow_negative_numbers(true),
            arg!(--limit <N> "Maximum number of objects or quarantined writes to show")
                .value_parser(value_parser!(u32))
                .default_value("100"),
        ])
}

pub(super) fn sets() -> Vec<Command> {
    let fleet = || {
        arg!(--fleet <DIR>
            "The fleet's folder: fleet.toml lists the replicas, and `ack` writes its files there")
    };
    vec![
        Command::new("advance")
            .about("Advance a set to its next mode, if all preconditions are met")
            .args(one())
            .args([
                arg!(--to <MODE> "The next mode").required(true).hide_possible_values(true),
                fleet().conflicts_with("alone"),
                arg!(--alone "There is no other replica"),
                arg!(--percent <PERCENT>
                    "Refuse old writes for this share of the objects first (read-new-write-new \
                     only)")
                .value_parser(value_parser!(u8).range(1..=100)),
                named_objects(),
                arg!(--export <FILE>
                    "First append the removed data to this file, one JSON object per line")
                .conflicts_with("no-export"),
                arg!(--"no-export" "Remove the old form without keeping it"),
            ])
            .args(tuning())
            .after_help(MODES_HELP),
        Command::new("ack")
            .about("Record this replica's state for the others; `advance` requires it")
            .args(one())
            .args([
                fleet().required(true),
                arg!(--replica <ID> "This replica's id in fleet.toml; by default cr-sqlite's \
                 site id"),
                arg!(--"oldest-client" <VERSION> "The oldest client seen here, such as 4.8.0"),
            ])
            .args(readiness()),
        object(),
        quarantine(),
        Command::new("admit")
            .about("Decide replicated operations: apply, translate, buffer or reject")
            .args([
                db(),
                arg!(--ops <"FILE|-"> "The operations, one JSON object per line; - for standard \
                 input")
                .required(true),
                arg!(--"by-object" "Treat the objects of a --percent share as being in the new epoch"),
                linked(),
            ])
            .after_help(ADMIT_HELP),
    ]
}

fn quarantine() -> Command {
    let list = |name: &'static str, about: &'static str| {
        Command::new(name).about(about).args([
            arg!(migration: [MIGRATION] "Only this migration: its file, or its id"),
            db(),
            arg!(--all "Include replayed and dropped entries"),
            arg!(--limit <N> "Maximum number of entries that `list` shows")
                .value_parser(value_parser!(u32))
                .default_value("100"),
        ])
    };
    let rows = || {
        arg!(ids: [ROW] ... "The numbers of the rows, as `quarantine list` shows them")
            .value_parser(value_parser!(i64))
            .conflicts_with("all")
    };
    let all = || arg!(--all "All waiting entries");
    let of = || {
        let migration = arg!(--migration <MIGRATION>
            "With --all, only this migration: its file, or its id");
        [migration.requires("all"), db(), linked()]
    };
    Command::new("quarantine")
        .about("List, replay, export or drop quarantined writes and operations")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([
            list("list", "Show the waiting entries, why they were refused, and what to do"),
            Command::new("replay")
                .about("Accept entries; writes of the old form are translated")
                .args([rows().required_unless_present("all"), all()])
                .args(of()),
            list("export", "Print all waiting entries as JSON lines"),
            Command::new("drop")
                .about("Discard entries")
                .args([
                    rows()
                        .required_unless_present_any(["all", "buffered"])
                        .conflicts_with("buffered"),
                    all(),
                    arg!(--buffered "Instead, the operations that `admit` has buffered")
                        .conflicts_with("all"),
                ])
                .args(of()),
        ])
}

/// What the modes mean: after the flags, or each of them would take three lines.
pub(super) const MODES_HELP: &str = "\
The modes of a set, in their order:
  read-old-write-old   applications use only the old form
  read-new-write-old   applications read the new form
  read-new-write-both  applications write both forms
  read-new-write-new   writes of the old form are refused
  compact-old          the old form is removed";

const ADMIT_HELP: &str = "\
An operation: {\"op_id\": \"c7-42\", \"object\": {\"table\": \"projects\", \"key\": [\"P7\"]},
  \"kind\": \"tags.add\", \"schema_version\": 1, \"effect\": {\"element\": \"urgent\"}}

The kinds of a set `tags`: version 1 (before its migration) tags.add {element} and tags.set
{elements}; version 2 tags.add {element, dot} and tags.remove {dots}. Further members: epoch, needs,
optional, semantic. The migrations are those that the database knows.

Decisions are remembered: feeding the same operations again gives the same decisions. An invalid
line is answered with its number and an error, and later lines are still decided. If the first line
is invalid, nothing is written.

Exit codes: 0 all decided; 1 some lines are invalid, or a failure; 2 nothing was written;
4 interrupted, or the buffer was full: feed the same operations again.";
