//! The commands for replicas and fleets.

use clap::{Command, arg, value_parser};

use super::pace::{limits, tuning};
use super::sets::{MODES_HELP, keep_guards, named_objects, readiness};
use super::shared::{agent, application_sqlite, db, disk_reserve, one, several, temp_dir, threads};
use super::sql::left;
use crate::cli::history::tool_arg;

pub(super) fn replicas() -> Vec<Command> {
    vec![
        Command::new("verify")
            .about("Verify a migration again, and optionally compare with another replica")
            .args(several())
            .arg(tool_arg())
            .args([
                threads(),
                temp_dir(),
                left(),
                arg!(--integrity "Look up every row in each index, instead of counting the entries"),
                arg!(--against <"FILE|DIGEST">
                    "Compare with another replica: its database file, or its `digest` output"),
                arg!(--diff <FILE>
                    "Write the keys of all rows that differ into this file, one JSON object per \
                     line")
                .requires("against"),
            ]),
        Command::new("digest")
            .about("Print a summary of the rows, for `verify --against` on another replica")
            .args(one())
            .arg(threads()),
        Command::new("schema")
            .about("Print the SQL that a cluster's schema files need before a migration runs")
            .args(one()),
        Command::new("publish")
            .about("Send the derived values of a closed migration to all replicas, once")
            .args(one())
            .arg(arg!(--anyway "Publish although a replica is behind, or late rows lack a value"))
            .args(tuning()),
        Command::new("export")
            .about("Export derived values for replicas that join late or cannot derive them")
            .args(one())
            .args([
                arg!(--deltas <"DIR|-">
                    "A new folder, or one with an unfinished export; - for standard output")
                .required_unless_present("snapshot"),
                arg!(--snapshot <"FILE|-">
                    "Instead write each set's current elements as JSON lines; - for standard \
                     output")
                .conflicts_with_all(["deltas", "only"]),
                arg!(--only <DIFF> "Only the rows that this file names; `verify --diff` writes it"),
                threads(),
                temp_dir(),
                disk_reserve(),
            ]),
        Command::new("apply")
            .about("Apply the values from `export` or `run --deltas`; repeat the command to resume")
            .args([
                arg!(from: <"DIR|-">
                    "The folder that `export` or `run --deltas` wrote; - for standard input"),
                db(),
                arg!(--follow "Keep applying new files in the folder, until stopped"),
            ])
            .args(application_sqlite())
            .args(tuning()),
        Command::new("inspect")
            .about("Show the content of exported files, and check that they are complete")
            .args([
                arg!(path: <"DIR|FILE">
                    "The folder that `export` or `run --deltas` wrote, or one of its files"),
                arg!(--rows <N> "Show the first rows of each change").default_value("0"),
            ]),
    ]
}

pub(super) fn fleet() -> Command {
    // An order for a migration, and how it reaches the cluster.
    let order = |name: &'static str, about: &'static str| {
        Command::new(name).about(about).args(one()).args([
            agent(),
            arg!(--crsqlite <PATH> "Without an agent: the cr-sqlite extension"),
            arg!(--"no-wait" "Return without waiting for the nodes"),
        ])
    };
    let start = order("start", "Start a migration on these nodes, or add nodes to it")
        .arg(arg!(--derive "Implied for a SQL file"))
        .arg(
            arg!(--nodes <NAMES> ...
            "The nodes, by the names that `run --node` gives them: edge-1,edge-2")
            .value_delimiter(',')
            .required(true),
        );
    let mode = order(
        "mode",
        "Advance a set to a mode, one step at a time as its preconditions \
     are met",
    )
    .args([
        arg!(to: <MODE> "The mode").hide_possible_values(true),
        arg!(--percent <PERCENT>
                "Refuse old writes for this share of the objects first (read-new-write-new only)")
        .value_parser(value_parser!(u8).range(1..=100)),
        named_objects(),
        keep_guards(),
        arg!(--"oldest-client" <VERSION>
                "The oldest client that is in use anywhere, such as 4.8.0"),
        arg!(--export <FILE>
                "For compact-old: each node appends the removed data to this local file"),
    ])
    .args(readiness());
    let tune = order("tune", "Change the limits on every node")
        .args(limits())
        .arg(arg!(--reset "Remove all limits, and any pause"));
    let drop = order("drop", "Stop waiting for a node that is permanently gone");
    Command::new("fleet")
        .about("Control a migration on every node of a cluster, from any one of them")
        .after_help(MODES_HELP)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([
            start,
            Command::new("status")
                .about("Show each node's progress, and what it is waiting for")
                .args(one()),
            mode,
            order("pause", "Pause the migration on every node until `fleet resume`"),
            order("resume", "Resume the migration on every node"),
            tune,
            order("close", "Finish the migration permanently on every node")
                .arg(arg!(--anyway "Close although the cluster has nodes that have not run it")),
            order("publish", "Send the derived values of a closed migration from this node, once")
                .args(limits()),
            order("remove", "Roll the migration back on every node"),
            drop.arg(arg!(node: <NODE> "The node")),
        ])
}
