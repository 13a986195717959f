//! Reads the command line into one struct for each command. A field's comment is its help.
//!
//! The `id` of a flag is its name with dashes, because callers of the public [`Cli`] look it up so.
#![expect(clippy::struct_excessive_bools, reason = "one field for each flag")]

mod commands;
pub(super) mod control;
mod flag_groups;
pub(super) mod other;
mod pace;
mod parsed;
mod passwords;
mod program;
pub(super) mod replicas;
mod resolve;
pub(super) mod sets;
mod shared;
pub(super) mod sql;
mod text;
mod time;
mod tips;
mod values;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::ArgMatches;

pub(super) use self::commands::{Command, Verb};
pub(super) use self::parsed::Args;
pub(super) use self::program::definition;
use crate::cli::files;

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
        let args = passwords::hide_misplaced(help_as_flag(repeat_db_flag(args)));
        // Describing all commands takes longer than most of them need for a small file.
        let named = args.get(1).and_then(|word| definition(word.to_str()?)).cloned();
        // The few flags of `run -h` and `rollback -h` fit one screen only without their headings.
        let is_short_help = args.iter().any(|word| word == "-h");
        let named = named.map(|command| match command.get_name() {
            "run" | "rollback" if is_short_help => {
                command.mut_args(|arg| arg.help_heading(None::<&str>))
            }
            _ => command,
        });
        let program = match named {
            Some(command) => program::without_commands().subcommand(command),
            None => Self::command(),
        };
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
        Ok(Self { verb: words.join(" "), args: Arc::new(args) })
    }

    /// The program with all of its commands. Its help describes the first ones, and only names the others.
    pub fn command() -> clap::Command {
        program::with_all_commands()
    }

    /// Converts the arguments into the struct of their command.
    pub(super) fn parse(&self) -> clap::error::Result<Args> {
        let verb = Verb::named(&self.verb)
            .ok_or_else(|| clap::Error::new(clap::error::ErrorKind::InvalidSubcommand))?;
        Args::read(verb, &self.args)
    }
}

/// Turns `help run` into `run --help`, and `fleet help start` into `fleet start --help`.
fn help_as_flag(mut args: Vec<OsString>) -> Vec<OsString> {
    let first = args.get(1).and_then(|word| definition(word.to_str()?));
    let at = if first.is_some_and(clap::Command::has_subcommands) { 2 } else { 1 };
    while args.get(at).is_some_and(|word| word == "help") {
        args.remove(at);
        args.push("--help".into());
    }
    args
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
