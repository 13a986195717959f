//! The tables that an index is built on: a table itself, or all that a partitioned one consists of.
//! `PostgreSQL` can build no index of a partitioned table without locking writers out, so each
//! partition that holds rows gets its own, one after the other. Then the partitioned tables get theirs,
//! the lowest first: it takes in the equal ones below it, which needs a moment. What is to be done next
//! is read from the catalog before each step: whoever comes next goes on from there.

use serde::Deserialize;

use super::Fault;
use super::seen::Found;
use super::server::Table;
use super::wanted::NAME_BYTES_MAX;
use crate::db::quote;
use crate::migration::IndexChange;

/// What [`Index::parts`] are. Another term has another operator class and collation anyway.
const PARTS: [&str; 7] =
    ["uniqueness", "method", "indexed", "included", "condition", "operator class", "collation"];

/// What a server is to do for us.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// Build the index, after what a failed build has left of it is removed.
    Build,
    /// Remove all that a failed build has made.
    Remove,
    /// Remove only what it has not finished: partitions that have their index keep it.
    Tidy,
}

/// An index that is there.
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
    pub parts: Vec<Part>,
    pub wanted: &'a IndexChange,
    /// What is wanted, in the server's words.
    pub definition: &'a Index,
}

/// One statement on the way.
pub(super) struct Step {
    pub sql: String,
    /// The number of the table that it is about.
    pub table: String,
    /// Whether it locks writers out for a moment: it may not wait for long, since they wait behind it.
    pub locks_out: bool,
}

impl Index {
    /// What differs from what is there, one sentence each.
    fn differences(&self, found: &Self) -> Vec<String> {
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

    /// The indexes of a table that are what is wanted. Those of a partition may have any name: somebody
    /// may have built them by hand.
    fn equal(&self, n: usize) -> impl Iterator<Item = &Index> {
        let same = self.parts[n].indexes.iter().filter(|one| one.parts == self.definition.parts);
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
        // Somebody has made the index of the table alone: what is not a part of it yet is attached.
        let alone = self.equal(0).find(|index| !index.whole)?;
        let free = |n: usize| Some((n, self.equal(n).find(|index| !index.attached)?));
        let (n, index) = (1..self.parts.len()).find_map(free)?;
        let (whole, part) = (self.parts[0].path(&alone.name), self.parts[n].path(&index.name));
        Some(self.step(n, format!("ALTER INDEX {whole} ATTACH PARTITION {part}"), true))
    }

    /// Refuses an index that is not valid although nothing is left to build. The server judges that of a partitioned table
    /// only when a part is attached, not when the last partition without one goes.
    pub fn check_whole(&self) -> Result<(), Fault> {
        let last = self.found()?.filter(|_| self.next(Work::Build).is_none());
        let Some(Found { whole: false, drop, .. }) = last else { return Ok(()) };
        Err(Fault::refused(format!(
            "it is INVALID although every partition has a part of it; remove it, then repeat the \
             command: {drop}"
        )))
    }

    /// The number of the table that is built on next.
    pub fn next_table(&self) -> String {
        self.next(Work::Build).map_or_else(|| self.table.oid.clone(), |step| step.table)
    }

    fn create(&self, n: usize, how: &str) -> Step {
        let unique = if self.wanted.unique { "UNIQUE " } else { "" };
        let (index, table) = (quote::ident(&self.name(n)), self.parts[n].path(&self.parts[n].name));
        let tail = self.definition.statement.split_once(" USING ").map_or("", |(_, tail)| tail);
        let sql = format!("CREATE {unique}INDEX {how}{index} ON {table} USING {tail}");
        self.step(n, sql, how.is_empty())
    }

    fn step(&self, n: usize, sql: String, locks_out: bool) -> Step {
        Step { sql, table: self.parts[n].oid.clone(), locks_out }
    }

    /// What has the name of the wanted index, or what a build has made of it. Refused if there can be
    /// none.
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
