//! CHECK constraints and foreign keys: reading them from the catalog, and the next statement to run.
//!
//! On `PostgreSQL` a constraint is added `NOT VALID`, which needs a brief exclusive lock, and then
//! validated while the application continues. Before version 18 a partitioned table cannot have a
//! `NOT VALID` foreign key. So each partition gets its own, and the table's key then adopts them without
//! reading rows. On `CockroachDB` one statement starts a job that adds and validates, or rolls back.
//!
//! An unfinished constraint carries the comment [`MARK`], set in the transaction that adds it. After a
//! failure only marked constraints are removed: an operator's own `NOT VALID` constraint stays.
//!
//! The caller first waits, without a lock, until no long transaction uses the tables. It then waits
//! at most 0.5 s for each table's lock, and otherwise tries again later.

mod sql;

use serde::Deserialize;
pub(super) use sql::{add, clause};

use super::seen::Found;
use super::step::{Inspection, Lock, Step, Work};
use super::table::{Dialect, Place, Table};
use super::{Fault, postgres};
use crate::db::quote;
use crate::migration::{ConstraintChange, Rule};

/// The comment on a constraint that `ensure` has added and not finished.
const MARK: &str = "added by dotfill ensure; not finished yet";

const PARTITIONS: &str = "/* read the partitions */ SELECT c.oid::text AS oid,
    format('%I.%I', n.nspname, c.relname) AS quoted
  FROM pg_partition_tree($1::oid) t JOIN pg_class c ON c.oid = t.relid
    JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE t.isleaf ORDER BY 2";

/// A wanted constraint, as the server understands it.
pub(super) struct Constraint<'a> {
    change: &'a ConstraintChange,
    /// The clause that creates it.
    clause: String,
    /// How the server prints a check: as created from the file, and as restored from a dump.
    printed: Vec<String>,
    /// The table and the columns that a foreign key refers to.
    referenced: Option<(Table, Vec<String>)>,
}

/// A table or a partition.
#[derive(Deserialize)]
struct Relation {
    oid: String,
    quoted: String,
}

/// A constraint in the catalog.
#[derive(Deserialize)]
struct Row {
    relation: String,
    name: String,
    /// `pg_constraint.contype`.
    kind: String,
    referenced: Option<String>,
    definition: String,
    is_validated: bool,
    is_marked: bool,
    /// Whether it is part of a partitioned table's constraint.
    is_attached: bool,
}

impl Row {
    fn clause(&self) -> &str {
        self.definition.strip_suffix(" NOT VALID").unwrap_or(&self.definition)
    }

    /// `CockroachDB` sets `convalidated` while its job still validates; the printed text is reliable.
    fn is_valid(&self) -> bool {
        self.is_validated && self.clause() == self.definition
    }
}

/// The constraints of tables, by their quoted names.
fn read(place: Place<'_>, tables: &[&str]) -> Result<Vec<Row>, Fault> {
    let (is_marked, is_attached) = match place.dialect {
        Dialect::Postgres => {
            let comment = "obj_description(oid, 'pg_constraint')";
            (format!("{comment} IS NOT DISTINCT FROM {}", quote::text(MARK)), "conparentid <> 0")
        }
        Dialect::Cockroach => ("false".to_owned(), "false"),
    };
    let oids = quote::list((1..=tables.len()).map(|n| format!("${n}::regclass::oid")));
    let sql = format!(
        "/* read the constraints */ SELECT * FROM (SELECT conrelid::text AS relation,
           conname AS name, contype::text AS kind, confrelid::text AS referenced,
           pg_get_constraintdef(oid) AS definition, convalidated AS is_validated,
           {is_marked} AS is_marked, {is_attached} AS is_attached
         FROM pg_catalog.pg_constraint WHERE conrelid IN ({oids}) OFFSET 0) AS c
         WHERE definition IS NOT NULL"
    );
    place.session.ask(&sql, tables)
}

/// The columns of a table's primary key; empty if it has none.
fn primary_key(place: Place<'_>, table: &Table) -> Result<Vec<String>, Fault> {
    let key = read(place, &[&table.quoted()])?.into_iter().find(|row| row.kind == "p");
    Ok(key.map(|key| sql::primary_key_columns(&key.definition)).unwrap_or_default())
}

impl<'a> Constraint<'a> {
    pub fn learn(
        change: &'a ConstraintChange,
        place: Place<'_>,
        referenced: Option<Table>,
    ) -> Result<Self, Fault> {
        // A temporary table cannot refer to a permanent one, so a foreign key is not tried on a copy.
        let (Rule::ForeignKey(key), Some(table)) = (&change.rule, referenced) else {
            return Self::learn_check(change, place);
        };
        let mut columns = key.referenced_columns.clone();
        if columns.is_empty() {
            columns = primary_key(place, &table)?;
        }
        if columns.is_empty() {
            let table = table.quoted();
            return Err(Fault::refused(format!(
                "{table} has no primary key; add referenced_columns"
            )));
        }
        let clause = sql::foreign_key(key, &table.quoted(), &columns);
        Ok(Self { change, clause, printed: Vec::new(), referenced: Some((table, columns)) })
    }

