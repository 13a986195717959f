//! The foreign keys of the new definition, which the shadow does not declare.
//!
//! A row's parents are looked up when the row is compared. A parent can be deleted after that, and if the old definition has
//! no such foreign key, nothing happens to the row. So triggers on the parent table record each key that goes away in
//! `_dotfill_parents_<n>(id, foreign_key, value)`, by its first column. Before the swap, the rows that refer to such a key
//! are looked up again.

use rusqlite::Connection;

use super::shadow::{Shadow, equal};
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident};
use crate::db::replace::Collisions;
use crate::db::{self, Affinity, DbError, Position, Sql, Table};
use crate::job::Job;
use crate::job::error::Result;

const WHAT: &str = "look for rows whose parent was deleted";

/// The most recorded parents that one search covers, and the most rows that it returns for one foreign key.
const PARENTS_MAX: u64 = 10_000;
const ORPHANS_MAX: usize = 1000;

/// A foreign key that only the new definition has.
struct NewKey<'k> {
    number: usize,
    key: &'k ForeignKey,
    parent: Table,
}

/// The result of one search.
struct Orphans {
    rows: Vec<Position>,
    /// The last recorded parent that needs no further search.
    through: i64,
    /// Whether the search has covered all recorded parents.
    is_all: bool,
}

/// The condition that the copy `s` refers by `key` to a row that does not exist.
fn lacks_parent(key: &ForeignKey) -> String {
    let given = all(key.columns.iter().map(|(child, _)| format!("s.{} IS NOT NULL", ident(child))));
    let same = all(key
        .columns
        .iter()
        .map(|(child, parent)| format!("p.{} = +s.{}", ident(parent), ident(child))));
    format!("{given} AND NOT EXISTS (SELECT 1 FROM {} AS p WHERE {same})", ident(&key.parent))
}

impl Shadow {
    /// The condition that the copy `s` refers to a row that does not exist.
    pub(super) fn is_orphan(&self, conn: &Connection) -> String {
        // A table that refers to itself may do so by columns that only the copy has.
        let compiles = |condition: &String| {
            conn.prepare_cached(&format!("SELECT 1 FROM {} AS s WHERE {condition}", self.name()))
                .is_ok()
        };
        let conditions = self.rebuild.foreign_keys.iter().map(lacks_parent).filter(compiles);
        conditions.chain(["0".to_owned()]).collect::<Vec<_>>().join(" OR ")
    }

