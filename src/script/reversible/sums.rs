//! Finds out whether the application has written without firing triggers since the *switch* of a `--reversible` file,
//! when it took effect. From then on, triggers record the old and new values of all other writes in a *log* for each
//! table. The method works however the file has changed the written table.
//!
//! Each column has a checksum, which adds up the hashes of its cells. A log entry tells by how much its write has
//! changed that sum, and the order of the entries does not matter. So subtracting the logs from any snapshot gives the
//! sums as they were at the switch, unless a write is missing from the logs. The run stores these sums, and a rollback
//! computes them again.
//!
//! The switch itself adds up the small tables. The others are read afterwards, in a snapshot that has begun before anybody
//! else could commit. If the run is killed meanwhile, that moment is gone, and the rollback cannot tell.

use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::ValueRef;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::down::Down;
use super::log::{DELETE, INSERT, Log, Side, UPDATE};
use super::schema::was_renumbered;
use super::untouched::refuse_unlogged;
use super::{Kept, Names, blocked};
use crate::db::quote::{chain, ident, list};
use crate::db::{self, DbError, Sql};
use crate::job::cancellable::run_to_end;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::reading::Reading;
use crate::runner::unlogged::{CellWatch, as_integer};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way_back::{ColumnSums, Sums};
use crate::text::name::SqlName;

const WHAT: &str = "look for writes without triggers";

/// The most cells, and the most bytes of them, that the switch adds up under its lock.
const LOCKED_CELLS_MAX: u64 = 50_000;
const LOCKED_BYTES_MAX: u64 = 4 << 20;

/// Gives `kept` the sums of as many changed tables as the switch has time for, and the names of the others. The `logs`
/// exist, and are empty.
pub(super) fn add_small_tables(
    conn: &Connection,
    kept: &mut Kept,
    logs: &[Log],
) -> Result<(), DbError> {
    let (mut sums, mut cells_left, mut bytes_left) =
        (Sums::new(), LOCKED_CELLS_MAX, LOCKED_BYTES_MAX);
    for log in list_changed(kept, logs.iter()) {
        let (table, width) = (log.table.sql(), log.columns.len() as u64);
        let count = format!("SELECT count(*) FROM (SELECT 1 FROM main.{table} LIMIT ?1)");
        let cells = width * conn.value::<u64>(WHAT, &count, [cells_left / width + 1])?;
        let lengths =
            log.columns.iter().map(|name| format!("coalesce(octet_length({}), 0)", ident(name)));
        let size = format!("SELECT coalesce(sum({}), 0) FROM main.{table}", chain(lengths, " + "));
        let bytes = (cells <= cells_left).then(|| conn.value(WHAT, &size, [])).transpose()?;
        if let Some(bytes) = bytes.filter(|bytes: &u64| *bytes <= bytes_left) {
            (cells_left, bytes_left) = (cells_left - cells, bytes_left - bytes);
            sums.insert(log.table.name.to_string(), read_table(conn, log, true)?);
        } else {
            kept.unsummed.push(log.table.name.to_string());
        }
    }
    kept.sums = Some(sums);
    Ok(())
}

/// Adds up the tables that the switch of a reversible file has had no time for. It does nothing for any other file.
pub(crate) struct SwitchSums {
    reader: Option<Connection>,
    /// The `data_version` of the job's connection in the switch.
    data_version: Option<i64>,
}

impl SwitchSums {
    pub fn prepare(runner: &Runner<'_, '_>) -> Result<Self> {
        let open = || {
            let reader = db::crdt::reader(&runner.job.db)?;
            runner.ledger.equipment(runner.job.options).equip(&reader)?;
            // This opens the WAL.
            reader.setting::<i64>("schema_version").map(|_| reader)
        };
        Ok(Self {
            reader: runner.ledger.settings.is_reversible.then(open).transpose()?,
            data_version: None,
        })
    }

    /// Ends the transaction of the switch, which `conn` is about to commit. [`Self::after_commit`] must follow, also if
    /// that fails.
    pub fn before_commit(&mut self, conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
        if ledger.undo.way_back.as_ref().is_some_and(|kept| !kept.unsummed.is_empty()) {
            self.data_version = Some(conn.setting("data_version")?);
            self.reader.take().into_iter().for_each(db::begin_snapshot_at_commit);
        }
        Ok(())
    }

    pub fn after_commit(&mut self) {
        self.reader = self.reader.take().or_else(db::take_snapshot_of_commit);
    }

