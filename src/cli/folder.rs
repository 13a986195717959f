//! Turns a command's arguments into a sequence: finds the files, the tool that they belong to, and their order.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rusqlite::Connection;

use super::Failure;
use super::args::{Args, Command, Verb};
use super::files::Files;
use crate::api::inspect::standing;
use crate::db::{self, Access, DbError};
use crate::job::request::Request;
use crate::job::state::MigrationRow;
use crate::migration::script::sealed::Seal;
use crate::migration::tools::folder::{self, Folder};
use crate::migration::tools::{Entry, ForeignKeys, TOOLS, Tool, order};
use crate::migration::{Migration, MigrationError, MigrationId, script};
use crate::script::statement::history::members::StoredGroup;

/// The commands that take several migrations.
const VERBS: [Verb; 12] = [
    Verb::Plan,
    Verb::Run,
    Verb::Status,
    Verb::Wait,
    Verb::Verify,
    Verb::Close,
    Verb::Rollback,
    Verb::Forget,
    Verb::Stop,
    Verb::Pause,
    Verb::Resume,
    Verb::Tune,
];

/// Migrations in the order in which they run.
#[derive(Debug)]
pub(super) struct Sequence {
    pub items: Vec<Item>,
    pub ids: Arc<[String]>,
    /// A digest of all migrations.
    pub digest: String,
    /// The application's own tool, whose history is read and written.
    pub tool: Option<&'static Tool>,
    /// The folder, if the migrations are all that one has.
    pub folder: Option<Folder>,
    /// The migrations as that tool sees them.
    pub entries: Vec<Entry>,
    /// Whether that tool enforces foreign keys.
    pub foreign_keys: Option<bool>,
    /// Why that is only an assumption, if it is.
    pub foreign_keys_doubt: Option<ForeignKeys>,
    /// The ids of the files whose `PRAGMA foreign_keys` has no effect in that tool.
    pub ignored_key_pragmas: Arc<[String]>,
    /// Why the folder or its tool's settings allow no run.
    pub problem: Option<String>,
    /// Whether the arguments name a folder, or all of its files as a shell does.
    pub is_folder: bool,
}

/// One migration of a sequence.
#[derive(Debug)]
pub(super) struct Item {
    pub path: PathBuf,
    /// A tool's file that dotfill cannot run is an error only while it is pending.
    pub migration: Result<Migration, MigrationError>,
    /// Its position in [`Sequence::entries`].
    pub entry: Option<usize>,
    /// Why the file is refused on a database that has not run it, if it was read as earlier releases read it.
    pub refusal: Option<MigrationError>,
}

impl Sequence {
    /// The migrations that the arguments name; `None` for a single file or id.
    pub fn named_by(
        args: &Args,
        db: &Path,
        files: Option<&Files>,
    ) -> Result<Option<Arc<Self>>, Failure> {
        let names = &args.shared.migration;
        let first_db = std::cell::LazyCell::new(|| {
            let first =
                files.and_then(|files| files.list(&|_| false).ok()?.files.into_iter().next());
            first.map_or_else(|| db.to_owned(), |file| file.path)
        });
        let is_folder = |name: &String| Path::new(name).is_dir() && !is_known_id(name, &first_db);
        if !VERBS.contains(&args.verb)
            || names.len() < 2 && !names.iter().any(is_folder) && args.shared.baseline.is_none()
        {
            return check_single(args).map(|()| None);
        }
        check_flags(args, files.is_some())?;
        let (paths, folder) = find(names)?;
        let is_whole = folder.is_some() || names.iter().any(is_folder);
        let sequence = match (args.shared.tool.as_deref(), &folder) {
            (Some(name), Some(folder)) => match TOOLS.into_iter().find(|tool| tool.name == name) {
                Some(tool) => Self::of_tool(tool, folder)?,
                None => Self::of_files(paths, &first_db)?,
            },
            (None, Some(folder)) => Self::of_folder(paths, folder, &first_db)?,
            (_, None) => check_single(args).and_then(|()| Self::of_files(paths, &first_db))?,
        };
        if sequence.items.is_empty() {
            return Err(Failure::refused(format!(
                "{}: no migration file found; dotfill looks for *.sql, *.toml, NAME/up.sql and \
                 NAME/migration.sql",
                names.join(", ")
            )));
        }
        Self { is_folder: is_whole, folder, ..sequence }
            .with_ids()
            .map(|sequence| Some(Arc::new(sequence)))
    }

    /// The migrations of the folder at `path`, if its tool has a history in `conn`, and the migration `id` is among them.
    pub fn around(id: &str, path: &Path, conn: &Connection) -> Result<Option<Arc<Self>>, Failure> {
        let folder = Folder::read(path)?;
        let Some(tool) = Tool::of(&folder, Some(conn)) else { return Ok(None) };
        let is_named = |entry: &Entry| script::id(&entry.path).is_ok_and(|own| own.as_str() == id);
        if !tool.has_table(conn)? || !tool.entries(&folder)?.iter().any(is_named) {
            return Ok(None);
        }
        Ok(Some(Arc::new(Self::of_tool(tool, &folder)?.with_ids()?)))
    }

