//! Publishing rows of the new form, so that replication carries them.
//!
//! A table of the new form has nothing but its key, so a row is published by its sentinel (`'-1'`) alone, at
//! version 1: a sentinel at 0 does not merge, and a user who adds the same row writes the same version. It
//! belongs to the publisher site, which has one version per transaction, with `seq` from 0. A row with a clock
//! row is left as it is: it was published already, is a user's, or was deleted. In plain tables a row is only
//! inserted: whatever replicates them sees it like any other.

use rusqlite::{Connection, params_from_iter};

use super::parameters;
use crate::db::crdt::crsqlite::{CrTable, Publisher};
use crate::db::crdt::environment;
use crate::db::keys::same;
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Sql};
use crate::derived::kind::Kind;
use crate::derived::kind::set::lives::mark_sql;
use crate::derived::kind::set::mode::{EpochSet, add_columns};
use crate::exchange::digest::dot::{Dot, Life};

const WHAT: &str = "publish a row of the new form";

/// The statements that publish a row of a table of the new form, whose columns are the parameters: one that
/// inserts it, one that gives it a key number, and one that finds its clock row or makes that. The last one has
/// further parameters: version, site and `seq`.
pub(super) fn record_sql(table: &str, columns: &[String]) -> [String; 4] {
    let CrTable { clock, pks, .. } = CrTable::named(table);
    let (names, n) = (list(columns.iter().cloned()), columns.len());
    let (row, is_row) = (list(parameters(n)), same(columns, &parameters(n)));
    let key = format!("(SELECT __crsql_key FROM {pks} WHERE {is_row})");
    let [version, site, seq] = [n + 1, n + 2, n + 3];
    [
        format!("INSERT INTO {} ({names}) VALUES ({row}) ON CONFLICT DO NOTHING", ident(table)),
        format!("INSERT OR IGNORE INTO {pks} ({names}) VALUES ({row})"),
        format!("SELECT key FROM {clock} WHERE key = {key}"),
        format!(
            "INSERT INTO {clock} (key, col_name, col_version, db_version, site_id, seq, ts) \
             VALUES ({key}, '-1', 1, ?{version}, ?{site}, ?{seq}, '0')"
        ),
    ]
}

/// Publishes rows of one set, in one write transaction.
pub(super) struct Records<'s> {
    conn: &'s Connection,
    set: &'s EpochSet,
    /// False beside a Corrosion agent, which would not send what another site has published.
    pub can_write: bool,
    publisher: Option<Publisher>,
    /// The number of change records written.
    pub count: u64,
    /// The statements that the agent has to run instead.
    pub owed: Vec<String>,
}

impl<'s> Records<'s> {
    pub fn new(conn: &'s Connection, set: &'s EpochSet) -> Result<Self, DbError> {
        let can_write = !environment(conn)?.corrosion;
        Ok(Self { conn, set, can_write, publisher: None, count: 0, owed: Vec::new() })
    }

    /// Publishes an add of the object's present life. Returns false if it was published before.
    pub fn add(&mut self, key: &[Datum], element: &Datum, dot: Dot) -> Result<bool, DbError> {
        let (target, dot) = (&self.set.target, Datum::from(dot));
        let life = target.lives().read_one(self.conn, key)?;
        // An agent's write fires the trigger that marks the add.
        if life != Life::FIRST && self.can_write {
            let mark = format!("SELECT {}", mark_sql("?1", "?2"));
            self.remove(self.conn.value(WHAT, &mark, (&dot, life.0))?)?;
        }
        let literals: Vec<_> = key.iter().map(ToString::to_string).collect();
        let is_same_life = format!("{} = {}", target.lives().life_sql(&literals), life.0);
        let row = [key, &[element.clone(), dot]].concat();
        self.publish(&target.adds, &add_columns(target), &row, Some(&is_same_life))
    }

    /// Publishes a row of the removes.
    pub fn remove(&mut self, dot: Datum) -> Result<(), DbError> {
        self.publish(&self.set.target.removes, &["dot".to_owned()], &[dot], None).map(drop)
    }

    /// An agent writes the row later, and only if `condition` still holds.
    fn publish(
        &mut self,
        table: &str,
        columns: &[String],
        row: &[Datum],
        condition: Option<&str>,
    ) -> Result<bool, DbError> {
        let (conn, [insert, create_key, find, sentinel]) = (self.conn, record_sql(table, columns));
        if !self.set.target.is_replicated() {
            return Ok(conn.run(WHAT, &insert, params_from_iter(row))? > 0);
        }
        if conn.has(WHAT, &find, params_from_iter(row))? {
            return Ok(false);
        }
        if !self.can_write {
            // A row that exists here without a record gets one only if it is inserted again.
            let (table, columns) = (ident(table), list(columns.iter().cloned()));
            let values = list(row.iter().map(ToString::to_string));
            let source = match condition {
                Some(condition) => format!("SELECT {values} WHERE {condition}"),
                None => format!("VALUES ({values})"),
            };
            self.owed.push(format!("DELETE FROM {table} WHERE ({columns}) = ({values})"));
            self.owed.push(format!("INSERT INTO {table} ({columns}) {source}"));
            return Ok(true);
        }
        conn.run(WHAT, &insert, params_from_iter(row))?;
        conn.run(WHAT, &create_key, params_from_iter(row))?;
        let Publisher { db_version, ordinal } = match self.publisher {
            Some(publisher) => publisher,
            None => *self.publisher.insert(Publisher::advance(conn, &self.set.migration)?),
        };
        let rest = [db_version, ordinal, self.count.cast_signed()].map(Datum::Integer);
        conn.run(WHAT, &sentinel, params_from_iter(row.iter().chain(&rest)))?;
        if table == self.set.target.adds {
            let number = conn.value(WHAT, &find, params_from_iter(row))?;
            self.set.target.note_published(conn, number)?;
        }
        self.count += 1;
        Ok(true)
    }
}
