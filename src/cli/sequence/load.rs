//! Turns a command's arguments into a sequence: finds the files, the tool that they belong to, and their order.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::VERBS;
use crate::api::inspect::standing;
use crate::cli::files::Files;
use crate::cli::{Context, Failure};
use crate::db::{self, Access};
use crate::migration::tools::folder::{self, Folder};
use crate::migration::tools::{Entry, TOOLS, Tool, order};
use crate::migration::{Migration, MigrationError, MigrationId, script};

/// Migrations in the order in which they run.
#[derive(Debug)]
pub(in crate::cli) struct Sequence {
    pub items: Vec<Item>,
    pub ids: Arc<[String]>,
    /// The application's own tool, whose history is read and written.
    pub tool: Option<&'static Tool>,
    /// The migrations as that tool sees them.
    pub entries: Vec<Entry>,
    /// Whether that tool enforces foreign keys.
    pub foreign_keys: Option<bool>,
}

/// One migration of a sequence.
#[derive(Debug)]
pub(in crate::cli) struct Item {
    pub path: PathBuf,
    /// A tool's file that dotfill cannot run is an error only while it is pending.
    pub migration: Result<Migration, MigrationError>,
    /// Its position in [`Sequence::entries`].
    pub entry: Option<usize>,
}

impl Sequence {
    /// The migrations that the arguments name; `None` for a single file or id.
    pub fn named_by(
        context: &Context,
        files: Option<&Files>,
    ) -> Result<Option<Arc<Self>>, Failure> {
        let names: Vec<String> = context.cli.all("migration");
        let first_db = || {
            let first =
                files.and_then(|files| files.list(&|_| false).ok()?.files.into_iter().next());
            first.map_or_else(|| context.db.clone(), |file| file.path)
        };
        let is_folder = |name: &String| Path::new(name).is_dir() && !is_known_id(name, &first_db());
        if !VERBS.contains(&context.cli.verb.as_str())
            || names.len() < 2 && !names.iter().any(is_folder) && !is_given(context, "baseline")
        {
            return check_single(context).map(|()| None);
        }
        check_flags(context)?;
        let (paths, folder) = find(&names)?;
        let tool = match (context.get::<String>("tool"), &folder) {
            (Some(name), Some(_)) => TOOLS.into_iter().find(|tool| tool.name == name),
            (None, Some(folder)) => {
                Tool::of(folder, db::open(&first_db(), Access::Read).ok().as_ref())
            }
            (_, None) => check_single(context).map(|()| None)?,
        };
        let sequence = match tool.zip(folder) {
            Some((tool, folder)) => Self::of_tool(tool, &folder)?,
            None => Self::of_files(paths)?,
        };
        if sequence.items.is_empty() {
            return Err(Failure::refused(format!(
                "{}: no migration file found; dotfill looks for *.sql, *.toml, NAME/up.sql and \
                 NAME/migration.sql",
                names.join(", ")
            )));
        }
        sequence.with_ids().map(|sequence| Some(Arc::new(sequence)))
    }

    /// The migrations that dotfill can run.
    pub fn migrations(&self) -> impl Iterator<Item = &Migration> {
        self.items.iter().filter_map(|item| item.migration.as_ref().ok())
    }

    /// What the tool knows of the migration at a position.
    pub fn entry(&self, at: usize) -> Option<&Entry> {
        self.items[at].entry.map(|entry| &self.entries[entry])
    }

    fn of_files(paths: Vec<PathBuf>) -> Result<Self, Failure> {
        let items = paths.into_iter().map(Item::load).collect::<Result<_, _>>()?;
        Ok(Self { items, ids: Arc::default(), tool: None, entries: Vec::new(), foreign_keys: None })
    }

    /// The tool's migrations in its order, with dotfill's TOML files among them by name.
    fn of_tool(tool: &'static Tool, folder: &Folder) -> Result<Self, Failure> {
        let entries = tool.entries(folder)?;
        let item = |(at, Entry { path, obstacle, .. }): (usize, &Entry)| {
            let migration = match obstacle.clone() {
                Some(problem) => Err(MigrationError { at: path.display().to_string(), problem }),
                None => Migration::load(path),
            };
            Item { path: path.clone(), migration, entry: Some(at) }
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
        let foreign_keys = Some((tool.foreign_keys)(folder));
        Ok(Self { items, ids: Arc::default(), tool: Some(tool), entries, foreign_keys })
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
        Ok(self)
    }
}

impl Item {
    fn load(path: PathBuf) -> Result<Self, MigrationError> {
        Ok(Self { migration: Ok(Migration::load(&path)?), path, entry: None })
    }
}

/// The migration files that the arguments name, sorted; and their folder, if they are all that one folder has.
fn find(names: &[String]) -> Result<(Vec<PathBuf>, Option<Folder>), Failure> {
    if let [name] = names
        && Path::new(name).is_dir()
    {
        let folder = Folder::read(Path::new(name))?;
        let is_one_migration = folder.migrations.iter().any(|path| {
            folder::is_in_own_folder(path) && path.parent() == Some(folder.path.as_path())
        });
        return Ok((folder.migrations.clone(), (!is_one_migration).then_some(folder)));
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

/// Whether a name is the id of a migration, although a folder has the same name.
fn is_known_id(name: &str, db: &Path) -> bool {
    MigrationId::new(name).is_ok()
        && standing::read(db, &[name.to_owned()]).is_ok_and(|all| all.iter().any(Option::is_some))
}

pub(super) fn is_given(context: &Context, flag: &str) -> bool {
    context.cli.args.try_contains_id(flag).unwrap_or(false)
        && context.cli.args.value_source(flag) == Some(clap::parser::ValueSource::CommandLine)
}

fn check_single(context: &Context) -> Result<(), Failure> {
    match context.get::<String>("tool") {
        Some(name) if name != "none" => {
            Err(Failure::refused("--tool takes the tool's whole folder; name that folder alone"))
        }
        _ => Ok(()),
    }
}

fn check_flags(context: &Context) -> Result<(), Failure> {
    let flags = ["follow", "deltas", "against", "to", "url", "record"];
    match flags.into_iter().find(|flag| is_given(context, flag)) {
        Some(flag) => Err(Failure::refused(format!(
            "--{flag} takes one migration, not a folder or several files; name its file"
        ))),
        None => Ok(()),
    }
}
