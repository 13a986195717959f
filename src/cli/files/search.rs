//! Finds databases in folders and by patterns, and leaves nothing out silently.
//!
//! The `glob` crate's own walk drops unreadable folders, dangling links and names that are not
//! UTF-8, so only its matching of single names is used.
//!
//! In a folder, a file without `SQLite`'s header fails if it is named like a database. Otherwise it
//! is reported as skipped, as `Thumbs.db` and `._*` always are.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use glob::Pattern;

use super::control;
use super::file::{File, Identity};
use crate::db::{self, DbError};

/// A file with one of these extensions is expected to be a database.
const EXTENSIONS: [&str; 6] = ["db", "db3", "s3db", "sl3", "sqlite", "sqlite3"];
/// The size of every database is a multiple of the smallest page size.
const PAGE_BYTES_MIN: u64 = 512;

/// The result of one listing.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    /// The databases, largest first. Includes paths that should be databases but are missing,
    /// unreadable or damaged: opening them reports the error.
    pub files: Vec<File>,
    /// Databases of size zero.
    pub empty: usize,
    /// Folders that could not be listed, and why.
    pub unlisted: Vec<(PathBuf, String)>,
    /// Entries that are not databases.
    pub skipped: Vec<PathBuf>,
    /// Control folders without a database beside them. Their run may have begun on databases that were deleted since.
    pub deserted: Vec<PathBuf>,
    /// Why a folder may hold backups too, with the remedy.
    pub backups: Option<String>,
}

/// One listing in progress.
pub(super) struct Search<'s> {
    is_known: &'s dyn Fn(&Identity) -> bool,
    listed: Listed,
    /// Files in folders that do not start with a database header.
    others: Vec<File>,
    /// Folders already entered, with the number of pattern parts left. Links can form cycles.
    entered: HashSet<(Identity, usize)>,
}

/// One component of a pattern.
enum Part {
    Name(OsString),
    Match(Pattern),
    /// `**`
    AnyFolders,
}

impl<'s> Search<'s> {
    pub fn new(is_known: &'s dyn Fn(&Identity) -> bool) -> Self {
        Self { is_known, listed: Listed::default(), others: Vec::new(), entered: HashSet::new() }
    }

    /// Adds paths that the user named: each must be a database.
    pub fn add_named(&mut self, paths: Vec<PathBuf>) {
        for path in paths.into_iter().filter(|path| !is_sidecar(path)) {
            let meta = fs::metadata(&path).ok();
            self.add_file(path, meta);
        }
    }

    fn add_file(&mut self, path: PathBuf, meta: Option<fs::Metadata>) {
        match meta {
            Some(meta) if meta.is_file() && meta.len() == 0 => self.listed.empty += 1,
            Some(meta) => self.listed.files.push(File::new(path, &meta)),
            None => self.listed.files.push(File::missing(path)),
        }
    }

    /// Adds every database in a folder and its subfolders.
    pub fn add_folder(&mut self, folder: &Path) {
        let before = self.listed.files.len();
        self.add_below(folder);
        let found = self.listed.files[before..].iter().filter(|file| file.size > 0);
        let paths: Vec<PathBuf> = found.map(|file| file.path.clone()).collect();
        let earlier = self.listed.backups.take();
        self.listed.backups = earlier.or_else(|| super::backups::find_problem(folder, &paths));
    }

    fn add_below(&mut self, folder: &Path) {
        for path in self.enter(folder, 0).into_iter().filter(|path| !is_sidecar(path)) {
            let meta = match fs::metadata(&path) {
                Ok(meta) => meta,
                // A temporary file that is gone already.
                Err(_) if !path.is_symlink() && is_absent(&path) => continue,
                Err(_) => {
                    self.listed.files.push(File::missing(path));
                    continue;
                }
            };
            let file = File::new(path, &meta);
            if meta.is_dir() && leads_upwards(&file.path) {
                self.listed.skipped.push(file.path);
            } else if meta.is_dir() {
                self.add_below(&file.path);
            } else if !meta.is_file() {
                self.listed.skipped.push(file.path);
            } else if (self.is_known)(&file.identity) || may_be_database(&file.path) {
                self.listed.files.push(file);
            } else {
                self.others.push(file);
            }
        }
    }

