//! The commands and their arguments, written as help shows them. Nothing is looked up here.

use std::ffi::OsString;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::builder::{OsStringValueParser, PossibleValuesParser, TypedValueParser, ValueParser};
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, arg, value_parser};
use clap_complete::Shell;

use super::{functions, time};
use crate::files::{self, Portion};
use crate::guide::PAGES;
use crate::migration::parse_bytes;
use crate::state::Mode;
use crate::throttle::Window;

/// A command line that was read.
#[derive(Clone, Debug)]
pub struct Cli {
    /// The command, such as `run` or `fleet start`.
    pub verb: String,
    /// Its arguments.
    pub args: Arc<ArgMatches>,
}

impl Cli {
    /// Reads the arguments of a process.
    pub fn read(args: impl IntoIterator<Item = OsString>) -> clap::error::Result<Self> {
        let args = repeat_db_flag(args);
        // Describing all commands takes longer than most of them need for a small file.
        let mut all = GROUPS.iter().flat_map(|(_, commands)| commands());
        let named = args.get(1).and_then(|verb| all.find(|command| verb == command.get_name()));
        let program = named.map_or_else(Self::command, |one| program().subcommand(typed(one)));
        let program = program.mut_subcommands(crate::compat::cli::with_flags);
        let mut args = program.try_get_matches_from(args)?;
        let mut words = Vec::new();
        while let Some((word, rest)) = args.remove_subcommand() {
            words.push(word);
            args = rest;
        }
        if words == ["run"] && args.get_flag("dry-run") {
            words = vec!["plan".to_owned()];
        }
        Ok(Self { verb: words.join(" "), args: Arc::new(args) })
    }

    /// Whether a flag was given.
    pub fn flag(&self, name: &str) -> bool {
        self.get(name) == Some(&true)
    }

    /// All values of an argument that can be repeated.
    pub(super) fn all<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Vec<T> {
        self.args.try_get_many(name).into_iter().flatten().flatten().cloned().collect()
    }

    /// The value of an argument, if the command has it and it was given or has a default.
    pub fn get<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Option<&T> {
        self.args.try_contains_id(name).ok().and_then(|_| self.args.get_one(name))
    }

    /// The migration that the command is about: a file, or an id that the database knows.
    pub fn migration(&self) -> Option<&str> {
        self.get("migration").map(String::as_str)
    }

    /// The database that the command works on, and another one or its digest to compare it with.
    pub fn databases(&self) -> Vec<PathBuf> {
        ["db", "against"].into_iter().filter_map(|name| self.get(name).cloned()).collect()
    }

    /// Whether standard output carries deltas, a script, or JSON lines, one for each operation: then results go to
    /// standard error.
    pub fn streams(&self) -> bool {
        let always =
            ["admit", "completions", "quarantine export", "quarantine replay", "quarantine drop"];
        let to = ["deltas", "snapshot"].map(|name| self.get(name).map(String::as_str));
        always.contains(&self.verb.as_str()) || to.contains(&Some("-"))
    }

    /// The program with all of its commands: under headings, which clap has none for.
    pub fn command() -> Command {
        let (mut program, mut list) = (program(), String::new());
        for (heading, commands) in GROUPS {
            list.extend(heading.map(|heading| format!("\n{heading}:\n")));
            for command in commands() {
                let about = command.get_about().unwrap_or_default().ansi().to_string();
                let _ = writeln!(list, "  {:<11}  {about}", command.get_name());
                program = program.subcommand(typed(command));
            }
        }
        program.help_template(format!(
            "{{about}}\n\n{{usage-heading}} {{usage}}\n{list}\nOptions:\n{{options}}{{after-help}}"
        ))
    }
}

/// Puts `--db` before each further database of an unquoted pattern, which the shell has expanded.
/// Letting the flag take several values would swallow the migration in `--db app.db m.toml`.
fn repeat_db_flag(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let (mut all, mut first) = (Vec::<OsString>::new(), None::<PathBuf>);
    for word in args {
        if all.last().is_some_and(|last| last == "--db") {
            first = Some(PathBuf::from(&word));
        } else if first.as_ref().is_some_and(|first| files::is_next_match(first, Path::new(&word)))
        {
            all.push("--db".into());
        } else {
            first = None;
        }
        all.push(word);
    }
    all
}

