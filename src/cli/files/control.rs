//! How `stop`, `pause` and `tune` reach a run over many databases, from any shell.
//!
//! A request stored in a database reaches only the job on that database, and the run has not
//! written to most of its databases yet. So the run announces itself in the file system.
//!
//! # Format
//! The folder `.dotfill-runs`, in the deepest writable folder that contains the databases, holds:
//! - `*.run`, one per process, locked with `flock` while the process lives. The first line lists
//!   its migration ids and `version=1`; a file without that word has version 1 too. Each further
//!   line is a request: `stop`, or `tune` and a JSON object of limits, which `reset` clears. A run
//!   with a later version gets no request. Other lines are ignored. One begins with `state`, has a
//!   fixed length, and is overwritten by a run that has no other place for its progress.
//! - `ID.paused`, which exists from `pause` until `resume`, also while no run exists.
//!
//! The folder is removed with its last file. A command looks for it in every folder above any of
//! its databases, so it reaches a run that named the same files in another way.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::file::File;
use crate::db::DbError;
use crate::text::input;

/// The name of the folder.
pub(super) const FOLDER: &str = ".dotfill-runs";
/// The version of the files in it.
const VERSION: u32 = 1;
/// The size limit of a run's file.
const BYTES_MAX: u64 = 1 << 20;
/// The room for the state of a run.
const STATE_BYTES: usize = 2000;

/// The control folders for some migrations on some databases.
#[derive(Debug)]
pub(crate) struct Control {
    ids: Vec<String>,
    /// Where this process creates files.
    own: PathBuf,
    /// `own`, and every existing one above a database.
    folders: BTreeSet<PathBuf>,
}

/// The announcement of this process; withdrawn when dropped.
#[derive(Debug)]
pub(crate) struct Announced {
    path: PathBuf,
    locked: fs::File,
    state_offset: u64,
}

/// What other commands have asked of a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Requests {
    pub stop: bool,
    pub paused: bool,
    /// By the names of their flags.
    pub limits: Map<String, Value>,
}

impl Control {
    /// Finds the control folders above `files`, and adds the `deserted` ones. Writes nothing.
    pub fn find(ids: Vec<String>, files: &[File], deserted: &[PathBuf]) -> Self {
        let mut control = Self::above(ids, files.iter().map(|file| file.path.as_path()));
        control.folders.extend(deserted.iter().cloned());
        control
    }

