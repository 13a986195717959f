//! The arguments that name the migrations and the databases of a command, and choose its output.

use std::path::PathBuf;

use clap::{ArgAction, Args};

use super::{text, values};

/// The flags of every command. Help shows them after the command's own.
#[derive(Args)]
#[command(mut_args = |arg| arg.global(true).display_order(990))]
pub struct Output {
    /// Print the result, or the error, as one line of JSON
    #[arg(long)]
    pub json: bool,
    /// Show no progress
    #[arg(long, short)]
    pub quiet: bool,
    /// Log more; repeat for debug output (`RUST_LOG` overrides)
    #[arg(long, short, action = ArgAction::Count, conflicts_with = "quiet")]
    pub verbose: u8,
}

#[derive(Args, Clone, Default)]
pub struct Databases {
    #[arg(id = "db", long, value_name = "FILE", value_parser = values::database())]
    #[arg(required = true, help = text::DB)]
    pub paths: Vec<PathBuf>,
}

/// A migration, and a database that it is for.
#[derive(Args)]
pub struct One {
    /// A .sql or .toml file, or the id of a migration that the database knows
    pub migration: String,
    #[command(flatten)]
    pub db: Databases,
}

/// One or more migrations, and the databases that they are for.
#[derive(Args)]
pub struct Several {
    #[arg(required = true, help = text::MIGRATIONS)]
    pub migration: Vec<String>,
    #[command(flatten)]
    pub db: Databases,
}

/// Migrations that may be the folder of the application's own tool.
#[derive(Args)]
pub struct Folder {
    #[command(flatten)]
    pub files: Several,
    #[arg(long, value_parser = values::tool(), help = text::TOOL)]
    pub tool: Option<String>,
}