/// Some commands, and the heading that begins with them.
type Group = (Option<&'static str>, fn() -> Vec<Command>);

const GROUPS: [Group; 8] = [
    (Some("Every day"), begin),
    (None, steer),
    (None, end),
    (Some("Replicas"), replicas),
    (None, || vec![fleet()]),
    (Some("Sets that learn to remove"), sets),
    (Some("Servers"), || vec![ensure()]),
    (Some("Help"), help),
];

/// The program without its commands.
fn program() -> Command {
    let voice = [
        arg!(--json "Print the result as one JSON object on one line, errors too"),
        arg!(-q --quiet "Show no progress"),
        arg!(-v --verbose ... "Log more; twice for everything (`RUST_LOG` overrides)")
            .conflicts_with("quiet"),
    ];
    Command::new("dotfill")
        .version(env!("CARGO_PKG_VERSION"))
        .max_term_width(100)
        .about("Fills columns, builds indexes and changes sets in SQLite databases that are in use")
        .after_help(EXIT_CODES)
        .disable_help_subcommand(true)
        .subcommand_required(true)
        .arg_required_else_help(true)
        // After those of the command.
        .args(voice.map(|arg| arg.global(true).display_order(990)))
}

const EXIT_CODES: &str = "\
Begin with `dotfill init --db FILE`, or watch `dotfill demo`.
`dotfill COMMAND --help` explains a command.

Exit codes: 0 done and verified; 1 failure; 2 wrong usage, or refused; 3 rows differ; 4 interrupted
or stopped; 5 another process is at work; 6 a condition does not hold; 7 a budget was passed.
After 4 and 7 the same command continues.";

/// Has each value read as what it is, by the word that help has for it.
fn typed(command: Command) -> Command {
    let parser = |value: &str| {
        Some(match value {
            "FILE" | "DIR" | "PATH" | "PROGRAM" | "DIFF" | "FILE|DIGEST" | "DIR|FILE" => {
                ValueParser::path_buf()
            }
            "N" | "MS" => value_parser!(u64).into(),
            "SIZE" => ValueParser::new(parse_bytes),
            "TIME" => ValueParser::new(time::parse),
            "WINDOW" => ValueParser::new(str::parse::<Window>),
            "N|N%" => ValueParser::new(str::parse::<Portion>),
            "ADDRESS" => ValueParser::new(str::parse::<SocketAddr>),
            "MODE" => {
                let words = PossibleValuesParser::new(Mode::ALL.map(Mode::as_str));
                words.try_map(|word| Mode::named(&word).ok_or("there is no such mode")).into()
            }
            _ => return None,
        })
    };
    let typed = |arg: Arg| {
        if arg.get_id() == "db" {
            let parser = OsStringValueParser::new().try_map(files::url::resolve);
            return arg.value_parser(parser).action(ArgAction::Append);
        }
        let is_text = arg.get_value_parser().type_id() == ValueParser::string().type_id();
        let value = arg.get_value_names().filter(|_| is_text).map(|names| names[0].to_string());
        match value.and_then(|value| parser(&value)) {
            Some(parser) => arg.value_parser(parser),
            None => arg,
        }
    };
    command.mut_args(typed).mut_subcommands(self::typed)
}

/// A migration, and a database that it is for.
fn one() -> [Arg; 2] {
    [
        arg!(migration: <MIGRATION>
            "The migration file (SQL or TOML), or the id of a migration that the database knows"),
        db(),
    ]
}

/// One or more migrations, and the databases that they are for.
fn several() -> [Arg; 2] {
    [
        arg!(migration: <MIGRATION> ...
            "A .sql or .toml file, several files, a folder of them, or the id of a migration that the database knows"),
        db(),
    ]
}

fn db() -> Arg {
    let db = arg!(--db <FILE>
        "The database: a path, a sqlite: or file: URL, or env:NAME. Many commands also take a pattern, a folder, @LIST or -");
    db.required(true)
}

fn threads() -> Arg {
    arg!(--threads <N> "Threads that read and compute; 0 is one per core")
        .value_parser(value_parser!(usize))
        .default_value("0")
}

fn linked() -> Arg {
    arg!(--linked "Write a file that has other names, which no program uses")
}

fn agent() -> Arg {
    arg!(--agent <FILE>
        "The configuration file of the Corrosion agent, if dotfill does not find it by itself")
}

/// What may change while a job runs; each has the name of its field in [`crate::throttle::Tuning`].
fn limits() -> [Arg; 8] {
    [
        arg!(--"hold-ms" <MS> "The longest that a transaction blocks others (1)"),
        arg!(--"batch-rows-max" <N> "Rows in one transaction, at most (20000)").value_parser(count),
        arg!(--"records-per-transaction" <N> "Change records in one transaction, 1 to 1000 (200)"),
        arg!(--"rows-per-second" <N> "Rows written per second, at most, such as 20k")
            .value_parser(count),
        arg!(--"bytes-per-second" <SIZE> "Bytes written per second, at most, such as 8MiB"),
        arg!(--"wal-bytes-max" <SIZE> "Size of the write-ahead log, at most (64MiB)"),
        arg!(--"pause-when" <SQL> "Pause while this query's one value is true"),
        arg!(--window <WINDOW> "Write only at these times, such as 01:00-05:00[Europe/Berlin]"),
    ]
}

/// How fast a job goes and when it waits.
fn tuning() -> impl Iterator<Item = Arg> {
    let more = [
        arg!(--stage <PERCENT> "Stop when this many percent of the rows are done")
            .value_parser(value_parser!(f64)),
        arg!(--"nodes-percent" <N> "Do nothing unless this replica is in the first N percent")
            .value_parser(percent),
        arg!(--"lease-seconds" <SECONDS> "Take over from a process silent for this long")
            .value_parser(value_parser!(u64).range(1..=3600))
            .default_value("10"),
        arg!(--"no-wait" "End at once, with exit code 5, if another process is at work"),
        arg!(--crsqlite <PATH> "The cr-sqlite extension; sets of replicated tables need it"),
        agent(),
        arg!(--"user-triggers" <POLICY>
            "allow: fire your triggers even if they write replicated tables")
        .value_parser(["allow"])
        .hide_possible_values(true),
        linked(),
    ];
    let all = [threads()].into_iter().chain(limits()).chain(more);
    all.map(|arg| arg.help_heading("Tuning"))
}

/// A number of rows: `20000`, `20k`, `1.5M`.
fn count(text: &str) -> Result<u64, String> {
    // As an exponent it is exact: 4.1 * 1e6 is not a whole number.
    match text.replace(['k', 'K'], "e3").replace('M', "e6").parse::<f64>() {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a whole number"
        )]
        Ok(n) if n >= 0.0 && n.fract() == 0.0 => Ok(n as u64),
        _ => Err(format!("{text:?} is not a number of rows; write one such as 20000 or 20k")),
    }
}

