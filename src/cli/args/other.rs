//! `ensure`, and the commands that explain dotfill.

use clap::builder::PossibleValuesParser;
use clap::{Command, arg, value_parser};
use clap_complete::Shell;

use crate::guide::PAGES;

pub(super) fn ensure() -> Command {
    let about = "Build indexes and validate constraints on PostgreSQL, once for all callers";
    Command::new("ensure").about(about).after_help(crate::cli::ensure::HELP).args([
        arg!(migration: <MIGRATION> "A TOML file with changes of the kinds \"index\" and \"constraint\""),
        arg!(--url <URL> "postgres://USER@HOST:PORT/DATABASE, or env:NAME for an environment variable")
            .required(true),
        arg!(--timeout <TIME> "Give up after this long, such as 90s, 10m or 2h; a running build \
         continues"),
        arg!(--"no-wait" "Exit with 5 instead of waiting for another process"),
        arg!(--retry "Retry a migration that has failed permanently"),
    ])
}

pub(super) fn help() -> Vec<Command> {
    vec![
        Command::new("demo")
            .about("Compare a plain migration with dotfill, on generated databases")
            .args([
                arg!(scene: [SCENE] "fleet: migrate three cr-sqlite replicas instead")
                    .value_parser(["fleet"])
                    .hide_possible_values(true)
                    .conflicts_with("files"),
                arg!(--crsqlite <PATH> "The cr-sqlite extension"),
                arg!(--rows <N> "Rows in each generated table; the fleet has 100000")
                    .value_parser(value_parser!(u64).range(1..))
                    .default_value("1000000"),
                arg!(--files <N>
                "Instead migrate this many small databases, as if one per customer")
                .value_parser(value_parser!(u64).range(1..)),
                arg!(--folder <DIR> "Keep the databases in this folder"),
            ]),
        Command::new("guide").about("Read the guide, offline; without PAGE, list its pages").arg(
            arg!(page: [PAGE] "The page")
                .hide_possible_values(true)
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

const COMPLETIONS_HELP: &str = "\
To install them:
  bash        dotfill completions bash > ~/.local/share/bash-completion/completions/dotfill
  zsh         dotfill completions zsh > \"${fpath[1]}/_dotfill\"
  fish        dotfill completions fish > ~/.config/fish/completions/dotfill.fish
  elvish      dotfill completions elvish >> ~/.config/elvish/rc.elv
  powershell  dotfill completions powershell >> $PROFILE";
