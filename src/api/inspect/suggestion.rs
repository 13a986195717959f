//! A command that dotfill prints for the user to run, built from a [`Request`].
//!
//! A command that continues a request repeats all of it: without `--prepare`, the next `run` would
//! switch. Any other command takes only the flags of [`ACCESS`].

use std::fmt;
use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::doctor::shell::{operand, place, word};
use crate::db::DbError;
use crate::db::crdt::environment;
use crate::job::request::{Flag, Request};
use crate::job::state::Phase;
use crate::script::reversible;
use crate::script::statement::history::members::StoredGroup;

/// The flags without which no job may be able to work on the database.
const ACCESS: [&str; 15] = [
    "functions",
    "function",
    "load-extension",
    "workers",
    "function-timeout",
    "function-batch",
    "crsqlite",
    "agent",
    "user-triggers",
    "linked",
    "temp-dir",
    "disk-reserve",
    "pause-readers",
    "no-pause-readers",
    "ignore-reserved-bytes",
];

/// The flags that would keep a repeated command from getting further.
const ONCE: [&str; 1] = ["stage"];

/// The flags that need several databases.
const OF_MANY: [&str; 3] = ["first", "max-failures", "recheck"];

/// The flags whose values may be relative paths.
const PATHS: [&str; 10] = [
    "functions",
    "function",
    "load-extension",
    "crsqlite",
    "agent",
    "temp-dir",
    "down",
    "left",
    "deltas",
    "on-event",
];

/// The command whose job works in `phase`.
pub(crate) fn resuming_verb(phase: Phase) -> &'static str {
    match phase {
        Phase::RollingBack => "rollback",
        Phase::Closed => "publish",
        _ => "run",
    }
}

/// Displays as one command of a POSIX shell.
#[derive(Clone, Debug)]
#[must_use]
pub(crate) struct Suggestion {
    verb: String,
    operands: Vec<String>,
    databases: Vec<PathBuf>,
    flags: Vec<Flag>,
    /// Where it must run, if that is not the working directory.
    directory: Option<PathBuf>,
}

impl Suggestion {
    /// `dotfill VERB NAME --db FILE`.
    pub fn new(verb: &str, name: &str, db: &Path) -> Self {
        Self {
            verb: verb.to_owned(),
            operands: vec![name.to_owned()],
            databases: vec![db.to_owned()],
            flags: Vec::new(),
            directory: None,
        }
    }

    /// The command that `status` and `doctor` give for migration `id`, whose job has stopped in `phase`.
    pub fn resuming(
        conn: &Connection,
        db: &Path,
        id: &str,
        phase: Phase,
        is_sql: bool,
    ) -> Result<Self, DbError> {
        let command = Self::new(resuming_verb(phase), id, db).continuing(conn, id)?;
        Ok(match phase {
            Phase::Failed if !is_sql => command.with("retry", None),
            Phase::Closed if !environment(conn)?.corrosion => command.or_with("crsqlite", "PATH"),
            _ => command,
        })
    }

    /// Takes the flags of `request`, and its folder or its several files: a single file of those
    /// would run without the others, and without its history row.
    pub fn repeating(mut self, request: &Request) -> Self {
        let flags = request.flags.iter().filter(|flag| !ONCE.contains(&flag.name.as_str()));
        self.flags = flags.cloned().collect();
        let found = |name: &String| Path::new(&request.directory).join(name);
        let names_several = match &request.operands[..] {
            [only] => found(only).is_dir(),
            several => several.len() > 1 && several.iter().all(|name| found(name).exists()),
        };
        if names_several {
            self.operands.clone_from(&request.operands);
        } else {
            self = self.without(&["tool"]);
        }
        self.in_directory_of(request, names_several)
    }

    /// Takes the flags of `request` that [`ACCESS`] lists.
    pub fn with_access_of(mut self, request: &Request) -> Self {
        let flags = request.flags.iter().filter(|flag| ACCESS.contains(&flag.name.as_str()));
        self.flags = flags.cloned().collect();
        self.in_directory_of(request, false)
    }

