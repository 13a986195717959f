//! Finds out where `SQLite` assigns an id in a slice. A trigger before the `INSERT` sees such an id as -1.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use rusqlite::Connection;

use super::kept;
use crate::cutover::analyse::flow::IdOrigin;
use crate::cutover::slice::input::SliceInput;
use crate::cutover::slice::{SliceRunner, WHAT};
use crate::db::quote::ident;
use crate::db::{Doing, Sql};
use crate::job::error::Result;
use crate::lineage::index_types::ObjectId;
use crate::lineage::{Operation, Use};

/// Follows the ids that `SQLite` assigns while the file runs in one slice.
pub(crate) struct SliceIds {
    /// Whether the slice has only some of the rows of a copy.
    is_part: bool,
    /// The table in which only some rows keep their rowids, and the ids that `SQLite` has assigned to the others.
    mixed: Option<ObjectId>,
    pub(super) assigned: HashSet<i64>,
    /// For each numbering, the highest id before the file's first insert.
    floors: BTreeMap<usize, i64>,
}

impl SliceIds {
    pub fn new(input: SliceInput<'_>) -> Self {
        let copy = if let SliceInput::Part(copy, ..) = input { Some(copy) } else { None };
        let mixed = copy.filter(|copy| copy.flow.ids == IdOrigin::Mixed).map(|copy| copy.object);
        Self { is_part: copy.is_some(), mixed, assigned: HashSet::new(), floors: BTreeMap::new() }
    }

    /// Gives rows their kept ids if operation number `at` reads those. Returns false if the slice must end here, because it
    /// only runs to find the ids.
    pub fn before_operation(
        &mut self,
        slices: &SliceRunner<'_>,
        conn: &Connection,
        uses: &BTreeSet<&Use>,
        at: usize,
    ) -> Result<bool> {
        kept::apply_in_slice(slices, conn, uses, at, &mut self.floors)
    }

    /// Calls `execute`, which runs `operation`, and notes or refuses the ids that `SQLite` assigns meanwhile.
    pub fn watch<T>(
        &mut self,
        conn: &Connection,
        operation: &Operation,
        execute: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let refused = if self.is_part { operation.nullable_ids() } else { &[] };
        let noted = self.mixed.and_then(|object| operation.inserts_into(object));
        noting(conn, noted, &mut self.assigned, || refusing(conn, refused, execute))
    }
}

/// Does `work`, which fails if `SQLite` is to assign an id in one of `tables`: a slice would choose another one than all rows do.
fn refusing<T>(
    conn: &Connection,
    tables: &[(String, String)],
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    for (n, (table, rowid)) in tables.iter().enumerate() {
        let sql = format!(
            "CREATE TEMP TRIGGER _dotfill_id{n} BEFORE INSERT ON main.{} WHEN NEW.{rowid} = -1
             BEGIN SELECT RAISE(ABORT, 'its id is NULL, so it depends on all other rows'); END",
            ident(table)
        );
        conn.execute_batch(&sql).doing(WHAT)?;
    }
    let done = work()?;
    for n in 0..tables.len() {
        conn.execute_batch(&format!("DROP TRIGGER temp._dotfill_id{n}")).doing(WHAT)?;
    }
    Ok(done)
}

/// Does `work`, and keeps `assigned` the set of the ids that `SQLite` has chosen in `table`, which has that rowid as SQL.
fn noting<T>(
    conn: &Connection,
    table: Option<(&str, &str)>,
    assigned: &mut HashSet<i64>,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let Some((table, rowid)) = table else { return work() };
    let trigger = |time: &str, is_stored: bool| {
        format!(
            "CREATE TEMP TRIGGER _dotfill_{time} {time} INSERT ON main.{} BEGIN INSERT INTO _dotfill_inserted VALUES ({}, NEW.{rowid}); END",
            ident(table),
            u8::from(is_stored)
        )
    };
    let (before, after) = (trigger("before", false), trigger("after", true));
    let create = format!("CREATE TEMP TABLE _dotfill_inserted (is_stored, id); {before}; {after}");
    conn.execute_batch(&create).doing(WHAT)?;
    let (done, mut is_missing) = (work()?, false);
    let sql = "SELECT is_stored, CAST(id AS INTEGER) FROM temp._dotfill_inserted ORDER BY rowid";
    for (is_stored, id) in conn.all(WHAT, sql, [], |row| <(bool, i64)>::try_from(row))? {
        if !is_stored {
            is_missing = id == -1;
        } else if is_missing && id != -1 {
            assigned.insert(id);
        } else {
            assigned.remove(&id);
        }
    }
    let drop = "DROP TRIGGER temp._dotfill_before; DROP TRIGGER temp._dotfill_after; DROP TABLE temp._dotfill_inserted";
    conn.execute_batch(drop).doing(WHAT)?;
    Ok(done)
}
