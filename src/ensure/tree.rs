//! The tables that an index is built on: a plain table, or a partitioned table with all its partitions.
//!
//! `PostgreSQL` cannot index a partitioned table without blocking writers. So each leaf partition gets its
//! own index first, one after the other. Then the partitioned tables get theirs, lowest first, which only
//! attaches the indexes below. Each step is chosen from the catalog, so any caller can continue.
//!
//! A partition's index has the name `INDEX_PARTITION`, unless an equal one exists. Attaching gives
//! way if its lock is not free within a second.

use serde::Deserialize;

use super::Fault;
use super::seen::Found;
use super::step::{Lock, Step, Work};
use super::table::{Dialect, Table};
use super::wanted::NAME_BYTES_MAX;
use crate::db::quote;
use crate::migration::IndexChange;

/// What [`Index::parts`] are. Another term has another operator class and collation anyway.
const PARTS: [&str; 7] =
    ["uniqueness", "method", "indexed", "included", "condition", "operator class", "collation"];

/// An index in the catalog.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Index {
    /// Its name, unquoted; its schema is that of its table.
    pub name: String,
    /// Whether it is valid, ready and live.
    pub whole: bool,
    /// Whether it is a part of the index of a partitioned table.
    #[serde(default)]
    attached: bool,
    /// The constraint that it belongs to, and goes with.
    constraint: Option<String>,
    /// The statement that would make it.
    pub statement: String,
    /// How many terms it has.
    pub terms: Option<usize>,
    /// What it is, in the words of [`PARTS`].
    #[serde(default)]
    pub parts: Vec<String>,
    /// The parts of an index created from [`Self::statement`], as a build or a restored dump does. Printing
    /// and parsing again can change an expression, such as `IN` on a `varchar`.
    #[serde(default)]
    pub restored_parts: Vec<String>,
}

/// A table or a partition, with its indexes; those that belong to another index of the whole are left
/// out.
#[derive(Deserialize)]
pub(super) struct Part {
    oid: String,
    /// `pg_class.relkind`.
    kind: String,
    schema: String,
    name: String,
    pub indexes: Vec<Index>,
}

/// A table and its partitions, parents first.
pub(super) struct Tree<'a> {
    pub table: &'a Table,
    pub dialect: Dialect,
    pub parts: Vec<Part>,
    pub wanted: &'a IndexChange,
    /// What is wanted, in the server's words.
    pub definition: &'a Index,
}

impl Index {
    fn is_same(&self, found: &Self) -> bool {
        found.parts == self.parts || found.parts == self.restored_parts
    }

    /// How `found` differs, one sentence for each part.
    fn differences(&self, found: &Self) -> Vec<String> {
        if self.is_same(found) {
            return Vec::new();
        }
        let parts = PARTS.iter().zip(self.parts.iter().zip(&found.parts)).enumerate();
        let differ = parts.filter(|(_, (_, (wanted, found)))| wanted != found);
        let told = differ.filter_map(|(n, (what, (wanted, there)))| match n {
            0..5 => Some(format!("{what}: wanted {wanted}, found {there}")),
            _ => (self.parts[2] == found.parts[2]).then(|| format!("another {what}")),
        });
        told.collect()
    }
}

impl Part {
    /// A table that has no partitions.
    pub fn whole(table: &Table, indexes: Vec<Index>) -> Self {
        let Table { oid, schema, name, .. } = table;
        let (oid, schema, name) = (oid.clone(), schema.clone(), name.clone());
        Self { oid, kind: "r".to_owned(), schema, name, indexes }
    }

    fn path(&self, name: &str) -> String {
        format!("{}.{}", quote::ident(&self.schema), quote::ident(name))
    }
}

