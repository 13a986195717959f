//! Estimates the bytes that a statement writes, from the b-trees of the sample before and after it.
//!
//! Every page that a transaction dirties is written twice: to the WAL, and by a checkpoint. A b-tree that is ordered like
//! the statement's rows has each of its pages dirtied about once. In one that is ordered otherwise, such as an index on
//! random values, each batch dirties a page for almost every row.
#![expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an estimate"
)]

use std::collections::{HashMap, HashSet};

use rusqlite::Connection;

use super::dependents::Dependent;
use super::disk::Footprint;
use super::sample::{Sample, Taken};
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::quote::{chain, ident};
use crate::db::schema::Objects;
use crate::db::{DbError, KeyKind, Sql, Table};
use crate::job::options::RunOptions;
use crate::job::pace::{least_deletion, planned_holds};
use crate::job::report::planned::Warning;
use crate::job::throttle::Tuning;
use crate::migration::script::Upkeep;
use crate::runner::log::block::Block;
use crate::runner::wasteful::wasteful_bytes;
use crate::statement::key::Key;
use crate::text::name::SqlName;
use crate::warning::Concern;

/// What the writer takes for a row in one b-tree, and for 4 KiB of a page that it dirties. They give the size of a batch.
pub(super) const ROW_SECONDS: f64 = 1e-6;
const PAGE_SECONDS: f64 = 12e-6;
/// What it takes in addition to find an entry at an unrelated place.
const SEARCH_SECONDS: f64 = 1.5e-6;
/// Pages of dotfill's own tables that each batch writes.
const OWN_PAGES: f64 = 5.0;
/// A b-tree with less [`scatter`] is in the order of the rows.
const SCATTERED_MIN: f64 = 0.02;

/// The time for each byte that is written: in the order of the file, all over it, and in the short transactions
/// with which a job begins, including their gaps.
const BYTE_SECONDS: [f64; 3] = [1e-9, 2.5e-9, 8e-9];
/// For how long a job that has begun expects other writers.
const WARY_SECONDS: f64 = 1.0;

/// How much an index grows while all its entries move at random: the old pages become free only near the end.
const MOVED_GROWTH: f64 = 0.7;

/// How often an FTS5 index is written: to a private database as segments and then merged, to the WAL, and to the database.
const SEARCH_WRITES: f64 = 4.0;

/// What a row takes in its page besides its values and their types.
const CELL_BYTES: u32 = 6;

const WHAT: &str = "measure the sample";

/// The bytes that a statement writes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Written {
    /// In place, without other users of the database.
    pub alone: u64,
    /// In place, in the small batches that suit other writers.
    pub beside_writers: u64,
    /// The size of its table and of the dependent ones with their indexes, before or after it, whichever is larger.
    pub table: u64,
    /// By a copy of those tables.
    pub by_copy: u64,
    pub footprint: Footprint,
    /// Whether it changes a b-tree that is in another order than its rows.
    pub is_scattered: bool,
    /// Whether the sample lacks rows on which these numbers depend.
    pub is_rough: bool,
}

impl Written {
    /// The time of these writes in place, which the sample makes in memory and in one transaction.
    pub fn seconds(self) -> f64 {
        let [_, scattered, at_first] = BYTE_SECONDS;
        let (alone, beside_writers) = (self.alone as f64, self.beside_writers as f64);
        if !self.is_scattered {
            return seconds_in_order(self.alone);
        }
        // A connection that only reads already makes the batches smaller than they are alone.
        let (wary, later) =
            (beside_writers * at_first, (alone * beside_writers).sqrt() * scattered);
        wary.min(WARY_SECONDS) + later * (1.0 - WARY_SECONDS / wary.max(WARY_SECONDS))
    }

