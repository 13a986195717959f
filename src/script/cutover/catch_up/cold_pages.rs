//! [Prefetches](crate::runner::prefetch) the index entries that the changes of a copy need.
//! Finding those changes has read the rows themselves.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use rusqlite::Connection;

use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::{self, RowBuffer, RowChange};
use crate::db::{DbError, Table};
use crate::runner::prefetch::Prefetch;
use crate::statement::key::values;

/// The most kinds of writes that get queries.
const KINDS_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Hash)]
enum Write {
    Delete,
    Insert,
    /// With the places of the changed cells.
    Update(Vec<usize>),
}

/// The queries for each kind of write so far, with the name of its table.
#[derive(Default)]
pub(super) struct ColdPages(HashMap<(String, Write), Prefetch>);

impl ColdPages {
    pub fn read(
        &mut self,
        conn: &Connection,
        copy_table: &CopyTable<'_>,
        changes: &[RowChange],
    ) -> Result<(), DbError> {
        let mut groups = HashMap::<_, RowBuffer>::new();
        for change in changes {
            let key = change.key(copy_table.key);
            let (write, parameters) = classify(change, key);
            groups.entry((&copy_table.name, write)).or_default().push(&parameters);
        }
        for ((table, write), parameters) in groups {
            let is_full = self.0.len() >= KINDS_MAX;
            let prefetch = match self.0.entry((table.clone(), write.clone())) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(_) if is_full => continue,
                Entry::Vacant(new) => new.insert(plan(conn, copy_table, table, &write)?),
            };
            prefetch.read(conn, &parameters.iter().map(values));
        }
        Ok(())
    }
}

/// Returns the kind of a change, and the encoded parameters of its queries.
fn classify(change: &RowChange, key: &[u8]) -> (Write, Vec<u8>) {
    match change {
        RowChange::Delete(_) => (Write::Delete, key.to_vec()),
        RowChange::Insert(row) => (Write::Insert, row.clone()),
        RowChange::Update { old, new } => {
            let mut places = Vec::new();
            let mut parameters = key.to_vec();
            for (at, ((_, old), (_, new))) in rows::cells(old).zip(rows::cells(new)).enumerate() {
                if old != new {
                    places.push(at);
                    parameters.extend(new);
                }
            }
            (Write::Update(places), parameters)
        }
    }
}

fn plan(
    conn: &Connection,
    CopyTable { copy, .. }: &CopyTable<'_>,
    table: &str,
    write: &Write,
) -> Result<Prefetch, DbError> {
    let table = Table::read_to_index(conn, table)?;
    let names = copy.columns.iter().map(|at| copy.shape.columns[*at].name.clone());
    let names: Vec<String> = names.collect();
    match write {
        Write::Delete => Prefetch::deleting(conn, &table, &[]),
        Write::Insert => Prefetch::inserting(conn, &table, &names),
        Write::Update(places) => {
            let changed: Vec<String> = places.iter().map(|at| names[*at].clone()).collect();
            Prefetch::updating(conn, &table, &changed)
        }
    }
}
