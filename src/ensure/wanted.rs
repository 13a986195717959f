//! One change that a file asks of a server: an index or a constraint.

use std::collections::HashSet;

use super::constraint::{Constraint, Rule};
use super::index::{self, Definition, IndexText};
use super::report::Name;
use super::step::{Inspection, Work};
use super::table::{Dialect, Place, Table, TableName};
use super::verdict::Example;
use super::{Fault, constraint, tokens};
use crate::db::quote;
use crate::migration::OnFailure;

/// The longest name that `PostgreSQL` keeps, in bytes; it cuts off the rest without an error.
pub(super) const NAME_BYTES_MAX: usize = 63;

/// A change as the file has it.
pub(super) struct Wanted {
    /// Its `FILE:LINE`.
    pub at: String,
    pub name: String,
    pub table: TableName,
    pub kind: Kind,
    pub on_failure: OnFailure,
    /// The statement that it comes from, in a SQL file.
    pub statement: Option<String>,
    /// Known if a SQL file does not make it valid.
    pub unfinished: Option<Unfinished>,
}

/// How a file leaves a `NOT VALID` constraint, or an index `ON ONLY` a table.
#[derive(Clone, Copy, Default)]
pub(super) struct Unfinished {
    /// How many partitions it attaches to the index.
    pub attached: usize,
    /// Whether that is enough for the caller.
    pub is_accepted: bool,
}

pub(super) enum Kind {
    Index(IndexText),
    Constraint(Rule),
}

/// A change with its definition as the server prints it.
pub(super) enum Learnt<'a> {
    Index(Definition<'a>),
    Constraint(Constraint<'a>),
}

impl Wanted {
    pub fn is_index(&self) -> bool {
        matches!(self.kind, Kind::Index(_))
    }

    /// Whether its purpose is to reject some rows.
    pub fn is_enforced(&self) -> bool {
        match &self.kind {
            Kind::Index(text) => text.unique,
            Kind::Constraint(_) => true,
        }
    }

    /// How it may stay, if it need not become valid.
    pub fn accepted_unfinished(&self) -> Option<Unfinished> {
        self.unfinished.filter(|one| one.is_accepted)
    }

    pub fn noun(&self) -> &'static str {
        if self.is_index() { "index" } else { "constraint" }
    }

    pub fn reported_name(&self) -> Name {
        let name = self.name.clone();
        if self.is_index() { Name::Index(name) } else { Name::Constraint(name) }
    }

    /// Names this change in a fault.
    pub fn blame(&self, fault: Fault) -> Fault {
        fault.about(&self.at, self.noun(), &self.name)
    }

    /// The table that a foreign key refers to.
    pub fn referenced_table(&self) -> Option<&TableName> {
        match &self.kind {
            Kind::Constraint(Rule::Key(key)) => Some(&key.references),
            _ => None,
        }
    }

    /// Its table, and the one that it refers to.
    pub fn tables(&self) -> impl Iterator<Item = &TableName> {
        [&self.table].into_iter().chain(self.referenced_table())
    }

    /// Whether it is an index `ON ONLY` a table, whose parts the file may create under names of their own.
    pub fn may_have_named_parts(&self) -> bool {
        matches!(&self.kind, Kind::Index(text) if text.is_only)
    }

    /// The key of its verdict and its lease within a schema. The names of constraints are unique per table
    /// only, and on `CockroachDB` those of indexes too.
    pub fn key(&self, table: &Table, dialect: Dialect) -> String {
        if self.is_index() && dialect == Dialect::Postgres {
            return self.name.clone();
        }
        format!("{} {} on {}", self.noun(), quote::ident(&self.name), quote::ident(&table.name))
    }

    /// Identifies the definition as it is written, so that a verdict about another one does not count.
    pub fn digest(&self) -> String {
        let table = quote::ident(&self.table.shown);
        digest(&match &self.kind {
            Kind::Index(text) => text.create_sql("", &self.name, &table, &text.tail),
            Kind::Constraint(rule) => constraint::add(&self.name, &table, &rule.clause()),
        })
    }

    /// Refuses what the server would accept with another meaning.
    pub fn check(&self, dialect: Dialect) -> Result<(), Fault> {
        if let Kind::Constraint(Rule::Check(check)) = &self.kind
            && !tokens::is_enclosed(&check.condition)
        {
            return Err(Fault::refused("check closes a parenthesis that it has not opened"));
        }
        let mut names = self.tables().flat_map(TableName::parts).chain([&self.name]);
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
    pub fn learn(&self, place: Place<'_>, referenced: Option<Table>) -> Result<Learnt<'_>, Fault> {
        let unfinished = self.accepted_unfinished();
        Ok(match &self.kind {
            Kind::Index(text) => Learnt::Index(index::learn(&self.name, text, unfinished, place)?),
            Kind::Constraint(rule) => Learnt::Constraint(Constraint::learn(
                &self.name,
                rule,
                unfinished.is_some(),
                place,
                referenced,
            )?),
        })
    }
}

impl Learnt<'_> {
    /// `tried` holds the brief statements that this caller has run.
    pub fn inspect(
        &self,
        place: Place<'_>,
        work: Work,
        tried: &HashSet<String>,
    ) -> Result<Inspection, Fault> {
        match self {
            Self::Index(definition) => definition.inspect(place, work, tried),
            Self::Constraint(constraint) => constraint.inspect(place, work),
        }
    }

    /// Identifies the definition on this table, however a file spells it.
    pub fn meaning(&self, table: &Table) -> String {
        let printed = match self {
            Self::Index(definition) => definition.meaning(),
            Self::Constraint(constraint) => constraint.meaning(),
        };
        digest(&format!("{} {printed}", table.quoted()))
    }

    /// The query for at most `limit` [`Example`]s of rows that made a build fail.
    pub fn examples_query(&self, place: Place<'_>, limit: u32) -> Result<String, Fault> {
        match self {
            Self::Index(definition) => definition.duplicates(place, limit),
            Self::Constraint(constraint) => constraint.violations(place, limit),
        }
    }

    pub fn describe(&self, example: &Example) -> String {
        let (rows, key) = (example.rows, example.key.join(", "));
        match self {
            Self::Index(_) => format!("{rows} rows have ({key})"),
            Self::Constraint(constraint) => constraint.describe(rows, &key),
        }
    }
}

/// 32 hexadecimal digits of the BLAKE3 of a text.
fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..32].to_owned()
}