    /// Adds a written table, whose b-trees have these `sizes` before and after the trial. This share of that `stays`.
    fn add_table(&mut self, sizes: &[(f64, f64)], table: &StoredTable, stays: f64) {
        self.table += sizes.iter().map(|(old, new)| old.max(*new)).sum::<f64>() as u64;
        let built = sizes.iter().zip(&table.trees).skip(1).filter(|(_, tree)| tree.is_changed);
        let index_bytes: f64 = built.map(|(size, _)| size.1).sum();
        self.by_copy += copying(stays * sizes[0].1, stays * index_bytes);
    }

    /// Adds the large values that the sample lacks, of which so many bytes are `left` in the statement's table.
    pub fn add_unseen(&mut self, taken: &Taken, left: u64, options: &RunOptions) {
        let undo = if options.sql.no_undo { 0 } else { taken.undo_compressed };
        self.alone += 2 * (taken.stored + undo);
        self.beside_writers += 2 * (taken.stored + undo);
        self.table += left;
        self.by_copy += copying(left as f64, 0.0);
        let (footprint, dirtied) = (&mut self.footprint, taken.stored.max(taken.undo));
        footprint.grown += taken.grown;
        footprint.dirtied += dirtied;
        footprint.logged += dirtied;
        footprint.indivisible = footprint.indivisible.max(taken.largest);
    }

    /// The advice to use `--atomic`, if that saves most of the writes. Other writers count if they `may_be_there`.
    pub fn advice(self, line: usize, may_be_there: bool) -> Option<Warning> {
        let limit = wasteful_bytes(self.table).max(2 * self.by_copy);
        let (bytes, when) = match self.alone {
            _ if !self.is_scattered => return None,
            alone if alone > limit => (alone, ""),
            _ if may_be_there && self.beside_writers > limit => {
                (self.beside_writers, " beside other writers")
            }
            _ => return None,
        };
        let message = format!(
            "in place{when}, this writes about {} MiB, {} times its table, because each batch changes index pages all over \
             the file",
            bytes >> 20,
            bytes / self.table.max(1),
        );
        let remedy =
            format!("with --atomic, a copy writes about {} MiB", self.by_copy.div_ceil(1 << 20));
        let mut warning = Concern::WriteAmplification.warning(line, message, remedy);
        warning.is_rough = self.is_rough;
        Some(warning)
    }
}

/// The time for so many `bytes` that are written in the order of the file.
pub(super) fn seconds_in_order(bytes: u64) -> f64 {
    bytes as f64 * BYTE_SECONDS[0]
}

/// A table's own b-tree, or one of its indexes, in the sample.
struct Tree {
    name: String,
    bytes: f64,
    /// Whether the statement changes entries of it.
    is_changed: bool,
    /// The share of the table's rows that have an entry.
    share: f64,
    /// The keys of the rows, in its order; none if `SQLite` cannot scan it whole.
    order: Vec<Key>,
}

/// The b-trees of one table, its own first.
struct StoredTable {
    table: Table,
    trees: Vec<Tree>,
    /// The size of each row, in the order of the table.
    row_bytes: Vec<f64>,
}

/// The tables that a statement writes, as the sample has them at one time. Its target is the first, if it has one.
pub(super) struct Layout {
    tables: Vec<StoredTable>,
    used_bytes: u64,
    /// Whether the statement writes so few of its rows that one new page would stand for a large part of the table.
    /// Sizes then leave out the free space of pages.
    is_sparse: bool,
}

/// The pages of one real b-tree that a statement dirties.
struct Dirtied {
    pages: f64,
    /// Those that it would dirty in a single transaction, if the tree were in its order.
    in_order: f64,
    /// The entries that each row of the statement changes at unrelated places.
    scattered: f64,
}

impl Dirtied {
    /// Those that a `batch` of the statement's `rows` dirties.
    fn by_batch(&self, batch: f64, rows: f64) -> f64 {
        let pages = self.pages.max(1.0);
        let hit = pages * (1.0 - (-self.scattered * batch / pages).exp());
        1.0 + hit.max(self.in_order * batch / rows)
    }

    /// Those that become free if this `share` of the entries is deleted. `SQLite` merges only pages that are mostly empty.
    fn emptied(&self, share: f64) -> f64 {
        (2.0 * share * self.pages - self.in_order).max(0.0)
    }
}

