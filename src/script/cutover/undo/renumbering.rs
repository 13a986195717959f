//! Finds the rows of a table without a key again, after a `VACUUM` has renumbered them.
//!
//! `VACUUM` keeps their order. So the rows that still have their fingerprints are paired in that order, and the others by
//! their place between those. Where that leaves a doubt about a value, the rollback stops.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use rusqlite::{Connection, Rows};

use super::fingerprints::number;
use super::keys::Place;
use super::moved::undo_of;
use super::{WHAT, is_renumbered, refuse_renumbered};
use crate::analyse::Verb;
use crate::cutover::state::Pass;
use crate::db::crdt::reader;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, Range, Sql, Table};
use crate::job::btree;
use crate::job::cancellable::run_cancellable;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::statement::ledger::Ledger;

/// The runs that one transaction stores.
const BATCH_RUNS: usize = 2000;

/// So many rows had the rowids from `first` on at the switch, and have those from `now` on.
#[derive(Clone, Copy)]
struct Run {
    first: i64,
    now: i64,
    count: u32,
}

impl Run {
    fn ends(self) -> (i64, i64) {
        (self.first.saturating_add(self.count.into()), self.now.saturating_add(self.count.into()))
    }
}

/// A row with its two fingerprints. `written` is `None` unless the file updates the table.
#[derive(Clone, Copy)]
struct Row {
    rowid: i64,
    whole: i64,
    written: Option<i64>,
}

/// Where the rows of one range are now.
pub(super) struct Renumbering(Vec<Run>);

impl Renumbering {
    pub fn read(conn: &Connection, name: &str, range: &Range) -> Result<Self, DbError> {
        let rowids = range.rowids().unwrap_or(i64::MIN..=i64::MAX);
        let sql = format!(
            "SELECT first, now, count FROM {name} \
             WHERE first BETWEEN ifnull((SELECT max(first) FROM {name} WHERE first <= ?1), ?1) AND ?2 ORDER BY first"
        );
        let runs = conn.all(WHAT, &sql, rowids.into_inner(), |row| {
            let (first, now, count) = row.try_into()?;
            Ok(Run { first, now, count })
        });
        runs.map(Self)
    }

    pub fn place(&self, rowid: i64) -> Place {
        let before = &self.0[..self.0.partition_point(|run| run.first <= rowid)];
        match before.last().filter(|run| rowid.abs_diff(run.first) < run.count.into()) {
            Some(run) => Place::Same(run.now + (rowid - run.first)),
            None => Place::Gone { last: rowid, is_taken: true },
        }
    }

    /// The condition that the switch has stored the row that has this `rowid` now.
    pub fn is_stored_sql(name: &str, rowid: &str) -> String {
        format!(
            "ifnull((SELECT {rowid} - now < count FROM {name} WHERE now <= {rowid} ORDER BY now DESC LIMIT 1), 0)"
        )
    }
}

/// The copied tables without a key whose rows, and only those, may have been renumbered since the switch.
pub(crate) fn list_renumbered(conn: &Connection, ledger: &Ledger) -> Result<Vec<String>, DbError> {
    let mut tables = Vec::new();
    for pass in undo_of(ledger).iter().flat_map(|undo| &undo.passes) {
        let name = &pass.shape.table;
        let fits = |table: Table| {
            let mut columns = pass.shape.guards.iter().chain(&pass.shape.columns);
            table.is_keyless() && columns.all(|column| table.column(column).is_some())
        };
        if !tables.contains(name)
            && pass.key.is_empty()
            && Table::read_to_index(conn, name).is_ok_and(fits)
            && is_renumbered(conn, ledger, pass, ledger.has_older_index(conn, name)?)?
            && !is_renumbered(conn, ledger, pass, true)?
        {
            tables.push(name.clone());
        }
    }
    Ok(tables)
}

