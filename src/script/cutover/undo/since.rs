//! What the application has written since the switch, as far as the fingerprints tell: rows that it has inserted, and rows
//! that can no longer be matched with their former selves.

use rusqlite::{Connection, params_from_iter};

use super::cells::Updates;
use super::fingerprints::number;
use super::keys::Place;
use super::moved::undo_of;
use super::renumbering::Renumbering;
use super::{Moved, WHAT, check_usable};
use crate::analyse::Verb;
use crate::cutover::analyse::flow::IdOrigin;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::state::Pass;
use crate::cutover::tables::rows;
use crate::db::quote::{all, ident, shown};
use crate::db::{self, DbError, Position, Splitter, Table};
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::conflicts::left::LeftRow;
use crate::runner::log::block::{Shape, Tables};
use crate::runner::log::emptied::Defaults;
use crate::runner::log::later::LaterUpdates;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::note::Note;

/// The rows that one query searches for inserted ones, and that one transaction lists at most.
const RANGE_ROWS: u64 = 1000;

/// Whether a row of a copy may have another key than it had before the file.
pub(super) fn may_move_rows(plan: &Plan, copy: &CopyPlan) -> bool {
    let object = &plan.objects[copy.object];
    if object.source.is_none() || copy.flow.keeps_keys {
        return false;
    }
    let own = object.parts.iter().filter(|part| part.root() == object.source).count();
    let is_refilled = own > 1 || object.parts.len() == 1 || copy.flow.ids == IdOrigin::Assigned;
    object.sets_key || object.is_filled && is_refilled
}

/// Stops a rollback if the application has changed or deleted a row that may have had another key. Its former self would
/// return, beside it or in place of another row.
pub(crate) fn check_rows_are_known(conn: &Connection, id: &str, ledger: &Ledger) -> Result<()> {
    let passes = undo_of(ledger).map_or(&[][..], |undo| &undo.passes);
    let parents = Moved::all(conn, id, ledger)?;
    for pass in passes.iter().filter(|pass| pass.shape.verb != Verb::Delete) {
        let table = &pass.shape.table;
        let mut siblings = passes.iter().filter(|other| other.shape.table == *table);
        // The rollback of a moved parent makes its own check, in its one transaction.
        if !siblings.clone().any(|other| other.moves_rows || other.sets_key)
            || pass.shape.verb == Verb::Update && !pass.key.is_empty()
            || parents.iter().any(|parent| parent.table == *table)
        {
            continue;
        }
        check_usable(conn, id, ledger, pass)?;
        let deleted = siblings.find(|other| other.shape.verb == Verb::Delete);
        if pass.shape.verb == Verb::Insert
            && !deleted.map_or(Ok(false), |one| one.has_entries(conn))?
        {
            continue;
        }
        if let Some(key) = pass.first_written(conn)? {
            let cause = format!(
                "it is not rolled back: the file has given rows of {} other keys, and the application has since changed or deleted \
                 row ({}), so its former self is unknown",
                shown(&ident(table)),
                shown(&key.to_string())
            );
            let remedy = format!(
                "revert that write and repeat the command, or `dotfill close {id} --db FILE` and \
                 undo it with a new file"
            );
            let blocked = Class::Blocked.diagnose(format!("migration {id}"), cause, remedy);
            return Err(blocked.with_effect(Effect::Unchanged).into());
        }
    }
    Ok(())
}

