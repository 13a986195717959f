//! The objects that refuse old writes while the others still accept them.
//!
//! An old client cannot remove an add that has a fresh dot. If it deletes such an element from its
//! list, the object is guarded again until the operator removes that add.
//!
//! # Operations
//! - An object joins by the hash of its key, or because an operator names it.
//! - After a rollback that keeps guards, the cohort is exactly the objects whose forms differ.
//!   Each comparison of an object adds or removes it. Replicas with the same writes therefore
//!   guard the same objects, also if a write of the new form arrives after the rollback.

use rusqlite::{Connection, params_from_iter};

use super::parameters;
use super::settle::OBJECTS_MAX;
use crate::db::keys::same;
use crate::db::quote::list;
use crate::db::{Datum, DbError, Pick, Splitter, Sql, cells, has_table};
use crate::derived::kind::set::SetTarget;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::pipeline::paced::write_each;
use crate::exchange::digest::cohort::bucket;
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::state::{ObjectKey, side_table};

/// The named objects of one migration, and the JSON of one key. Every order repeats them.
const NAMED_MAX: usize = 1000;
const KEY_BYTES_MAX: usize = 512;

/// The table of one set's cohort.
pub(crate) struct Cohort {
    table: String,
    columns: String,
    values: String,
    is_key: String,
}

impl Cohort {
    /// The cohort of change `n`, whose objects have this number of key columns.
    pub fn new(n: i64, key_columns: usize) -> Self {
        let columns: Vec<_> = (1..=key_columns).map(|i| format!("k{i}")).collect();
        let values = parameters(key_columns);
        let is_key = same(&columns, &values);
        Self {
            table: side_table("cohort", n),
            columns: list(columns),
            values: list(values),
            is_key,
        }
    }

    pub fn of(target: &SetTarget) -> Self {
        Self::new(target.n, target.table.key.len())
    }

    /// Another side table of the set, which has the same primary key.
    fn in_table(set: &EpochSet, side: &str) -> Self {
        Self { table: set.side(side), ..Self::of(&set.target) }
    }

    /// Calls `write` for each key, in batches.
    fn for_each(
        &self,
        job: &mut Job<'_>,
        write: impl Fn(&Connection, &[Datum]) -> Result<u64, DbError>,
    ) -> Result<()> {
        let mut keys = self.page(job.conn(), &[], OBJECTS_MAX)?;
        while let Some(last) = keys.last() {
            write_each(job, &keys, &mut 0, |conn, key| write(conn, key))?;
            keys = self.page(job.conn(), last, OBJECTS_MAX)?;
        }
        Ok(())
    }

    pub fn contains(&self, conn: &Connection, key: &[Datum]) -> Result<bool, DbError> {
        let sql = format!("SELECT 1 FROM {} WHERE {}", self.table, self.is_key);
        conn.has("look for an object of the cohort", &sql, params_from_iter(key))
    }

    /// Returns 1 if the object is new to the cohort.
    pub fn insert(&self, conn: &Connection, key: &[Datum]) -> Result<u64, DbError> {
        let sql = format!("INSERT OR IGNORE INTO {} VALUES ({})", self.table, self.values);
        conn.run("close the epoch of an object", &sql, params_from_iter(key))
    }

    pub fn remove(&self, conn: &Connection, key: &[Datum]) -> Result<u64, DbError> {
        let sql = format!("DELETE FROM {} WHERE {}", self.table, self.is_key);
        conn.run("return an object to the old epoch", &sql, params_from_iter(key))
    }

    /// Up to `limit` keys in order, from the start if `after` is empty.
    pub fn page(
        &self,
        conn: &Connection,
        after: &[Datum],
        limit: usize,
    ) -> Result<Vec<Vec<Datum>>, DbError> {
        let Self { table, columns, values, .. } = self;
        let rest = if after.is_empty() {
            String::new()
        } else {
            format!("WHERE ({columns}) > ({values})")
        };
        let sql = format!("SELECT {columns} FROM {table} {rest} ORDER BY {columns} LIMIT {limit}");
        conn.all("list the cohort", &sql, params_from_iter(after), cells)
    }
}