impl Tree<'_> {
    /// What the index of a table is called.
    fn name(&self, n: usize) -> String {
        if n == 0 {
            self.wanted.name.clone()
        } else {
            name_of_part(&self.wanted.name, &self.parts[n].name)
        }
    }

    /// The indexes of a table that match the wanted one. On a partition any name counts: an operator
    /// may have built it by hand.
    fn equal(&self, n: usize) -> impl Iterator<Item = &Index> {
        let same = self.parts[n].indexes.iter().filter(|one| self.definition.is_same(one));
        same.filter(move |one| n > 0 || one.name == self.wanted.name)
    }

    /// The next statement; `None` if all is done.
    pub fn next(&self, work: Work) -> Option<Step> {
        let tables = 0..self.parts.len();
        let (above, leaves): (Vec<_>, Vec<_>) = tables.partition(|n| self.parts[*n].kind == "p");
        for n in leaves {
            let is_ours = |one: &Index| work == Work::Remove && n > 0 && one.name == self.name(n);
            let mut left =
                self.equal(n).filter(|one| !one.attached && (!one.whole || is_ours(one)));
            if let Some(index) = left.next() {
                let path = self.parts[n].path(&index.name);
                let sql = format!("DROP INDEX CONCURRENTLY IF EXISTS {path}");
                return Some(self.step(n, sql, false));
            }
            if work == Work::Build && self.equal(n).next().is_none() {
                return Some(self.create(n, "CONCURRENTLY "));
            }
        }
        if work != Work::Build {
            return None;
        }
        if let Some(n) = above.into_iter().rev().find(|n| self.equal(*n).next().is_none()) {
            return Some(self.create(n, ""));
        }
        // An index made with `ON ONLY` becomes valid once every part is attached.
        let alone = self.equal(0).find(|index| !index.whole)?;
        let free = |n: usize| Some((n, self.equal(n).find(|index| !index.attached)?));
        let (n, index) = (1..self.parts.len()).find_map(free)?;
        let (whole, part) = (self.parts[0].path(&alone.name), self.parts[n].path(&index.name));
        Some(self.step(n, format!("ALTER INDEX {whole} ATTACH PARTITION {part}"), true))
    }

    fn create(&self, n: usize, how: &str) -> Step {
        let unique = if self.wanted.unique { "UNIQUE " } else { "" };
        let (index, table) = (quote::ident(&self.name(n)), self.parts[n].path(&self.parts[n].name));
        let tail = self.definition.statement.split_once(" USING ").map_or("", |(_, tail)| tail);
        let sql = match self.dialect {
            Dialect::Postgres => {
                format!("CREATE {unique}INDEX {how}{index} ON {table} USING {tail}")
            }
            // What `CockroachDB` prints for an index is not always valid SQL.
            Dialect::Cockroach => super::index::create_sql(self.wanted, how, &table),
        };
        self.step(n, sql, how.is_empty())
    }

    fn step(&self, n: usize, sql: String, blocks_writers: bool) -> Step {
        let lock = if blocks_writers { Lock::Brief } else { Lock::Concurrent };
        Step { sql, table: self.parts[n].oid.clone(), lock }
    }

    /// The index that has the wanted name, or the parts that a build has made. Refused if there can be none.
    pub fn found(&self) -> Result<Option<Found>, Fault> {
        let leaves = || (1..self.parts.len()).filter(|n| self.parts[*n].kind != "p");
        let (all, done) =
            (leaves().count(), leaves().filter(|n| self.equal(*n).any(|one| one.whole)).count());
        let partitions = (all > 0).then(|| format!("{done} of {all} partitions have it"));
        let begun = Found { partitions, wanted: self.create(0, "").sql, ..Found::default() };
        let mut indexes = self.parts[0].indexes.iter();
        if let Some(index) = indexes.find(|index| index.name == self.wanted.name) {
            let name = self.parts[0].path(&index.name);
            return Ok(Some(Found {
                whole: index.whole,
                differences: self.definition.differences(index),
                statement: index.statement.clone(),
                drop: match &index.constraint {
                    Some(name) => {
                        let name = quote::ident(name);
                        format!("ALTER TABLE {} DROP CONSTRAINT {name}", self.table.quoted())
                    }
                    None if self.dialect == Dialect::Cockroach => {
                        format!("DROP INDEX {}@{}", self.table.quoted(), quote::ident(&index.name))
                    }
                    None if self.table.partitioned_by.is_some() => format!("DROP INDEX {name}"),
                    None => format!("DROP INDEX CONCURRENTLY {name}"),
                },
                ..begun
            }));
        }
        if let Some(part) = self.parts.iter().find(|part| part.kind == "f") {
            let problem = format!(
                "partition {} is a foreign table, which has no indexes, and PostgreSQL completes the \
                 index of a partitioned table only when each partition has one",
                part.path(&part.name)
            );
            return Err(Fault::refused(problem));
        }
        Ok(Some(begun).filter(|_| leaves().any(|n| self.equal(n).next().is_some())))
    }
}

/// `INDEX_PARTITION`. One that is too long is cut, and ends in eight digits of its BLAKE3.
fn name_of_part(index: &str, partition: &str) -> String {
    let name = format!("{index}_{partition}");
    if name.len() <= NAME_BYTES_MAX {
        return name;
    }
    let digits = &blake3::hash(name.as_bytes()).to_hex()[..8];
    let cut = name.floor_char_boundary(NAME_BYTES_MAX - digits.len() - 1);
    format!("{}_{digits}", &name[..cut])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_a_name_of_its_own_that_fits() {
        assert_eq!(name_of_part("events_at", "events_2026"), "events_at_events_2026");
        let long =
            |end: &str| name_of_part(&"\u{e9}".repeat(20), &format!("{}{end}", "p".repeat(40)));
        assert!(long("1").len() <= NAME_BYTES_MAX);
        assert_ne!(long("1"), long("2"));
    }
}