    /// Stores the sums of a file that has switched. A request to stop waits for that, because no later run could do it.
    pub fn record(self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let (Some(reader), Some(kept)) = (self.reader, runner.ledger.undo.way_back.clone()) else {
            return Ok(());
        };
        // Without a WAL, the commit has begun no snapshot.
        if reader.is_autocommit() {
            db::begin_snapshot(&reader)?;
            if self.data_version != Some(runner.job.session.data_version()?) {
                return Ok(());
            }
        }
        let names = Names(runner.ledger.n);
        let (sums, waited) = run_to_end(runner.job, move || {
            let mut logs = Log::read_all(&reader, names, &kept.logged)?;
            logs.retain(|log| kept.unsummed.iter().any(|name| *name == log.table.name));
            Ok(read_tables(&reader, names, logs.iter())?)
        });
        let sums = sums?;
        // After a request to stop, a transaction would no longer wait for the lock.
        let cancel = runner.job.session.replace_cancel(Arc::default());
        let stored = runner.retry_on_schema_change(|runner| store(runner, &sums));
        runner.job.session.replace_cancel(cancel);
        stored.and(waited)
    }
}

/// Adds the `sums` that were missing to the ledger.
fn store(runner: &mut Runner<'_, '_>, sums: &Sums) -> Result<()> {
    let add = |_: &Connection, ledger: &mut Ledger| {
        if let Some(kept) = &mut ledger.undo.way_back {
            kept.sums.get_or_insert_default().extend(sums.clone());
            kept.unsummed.clear();
        }
        Ok(())
    };
    runner.transact(add).map(drop)
}

/// Refuses a rollback that has no sums of the switch to compare with, unless it `accepts_loss`.
pub(super) fn check_complete(id: &str, kept: &Kept, accepts_loss: bool) -> Result<()> {
    let Some(table) = kept.unsummed.first().filter(|_| !accepts_loss) else { return Ok(()) };
    let problem = format!(
        "the run has ended before it had stored the checksums of table {}, so dotfill cannot tell \
         whether that was written with triggers off or through a BLOB handle",
        ident(table)
    );
    let remedy = format!(
        "if your application makes no such writes, add --drop-anyway; otherwise `dotfill close {id} \
         --db FILE` and roll back by a down migration"
    );
    Err(blocked(id, problem, remedy))
}

/// Returns those of `logs` whose tables the file has created, written or given new columns. The other tables need no
/// checksums, because a rollback keeps their present rows anyway.
pub(super) fn list_changed<'l>(kept: &Kept, logs: impl Iterator<Item = &'l Log>) -> Vec<&'l Log> {
    let unwritten = kept.tables.iter().filter(|table| table.rows.is_none());
    let is_unchanged = |log: &Log| {
        unwritten.clone().flat_map(|table| &table.successor).any(|successor| {
            let is_old =
                |name: &SqlName| successor.columns.values().any(|old_name| old_name == name);
            successor.table == log.table.name
                && log.table.stored_columns().all(|column| is_old(&column.name))
        })
    };
    logs.filter(|log| !is_unchanged(log)).collect()
}

/// Computes the sums that the tables of `logs` had at the switch, by subtracting the logs from a current snapshot. The
/// `watch` observes that.
pub(super) fn read(
    runner: &mut Runner<'_, '_>,
    names: Names,
    logs: &[&Log],
    watch: Option<&CellWatch>,
) -> Result<Sums> {
    Reading::new(runner).long_snapshot(runner, |conn| {
        watch.map_or(Ok(()), |watch| watch.observe(conn))?;
        Ok(read_tables(conn, names, logs.iter().copied())?)
    })
}

fn read_tables<'l>(
    conn: &Connection,
    names: Names,
    logs: impl Iterator<Item = &'l Log>,
) -> Result<Sums, DbError> {
    let has_rowids = !was_renumbered(conn, names)?;
    logs.map(|log| Ok((log.table.name.to_string(), read_table(conn, log, has_rowids)?))).collect()
}

fn read_table(conn: &Connection, log: &Log, has_rowids: bool) -> Result<ColumnSums, DbError> {
    let (width, declared) = (log.columns.len(), log.table.stored_columns().count());
    let mut sums = ColumnSums { cells: vec![0; declared], keyed: vec![0; declared] };
    let mut hashes = vec![0; width];
    let columns = list(log.columns.iter().map(|name| ident(name)));
    let present = format!("SELECT {columns} FROM main.{} NOT INDEXED", log.table.sql());
    db::scan_values(conn, (WHAT, &present), [], &mut |row| {
        for (at, hash) in hashes.iter_mut().enumerate() {
            *hash = hash_cell(row.get(at)?);
        }
        sums.count(&hashes, &log.key, u64::wrapping_add);
        Ok(true)
    })?;

    // The log entry of an update has NULL as both the old and the new value of an unchanged cell. So the sums that
    // include each row's key (`keyed`) become unusable once a row's key changes.
    let mut keeps_keys = has_rowids || !log.table.is_keyless();
    let side = |side: Side| list((0..width).map(|column| side.column(column)));
    let entries =
        format!("SELECT {}, {}, op FROM main.{}", side(Side::Old), side(Side::New), log.name);
    let mut hashes = vec![0; 2 * width];
    db::scan_values(conn, (WHAT, &entries), [], &mut |row| {
        for (at, hash) in hashes.iter_mut().enumerate() {
            *hash = hash_cell(row.get(at)?);
        }
        let ((old, new), operation) = (hashes.split_at(width), row.get(2 * width)?);
        let is = |wanted: u8| operation == ValueRef::Integer(wanted.into());
        if !is(INSERT) {
            sums.count(old, &log.key, u64::wrapping_add);
        }
        if !is(DELETE) {
            sums.count(new, &log.key, u64::wrapping_sub);
        }
        keeps_keys &= !is(UPDATE) || log.key.iter().all(|column| old[*column] == new[*column]);
        Ok(true)
    })?;
    if !keeps_keys {
        sums.keyed.clear();
    }
    Ok(sums)
}