fn percent(text: &str) -> Result<f64, String> {
    match text.trim_end_matches('%').trim().parse::<f64>() {
        Ok(n) if (0.0..=100.0).contains(&n) => Ok(n),
        _ => Err(format!("{text:?} is not a percentage; write a number from 0 to 100")),
    }
}

fn begin() -> Vec<Command> {
    vec![
        Command::new("init")
            .about("Write a migration file to start from, for a table that is there")
            .args([
                arg!(target: ["TABLE.COLUMN"]
                    "The column, an old one or a new one; without it, lists the tables"),
                db(),
                arg!(--kind <KIND> "What to do with the column")
                    .value_parser(["column", "set", "index"])
                    .default_value("column"),
            ]),
        Command::new("plan")
            .about("Estimate what a migration will cost; writes nothing")
            .args(several())
            .args([
                arg!(--replicas <N> "Replicas that the estimate is for")
                    .value_parser(value_parser!(u64).range(1..))
                    .default_value("1"),
                arg!(--exact "Read the whole table and count, instead of giving bounds"),
            ])
            .args(functions::args())
.after_help(PLAN_HELP),
        run(),
        Command::new("status")
            .about("Show how far migrations are, how fast, and what they wait for")
            .args([
                arg!(migration: [MIGRATION] ... "Only these migrations: files, a folder, or one id"),
                arg!(--db <FILE> "The database file"),
                arg!(--watch "Show it again every second until nothing runs").conflicts_with("url"),
                arg!(--url <URL> "The server that `ensure` builds indexes on")
                    .requires("migration"),
            ])
            .group(ArgGroup::new("place").required(true).args(["db", "url"])),
    ]
}

