//! One change that a migration file asks of a server: an index or a constraint.

use super::constraint::{self, Constraint};
use super::report::Name;
use super::step::{Inspection, Work};
use super::table::{Dialect, Place, Table};
use super::tree::Index;
use super::verdict::Example;
use super::{Fault, index, tokens};
use crate::db::quote;
use crate::migration::{Change, ConstraintChange, IndexChange, Migration, OnFailure, Rule};

/// The longest name that `PostgreSQL` keeps, in bytes; it cuts off the rest without an error.
pub(super) const NAME_BYTES_MAX: usize = 63;

/// A change as the file has it.
#[derive(Clone, Copy)]
pub(super) enum Wanted<'a> {
    Index(&'a IndexChange),
    Constraint(&'a ConstraintChange),
}

/// A change with its definition as the server prints it.
pub(super) enum Learnt<'a> {
    Index(&'a IndexChange, Index),
    Constraint(Constraint<'a>),
}

impl<'a> Wanted<'a> {
    /// The changes of a migration. Refused if the file, or one of them, is for `SQLite`.
    pub fn all(migration: &'a Migration) -> Result<Vec<Self>, Fault> {
        if migration.script().is_some() {
            return Err(Fault::refused(format!(
                "{}: .sql migrations run on SQLite only, with `dotfill run`; for a server, write a \
                 TOML file with changes of kind \"index\" or \"constraint\"",
                migration.path.display()
            )));
        }
        let wanted = migration.changes.iter().enumerate().map(|(n, change)| match change {
            Change::Index(index) => Ok(Self::Index(index)),
            Change::Constraint(constraint) => Ok(Self::Constraint(constraint)),
            _ => {
                let problem = "its kind is not \"index\" or \"constraint\"; columns and sets are \
                               backfilled in SQLite files, by `dotfill run MIGRATION --db FILE`";
                Err(Fault::refused(problem).about(
                    &migration.at(n, "kind"),
                    "index",
                    change.table(),
                ))
            }
        });
        wanted.collect()
    }

    pub fn noun(self) -> &'static str {
        match self {
            Self::Index(_) => "index",
            Self::Constraint(_) => "constraint",
        }
    }

    pub fn name(self) -> &'a str {
        match self {
            Self::Index(index) => &index.name,
            Self::Constraint(constraint) => &constraint.name,
        }
    }

    pub fn reported_name(self) -> Name {
        match self {
            Self::Index(index) => Name::Index(index.name.clone()),
            Self::Constraint(constraint) => Name::Constraint(constraint.name.clone()),
        }
    }

    pub fn table(self) -> &'a str {
        match self {
            Self::Index(index) => &index.table,
            Self::Constraint(constraint) => &constraint.table,
        }
    }

    /// The table that a foreign key refers to.
    pub fn referenced_table(self) -> Option<&'a str> {
        match self {
            Self::Constraint(ConstraintChange { rule: Rule::ForeignKey(key), .. }) => {
                Some(&key.references)
            }
            _ => None,
        }
    }

    pub fn on_failure(self) -> OnFailure {
        match self {
            Self::Index(index) => index.on_failure,
            Self::Constraint(constraint) => constraint.on_failure,
        }
    }

    /// The key of its verdict and its lease within a schema. Constraint names are unique per table only.
    pub fn key(self, table: &Table) -> String {
        match self {
            Self::Index(index) => index.name.clone(),
            Self::Constraint(ConstraintChange { name, .. }) => {
                format!("constraint {} on {}", quote::ident(name), quote::ident(&table.name))
            }
        }
    }

    /// Identifies the definition, so that a verdict about another one does not count: 32 hexadecimal
    /// digits of the BLAKE3 of its statement.
    pub fn digest(self) -> String {
        let table = quote::ident(self.table());
        let statement = match self {
            Self::Index(index) => super::index::create_sql(index, "", &table),
            Self::Constraint(change) => {
                let referenced = quote::ident(self.referenced_table().unwrap_or_default());
                constraint::add(change, &table, &constraint::clause(change, &referenced))
            }
        };
        blake3::hash(statement.as_bytes()).to_hex()[..32].to_owned()
    }

    /// Refuses what the server would accept with another meaning.
    pub fn check(self, dialect: Dialect) -> Result<(), Fault> {
        if let Self::Constraint(ConstraintChange { rule: Rule::Check(condition), .. }) = self
            && !tokens::is_enclosed(condition)
        {
            return Err(Fault::refused("check closes a parenthesis that it has not opened"));
        }
        let tables = [self.table()].into_iter().chain(self.referenced_table());
        let mut names = tables.flat_map(|table| table.split('.')).chain([self.name()]);
        match names.find(|name| name.len() > NAME_BYTES_MAX) {
            Some(long) if dialect == Dialect::Postgres => Err(Fault::refused(format!(
                "the name {long:?} has {} bytes, and PostgreSQL keeps {NAME_BYTES_MAX}; choose a \
                 shorter one",
                long.len()
            ))),
            _ => Ok(()),
        }
    }

    /// Asks the server how it understands the definition. `referenced` is the [`Self::referenced_table`].
    pub fn learn(self, place: Place<'_>, referenced: Option<Table>) -> Result<Learnt<'a>, Fault> {
        Ok(match self {
            Self::Index(wanted) => Learnt::Index(wanted, index::learn(wanted, place)?),
            Self::Constraint(wanted) => {
                Learnt::Constraint(Constraint::learn(wanted, place, referenced)?)
            }
        })
    }
}

impl Learnt<'_> {
    pub fn inspect(&self, place: Place<'_>, work: Work) -> Result<Inspection, Fault> {
        match self {
            Self::Index(wanted, definition) => index::inspect(wanted, definition, place, work),
            Self::Constraint(constraint) => constraint.inspect(place, work),
        }
    }

    /// The query for at most `limit` [`Example`]s of rows that made a build fail.
    pub fn examples_query(&self, place: Place<'_>, limit: u32) -> Result<String, Fault> {
        match self {
            Self::Index(wanted, _) => {
                Ok(super::index::duplicates_sql(wanted, &place.table.quoted(), limit))
            }
            Self::Constraint(constraint) => constraint.violations(place, limit),
        }
    }

    pub fn describe(&self, example: &Example) -> String {
        let (rows, key) = (example.rows, example.key.join(", "));
        match self {
            Self::Index(..) => format!("{rows} rows have ({key})"),
            Self::Constraint(constraint) => constraint.describe(rows, &key),
        }
    }
}
