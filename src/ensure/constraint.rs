//! CHECK constraints and foreign keys: what the server makes of their text.
//!
//! On `PostgreSQL` a constraint is added `NOT VALID`, which needs a brief exclusive lock, and then
//! validated while the application continues. Before version 18 a partitioned table cannot have a
//! `NOT VALID` foreign key. So each partition gets its own, and the table's key then adopts them without
//! reading rows. On `CockroachDB` one statement starts a job that adds and validates, or rolls back.
//!
//! An unfinished constraint carries a comment, set in the transaction that adds it. After a
//! failure only marked constraints are removed: an operator's own `NOT VALID` constraint stays.
//!
//! Partitions are validated one after the other, so that a later call continues where a build has ended.

mod catalog;
pub(super) mod existing;
mod sql;

use catalog::Catalog;
pub(super) use sql::{Check, Key, Rule, add};

use super::family::Family;
use super::step::{Inspection, Work};
use super::table::{Dialect, Place, Table};
use super::{Fault, postgres};

/// The name of a check on the copy. Since version 18, the copy's `NOT NULL` constraints have names too.
const TRIAL: &str = "_dotfill_trial";

/// A wanted constraint, as the server understands it.
pub(super) struct Constraint<'a> {
    name: &'a str,
    rule: &'a Rule,
    /// The clause that creates it.
    clause: String,
    /// How the server prints a check: as created from the file, and as restored from a dump.
    printed: Vec<String>,
    /// The table and the columns that a foreign key refers to.
    referenced: Option<(Table, Vec<String>)>,
    /// Whether it may stay `NOT VALID`.
    is_unfinished: bool,
}

/// The columns of a table's primary key; empty if it has none.
fn primary_key(place: Place<'_>, table: &Table) -> Result<Vec<String>, Fault> {
    let key = catalog::read(place, &table.quoted(), "")?.into_iter().find(|row| row.kind == "p");
    Ok(key.map_or_default(|key| sql::primary_key_columns(&key.definition)))
}

impl<'a> Constraint<'a> {
    pub fn learn(
        name: &'a str,
        rule: &'a Rule,
        is_unfinished: bool,
        place: Place<'_>,
        referenced: Option<Table>,
    ) -> Result<Self, Fault> {
        // A temporary table cannot refer to a permanent one, so a foreign key is not tried on a copy.
        let (Rule::Key(key), Some(table)) = (rule, referenced) else {
            let (clause, printed) = (rule.clause(), print_check(&rule.clause(), place)?);
            return Ok(Self { name, rule, clause, printed, referenced: None, is_unfinished });
        };
        let mut columns = key.referenced_columns.clone();
        if columns.is_empty() {
            columns = primary_key(place, &table)?;
        }
        if columns.is_empty() {
            return Err(Fault::refused(format!(
                "{} has no primary key; name the columns that the key refers to (referenced_columns)",
                table.quoted()
            )));
        }
        let clause = key.clause(&table.quoted(), &columns);
        let referenced = Some((table, columns));
        Ok(Self { name, rule, clause, printed: Vec::new(), referenced, is_unfinished })
    }

    fn matches(&self, row: &catalog::Row) -> bool {
        match (self.rule, &self.referenced) {
            // A file may also have the very text that the server prints, as a dump does.
            (Rule::Check(check), _) => {
                self.printed.iter().chain([&check.clause("")]).any(|text| text == row.clause())
            }
            (Rule::Key(_), referenced) => {
                row.kind == "f"
                    && row.referenced.as_ref() == referenced.as_ref().map(|(table, _)| &table.oid)
                    && sql::key_parts(row.clause()) == sql::key_parts(&self.clause)
            }
        }
    }

    pub fn meaning(&self) -> String {
        match &self.referenced {
            Some((table, _)) => format!("{} {:?}", table.quoted(), sql::key_parts(&self.clause)),
            None => self.printed.last().cloned().unwrap_or_default(),
        }
    }

    pub fn inspect(&self, place: Place<'_>, work: Work) -> Result<Inspection, Fault> {
        let catalog = Catalog::read(self, place, self.family(place)?)?;
        let next = match (place.dialect, work) {
            (Dialect::Postgres, Work::Build) => catalog.build(),
            (Dialect::Postgres, Work::Tidy | Work::Remove) => catalog.tidy(work),
            (Dialect::Cockroach, Work::Build) => Vec::from_iter(catalog.build_on_cockroach()),
            (Dialect::Cockroach, Work::Tidy | Work::Remove) => Vec::new(),
        };
        Ok(Inspection { found: catalog.found(), next })
    }

    /// The tables that get the constraint. Refused if the server would reject it because of them.
    fn family(&self, place: Place<'_>) -> Result<Family, Fault> {
        let (family, is_only) = match self.rule {
            Rule::Key(key) => {
                let family = Family::partitions(place.session, place.table)?;
                family.refuse_foreign("foreign key")?;
                (family, key.is_only)
            }
            Rule::Check(_) if self.printed.iter().any(|text| text.ends_with(" NO INHERIT")) => {
                (Family::alone(place.table), false)
            }
            Rule::Check(check) => (Family::heirs(place)?, check.is_only),
        };
        if is_only && family.members.len() > 1 {
            let problem = "the tables below this one must get the constraint too; remove ONLY";
            return Err(Fault::refused(problem));
        }
        Ok(family)
    }

    /// The query for at most `limit` examples of rows that violate it.
    pub fn violations(&self, place: Place<'_>, limit: u32) -> Result<String, Fault> {
        let table = place.table.quoted();
        Ok(match (self.rule, &self.referenced) {
            (Rule::Key(key), Some((referenced, columns))) => {
                sql::missing_keys(key, &table, (&referenced.quoted(), columns), limit)
            }
            (Rule::Check(check), _) => sql::failing_rows(
                &check.condition,
                &table,
                &primary_key(place, place.table)?,
                limit,
            ),
            (Rule::Key(_), None) => return Err(Fault::refused("the referenced table is unknown")),
        })
    }

    pub fn describe(&self, rows: u64, key: &str) -> String {
        match (&self.referenced, rows) {
            (None, _) => format!("row ({key}) violates it"),
            (Some(_), 1) => format!("1 row refers to the missing key ({key})"),
            (Some(_), _) => format!("{rows} rows refer to the missing key ({key})"),
        }
    }
}

/// Tries a check on an empty copy of the table, and returns [`Constraint::printed`].
fn print_check(written: &str, place: Place<'_>) -> Result<Vec<String>, Fault> {
    let session = place.session;
    place.on_copy(|copy| {
        let print = |clause: &str| {
            let add = add(TRIAL, copy, clause);
            session.run(&format!("/* try the check on an empty copy */ {add}"), &[])?;
            let row = catalog::read(place, copy, "")?.into_iter().find(|row| row.name == TRIAL);
            let row = row.ok_or_else(|| Fault::lost("read the copy's check", "it is missing"))?;
            Ok::<_, Fault>(row.clause().to_owned())
        };
        let first = print(&place.reword_for_copy(written))?;
        if place.dialect == Dialect::Cockroach {
            return Ok(vec![first]);
        }
        session.run(&catalog::drop_statement(copy, TRIAL), &[])?;
        let restored = print(&first)?;
        let mut both = vec![first, restored];
        postgres::reword_for_table(session, place.table, &mut both)?;
        Ok(both)
    })
}