    pub fn position(&self, id: &str) -> Option<usize> {
        self.ids.iter().position(|own| own == id)
    }

    /// The migrations that dotfill can run.
    pub fn migrations(&self) -> impl Iterator<Item = &Migration> {
        self.items.iter().filter_map(|item| item.migration.as_ref().ok())
    }

    /// What the tool knows of the migration at a position.
    pub fn entry(&self, at: usize) -> Option<&Entry> {
        self.items[at].entry.map(|entry| &self.entries[entry])
    }

    /// The migrations of a folder whose tool, if it has one, is not named.
    fn of_folder(paths: Vec<PathBuf>, folder: &Folder, db: &Path) -> Result<Self, Failure> {
        let conn = db::open(db, Access::Read).ok();
        let tool = Tool::of(folder, conn.as_ref());
        if let Some(tool) = tool {
            return Self::of_tool(tool, folder);
        }
        let tool = Tool::of_most_files(folder);
        let problem = tool.map(|tool| unclear_tool(tool, folder));
        Ok(Self { problem, ..Self::of_files(paths, db)? })
    }

    fn of_files(paths: Vec<PathBuf>, db: &Path) -> Result<Self, Failure> {
        let load = |path: PathBuf| {
            Item::load(path.clone()).or_else(|refusal| Item::load_applied(path, refusal, db))
        };
        let items = paths.into_iter().map(load).collect::<Result<_, _>>()?;
        Ok(Self {
            items,
            ids: Arc::default(),
            digest: String::new(),
            tool: None,
            folder: None,
            entries: Vec::new(),
            foreign_keys: None,
            foreign_keys_doubt: None,
            ignored_key_pragmas: Arc::default(),
            problem: None,
            is_folder: false,
        })
    }

    /// The tool's migrations in its order, with dotfill's TOML files among them by name.
    fn of_tool(tool: &'static Tool, folder: &Folder) -> Result<Self, Failure> {
        let entries = tool.entries(folder)?;
        let item = |(at, Entry { path, obstacle, .. }): (usize, &Entry)| {
            let migration = match obstacle.clone() {
                Some(problem) => Err(MigrationError { at: path.display().to_string(), problem }),
                None => Migration::load(path),
            };
            Item { path: path.clone(), migration, entry: Some(at), refusal: None }
        };
        let mut items: Vec<Item> = entries.iter().enumerate().map(item).collect();
        let listed: std::collections::HashSet<_> = entries.iter().map(|one| &one.path).collect();
        for path in folder.migrations.iter().filter(|path| !listed.contains(path)) {
            if folder::has_extension(path, "toml") {
                let at = items.iter().position(|item| order::key(&item.path) > order::key(path));
                items.insert(at.unwrap_or(items.len()), Item::load(path.clone())?);
            } else {
                log::warn!("{} is skipped: it is no migration of {}", path.display(), tool.name);
            }
        }
        let keys = (tool.foreign_keys)(folder);
        let ignoring = items.iter().filter(|item| tool.ignores_key_pragma(folder, &item.path));
        let ignored_key_pragmas = ignoring
            .filter_map(|item| Some(item.migration.as_ref().ok()?.id.to_string()))
            .collect();
        let problem = tool.check_settings(folder).err();
        Ok(Self {
            items,
            ids: Arc::default(),
            digest: String::new(),
            tool: Some(tool),
            folder: Some(folder.clone()),
            entries,
            foreign_keys: Some(keys == ForeignKeys::On),
            foreign_keys_doubt: keys.doubt().map(|_| keys),
            ignored_key_pragmas,
            problem,
            is_folder: true,
        })
    }

    fn with_ids(mut self) -> Result<Self, Failure> {
        let (mut owners, mut ids) = (HashMap::new(), Vec::new());
        for Item { path, migration, .. } in &self.items {
            let id = match migration {
                Ok(migration) => migration.id.clone(),
                Err(error) => script::id(path).map_err(|_| error.clone())?,
            };
            if let Some(other) = owners.insert(id.clone(), path) {
                let (other, path) = (other.display(), path.display());
                return Err(Failure::refused(format!(
                    "{other} and {path} have the same id, {id}; give each migration its own"
                )));
            }
            ids.push(id.to_string());
        }
        self.ids = ids.into();
        self.digest = crate::script::group::digest(self.migrations());
        Ok(self)
    }
}

impl Item {
    fn load(path: PathBuf) -> Result<Self, MigrationError> {
        Ok(Self { migration: Ok(Migration::load(&path)?), path, entry: None, refusal: None })
    }