    /// Adds every file that a pattern matches.
    pub fn add_matches(&mut self, pattern: &Path) -> Result<(), DbError> {
        let part = |name: &OsStr| match name.as_bytes() {
            b"**" => Ok(Part::AnyFolders),
            _ if is_pattern(name) => Pattern::new(&name.to_string_lossy()).map(Part::Match),
            _ => Ok(Part::Name(name.to_owned())),
        };
        let everything = pattern.ends_with("**").then_some(OsStr::new("*"));
        let parts: Result<Vec<_>, _> = pattern.iter().chain(everything).map(part).collect();
        let parts = parts.map_err(|error| {
            let remedy = "write it as tenants/*.db, or tenants/**/*.db to include subfolders";
            DbError::unusable(pattern, format!("not a pattern: {error}"), remedy)
        })?;
        self.entered.clear();
        self.expand(PathBuf::new(), &parts);
        Ok(())
    }

    /// Decides about the files without a header. One that is named like a database is a damaged
    /// or a new one, not an unrelated file.
    pub fn finish(mut self) -> Listed {
        let extension = |file: &File| file.path.extension().map(OsStr::to_owned);
        let in_use: HashSet<_> = self.listed.files.iter().map(extension).collect();
        for file in self.others {
            let has_pages = file.size > 0 && file.size % PAGE_BYTES_MIN == 0;
            let is_like_others = has_pages && in_use.contains(&extension(&file));
            if !has_database_extension(&file.path) && !is_like_others || is_desktop_file(&file.path)
            {
                self.listed.skipped.push(file.path);
            } else if file.size == 0 {
                self.listed.empty += 1;
            } else {
                self.listed.files.push(file);
            }
        }
        self.listed
    }

    /// Matches the remaining `parts` below `path`.
    fn expand(&mut self, path: PathBuf, parts: &[Part]) {
        let Some((part, rest)) = parts.split_first() else {
            let meta = fs::metadata(&path).ok();
            if meta.as_ref().is_some_and(fs::Metadata::is_dir) || is_desktop_file(&path) {
                self.listed.skipped.push(path);
            } else if (meta.is_some() || !is_absent(&path)) && !is_sidecar(&path) {
                self.add_file(path, meta);
            }
            return;
        };
        if is_dangling(&path) {
            // A link to a disk that is not mounted may hide any number of matches.
            return self.listed.files.push(File::missing(path));
        }
        match part {
            Part::Name(name) => self.expand(path.join(name), rest),
            Part::Match(pattern) => {
                for entry in self.enter(&path, parts.len()) {
                    if pattern.matches(&entry.file_name().unwrap_or_default().to_string_lossy()) {
                        self.expand(entry, rest);
                    }
                }
            }
            Part::AnyFolders => {
                self.expand(path.clone(), rest);
                for entry in self.enter(&path, parts.len()) {
                    if entry.is_dir() && !leads_upwards(&entry) || is_dangling(&entry) {
                        self.expand(entry, parts);
                    }
                }
            }
        }
    }

