//! goose: `VERSION_name.sql` with `-- +goose Up`, and `VERSION_name.go`, in the order of the versions. The newest row
//! of a version says whether it is applied.

use std::path::{Path, PathBuf};

use super::folder::{self, Folder, file_name, has_comment, has_extension};
use super::settings::{check_variable, variable};
use super::{Claim, Entry, ForeignKeys, Tool, down, numbered, refuse_out_of_order, versions};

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
    foreign_keys: |folder| ForeignKeys::unless_named(variable(folder, "GOOSE_DBSTRING")),
    double_quoted_text: true,
    has_checksums: false,
    claim,
    settings: |folder| check_variable(folder, "GOOSE_TABLE", TOOL.table),
    list: |folder| Ok(list(folder)),
    recorded: |conn| versions(conn, RECORDED),
    review: |_, entries, states| {
        refuse_out_of_order(entries, states, "goose -allow-missing up");
        Ok(())
    },
    failed: None,
};

/// Version 0 only marks that the table exists.
const RECORDED: &str = "SELECT CAST(version_id AS TEXT) FROM goose_db_version \
    WHERE id IN (SELECT max(id) FROM goose_db_version GROUP BY version_id) \
    AND is_applied AND version_id <> 0 ORDER BY id";

fn claim(folder: &Folder) -> Claim {
    let is_marked = |path: &Path| has_comment(path, &["+goose", "up"]);
    match Claim::by_files(folder, |path| is_marked(path) && numbered(&file_name(path)).is_some()) {
        Claim::No => Claim::by_files(folder, is_marked).min(Claim::Possible),
        claim => claim,
    }
}

/// What may follow `+goose`, in lower case.
const ANNOTATIONS: [&str; 7] =
    ["up", "down", "statementbegin", "statementend", "no transaction", "envsub on", "envsub off"];

/// Why goose would refuse a SQL file.
pub(super) fn problem(sql: &str) -> Option<String> {
    let mut has_up = false;
    for line in sql.lines().filter(|line| line.trim_start().starts_with("--")) {
        let Some((_, rest)) = line.split_once("+goose") else { continue };
        let annotation = rest.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
        if !ANNOTATIONS.contains(&annotation.as_str()) {
            return Some(format!("goose does not know the annotation {line:?}; correct it"));
        }
        if annotation == "up" && std::mem::replace(&mut has_up, true) {
            return Some("goose refuses a second `-- +goose Up`; correct it".to_owned());
        }
    }
    down::marker_problem(sql, "+goose Up")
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

/// Why only goose can run a file, if so.
pub(super) fn obstacle(path: &Path) -> Option<&'static str> {
    if has_extension(path, "go") {
        return Some("it is Go code, not SQL");
    }
    has_comment(path, &["+goose", "envsub", "on"])
        .then_some("it substitutes environment variables (ENVSUB ON)")
}

fn entry(version: i64, path: PathBuf) -> Entry {
    let obstacle = obstacle(&path);
    let is_sql = has_extension(&path, "sql");
    let problem = is_sql.then(|| problem(&folder::text(&path))).flatten();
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
    let entry = Entry { obstacle: obstacle.map(remedy), ..entry }.stopped_by(problem);
    // Also if no file has that version any more.
    let later = format!(
        "SELECT 1 FROM goose_db_version WHERE version_id > {version} AND is_applied \
         AND id IN (SELECT max(id) FROM goose_db_version GROUP BY version_id)"
    );
    let problem = "it is pending, but the history has a later version, so it may have run under that \
                   number; restore the old name, give it a newer version, or apply it with \
                   `goose -allow-missing up`";
    entry.ending_in(if is_sql { ".sql" } else { ".go" }).stopped_if(later, problem.to_owned())
}
