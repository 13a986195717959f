//! Public methods of earlier releases, which the program itself does not call.

use std::path::PathBuf;

use crate::cli::args::Cli;
use crate::cli::progress::Show;
use crate::cli::{Context, Failure};

impl Cli {
    /// Whether a flag was given.
    pub fn flag(&self, name: &str) -> bool {
        self.get(name) == Some(&true)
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
        self.parse().map(|args| args.databases()).unwrap_or_default()
    }

    /// Whether standard output carries something else than the result.
    pub fn streams(&self) -> bool {
        self.parse().is_ok_and(|args| args.streams())
    }
}

impl Context {
    /// The earlier name of [`Self::with_progress`].
    pub fn watch<T, E: Into<Failure>>(
        &self,
        work: impl FnOnce(&Show) -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.with_progress(work)
    }

    /// Whether a flag was given.
    pub fn flag(&self, name: &str) -> bool {
        self.part.follow.filter(|_| name == "follow").unwrap_or_else(|| self.cli.flag(name))
    }

    /// The value of an argument, if it was given or has a default.
    pub fn get<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Option<T> {
        self.cli.get(name).cloned()
    }
}
