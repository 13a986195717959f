//! Refuses to roll a purge back whose triggers are gone, if that would need a guess. A repeating purge removes them whenever
//! its run stops or fails, and any purge does once its last batch is done.
//!
//! The *relatives* of a run are the rows that its rollback relies on: the parents of the rows that it has deleted, and the
//! rows that it has updated. Without triggers, nothing tells a relative that the application has updated
//! from a new row with its key. The run therefore ends by storing a digest of its relatives for each table, and a rollback is
//! exact if those digests still hold. Write logs cover the time of the run, and that of the rollback.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};
use xxhash_rust::xxh3::xxh3_64;

use crate::analyse::Verb;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, shown};
use crate::db::{Datum, DbError, Doing, KeyKind, Sql, Table};
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::write_log::{Role, label};
use crate::runner::log::block::{Block, Shape, Tables};
use crate::runner::log::likeness::reuses_ids;
use crate::runner::log::row_query::RowQuery;
use crate::runner::reading::Reading;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

const WHAT: &str = "read the rows that a rollback relies on";

/// For how long a run that has been asked to stop reads its relatives.
const READ_TIME_MAX: Duration = Duration::from_secs(2);
/// The notes of a write log that one step turns into marks.
const STEP_NOTES: u64 = 1024;

/// The relatives of a run, by the name of their table. A rollback trusts no table that is missing here.
#[derive(Default)]
pub(crate) struct Relatives(BTreeMap<String, TableRelatives>);

#[derive(Default)]
struct TableRelatives {
    /// The sum of the hashes of the rows that exist.
    digest: u64,
    keys: HashSet<Key>,
    /// The labels of the columns to which deleted rows refer.
    referenced: BTreeSet<String>,
}

/// One way in which the entries of a shape name relatives.
struct Lookup {
    table: Table,
    /// The foreign key from an entry to its parent. Without one, the relative is the entry's own row.
    reference: Option<ForeignKey>,
    /// Reads the cells that must stay the same. The parent of an id that is never used again only has to exist.
    cells: RowQuery,
}

impl Lookup {
    fn all(
        conn: &Connection,
        tables: &mut Tables,
        references: &[ForeignKey],
        shape: &Shape,
    ) -> Result<Vec<Self>, DbError> {
        if shape.verb == Verb::Insert || shape.is_witness() {
            return Ok(Vec::new());
        }
        let restores = |reference: &&ForeignKey| {
            reference.child.as_str() == shape.table.as_str()
                && reference.columns.iter().all(|(child, _)| shape.has_column(child))
        };
        let parents = references.iter().filter(restores).map(Some);
        let mut lookups = Vec::new();
        for reference in parents.chain((shape.verb == Verb::Update).then_some(None)) {
            let name = reference.map_or(&shape.table, |reference| &reference.parent);
            let Some(table) = tables.get(conn, name)?.cloned() else { continue };
            let referenced = reference.iter().flat_map(|reference| &reference.columns);
            if referenced.clone().any(|(_, parent)| table.column(parent).is_none()) {
                continue;
            }
            let has_unique_id = reference.is_some_and(|reference| refers_to_id(reference, &table))
                && !reuses_ids(conn, &table)?;
            let columns: Vec<String> = if has_unique_id {
                referenced.map(|(_, parent)| parent.to_string()).collect()
            } else {
                table.stored_columns().map(|column| column.name.to_string()).collect()
            };
            let cells = RowQuery::new(&table, &columns);
            lookups.push(Self { table, reference: reference.cloned(), cells });
        }
        Ok(lookups)
    }