impl Layout {
    pub fn read(
        conn: &Connection,
        batched: &Batched,
        dependents: &[Dependent],
        is_sparse: bool,
    ) -> Result<Self, DbError> {
        let is_target = |name: &str| name == batched.clauses.table;
        let mut tables = Vec::new();
        let mut written = batched.effects.direct.clone();
        for (name, writes) in batched.writes() {
            if dependents.iter().any(|one| one.table.name == *name) {
                written.entry(name.clone()).or_insert_with(|| writes.clone());
            }
        }
        for (name, writes) in &written {
            let Ok(table) = Table::read_to_index(conn, name) else { continue };
            let updated: Vec<String> = writes.updates.iter().cloned().collect();
            let updated = (!writes.inserts && !writes.deletes).then_some(updated.as_slice());
            let at = if is_target(name) { 0 } else { tables.len() };
            tables.insert(at, StoredTable::read(conn, table, updated)?);
        }
        if !is_sparse {
            return Ok(Self { tables, used_bytes: crate::db::used_bytes(conn)?, is_sparse });
        }
        for tree in tables.iter_mut().flat_map(|table| &mut table.trees) {
            tree.bytes = crate::db::size::packed(conn, &tree.name)? as f64;
        }
        let sql = "SELECT ifnull(sum(pgsize - unused), 0) FROM dbstat WHERE aggregate = 1";
        Ok(Self { tables, used_bytes: conn.value(WHAT, sql, [])?, is_sparse })
    }

    /// Has the statement change none of the indexes that are postponed. Their growth still counts.
    pub fn leave_out(&mut self, postponed: &[SqlName]) {
        for tree in self.tables.iter_mut().flat_map(|table| &mut table.trees) {
            tree.is_changed &= !postponed.iter().any(|index| index == tree.name);
        }
    }
}

impl StoredTable {
    /// Only the `updated` columns change, if there is such a list.
    fn read(conn: &Connection, table: Table, updated: Option<&[String]>) -> Result<Self, DbError> {
        let order = |how: &str| {
            let sql = format!("SELECT {} FROM main.{} {how}", table.scan.columns(), table.sql());
            let key = |row: &rusqlite::Row<'_>| Ok(Key::in_row(row, 0..table.scan.terms.len()));
            conn.all(WHAT, &sql, [], key).unwrap_or_default()
        };
        let rows = order(&format!("NOT INDEXED ORDER BY {}", table.scan.order()));
        let count = rows.len().max(1) as f64;
        let bytes = size(conn, &table.name)?.0;
        let mut trees = vec![Tree {
            name: table.name.to_string(),
            bytes,
            is_changed: true,
            share: 1.0,
            order: rows,
        }];
        for (name, is_changed) in indexes(conn, &table, updated)? {
            let (bytes, entries) = size(conn, &name)?;
            let order = if is_changed {
                order(&format!("INDEXED BY {}", ident(&name)))
            } else {
                Vec::new()
            };
            trees.push(Tree { name, bytes, is_changed, share: (entries / count).min(1.0), order });
        }
        let lengths = table
            .stored_columns()
            .map(|one| format!("ifnull(octet_length({}), 0) + 1", ident(&one.name)));
        let sql = format!(
            "SELECT {CELL_BYTES} + {} FROM main.{} NOT INDEXED ORDER BY {}",
            chain(lengths.map(|length| format!("({length})")), " + "),
            table.sql(),
            table.scan.order()
        );
        let row_bytes = conn.all(WHAT, &sql, [], |row| row.get(0)).unwrap_or_default();
        Ok(Self { table, trees, row_bytes })
    }

