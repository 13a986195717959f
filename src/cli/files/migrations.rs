//! Which migration files a folder or several arguments name, and in which order they run.
//!
//! Understands the layouts of other tools: flat files, `NAME/up.sql` (Diesel) and
//! `NAME/migration.sql` (Prisma). Down migrations and the tools' own files are left out.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use crate::db::DbError;
use crate::migration::input;

/// The names of a migration file that has a folder to itself.
const IN_OWN_FOLDER: [&str; 2] = ["up.sql", "migration.sql"];

/// Lists the migration files of a folder, in order.
pub(crate) fn in_folder(folder: &Path) -> Result<Vec<PathBuf>, DbError> {
    if let Some(only) = own_file(folder)? {
        return Ok(vec![only]);
    }
    let entries = std::fs::read_dir(folder)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>());
    let mut found = Vec::new();
    for path in entries.map_err(DbError::io(folder, "list it"))? {
        if file_name(&path).starts_with('.') {
            continue;
        }
        if path.is_dir() {
            found.extend(own_file(&path)?);
        } else if is_migration(&path) {
            found.push(path);
        }
    }
    sort(&mut found);
    Ok(found)
}

/// Whether a file is an up migration, judged by its name and, for TOML, by its top-level keys.
pub(crate) fn is_migration(path: &Path) -> bool {
    match path.extension() {
        Some(extension) if extension.eq_ignore_ascii_case("sql") => !is_down(path),
        Some(extension) if extension.eq_ignore_ascii_case("toml") => !is_other_toml(path),
        _ => false,
    }
}

/// Sorts by name, with numbers by their value: `2_a.sql` comes before `10_b.sql`.
pub(crate) fn sort(paths: &mut [PathBuf]) {
    paths.sort_by_cached_key(|path| {
        let is_in_own_folder = IN_OWN_FOLDER.contains(&file_name(path).as_str());
        let name = if is_in_own_folder {
            path.parent().and_then(Path::file_name)
        } else {
            path.file_stem()
        };
        (order_key(&name.unwrap_or_default().to_string_lossy()), path.clone())
    });
}

/// Replaces each run of digits by a form whose byte order is its numeric order.
fn order_key(name: &str) -> Vec<u8> {
    let mut key = Vec::new();
    for run in name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            let digits = &run[run.iter().take_while(|digit| **digit == b'0').count()..];
            key.extend([b'0', u8::try_from(digits.len()).unwrap_or(u8::MAX)]);
            key.extend(digits);
        } else if run == b"." {
            // The dot of a version: `V1.1__b` comes after `V1__a`.
            key.push(u8::MAX);
        } else {
            key.extend(run);
        }
    }
    key
}

/// The migration of a folder that holds exactly one.
fn own_file(folder: &Path) -> Result<Option<PathBuf>, DbError> {
    for path in IN_OWN_FOLDER.map(|name| folder.join(name)) {
        match path.symlink_metadata() {
            Ok(_) => return Ok(Some(path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(DbError::io(folder, "list it")(error)),
        }
    }
    Ok(None)
}

/// Whether a SQL file is the way back of another one.
fn is_down(path: &Path) -> bool {
    let name = file_name(path);
    let lower = name.to_ascii_lowercase();
    let has_sibling = |name: String| path.with_file_name(name).exists();
    let is_half_of_pair = |(down, up): (&str, &str)| {
        name.strip_suffix(down).is_some_and(|stem| has_sibling(format!("{stem}{up}")))
    };
    let is_flyway_undo = name
        .strip_prefix('U')
        .and_then(|rest| rest.split_once("__"))
        .is_some_and(|(version, _)| version.starts_with(|c: char| c.is_ascii_digit()));
    lower == "down.sql"
        || [".down.", ".undo.", ".rollback."].iter().any(|part| lower.contains(part))
        || [("_down.sql", "_up.sql"), ("-down.sql", "-up.sql")].into_iter().any(is_half_of_pair)
        || is_flyway_undo
}

/// Whether it is valid TOML of another tool, such as Prisma's `migration_lock.toml`.
fn is_other_toml(path: &Path) -> bool {
    let text = input::open(path).and_then(input::read_settings);
    let table = text.ok().and_then(|text| text.parse::<toml::Table>().ok());
    table.is_some_and(|table| {
        !["id", "change", "changes"].iter().any(|key| table.contains_key(*key))
    })
}

fn file_name(path: &Path) -> String {
    path.file_name().map(OsStr::to_string_lossy).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_yields_its_up_migrations_in_order() {
        let wanted = [
            "1_a.up.sql",
            "2_b/up.sql",
            "003_c/migration.sql",
            "4_scale_down.sql",
            "5_e_up.sql",
            "10_d.toml",
            "V1__f.sql",
            "V1.1__g.sql",
        ];
        let ignored = [
            "1_a.down.sql",
            "2_b/down.sql",
            "5_e_down.sql",
            "U1__f.sql",
            "migration_lock.toml",
            "meta/_journal.json",
            "README.md",
            "._1_a.sql",
        ];
        let folder = tempfile::tempdir().expect("a folder");
        for name in wanted.iter().chain(&ignored) {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("a subfolder");
            let text = if name.contains("lock") { "provider = 'sqlite'" } else { "id = 'd'" };
            std::fs::write(path, text).expect("a file");
        }
        let found = in_folder(folder.path()).expect("a listing");
        assert_eq!(found, wanted.map(|name| folder.path().join(name)));
    }
}