fn left() -> Arg {
    arg!(--left <FILE> "List the rows that a SQL file has left alone in this file, as JSON lines")
}

fn sql_files() -> [Arg; 5] {
    [
        arg!(--"no-undo" "Keep no copy of old values; the file cannot be rolled back"),
        arg!(--"skip-errors" "Leave a row as it is if a statement fails for it, and continue"),
        arg!(--"run-again" "Run statements that have already run under another file name"),
        arg!(--"drop-anyway" "Drop a table or column although the application has written it since it was read"),
        left(),
    ]
}

fn run() -> Command {
    let [migration, db] = several();
    let looking_on = [
        arg!(--listen <ADDRESS>
            "Serve a page about the job at this address, and /metrics for Prometheus: 127.0.0.1:9187"),
        arg!(--"on-event" <PROGRAM>
            "At each change of phase start this program, with one line of JSON on its standard input"),
    ];
    let many = [
        arg!(--first <"N|N%">
            "Do these first, and the others only if all of them are right, such as 100 or 1%"),
        arg!(--"max-failures" <"N|N%"> "Begin no further database when more than this have failed"),
        arg!(--recheck "Open also those that were done before and are unchanged"),
    ];
    Command::new("run")
        .about("Carry out a migration and verify every row; the same command resumes it")
        .args([
            // A node hears from the cluster which migrations there are.
            migration.required(false).required_unless_present("node").conflicts_with("node"),
            db,
            arg!(--follow "Then go on deriving the rows that others change, until told to stop")
                .conflicts_with("close"),
            arg!(--node <NAME>
                "Be this node of a cluster: do what `dotfill fleet` wants of it, and report")
            .requires("follow")
            .conflicts_with_all(["deltas", "retry"]),
            arg!(--"dry-run" "Show what would happen, as `plan` does; writes nothing")
                .conflicts_with("node"),
            arg!(--close "Then close the migration"),
            arg!(--deltas <"DIR|-">
                "Also write the values into a folder for `apply`; - for standard output"),
            arg!(--retry "Try again what has failed for good"),
        ])
        .args(sql_files().map(|arg| arg.help_heading("SQL files")))
        .args(functions::args())
        .args(looking_on.map(|arg| arg.help_heading("Looking on")))
        .args(many.map(|arg| arg.help_heading("Several databases")))
        .args(tuning())
        .after_help(RUN_HELP)
}

fn steer() -> Vec<Command> {
    vec![
        Command::new("stop")
            .about("Stop a running migration, from any shell; `run` continues it")
            .args(several()),
        Command::new("pause")
            .about("Have a migration write nothing until `resume`, now and whoever runs it")
            .args(several()),
        Command::new("resume").about("Have a paused migration go on").args(several()),
        Command::new("tune")
            .about("Change the limits of a migration while it runs; without flags, show them")
            .args(several())
            .args(limits())
            .arg(arg!(--reset "Lift every limit that was asked for, also a pause")),
        Command::new("wait")
            .about("Wait until a migration is verified, without taking part in it")
            .args(several())
            .arg(arg!(--timeout <TIME> "Give up after this long, such as 90s, 10m or 2h")),
    ]
}