    /// Repeats the request that has started the job of migration `id` with this verb. If the
    /// migration is prepared, the command switches. Only `rollback` continues the way back from a reversible file.
    pub fn continuing(mut self, conn: &Connection, id: &str) -> Result<Self, DbError> {
        let id = StoredGroup::of_member(conn, id)?.map_or_else(|| id.to_owned(), |group| group.id);
        let undone = reversible::file_undone_by(conn, &id)?
            .or(crate::api::engine::file_reverted_by(conn, &id)?);
        if let Some(file) = undone {
            (self.verb, self.operands) = ("rollback".to_owned(), vec![file.to_owned()]);
        }
        let Some(request) = Request::read(conn, &id, &self.verb)? else {
            return self.with_stored_access(conn, &id);
        };
        let switches =
            (self.verb == "run" || undone.is_some()) && crate::script::is_prepared(conn, &id)?;
        let repeats = crate::script::repeats(conn, &id)?;
        // The id stands for the text of the last run, which may delete what the file now keeps.
        if let ([file], "run", true) = (&request.operands[..], self.verb.as_str(), repeats)
            && Path::new(file).extension().is_some()
        {
            let path = Path::new(&request.directory).join(file);
            let here = std::env::current_dir().unwrap_or_default();
            self.operands = vec![path.strip_prefix(here).unwrap_or(&path).display().to_string()];
        }
        let repeated = self.repeating(&request).for_one_database();
        Ok(if switches { repeated.switching() } else { repeated })
    }

    /// As [`Self::with_access_of`] the last run of migration `id`.
    pub fn with_stored_access(self, conn: &Connection, id: &str) -> Result<Self, DbError> {
        Ok(match Request::read(conn, id, "run")? {
            Some(request) => self.with_access_of(&request),
            None => self,
        })
    }

    /// The command after one that has prepared. `--follow` has only kept the copies current.
    pub fn switching(self) -> Self {
        self.without(&["prepare", "follow"])
    }

    pub fn for_one_database(self) -> Self {
        self.without(&OF_MANY)
    }

    pub fn with_operands(self, operands: Vec<String>) -> Self {
        Self { operands, ..self }
    }

    pub fn with_databases(self, databases: Vec<PathBuf>) -> Self {
        Self { databases, ..self }
    }

    /// Adds a flag, or replaces its value.
    pub fn with(self, name: &str, value: Option<&str>) -> Self {
        let mut changed = self.without(&[name]);
        changed.flags.push(Flag { name: name.to_owned(), value: value.map(str::to_owned) });
        changed
    }

    /// Adds a flag unless it has that one.
    pub fn or_with(self, name: &str, value: &str) -> Self {
        let is_given = self.flags.iter().any(|flag| flag.name == name);
        if is_given { self } else { self.with(name, Some(value)) }
    }

    pub fn without(self, names: &[&str]) -> Self {
        self.retaining(&|name| !names.contains(&name))
    }

    pub fn retaining(mut self, keep: &dyn Fn(&str) -> bool) -> Self {
        self.flags.retain(|flag| keep(&flag.name));
        self
    }

    /// Its text with more `words`, which are quoted already.
    pub fn ending_in(&self, words: &str) -> String {
        let mut text = self.to_string();
        text.insert_str(text.len() - usize::from(self.directory.is_some()), words);
        text
    }

    /// Whether it names a folder, or several files.
    pub fn names_several(&self) -> bool {
        let directory = self.directory.clone().unwrap_or_default();
        self.operands.len() > 1 || self.operands.iter().any(|name| directory.join(name).is_dir())
    }

    pub fn verb(&self) -> &str {
        &self.verb
    }

    pub fn has_flags(&self) -> bool {
        !self.flags.is_empty()
    }

    /// Has it run where `request` was made, if it has relative paths from there.
    fn in_directory_of(mut self, request: &Request, has_its_operands: bool) -> Self {
        let paths = self.flags.iter().filter(|flag| PATHS.contains(&flag.name.as_str()));
        let operands = self.operands.iter().filter(|_| has_its_operands);
        let mut paths = paths.filter_map(|flag| flag.value.as_ref()).chain(operands);
        let there = Path::new(&request.directory);
        let Ok(here) = std::env::current_dir() else { return self };
        if here == there || !there.is_dir() || paths.all(|path| Path::new(path).is_absolute()) {
            return self;
        }

        for db in &mut self.databases {
            *db = here.join(&db);
        }
        for name in self.operands.iter_mut().filter(|_| !has_its_operands) {
            if Path::new(name).exists() {
                *name = here.join(&name).display().to_string();
            }
        }
        Self { directory: Some(there.to_owned()), ..self }
    }
}

impl fmt::Display for Suggestion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = vec!["dotfill".to_owned(), self.verb.clone()];
        words.extend(self.operands.iter().map(|name| operand(name)));
        for db in &self.databases {
            words.push(format!("--db {}", place(&db.display().to_string())));
        }
        for Flag { name, value } in &self.flags {
            let name = word(name);
            words.push(match value.as_deref() {
                None => format!("--{name}"),
                Some("-") => format!("--{name} -"),
                Some(value) if value.starts_with('-') => format!("--{name}={}", word(value)),
                Some(value) => format!("--{name} {}", word(value)),
            });
        }

        match &self.directory {
            Some(there) => {
                write!(f, "(cd {} && {})", word(&there.to_string_lossy()), words.join(" "))
            }
            None => f.write_str(&words.join(" ")),
        }
    }
}
