//! The hidden flags of release 2026-11. Manual pages and completions are made without them.

use std::path::PathBuf;

use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::commands::Verb;

#[derive(Args)]
pub struct Job {
    #[arg(long, id = "pause-file", value_name = "FILE", hide = true)]
    pub pause_file: Option<PathBuf>,
    #[arg(long, value_name = "FILE", hide = true)]
    pub limits: Option<PathBuf>,
    // It was for benchmarks, and has no effect.
    #[arg(long, id = "lift-limits", hide = true)]
    pub lift_limits: bool,
}

#[derive(Args)]
pub struct Wait {
    #[arg(long, hide = true)]
    pub recheck: bool,
}

#[derive(Args)]
pub struct Digest {
    #[arg(long, hide = true)]
    pub keys: bool,
}

#[derive(Args)]
pub struct Export {
    #[arg(long, id = "keys-of", value_name = "FILE", hide = true)]
    pub keys_of: Option<PathBuf>,
}

const JOBS: [Verb; 5] = [Verb::Run, Verb::Close, Verb::Advance, Verb::Rollback, Verb::Apply];

/// The hidden flags of one command.
pub enum Hidden {
    Job(Job),
    Wait(Wait),
    Digest(Digest),
    Export(Export),
    None,
}

impl Hidden {
    pub(super) fn add_to(command: Command) -> Command {
        match Verb::named(command.get_name()) {
            Some(verb) if JOBS.contains(&verb) => Job::augment_args(command),
            Some(Verb::Wait) => Wait::augment_args(command),
            Some(Verb::Digest) => Digest::augment_args(command),
            Some(Verb::Export) => Export::augment_args(command),
            _ => command,
        }
    }

    /// A caller that has parsed with `Cli::command` has none of these flags in its `matches`.
    pub(super) fn read(verb: Verb, matches: &ArgMatches) -> Self {
        let read = match verb {
            _ if JOBS.contains(&verb) => Job::from_arg_matches(matches).map(Self::Job),
            Verb::Wait => Wait::from_arg_matches(matches).map(Self::Wait),
            Verb::Digest => Digest::from_arg_matches(matches).map(Self::Digest),
            Verb::Export => Export::from_arg_matches(matches).map(Self::Export),
            _ => Ok(Self::None),
        };
        read.unwrap_or(Self::None)
    }
}
