//! The changes of a TOML or SQL file, in one form.

use std::path::Path;

use super::constraint::Rule;
use super::index::IndexText;
use super::sql_file::{Contents, LeftStatement};
use super::table::{Dialect, TableName};
use super::wanted::{Kind, Wanted};
use super::{Call, Fault, Link, Nature, sql_file};
use crate::migration::script::MARKER;
use crate::migration::{Change, Migration};

/// The indexes and constraints of a file, in its order.
pub(crate) struct Changes {
    id: String,
    contents: Contents,
}

impl Changes {
    /// Refused if one of the changes is for `SQLite`.
    pub(crate) fn of(migration: &Migration) -> Result<Self, Fault> {
        let id = migration.id.as_str();
        if migration.script().is_some() {
            // A loaded migration has LF for each CRLF, also inside literals. Its file has the bytes.
            let Migration { path, text, .. } = migration;
            let is_source =
                |saved: &String| Migration::parse(saved, path).is_ok_and(|one| one.text == *text);
            let saved =
                path.is_file().then(|| Migration::read(path).ok()).flatten().filter(is_source);
            let text = saved.as_ref().unwrap_or(text);
            return Self::of_sql(id, path, text.strip_prefix(MARKER).unwrap_or(text), false);
        }
        let wanted = |(n, change): (usize, &Change)| {
            let (name, kind) = match change {
                Change::Index(index) => (&index.name, Kind::Index(IndexText::of(index))),
                Change::Constraint(one) => (&one.name, Kind::Constraint(Rule::of(&one.rule))),
                _ => {
                    let problem = "its kind is not \"index\" or \"constraint\"; columns and sets are \
                                   backfilled in SQLite files, by `dotfill run MIGRATION --db FILE`";
                    let at = migration.at(n, "kind");
                    return Err(Fault::refused(problem).about(&at, "index", change.table()));
                }
            };
            Ok(Wanted {
                at: migration.at(n, "name"),
                name: name.clone(),
                table: TableName::unquoted(change.table()),
                kind,
                on_failure: change.on_failure(),
                statement: None,
            })
        };
        let all = migration.changes.iter().enumerate().map(wanted).collect::<Result<_, _>>()?;
        Ok(Self { id: id.to_owned(), contents: Contents { all, ..Contents::default() } })
    }

    /// Reads the `text` of the SQL file at `path`. Another kind of statement is refused, unless the file
    /// `is_mixed`.
    pub(crate) fn of_sql(id: &str, path: &Path, text: &str, is_mixed: bool) -> Result<Self, Fault> {
        Ok(Self { id: id.to_owned(), contents: sql_file::read(path, text, is_mixed)? })
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn all(&self) -> &[Wanted] {
        &self.contents.all
    }

    /// What a mixed file leaves to the migration tool.
    pub(crate) fn left(&self) -> &[LeftStatement] {
        &self.contents.left
    }

    /// The statements that give a session the settings of the file.
    pub(super) fn settings(&self) -> &[String] {
        &self.contents.settings
    }

    pub(super) fn is_sql(&self) -> bool {
        self.all().iter().any(|wanted| wanted.statement.is_some())
    }

    /// Refuses what the server would misunderstand, and has it parse each statement of a SQL file.
    pub(super) fn check(
        &self,
        link: &Link,
        dialect: Dialect,
        call: &Call<'_>,
    ) -> Result<(), Fault> {
        let mut kept = None;
        for wanted in self.all() {
            wanted.check(dialect).map_err(|fault| wanted.blame(fault))?;
            let Some(statement) = &wanted.statement else { continue };
            let parsed = call.ask(call.limits.reconnect_max, || {
                let session = kept.take().map_or_else(|| link.open(), Ok)?;
                match session.parse(statement) {
                    Err(fault) if fault.may_pass() => return Err(fault),
                    // `CockroachDB` also looks for the table, which may be yet to come.
                    Err(fault) if dialect == Dialect::Postgres || fault.is("42601") => {
                        return Err(Fault::refused(format!("{fault}; correct the statement")));
                    }
                    _ => kept = Some(session),
                }
                Ok(())
            });
            parsed.map_err(|fault| {
                let is_stopped = fault.may_pass() && call.is_ended();
                let nature = if is_stopped { Nature::Stopped } else { fault.nature };
                wanted.blame(Fault { nature, ..fault })
            })?;
        }
        Ok(())
    }
}
