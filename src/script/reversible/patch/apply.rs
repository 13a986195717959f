//! Applies each entry of a log to the former rows, and reverts that. For former table number `i`:
//!
//! | table | its rows |
//! |---|---|
//! | `saved<i>` | the former rows that were overwritten or deleted, with a hidden rowid as their last column |
//! | `patched<i>` | the key, and the hidden rowid, of each row that was written |
//! | `mismatches<i>(k1, .., cell)` | the positions at which the result differs from the present table, or violates a constraint; `cell` is NULL, or the number of a converted column |
//!
//! A later entry for the same position can remove a mismatch. One that is NULL is permanent: an entry did not fit the former
//! rows, and no later one is applied. With any mismatch, the table is copied instead.

use rusqlite::Connection;

use super::{Patch, WHAT};
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Splitter, Sql, Table};
use crate::job::Job;
use crate::job::btree::twin::Index;
use crate::job::btree::{self, Judgement};
use crate::job::error::Result;
use crate::reversible::down::Down;
use crate::reversible::intact::CarriedTable;
use crate::reversible::log::{DELETE, INSERT, Log, Side, UPDATE, is_unchanged};
use crate::reversible::prepare::{follow_log, in_batches};
use crate::reversible::schema::was_renumbered;
use crate::reversible::scratch::loaded_columns;
use crate::reversible::{Kept, Names};
use crate::runner::Runner;
use crate::statement::ledger::way_back::Patched;

/// The former rows that one transaction searches for patched ones.
const RANGE_ROWS: u64 = 2000;

/// The column that has a hidden rowid.
const ROWID: &str = "_dotfill_rowid";

/// The names of the three tables.
struct Tables {
    saved: String,
    patched: String,
    mismatches: String,
}

impl Tables {
    fn of(names: Names, number: usize) -> Self {
        let [saved, patched, mismatches] =
            ["saved", "patched", "mismatches"].map(|what| names.work(&format!("{what}{number}")));
        Self { saved, patched, mismatches }
    }

    /// The condition that `row` has been written, by these pairs of a column of `patched` and one of the row.
    fn is_patched(&self, row: &str, identity: &[(String, String)]) -> String {
        let is_same = identity.iter().map(|(own, cell)| format!("p.{own} IS +{row}.{cell}"));
        format!("EXISTS (SELECT 1 FROM {} AS p WHERE {})", self.patched, all(is_same))
    }
}

/// The column of ours for the hidden rowid of `table`, and that rowid.
fn hidden_rowid(table: &Table) -> Option<(String, String)> {
    (table.key_kind == KeyKind::Rowid).then(|| (ROWID.to_owned(), table.scan.columns()))
}

impl Patch {
    /// Applies the log, and has a trigger apply its later entries. Returns false if the table must be copied instead.
    pub(in crate::reversible) fn apply(
        &self,
        runner: &mut Runner<'_, '_>,
        down: &Down<'_>,
    ) -> Result<bool> {
        let Some(pair) = CarriedTable::of(down, &down.old[self.number]) else { return Ok(false) };
        self.unused.iter().try_for_each(|index| btree::drop_index(runner.job, index))?;
        let (table, tables) = (&pair.pairing.table, Tables::of(down.names, self.number));
        let key = table.key.iter().filter(|key| table.column(&key.name).is_some());
        let identity = key.map(|key| (ident(&key.name), ident(&key.name)));
        let identity = identity.chain(hidden_rowid(table)).collect();
        let trigger = Trigger { patch: self, pair: &pair, table, tables, identity };
        runner
            .transact(|conn, _| Ok(conn.execute_batch(&trigger.create_tables()).doing(WHAT)?))?;
        let body = trigger.check_entry(down.names)
            + &trigger.write()
            + &trigger.check_result()
            + &trigger.check_converted();
        follow_log(runner, pair.log, &format!("patch{}", self.number), &body)?;
        let fits = format!(
            "SELECT (SELECT count(*) FROM {}) = (SELECT count(*) FROM main.{}) AND NOT EXISTS (SELECT 1 FROM {})",
            pair.former_rows,
            pair.log.table.sql(),
            trigger.tables.mismatches
        );
        Ok(runner.job.conn().value(WHAT, &fits, [])?
            && self.passes_searches(runner.job, &pair.log.table.name)?)
    }

