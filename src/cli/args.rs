//! The commands and their arguments, written as help shows them. Nothing is looked up here.

use std::ffi::OsString;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use clap::builder::{OsStringValueParser, PossibleValuesParser, TypedValueParser, ValueParser};
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, arg, value_parser};
use clap_complete::Shell;

use super::history::tool_arg;
use super::{functions, time};
use crate::cli::files::{self, Portion};
use crate::guide::PAGES;
use crate::job::state::Mode;
use crate::job::throttle::Window;
use crate::migration::parse_bytes;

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
        let program = program.mut_subcommands(crate::cli::earlier::with_flags);
        let mut args = match (program.clone().try_get_matches_from(&args), with_id_last(&args)) {
            (Err(error), Some(moved))
                if error.kind() == clap::error::ErrorKind::UnknownArgument =>
            {
                let is_only_migration = |all: &ArgMatches| {
                    let named =
                        all.subcommand().and_then(|(_, own)| own.try_get_raw("migration").ok()?);
                    named.is_some_and(|named| named.len() == 1)
                };
                program.try_get_matches_from(moved).ok().filter(is_only_migration).ok_or(error)?
            }
            (read, _) => read?,
        };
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

    /// The program with all of its commands. Its help describes the first ones, and only names the others.
    pub fn command() -> Command {
        let (mut program, mut more) = (program(), String::new());
        for (heading, commands) in GROUPS {
            more.extend(heading.map(|heading| format!("\n  {heading:<8} ")));
            for command in commands() {
                if !FIRST_COMMANDS.contains(&command.get_name()) {
                    let _ = write!(more, " {}", command.get_name());
                }
                program = program.subcommand(typed(command));
            }
        }
        let first: String = FIRST_COMMANDS
            .iter()
            .filter_map(|name| {
                Some(format!("  {name:<8}  {}\n", program.find_subcommand(name)?.get_about()?))
            })
            .collect();
        program.help_template(format!(
            "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{first}\nMore commands:{more}\n\n{FIRST_STEPS}"
        ))
    }
}

/// Moves the word after the command behind `--` if it may be an id that begins with a dash, as that of `_a.sql` does.
fn with_id_last(args: &[OsString]) -> Option<Vec<OsString>> {
    let id = args.get(2)?.to_str().filter(|id| id.starts_with('-'))?;
    crate::migration::MigrationId::new(id).ok()?;
    Some([&args[..2], &args[3..], &["--".into(), id.into()]].concat())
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
    (Some("control"), begin),
    (None, steer),
    (None, end),
    (Some("replicas"), replicas),
    (None, || vec![fleet()]),
    (Some("sets"), sets),
    (Some("other"), || vec![ensure(), super::adapter::command(run())]),
    (None, help),
];

/// The commands that `dotfill --help` describes.
const FIRST_COMMANDS: [&str; 8] =
    ["demo", "plan", "run", "status", "rollback", "close", "doctor", "guide"];

const FIRST_STEPS: &str = "\
Examples:
  dotfill run changes.sql --db app.db    run a SQL file
  dotfill run migrations --db app.db     run your migration tool's folder

`dotfill COMMAND -h` shows a command's flags, and `dotfill guide commands` all of them.
`dotfill guide results` explains the exit codes and --json; `dotfill --version` names the release.
";

/// The program without its commands.
fn program() -> Command {
    let voice = [
        arg!(--json "Print the result, or the error, as one line of JSON"),
        arg!(-q --quiet "Show no progress"),
        arg!(-v --verbose ... "Log more; repeat for debug output (`RUST_LOG` overrides)")
            .conflicts_with("quiet"),
    ];
    Command::new("dotfill")
        .version(version())
        .max_term_width(100)
        .about("Runs SQLite migrations beside a live application, without downtime")
        .after_help(EXIT_CODES)
        .disable_help_subcommand(true)
        .subcommand_required(true)
        .arg_required_else_help(true)
        // After those of the command.
        .args(voice.map(|arg| arg.global(true).display_order(990)))
}

/// `0.1.0 (release 2026-12, SQLite 3.54.1)`.
fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let (release, sqlite) = (crate::compat::Release::Current.name(), rusqlite::version());
        format!("{} (release {release}, SQLite {sqlite})", env!("CARGO_PKG_VERSION"))
    });
    &VERSION
}

const EXIT_CODES: &str = "\
Exit codes: 0 done and verified; 1 failed; 2 invalid usage, or refused; 3 rows differ; 4 interrupted
or stopped; 5 another process is running it; 6 a precondition is not met; 7 a budget was exceeded.
After 4 and 7, repeat the command to continue.";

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
            "A .sql or .toml file, or the id of a migration that the database knows"),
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

fn temp_dir() -> Arg {
    arg!(--"temp-dir" <DIR> "Put temporary files here instead of beside the database")
}

fn linked() -> Arg {
    arg!(--linked "Allow a database that has hard links, if no program opens it through them")
}

fn agent() -> Arg {
    arg!(--agent <FILE>
        "The Corrosion agent's configuration file, if it is not detected")
}

