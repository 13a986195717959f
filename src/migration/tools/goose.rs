//! goose: `VERSION_name.sql` with `-- +goose Up`, and `VERSION_name.go`, in the order of the versions. The newest row
//! of a version says whether it is applied.

use std::path::{Path, PathBuf};

use super::folder::{Folder, file_name, has_comment, has_extension};
use super::{Claim, Entry, Tool, numbered, refuse_out_of_order};

pub(super) const TOOL: Tool = Tool {
    name: "goose",
    table: "goose_db_version",
    columns: &["id", "version_id", "is_applied"],
    create: "CREATE TABLE IF NOT EXISTS goose_db_version (\n\
             \t\tid INTEGER PRIMARY KEY AUTOINCREMENT,\n\
             \t\tversion_id INTEGER NOT NULL,\n\
             \t\tis_applied INTEGER NOT NULL,\n\
             \t\ttstamp TIMESTAMP DEFAULT (datetime('now'))\n\
             \t);
             INSERT INTO goose_db_version (version_id, is_applied) \
             SELECT 0, 1 WHERE NOT EXISTS (SELECT 1 FROM goose_db_version)",
    foreign_keys: |_| false,
    double_quoted_text: true,
    has_checksums: false,
    claim,
    list: |folder| Ok(list(folder)),
    review: |_, entries, states| {
        refuse_out_of_order(entries, states, "goose -allow-missing up");
        Ok(())
    },
    failed: None,
};

fn claim(folder: &Folder) -> Claim {
    let is_marked = |path: &Path| has_comment(path, &["+goose", "up"]);
    if folder.all(|path| is_marked(path) && numbered(&file_name(path)).is_some()) {
        Claim::Likely
    } else if folder.scripts().any(|path| is_marked(path)) {
        Claim::Possible
    } else {
        Claim::No
    }
}

fn list(folder: &Folder) -> Vec<Entry> {
    let is_code =
        |name: &&String| has_extension(name.as_ref(), "go") && !name.ends_with("_test.go");
    let code = folder.names.iter().filter(is_code).map(|name| folder.path.join(name));
    let with_version = |path: PathBuf| Some((numbered(&file_name(&path))?.0, path));
    let mut files: Vec<_> =
        folder.scripts().cloned().chain(code).filter_map(with_version).collect();
    files.sort();
    files.into_iter().map(|(version, path)| entry(version, path)).collect()
}

fn entry(version: i64, path: PathBuf) -> Entry {
    let obstacle = if has_extension(&path, "go") {
        Some("it is Go code, not SQL")
    } else {
        has_comment(&path, &["+goose", "envsub", "on"])
            .then_some("it substitutes environment variables (ENVSUB ON)")
    };
    let entry = Entry::new(
        path,
        &version.to_string(),
        format!("INSERT INTO goose_db_version (version_id, is_applied) VALUES ({version}, 1)"),
        format!("DELETE FROM goose_db_version WHERE version_id = {version}"),
        format!(
            "SELECT 1 WHERE (SELECT is_applied FROM goose_db_version \
             WHERE version_id = {version} ORDER BY id DESC LIMIT 1)"
        ),
    );
    let remedy = |why| format!("{why}; apply it with `goose up-by-one`");
    Entry { obstacle: obstacle.map(remedy), ..entry }
}