/// Hashes a cell. An integer and an equal real get the same hash, because a log need not record a change of the type
/// alone.
fn hash_cell(value: ValueRef<'_>) -> u64 {
    match as_integer(value) {
        ValueRef::Null => xxh3_64_with_seed(&[], 0),
        ValueRef::Integer(number) => xxh3_64_with_seed(&number.to_le_bytes(), 1),
        ValueRef::Real(number) => xxh3_64_with_seed(&number.to_le_bytes(), 2),
        ValueRef::Text(bytes) => xxh3_64_with_seed(bytes, 3),
        ValueRef::Blob(bytes) => xxh3_64_with_seed(bytes, 4),
    }
}

impl ColumnSums {
    /// Adds or subtracts a row whose cells have these `hashes`. `key` has the positions of the key's columns.
    fn count(&mut self, hashes: &[u64], key: &[usize], apply: impl Fn(u64, u64) -> u64) {
        let row = key.iter().fold(0_u64, |row, column| row.rotate_left(21) ^ hashes[*column]);
        for ((cells, keyed), hash) in self.cells.iter_mut().zip(&mut self.keyed).zip(hashes) {
            *cells = apply(*cells, *hash);
            *keyed = apply(*keyed, hash.wrapping_mul(row | 1));
        }
    }

    fn differs_in(&self, other: &Self, at: usize) -> bool {
        let keyed = self.keyed.get(at).zip(other.keyed.get(at));
        self.cells.get(at) != other.cells.get(at)
            || keyed.is_some_and(|(own_sum, other_sum)| own_sum != other_sum)
    }
}

/// The positions of the columns of `log` in which the rollback could lose an unlogged write, or leave it unconverted.
/// Such a write is safe only in a column that the file has not changed, and from which the down migration (the SQL that
/// reverses the file) computes nothing.
pub(super) fn list_exposed(down: &Down<'_>, log: &Log) -> Vec<usize> {
    let number = down.logged(&log.table.name);
    let read = number.and_then(|number| down.new[number].read.as_ref());
    let is_kept = |column: usize| {
        let mut former = down.old.iter().filter(|pairing| pairing.heir == number);
        former.any(|pairing| {
            pairing
                .untouched
                .columns
                .iter()
                .any(|old_column| pairing.heir_columns[*old_column] == Some(column))
        })
    };
    let is_exposed = |column: &usize| {
        log.key.contains(column)
            || read.is_some_and(|read| read.contains(column))
            || !is_kept(*column)
    };
    (0..log.table.stored_columns().count()).filter(is_exposed).collect()
}

/// Describes, as a clause, what was written in these `columns` of `log` between two computations of the sums. Returns
/// `None` if nothing was.
pub(super) fn describe_write(
    log: &Log,
    columns: &[usize],
    [earlier, later]: [&Sums; 2],
) -> Option<String> {
    let (earlier, later) =
        earlier.get(log.table.name.as_str()).zip(later.get(log.table.name.as_str()))?;
    let written: Vec<usize> =
        columns.iter().copied().filter(|column| earlier.differs_in(later, *column)).collect();
    let (first, table) = (*written.first()?, log.table.sql());
    Some(if written.iter().any(|column| log.key.contains(column)) {
        format!("rows of table {table} were inserted, deleted or given other keys")
    } else {
        format!("column {} of table {table} was written", ident(&log.columns[first]))
    })
}

/// Returns the sums, computed from a current snapshot. Refuses the rollback if it would lose a write without triggers,
/// unless `accepts_loss` is set.
pub(super) fn check(
    runner: &mut Runner<'_, '_>,
    down: &Down<'_>,
    accepts_loss: bool,
) -> Result<Sums> {
    let logs = list_changed(down.kept, down.new.iter().map(|new_table| &new_table.log));
    let present = read(runner, down.names, &logs, None)?;
    let Some(switched) = down.kept.sums.as_ref().filter(|_| !accepts_loss) else {
        return Ok(present);
    };
    let describe = |log: &&Log| describe_write(log, &list_exposed(down, log), [switched, &present]);
    match logs.iter().find_map(describe) {
        Some(write) => Err(refuse_unlogged(down.id, &write)),
        None => Ok(present),
    }
}