    /// As [`Self::find`], for paths.
    pub fn above<'p>(ids: Vec<String>, dbs: impl Iterator<Item = &'p Path>) -> Self {
        let parents: BTreeSet<&Path> = dbs.filter_map(Path::parent).collect();
        let real = |parent: &Path| fs::canonicalize(Path::new(".").join(parent)).ok();
        let parents: Vec<PathBuf> = parents.into_iter().filter_map(real).collect();
        let first = parents.first().map_or(Path::new("."), PathBuf::as_path);
        let common = first.ancestors().find(|top| parents.iter().all(|one| one.starts_with(top)));
        let is_writable = |folder: &&Path| {
            folder.parent().is_some()
                && rustix::fs::access(*folder, rustix::fs::Access::WRITE_OK).is_ok()
        };
        let own = common.filter(is_writable).unwrap_or(first).join(FOLDER);
        let above: BTreeSet<&Path> = parents.iter().flat_map(|parent| parent.ancestors()).collect();
        let existing =
            above.into_iter().map(|folder| folder.join(FOLDER)).filter(|one| one.is_dir());
        Self { ids, folders: existing.chain([own.clone()]).collect(), own }
    }

    /// Announces this process as a run, and removes the announcements of killed ones.
    pub fn announce(&self) -> Result<Announced, DbError> {
        self.tidy();
        let create = || {
            self.create_folder()?;
            // The file gets its name only once it is locked, or it would count as abandoned.
            let mut file = tempfile::Builder::new().tempfile_in(&self.own)?;
            file.as_file().lock()?;
            let head = format!("{} version={VERSION}\nstate ", self.ids.join(" "));
            file.write_all(format!("{head}{:STATE_BYTES$}\n", "").as_bytes())?;
            file.as_file().set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
            let name =
                file.path().file_name().unwrap_or_default().to_string_lossy().replace('.', "");
            let path = self.own.join(format!("{}-{name}.run", std::process::id()));
            Ok(Announced { locked: file.persist(&path)?, path, state_offset: head.len() as u64 })
        };
        // A run that ends may remove the folder in between.
        create().or_else(|_: io::Error| create()).map_err(DbError::io(&self.own, "create it"))
    }

    /// Whether a process is running one of the migrations.
    pub fn has_run(&self) -> bool {
        !self.runs().is_empty()
    }

    /// Asks every run to stop.
    pub fn request_stop(&self) -> Result<(), DbError> {
        self.send("stop")
    }

    /// Asks every run to keep to `limits`, after dropping earlier ones if `reset` is set.
    pub fn request_limits(&self, limits: Map<String, Value>, reset: bool) -> Result<(), DbError> {
        self.send(&format!("{}tune {}", if reset { "reset\n" } else { "" }, Value::from(limits)))
    }

    /// Pauses current and future runs.
    pub fn pause(&self) -> Result<(), DbError> {
        let mut folders: BTreeSet<PathBuf> = self
            .steerable_runs()?
            .iter()
            .filter_map(|run| run.parent().map(Path::to_owned))
            .collect();
        if folders.is_empty() {
            self.create_folder().map_err(DbError::io(&self.own, "create it"))?;
            folders.insert(self.own.clone());
        }
        for marker in folders.iter().flat_map(|folder| self.markers(folder)) {
            match fs::File::create_new(&marker) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                    return Err(DbError::io(&marker, "create it")(error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Ends a pause.
    pub fn resume(&self) -> Result<(), DbError> {
        for marker in self.existing_markers() {
            fs::remove_file(&marker).map_err(DbError::io(&marker, "remove it"))?;
        }
        self.tidy();
        Ok(())
    }

    /// Whether one of the migrations is paused.
    pub fn is_paused(&self) -> bool {
        self.existing_markers().next().is_some()
    }

    /// Reads what was asked of this process so far.
    pub fn requests(&self, announced: Option<&Announced>) -> Requests {
        self.requests_in(announced.map(|own| own.path.as_path()))
    }

    /// The limits that the runs were asked to keep to.
    pub fn requested_limits(&self) -> Map<String, Value> {
        self.runs().iter().flat_map(|run| self.requests_in(Some(run)).limits).collect()
    }

    /// What each run has last [published](Announced::publish).
    pub fn states(&self) -> Vec<String> {
        let state = |run: &PathBuf| {
            let text = read(&input::open(run).ok()?)?;
            text.lines().nth(1)?.strip_prefix("state ").map(str::to_owned)
        };
        self.runs().iter().filter_map(state).collect()
    }

    fn requests_in(&self, run: Option<&Path>) -> Requests {
        let mut requests = Requests { paused: self.is_paused(), ..Requests::default() };
        let text = run.and_then(|run| read(&input::open(run).ok()?));
        for line in text.unwrap_or_default().lines().skip(1) {
            match line.split_once(' ').unwrap_or((line, "")) {
                ("stop", _) => requests.stop = true,
                ("reset", _) => requests.limits.clear(),
                ("tune", limits) => {
                    requests
                        .limits
                        .extend(serde_json::from_str::<Map<_, _>>(limits).unwrap_or_default());
                }
                _ => {}
            }
        }
        requests
    }

    fn send(&self, request: &str) -> Result<(), DbError> {
        let flags =
            (rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK).bits().cast_signed();
        for run in self.steerable_runs()? {
            let file = OpenOptions::new().append(true).custom_flags(flags).open(&run);
            match file.and_then(|mut file| file.write_all(format!("{request}\n").as_bytes())) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(DbError::io(&run, "write to it")(error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// As [`Self::runs`]; refuses a run of a later release, which may read requests in another way.
    fn steerable_runs(&self) -> Result<Vec<PathBuf>, DbError> {
        let version = |run: &PathBuf| {
            let text = read(&input::open(run).ok()?)?;
            let mut words = text.lines().next()?.split(' ');
            words.find_map(|word| word.strip_prefix("version=")?.parse::<u32>().ok())
        };
        let runs = self.runs();
        match runs.iter().find(|run| version(run) > Some(VERSION)) {
            Some(run) => Err(DbError::unusable(
                run,
                "a later release of dotfill is running this migration",
                "repeat the command with that release",
            )),
            None => Ok(runs),
        }
    }

    /// The files of the live runs of these migrations.
    fn runs(&self) -> Vec<PathBuf> {
        let is_ours = |text: String| {
            let ids = text.lines().next().unwrap_or_default();
            ids.split(' ').any(|id| self.ids.iter().any(|ours| ours == id))
        };
        let is_live_and_ours = |path: &PathBuf| {
            input::open(path).is_ok_and(|file| is_locked(&file) && read(&file).is_some_and(is_ours))
        };
        self.run_files().filter(is_live_and_ours).collect()
    }

    fn run_files(&self) -> impl Iterator<Item = PathBuf> {
        let entries = self.trusted().filter_map(|folder| fs::read_dir(folder).ok()).flatten();
        let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "run"))
    }

    fn markers(&self, folder: &Path) -> impl Iterator<Item = PathBuf> {
        self.ids.iter().map(move |id| folder.join(format!("{id}.paused")))
    }

    fn existing_markers(&self) -> impl Iterator<Item = PathBuf> {
        self.trusted().flat_map(|folder| self.markers(folder)).filter(|marker| marker.exists())
    }

    /// The folders that exist, except those that a stranger has put into a folder such as `/tmp`.
    fn trusted(&self) -> impl Iterator<Item = &PathBuf> {
        self.folders.iter().filter(|folder| {
            let is_public = || {
                folder
                    .parent()
                    .and_then(|top| top.metadata().ok())
                    .is_none_or(|top| top.mode() & 0o002 != 0)
            };
            let user = rustix::process::geteuid().as_raw();
            let meta = folder.symlink_metadata();
            meta.is_ok_and(|meta| {
                meta.is_dir() && ([0, user].contains(&meta.uid()) || !is_public())
            })
        })
    }

    fn create_folder(&self) -> io::Result<()> {
        match fs::create_dir(&self.own) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let is_trusted = self.trusted().any(|folder| *folder == self.own);
                return if is_trusted { Ok(()) } else { Err(error) };
            }
            created => created?,
        }
        // The owner of the databases must be able to use a folder that root has created. Other
        // users cannot change the owner, and need not.
        let top = fs::metadata(self.own.join(".."))?;
        let _ = std::os::unix::fs::lchown(&self.own, Some(top.uid()), Some(top.gid()));
        Ok(())
    }

    /// Removes the files of dead runs, and empty folders. Leftovers are harmless.
    fn tidy(&self) {
        for path in self.run_files() {
            if input::open(&path).is_ok_and(|file| !is_locked(&file)) {
                let _ = fs::remove_file(path);
            }
        }
        for folder in self.trusted() {
            let _ = fs::remove_dir(folder);
        }
    }
}

impl Announced {
    /// Replaces the state by one line. If that is too long or cannot be written, the former one stays.
    pub fn publish(&self, state: &str) {
        if let Some(padding) = STATE_BYTES.checked_sub(state.len()) {
            let _ = self
                .locked
                .write_all_at(format!("{state}{:padding$}", "").as_bytes(), self.state_offset);
        }
    }
}

impl Drop for Announced {
    fn drop(&mut self) {
        // The folder stays while other files are in it; the next run removes any leftovers.
        let _ = fs::remove_file(&self.path);
        let _ = self.path.parent().map(fs::remove_dir);
    }
}

fn is_locked(file: &fs::File) -> bool {
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

fn read(file: &fs::File) -> Option<String> {
    String::from_utf8(input::read_text(file, BYTES_MAX).ok()?).ok()
}