    fn learn_check(change: &'a ConstraintChange, place: Place<'_>) -> Result<Self, Fault> {
        let (session, written) = (place.session, clause(change, ""));
        let printed = place.on_copy(|copy| {
            let print = |clause: &str| {
                let add = add(change, copy, clause);
                session.run(&format!("/* try the check on an empty copy */ {add}"), &[])?;
                let row = read(place, &[copy])?.into_iter().find(|row| row.name == change.name);
                let row =
                    row.ok_or_else(|| Fault::lost("read the copy's check", "it is missing"))?;
                Ok::<_, Fault>(row.clause().to_owned())
            };
            let first = print(&written)?;
            if place.dialect == Dialect::Cockroach {
                return Ok(vec![first]);
            }
            session.run(&drop_statement(copy, &change.name), &[])?;
            let restored = print(&first)?;
            let mut both = vec![first, restored];
            postgres::reword_for_table(session, place.table, &mut both)?;
            Ok(both)
        })?;
        // On `PostgreSQL` the clause goes into a `DO` block, so it must be the server's own text.
        let clause = if place.dialect == Dialect::Postgres { printed[0].clone() } else { written };
        Ok(Self { change, clause, printed, referenced: None })
    }

    fn matches(&self, row: &Row) -> bool {
        let Some((table, _)) = &self.referenced else {
            return self.printed.iter().any(|printed| printed == row.clause());
        };
        row.kind == "f"
            && row.referenced.as_ref() == Some(&table.oid)
            && sql::key_parts(row.clause()) == sql::key_parts(&self.clause)
    }

    pub fn inspect(&self, place: Place<'_>, work: Work) -> Result<Inspection, Fault> {
        let table = Relation { oid: place.table.oid.clone(), quoted: place.table.quoted() };
        let partitions: Vec<Relation> = match place.table.partitioned_by {
            Some(_) => place.session.ask(PARTITIONS, &[&table.oid])?,
            None => Vec::new(),
        };
        let keyed = partitions.iter().filter(|_| self.referenced.is_some());
        let names: Vec<_> = keyed.chain([&table]).map(|one| one.quoted.as_str()).collect();
        let rows = read(place, &names)?;
        let catalog = Catalog { wanted: self, table, partitions, rows };
        let next = match place.dialect {
            Dialect::Postgres => catalog.next_on_postgres(work),
            Dialect::Cockroach => catalog.next_on_cockroach().filter(|_| work == Work::Build),
        };
        Ok(Inspection { found: catalog.found(), next })
    }