    /// The share of the table's own pages that hold the rows at `positions`. Wide rows are on more pages than narrow ones.
    /// The overflow pages that they have lost `after` the statement are freed without being written.
    fn share_of_pages(
        &self,
        positions: impl Iterator<Item = usize>,
        after: &Self,
        page_bytes: f64,
    ) -> f64 {
        let pages = (self.trees[0].bytes / page_bytes).max(1.0);
        let pages_per_byte = pages / self.row_bytes.iter().sum::<f64>().max(1.0);
        let mut end = 0.0;
        let keeps_rows = after.row_bytes.len() == self.row_bytes.len();
        let span = |(at, bytes): (usize, &f64)| {
            let start = end;
            end += bytes * pages_per_byte;
            let left = if keeps_rows { after.row_bytes[at] } else { 0.0 };
            let written = if *bytes > page_bytes { bytes.min(left) } else { *bytes };
            start as usize..(start + (written * pages_per_byte).max(1.0)) as usize
        };
        let spans: Vec<_> = self.row_bytes.iter().enumerate().map(span).collect();
        let touched: HashSet<usize> =
            positions.filter_map(|at| spans.get(at).cloned()).flatten().collect();
        (touched.len() as f64 / pages).min(1.0)
    }
}

/// The indexes of a table, and whether each changes if only the `updated` columns do.
pub(super) fn indexes(
    conn: &Connection,
    table: &Table,
    updated: Option<&[String]>,
) -> Result<Vec<(String, bool)>, DbError> {
    let objects = Objects::of(conn).subquery();
    // For an expression or a condition, it is enough that the definition mentions a column.
    let sql = format!(
        "SELECT name, ?3 IS NULL OR EXISTS (SELECT 1 FROM json_each(?3) AS updated, pragma_index_info(list.name) AS term \
           WHERE updated.value = term.name COLLATE NOCASE OR (term.name IS NULL OR list.partial) \
           AND instr(lower((SELECT sql FROM {objects} WHERE name = list.name)), lower(updated.value))) \
         FROM pragma_index_list(?1) AS list WHERE origin <> 'pk' OR ?2"
    );
    let updated = updated.map(|names| serde_json::json!(names).to_string());
    let values = (&table.name, table.key_kind != KeyKind::WithoutRowid, updated);
    conn.all(WHAT, &sql, values, |row| Ok((row.get(0)?, row.get(1)?)))
}

/// The bytes and the cells of a b-tree.
fn size(conn: &Connection, name: &str) -> Result<(f64, f64), DbError> {
    let sql = "SELECT pgsize, ncell FROM dbstat WHERE name = ?1 AND aggregate = 1";
    let found = conn.first(WHAT, sql, [name], |row| Ok((row.get(0)?, row.get(1)?)))?;
    Ok(found.unwrap_or_default())
}

/// The bytes of a copy of a table's own b-tree. Its leaves are full, also if a statement has shortened the rows.
fn packed_size(sample: &Sample, name: &str) -> Result<f64, DbError> {
    let sql = "SELECT total(pgsize), total(pgsize - unused) FILTER (WHERE pagetype = 'leaf'), \
               total(ncell) FILTER (WHERE pagetype = 'leaf'), \
               total(pgsize) FILTER (WHERE pagetype <> 'leaf') FROM dbstat WHERE name = ?1";
    let found = sample.conn.first(WHAT, sql, [name], |row| row.try_into())?;
    let (bytes, used, cells, other_pages): (f64, f64, f64, f64) = found.unwrap_or_default();
    let cells_per_leaf = (sample.page_bytes * cells / used.max(1.0)).floor().max(1.0);
    Ok(bytes.min((cells / cells_per_leaf).ceil().max(1.0) * sample.page_bytes + other_pages))
}

/// What a copy of a table writes: its rows and its indexes to the WAL and to the database, and the sort of the indexes.
fn copying(rows_bytes: f64, index_bytes: f64) -> u64 {
    (2.0 * rows_bytes + 3.0 * index_bytes) as u64
}

/// The indexes of a table that a copy builds.
pub(super) fn built_indexes(
    conn: &Connection,
    table: &Table,
    inherited: &[&str],
) -> Result<Vec<String>, DbError> {
    let names = indexes(conn, table, None)?.into_iter().map(|(name, _)| name);
    Ok(names.filter(|name| !inherited.contains(&name.as_str())).collect())
}

