//! Diesel: `VERSION_name/up.sql`. The version is what precedes the first underscore, without dashes, and is compared
//! as text.

use std::path::Path;

use super::folder::{Folder, file_name, title};
use super::{Claim, Entry, Tool};
use crate::db::quote::text;

pub(super) const TOOL: Tool = Tool {
    name: "diesel",
    table: "__diesel_schema_migrations",
    columns: &["version"],
    create: "CREATE TABLE IF NOT EXISTS __diesel_schema_migrations (
       version VARCHAR(50) PRIMARY KEY NOT NULL,
       run_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP
)",
    foreign_keys: |_| false,
    double_quoted_text: true,
    has_checksums: false,
    claim,
    list: |folder| Ok(list(folder)),
    review: |_, _, _| Ok(()),
    failed: None,
};

fn claim(folder: &Folder) -> Claim {
    if folder.all(|path| is_up(path) && title(path).starts_with(|c: char| c.is_ascii_digit())) {
        Claim::Likely
    } else if folder.scripts().any(|path| is_up(path)) {
        Claim::Possible
    } else {
        Claim::No
    }
}

fn is_up(path: &Path) -> bool {
    file_name(path).eq_ignore_ascii_case("up.sql")
}

fn list(folder: &Folder) -> Vec<Entry> {
    let entries = folder.scripts().filter(|path| is_up(path)).map(|path| {
        let version = title(path).split('_').next().unwrap_or_default().replace('-', "");
        let literal = text(&version);
        Entry::new(
            path.clone(),
            &version,
            format!("INSERT INTO __diesel_schema_migrations (version) VALUES ({literal})"),
            format!("DELETE FROM __diesel_schema_migrations WHERE version = {literal}"),
            format!("SELECT 1 FROM __diesel_schema_migrations WHERE version = {literal}"),
        )
    });
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by(|a, b| a.version.cmp(&b.version));
    entries
}