/// Stores where the rows of `table` are now, and gives it an anchor. Another `VACUUM` until then is a change of the schema.
///
/// # Errors
/// [`crate::job::error::RunError::Blocked`] if a former value could go to another row.
pub(crate) fn realign(runner: &mut Runner<'_, '_>, table: &str) -> Result<()> {
    let all = undo_of(&runner.ledger).into_iter().flat_map(|undo| &undo.passes);
    let passes: Vec<Pass> = all.filter(|pass| pass.shape.table == table).cloned().collect();
    let name = format!("{}_now", passes[0].fingerprints);
    let mut conn = reader(&runner.job.db)?;
    let runs = run_cancellable(runner.job, &Arc::default(), &mut |_| Ok(()), move |progress| {
        progress.guard(&mut conn)?;
        db::begin_snapshot(&conn)?;
        Ok(pair_rows(&conn, &passes)?)
    })?;
    let Some(runs) = runs else {
        let why = ", and the application's writes since the switch hide which row is which";
        return Err(refuse_renumbered(runner.job.id(), table, why));
    };

    btree::drop_table(runner.job, &name)?;
    let create = format!("CREATE TABLE {name} (first INTEGER PRIMARY KEY, now UNIQUE, count)");
    runner.transact(|conn, _| Ok(conn.execute_batch(&create).doing(WHAT)?))?;
    let insert = format!("INSERT INTO {name} VALUES (?1, ?2, ?3)");
    for batch in runs.chunks(BATCH_RUNS) {
        btree::transact(runner.job, |conn, _| {
            let store =
                |run: &Run| conn.run(WHAT, &insert, (run.first, run.now, run.count)).map(drop);
            Ok(batch.iter().try_for_each(store)?)
        })?;
    }
    runner.transact(|conn, ledger| {
        let undo = ledger.cutover_mut().into_iter().flat_map(|state| &mut state.undo);
        for pass in undo.flat_map(|undo| &mut undo.passes).filter(|one| one.shape.table == table) {
            pass.renumbering = Some(name.clone());
        }
        ledger.forget_moves(conn, table)?;
        Ok(ledger.anchor(conn, &[table.to_owned()])?)
    })?;
    Ok(())
}

/// Pairs the fingerprints with the rows of the table that these passes have in common. Returns `None` in doubt.
fn pair_rows(conn: &Connection, passes: &[Pass]) -> Result<Option<Vec<Run>>, DbError> {
    let shape = |verb: Verb| passes.iter().map(|pass| &pass.shape).find(|one| one.verb == verb);
    let (update, insert) = (shape(Verb::Update), shape(Verb::Insert));
    // A deleted row can return under any rowid.
    if update.is_none() && insert.is_none() {
        return Ok(Some(Vec::new()));
    }
    let table = Table::read_to_index(conn, &passes[0].shape.table)?;
    let stored = || table.stored_columns().map(|column| column.name.clone()).collect();
    let whole: Vec<String> = insert.map_or_else(stored, |shape| shape.guards.clone());
    let written = update.iter().flat_map(|shape| shape.guards.iter().chain(&shape.columns));
    let written = written.map(|name| whole.iter().position(|one| one == name));
    let Some(written) = written.collect::<Option<Vec<usize>>>() else { return Ok(None) };

    let (columns, rowid) = (list(whole.iter().map(|name| ident(name))), table.scan.columns());
    let present = format!("SELECT {columns}, {rowid} FROM main.{} ORDER BY {rowid}", table.sql());
    let former = format!("SELECT k1, whole, written FROM {} ORDER BY k1", passes[0].fingerprints);
    let mut bytes = Vec::new();
    let mut read_present = |row: &rusqlite::Row<'_>| {
        let mut hash = |columns: &mut dyn Iterator<Item = usize>| {
            bytes.clear();
            for at in columns {
                db::encode(row.get_ref(at)?, &mut bytes);
            }
            Ok::<_, rusqlite::Error>(number(&bytes))
        };
        Ok(Row {
            rowid: row.get(whole.len())?,
            whole: hash(&mut (0..whole.len()))?,
            written: update.map(|_| hash(&mut written.iter().copied())).transpose()?,
        })
    };
    let mut pair = || {
        let (mut former, mut present) = (conn.prepare(&former)?, conn.prepare(&present)?);
        let mut pairing = Pairing::default();
        pairing.pair_equal(former.query([])?, present.query([])?, &mut read_present)?;
        let uses = pairing.count_uses(former.query([])?)?;
        Ok::<_, rusqlite::Error>(pairing.pair_changed(&uses))
    };
    pair().doing(WHAT)
}

fn read_former(row: &rusqlite::Row<'_>) -> rusqlite::Result<Row> {
    let (rowid, whole, written) = row.try_into()?;
    Ok(Row { rowid, whole, written })
}

#[derive(Default)]
struct Pairing {
    runs: Vec<Run>,
    /// The rows of the switch, and those of the table, that have no partner; by their fingerprint and rowid.
    single: [BTreeMap<(i64, i64), Row>; 2],
}

