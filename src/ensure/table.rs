//! The table of a change: finding it, and trying a definition on an empty copy of it.

use serde::Deserialize;

use super::tokens::{Placed, Token, placed};
use super::{Fault, Link, Nature, Session, cockroach, postgres};
use crate::db::quote;

/// The kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    Postgres,
    Cockroach,
}

#[derive(Clone, Deserialize)]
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
    pub problem: Option<String>,
    /// The privilege that the role lacks for a build.
    pub forbidden: Option<String>,
    /// False if the table of verdicts is known not to exist.
    pub has_verdicts: bool,
}

/// A table as a file names it.
#[derive(Clone)]
pub(super) struct TableName {
    /// Unquoted: `table` or `schema.table`.
    pub shown: String,
    /// What it may mean, each as its parts; the first one that exists counts.
    meanings: Vec<Vec<String>>,
}

impl TableName {
    /// A TOML file has no quotes, so a dot may be a part of the table's own name.
    pub fn unquoted(name: &str) -> Self {
        let qualified = name.split_once('.').map(|(schema, name)| vec![schema.into(), name.into()]);
        let meanings = [vec![name.to_owned()]].into_iter().chain(qualified).collect();
        Self { shown: name.to_owned(), meanings }
    }

    pub fn exact(parts: Vec<String>) -> Self {
        Self { shown: parts.join("."), meanings: vec![parts] }
    }

    /// The names of its database, schema and table, as far as they are given.
    pub fn parts(&self) -> &[String] {
        self.meanings.last().map_or(&[], Vec::as_slice)
    }

    fn quoted(&self) -> Vec<String> {
        let quoted = |parts: &Vec<String>| {
            parts.iter().map(|part| quote::ident(part)).collect::<Vec<_>>().join(".")
        };
        self.meanings.iter().map(quoted).collect()
    }

    /// The SQL expression for its OID on `PostgreSQL`, which takes no lock.
    pub fn oid_sql(&self) -> String {
        let find = |name: String| format!("to_regclass({})", postgres::literal(&name));
        format!("coalesce({})", quote::list(self.quoted().into_iter().map(find)))
    }

    /// The SQL condition that it still means `table`.
    pub fn witness(&self, table: &Table) -> String {
        format!("{} = {}", self.oid_sql(), table.oid)
    }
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
            Self::Postgres => session.run(postgres::SETTINGS, &[]).map(drop),
            Self::Cockroach => cockroach::configure(session),
        }
    }

    /// Finds a table. Refused if it is no table, or if `index` is the name of something else in its
    /// schema.
    pub fn find(
        self,
        session: &Session,
        name: &TableName,
        index: &str,
    ) -> Result<Option<Table>, Fault> {
        let table: Option<Table> = match self {
            Self::Postgres => {
                let sql = format!("{} WHERE c.oid = {}", postgres::TABLE, name.oid_sql());
                session.ask(&sql, &[index])?.pop()
            }
            Self::Cockroach => cockroach::find(session, name.quoted().into_iter())?,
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
    /// A definition as the copy needs it, which on `PostgreSQL` is in another schema: with `t.column` in place
    /// of `s.t.column`.
    pub fn reword_for_copy(self, text: &str) -> String {
        let is = |one: &Placed, name: &str| one.token.folded().is_some_and(|own| own == name);
        let is_dot = |one: &Placed| one.token == Token::Mark('.');
        let mut reworded = text.to_owned();
        for run in placed(text).windows(4).rev().filter(|_| self.dialect == Dialect::Postgres) {
            let has_names = is(&run[0], &self.table.schema) && is(&run[2], &self.table.name);
            if has_names && is_dot(&run[1]) && is_dot(&run[3]) {
                reworded.replace_range(run[0].bytes.start..run[1].bytes.end, " ");
            }
        }
        reworded
    }

    /// Calls `try_on` with the name of an empty copy of the table, in a transaction that is rolled back.
    /// That shows how the server prints a definition, whatever its spelling in the file. Refused if the
    /// server rejects the definition.
    pub fn on_copy<T>(self, try_on: impl Fn(&str) -> Result<T, Fault>) -> Result<T, Fault> {
        self.on_partitioned_copy(None, try_on)
    }

    /// The same with a copy that is partitioned by `key`, such as `RANGE (at)`.
    pub fn on_partitioned_copy<T>(
        self,
        key: Option<&str>,
        try_on: impl Fn(&str) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let Self { session, table, dialect } = self;
        let trial = |copy: &dyn Fn() -> Result<String, Fault>| {
            session.run("BEGIN", &[])?;
            let result = copy().and_then(|copy| try_on(&copy));
            session.run("ROLLBACK", &[])?;
            result
        };
        let attempt = || match dialect {
            Dialect::Postgres => trial(&|| postgres::copy(session, table, key)),
            Dialect::Cockroach => {
                cockroach::with_trial(session, table, || trial(&|| cockroach::copy(session, table)))
            }
        };
        // A race with another change of the schema gives this code once. An extension that has no code
        // for its rejection gives it every time.
        let is_internal = |fault: &Fault| fault.is("XX000");
        let mut attempts = std::iter::repeat_with(attempt).take(2);
        let result = attempts.find(|result| !result.as_ref().is_err_and(is_internal));
        result.unwrap_or_else(attempt).map_err(|fault| {
            let may_pass = fault.may_pass() && !is_internal(&fault);
            // The file means the table, so the message does not name the copy's schema.
            let text = fault.text.replace("pg_temp.", "");
            Fault { nature: if may_pass { fault.nature } else { Nature::Refused }, text, ..fault }
        })
    }
}

/// Describes a table that does not exist yet. Refused if only the case of its name is wrong.
pub(super) fn describe_missing(session: &Session, table: &TableName) -> Result<String, Fault> {
    #[derive(Default, Deserialize)]
    struct Missing {
        problem: String,
        found: bool,
    }
    let missing = session.ask(postgres::MISSING, &[&table.shown])?.pop();
    let Missing { problem, found } = missing.unwrap_or_default();
    if found {
        return Err(Fault::refused(format!("{problem}; names are case-sensitive")));
    }
    Ok(format!("{problem}; write schema.table for a table in another schema"))
}
