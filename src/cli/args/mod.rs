//! Reads the command line. The submodules have the commands and their arguments, written as help shows them.

mod control;
mod other;
mod pace;
mod replicas;
mod sets;
mod shared;
mod shrink;
mod sql;
mod tips;

use std::ffi::OsString;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, OnceLock};

use clap::builder::{OsStringValueParser, PossibleValuesParser, TypedValueParser, ValueParser};
use clap::{Arg, ArgAction, ArgMatches, Command, arg, value_parser};

use self::control::{begin, end, run, steer};
use self::other::{ensure, help};
use self::replicas::{fleet, replicas};
use self::sets::sets;
use crate::cli::files::Portion;
use crate::cli::{files, time};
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
        // The few flags of `run -h` fit one screen only without their headings.
        let is_short_help = args.iter().any(|word| word == "-h");
        let named = named.map(|command| match command.get_name() {
            "run" if is_short_help => command.mut_args(|arg| arg.help_heading(None::<&str>)),
            _ => command,
        });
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
            (read, _) => read.map_err(tips::add)?,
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

/// The definition of a command of one word, such as `run`, with its hidden flags.
pub(super) fn definition(verb: &str) -> Option<&'static Command> {
    static BUILT: [OnceLock<Vec<Command>>; GROUPS.len()] =
        [const { OnceLock::new() }; GROUPS.len()];
    let mut all = BUILT.iter().zip(GROUPS).flat_map(|(built, (_, commands))| {
        built.get_or_init(|| commands().into_iter().map(crate::cli::earlier::with_flags).collect())
    });
    all.find(|command| command.get_name() == verb)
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
    (Some("other"), || vec![shrink::command(), ensure(), super::adapter::command(run())]),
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
`dotfill guide exit-codes` explains exit codes and --json; `dotfill --version` names the release.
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
Exit codes: 0 done; 1 failed; 2 invalid usage, or refused; 3 rows differ; 4 interrupted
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
