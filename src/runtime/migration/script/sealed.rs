//! What a database stores in place of the text of a closed SQL file, so that no dump has the file's literals.
//!
//! # Stored text (version 1)
//! The marker of a SQL file, and one line with `dotfill closed 1 ` and a [`Seal`] as JSON. While the database has an open
//! migration, whose rollback must know what later files have used, a second line has the *outline*: a JSON array of the
//! statements, without their literals and comments.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::group::{Joining, Roster};
use super::{Action, MARKER, ParsedSql, Script, Statement, Temporary};
use crate::db::{hex, unhex};
use crate::migration::tools::folder::{self, Folder};
use crate::migration::{Migration, MigrationError, MigrationId, place};

/// How the text begins.
pub(crate) const PREFIX: &str = "-- dotfill sql 1\ndotfill closed ";
const VERSION: &str = "1 ";

/// What is kept of a file or a group.
#[derive(Debug, Serialize, Deserialize)]
pub struct Seal {
    /// The file, or the members of the group.
    files: Vec<SealedFile>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) roster: Option<Roster>,
    /// Whether its last run was one of many.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeats: bool,
    /// The absolute path of the folder with which it has run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SealedFile {
    digest: String,
    /// The absolute path of the file or of its folder, if that was known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    path: Option<String>,
}

/// Whether a stored text is a seal, of any version.
pub fn is_sealed(text: &str) -> bool {
    text.starts_with(PREFIX)
}

impl Seal {
    /// The seal of `migration`. `origin` stands for a file that is not at its own path.
    pub fn new(migration: &Migration, repeats: bool, origin: Option<&Path>) -> Self {
        let absolute = |path: &Path| Some(std::path::absolute(path).ok()?.to_str()?.to_owned());
        let seal = |file: &Migration| {
            let path = Some(file.path.as_path()).filter(|path| path.is_file()).or(origin);
            SealedFile { digest: hex(&file.digest), path: path.and_then(absolute) }
        };
        let files = migration.files().into_iter().map(seal).collect();
        let folder = origin.filter(|path| path.is_dir()).and_then(absolute);
        Self { files, roster: migration.roster().cloned(), repeats, folder }
    }

    pub fn read(text: &str) -> Option<Self> {
        let json = text.strip_prefix(PREFIX)?.strip_prefix(VERSION)?.lines().next()?;
        serde_json::from_str(json).ok()
    }

    /// The text to store, with an outline of the statements `outlined` if there are any.
    pub fn to_text(&self, outlined: &[Statement]) -> String {
        let text = format!("{PREFIX}{VERSION}{}", serde_json::json!(self));
        let outline: Vec<String> = outlined.iter().map(without_literals).collect();
        if outline.is_empty() { text } else { format!("{text}\n{}", serde_json::json!(outline)) }
    }
}

fn without_literals(statement: &Statement) -> String {
    let tokens = statement.text.tokens();
    let word = |at: usize| {
        let word = tokens.word(at);
        let is_blob = word.starts_with("x'") || word.starts_with("X'");
        if tokens.is_literal(at) || is_blob { "''" } else { word }
    };
    tokens.all().map(word).collect::<Vec<_>>().join(" ")
}

/// The statements in the stored `text` of migration `id`. Of a closed file, those of its outline.
pub fn statements_or_outline(text: &str, id: &str) -> Vec<Statement> {
    if !is_sealed(text) {
        let file = Migration::parse(text, Path::new(id)).ok();
        return file.and_then(|file| file.script).map_or_default(|script| script.statements);
    }
    let outline = text.lines().nth(2).and_then(|json| serde_json::from_str(json).ok());
    let statement = |sql: String| {
        let text = ParsedSql::new(sql);
        Statement {
            action: Action::of(&text.tokens()).unwrap_or(Action::Other),
            text,
            line: 0,
            foreign_keys: true,
            legacy_alter_table: false,
            settings: super::Settings::default(),
            temporary: Temporary::No,
            digest: String::new(),
        }
    };
    outline.into_iter().flat_map(Vec::<String>::into_iter).map(statement).collect()
}