fn end() -> Vec<Command> {
    vec![
        Command::new("close")
            .about("End a migration for good: its values stay, and no longer follow their sources")
            .args(several())
            .args(functions::args())
            .args(tuning()),
        Command::new("rollback")
            .about("Take a migration back: what it wrote goes, what users wrote stays")
            .args(several())
            .arg(
                arg!(--to <MODE> "Take a set back to this mode only, if nothing is lost by it")
                    .hide_possible_values(true),
            )
            .arg(left())
            .args(functions::args())
            .args(tuning())
            .after_help(MODES_HELP),
        Command::new("forget")
            .about("Remove dotfill's own tables after a migration has ended; its values stay")
            .args(several())
            .arg(linked()),
        Command::new("doctor")
            .about("Say what is wrong or to do in a database, and the next command; writes nothing")
            .arg(db()),
        Command::new("report")
            .about("Print all that is known of a migration as one page of HTML, for a browser")
            .args(one()),
    ]
}

fn replicas() -> Vec<Command> {
    vec![
        Command::new("verify")
            .about("Compare every row again with what it should hold, and with another replica")
            .args(several())
            .args([
                threads(),
                left(),
                arg!(--integrity "Look up every row in each index, instead of counting the entries"),
                arg!(--against <"FILE|DIGEST">
                    "Compare with another replica: its database file, or what `digest` printed there"),
                arg!(--diff <FILE>
                    "Write the keys of all rows that differ into this file, one JSON object a line")
                .requires("against"),
            ]),
        Command::new("digest")
            .about("Print a summary of the rows, for `verify --against` on another replica")
            .args(one())
            .arg(threads()),
        Command::new("schema")
            .about("Print the SQL that a cluster's schema files need before a migration runs")
            .args(one()),
        Command::new("export")
            .about("Write the values into files, for replicas that cannot derive them or join late")
            .args(one())
            .args([
                arg!(--deltas <"DIR|-">
                    "A folder for the files, new or with a part of them; - for standard output")
                .required_unless_present("snapshot"),
                arg!(--snapshot <"FILE|-">
                    "Write instead what each set holds now, as JSON lines; - for standard output")
                .conflicts_with_all(["deltas", "only"]),
                arg!(--only <DIFF> "Only the rows that this file names; `verify --diff` writes it"),
                threads(),
            ]),
        Command::new("apply")
            .about("Take over the values that `export` or `run --deltas` wrote; the same command resumes")
            .args([
                arg!(from: <"DIR|-">
                    "The folder that `export` or `run --deltas` wrote; - for standard input"),
                db(),
                arg!(--follow "Then go on with what arrives in the folder, until told to stop"),
            ])
            .args(tuning()),
        Command::new("inspect")
            .about("Say what exported files hold, and whether they are whole")
            .args([
                arg!(path: <"DIR|FILE">
                    "The folder that `export` or `run --deltas` wrote, or one of its files"),
                arg!(--rows <N> "Show the first rows of each change").default_value("0"),
            ]),
    ]
}

