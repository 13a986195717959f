//! Diesel: `VERSION_name/up.sql`. The version is what precedes the first underscore, without dashes, and is compared
//! as text.

use std::path::Path;

use super::folder::{self, Folder, file_name, title};
use super::{Claim, Entry, ForeignKeys, Tool, versions};
use crate::db::quote::text;
use crate::text::tokens::Tokens;

pub(super) const TOOL: Tool = Tool {
    name: "diesel",
    table: "__diesel_schema_migrations",
    columns: &["version"],
    create: "CREATE TABLE IF NOT EXISTS __diesel_schema_migrations (
       version VARCHAR(50) PRIMARY KEY NOT NULL,
       run_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP
)",
    foreign_keys,
    double_quoted_text: true,
    has_checksums: false,
    claim,
    settings,
    list: |folder| Ok(list(folder)),
    recorded: |conn| versions(conn, "SELECT CAST(version AS TEXT) FROM __diesel_schema_migrations"),
    review: |_, _, _| Ok(()),
    failed: None,
};

/// Diesel sets no pragma. The `SQLite` that libsqlite3-sys bundles is built to enforce foreign keys,
/// and that of most systems is not.
fn foreign_keys(folder: &Folder) -> ForeignKeys {
    const DOUBT: &str = "Diesel enforces them with a bundled SQLite, as its prebuilt command has, \
                         but not with that of most systems";
    let manifest: toml::Table = folder.project_file("Cargo.toml").parse().unwrap_or_default();
    let bundles = |name: &str| {
        let dependency = manifest.get("dependencies")?.get(name)?;
        let mut features =
            dependency.get("features")?.as_array()?.iter().filter_map(toml::Value::as_str);
        let is_bundled =
            |feature: &str| feature == "bundled" || feature.starts_with("bundled-sqlcipher");
        Some(features.any(is_bundled) && dependency.get("optional").is_none())
    };
    if ["libsqlite3-sys", "rusqlite"].into_iter().any(|name| bundles(name) == Some(true)) {
        ForeignKeys::On
    } else {
        ForeignKeys::AssumedOff(DOUBT)
    }
}

fn claim(folder: &Folder) -> Claim {
    let is_own = |path: &Path| is_up(path) && title(path).starts_with(|c: char| c.is_ascii_digit());
    Claim::by_files(folder, is_own).max(Claim::by_files(folder, is_up).min(Claim::Possible))
}

fn settings(folder: &Folder) -> Result<(), String> {
    let problem = |path: std::path::PathBuf| format!("{} has no up.sql", path.display());
    folder.subfolder_without("up.sql").map(problem).map_or(Ok(()), Err)
}

/// Why only Diesel can run a file, if so.
pub(super) fn obstacle(path: &Path) -> Option<String> {
    const FUNCTION: &str = "diesel_manage_updated_at";
    let sql = folder::text(path);
    let tokens = Tokens::new(&sql).ok()?;
    tokens
        .all()
        .any(|at| tokens.call(at).is_some_and(|name| name == FUNCTION))
        .then(|| format!("it calls {FUNCTION}(), which only Diesel has"))
}

fn is_up(path: &Path) -> bool {
    file_name(path).eq_ignore_ascii_case("up.sql")
}

fn list(folder: &Folder) -> Vec<Entry> {
    let entries = folder.scripts().filter(|path| is_up(path)).map(|path| {
        let version = title(path).split('_').next().unwrap_or_default().replace('-', "");
        let literal = text(&version);
        let entry = Entry::new(
            path.clone(),
            &version,
            format!("INSERT INTO __diesel_schema_migrations (version) VALUES ({literal})"),
            format!("DELETE FROM __diesel_schema_migrations WHERE version = {literal}"),
            format!("SELECT 1 FROM __diesel_schema_migrations WHERE version = {literal}"),
        );
        let obstacle =
            obstacle(path).map(|why| format!("{why}; apply it with `diesel migration run`"));
        Entry { obstacle, ..entry }.ending_in("up.sql")
    });
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by_key(|entry| entry.version.clone());
    entries
}