/// For the `written` fingerprints of the single rows of the switch, how many of all its rows have each.
#[derive(Default)]
struct Uses {
    written: HashMap<Option<i64>, u64>,
    /// Whether such a row equals one that has a partner, so that either may be the one that is missing.
    has_twin: bool,
}

impl Pairing {
    /// Reads both sides in step, so that only rows which the application has shifted or changed wait in memory.
    fn pair_equal(
        &mut self,
        mut former: Rows<'_>,
        mut present: Rows<'_>,
        read_present: &mut dyn FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<Row>,
    ) -> rusqlite::Result<()> {
        loop {
            let old = former.next()?.map(read_former).transpose()?;
            let new = present.next()?.map(&mut *read_present).transpose()?;
            if old.is_none() && new.is_none() {
                self.runs.sort_unstable_by_key(|run| run.first);
                return Ok(());
            }
            if let Some(row) = old {
                self.offer(0, row);
            }
            if let Some(row) = new {
                self.offer(1, row);
            }
        }
    }

    fn offer(&mut self, side: usize, row: Row) {
        let others = &mut self.single[1 - side];
        let equal = others.range((row.whole, i64::MIN)..=(row.whole, i64::MAX)).next();
        let Some((&key, _)) = equal else {
            self.single[side].insert((row.whole, row.rowid), row);
            return;
        };
        others.remove(&key);
        let (first, now) = if side == 0 { (row.rowid, key.1) } else { (key.1, row.rowid) };
        match self.runs.last_mut() {
            Some(run) if run.ends() == (first, now) && run.count < u32::MAX => run.count += 1,
            _ => self.runs.push(Run { first, now, count: 1 }),
        }
    }

    fn count_uses(&self, mut former: Rows<'_>) -> rusqlite::Result<Uses> {
        let single = &self.single[0];
        let written = single.values().map(|row| (row.written, 0)).collect();
        let mut uses = Uses { written, has_twin: false };
        while !single.is_empty()
            && let Some(row) = former.next()?.map(read_former).transpose()?
        {
            uses.written.entry(row.written).and_modify(|count| *count += 1);
            uses.has_twin |= !single.contains_key(&(row.whole, row.rowid))
                && single.range((row.whole, i64::MIN)..=(row.whole, i64::MAX)).next().is_some();
        }
        Ok(uses)
    }

    /// Pairs the single rows in each gap between two runs. New rows come last, so only the last gap can have any.
    fn pair_changed(self, uses: &Uses) -> Option<Vec<Run>> {
        let Self { runs, single } = self;
        if uses.has_twin || runs.windows(2).any(|pair| pair[0].ends().1 > pair[1].now) {
            return None;
        }
        let [former, present] = single.map(|rows| {
            let mut rows: Vec<Row> = rows.into_values().collect();
            rows.sort_unstable_by_key(|row| row.rowid);
            rows
        });
        let old_gap = |row: &Row| runs.partition_point(|run| run.first < row.rowid);
        let new_gap = |row: &Row| runs.partition_point(|run| run.now < row.rowid);
        let pair = |(old, new): (&Row, &Row)| Run { first: old.rowid, now: new.rowid, count: 1 };
        let mut changed = Vec::new();
        for old in former.chunk_by(|one, next| old_gap(one) == old_gap(next)) {
            let gap = old_gap(&old[0]);
            let new = &present[present.partition_point(|row| new_gap(row) < gap)..];
            let new = &new[..new.partition_point(|row| new_gap(row) == gap)];
            // An inserted row that differs only stays, so any partner will do.
            if gap < runs.len() && old.len() == new.len() || old[0].written.is_none() {
                changed.extend(old.iter().zip(new).map(pair));
                continue;
            }
            let mut by_written = HashMap::<_, Vec<&Row>>::new();
            for row in new {
                by_written.entry(row.written).or_default().push(row);
            }
            for row in old {
                match by_written.get(&row.written).map(Vec::as_slice) {
                    // It is deleted, or has none of the file's values to lose.
                    None => {}
                    Some(&[new]) if uses.written[&row.written] == 1 => {
                        changed.push(pair((row, new)));
                    }
                    Some(_) => return None,
                }
            }
        }
        changed.extend(runs);
        changed.sort_unstable_by_key(|run| run.first);
        Some(changed)
    }
}
