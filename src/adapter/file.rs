//! The SQL file that the held statements become, and messages about it in the framework's terms.

use std::fmt::Write;
use std::path::Path;

use super::connection::SETTINGS;
use super::rehearsal::{Kind, Rehearsal};
use crate::migration::script::MARKER;
use crate::migration::{Migration, MigrationError};

/// Begins the text of such a file, and is followed by the migration's name as JSON. By this line a later command
/// recognises an unfinished attempt.
const HEADING: &str = "-- dotfill adapter 1: ";

/// A line of a file whose switch has to repeat queries that only the framework's command knows.
pub(super) const HAS_QUERIES: &str = "-- its code has queried rows\n";

/// Whether the file follows the connection's setting, or enforces foreign keys in place of the framework's last check.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ForeignKeys {
    AsSet,
    Checked,
}

pub(super) struct File {
    id: String,
    name: String,
    text: String,
    /// The first line of each statement, and its operation.
    operations: Vec<(usize, String)>,
    statements: usize,
}

/// The framework's names of the migrations for which a file or a group with this stored text was
/// made; none if it is no adapter's.
pub(super) fn migration_names(text: &str, id: &str) -> Vec<String> {
    match text.contains(HEADING).then(|| Migration::parse(text, Path::new(id))) {
        Some(Ok(group)) if !group.members().is_empty() => {
            group.members().iter().filter_map(|member| migration_name(&member.file.text)).collect()
        }
        _ => migration_name(text).into_iter().collect(),
    }
}

/// An id for dotfill's records, which begins with the migration's name and differs for each text.
pub(super) fn id_for(name: &str, text: &str) -> String {
    let readable = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let stem: String = name.chars().map(readable).take(48).collect();
    format!("{}-{}", stem.trim_matches('-'), &blake3::hash(text.as_bytes()).to_hex()[..10])
}

fn migration_name(text: &str) -> Option<String> {
    serde_json::from_str(text.strip_prefix(MARKER)?.strip_prefix(HEADING)?.lines().next()?).ok()
}

impl File {
    pub fn new(rehearsal: &Rehearsal, keys: ForeignKeys) -> Self {
        let name = rehearsal.migration.clone();
        let mut text = format!("{HEADING}{}\n", serde_json::Value::from(name.as_str()));
        text.extend(rehearsal.queries.as_ref().map(|_| HAS_QUERIES));
        let set = |text: &mut String, setting: &str, is_on: bool| {
            let is_on = is_on || keys == ForeignKeys::Checked && setting.ends_with("foreign_keys");
            let _ = writeln!(text, "PRAGMA {setting} = {};", u8::from(is_on));
        };
        for setting in SETTINGS {
            let is_on = rehearsal.first_settings.contains(setting);
            if is_on || setting.ends_with("foreign_keys") {
                set(&mut text, setting, is_on);
            }
        }
        let (mut operations, mut line) = (Vec::new(), text.lines().count() + 1);
        for held in &rehearsal.held {
            let start = text.len();
            if let Kind::Setting(setting, is_on) = held.kind {
                set(&mut text, setting, is_on);
            } else {
                operations.push((line, held.operation.clone()));
                text.extend([held.sql.as_str(), ";\n"]);
            }
            line += text[start..].matches('\n').count();
        }
        let id = id_for(&name, &text);
        Self { id, name, text, statements: operations.len(), operations }
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn parse(&self) -> Result<Migration, MigrationError> {
        let path = format!("{}.sql", self.id);
        // With the marker, the text is not cleaned as one that a person has saved.
        let migration = Migration::parse(&format!("{MARKER}{}", self.text), Path::new(&path))?;
        if migration.script().map(|script| script.statements.len()) == Some(self.statements) {
            return Ok(migration);
        }
        let problem = "a comment in a definition reads as the way down of another tool".to_owned();
        Err(MigrationError { at: path, problem })
    }

    /// `message` with the migration's name in place of the file's, and operations in place of lines.
    pub fn translate(&self, message: &str) -> String {
        let place = format!("{}.sql", self.id);
        let message =
            self.with_operations(message, &format!("{place}:"), &format!("{}, ", self.name));
        let message = self.with_operations(&message, "line ", "").replace(&place, &self.name);
        message.replace(&format!("migration {}", self.id), &self.name)
    }

    /// As [`Self::translate`], for a sentence that has named the migration already.
    pub fn translate_clause(&self, message: &str) -> String {
        let message = self.translate(message);
        let rest =
            message.strip_prefix(&self.name).map(|rest| rest.trim_start_matches([',', ':', ' ']));
        rest.unwrap_or(&message).to_owned()
    }

    /// Replaces `mark` and the line number after it by `before` and the operation at that line.
    fn with_operations(&self, message: &str, mark: &str, before: &str) -> String {
        let mut parts = message.split(mark);
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
            let line = part[..part.len() - rest.len()].parse::<usize>().ok();
            match self.operations.iter().rfind(|(first, _)| Some(*first) <= line) {
                Some((_, operation)) => text.extend([before, operation, rest]),
                None => text.extend([mark, part]),
            }
        }
        text
    }
}
