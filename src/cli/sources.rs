//! The migration files of a command. Each is read once, so that a change on disk cannot give two
//! databases, or two steps, different statements.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::Failure;
use super::folder::Sequence;
use crate::migration::tools::folder;
use crate::migration::{Migration, MigrationError};

type Loaded = Result<Migration, MigrationError>;

type Around = Result<Option<Arc<Sequence>>, Failure>;

/// A migration's id, its folder, and the tools that have a history in a database.
type HomeKey = (String, PathBuf, Vec<&'static str>);

/// What the command has read so far, by path.
#[derive(Default)]
pub(super) struct Sources {
    migrations: Mutex<HashMap<PathBuf, Loaded>>,
    downs: Mutex<HashMap<PathBuf, Loaded>>,
    ways_down: Mutex<HashMap<PathBuf, Option<PathBuf>>>,
    homes: Mutex<HashMap<HomeKey, Around>>,
}

impl Sources {
    /// Adds migrations that were read elsewhere.
    pub fn add<'m>(&self, files: impl Iterator<Item = &'m Migration>) {
        self.migrations.lock().extend(files.map(|file| (file.path.clone(), Ok(file.clone()))));
    }

    pub fn load(&self, path: &Path) -> Loaded {
        read_once(&self.migrations, path, Migration::load)
    }

    pub fn load_down(&self, path: &Path) -> Loaded {
        read_once(&self.downs, path, Migration::load_down)
    }

    /// The folder around a single migration, which `read` gives.
    pub fn home(&self, key: HomeKey, read: impl FnOnce() -> Around) -> Around {
        self.homes.lock().entry(key).or_insert_with(read).clone()
    }

    /// The down migration that its tool has for the migration at `path`.
    pub fn way_down(&self, path: &Path) -> Option<Loaded> {
        read_once(&self.ways_down, path, folder::way_down).map(|down| self.load_down(&down))
    }
}

fn read_once<T: Clone>(known: &Mutex<HashMap<PathBuf, T>>, path: &Path, read: fn(&Path) -> T) -> T {
    known.lock().entry(path.to_owned()).or_insert_with(|| read(path)).clone()
}
