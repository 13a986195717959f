//! The options that name the user's own code, and starting it once for the whole command.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::{Arg, ArgAction, arg, value_parser};

use super::Failure;
use super::args::Cli;
use crate::function::Functions;
use crate::job::error::RunError;

/// The options, for each command that evaluates the statements of a `.sql` file or fires triggers for them.
pub(super) fn args() -> impl Iterator<Item = Arg> {
    let code = [
        arg!(--functions <FILE> "Call the functions of this Python or JavaScript file from SQL"),
        arg!(--function <"NAME=COMMAND"> "Call a program as a function; see `dotfill guide functions`")
            .value_parser(command),
        arg!(--"load-extension" <PATH> "Load this SQLite extension"),
    ];
    let limits = [
        arg!(--workers <N> "Copies of your code that run side by side; 0 is one per core")
            .value_parser(value_parser!(usize)),
        arg!(--"function-timeout" <TIME> "How long one call may take (60s)"),
        arg!(--"function-batch" <ROWS> "Rows in one request of a program, or one call of a batch function")
            .value_parser(value_parser!(usize)),
    ];
    let all = code.map(|arg| arg.action(ArgAction::Append)).into_iter().chain(limits);
    all.map(|arg| arg.help_heading("Your own functions, in .sql files"))
}

fn command(text: &str) -> Result<(String, String), String> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| !c.is_ascii_digit())
            && name.chars().all(|c| c.is_alphanumeric() || c == '_')
    };
    match text.split_once('=') {
        Some((name, command)) if is_name(name) && !command.trim().is_empty() => {
            Ok((name.to_owned(), command.to_owned()))
        }
        _ => Err("write NAME=COMMAND, such as 'slug=./slug --ascii'".to_owned()),
    }
}

/// Loads the code that the command line names.
pub(super) fn start(cli: &Cli, cancel: &Arc<AtomicBool>) -> Result<Functions, Failure> {
    let mut builder = Functions::builder().cancel(Arc::clone(cancel));
    for file in all::<PathBuf>(cli, "functions") {
        builder = builder.file(file);
    }
    for (name, command) in all::<(String, String)>(cli, "function") {
        builder = builder.command(name, command);
    }
    for library in all::<PathBuf>(cli, "load-extension") {
        builder = builder.extension(library);
    }
    if let Some(timeout) = cli.get("function-timeout") {
        builder = builder.timeout(*timeout);
    }
    if let Some(rows) = cli.get("function-batch") {
        builder = builder.batch_rows(*rows);
    }
    let started = builder.workers(cli.get("workers").copied().unwrap_or(0)).start();
    started.map_err(|error| match RunError::from(error) {
        RunError::Function(error) => Failure::refused(error.to_string()),
        other => other.into(),
    })
}

fn all<'c, T: Clone + Send + Sync + 'static>(
    cli: &'c Cli,
    name: &str,
) -> impl Iterator<Item = &'c T> + use<'c, T> {
    cli.args.try_get_many(name).ok().flatten().into_iter().flatten()
}
