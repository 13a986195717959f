//! What a folder of migrations contains: flat files, `NAME/up.sql` (Diesel) and `NAME/migration.sql` (Prisma).

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::{down, order, refused};
use crate::db::DbError;
pub(crate) use crate::migration::input::{file_name, has_extension};
use crate::migration::{MigrationError, input};

/// The names of a migration file that has a folder to itself.
const IN_OWN_FOLDER: [&str; 2] = ["up.sql", "migration.sql"];

/// The largest file whose checksum is computed. Applied files may be larger than those that dotfill runs.
const READ_BYTES_MAX: u64 = 256 << 20;

/// A folder, listed once.
#[derive(Debug)]
pub(crate) struct Folder {
    pub path: PathBuf,
    /// The names in it that are not hidden, sorted by their bytes.
    pub(super) names: Vec<String>,
    /// Its up migrations, SQL and TOML, in the order of [`order::sort`].
    pub migrations: Vec<PathBuf>,
}

impl Folder {
    pub fn read(path: &Path) -> Result<Self, DbError> {
        let mut folder = Self { path: path.to_owned(), names: Vec::new(), migrations: Vec::new() };
        let entries = list(path)?;
        if let Some(only) = entries.iter().find(|entry| is_in_own_folder(entry)) {
            folder.migrations.push(only.clone());
            return Ok(folder);
        }
        for entry in entries {
            folder.names.push(file_name(&entry));
            if entry.is_dir() {
                folder
                    .migrations
                    .extend(list(&entry)?.into_iter().find(|one| is_in_own_folder(one)));
            } else if is_migration(&entry) {
                folder.migrations.push(entry);
            }
        }
        order::sort(&mut folder.migrations);
        Ok(folder)
    }

    /// Its SQL migrations.
    pub(super) fn scripts(&self) -> impl Iterator<Item = &PathBuf> {
        self.migrations.iter().filter(|path| has_extension(path, "sql"))
    }

    /// Whether it has SQL migrations, and all of them pass `test`.
    pub(super) fn all(&self, test: impl Fn(&Path) -> bool) -> bool {
        self.scripts().next().is_some() && self.scripts().all(|path| test(path))
    }

    /// The text of the nearest file of this name above the folder, such as the project's `package.json`.
    pub(super) fn project_file(&self, name: &str) -> String {
        let real = self.path.canonicalize().unwrap_or_default();
        let file = real.ancestors().find_map(|folder| input::open(&folder.join(name)).ok());
        file.and_then(|file| input::read_settings(file).ok()).unwrap_or_default()
    }
}

/// The entries of a folder that are not hidden, sorted. `lost+found`, which only root can list, has none.
fn list(folder: &Path) -> Result<Vec<PathBuf>, DbError> {
    if folder.ends_with("lost+found") {
        return Ok(Vec::new());
    }
    let entries = std::fs::read_dir(folder)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>());
    let mut entries = entries.map_err(DbError::io(folder, "list it"))?;
    entries.retain(|path| !file_name(path).starts_with('.'));
    entries.sort();
    Ok(entries)
}

/// The bytes of a file.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, MigrationError> {
    let mut bytes = Vec::new();
    match input::open(path).and_then(|file| file.take(READ_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Ok(size) if size as u64 <= READ_BYTES_MAX => Ok(bytes),
        Ok(_) => {
            Err(refused(path, format!("a file of the folder has at most {READ_BYTES_MAX} bytes")))
        }
        Err(error) => Err(refused(
            path,
            format!("cannot read the migration file: {error}; check the path and its permissions"),
        )),
    }
}

/// Whether a file has a comment line that begins with these words, in any letter case.
pub(super) fn has_comment(path: &Path, words: &[&str]) -> bool {
    let text = String::from_utf8_lossy(&read(path).unwrap_or_default()).to_ascii_lowercase();
    text.trim_start_matches('\u{feff}').split(['\n', '\r']).any(|line| {
        let comment = line.trim_start().strip_prefix("--").unwrap_or_default();
        comment.split_whitespace().take(words.len()).eq(words.iter().copied())
    })
}

/// Whether a file is an up migration, judged by its name and, for TOML, by its top-level keys.
pub(crate) fn is_migration(path: &Path) -> bool {
    has_extension(path, "sql") && !down::is_down(path)
        || has_extension(path, "toml") && !is_other_toml(path)
}

/// Whether a file takes its name from its folder.
pub(crate) fn is_in_own_folder(path: &Path) -> bool {
    IN_OWN_FOLDER.iter().any(|name| file_name(path).eq_ignore_ascii_case(name))
}

/// The name that people know a migration by: its folder's, or its own without the extension.
pub(crate) fn title(path: &Path) -> String {
    let name = if is_in_own_folder(path) {
        path.parent().and_then(Path::file_name)
    } else {
        path.file_stem()
    };
    name.unwrap_or_default().to_string_lossy().into_owned()
}

/// Whether it is valid TOML of another tool, such as Prisma's `migration_lock.toml`.
fn is_other_toml(path: &Path) -> bool {
    let text = input::open(path).and_then(input::read_settings);
    let table = text.ok().and_then(|text| text.parse::<toml::Table>().ok());
    table.is_some_and(|table| {
        !["id", "change", "changes"].iter().any(|key| table.contains_key(*key))
    })
}
