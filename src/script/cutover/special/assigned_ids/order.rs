//! Catching up for a copy whose ids `SQLite` assigns. Their order is data: it may be that of a list, or of a log.
//!
//! # Invariants
//! - The rows that one source row gives have the order that the file gives them: see [`super::placing`].
//! - An order by something that the rows do not store is always kept: see [`crate::lineage::Part::list_columns`].
//! - Until the ids of a copy are *open*, they equal those of the file in one go. They become open, in the stored state,
//!   before catching up adds or removes a row.
//!
//! No analysis says which updates change the order. A slice also computes the rows next to the changed ones, and a sequence
//! is in order if all of its neighbours are. If it is not, the copy is computed whole. Where the file has no `ORDER BY`,
//! a run does that once, and then lets the ids be open.

use std::collections::{BTreeSet, HashMap, HashSet};

use rusqlite::Connection;

use super::placing::{Batch, Move, Row};
use super::spent::last_spent_id;
use crate::cutover::analyse::flow::{Flow, IdOrigin, Selection, VALUES};
use crate::cutover::analyse::plan::{CopyLayout, CopyPlan, Plan};
use crate::cutover::slice::failure::OnFailure;
use crate::cutover::slice::input::{SliceInput, SliceLimit};
use crate::cutover::slice::partitions::{compute_closed, compute_partitions};
use crate::cutover::slice::{Slice, SliceRunner};
use crate::cutover::special::autoincrement::highest_id;
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::{self, RowBuffer, RowChange, first_integer};
use crate::cutover::tables::write_log::SourceLog;
use crate::db::quote::list;
use crate::db::{DbError, KeyKind, Sql};
use crate::job::error::Result;
use crate::lineage::index_types::SourceId;
use crate::lineage::{Anchor, Reach, Sources};

const WHAT: &str = "keep the order of new ids";

/// The table of a slice with each value of the partition key that a written source row has had.
const IMAGES: &str = "temp._dotfill_images";

/// How a copy gets the rows for some values of its partition key.
pub(crate) enum Placement {
    Changes(Vec<RowChange>),
    /// The same, but its ids must first become open.
    Opening(Vec<RowChange>),
    /// Other rows must get other ids too.
    Reordered,
    /// Only all rows together can tell.
    Undecided,
}

/// The rows next to some rows of a copy.
#[derive(Default)]
struct Neighbours {
    /// Their values of the partition key.
    values: BTreeSet<Vec<u8>>,
    /// The ids after which some are missing. An id there also counts rows that the file has left out.
    before_gaps: HashSet<i64>,
}

/// Whether an update can take the rows of root number `at` to another value of the partition key. The row of a group does not
/// move: it belongs to its value.
fn can_move(flow: &Flow, at: usize, sources: &Sources) -> bool {
    let root = &flow.nodes[at];
    let has_key = |sql: &String| root.keys.iter().any(|key| key.to == *sql);
    let is_group = flow.nodes.iter().any(|node| {
        let is_shared =
            |sql: &String| node.keys.iter().any(|key| key.from == *sql && key.to == *sql);
        (node.anchor, node.source) == (Anchor::Node(at), root.source)
            && root.keys.iter().all(|key| is_shared(&key.to))
    });
    root.reach != Reach::One
        && !is_group
        && !sources[root.source].table.scan.terms.iter().all(|term| has_key(&term.sql))
}

/// Whether ids pass between values of the partition key. One slice must then have all values that the logs name.
pub(crate) fn pass_between_partitions(flow: &Flow, sources: &Sources) -> bool {
    !flow.is_whole()
        && match flow.ids {
            IdOrigin::Given => false,
            IdOrigin::Assigned => flow.roots().any(|at| can_move(flow, at, sources)),
            IdOrigin::Mixed => true,
        }
}

/// Chooses the ids for rows of one copy that are computed again.
pub(super) struct Placer<'p> {
    pub slices: &'p SliceRunner<'p>,
    pub logs: &'p [SourceLog<'p>],
    pub copy_table: &'p CopyTable<'p>,
    /// Whether the ids of the copy still equal those of the file in one go.
    pub is_exact: bool,
}