fn fleet() -> Command {
    // An order for a migration, and how it reaches the cluster.
    let order = |name: &'static str, about: &'static str| {
        Command::new(name).about(about).args(one()).args([
            agent(),
            arg!(--crsqlite <PATH> "Without an agent: the cr-sqlite extension"),
            arg!(--"no-wait" "Do not wait until every node has done it"),
        ])
    };
    let start = order("start", "Start a migration on these nodes, or have more nodes take part")
        .arg(
            arg!(--nodes <NAMES> ...
            "The nodes, by the names that `run --node` gives them: edge-1,edge-2")
            .value_delimiter(',')
            .required(true),
        );
    let mode = order("mode", "Take a set to a mode, step by step, as the gates open")
        .args([
            arg!(to: <MODE> "The mode").hide_possible_values(true),
            arg!(--percent <PERCENT>
                "Refuse old writes of this share of the objects first; only to read-new-write-new")
            .value_parser(value_parser!(u8).range(1..=100)),
            arg!(--"oldest-client" <VERSION>
                "The oldest client that is in use anywhere, such as 4.8.0"),
            arg!(--export <FILE>
                "To compact-old: have each node append what it removes to this file of its own"),
        ])
        .args(readiness());
    let tune = order("tune", "Change the limits that every node keeps to")
        .args(limits())
        .arg(arg!(--reset "Lift every limit, also a pause"));
    let drop = order("drop", "Wait no more for a node that is gone for good");
    Command::new("fleet")
        .about("Steer a migration on every node of a cluster, from any one of them")
        .after_help(MODES_HELP)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([
            start,
            Command::new("status")
                .about("Show how far each node is, and what it waits for")
                .args(one()),
            mode,
            order("pause", "Have every node write nothing until `fleet resume`"),
            order("resume", "Have every node go on"),
            tune,
            order("close", "End the migration everywhere: its values stay"),
            order("remove", "Take the migration back everywhere: what it wrote goes"),
            drop.arg(arg!(node: <NODE> "The node")),
        ])
}

/// What is said of the time after the old form.
fn readiness() -> [Arg; 5] {
    [
        arg!(--"writers-on-new-form" "For compaction: every active writer writes the new form"),
        arg!(--"old-clients-blocked" "For compaction: old clients are blocked, or forced to resync"),
        arg!(--"repair-tools-moved" "For compaction: repair tools no longer use the old form"),
        arg!(--"snapshots-moved" "For compaction: snapshots and backups hold the new form"),
        arg!(--"dashboards-moved" "For compaction: dashboards no longer read the old form"),
    ]
}

