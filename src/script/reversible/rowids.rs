//! Gives the rows that return their former hidden rowids, by which the undo logs of earlier files name them.
//!
//! The table of such rows has two more columns: `former`, and the rowid that the row gets, `place`. Those differ once the
//! application has taken the former one.

use rusqlite::Connection;

use super::down::{Down, Pairing};
use super::log::{DELETE, Side};
use super::loss::{Loss, Match};
use super::scratch::{Scratch, WHAT};
use crate::db::{DbError, KeyKind, Sql};
use crate::runner::log::rebuilds::{mark_as_rebuilt, mark_as_unchanged};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way_back::Returned;

/// Above this rowid, there may be no room for further ones.
const ROWID_MAX: i64 = 1 << 62;

impl Pairing<'_> {
    /// Whether the rows that the down file leaves have the rowids of the present table.
    fn carries_rowids(&self, down: &Down<'_>) -> bool {
        self.hidden_rowids().is_some() && self.carrier.is_some_and(|at| !down.new[at].is_filled)
    }

    /// Whether the file may have given its remaining rows other rowids. Without a key, the loss has that difference.
    fn is_shifted(&self) -> bool {
        !self.table.is_keyless() && (self.old.may_move_rows || self.old.successor.is_none())
    }
}

/// Finds a free rowid for each row that returns beside others, unless those have lost their own.
pub(super) fn place_rows(
    scratch: &Scratch<'_>,
    pairing: &Pairing<'_>,
    loss: &mut Loss,
) -> Result<(), DbError> {
    let down = scratch.down;
    if loss.matching != Match::ByKey {
        return Ok(());
    }
    loss.is_renumbered = !pairing.carries_rowids(down) || pairing.is_shifted();
    let Some(((rows, _), carrier)) = loss.rows.as_ref().zip(pairing.carrier) else { return Ok(()) };
    if loss.is_renumbered {
        return Ok(());
    }
    let present = &down.new[carrier].log.table;
    let (name, rowid) = (present.sql(), present.scan.columns());
    let sql = format!(
        "SELECT max(0, max(former), ifnull((SELECT max({rowid}) FROM live.{name}), 0)) FROM main.{rows}"
    );
    let highest: i64 = scratch.conn.value(WHAT, &sql, [])?;
    loss.is_renumbered = highest > ROWID_MAX;
    loss.highest_rowid = (!loss.is_renumbered).then_some(highest);
    scratch.execute(&format!(
        "UPDATE main.{rows} AS r SET place = {highest} + rowid \
         WHERE EXISTS (SELECT 1 FROM live.{name} AS d WHERE d.{rowid} = r.former)"
    ))
}

/// For the trigger on the log of the table: moves the row whose place the application takes to the end.
pub(super) fn give_way(down: &Down<'_>, carrier: usize, loss: &Loss) -> String {
    let Some(((rows, _), highest)) = loss.rows.as_ref().zip(loss.highest_rowid) else {
        return String::new();
    };
    let log = &down.new[carrier].log;
    let (name, rowid) = (log.table.sql(), log.table.scan.columns());
    let taken = Side::New.value(log.scan_columns()[0]);
    format!(
        "UPDATE {rows} SET place = 1 + max({highest}, (SELECT max(place) FROM {rows}), (SELECT max({rowid}) FROM {name})) \
         WHERE NEW.op <> {DELETE} AND place = {taken} AND EXISTS (SELECT 1 FROM {name} WHERE {rowid} = {taken});\n"
    )
}

/// What becomes of the rowids of the former tables. `rebuilt` tells those that the way back creates again.
pub(super) fn list_returned(
    down: &Down<'_>,
    losses: &[Loss],
    is_rebuilt: impl Fn(&str) -> bool,
) -> Vec<Returned> {
    let describe = |(pairing, loss): (&Pairing<'_>, &Loss)| {
        let table = &pairing.table;
        let is_renumbered = loss.is_renumbered
            || loss.matching == Match::Equal
                && (pairing.is_shifted() || !pairing.carries_rowids(down));
        let is_marked = if is_renumbered { table.is_keyless() } else { is_rebuilt(&table.name) };
        (table.key_kind == KeyKind::Rowid && is_marked).then(|| Returned {
            table: table.name.to_string(),
            is_renumbered,
            rows: loss.rows.as_ref().map(|(name, _)| name.clone()).zip(loss.highest_rowid),
        })
    };
    down.old.iter().zip(losses).filter_map(describe).collect()
}

/// In the switch back from the file of `ledger`: tells earlier files where the rows are.
pub(super) fn tell_earlier_files(
    conn: &Connection,
    ledger: &Ledger,
    returned: &[Returned],
) -> Result<(), DbError> {
    if returned.is_empty() || ledger.list_earlier(conn)?.is_empty() {
        return Ok(());
    }
    for Returned { table, is_renumbered, rows } in returned {
        if *is_renumbered { mark_as_rebuilt(conn, table) } else { mark_as_unchanged(conn, table) }?;
        let Some((rows, highest)) = rows else { continue };
        let sql = format!("SELECT former, place FROM {rows} WHERE place > ?1");
        let moves = conn.all(WHAT, &sql, [highest], |row| Ok([row.get(0)?, row.get(1)?]))?;
        let readers =
            if moves.is_empty() { Vec::new() } else { ledger.list_readers(conn, table)? };
        for rowids in moves.into_iter().filter(|_| !readers.is_empty()) {
            ledger.note_move(conn, &readers, table, rowids)?;
        }
    }
    Ok(())
}