/// Whether the application has written a table that the switch has replaced by a copy. If the file
/// has only updated it, just the cells of those updates count: always in columns that it has added,
/// and in others if the database `is_idle`.
pub(crate) fn has_written_copies(
    conn: &Connection,
    ledger: &Ledger,
    is_idle: bool,
) -> Result<bool, DbError> {
    let passes = undo_of(ledger).map_or(&[][..], |undo| &undo.passes);
    for pass in passes {
        let mut own = passes.iter().filter(|other| other.fingerprints == pass.fingerprints);
        if own.next().is_some_and(|first| first.shape.verb != pass.shape.verb) {
            continue;
        }
        let is_update = own.next().is_none() && pass.shape.verb == Verb::Update && !pass.sets_key;
        if pass.has_later_writes(conn, is_update && (is_idle || pass.sets_only_added_columns()))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lists the rows that the application has inserted into tables whose values the file has changed. They stay, in the
/// form of the new version.
pub(crate) fn list_inserted(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.rolls_back_as_in_place() {
        return Ok(());
    }
    let passes = undo_of(&runner.ledger).map_or_default(|undo| undo.passes.clone());
    for pass in passes.iter().filter(|pass| pass.shape.verb == Verb::Update) {
        let (conn, name) = (runner.job.conn(), &pass.shape.table);
        check_usable(conn, runner.job.id(), &runner.ledger, pass)?;
        let had_values = pass.origins[pass.shape.guards.len()..].iter().any(Option::is_some);
        if !had_values || !pass.sets_key && !pass.has_entries(conn)? {
            continue;
        }
        let (table, prints) =
            (Table::read_to_index(conn, name)?, Table::read_to_index(conn, &pass.fingerprints)?);
        let displaced = Displaced::find(conn, &runner.ledger, pass, &table, &prints)?;
        list(runner, &table, None, |conn, range| {
            inserted_keys(conn, pass, [&table, &prints], range, &displaced)
        })?;
    }
    for end in runner.ledger.undo.table_ends.clone() {
        // The replay reports a table that the application has dropped or renamed.
        let table = Tables::default().get(runner.job.conn(), &end.table)?.cloned();
        let after = end.after.as_deref().and_then(Position::from_text);
        let fits = |table: &Table| {
            table.keys() == end.key && after.iter().all(|at| at.0.len() == table.scan.terms.len())
        };
        if let Some(table) = table.filter(fits) {
            list(runner, &table, after, |conn, range| end.inserted_keys(conn, &table, range))?;
        }
    }
    Ok(())
}

/// Replaces the list of the inserted rows of `table` by those that `find` gives for each range after `after`.
fn list(
    runner: &mut Runner<'_, '_>,
    table: &Table,
    after: Option<Position>,
    find: impl Fn(&Connection, &db::Range) -> Result<Vec<Position>, DbError>,
) -> Result<()> {
    runner.transact(|conn, ledger| {
        Ok(ledger.forget_notes(conn, &[Note::Inserted], Some(&table.name))?)
    })?;
    let mut ranges = Splitter::new(table, RANGE_ROWS, after);
    while let Some(range) = ranges.next_range(runner.job.conn())? {
        let keys = find(runner.job.conn(), &range)?;
        if keys.is_empty() {
            continue;
        }
        runner.commit(None, |conn, ledger| {
            for key in keys {
                let reason = "it was inserted since, and may have the new form".to_owned();
                let (table, key) = (table.name.clone(), key.to_string());
                let row = LeftRow { line: 0, table, key, reason, matches: Some(true) };
                ledger.note_row(conn, Note::Inserted, &row)?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// The rowids, in ascending order, that rows of the switch have left since, and those that they have taken.
#[derive(Default)]
struct Displaced {
    left: Vec<i64>,
    taken: Vec<i64>,
}

impl Displaced {
    fn find(
        conn: &Connection,
        ledger: &Ledger,
        pass: &Pass,
        table: &Table,
        prints: &Table,
    ) -> Result<Self, DbError> {
        let mut found = Self::default();
        let Some(former) = pass.former.as_ref().filter(|_| !pass.key.is_empty()) else {
            (found.left, found.taken) =
                ledger.list_moved(conn, &table.name, -1)?.into_iter().unzip();
            found.left.sort_unstable();
            found.taken.sort_unstable();
            return Ok(found);
        };
        let former = Table::read_to_index(conn, former)?;
        let mut ranges = Splitter::new(&former, RANGE_ROWS, None);
        while let Some(range) = ranges.next_range(conn)? {
            for place in pass.places(conn, [table, prints, &former], &range)?.into_values() {
                match place {
                    Place::Same(_) => {}
                    Place::Gone { last, .. } => found.left.push(last),
                    Place::Other { last, now } => {
                        found.left.push(last);
                        found.taken.push(now);
                    }
                }
            }
        }
        found.left.sort_unstable();
        found.taken.sort_unstable();
        Ok(found)
    }
}

/// The declared keys of the rows in a range of `table` that the switch has not stored.
fn inserted_keys(
    conn: &Connection,
    pass: &Pass,
    [table, prints]: [&Table; 2],
    range: &db::Range,
    displaced: &Displaced,
) -> Result<Vec<Position>, DbError> {
    let pairs = prints.scan.terms.iter().zip(&table.scan.terms);
    let same = all(pairs.map(|(old, new)| format!("f.{} = t.{}{}", old.sql, new.sql, new.collate)));
    let scan = table.scan.qualified("t");
    let is_stored = match &pass.renumbering {
        Some(name) => Renumbering::is_stored_sql(name, &scan.terms[0].sql),
        None => format!("EXISTS (SELECT 1 FROM {} AS f WHERE {same})", prints.sql()),
    };
    let sql = format!(
        "SELECT {}, {is_stored}, {} FROM {} AS t WHERE {}",
        scan.terms[0].sql,
        db::quote::list(table.keys_of("t")),
        table.sql(),
        scan.within(range)
    );
    let mut keys = Vec::new();
    db::each_row(conn, (WHAT, &sql), params_from_iter(range.parameters()), &mut |row| {
        let (rowid, has_fingerprint) = (row.get_ref(0)?.as_i64().ok(), row.get::<_, bool>(1)?);
        let is_in = |rowids: &[i64]| rowid.is_some_and(|id| rowids.binary_search(&id).is_ok());
        if (!has_fingerprint || is_in(&displaced.left)) && !is_in(&displaced.taken) {
            keys.push(Position(db::cells(row)?.split_off(2)));
        }
        Ok(true)
    })?;
    Ok(keys)
}

impl Pass {
    pub(super) fn sets_only_added_columns(&self) -> bool {
        self.origins[self.shape.guards.len()..].iter().all(Option::is_none)
    }

    /// Whether its table differs from the fingerprints. With `is_by_cells`, only the updated columns
    /// count, and rows may have gone. A new row may then have the defaults of added columns.
    fn has_later_writes(&self, conn: &Connection, is_by_cells: bool) -> Result<bool, DbError> {
        let table = Table::read_to_index(conn, &self.shape.table)?;
        let prints = Table::read_to_index(conn, &self.fingerprints)?;
        if !is_by_cells && table.count_rows(conn)? != prints.count_rows(conn)? {
            return Ok(true);
        }
        let Shape { guards, columns: updated, .. } = &self.shape;
        let (columns, print) = if is_by_cells {
            ([&guards[..], updated].concat(), "written")
        } else {
            (table.stored_columns().map(|column| column.name.clone()).collect(), "whole")
        };
        let pairs = prints.scan.terms.iter().zip(&table.scan.terms);
        let same = all(pairs.map(|(old, new)| format!("f.{} = t.{}", old.sql, new.sql)));
        let sql = format!(
            "SELECT {}, (SELECT {print} FROM {} AS f WHERE {same}) FROM {} AS t",
            db::quote::list(columns.iter().map(|name| format!("t.{}", ident(name)))),
            prints.sql(),
            table.sql()
        );

        let defaults = Defaults::of(&table, updated);
        let allows_new_rows = is_by_cells && self.sets_only_added_columns();
        let mut is_same = true;
        let mut bytes = Vec::new();
        db::each_row(conn, (WHAT, &sql), [], &mut |row| {
            bytes.clear();
            db::encode_row(row, columns.len(), &mut bytes)?;
            is_same = match row.get::<_, Option<i64>>(columns.len())? {
                Some(stored) => stored == number(&bytes),
                None => allows_new_rows && defaults.are_in(rows::split(&bytes, guards.len()).1),
            };
            Ok(is_same)
        })?;
        Ok(!is_same)
    }

    /// The first row with an entry that is no longer as the switch has left it.
    pub(super) fn first_written(&self, conn: &Connection) -> Result<Option<Position>, DbError> {
        let (mut after, mut tables) = (None, Tables::default());
        while let Some((block, through)) =
            self.next_block(conn, after, &LaterUpdates::default(), &Updates::default(), None)?
        {
            let mut rows = block.entries.iter().zip(block.read_back(conn, &mut tables)?);
            if let Some((entry, _)) = rows.find(|(entry, now)| *now != Some(entry.fingerprint)) {
                return Ok(Some(entry.key.position()));
            }
            after = Some(through);
        }
        Ok(None)
    }
}