/// What a copy of a table writes, as the sample has it now.
pub(super) fn by_copy(
    sample: &Sample,
    name: &str,
    inherited: &[&str],
    stores_rows: bool,
) -> Result<u64, DbError> {
    let (conn, scale) = (&sample.conn, sample.scale(name));
    let Ok(table) = Table::read_to_index(conn, name) else { return Ok(0) };
    let mut index_bytes = 0.0;
    for index in built_indexes(conn, &table, inherited)? {
        let unseen = sample.unseen.bytes_in_index(conn, name, &index)?;
        index_bytes += scale * size(conn, &index)?.0 + unseen as f64;
    }
    if !stores_rows {
        return Ok(copying(0.0, index_bytes));
    }
    let unseen = sample.unseen.bytes_in_table(name);
    Ok(copying(scale * packed_size(sample, &table.name)? + unseen as f64, index_bytes))
}

/// What a copy of a full-text table writes, whose rows come from a table with this `scale`.
pub(super) fn by_search_copy(sample: &Sample, name: &str, scale: f64) -> Result<u64, DbError> {
    let bytes = |inner: &str| Ok::<_, DbError>(size(&sample.conn, &format!("{name}_{inner}"))?.0);
    let rows = bytes("content")? + bytes("docsize")?;
    Ok((scale * (2.0 * rows + SEARCH_WRITES * bytes("data")?)) as u64)
}

/// What a statement that runs in one transaction writes. It has added `grown` bytes, and rewritten the rows of a table.
pub(super) fn at_once(
    sample: &Sample,
    grown: u64,
    rewritten: Option<&str>,
) -> Result<u64, DbError> {
    let rows = rewritten.map(|name| {
        let unseen = sample.unseen.bytes_in_table(name);
        Ok(size(&sample.conn, name)?.0 * sample.scale(name) + unseen as f64)
    });
    Ok(2 * (grown + rows.unwrap_or(Ok::<_, DbError>(0.0))? as u64))
}

/// What a statement writes of tables that the sample has no rows of. `conn` is the real database.
pub(super) fn beyond_the_sample(conn: &Connection, step: &Step) -> Result<u64, DbError> {
    Ok(match step.dropped_table() {
        // A temporary database, the WAL and the database itself.
        _ if step.upkeep() == Some(&Upkeep::Vacuum) => 3 * crate::db::used_bytes(conn)?,
        _ if let Some(table) = step.merged_search_index() => {
            let trees = crate::db::size::trees_of(conn, &format!("{table}_data"))?;
            2 * crate::db::size::estimated(conn, &trees)?.iter().sum::<u64>()
        }
        Some(table) if crate::analyse::settings::clears_freed_pages(conn, [&step.statement])? => {
            let trees = crate::db::size::trees_of(conn, table)?;
            2 * crate::db::size::estimated(conn, &trees)?.iter().sum::<u64>()
        }
        _ => 0,
    })
}

/// What a cut-over writes to clear the tables that its copies replace. [`beyond_the_sample`] counts those that the file
/// drops. `conn` is the real database.
pub(super) fn by_clearing(
    conn: &Connection,
    steps: &[Step],
    survey: &crate::cutover::Survey,
) -> Result<u64, DbError> {
    let statements = steps.iter().map(|step| &step.statement);
    if survey.plan.keeps_records()
        || !crate::analyse::settings::clears_freed_pages(conn, statements)?
    {
        return Ok(0);
    }
    let mut trees = Vec::new();
    for (name, ..) in survey.copied() {
        let mut dropped = steps.iter().filter_map(Step::dropped_table);
        if !dropped.any(|table| table == name) {
            trees.extend(crate::db::size::trees_of(conn, name)?);
        }
    }
    let inherited = survey.inherited_indexes();
    trees.retain(|tree| !inherited.contains(&tree.as_str()));
    Ok(2 * crate::db::size::estimated(conn, &trees)?.iter().sum::<u64>())
}