    /// Returns the entries of a folder in name order; none if it was entered before.
    fn enter(&mut self, folder: &Path, parts_left: usize) -> Vec<PathBuf> {
        let place = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
        let names = fs::metadata(place).and_then(|meta| {
            if !meta.is_dir() || !self.entered.insert((Identity::of(&meta), parts_left)) {
                return Ok(Vec::new());
            }
            fs::read_dir(place)?.map(|entry| Ok(entry?.file_name())).collect()
        });
        let mut names: Vec<OsString> = names.unwrap_or_else(|error| {
            // Only root can read `lost+found`, which the top folder of many file systems has.
            if !is_absent(place) && !place.ends_with("lost+found") {
                self.listed.unlisted.push((place.to_owned(), error.to_string()));
            }
            Vec::new()
        });
        if names.iter().any(|name| name == control::FOLDER)
            && !names.iter().any(|name| has_database_extension(Path::new(name)))
        {
            let real = fs::canonicalize(place);
            self.listed.deserted.extend(real.map(|folder| folder.join(control::FOLDER)));
        }
        names.retain(|name| name != control::FOLDER);
        names.sort();
        names.into_iter().map(|name| folder.join(name)).collect()
    }
}

/// Whether `word`, which follows `--db first` on the command line, is another match of an unquoted
/// pattern that the shell has expanded, and not a migration.
pub(crate) fn is_next_match(first: &Path, word: &Path) -> bool {
    let is_migration =
        ["toml", "sql"].iter().any(|end| crate::text::input::has_extension(word, end));
    let is_like_first = word.extension().is_some() && word.extension() == first.extension();
    !is_migration
        && !word.is_dir()
        && (is_sidecar(word)
            || !is_absent(word)
                && (is_like_first
                    || has_database_extension(word)
                    || word.is_file() && may_be_database(word)))
}

/// Whether `pattern` is one, and matches a file. It opens none.
pub(super) fn has_match(pattern: &Path) -> bool {
    let mut search = Search::new(&|_| true);
    is_pattern(pattern.as_os_str())
        && search.add_matches(pattern).is_ok()
        && search.listed.files.len() + search.listed.empty > 0
}

pub(super) fn is_pattern(text: &OsStr) -> bool {
    text.as_bytes().iter().any(|byte| b"*?[".contains(byte))
}

fn has_database_extension(path: &Path) -> bool {
    path.extension().is_some_and(|one| EXTENSIONS.iter().any(|ours| one.eq_ignore_ascii_case(ours)))
}

/// Whether Windows or macOS has left this file in a folder: a thumbnail cache, or another file's attributes.
fn is_desktop_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let is_cache = ["thumbs.db", "ehthumbs.db", "ehthumbs_vista.db"].contains(&name.as_str());
    (is_cache || name.starts_with("._") || name == ".ds_store") && !may_be_database(path)
}

/// Whether a regular file starts with a database header, or cannot be read to find out.
fn may_be_database(path: &Path) -> bool {
    db::begins_as_database(path)
        || crate::text::input::open(path).is_err_and(|error| error.kind() != ErrorKind::NotFound)
}

/// Whether `SQLite` keeps this file beside a database. A database may itself be called `a-journal`.
fn is_sidecar(path: &Path) -> bool {
    let name = path.as_os_str().as_bytes();
    let (note, turn) = (crate::job::journal::NOTE_SUFFIX, crate::adapter::TURN_SUFFIX);
    let suffixes = [note, turn, "-wal", "-shm", "-journal"];
    suffixes.iter().find_map(|suffix| name.strip_suffix(suffix.as_bytes())).is_some_and(
        |database| {
            // The header is read last: closing a `-shm` file releases this process's locks on it.
            Path::new(OsStr::from_bytes(database)).exists()
                || path.exists() && !may_be_database(path)
        },
    )
}

fn is_absent(path: &Path) -> bool {
    let error = path.symlink_metadata().err();
    error
        .is_some_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

fn is_dangling(path: &Path) -> bool {
    path.is_symlink() && !path.exists()
}

/// Whether it is a link to a folder above itself, which would widen the search beyond its start.
fn leads_upwards(path: &Path) -> bool {
    let real = |path: &Path| fs::canonicalize(Path::new(".").join(path)).ok();
    path.is_symlink()
        && path
            .parent()
            .and_then(real)
            .zip(real(path))
            .is_some_and(|(here, there)| here.starts_with(there))
}
