//! Takes a write of [unread](crate::cutover::analyse::unread) columns into a copy without a slice: the copy's row gets
//! the values that the source's row has now.

use rusqlite::{Connection, params_from_iter};

use crate::cutover::analyse::plan::Plan;
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::{self, RowBuffer, RowChange};
use crate::db::quote::list;
use crate::db::{DbError, Position};
use crate::job::thresholds::thresholds;

/// The changes for the rows with the next `keys`, of which it takes as many as fit into one piece. A row that either
/// table lacks needs none: the file has deleted it, or another image follows.
pub(super) fn changes<'k>(
    conn: &Connection,
    plan: &Plan,
    copy_table: &CopyTable<'_>,
    keys: &mut impl Iterator<Item = &'k [u8]>,
) -> Result<Vec<RowChange>, DbError> {
    let cells = &copy_table.copy.copied_cells;
    let source = &plan.sources[copy_table.copy.flow.nodes[0].source];
    let sql = format!(
        "SELECT {} FROM main.{} WHERE {}",
        list(cells.iter().map(|cell| source.column_sql(cell.column))),
        source.table.sql(),
        source.table.scan.is_at()
    );
    let (keys, bytes_max) = (keys.take(thresholds().slice_values), thresholds().piece_bytes);
    let (stored, _) = copy_table.read_first_matching(conn, &copy_table.name, keys, bytes_max)?;
    let mut changes = Vec::new();
    for old in stored.iter() {
        let (key, mut present) = (rows::split(old, copy_table.key).0, RowBuffer::default());
        present.read(conn, &sql, params_from_iter(Position::of_encoded(key).0))?;
        let mut new: Vec<&[u8]> = rows::cells(old).map(|(_, bytes)| bytes).collect();
        for (cell, (_, bytes)) in cells.iter().zip(present.iter().flat_map(rows::cells)) {
            new[cell.place] = bytes;
        }
        let new = new.concat();
        if new != old {
            changes.push(RowChange::Update { old: old.to_vec(), new });
        }
    }
    Ok(changes)
}