fn user_triggers() -> Arg {
    arg!(--"user-triggers" <POLICY>
        "skip: do not fire your triggers; allow: fire them even if they write replicated tables")
    .value_parser(["allow", "skip"])
    .hide_possible_values(true)
}

fn application_sqlite() -> [Arg; 2] {
    let args = [
        arg!(--"sqlite-version" <VERSION>
            "The application's SQLite, such as 3.40.1; by default read from the database's header")
        .value_parser(str::parse::<crate::db::SqliteVersion>),
        arg!(--"ignore-sqlite-version"
            "Only warn of syntax that it cannot read, or an index that it computes differently"),
    ];
    args.map(|arg| arg.help_heading("The application's SQLite"))
}

/// What may change while a job runs; each has the name of its field in [`crate::job::throttle::Tuning`].
fn limits() -> [Arg; 8] {
    [
        arg!(--"hold-ms" <MS> "How long one transaction should block other writers (1)"),
        arg!(--"batch-rows-max" <N> "Maximum rows per transaction (20000)").value_parser(count),
        arg!(--"records-per-transaction" <N> "Maximum change records per transaction, 1 to 1000 \
         (200)"),
        arg!(--"rows-per-second" <N> "Maximum rows written per second, such as 20k")
            .value_parser(count),
        arg!(--"bytes-per-second" <SIZE> "Maximum bytes written per second, such as 8MiB"),
        arg!(--"wal-bytes-max" <SIZE> "Maximum size of the write-ahead log (64MiB)"),
        arg!(--"pause-when" <SQL> "Pause while this query returns true"),
        arg!(--window <WINDOW> "Write only at these times, such as 01:00-05:00[Europe/Berlin]"),
    ]
}

/// How fast a job goes and when it waits.
fn tuning() -> impl Iterator<Item = Arg> {
    let more = [
        arg!(--stage <PERCENT> "Stop after this percentage of the rows")
            .value_parser(value_parser!(f64)),
        arg!(--"bytes-written-max" <SIZE>
            "Exit with 7 after writing this much to the database, its WAL and temporary files"),
        arg!(--"nodes-percent" <N> "Do nothing unless this replica is in the first N percent")
            .value_parser(percent),
        arg!(--"lease-seconds" <SECONDS> "Take over after this long without a heartbeat")
            .value_parser(value_parser!(u64).range(1..=3600))
            .default_value("10"),
        arg!(--"no-wait" "Exit with 5 instead of waiting for another process"),
        arg!(--crsqlite <PATH> "The cr-sqlite extension; sets of replicated tables need it"),
        agent(),
        user_triggers(),
        linked(),
        temp_dir(),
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
                online_indexes(),
                arg!(--exact "Count all rows instead of sampling them"),
                temp_dir(),
                user_triggers(),
            ])
            .args(sql_files())
            .args(ways())
            .arg(deny())
            .args(functions::args())
            .args(application_sqlite())
            .after_help(PLAN_HELP),
        super::flag_groups::group_by_task(run()),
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

fn online_indexes() -> Arg {
    arg!(--"online-indexes" "Build each index in batches, even if its lock would be within --max-lock")
}

fn left() -> Arg {
    arg!(--left <FILE> "List the rows that a SQL file has left alone, or that fail its proof, in this file as JSON lines")
}

/// How a SQL file is read, and which way it runs.
fn ways() -> [Arg; 9] {
    [
        arg!(--atomic "Make the file take effect at one moment, even if it could run in place"),
        arg!(--prepare "Do everything but the switch, and exit with 4; the next `run` switches"),
        arg!(--"no-proof" "Switch without comparing the copies with the file in one go"),
        arg!(--prove "Prove the copies again, although --prepare has proven them").conflicts_with("no-proof"),
        arg!(--reversible "Keep the former tables and a log of writes until `close`, so that `rollback` loses nothing"),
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
fn way_back() -> [Arg; 4] {
    [
        arg!(--down [FILE] "SQL that translates later writes to the former schema; by default the tool's way down"),
        arg!(--prepare "Do everything but the switch back, and exit with 4"),
        arg!(--"drop-anyway" "Go back although some writes have no old form; they are listed"),
        arg!(--"max-lock" <TIME> "Maximum time that the rollback blocks other writers (100ms)"),
    ]
    .map(|arg| arg.help_heading("Files that have run with --reversible"))
}

fn deny() -> Arg {
    let names = crate::script::Concern::ALL.map(crate::script::Concern::as_str);
    arg!(--deny <WARNINGS> "Exit with 6 if the file has one of these warnings: all, or names such as dropped-column")
        .value_parser(PossibleValuesParser::new(["all"].into_iter().chain(names)))
        .hide_possible_values(true)
        .value_delimiter(',')
        .action(ArgAction::Append)
        .help_heading("SQL files")
}

fn sql_files() -> [Arg; 4] {
    [
        arg!(--"no-undo" "Keep no copy of old values; the file cannot be rolled back"),
        arg!(--"skip-errors" "Leave a row as it is if a statement fails for it, and continue"),
        arg!(--"run-again" "Run statements that have already run under another file name"),
        arg!(--"drop-anyway" "Drop a table or column although the application has written it since it was read"),
    ]
    .map(|arg| arg.help_heading("SQL files"))
}

/// What `run -h` shows; `--help` has the rest.
const FIRST_FLAGS: [&str; 8] =
    ["migration", "db", "close", "atomic", "prepare", "max-lock", "skip-errors", "functions"];

fn run() -> Command {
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
            online_indexes(),
            arg!(--retry "Retry a migration that has failed permanently"),
        ])
        .args(ways())
        .args(sql_files())
        .arg(left().help_heading("SQL files"))
        .args(super::history::run_args())
        .args(functions::args())
        .args(application_sqlite())
        .args(looking_on.map(|arg| arg.help_heading("Monitoring")))
        .args(many.map(|arg| arg.help_heading("Several databases")))
        .args(tuning())
        .mut_args(|arg| {
            let is_first = FIRST_FLAGS.contains(&arg.get_id().as_str());
            arg.hide_short_help(!is_first)
        })
        .after_help("Example: dotfill run changes.sql --db app.db")
        .after_long_help(format!("{RUN_HELP}\n\n{EXIT_CODES}"))
}