/// From 0 if a b-tree has its rows in the order of `positions`, to 1 if the two orders are unrelated.
fn scatter(tree: &Tree, positions: &HashMap<&Key, usize>) -> f64 {
    let found: Vec<usize> =
        tree.order.iter().filter_map(|key| positions.get(key)).copied().collect();
    if tree.order.is_empty() {
        return tree.share;
    }
    // Two random positions are a third of the table apart.
    let steps: usize = found.windows(2).map(|pair| pair[0].abs_diff(pair[1])).sum();
    (3.0 * steps as f64 / (found.len() as f64).powi(2).max(1.0)).min(1.0)
}

/// One statement's trial on the sample.
pub(super) struct Trial<'t> {
    pub batched: &'t Batched,
    pub before: Layout,
    pub after: Layout,
    /// The undo log of the trial.
    pub blocks: &'t [Vec<u8>],
    pub dependents: &'t [Dependent],
    /// How many real rows one of its rows stands for.
    pub scale: f64,
    /// Whether its rows stand in for those of a `DELETE` that goes group by group, and so in the order of no b-tree.
    pub is_grouped: bool,
}

impl Trial<'_> {
    pub fn undo_bytes(&self) -> u64 {
        let own = self.blocks.iter().map(Vec::len).sum::<usize>() as f64 * self.scale;
        own.round() as u64 + self.dependents.iter().map(|one| one.undo_bytes).sum::<u64>()
    }

    /// Whether an `INSERT` of so many `rows` has made far fewer in an empty table. How many more the real rows merge
    /// into depends on the rows that the sample lacks.
    pub fn merges_own_rows(&self, rows: u64) -> bool {
        let count = |layout: &Layout| Some(layout.tables.first()?.trees[0].order.len() as u64);
        self.batched.verb == Verb::Insert
            && self.batched.target.is_some()
            && count(&self.before) == Some(0)
            && count(&self.after).is_some_and(|after| after < rows - rows / 100)
    }

    /// The scales of `sample` are still those from before the statement.
    pub fn estimate(&self, sample: &Sample, tuning: &Tuning, keeps_undo: bool) -> Written {
        let keys = self.written_keys();
        let rows = (keys.len() as f64 * self.scale).max(1.0);
        let mut dirtied: Vec<Dirtied> = Vec::new();
        let mut split = 0.0;
        let mut freed =
            self.scale * self.before.used_bytes.saturating_sub(self.after.used_bytes) as f64;
        let mut written = Written::default();
        for (at, (before, after)) in self.before.tables.iter().zip(&self.after.tables).enumerate() {
            let real = |(old, new): (&Tree, &Tree)| {
                let bytes = old.bytes * sample.scale(&before.table.name);
                (bytes, (bytes + (new.bytes - old.bytes) * self.scale).max(0.0))
            };
            let sizes: Vec<(f64, f64)> = before.trees.iter().zip(&after.trees).map(real).collect();
            if at > 0 || self.batched.target.is_none() {
                let dependent =
                    self.dependents.iter().find(|one| one.table.name == before.table.name);
                let parents = self.before.tables[0].trees[0].order.len().max(1);
                let share = dependent
                    .map_or((keys.len() as f64 / parents as f64).min(1.0), |one| one.share);
                let spread = dirtied.first().map_or(0.0, |own| own.in_order / own.pages.max(1.0));
                let trees =
                    by_actions(sample, before, &sizes, (share, spread), (rows, self.is_grouped));
                let deletes = dependent.is_some_and(|one| one.deletes);
                if dependent.is_some() {
                    written.add_table(&sizes, before, if deletes { 1.0 - share } else { 1.0 });
                }
                if deletes {
                    freed += trees.iter().map(|tree| tree.emptied(share)).sum::<f64>()
                        * sample.page_bytes;
                }
                dirtied.extend(trees);
                continue;
            }
            dirtied.extend(self.in_target(sample, (before, after), &sizes, &keys));
            if self.batched.verb == Verb::Update {
                let share =
                    (keys.len() as f64 / before.trees[0].order.len().max(1) as f64).min(1.0);
                let moved =
                    dirtied.iter().skip(1).map(|index| index.pages * index.scattered.min(1.0));
                split = MOVED_GROWTH * share * moved.sum::<f64>() * sample.page_bytes;
            }
            // The table may be its own child.
            let own = self
                .dependents
                .iter()
                .find(|one| one.deletes && one.table.name == before.table.name);
            freed += own.map_or(0.0, |one| one.share * sizes[0].0);
            written.add_table(&sizes, before, 1.0);
        }
        let undo = if keeps_undo { self.undo_bytes() as f64 } else { 0.0 };
        let grown =
            self.scale * self.after.used_bytes.saturating_sub(self.before.used_bytes) as f64;
        let appended = grown + undo;
        let pages = dirtied.iter().map(|tree| tree.by_batch(rows, rows)).sum::<f64>();
        written.footprint = Footprint {
            grown: (grown.max(split) + undo) as u64,
            freed: freed as u64,
            dirtied: (pages * sample.page_bytes + appended) as u64,
            ..Footprint::default()
        };
        let [alone, beside_writers] = planned_holds(tuning.hold_ms).map(|hold| {
            let pages_max = (tuning.wal_bytes_max / 8) as f64 / sample.page_bytes;
            let pages = pages_of(
                &dirtied,
                (rows, self.batched.verb, sample.page_bytes),
                (hold.as_secs_f64(), pages_max),
                tuning,
            );
            (2.0 * (pages * sample.page_bytes + appended)) as u64
        });
        // Half of the bytes go to the WAL. Even alone, the first batches are small.
        written.footprint.logged = (alone as f64 * beside_writers as f64).sqrt() as u64 / 2;
        let is_scattered = dirtied.iter().any(|tree| tree.scattered > SCATTERED_MIN);
        Written { alone, beside_writers, is_scattered, ..written }
    }

    /// The keys of the target's rows, in the order in which they were written.
    fn written_keys(&self) -> Vec<Key> {
        let of_target = |Block { shapes, entries, .. }: Block| {
            let is_target = move |shape: usize| shapes[shape].table == self.batched.clauses.table;
            entries.into_iter().filter(move |entry| is_target(entry.shape)).map(|entry| entry.key)
        };
        self.blocks.iter().filter_map(|block| Block::decode(block)).flat_map(of_target).collect()
    }

    /// The share of an upsert's `rows` that update a row at an unrelated rowid. The samples of its source and its
    /// target seldom meet, so each existing row is taken to be updated once.
    fn share_of_conflicts(&self, sample: &Sample, target: &StoredTable, rows: usize) -> f64 {
        let (table, scale) = (&target.table, sample.scale(&target.table.name));
        let writes = self.batched.effects.direct.iter().find(|(name, _)| **name == table.name);
        let updates = writes.is_some_and(|(_, writes)| !writes.updates.is_empty());
        if !updates || table.key_kind != KeyKind::Rowid || scale <= 1.0 {
            return 0.0;
        }
        (target.trees[0].order.len() as f64 * scale / (rows as f64 * self.scale).max(1.0)).min(1.0)
    }

    fn in_target(
        &self,
        sample: &Sample,
        (before, after): (&StoredTable, &StoredTable),
        sizes: &[(f64, f64)],
        keys: &[Key],
    ) -> Vec<Dirtied> {
        let verb = self.batched.verb;
        let walked = if verb == Verb::Insert { keys } else { &before.trees[0].order };
        let positions: HashMap<&Key, usize> = walked.iter().zip(0..).collect();
        let dirtied = |(at, (old, new)): (usize, (&Tree, &Tree))| {
            let page_rows = (walked.len() as f64 * sample.page_bytes / old.bytes).max(1.0);
            let page_of = |key: &Key| Some((*positions.get(key)? as f64 / page_rows) as usize);
            let touched = keys.iter().filter_map(page_of).collect::<HashSet<_>>().len() as f64;
            let share = if at == 0 && verb != Verb::Insert && !before.row_bytes.is_empty() {
                let written = keys.iter().filter_map(|key| positions.get(key).copied());
                before.share_of_pages(written, after, sample.page_bytes)
            } else {
                touched / (walked.len() as f64 / page_rows).ceil().max(1.0)
            };
            let lacking = self.scale / sample.scale(&before.table.name);
            let share = if self.before.is_sparse { (share * lacking).min(1.0) } else { share };
            let existing = share * sizes[at].0 / sample.page_bytes;
            let removes = match verb {
                Verb::Insert if at == 0 => self.share_of_conflicts(sample, before, keys.len()),
                Verb::Insert => 0.0,
                _ if self.is_grouped => old.share,
                _ => scatter(old, &positions),
            };
            let adds = verb == Verb::Insert || verb == Verb::Update && at > 0;
            Dirtied {
                pages: f64::midpoint(sizes[at].0, sizes[at].1) / sample.page_bytes,
                in_order: match verb {
                    Verb::Insert => 0.0,
                    Verb::Update if page_rows <= 1.0 => existing,
                    _ => existing.min(keys.len() as f64 * self.scale),
                },
                scattered: removes + if adds { scatter(new, &positions) } else { 0.0 },
            }
        };
        let trees = before.trees.iter().zip(&after.trees).enumerate();
        trees.filter(|(_, (old, _))| old.is_changed).map(dirtied).collect()
    }
}