    /// Where the parent of an entry with these `old` values is, or has been.
    fn find_parent(
        &self,
        conn: &Connection,
        reference: &ForeignKey,
        (shape, old): (&Shape, &[u8]),
    ) -> Result<Option<Key>, DbError> {
        let values = shape.old_values(old, reference.columns.iter().map(|(child, _)| child));
        let Some(values) = values.filter(|values| !values.0.contains(&Datum::Null)) else {
            return Ok(None);
        };
        if refers_to_id(reference, &self.table) && matches!(values.0[..], [Datum::Integer(_)]) {
            return Ok(Some(Key::at(&values)));
        }
        let (scan, name) = (&self.table.scan, self.table.sql());
        let equal = all(reference.columns.iter().map(|(_, name)| format!("{} = ?", ident(name))));
        let sql = format!("SELECT {} FROM main.{name} WHERE {equal}", scan.columns());
        conn.first(WHAT, &sql, params_from_iter(&values.0), |row| {
            Ok(Key::in_row(row, 0..scan.terms.len()))
        })
    }
}

fn refers_to_id(reference: &ForeignKey, parent: &Table) -> bool {
    parent.key_kind == KeyKind::Integer
        && matches!(&reference.columns[..], [(_, name)] if name == parent.key[0].name)
}

impl Relatives {
    /// Whether `ledger` is that of an exact purge which can be rolled back, and still has its write logs.
    pub fn are_due(ledger: &Ledger) -> bool {
        ledger.is_exact_purge && ledger.can_roll_back() && !ledger.write_logs.is_empty()
    }

    /// Reads them at the end of a run. That run must end even if this fails or takes too long, so it then returns none.
    pub fn read_at_end(conn: &Connection, ledger: &Ledger) -> Self {
        Self::read(conn, ledger, Some(Instant::now() + READ_TIME_MAX)).unwrap_or_default()
    }

    /// Returns none if the undo log is damaged, or too long to be read before the `deadline`.
    fn read(
        conn: &Connection,
        ledger: &Ledger,
        deadline: Option<Instant>,
    ) -> Result<Self, DbError> {
        let (references, mut tables) = (ForeignKey::all(conn)?, Tables::default());
        let names = list_tables(conn, ledger)?.into_iter();
        let mut found = Self(names.map(|name| (name, TableRelatives::default())).collect());
        let last = if found.0.is_empty() { 0 } else { ledger.last_record(conn)? };
        for id in 1..=last {
            let record = ledger.record(conn, id)?.filter(|record| record.is_rows);
            let Some(record) = record else { continue };
            let block = record.data.as_deref().and_then(Block::decode);
            let Some(block) = block.filter(|_| deadline.is_none_or(|end| Instant::now() < end))
            else {
                return Ok(Self::default());
            };
            for (number, shape) in block.shapes.iter().enumerate() {
                for lookup in Lookup::all(conn, &mut tables, &references, shape)? {
                    found.add(conn, &lookup, (&block, number))?;
                }
            }
        }
        Ok(found)
    }

    /// Adds the relatives of the entries of `block` that have shape number `number`.
    fn add(
        &mut self,
        conn: &Connection,
        lookup: &Lookup,
        (block, number): (&Block, usize),
    ) -> Result<(), DbError> {
        let relatives = self.0.entry(lookup.table.name.to_string()).or_default();
        let referenced = lookup.reference.iter().flat_map(|reference| &reference.columns);
        relatives.referenced.extend(referenced.map(|(_, parent)| label(parent)));
        for entry in block.entries.iter().filter(|entry| entry.shape == number) {
            let old = (&block.shapes[number], &block.old[entry.old.clone()]);
            let key = match &lookup.reference {
                Some(reference) => lookup.find_parent(conn, reference, old)?,
                None => Some(entry.key.clone()),
            };
            let Some(key) = key else { continue };
            // An updated row counts with all of its cells, even if it is known as a parent already.
            let is_new = relatives.keys.insert(key.clone());
            if (is_new || lookup.reference.is_none())
                && let Some(cells) = lookup.cells.read(conn, &key).doing(WHAT)?
            {
                relatives.digest = relatives.digest.wrapping_add(xxh3_64(&cells));
            }
        }
        Ok(())
    }

