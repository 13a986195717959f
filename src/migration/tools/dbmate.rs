//! dbmate: `VERSION_name.sql` with `-- migrate:up`, in the order of the names as text. Every file without a row is
//! pending, also an older one.

use std::path::Path;

use super::folder::{Folder, file_name, has_comment};
use super::{Claim, Entry, Tool};

pub(super) const TOOL: Tool = Tool {
    name: "dbmate",
    table: "schema_migrations",
    columns: &["version"],
    create: "CREATE TABLE IF NOT EXISTS \"schema_migrations\" (version varchar(128) primary key)",
    foreign_keys: |_| false,
    double_quoted_text: true,
    has_checksums: false,
    claim,
    list: |folder| Ok(list(folder)),
    review: |_, _, _| Ok(()),
    failed: None,
};

fn claim(folder: &Folder) -> Claim {
    let mut numbered = folder.scripts().filter(|path| version(path).is_some()).peekable();
    let is_marked = |path: &Path| has_comment(path, &["migrate:up"]);
    if numbered.peek().is_some() && numbered.all(|path| is_marked(path)) {
        Claim::Likely
    } else if folder.scripts().any(|path| is_marked(path)) {
        Claim::Possible
    } else {
        Claim::No
    }
}

fn version(path: &Path) -> Option<String> {
    let digits: String = file_name(path).chars().take_while(char::is_ascii_digit).collect();
    (!digits.is_empty()).then_some(digits)
}

fn list(folder: &Folder) -> Vec<Entry> {
    let mut paths: Vec<_> = folder.scripts().collect();
    paths.sort();
    let entry = |path: &std::path::PathBuf| {
        let version = version(path)?;
        Some(Entry::new(
            path.clone(),
            &version,
            format!("INSERT INTO schema_migrations (version) VALUES ('{version}')"),
            format!("DELETE FROM schema_migrations WHERE version = '{version}'"),
            format!("SELECT 1 FROM schema_migrations WHERE version = '{version}'"),
        ))
    };
    paths.into_iter().filter_map(entry).collect()
}
