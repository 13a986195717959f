//! The table of a change: finding it, and trying a definition on an empty copy of it.

use serde::Deserialize;

use super::{Fault, Link, Nature, Session, cockroach, postgres};
use crate::db::quote;

/// The kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Postgres,
    Cockroach,
}

#[derive(Deserialize)]
pub(super) struct Table {
    pub oid: String,
    pub database: String,
    pub schema: String,
    pub name: String,
    /// Known on `PostgreSQL` only.
    pub owner: Option<String>,
    /// Such as `RANGE (at)`.
    pub partitioned_by: Option<String>,
    /// Why the change is impossible on it.
    problem: Option<String>,
    /// The privilege that the role lacks for a build.
    pub forbidden: Option<String>,
    /// False if the table of verdicts is known not to exist.
    pub has_verdicts: bool,
}

/// A table, and a session on its server.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub session: &'a Session,
    pub table: &'a Table,
    pub dialect: Dialect,
}

impl Dialect {
    /// Opens a session for short queries.
    pub fn connect(self, link: &Link) -> Result<Session, Fault> {
        let session = link.enter()?;
        self.configure(&session)?;
        Ok(session)
    }

    /// Overrides the settings of the server, the database and the role with those for short queries.
    pub fn configure(self, session: &Session) -> Result<(), Fault> {
        match self {
            Self::Postgres => session.run(postgres::LOOK, &[]).map(drop),
            Self::Cockroach => cockroach::configure(session),
        }
    }

    /// Finds the table that a file calls `name`: one name on the search path, or `schema.table`. Refused if
    /// it is no table, or if `index` is the name of something else in its schema.
    pub fn find(self, session: &Session, name: &str, index: &str) -> Result<Option<Table>, Fault> {
        let whole = quote::ident(name);
        let parts = name.split_once('.');
        let parts = parts.map(|(schema, table)| quote::ident(schema) + "." + &quote::ident(table));
        let table: Option<Table> = match (self, parts) {
            (Self::Postgres, parts) => {
                let parts = parts.as_ref().unwrap_or(&whole);
                session.ask(postgres::TABLE, &[&whole, parts, index])?.pop()
            }
            (Self::Cockroach, parts) => cockroach::find(session, [whole].into_iter().chain(parts))?,
        };
        match table {
            Some(Table { problem: Some(problem), .. }) => Err(Fault::refused(problem)),
            table => Ok(table),
        }
    }
}

impl Table {
    /// Its quoted name, with the schema.
    pub fn quoted(&self) -> String {
        format!("{}.{}", quote::ident(&self.schema), quote::ident(&self.name))
    }
}

impl Place<'_> {
    /// Calls `try_on` with the name of an empty copy of the table, in a transaction that is rolled back.
    /// That shows how the server prints a definition, whatever its spelling in the file. Refused if the
    /// server rejects the definition.
    pub fn on_copy<T>(self, try_on: impl Fn(&str) -> Result<T, Fault>) -> Result<T, Fault> {
        let Self { session, table, dialect } = self;
        let trial = |copy: fn(&Session, &Table) -> Result<String, Fault>| {
            session.run("BEGIN", &[])?;
            let result = copy(session, table).and_then(|copy| try_on(&copy));
            session.run("ROLLBACK", &[])?;
            result
        };
        let result = match dialect {
            Dialect::Postgres => trial(postgres::copy),
            Dialect::Cockroach => cockroach::with_trial(session, table, || trial(cockroach::copy)),
        };
        result.map_err(|fault| {
            if fault.may_pass() { fault } else { Fault { nature: Nature::Refused, ..fault } }
        })
    }
}

/// Describes a table that does not exist yet. Refused if only the case of its name is wrong.
pub(super) fn describe_missing(session: &Session, table: &str) -> Result<String, Fault> {
    #[derive(Default, Deserialize)]
    struct Missing {
        problem: String,
        found: bool,
    }
    let missing = session.ask(postgres::MISSING, &[table])?.pop();
    let Missing { problem, found } = missing.unwrap_or_default();
    if found {
        return Err(Fault::refused(format!("{problem}; names are case-sensitive")));
    }
    Ok(format!("{problem}; write \"schema.table\" for a table in another schema"))
}
