//! dbmate: `VERSION_name.sql` with `-- migrate:up`, in the order of the names as text. Every file without a row is
//! pending, also an older one.

use std::path::Path;

use super::folder::{self, Folder, file_name, has_comment};
use super::settings::{check_one_folder, check_variable, variable};
use super::{Claim, Entry, ForeignKeys, Tool, down, versions};

pub(super) const TOOL: Tool = Tool {
    name: "dbmate",
    table: "schema_migrations",
    columns: &["version"],
    create: "CREATE TABLE IF NOT EXISTS \"schema_migrations\" (version varchar(128) primary key)",
    foreign_keys: |folder| ForeignKeys::unless_named(variable(folder, "DATABASE_URL")),
    double_quoted_text: true,
    has_checksums: false,
    claim,
    settings,
    list: |folder| Ok(list(folder)),
    recorded: |conn| {
        versions(conn, "SELECT CAST(version AS TEXT) FROM schema_migrations WHERE version NOT NULL")
    },
    review: |_, _, _| Ok(()),
    failed: None,
};

fn settings(folder: &Folder) -> Result<(), String> {
    let folders = variable(folder, "DBMATE_MIGRATIONS_DIR").unwrap_or_default();
    check_one_folder("DBMATE_MIGRATIONS_DIR", &folders)?;
    check_variable(folder, "DBMATE_MIGRATIONS_TABLE", TOOL.table)
}

fn claim(folder: &Folder) -> Claim {
    let mut numbered = folder.scripts().filter(|path| version(path).is_some()).peekable();
    let is_marked = |path: &Path| has_comment(path, &["migrate:up"]);
    let numbered_and_marked =
        || folder.scripts().any(|path| version(path).is_some() && is_marked(path));
    if numbered.peek().is_some() && numbered.all(|path| is_marked(path)) {
        Claim::Likely
    } else if numbered_and_marked() {
        Claim::by_files(folder, is_marked).min(Claim::Partial)
    } else {
        Claim::by_files(folder, is_marked).min(Claim::Possible)
    }
}

fn version(path: &Path) -> Option<String> {
    let digits: String = file_name(path).chars().take_while(char::is_ascii_digit).collect();
    (!digits.is_empty()).then_some(digits)
}

fn list(folder: &Folder) -> Vec<Entry> {
    let mut paths: Vec<_> = folder.scripts().collect();
    paths.sort();
    let is_strict = variable(folder, "DBMATE_STRICT")
        .is_some_and(|value| ["1", "t", "true"].contains(&value.to_lowercase().as_str()));
    let entry = |path: &std::path::PathBuf| {
        let version = version(path)?;
        let entry = Entry::new(
            path.clone(),
            &version,
            format!("INSERT INTO schema_migrations (version) VALUES ('{version}')"),
            format!("DELETE FROM schema_migrations WHERE version = '{version}'"),
            format!("SELECT 1 FROM schema_migrations WHERE version = '{version}'"),
        );
        let problem = down::marker_problem(&folder::text(path), "migrate:up");
        let entry = entry.ending_in(".sql").stopped_by(problem);
        if !is_strict {
            return Some(entry);
        }
        let problem = "it is pending, but a later version is applied, and DBMATE_STRICT is set; give \
                       it a newer version";
        let later = format!("SELECT 1 FROM schema_migrations WHERE version > '{version}'");
        Some(entry.stopped_if(later, problem.to_owned()))
    };
    paths.into_iter().filter_map(entry).collect()
}