    /// Lets `SQLite` search for the former rows through each index that they take over from the table `present`.
    fn passes_searches(&self, job: &mut Job<'_>, present: &str) -> Result<bool> {
        let Patched { rows, present_indexes, .. } = &self.stored;
        let mut indexes = Index::of_table(job.conn(), present)?;
        indexes.retain(|index| present_indexes.values().any(|name| *name == index.name));
        let twins = indexes
            .iter()
            .map(|one| btree::ExistingIndex::read(job, &one.name, one.twin("_dotfill_same", rows)));
        let existing = twins.collect::<Result<Vec<_>>>()?;
        let judgements = btree::judge_existing(job, &existing)?;
        for (index, judgement) in indexes.iter().zip(judgements) {
            // Any other index may be right for the application, and building it here would then damage it.
            if judgement == Judgement::HasRoundedInteger
                || judgement == Judgement::MissesRows && index.is_same_everywhere(job.conn())?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Writes the trigger on the log. In its SQL, `a` is a former row and `d` a present one.
struct Trigger<'t> {
    patch: &'t Patch,
    pair: &'t CarriedTable<'t>,
    table: &'t Table,
    tables: Tables,
    /// The columns of `patched`, each with that of the former rows.
    identity: Vec<(String, String)>,
}

impl Trigger<'_> {
    fn create_tables(&self) -> String {
        let (Tables { saved, patched, mismatches }, table) = (&self.tables, self.table);
        let columns = table.columns.iter().map(|one| ident(&one.name));
        let columns = list(columns.chain(hidden_rowid(table).map(|(own, _)| own)));
        let identity = list(self.identity.iter().map(|(own, _)| own.clone()));
        format!(
            "CREATE TABLE {saved} ({columns});
             CREATE TABLE {patched} ({identity}); CREATE INDEX {patched}_key ON {patched} ({identity});
             CREATE TABLE {mismatches} ({}, cell); CREATE INDEX {mismatches}_key ON {mismatches} ({})",
            table.scan_declarations('k'),
            table.scan.over('k').columns()
        )
    }

    /// The condition that the columns of `position` have the entry's old or new position.
    fn is_at(&self, position: &db::ScanKey, side: Side) -> String {
        let terms = position.terms.iter().zip(self.pair.log.scan_columns());
        all(terms.map(|(term, at)| format!("{} = {}{}", term.sql, side.value(at), term.collate)))
    }

    /// The source and the condition of a query for the former row at that position.
    fn former_row(&self, side: Side) -> String {
        let is_at = self.is_at(&self.table.scan.qualified("a"), side);
        format!("FROM {} AS a WHERE {is_at}", self.pair.former_rows)
    }

    fn present_row(&self, side: Side) -> String {
        let is_at = self.is_at(&self.table.scan.qualified("d"), side);
        format!("FROM {} AS d WHERE {is_at}", self.pair.log.table.sql())
    }

    /// The condition that all entries so far have fitted.
    fn is_in_step(&self) -> String {
        format!("NOT EXISTS (SELECT 1 FROM {} WHERE k1 IS NULL)", self.tables.mismatches)
    }

    /// Notes a permanent mismatch if the entry's row is missing, or another row has its new position.
    fn check_entry(&self, names: Names) -> String {
        let is_renumbered = hidden_rowid(self.table).map(|_| {
            format!(" OR NOT EXISTS (SELECT 1 FROM {} WHERE rowid = 2)", names.kept("witness"))
        });
        format!(
            "INSERT INTO {} (k1) SELECT NULL WHERE {} AND (NEW.op <> {INSERT} AND NOT EXISTS (SELECT 1 {} AND {}) \
             OR EXISTS (SELECT 1 {} AND (NEW.op = {INSERT} OR NOT ({}))){});\n",
            self.tables.mismatches,
            self.is_in_step(),
            self.former_row(Side::Old),
            self.pair.log.has_key("a.", &|at| Side::Old.value(at)),
            self.former_row(Side::New),
            self.is_at(&self.table.scan.qualified("a"), Side::Old),
            is_renumbered.unwrap_or_default()
        )
    }

    fn write(&self) -> String {
        let (Tables { saved, patched, .. }, rows) = (&self.tables, self.pair.former_rows);
        let rowid = hidden_rowid(self.table).map(|(_, own)| (own, self.pair.log.scan_columns()[0]));
        let cells = self.pair.carried().map(|(old, at)| (ident(&self.table.columns[old].name), at));
        let cells: Vec<_> = cells.chain(rowid).collect();
        let sets = list(cells.iter().map(|(name, at)| {
            format!("{name} = CASE WHEN {} THEN {name} ELSE NEW.n{at} END", is_unchanged(*at))
        }));
        let (is_in_step, is_old) = (self.is_in_step(), self.is_at(&self.table.scan, Side::Old));
        let is_first =
            format!("{is_in_step} AND NOT {}", self.tables.is_patched("a", &self.identity));
        format!(
            "INSERT INTO {saved} SELECT {} {} AND {is_first};\n\
             DELETE FROM {rows} WHERE NEW.op = {DELETE} AND {is_old} AND {is_in_step};\n\
             UPDATE {rows} SET {sets} WHERE NEW.op = {UPDATE} AND {is_old} AND {is_in_step};\n\
             INSERT INTO {rows} ({}) SELECT {} WHERE NEW.op = {INSERT} AND {is_in_step};\n\
             INSERT INTO {patched} SELECT {} {} AND {is_first};\n",
            loaded_columns(self.table),
            self.former_row(Side::Old),
            list(cells.iter().map(|(name, _)| name.clone())),
            list(cells.iter().map(|(_, at)| Side::New.value(*at))),
            list(self.identity.iter().map(|(_, cell)| cell.clone())),
            self.former_row(Side::New)
        )
    }

    /// Compares both tables at the entry's positions. That notices a write which the log lacks, or has out of order.
    fn check_result(&self) -> String {
        let (log, scan, mismatches) = (self.pair.log, &self.table.scan, &self.tables.mismatches);
        let compare = |side: Side, when: &str| {
            let (former, present) = (self.former_row(side), self.present_row(side));
            format!(
                "DELETE FROM {mismatches} WHERE {when} AND cell IS NULL AND {};\n\
                 INSERT INTO {mismatches} SELECT {}, NULL WHERE {when} AND coalesce(\
                 (SELECT NOT EXISTS (SELECT 1 {present} AND {}) {former}), EXISTS (SELECT 1 {present}));\n",
                self.is_at(&scan.over('k'), side),
                list(log.scan_columns().into_iter().map(|at| side.value(at))),
                self.is_right()
            )
        };
        let stays = all(log.scan_columns().iter().map(|at| format!("NEW.o{at} IS NEW.n{at}")));
        compare(Side::Old, &format!("NEW.op <> {INSERT} AND NOT ({stays})"))
            + &compare(Side::New, &format!("NEW.op <> {DELETE}"))
    }

    /// A converted cell must equal the present one only once it is written. So its mismatch follows the row until it does.
    fn check_converted(&self) -> String {
        let (log, mismatches) = (self.pair.log, &self.tables.mismatches);
        let (scan, converted) = (self.table.scan.over('k'), &self.patch.loss.converted);
        if converted.is_empty() {
            return String::new();
        }
        let [is_old, is_new] = [Side::Old, Side::New].map(|side| self.is_at(&scan, side));
        let position = list(log.scan_columns().into_iter().map(|at| Side::New.value(at)));
        let (former, present) = (self.former_row(Side::New), self.present_row(Side::New));
        let mut sql = format!(
            "DELETE FROM {mismatches} WHERE NEW.op = {DELETE} AND cell NOT NULL AND {is_old};\n\
             UPDATE {mismatches} SET ({}) = ({position}) WHERE NEW.op = {UPDATE} AND cell NOT NULL AND {is_old};\n",
            scan.columns()
        );
        sql.extend(self.pair.carried().filter(|(old, _)| converted.contains(old)).map(|(old, at)| {
            let is_same = self.pair.has_same_cell(old, at);
            let is_equal =
                format!("EXISTS (SELECT 1 {former} AND EXISTS (SELECT 1 {present} AND {is_same}))");
            let is_written = Log::writes(at);
            format!(
                "DELETE FROM {mismatches} WHERE cell = {old} AND {is_new} AND ({is_written} OR {is_equal});\n\
                 INSERT INTO {mismatches} SELECT {position}, {old} WHERE {is_written} AND NOT {is_equal};\n"
            )
        }));
        sql
    }

    /// The condition that `a` has the cells of `d` that are not converted, and violates no `NOT NULL` or `UNIQUE`.
    fn is_right(&self) -> String {
        let (scan, cells) = (&self.table.scan, self.pair.has_same_cells(&self.patch.loss));
        let required = self.table.columns.iter().filter(|one| one.not_null);
        let unique = self.patch.unique.iter().map(|index| {
            let terms = all(index.terms.iter().map(|(sql, _)| format!("o.{sql} = a.{sql}")));
            let is_own =
                scan.terms.iter().map(|term| format!("o.{0} = a.{0}{1}", term.sql, term.collate));
            let rows = self.pair.former_rows;
            format!(
                "NOT EXISTS (SELECT 1 FROM {rows} AS o WHERE {terms} AND NOT ({}))",
                all(is_own)
            )
        });
        all([cells]
            .into_iter()
            .chain(required.map(|one| format!("a.{} NOT NULL", ident(&one.name))))
            .chain(unique))
    }
}

/// Whether the patched rows of any table cannot return.
pub(in crate::reversible) fn has_mismatch(
    conn: &Connection,
    names: Names,
    kept: &Kept,
) -> Result<bool, DbError> {
    for table in (0..kept.tables.len()).map(|number| Tables::of(names, number).mismatches) {
        if db::has_table(conn, &table)? && conn.has(WHAT, &format!("SELECT 1 FROM {table}"), [])? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes the former rows what they were at the switch. The triggers are gone. After an interruption, it continues.
pub(in crate::reversible) fn revert(runner: &mut Runner<'_, '_>, kept: &Kept) -> Result<()> {
    let names = Names(runner.ledger.n);
    for (number, old) in kept.tables.iter().enumerate() {
        let (tables, conn) = (Tables::of(names, number), runner.job.conn());
        let Some(rows) = &old.rows else { continue };
        if !db::has_table(conn, &tables.saved)? || !db::has_table(conn, rows)? {
            continue;
        }
        let twin = Table::read_to_index(conn, rows)?;
        // A restored dump has other rowids. The declared key then finds the rows, and they return under new ones.
        let has_rowids = !was_renumbered(conn, names)?;
        let rowid = hidden_rowid(&twin).filter(|_| has_rowids);
        if db::has_table(conn, &tables.patched)? {
            delete_patched(runner, &twin, &tables, rowid.clone())?;
            btree::drop_table(runner.job, &tables.patched)?;
        }
        let columns = twin.columns.iter().map(|one| (ident(&one.name), ident(&one.name)));
        let (from, to): (Vec<_>, Vec<_>) = columns.chain(rowid).unzip();
        let (from, to, saved) = (list(from), list(to), &tables.saved);
        let order = Table::read_to_index(runner.job.conn(), saved)?.scan.columns();
        let first = format!("FROM {saved} ORDER BY {order} LIMIT ?1");
        let restore = format!("INSERT INTO {rows} ({to}) SELECT {from} {first}");
        let forget = format!("DELETE FROM {saved} WHERE {order} IN (SELECT {order} {first})");
        in_batches(runner, &mut |conn, limit| {
            conn.run(WHAT, &restore, [limit])?;
            Ok(conn.run(WHAT, &forget, [limit])?)
        })?;
    }
    Ok(())
}

fn delete_patched(
    runner: &mut Runner<'_, '_>,
    twin: &Table,
    tables: &Tables,
    rowid: Option<(String, String)>,
) -> Result<()> {
    let columns = Table::read_to_index(runner.job.conn(), &tables.patched)?.columns;
    let key = columns.iter().filter(|one| one.name.as_str() != ROWID);
    let identity: Vec<_> =
        key.map(|one| (ident(&one.name), ident(&one.name))).chain(rowid).collect();
    // A written table without a key cannot go back once its rowids have changed.
    if identity.is_empty() {
        return Ok(());
    }
    let (name, mut ranges) = (twin.sql(), Splitter::new(twin, RANGE_ROWS, None));
    let is_patched = tables.is_patched(&name, &identity);
    while let Some(range) = ranges.next_range(runner.job.conn())? {
        let sql = format!("DELETE FROM {name} WHERE {} AND {is_patched}", twin.scan.within(&range));
        runner.job.commit(None, |conn| Ok(range.run(conn, WHAT, &sql)?))?;
    }
    Ok(())
}
