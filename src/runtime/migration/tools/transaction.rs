//! Whether a tool runs a file in a transaction, where `SQLite` ignores `PRAGMA foreign_keys`.

use std::path::Path;

use super::folder::{self, Folder};
use super::settings::variable;
use super::{Tool, dbmate, diesel, down, drizzle, golang_migrate, goose, sqlx};
use crate::text::tokens::Tokens;

impl Tool {
    /// Whether the migration at `path` sets foreign keys inside the tool's transaction.
    pub fn ignores_key_pragma(&self, folder: &Folder, path: &Path) -> bool {
        let text = folder::text(path).to_ascii_lowercase();
        text.contains("foreign_keys")
            && self.has_transaction(folder, path, &text, "migrate:up")
            && sets_keys_before_commit(&down::without_marked_down(&text))
    }

    /// The same for the down migration in the file at `path`.
    pub(super) fn ignores_key_pragma_going_down(&self, folder: &Folder, path: &Path) -> bool {
        let text = folder::text(path).to_ascii_lowercase();
        self.has_transaction(folder, path, &text, "migrate:down")
            && down::sections(&text)
                .is_ok_and(|all| all.iter().any(|sql| sets_keys_before_commit(sql)))
    }

    /// Prisma has none, and Flyway leaves it out for this pragma. dbmate has an option after each `marker`.
    fn has_transaction(&self, folder: &Folder, path: &Path, text: &str, marker: &str) -> bool {
        let comments = || text.lines().filter(|line| line.trim_start().starts_with("--"));
        let says =
            |words: &[&str]| comments().any(|line| words.iter().all(|word| line.contains(word)));
        let is = |tool: &Self| tool.name == self.name;
        match () {
            () if is(&dbmate::TOOL) => {
                comments().any(|line| line.contains(marker) && !line.contains("transaction:false"))
            }
            () if is(&goose::TOOL) => !says(&["+goose", "no transaction"]),
            () if is(&sqlx::TOOL) => !text.starts_with("-- no-transaction"),
            () if is(&golang_migrate::TOOL) => variable(folder, "DATABASE_URL")
                .is_none_or(|url| !url.contains("x-no-tx-wrap=true")),
            () if is(&diesel::TOOL) => {
                let settings =
                    folder::text(&path.with_file_name("metadata.toml")).parse::<toml::Table>();
                let setting =
                    settings.ok().and_then(|all| all.get("run_in_transaction")?.as_bool());
                setting.unwrap_or(true)
            }
            () => is(&drizzle::TOOL),
        }
    }
}

/// A file may end the tool's transaction itself, in order to set them.
fn sets_keys_before_commit(sql: &str) -> bool {
    let Ok(tokens) = Tokens::new(sql) else { return false };
    let begins_statement = |at: &usize| *at == 0 || tokens.is(at - 1, ";");
    let commits =
        |at: &usize| tokens.is(*at, "commit") || tokens.skip(*at, "end transaction") > *at;
    let mut starts = tokens.all().filter(begins_statement).take_while(|at| !commits(at));
    starts.any(|at| {
        tokens.is(at, "pragma") && tokens.qualified_name(at + 1).0.as_str() == "foreign_keys"
    })
}