    /// Accepts a file with an unclear heading, such as `-- Rollback`, if `db` has run just the statements above that.
    fn load_applied(
        path: PathBuf,
        refusal: MigrationError,
        db: &Path,
    ) -> Result<Self, MigrationError> {
        let has_run = |file: &Migration| {
            let row = db::open(db, Access::Read)
                .and_then(|conn| MigrationRow::read(&conn, file.id.as_str()));
            row.is_ok_and(|row| row.is_some_and(|row| row.digest == file.digest))
        };
        match Migration::load_with_loose_headings(&path).filter(has_run) {
            Some(file) => {
                Ok(Self { migration: Ok(file), path, entry: None, refusal: Some(refusal) })
            }
            None => Err(refusal),
        }
    }
}

/// The refusal of a folder in which only some files are those of `tool`.
fn unclear_tool(tool: &Tool, folder: &Folder) -> String {
    let entries = tool.entries(folder).unwrap_or_default();
    let is_other = |path: &&PathBuf| {
        folder::has_extension(path, "sql") && entries.iter().all(|entry| entry.path != **path)
    };
    let other = folder.migrations.iter().find(is_other);
    let other =
        other.map_or_else(|| "one of its files".to_owned(), |path| path.display().to_string());
    let (path, name) = (folder.path.display(), tool.name);
    format!(
        "{path} looks like a folder of {name}, but {name} would not run {other}; pass --tool {name} to \
         run only its migrations and write its history, or --tool none to run every file"
    )
}

/// The migration files that the arguments name, sorted; and their folder, if they are all that one folder has.
fn find(names: &[String]) -> Result<(Vec<PathBuf>, Option<Folder>), Failure> {
    if let [name] = names
        && Path::new(name).is_dir()
    {
        let folder = Folder::read(Path::new(name))?;
        if let Some(other) = folder.hidden_migration() {
            let (own, other) = (folder.migrations[0].display(), other.display());
            return Err(Failure::refused(format!(
                "{own} makes {name} the folder of one migration, but it also has {other}; move \
                 {own} elsewhere, or name that file to run it alone"
            )));
        }
        return Ok((folder.migrations.clone(), (!folder.is_one_migration()).then_some(folder)));
    }
    let mut paths = Vec::new();
    for path in names.iter().map(PathBuf::from) {
        if path.is_dir() {
            paths.extend(Folder::read(&path)?.migrations);
        } else if !path.exists() || folder::is_migration(&path) {
            paths.push(path);
        } else if db::is_database(&path)? {
            let path = path.display();
            return Err(Failure::refused(format!("{path} is a database; name it with --db")));
        } else {
            log::warn!("{} is skipped: it is not a .sql or .toml up migration", path.display());
        }
    }
    order::sort(&mut paths);
    paths.dedup();
    // The shell has expanded `migrations/*`.
    let parent = paths.first().and_then(|first| {
        first.ancestors().nth(if folder::is_in_own_folder(first) { 2 } else { 1 })
    });
    let folder = parent.and_then(|parent| Folder::read(&Path::new(".").join(parent)).ok());
    let dotted = || paths.iter().map(|path| Path::new(".").join(path));
    let folder = folder.filter(|folder| dotted().eq(folder.migrations.iter().cloned()));
    Ok((paths, folder))
}

/// The folder that the `run` of migration `id` has named. It may be gone.
pub(super) fn recorded_folder(conn: &Connection, id: &str) -> Result<Option<PathBuf>, DbError> {
    if let Some(seal) = MigrationRow::read(conn, id)?.and_then(|row| Seal::read(&row.text)) {
        return Ok(seal.folder.map(PathBuf::from));
    }
    let group = StoredGroup::of_member(conn, id)?.map(|group| group.id);
    Ok(Request::read(conn, group.as_deref().unwrap_or(id), "run")?.and_then(|request| {
        let [operand] = &request.operands[..] else { return None };
        Some(Path::new(&request.directory).join(operand)).filter(|path| path.is_dir())
    }))
}

/// Whether a name is the id of a migration, although a folder has the same name.
fn is_known_id(name: &str, db: &Path) -> bool {
    MigrationId::new(name).is_ok()
        && standing::read(db, &[name.to_owned()]).is_ok_and(|all| all.iter().any(Option::is_some))
}

fn check_single(args: &Args) -> Result<(), Failure> {
    match args.shared.tool.as_deref() {
        Some(name) if name != "none" => {
            Err(Failure::refused("--tool takes the tool's whole folder; name that folder alone"))
        }
        _ => Ok(()),
    }
}

fn check_flags(args: &Args, has_many_databases: bool) -> Result<(), Failure> {
    let shared = &args.shared;
    let may_follow = shared.ways.together && shared.ways.prepare && !has_many_databases;
    let flags = [
        ("follow", shared.follow && !may_follow),
        ("deltas", shared.deltas.is_some()),
        ("against", args.against().is_some()),
        ("to", args.rollback().is_some_and(|rollback| rollback.to.is_some())),
        ("url", matches!(&args.command, Command::Status(status) if status.url.is_some())),
        ("record", shared.record.is_some()),
    ];
    match flags.into_iter().find(|(_, is_given)| *is_given) {
        Some((flag, _)) => Err(Failure::refused(format!(
            "--{flag} takes one migration, not a folder or several files; name its file"
        ))),
        None => Ok(()),
    }
}