fn steer() -> Vec<Command> {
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

fn end() -> Vec<Command> {
    vec![
        Command::new("close")
            .about("Finish a migration permanently; it cannot be rolled back afterwards")
            .args(several())
            .arg(tool_arg())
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
            .arg(left())
            .args(way_back())
            .args(functions::args())
            .args(tuning())
            .after_help(MODES_HELP),
        Command::new("forget")
            .about("Remove dotfill's bookkeeping for a finished migration; the data stays")
            .args(several())
            .arg(tool_arg())
            .arg(linked()),
        Command::new("doctor")
            .about("Diagnose a database and suggest the next command; writes nothing")
            .arg(db()),
        Command::new("report").about("Print a report on a migration as one HTML page").args(one()),
    ]
}

fn replicas() -> Vec<Command> {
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

fn fleet() -> Command {
    // An order for a migration, and how it reaches the cluster.
    let order = |name: &'static str, about: &'static str| {
        Command::new(name).about(about).args(one()).args([
            agent(),
            arg!(--crsqlite <PATH> "Without an agent: the cr-sqlite extension"),
            arg!(--"no-wait" "Return without waiting for the nodes"),
        ])
    };
    let start = order("start", "Start a migration on these nodes, or add nodes to it").arg(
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
            order("close", "Finish the migration permanently on every node"),
            order("remove", "Roll the migration back on every node"),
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
        quarantine(),
        Command::new("admit")
            .about("Decide replicated operations: apply, translate, buffer or reject")
            .args([
                db(),
                arg!(--ops <"FILE|-"> "The operations, one JSON object per line; - for standard \
                 input")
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

fn ensure() -> Command {
    let about = "Build indexes and validate constraints on PostgreSQL, once for all callers";
    Command::new("ensure").about(about).after_help(super::ensure::HELP).args([
        arg!(migration: <MIGRATION> "A TOML file with changes of the kinds \"index\" and \"constraint\""),
        arg!(--url <URL> "postgres://USER@HOST:PORT/DATABASE, or env:NAME for an environment variable")
            .required(true),
        arg!(--timeout <TIME> "Give up after this long, such as 90s, 10m or 2h; a running build \
         continues"),
        arg!(--"no-wait" "Exit with 5 instead of waiting for another process"),
        arg!(--retry "Retry a migration that has failed permanently"),
    ])
}

fn help() -> Vec<Command> {
    vec![
        Command::new("demo")
            .about("Compare a plain migration with dotfill, on generated databases")
            .args([
                arg!(--rows <N> "Rows in each generated table")
                    .value_parser(value_parser!(u64).range(1..))
                    .default_value("1000000"),
                arg!(--files <N>
                "Instead migrate this many small databases, as if one per customer")
                .value_parser(value_parser!(u64).range(1..)),
                arg!(--folder <DIR> "Keep the databases in this folder"),
            ]),
        Command::new("guide").about("Read the guide, offline; without PAGE, list its pages").arg(
            arg!(page: [PAGE] "The page")
                .value_parser(PossibleValuesParser::new(PAGES.iter().map(|page| page.name))),
        ),
        Command::new("completions")
            .about("Print a shell completion script")
            .arg(arg!(shell: <SHELL> "The shell").value_parser(value_parser!(Shell)))
            .after_help(COMPLETIONS_HELP),
        Command::new("man")
            .about("Write a manual page for every command")
            .arg(arg!(folder: <DIR> "The output folder; created if missing")),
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

/// What the modes mean: after the flags, or each of them would take three lines.
const MODES_HELP: &str = "\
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

const COMPLETIONS_HELP: &str = "\
To install them:
  bash        dotfill completions bash > ~/.local/share/bash-completion/completions/dotfill
  zsh         dotfill completions zsh > \"${fpath[1]}/_dotfill\"
  fish        dotfill completions fish > ~/.config/fish/completions/dotfill.fish
  elvish      dotfill completions elvish >> ~/.config/elvish/rc.elv
  powershell  dotfill completions powershell >> $PROFILE";