/// A migration without statements that has the id, the digest and the members of the sealed one.
pub(super) fn parse(text: &str, path: &Path) -> Result<Migration, MigrationError> {
    let unreadable = || MigrationError {
        at: place(path, None),
        problem:
            "the record of this migration is damaged, or from a later release; upgrade dotfill"
                .to_owned(),
    };
    let seal = Seal::read(text).ok_or_else(unreadable)?;
    let empty = super::single_file(MARKER, path)?;
    let stand_in = |file: &SealedFile, id: MigrationId| {
        Some(Migration {
            path: PathBuf::from(file.path.as_deref().unwrap_or(id.as_str())),
            id,
            digest: unhex(&file.digest)?.try_into().ok()?,
            text: text.to_owned(),
            script: Some(Script { is_sealed: true, ..Script::empty() }),
            ..empty.clone()
        })
    };
    let Some(roster) = &seal.roster else {
        return seal
            .files
            .first()
            .and_then(|file| stand_in(file, empty.id.clone()))
            .ok_or_else(unreadable);
    };
    let members = seal.files.iter().zip(&roster.members);
    let members = members.map(|(file, member)| stand_in(file, MigrationId::new(&member.id).ok()?));
    let members: Vec<_> = members.collect::<Option<_>>().ok_or_else(unreadable)?;
    let group = Migration::group(empty.id.clone(), &Vec::from_iter(&members), roster.joining)?;
    Ok(Migration { text: text.to_owned(), ..group })
}

impl Migration {
    /// The members of a group, or else the migration itself.
    #[doc(hidden, alias = "internal")]
    pub fn files(&self) -> Vec<&Self> {
        match self.members() {
            [] => vec![self],
            members => members.iter().map(|member| &member.file).collect(),
        }
    }

    /// Joins down migrations, which run in this order. `None` if there is none.
    #[doc(hidden, alias = "internal")]
    pub fn join_ways_down(mut downs: Vec<Self>) -> Result<Option<Self>, MigrationError> {
        if downs.len() < 2 {
            return Ok(downs.pop());
        }
        let files: Vec<_> = downs.iter().flat_map(Self::files).collect();
        Self::group(downs[0].id.clone(), &files, Joining::Anonymous).map(Some)
    }

    /// Whether it lacks statements, because it was read from the record of a closed file.
    #[doc(hidden, alias = "internal")]
    pub fn is_sealed(&self) -> bool {
        self.script().is_some_and(|script| script.is_sealed)
    }

    /// Reads a sealed migration from its files again, if they are unchanged and where they were.
    #[doc(hidden, alias = "internal")]
    #[must_use]
    pub fn with_statements(self) -> Self {
        if !self.is_sealed() {
            return self;
        }
        let files: Option<Vec<Self>> = self.files().into_iter().map(Self::find_file).collect();
        let found = files.and_then(|mut files| match self.roster() {
            Some(roster) => {
                Self::group(self.id.clone(), &Vec::from_iter(&files), roster.joining).ok()
            }
            None => files.pop(),
        });
        found.unwrap_or(self)
    }

    fn find_file(&self) -> Option<Self> {
        if !self.is_sealed() {
            return Some(self.clone());
        }
        let is_own = |path: &PathBuf| super::id(path).is_ok_and(|id| id == self.id);
        let path = if self.path.is_dir() {
            Folder::read(&self.path).ok()?.migrations.into_iter().find(is_own)?
        } else {
            self.path.clone()
        };
        let here = std::env::current_dir().unwrap_or_default();
        let path = Some(path.strip_prefix(here).unwrap_or(&path)).filter(|path| path.is_file())?;
        let file = Self::load(path).ok().filter(|file| file.digest == self.digest)?;
        Some(Self { id: self.id.clone(), ..file })
    }

    /// The down migration that this file marks in its text, or that its tool keeps beside it.
    #[doc(hidden, alias = "internal")]
    pub fn own_way_down(&self) -> Option<Result<Self, MigrationError>> {
        let text = self.text.strip_prefix(MARKER).unwrap_or(&self.text);
        match self.path.is_file().then(|| folder::way_down(&self.path)).flatten() {
            Some(path) => Some(Self::load_down(&path)),
            None => folder::marks_way_down(text).then(|| super::way_down(text, &self.path)),
        }
    }
}