fn sets() -> Vec<Command> {
    let fleet = || {
        arg!(--fleet <DIR>
            "The fleet's folder: fleet.toml lists the replicas, `ack` writes beside it")
    };
    vec![
        Command::new("advance")
            .about("Take a set to its next mode, if nothing stands in the way")
            .args(one())
            .args([
                arg!(--to <MODE> "The next mode").required(true).hide_possible_values(true),
                fleet().conflicts_with("alone"),
                arg!(--alone "There is no other replica"),
                arg!(--percent <PERCENT>
                    "Close the epoch for this share of the objects first; only to read-new-write-new")
                .value_parser(value_parser!(u8).range(1..=100)),
                arg!(--export <FILE>
                    "Append what is removed to this file first, one JSON object a line")
                .conflicts_with("no-export"),
                arg!(--"no-export" "Remove the old form without keeping it"),
            ])
            .args(tuning())
            .after_help(MODES_HELP),
        Command::new("ack")
            .about("Record for the other replicas where this one stands; `advance` waits for it")
            .args(one())
            .args([
                fleet().required(true),
                arg!(--replica <ID> "What fleet.toml calls this replica; otherwise cr-sqlite's site id"),
                arg!(--"oldest-client" <VERSION> "The oldest client seen here, such as 4.8.0"),
            ])
            .args(readiness()),
        quarantine(),
        Command::new("admit")
            .about("Decide replicated operations: apply, translate, buffer or reject")
            .args([
                db(),
                arg!(--ops <"FILE|-"> "The operations, one JSON object a line; - for standard input")
                    .required(true),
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
            arg!(--all "Also what was replayed or dropped"),
            arg!(--limit <N> "Rows that `list` shows, at most")
                .value_parser(value_parser!(u32))
                .default_value("100"),
        ])
    };
    let rows = || {
        arg!(ids: [ROW] ... "The numbers of the rows, as `quarantine list` shows them")
            .value_parser(value_parser!(i64))
            .conflicts_with("all")
    };
    let all = || arg!(--all "Everything that waits");
    let of = || {
        let migration = arg!(--migration <MIGRATION>
            "With --all, only this migration: its file, or its id");
        [migration.requires("all"), db(), linked()]
    };
    Command::new("quarantine")
        .about("List, replay, export or drop what waits for a decision")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([
            list("list", "Show what waits, why it was refused, and what to do"),
            Command::new("replay")
                .about("Accept what waits: writes of the old form are translated")
                .args([rows().required_unless_present("all"), all()])
                .args(of()),
            list("export", "Print everything that waits, one JSON object a line"),
            Command::new("drop")
                .about("Reject what waits")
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

fn ensure() -> Command {
    let about = "Build the indexes of a migration on a PostgreSQL server, once for all who ask";
    Command::new("ensure").about(about).after_help(super::ensure::HELP).args([
        arg!(migration: <MIGRATION> "The migration file (TOML), with changes of the kind \"index\""),
        arg!(--url <URL> "postgres://USER@HOST:PORT/DATABASE, or env:NAME for an environment variable")
            .required(true),
        arg!(--timeout <TIME> "Give up after this long, such as 90s, 10m or 2h; a build goes on"),
        arg!(--"no-wait" "End at once, with exit code 5, if another process is at work"),
        arg!(--retry "Try again what has failed for good"),
    ])
}

fn help() -> Vec<Command> {
    vec![
        Command::new("demo").about("Watch a whole migration, on databases that it makes").args([
            arg!(--rows <N> "Rows of the table that it makes")
                .value_parser(value_parser!(u64).range(1..))
                .default_value("1000000"),
            arg!(--files <N>
                "Make so many small databases instead, as if there were one for each customer")
            .value_parser(value_parser!(u64).range(1..)),
            arg!(--folder <DIR> "Keep the databases in this folder"),
        ]),
        Command::new("guide").about("Read the guide, offline; without PAGE, list its pages").arg(
            arg!(page: [PAGE] "The page")
                .value_parser(PossibleValuesParser::new(PAGES.iter().map(|page| page.name))),
        ),
        Command::new("completions")
            .about("Print what a shell needs to complete commands and flags")
            .arg(arg!(shell: <SHELL> "The shell").value_parser(value_parser!(Shell)))
            .after_help(COMPLETIONS_HELP),
        Command::new("man")
            .about("Write a manual page for every command")
            .arg(arg!(folder: <DIR> "The folder for the pages; is made if it is not there")),
    ]
}

/// The migration file of the examples.
macro_rules! example {
    ($rest:literal) => {
        concat!(
            "\
Example: every customer gets a full name. This is the migration file, full-name.toml:

  id = \"customers-full-name\"

  [[change]]
  kind = \"column\"
  table = \"customers\"
  column = \"full_name\"
  type = \"TEXT\"
  value = \"first_name || ' ' || last_name\"

",
            $rest
        )
    };
}

const PLAN_HELP: &str = example!(
    "  $ dotfill plan full-name.toml --db shop.db
  \"customers\".\"full_name\" (new): 5,000 rows of 15 B, integer key, 1 range
  .."
);

const RUN_HELP: &str = example!(
    "  $ dotfill run full-name.toml --db shop.db
    rows    5,000 of 5,000 written
  ..
  $ sqlite3 shop.db \"SELECT full_name FROM customers WHERE id = 1\"
  Ada Lovelace"
);

/// What the modes mean: after the flags, or each of them would take three lines.
const MODES_HELP: &str = "\
The modes of a set, in their order:
  read-old-write-old   the old form is all there is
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

Decisions are remembered: feeding the same operations again gives the same decisions. A line that is
no operation is answered with its number and an error, and the lines after it are decided; if the
first line is none, nothing is written.

Exit codes: 0 all decided; 1 some lines are no operations, or a failure; 2 nothing was written;
4 interrupted, or the buffer was full: feed the same operations again.";

const COMPLETIONS_HELP: &str = "\
To install them:
  bash        dotfill completions bash > ~/.local/share/bash-completion/completions/dotfill
  zsh         dotfill completions zsh > \"${fpath[1]}/_dotfill\"
  fish        dotfill completions fish > ~/.config/fish/completions/dotfill.fish
  elvish      dotfill completions elvish >> ~/.config/elvish/rc.elv
  powershell  dotfill completions powershell >> $PROFILE";
