//! Takes the recorded writes out of a private copy of a table, which then has the rows that the switch has left.

use super::blocked;
use super::log::{DELETE, INSERT, Log, Side, UPDATE, is_unchanged};
use super::scratch::{Scratch, WHAT};
use crate::db::quote::{all, list};
use crate::db::{KeyKind, Sql};
use crate::job::error::Result;

/// Undoes the entries of `log`, which is in the database `live`, from the last to the first.
pub(super) fn rewind(scratch: &Scratch<'_>, log: &Log, was_renumbered: bool) -> Result<()> {
    let (id, table) = (scratch.down.id, log.table.sql());
    let refuse = |why: &str| {
        let remedy = format!("`dotfill close {id} --db FILE` and go back with a new file");
        Err(blocked(id, format!("table {table} {why}"), remedy))
    };
    let lacks_key = format!(
        "SELECT 1 FROM live.{} WHERE {} OR op <> {INSERT} AND {} OR op <> {DELETE} AND {}",
        log.name,
        u8::from(log.table.is_keyless()),
        log.has_null_key("", Side::Old),
        log.has_null_key("", Side::New)
    );
    let by_rowid = scratch.conn.has(WHAT, &lacks_key, [])?;
    if by_rowid && was_renumbered {
        return refuse(
            "has no key for a written row, and a VACUUM or a restored dump may have renumbered its rows",
        );
    }
    // A former table without a key is paired with these rows by their rowids.
    let new = scratch.down.logged(&log.table.name);
    let is_paired = scratch.down.old.iter().any(|old| old.carrier == new && old.table.is_keyless());
    let by_rowid = by_rowid || is_paired && log.table.key_kind == KeyKind::Rowid && !was_renumbered;
    match scratch.execute(&Rewinder { log, by_rowid }.statements()) {
        Err(error) if error.is_row_error() => refuse(
            "has rows that contradict its log: a write has fired no trigger, or a newer trigger has changed a unique value",
        ),
        done => Ok(done?),
    }
}

struct Rewinder<'r> {
    log: &'r Log,
    /// Whether rows are found by their rowids, and get their former ones. Many rows can have NULL as their key.
    by_rowid: bool,
}

impl Rewinder<'_> {
    /// The numbers of the recorded values that identify a row.
    fn identity(&self) -> Vec<usize> {
        if self.by_rowid { self.log.scan_columns() } else { self.log.distinct_key() }
    }

    /// The condition that a row has the identity that `value` gives for those numbers.
    fn is_row(&self, value: &dyn Fn(usize) -> String) -> String {
        if self.by_rowid {
            format!("{} = {}", self.log.table.scan.columns(), value(self.identity()[0]))
        } else {
            self.log.has_key("", value)
        }
    }

    fn statements(&self) -> String {
        let (log, mut columns) = (self.log, self.log.recorded());
        let (on, old, new) = (log.table.sql(), log.side(Side::Old), log.side(Side::New));
        let nulls = list((0..=2 * columns.len()).map(|_| "NULL".to_owned()));
        if !self.by_rowid {
            columns.truncate(log.columns.len());
        }
        let sets = list(columns.iter().enumerate().map(|(at, column)| {
            format!("{column} = iif({}, {column}, NEW.o{at})", is_unchanged(at))
        }));
        let update = format!("UPDATE {on} SET {sets} WHERE NEW.op = {UPDATE}");
        let is_new = self.is_row(&|at| Side::New.value(at));
        let values = list((0..columns.len()).map(|at| Side::Old.value(at)));
        let [from, to] = [Side::Old, Side::New]
            .map(|side| list(self.identity().into_iter().map(|at| side.column(at))));
        format!(
            "CREATE TEMP TABLE _dotfill_moves ({from}, {to}, UNIQUE ({to}));
             CREATE TEMP VIEW _dotfill_undone (op, {old}, {new}) AS SELECT {nulls};
             CREATE TEMP TRIGGER _dotfill_undo INSTEAD OF INSERT ON _dotfill_undone BEGIN
               DELETE FROM {on} WHERE NEW.op = {INSERT} AND {is_new};
               {update} AND {is_new};
               {}
               INSERT INTO {on} ({}) SELECT {values} WHERE NEW.op = {DELETE};
             END;
             INSERT INTO _dotfill_undone SELECT * FROM live.{} ORDER BY rowid DESC;
             DROP VIEW _dotfill_undone; DROP TABLE _dotfill_moves;",
            self.follow_moves(&update),
            list(columns),
            log.name
        )
    }

    /// An update that a change of the key has caused can precede that change in the log. These statements apply `update`
    /// to such a row, which already has its old key again. A move is remembered until another row has its new key.
    fn follow_moves(&self, update: &str) -> String {
        let identity = self.identity();
        let stays = all(identity.iter().map(|at| format!("NEW.o{at} IS NEW.n{at}")));
        let moves_to = |side: Side| {
            let is_same = identity.iter().map(|at| format!("n{at} = {}", side.value(*at)));
            format!("FROM _dotfill_moves WHERE {}", all(is_same))
        };
        let [to_old, to_new] = [Side::Old, Side::New].map(moves_to);
        let [old, new] =
            [Side::Old, Side::New].map(|side| list(identity.iter().map(|at| side.value(*at))));
        format!(
            "{update} AND {stays} AND EXISTS (SELECT 1 {to_new}) AND {};
             DELETE {to_old} AND NOT ({stays});
             REPLACE INTO _dotfill_moves SELECT {old}, {new} WHERE NEW.op = {UPDATE} AND NOT ({stays});",
            self.is_row(&|at| format!("(SELECT o{at} {to_new})"))
        )
    }
}