    /// The query for at most `limit` examples of rows that violate it.
    pub fn violations(&self, place: Place<'_>, limit: u32) -> Result<String, Fault> {
        let table = place.table.quoted();
        Ok(match (&self.change.rule, &self.referenced) {
            (Rule::ForeignKey(key), Some((referenced, columns))) => {
                sql::missing_keys(key, &table, (&referenced.quoted(), columns), limit)
            }
            (Rule::Check(condition), _) => {
                sql::failing_rows(condition, &table, &primary_key(place, place.table)?, limit)
            }
            _ => return Err(Fault::refused("the referenced table is unknown")),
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

/// The constraints of a table and, for a foreign key, of its partitions.
struct Catalog<'a> {
    wanted: &'a Constraint<'a>,
    table: Relation,
    partitions: Vec<Relation>,
    rows: Vec<Row>,
}

impl Catalog<'_> {
    /// The table's constraint that has the wanted name.
    fn named(&self) -> Option<&Row> {
        let name = &self.wanted.change.name;
        self.rows.iter().find(|row| row.relation == self.table.oid && row.name == *name)
    }

    /// The partitions that need their own foreign key first, each with the equal one that it has.
    fn parts(&self) -> impl Iterator<Item = (&Relation, Option<&Row>)> {
        let keyed = self.partitions.iter().filter(|_| self.wanted.referenced.is_some());
        keyed.map(|partition| {
            let mut rows = self.rows.iter().filter(|row| row.relation == partition.oid);
            (partition, rows.find(|row| !row.is_attached && self.wanted.matches(row)))
        })
    }

    fn found(&self) -> Option<Found> {
        let (Constraint { change, clause, .. }, table) = (self.wanted, &self.table.quoted);
        let wanted = Found { wanted: add(change, table, clause), ..Found::default() };
        let Some(row) = self.named() else {
            let done = self.parts().filter(|(_, row)| row.is_some_and(Row::is_valid)).count();
            let partitions =
                Some(format!("{done} of {} partitions have it", self.partitions.len()));
            return self
                .parts()
                .any(|(_, row)| row.is_some())
                .then_some(Found { partitions, ..wanted });
        };
        let differs = (!self.wanted.matches(row)).then(|| "another rule".to_owned());
        Some(Found {
            whole: row.is_valid(),
            is_enforced: true,
            differences: differs.into_iter().collect(),
            statement: add(change, table, &row.definition),
            drop: drop_statement(table, &row.name),
            ..wanted
        })
    }

    fn next_on_cockroach(&self) -> Option<Step> {
        let (Constraint { change, clause, .. }, table) = (self.wanted, &self.table);
        let sql = match self.named() {
            None => format!("/* add the constraint */ {}", add(change, &table.quoted, clause)),
            Some(row) if row.is_valid() => return None,
            Some(row) => return Some(validate(table, row, false)),
        };
        Some(Step { sql, table: table.oid.clone(), lock: Lock::Concurrent })
    }

    fn next_on_postgres(&self, work: Work) -> Option<Step> {
        let table = &self.table;
        match (self.named(), work) {
            (Some(row), _) if row.is_valid() || !self.wanted.matches(row) => None,
            (Some(row), Work::Build) => Some(validate(table, row, row.is_marked)),
            (Some(row), _) => row.is_marked.then(|| self.remove(table, row)),
            (None, Work::Build) if self.parts().next().is_none() => Some(self.add_unchecked(table)),
            (None, Work::Build) => {
                let on_partition = self.parts().find_map(|(partition, row)| match row {
                    None => Some(self.add_unchecked(partition)),
                    Some(row) => (!row.is_valid()).then(|| validate(partition, row, false)),
                });
                on_partition.or_else(|| Some(self.adopt_parts()))
            }
            (None, _) => self.parts().find_map(|(partition, row)| {
                let row = row.filter(|row| row.is_marked)?;
                (work == Work::Remove || !row.is_valid()).then(|| self.remove(partition, row))
            }),
        }
    }

    fn add_unchecked(&self, on: &Relation) -> Step {
        let Constraint { change, clause, referenced, .. } = self.wanted;
        let add = add(change, &on.quoted, &format!("{clause} NOT VALID"));
        let mark = comment(on, &change.name, &quote::text(MARK));
        self.exclusive("add the constraint", on, &[add, mark], referenced.is_none())
    }

    /// Adds the foreign key to the partitioned table, whose partitions all have a validated one.
    fn adopt_parts(&self) -> Step {
        let marked = self.parts().filter_map(|(on, row)| Some((on, row.filter(|r| r.is_marked)?)));
        let mut all: Vec<_> = marked.map(|(on, row)| comment(on, &row.name, "NULL")).collect();
        all.push(add(self.wanted.change, &self.table.quoted, &self.wanted.clause));
        // Adopting a key drops its triggers on the referenced table, which locks out readers too.
        self.exclusive("add the constraint", &self.table, &all, true)
    }

    fn remove(&self, on: &Relation, row: &Row) -> Step {
        self.exclusive("remove the constraint", on, &[drop_statement(&on.quoted, &row.name)], true)
    }

    /// Statements that need an exclusive lock, as one transaction. The weaker lock comes first: it blocks no
    /// application, and waiting for it longer than `deadlock_timeout` makes autovacuum give way.
    fn exclusive(&self, doing: &str, on: &Relation, sql: &[String], blocks_readers: bool) -> Step {
        let locks = format!(
            "SET LOCAL lock_timeout = '3s'; LOCK TABLE {} IN SHARE UPDATE EXCLUSIVE MODE; \
             SET LOCAL lock_timeout = '500ms'",
            on.quoted
        );
        let below = self.partitions.iter().filter(|_| on.oid == self.table.oid);
        let own = below.chain([on]).map(|one| one.oid.clone());
        let referenced = self.wanted.referenced.iter().map(|(table, _)| table.oid.clone());
        Step {
            sql: postgres::block(doing, &[&[locks], sql].concat()),
            table: on.oid.clone(),
            lock: Lock::WhenIdle { tables: own.chain(referenced).collect(), blocks_readers },
        }
    }
}

fn validate(on: &Relation, row: &Row, removes_mark: bool) -> Step {
    let doing = "validate the constraint";
    let sql = format!("ALTER TABLE {} VALIDATE CONSTRAINT {}", on.quoted, quote::ident(&row.name));
    let sql = if removes_mark {
        postgres::block(doing, &[sql, comment(on, &row.name, "NULL")])
    } else {
        format!("/* {doing} */ {sql}")
    };
    Step { sql, table: on.oid.clone(), lock: Lock::Concurrent }
}

fn comment(on: &Relation, name: &str, value: &str) -> String {
    format!("COMMENT ON CONSTRAINT {} ON {} IS {value}", quote::ident(name), on.quoted)
}

fn drop_statement(table: &str, name: &str) -> String {
    format!("ALTER TABLE {table} DROP CONSTRAINT {}", quote::ident(name))
}