/// Whether `object` could be a row of the set's table.
pub(super) fn fits(set: &EpochSet, object: &ObjectKey) -> bool {
    let table = &set.target.table;
    table.name == object.table
        && table.key.len() == object.key.len()
        && !object.values().contains(&Datum::Null)
}

/// The objects that are named once `more` are added to the `known` ones.
pub fn add_names(id: &str, known: &[ObjectKey], more: &[ObjectKey]) -> Result<Vec<ObjectKey>> {
    let mut named = known.to_vec();
    for object in more {
        if !named.contains(object) {
            named.push(object.clone());
        }
        let key_bytes = serde_json::json!(object.key).to_string().len();
        if named.len() > NAMED_MAX || key_bytes > KEY_BYTES_MAX {
            let problem = format!(
                "at most {NAMED_MAX} objects can be named, with keys of up to {KEY_BYTES_MAX} bytes"
            );
            return Err(RunError::refused(id, problem, "choose a share with --percent instead"));
        }
    }
    Ok(named)
}

/// Lets named objects join the cohort. The caller holds a write transaction.
pub(super) fn join_named(conn: &Connection, set: &EpochSet, named: &[ObjectKey]) -> Result<()> {
    let cohort = Cohort::of(&set.target);
    for object in named.iter().filter(|object| fits(set, object)) {
        cohort.insert(conn, &object.values())?;
    }
    Ok(())
}

/// Lets the objects of a share join the cohort; returns how many joined.
pub(super) fn grow(job: &mut Job<'_>, sets: &[EpochSet], percent: u8) -> Result<u64> {
    let (what, mut joined) = ("close the epoch of objects", 0);
    for EpochSet { target, migration, .. } in sets {
        let cohort = Cohort::of(target);
        let mut splitter = Splitter::new(&target.table, OBJECTS_MAX as u64, None);
        while let Some(range) = splitter.next_range(job.conn())? {
            let select = target.table.select(&list(target.keys()), Pick::Range(&range));
            let mut joining = Vec::new();
            let snapshot = crate::db::ensure_snapshot(job.conn())?;
            for key in job.conn().all(what, &select, params_from_iter(range.parameters()), cells)? {
                let refs: Vec<_> = key.iter().map(Datum::as_ref).collect();
                if bucket(migration, &refs) < percent && !cohort.contains(job.conn(), &key)? {
                    joining.push(key);
                }
            }
            drop(snapshot);
            write_each(job, &joining, &mut joined, |conn, key| cohort.insert(conn, key))?;
        }
    }
    Ok(joined)
}

/// Notes every object of a `side` table, so that its forms are compared again.
pub(super) fn touch_all(job: &mut Job<'_>, set: &EpochSet, side: &str) -> Result<()> {
    let objects = Cohort::in_table(set, side);
    let Cohort { columns, values, .. } = &objects;
    let note = format!("INSERT INTO {} ({columns}) VALUES ({values})", set.side("touched"));
    objects.for_each(job, |conn, key| {
        conn.run("note an object to compare", &note, params_from_iter(key))
    })
}

/// Deletes the former cohorts that were too large to drop in the transaction of a step.
pub(super) fn delete_retired(job: &mut Job<'_>, sets: &[EpochSet]) -> Result<()> {
    for retired in sets.iter().map(|set| Cohort::in_table(set, "excohort")) {
        if has_table(job.conn(), &retired.table)? {
            retired.for_each(job, |conn, key| retired.remove(conn, key))?;
            let sql = format!("DROP TABLE {}", retired.table);
            job.session.transact_again(|conn| Ok(conn.run("drop a former cohort", &sql, [])?))?;
            job.session.accept_schema()?;
        }
    }
    Ok(())
}
