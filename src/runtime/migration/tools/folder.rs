//! What a folder of migrations contains: flat files, `NAME/up.sql` (Diesel) and `NAME/migration.sql` (Prisma).

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::settings::SettingsFile;
use super::{down, flyway, numbered, order, refused};
use crate::db::DbError;
use crate::migration::MigrationError;
use crate::text::input;
pub use crate::text::input::{file_name, has_extension};

/// The names of a migration file that has a folder to itself.
const IN_OWN_FOLDER: [&str; 2] = ["up.sql", "migration.sql"];

/// The largest file whose checksum is computed. Applied files may be larger than those that dotfill runs.
const READ_BYTES_MAX: u64 = 256 << 20;

/// A folder, listed once.
#[derive(Clone, Debug)]
pub struct Folder {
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
            folder.names = entries.iter().map(|entry| file_name(entry)).collect();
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

    /// The paths of all that it contains.
    pub(super) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.names.iter().map(|name| self.path.join(name))
    }

    /// Whether it is the folder of a single `up.sql` or `migration.sql`.
    pub fn is_one_migration(&self) -> bool {
        matches!(&self.migrations[..], [only] if is_in_own_folder(only) && only.parent() == Some(&self.path))
    }

    /// A numbered migration that is not among [`Self::migrations`], because the folder is taken for one migration.
    pub fn hidden_migration(&self) -> Option<PathBuf> {
        let has_own = |path: &Path| IN_OWN_FOLDER.iter().any(|name| path.join(name).exists());
        let mut numbered = self.paths().filter(|path| self.is_one_migration() && is_numbered(path));
        numbered.find(|path| is_migration(path) && !self.migrations.contains(path) || has_own(path))
    }

    /// A numbered subfolder that has files, but not `name`.
    pub(super) fn subfolder_without(&self, name: &str) -> Option<PathBuf> {
        self.paths().filter(|path| is_numbered(path)).find(|path| {
            list(path).is_ok_and(|all| {
                !all.is_empty() && !all.iter().any(|one| file_name(one).eq_ignore_ascii_case(name))
            })
        })
    }

    /// The text of the nearest file of this name above the folder, such as the project's `package.json`.
    pub(super) fn project_file(&self, name: &str) -> String {
        SettingsFile::find(self, name).ok().flatten().map_or_default(|file| file.text)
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

/// The text of a file, with LF; empty if it cannot be read, which loading it reports.
pub(super) fn text(path: &Path) -> String {
    let bytes = input::open(path).and_then(|file| input::read_text(file, READ_BYTES_MAX));
    String::from_utf8_lossy(&bytes.unwrap_or_default()).replace("\r\n", "\n").replace('\r', "\n")
}

/// Whether a migration's name begins with a version, as those of all tools do.
pub fn is_numbered(path: &Path) -> bool {
    title(path).trim_start_matches('V').starts_with(|c: char| c.is_ascii_digit())
}

/// Whether a file has a comment line that begins with these words, in any letter case.
pub(super) fn has_comment(path: &Path, words: &[&str]) -> bool {
    text(path).to_ascii_lowercase().lines().any(|line| {
        let comment = line.trim_start().strip_prefix("--").unwrap_or_default();
        comment.split_whitespace().take(words.len()).eq(words.iter().copied())
    })
}

/// Whether a file is an up migration, judged by its name and, for TOML, by its top-level keys.
pub fn is_migration(path: &Path) -> bool {
    has_extension(path, "sql") && !down::is_down(path)
        || has_extension(path, "toml") && !is_other_toml(path)
}

/// Whether a file takes its name from its folder.
pub fn is_in_own_folder(path: &Path) -> bool {
    IN_OWN_FOLDER.iter().any(|name| file_name(path).eq_ignore_ascii_case(name))
}

/// The name that people know a migration by: its folder's, or its own without the extension.
pub fn title(path: &Path) -> String {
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

/// Whether the text of a migration has a part with statements that is marked as its way down.
pub(crate) fn marks_way_down(whole: &str) -> bool {
    down::only_down(whole).is_ok_and(|own| own != whole && down::has_statement(&own))
}

/// The file that has the way down of a migration: its own if it marks one, else the one that its tool keeps beside it.
pub fn way_down(path: &Path) -> Option<PathBuf> {
    if marks_way_down(&text(path)) {
        return Some(path.to_owned());
    }
    let name = file_name(path).to_lowercase();
    let stem = name.strip_suffix(".sql")?;
    let wanted = match stem {
        "up" | "migration" => "down.sql".to_owned(),
        _ => format!("{}.down.sql", stem.strip_suffix(".up").unwrap_or(stem)),
    };
    // Flyway, sqlx and golang-migrate pair the two files by their version alone.
    let of_flyway = flyway::Name::read(&name).map(|own| flyway::canonical(&own.version));
    let number = |name: &str, end: &str| Some(numbered(name.strip_suffix(end)?)?.0);
    let own_number = number(&name, ".up.sql");
    let is_partner = |other: &str| {
        other == wanted
            || of_flyway.is_some() && flyway::undone_version(other) == of_flyway
            || own_number.is_some() && number(other, ".down.sql") == own_number
    };
    let lower = |path: &PathBuf| file_name(path).to_lowercase();
    let partners =
        down::siblings(path).filter(|other| is_partner(&lower(other)) && down::is_down(other));
    let nearest = partners.min_by_key(|other| (lower(other) != wanted, other.clone()));
    nearest.filter(|other| down::has_statement(&text(other)))
}