    fn new_keys(&self, conn: &Connection) -> Result<Vec<NewKey<'_>>, DbError> {
        if self.rebuild.foreign_keys.is_empty() {
            return Ok(Vec::new());
        }
        let (existing, mut keys) = (ForeignKey::all(conn)?, Vec::new());
        for (number, key) in self.rebuild.foreign_keys.iter().enumerate() {
            let parent = match Table::read_to_index(conn, &key.parent) {
                Err(DbError::Unusable { .. }) => continue,
                parent => parent?,
            };
            if key.columns.iter().all(|(_, name)| parent.column(name).is_some())
                && !existing.iter().any(|old| self.continues(key, old))
            {
                keys.push(NewKey { number, key, parent });
            }
        }
        Ok(keys)
    }

    /// Whether `key` makes the same demand as the foreign key `old`, on columns that are copied unchanged.
    fn continues(&self, key: &ForeignKey, old: &ForeignKey) -> bool {
        let (selection, same) = (&self.rebuild.selection, str::eq_ignore_ascii_case);
        let origin = |name: &str| {
            selection.source_column(selection.columns.iter().position(|column| same(column, name))?)
        };
        same(&old.child, &self.rebuild.source.name)
            && same(&old.parent, &key.parent)
            && old.columns.len() == key.columns.len()
            && key.columns.iter().zip(&old.columns).all(|(new, old)| {
                same(&new.1, &old.1) && origin(&new.0).is_some_and(|name| same(&name, &old.0))
            })
    }

    /// The statement that creates the table of recorded parents, if one is needed.
    pub(super) fn parents_table(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let parents = self.progress.table("parents");
        let sql =
            format!("CREATE TABLE {parents} (id INTEGER PRIMARY KEY, foreign_key INTEGER, value)");
        Ok((!self.new_keys(conn)?.is_empty()).then_some(sql))
    }

    /// The triggers that record parents: name and text.
    pub(super) fn parent_triggers(
        &self,
        conn: &Connection,
    ) -> Result<Vec<(String, String)>, DbError> {
        let insert = format!("INSERT INTO {} (foreign_key, value)", self.progress.table("parents"));
        let mut triggers = Vec::new();
        for NewKey { number, key, parent } in self.new_keys(conn)? {
            let columns: Vec<String> = key.columns.iter().map(|(_, name)| name.clone()).collect();
            let first = ident(&columns[0]);
            let stays = all(columns.iter().map(|name| format!("OLD.{0} IS NEW.{0}", ident(name))));
            let old = format!("{insert} SELECT {number}, OLD.{first}");
            let mut add = |what: &str, event: &str, body: &str| {
                triggers.push(self.trigger(
                    &format!("parent_{number}_{what}"),
                    event,
                    &parent,
                    body,
                ));
            };
            add("delete", "AFTER DELETE", &format!("{old};"));
            add(
                "update",
                &format!("AFTER {}", parent.update_of(&columns)),
                &format!("{old} WHERE NOT ({stays});"),
            );
            let collisions = Collisions::besides(conn, &parent, &columns)?;
            for trigger in collisions.triggers(&parent, &insert, &format!("{number}, {first}")) {
                add(trigger.name, &trigger.event, &trigger.body);
            }
        }
        Ok(triggers)
    }

    /// Whether a row refers to a parent only by a value that is equal to the parent's, so that an index can find it.
    fn matches_exactly(&self, conn: &Connection, new: &NewKey<'_>) -> Result<bool, DbError> {
        let (child, parent) = &new.key.columns[0];
        let affinity = |table: &Table, name| {
            table.column(name).map(|column| Affinity::of(&column.type_name, table.strict))
        };
        let collated = "SELECT 1 FROM pragma_index_list(?1) AS i, pragma_index_xinfo(i.name) AS c \
                        WHERE c.name = ?2 COLLATE NOCASE AND upper(c.coll) <> 'BINARY'";
        Ok(affinity(&self.rebuild.result, child) == affinity(&new.parent, parent)
            && !conn.has(WHAT, collated, [&new.parent.name, parent])?)
    }

    /// Searches the shadow for rows whose parent was recorded and does not exist. `None` if no parent is recorded.
    fn find_orphans(&self, conn: &Connection) -> Result<Option<Orphans>, DbError> {
        let parents = self.progress.table("parents");
        if !db::has_table(conn, &parents)? {
            return Ok(None);
        }
        let sql = format!(
            "SELECT max(id), count(*) < ?1 FROM (SELECT id FROM {parents} ORDER BY id LIMIT ?1)"
        );
        let Some((Some(through), is_all)) =
            conn.first(WHAT, &sql, [PARENTS_MAX], |row| row.try_into())?
        else {
            return Ok(None);
        };
        let (mut found, target) =
            (Orphans { rows: Vec::new(), through, is_all }, &self.rebuild.result.scan);
        for new in self.new_keys(conn)? {
            let recorded = format!(
                "SELECT value FROM {parents} WHERE foreign_key = {} AND id <= ?1",
                new.number
            );
            if !conn.has(WHAT, &recorded, [through])? {
                continue;
            }
            let refers = if self.matches_exactly(conn, &new)? {
                format!("s.{} IN ({recorded})", ident(&new.key.columns[0].0))
            } else {
                format!("EXISTS ({recorded})")
            };
            let copies = target.qualified("s").columns();
            let mut sql = format!(
                "SELECT {copies} FROM {} AS s WHERE {refers} AND {} LIMIT {ORPHANS_MAX}",
                self.name(),
                lacks_parent(new.key)
            );
            if !self.keeps_rowids {
                let (targets, mapped) = (target.over('s'), self.progress.table("mapped"));
                sql = format!(
                    "WITH o({}) AS MATERIALIZED ({sql}) SELECT {} FROM o CROSS JOIN {mapped} AS m ON {}",
                    targets.columns(),
                    self.side.columns(),
                    equal(targets.qualified("o"), targets.qualified("m"))
                );
            }
            let rows = conn.all(WHAT, &sql, [through], |row| db::cells(row).map(Position))?;
            if rows.len() >= ORPHANS_MAX {
                (found.through, found.is_all) = (0, false);
            }
            found.rows.extend(rows);
        }
        Ok(Some(found))
    }

    /// Has the rows copied again: that names a row whose parent is still missing.
    fn note_found(&self, conn: &Connection, orphans: &Orphans) -> Result<(), DbError> {
        orphans.rows.iter().try_for_each(|key| self.note(conn, key))?;
        let sql = format!("DELETE FROM {} WHERE id <= ?1", self.progress.table("parents"));
        conn.run(WHAT, &sql, [orphans.through]).map(drop)
    }

    /// Notes rows that have lost a parent, searching without the write lock. Returns whether parents are left to search for.
    pub(super) fn note_orphans(&self, job: &mut Job<'_>) -> Result<bool> {
        let Some(orphans) = self.find_orphans(job.conn())? else { return Ok(false) };
        job.turn()?;
        let done = job.session.transact(|conn| Ok(self.note_found(conn, &orphans)?))?;
        job.pace.after_share(done, 0);
        Ok(!orphans.is_all)
    }

    /// The same inside the caller's transaction, for the parents that were deleted since.
    pub(super) fn note_last_orphans(&self, conn: &Connection) -> Result<bool, DbError> {
        let Some(orphans) = self.find_orphans(conn)? else { return Ok(false) };
        self.note_found(conn, &orphans).map(|()| !orphans.is_all)
    }
}
