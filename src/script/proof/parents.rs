//! Identifies the row that an assigned id refers to, by a hash of its other columns.
//!
//! A row may be large, and have many references: a search index has one for each word of a document. The hashes of such
//! a table are listed in a temporary table first, so that each row is read only once.

use std::collections::BTreeSet;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64;

use super::WHAT;
use super::subject::{References, Side};
use crate::db::quote::{ident, list};
use crate::db::{Doing, Sql};
use crate::function::ROW_FUNCTION;
use crate::job::error::Result;

/// A table's hashes are listed if it has more than so many references for each of its rows.
pub(super) const REFERENCES_PER_ROW: u64 = 4;
/// The rows that are listed in one snapshot.
const SNAPSHOT_ROWS: u64 = 256;

/// A table whose rows have other ids on each side, and the columns that identify a row instead.
#[derive(Clone, Debug)]
pub(super) struct Parent {
    /// Its quoted name on each side.
    pub tables: [String; 2],
    pub rowid: String,
    pub columns: Vec<(String, Option<Parent>)>,
    /// Whether a query that looks its rows up must run inside [`with_lists`].
    pub is_listed: bool,
}

/// Lists some rows of a parent.
pub(super) type Step<'s> = &'s dyn Fn() -> Result<()>;

impl Parent {
    /// The expression for the row that the id `value` refers to; the value itself if there is none.
    pub fn lookup(&self, side: Side, value: &str, depth: usize) -> String {
        let query = if self.is_listed {
            format!("SELECT l.hash FROM {} AS l WHERE l.id = {value}", self.list_name(side))
        } else {
            let (id, hash_from) = self.query_parts(side, depth);
            format!("SELECT {hash_from} WHERE {id} = {value}")
        };
        format!("coalesce(({query}), {value})")
    }

    /// The id of a row; and its hash, followed by the `FROM` clause.
    fn query_parts(&self, side: Side, depth: usize) -> (String, String) {
        let column = |(name, parent): &(String, Option<Self>)| {
            let own = format!("p{depth}.{}", ident(name));
            parent
                .as_ref()
                .map_or_else(|| own.clone(), |parent| parent.lookup(side, &own, depth + 1))
        };
        let (table, columns) = (&self.tables[side as usize], list(self.columns.iter().map(column)));
        (
            format!("p{depth}.{}", ident(&self.rowid)),
            format!("{ROW_FUNCTION}({columns}) FROM {table} AS p{depth}"),
        )
    }

    fn list_name(&self, side: Side) -> String {
        format!("temp._dotfill_parents_{:x}", xxh3_64(self.query_parts(side, 0).1.as_bytes()))
    }

    /// Creates its list and those of its own parents, unless they are among the `created` ones.
    fn create_lists(
        &self,
        (conn, side): (&Connection, Side),
        run: &dyn Fn(Step<'_>) -> Result<()>,
        created: &mut BTreeSet<String>,
    ) -> Result<()> {
        for parent in self.columns.iter().filter_map(|(_, parent)| parent.as_ref()) {
            parent.create_lists((conn, side), run, created)?;
        }
        let name = self.list_name(side);
        if !self.is_listed || !created.insert(name.clone()) {
            return Ok(());
        }
        let create = format!("CREATE TABLE {name} (id INTEGER PRIMARY KEY, hash)");
        conn.execute_batch(&create).doing(WHAT)?;
        let (id, hash_from) = self.query_parts(side, 0);
        let insert = format!(
            "INSERT INTO {name} SELECT {id}, {hash_from} WHERE {id} >= ?1 ORDER BY {id} LIMIT {SNAPSHOT_ROWS}"
        );
        let mut next = Some(i64::MIN);
        while let Some(first) = next {
            run(&|| Ok(conn.run(WHAT, &insert, [first]).map(drop)?))?;
            let last: Option<i64> = conn.value(WHAT, &format!("SELECT max(id) FROM {name}"), [])?;
            next = last.filter(|last| *last >= first).and_then(|last| last.checked_add(1));
        }
        Ok(())
    }
}

/// Calls `read` while the lists exist that `references` need. `run` runs each step that reads the parents.
pub(super) fn with_lists(
    conn: &Connection,
    side: Side,
    references: &References,
    run: &dyn Fn(Step<'_>) -> Result<()>,
    read: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let mut created = BTreeSet::new();
    let mut parents = references.values();
    let listed =
        parents.try_for_each(|parent| parent.create_lists((conn, side), run, &mut created));
    let done = listed.and_then(|()| read());
    // The file may run again on this connection, and must not meet them.
    let drop_list = |name| conn.execute_batch(&format!("DROP TABLE IF EXISTS {name}"));
    let dropped = created.iter().try_for_each(drop_list).doing(WHAT);
    done.and_then(|()| Ok(dropped?))
}
