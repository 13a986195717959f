//! How a tool runs a down migration. The same checks apply as to the way up.

use std::path::Path;

use super::folder::{self, Folder};
use super::{ForeignKeys, Tool, dbmate, diesel, down, flyway, goose, refused};
use crate::migration::MigrationError;

/// What a rollback has to follow if it runs a down migration in place of the tool.
#[derive(Clone, Debug, Default)]
pub struct DownRules {
    /// The tool's setting, unless the user has chosen one.
    pub foreign_keys: Option<ForeignKeys>,
    /// Whether the down migration has a `PRAGMA foreign_keys` without effect in the tool.
    pub ignores_key_pragma: bool,
    /// Why only the tool can run the down migration.
    pub obstacle: Option<MigrationError>,
}

impl DownRules {
    /// Adds the rules for the file at `path`, which has a down migration of `tool`.
    pub fn add(&mut self, tool: &Tool, folder: &Folder, path: &Path) {
        self.ignores_key_pragma |= tool.ignores_key_pragma_going_down(folder, path);
        if self.obstacle.is_none() {
            self.obstacle =
                tool.find_down_problem(folder, path).map(|problem| refused(path, problem));
        }
    }
}

impl Tool {
    /// Why the tool would refuse the down migration at `path`, or run other statements than dotfill; with the remedy.
    fn find_down_problem(&self, folder: &Folder, path: &Path) -> Option<String> {
        let (name, text) = (self.name, folder::text(path));
        let is = |tool: &Self| tool.name == name;
        let obstacle = match () {
            () if is(&goose::TOOL) => goose::obstacle(path).map(str::to_owned),
            () if is(&flyway::TOOL) => flyway::undo_obstacle(folder, path),
            () if is(&diesel::TOOL) => diesel::obstacle(path),
            () => None,
        };
        match obstacle {
            Some(why) => Some(format!(
                "{why}; undo the migration with {name}, or pass another down migration with --down FILE"
            )),
            None if is(&goose::TOOL) => goose::problem(&text),
            None if is(&dbmate::TOOL) => down::marker_problem(&text, "migrate:up"),
            None => down::unmarked_down_problem(&text, down::is_down(path)),
        }
    }
}