impl Placer<'_> {
    /// Computes the rows for `values`, and chooses their ids.
    pub fn place(
        &self,
        conn: &Connection,
        values: &RowBuffer,
        limit: &SliceLimit,
    ) -> Result<Placement> {
        let (slices, copy_table) = (self.slices, self.copy_table);
        // Nothing promises which hidden rowids an ordinary table gets.
        let is_hidden = matches!(copy_table.copy.layout, CopyLayout::Table(_))
            && copy_table.copy.shape.table.key_kind == KeyKind::Rowid;
        let is_exact = !is_hidden && self.is_exact;
        let neighbours = if is_exact || copy_table.copy.flow.is_one_list {
            neighbours(copy_table, conn, values)?
        } else {
            Neighbours::default()
        };
        let wanted = values.iter().chain(neighbours.values.iter().map(Vec::as_slice)).collect();
        let Some(slice) = self.compute_with_logs(&wanted, limit)? else {
            // This names the row that fails, if it is one of these.
            return compute_partitions(slices, copy_table, values, OnFailure::Stop, limit)
                .map(|_| Placement::Undecided);
        };
        let mut values = RowBuffer::default();
        values.read(&slice.conn, &format!("SELECT DISTINCT * FROM {VALUES}"), [])?;
        let stored = copy_table.read_matching(conn, &copy_table.name, &values)?;
        let computed = copy_table.read_matching(&slice.conn, &copy_table.in_slice(), &values)?;
        let is_assigned =
            |id| copy_table.copy.flow.ids == IdOrigin::Assigned || slice.ids.assigned.contains(&id);
        let batch = Batch {
            stored: with_ids(copy_table, &stored, &|_| false),
            computed: with_ids(copy_table, &computed, &is_assigned),
            moves: &moves(&slice)?,
        };
        let spent = last_spent_id(conn, slices.plan, copy_table.copy)?.unwrap_or(0);
        if is_exact && let Some(places) = batch.place_exactly(spent) {
            let is_before_gap = |(row, id): (&Row<'_>, &Option<i64>)| {
                row.is_assigned && id.is_some_and(|id| neighbours.before_gaps.contains(&id))
            };
            return Ok(if !batch.is_in_order(&places) {
                Placement::Reordered
            } else if batch.computed.iter().zip(&places).any(is_before_gap) {
                Placement::Opening(batch.changes(&places))
            } else {
                Placement::Changes(batch.changes(&places))
            });
        }
        // The file's rows come after those that keep their ids.
        let given =
            given_source(slices.plan, copy_table.copy).map(|at| &slices.plan.sources[at].table);
        let highest = given.map(|table| highest_id(conn, &table.sql(), table)).transpose()?;
        let places = batch.place_freely(spent.max(highest.unwrap_or(0)));
        let changes = batch.changes(&places);
        Ok(if copy_table.copy.flow.is_one_list && !batch.is_in_order(&places) {
            Placement::Reordered
        } else if collides(copy_table, conn, &changes)? {
            Placement::Undecided
        } else if is_exact {
            Placement::Opening(changes)
        } else {
            Placement::Changes(changes)
        })
    }

    /// A slice for at least `values`, which are then in [`VALUES`]. `None` if it fails.
    fn compute_with_logs(&self, values: &RowBuffer, limit: &SliceLimit) -> Result<Option<Slice>> {
        let (copy, sql) = (self.copy_table.copy, self.logged_values());
        let slices = self.slices.adding_partitions(&sql);
        match slices.compute(SliceInput::Part(copy, Selection::Values, values), limit) {
            Err(error) if error.is_of_statement() && slices.plan.may_fail_falsely(copy) => {
                match compute_closed(&slices, copy, values, limit) {
                    Err(error) if error.is_of_statement() => Ok(None),
                    slice => slice,
                }
            }
            Err(error) if error.is_of_statement() => Ok(None),
            slice => slice.map(Some),
        }
    }

    /// The statements that fill [`IMAGES`] in the snapshot of a slice, and add the values with which ids may be exchanged:
    /// those between which source rows have moved, and those of the rows whose ids the application has taken.
    fn logged_values(&self) -> String {
        let (plan, copy_table) = (self.slices.plan, self.copy_table);
        let (flow, shape) = (&copy_table.copy.flow, &copy_table.copy.shape);
        let log_of = |source: SourceId| self.logs.iter().find(|log| log.number == source);
        let names = list((1..=flow.partition_key.len()).map(|n| format!("v{n}")));
        let mut all = vec![format!("CREATE TABLE {IMAGES} (root, {names})")];
        for at in flow.roots().filter(|at| can_move(flow, *at, &plan.sources)) {
            let root = &flow.nodes[at];
            let Some(SourceLog { name, number, source, .. }) = log_of(root.source) else {
                continue;
            };
            let key = source.table.scan.terms.iter().map(|term| format!("quote({})", term.sql));
            let key = key.collect::<Vec<_>>().join(" || ' ' || ");
            let values = list(root.keys.iter().map(|key| key.to.clone()));
            all.push(format!(
                "INSERT INTO {IMAGES} SELECT '{number} ' || {key}, {values} FROM live.{name}"
            ));
        }
        all.push(format!("INSERT INTO {VALUES} SELECT DISTINCT {names} FROM {IMAGES}"));
        if let Some(log) = given_source(plan, copy_table.copy).and_then(log_of) {
            let partition_key = list(flow.partition_key.iter().map(|at| shape.column_sql(*at)));
            all.push(format!(
                "INSERT INTO {VALUES} SELECT {partition_key} FROM live.{} WHERE {} IN (SELECT {} FROM live.{})",
                copy_table.name,
                shape.table.scan.columns(),
                log.source.table.scan.columns(),
                log.name
            ));
        }
        all.join(";\n")
    }
}