    /// Puts the digests into `ledger`, in the transaction that removes its write logs. It leaves out each table in which
    /// the application has replaced or deleted a relative during the run.
    pub fn store(&self, conn: &Connection, ledger: &mut Ledger) -> Result<(), DbError> {
        let (all_marks, mut digests) = (RowStates::all(conn, ledger)?, BTreeMap::new());
        for (table, relatives) in &self.0 {
            let mut written = Vec::new();
            if let Some(marks) = RowStates::of(&all_marks, table) {
                while marks.drain(conn, None, None, STEP_NOTES)?.notes > 0 {}
                written = marks.select(conn, "1", [], usize::MAX)?;
            }
            let has_replaced = written.iter().any(|(key, mark)| {
                let has_other_key = !mark.changed.is_disjoint(&relatives.referenced);
                (mark.is_inserted || mark.is_gone || has_other_key) && relatives.keys.contains(key)
            });
            digests.extend((!has_replaced).then(|| (table.clone(), relatives.digest)));
        }
        ledger.undo.relatives = Some(digests);
        Ok(())
    }
}

/// The tables in which the undo log can have relatives.
fn list_tables(conn: &Connection, ledger: &Ledger) -> Result<BTreeSet<String>, DbError> {
    let (references, mut tables) = (ForeignKey::all(conn)?, Tables::default());
    let mut names = BTreeSet::new();
    for shape in ledger.logged_shapes(conn)? {
        let lookups = Lookup::all(conn, &mut tables, &references, &shape)?;
        names.extend(lookups.into_iter().map(|lookup| lookup.table.name.into()));
    }
    Ok(names)
}

/// Stops a rollback that has restored no row yet, unless all relatives are as the run has left them.
pub(super) fn check(runner: &mut Runner<'_, '_>) -> Result<()> {
    let Some(stored) = runner.ledger.undo.relatives.clone() else { return Ok(()) };
    let (id, ledger) = (runner.job.id(), runner.ledger.clone());
    let read = |conn: &Connection| Ok(Relatives::read(conn, &ledger, None)?);
    let present = Reading::new(runner).long_snapshot(runner, read)?;
    let mut tables = present.0.iter();
    let doubtful = tables.find(|(table, relatives)| stored.get(*table) != Some(&relatives.digest));
    let Some((table, _)) = doubtful else { return Ok(()) };
    let cause = format!(
        "it is not rolled back, because rows of {} that belong to the purged ones may have been changed, deleted or \
         replaced since, and a new row with the same key would get the data of the former one",
        shown(&ident(table))
    );
    let remedy = format!(
        "if the application uses no key of that table twice, `dotfill rollback {id} --db FILE --anyway` restores the \
         rows, and lists those that it cannot restore"
    );
    let blocked = Class::Blocked.diagnose(format!("migration {id}"), cause, remedy);
    Err(blocked.with_effect(Effect::Unchanged).into())
}

/// Records the application's writes to the relatives from now on. The caller holds the first transaction of a replay.
pub(super) fn track(conn: &Connection, ledger: &mut Ledger) -> Result<(), DbError> {
    if ledger.undo.relatives.is_none() {
        return Ok(());
    }
    let tables = list_tables(conn, ledger)?.into_iter();
    let wanted: Vec<_> = tables.map(|table| (table, Role::LookedUp)).collect();
    ledger.track_writes(conn, &wanted)
}

/// After [`track`]: checks for a write that has come just before it, if `is_strict`. Restoring rows then outdates the digests.
pub(super) fn hand_over(runner: &mut Runner<'_, '_>, is_strict: bool) -> Result<()> {
    if runner.ledger.undo.relatives.is_none() {
        return Ok(());
    }
    if is_strict {
        check(runner)?;
    }
    runner.transact(|_, ledger| {
        ledger.undo.relatives = None;
        Ok(())
    })?;
    Ok(())
}