/// The pages that actions dirty if `rows` parents, which are on the share `spread` of their table's pages, have this
/// `share` of the child's rows.
fn by_actions(
    sample: &Sample,
    child: &StoredTable,
    sizes: &[(f64, f64)],
    (share, spread): (f64, f64),
    (rows, is_grouped): (f64, bool),
) -> Vec<Dirtied> {
    let walked = &child.trees[0].order;
    let reached = share * walked.len() as f64 * sample.scale(&child.table.name);
    let positions: HashMap<&Key, usize> = walked.iter().zip(0..).collect();
    let dirtied = |(tree, (bytes, _)): (&Tree, &(f64, f64))| {
        let pages = bytes / sample.page_bytes;
        Dirtied {
            pages,
            // The children of a parent share at most about one page with other rows.
            in_order: share * pages
                + ((spread.min(1.0) - share).max(0.0) * pages).min(rows.min(reached)),
            scattered: if is_grouped { 1.0 } else { scatter(tree, &positions) } * reached / rows,
        }
    };
    child.trees.iter().zip(sizes).filter(|(tree, _)| tree.is_changed).map(dirtied).collect()
}

/// The pages that `rows` rows dirty, in batches that take at most `seconds` and dirty at most `pages_max` each.
fn pages_of(
    trees: &[Dirtied],
    (rows, verb, page_bytes): (f64, Verb, f64),
    (seconds, pages_max): (f64, f64),
    tuning: &Tuning,
) -> f64 {
    let of_batch =
        |batch: f64| OWN_PAGES + trees.iter().map(|tree| tree.by_batch(batch, rows)).sum::<f64>();
    let row_seconds: f64 =
        trees.iter().map(|tree| ROW_SECONDS + tree.scattered * SEARCH_SECONDS).sum();
    let page_seconds = PAGE_SECONDS * (page_bytes / 4096.0).max(1.0);
    let (rows_min, bytes_min) = least_deletion(page_bytes as u64).unwrap_or_default();
    let is_too_large = |batch: f64| {
        let pages = of_batch(batch);
        let is_least = verb == Verb::Delete
            && batch <= rows_min as f64
            && pages * page_bytes <= bytes_min as f64;
        pages > pages_max || !is_least && batch * row_seconds + pages * page_seconds > seconds
    };
    let mut batch = rows.min(tuning.batch_rows_max as f64);
    while batch > 16.0 && is_too_large(batch) {
        batch *= 0.9;
    }
    of_batch(batch) * rows / batch
}