/// The source whose rows keep their ids in `copy`, if there is one.
fn given_source(plan: &Plan, copy: &CopyPlan) -> Option<SourceId> {
    let rowid = copy.shape.rowid()?;
    plan.objects[copy.object].parts.iter().find(|part| !part.values[rowid].is_assigned)?.root()
}

/// The moves of the source rows in [`IMAGES`].
fn moves(slice: &Slice) -> Result<Vec<Move>, DbError> {
    let (mut images, mut first, mut moves) = (RowBuffer::default(), HashMap::new(), Vec::new());
    images.read(&slice.conn, &format!("SELECT * FROM {IMAGES}"), [])?;
    for (root, value) in images.iter().map(|image| rows::split(image, 1)) {
        let other = *first.entry(root).or_insert(value);
        moves.extend((other != value).then(|| (other.to_vec(), value.to_vec())));
    }
    Ok(moves)
}

fn with_ids<'r>(
    copy_table: &CopyTable<'_>,
    rows: &'r RowBuffer,
    is_assigned: &dyn Fn(i64) -> bool,
) -> Vec<Row<'r>> {
    let row = |bytes| {
        let id = first_integer(bytes).expect("a row of a table with rowids begins with its rowid");
        Row {
            id,
            bytes,
            partition_key: copy_table.partition_of(bytes),
            is_assigned: is_assigned(id),
        }
    };
    rows.iter().map(row).collect()
}

/// The neighbours of the rows for `values`. If the copy is one list, they include the last row, which new ones follow.
fn neighbours(
    copy_table: &CopyTable<'_>,
    conn: &Connection,
    values: &RowBuffer,
) -> Result<Neighbours, DbError> {
    let shape = &copy_table.copy.shape;
    let (key, partition_key) = (shape.table.scan.columns(), &copy_table.copy.flow.partition_key);
    let partition_key = list(partition_key.iter().map(|at| shape.column_sql(*at)));
    let ids: BTreeSet<i64> = copy_table
        .read_matching(conn, &copy_table.name, values)?
        .iter()
        .filter_map(first_integer)
        .collect();
    let mut neighbours = Neighbours::default();
    for (step, sign, direction) in [(-1, "<", "DESC"), (1, ">", "ASC")] {
        let sql = format!(
            "SELECT {key}, {partition_key} FROM {} WHERE {key} {sign} ?1 ORDER BY {key} {direction} LIMIT 1",
            copy_table.name
        );
        for &id in ids.iter().filter(|id| !ids.contains(&id.wrapping_add(step))) {
            let mut found = RowBuffer::default();
            found.read(conn, &sql, [id])?;
            let Some(row) = found.iter().next() else { continue };
            neighbours.values.insert(rows::split(row, 1).1.to_vec());
            let distant = first_integer(row).filter(|other| *other != id.wrapping_add(step));
            neighbours.before_gaps.extend(distant.map(|other| other.min(id)));
        }
    }
    if copy_table.copy.flow.is_one_list {
        let sql =
            format!("SELECT {partition_key} FROM {} ORDER BY {key} DESC LIMIT 1", copy_table.name);
        let mut last = RowBuffer::default();
        last.read(conn, &sql, [])?;
        neighbours.values.extend(last.iter().map(<[u8]>::to_vec));
    }
    Ok(neighbours)
}

/// Whether one of `changes` inserts a row whose id another row has.
fn collides(
    copy_table: &CopyTable<'_>,
    conn: &Connection,
    changes: &[RowChange],
) -> Result<bool, DbError> {
    let key = copy_table.copy.shape.table.scan.columns();
    for change in changes {
        if let RowChange::Insert(row) = change
            && let Some(id) = first_integer(row)
            && conn.has(
                WHAT,
                &format!("SELECT 1 FROM {} WHERE {key} = ?1", copy_table.name),
                [id],
            )?
        {
            return Ok(true);
        }
    }
    Ok(false)
}
