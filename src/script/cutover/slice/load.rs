//! Gives a slice its source rows, and the indexes, views and triggers that its statements need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::failure::name_statement;
use super::input::{SliceInput, SliceLimit};
use super::table::{Loading, Order, RowTally, Selected, SliceTable};
use super::{Capacity, Slice, SliceRunner, Statements, WHAT, transfer};
use crate::cutover::analyse::checks::Check;
use crate::cutover::analyse::flow::{Flow, Found, Selection, VALUES};
use crate::cutover::analyse::groups::Group;
use crate::cutover::analyse::plan::{CopyPlan, Plan, SchemaEntry};
use crate::cutover::analyse::unused::{filler, first_column};
use crate::cutover::special::assigned_ids::SliceIds;
use crate::cutover::tables::rows::RowBuffer;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing};
use crate::job::error::{Result, RunError};
use crate::lineage::index_types::{SourceId, StepId};
use crate::lineage::{Anchor, Operation, Reach, Role, Use};
use crate::statement::key::bind;

/// A private database with `input`, before the file; and what must run there.
pub(super) fn prepare<'s>(
    slices: &SliceRunner<'s>,
    input: SliceInput<'_>,
    statements: Statements,
    limit: &SliceLimit,
) -> Result<(Slice, BTreeSet<&'s Use>)> {
    let objects = &slices.plan.objects;
    let mut uses: BTreeSet<&Use> =
        input.copies().iter().flat_map(|copy| &objects[copy.object].uses).collect();
    let checks = input.checks(slices.plan);
    let is_checked = |own: &&Check| checks.iter().any(|check| std::ptr::eq(*check, *own));
    uses.extend(slices.plan.checks().filter(is_checked).flat_map(|check| &check.uses));
    uses.retain(|used| statements == Statements::All || !matches!(used, Use::Operation(at) if matches!(slices.plan.operations[*at].role, Role::Rows(_))));
    let slice = match open_loaded(slices, input, &uses, Loading::Direct, limit) {
        Err(RunError::Db(error)) if error.is_refusal() => {
            open_loaded(slices, input, &uses, Loading::ThroughTwin, limit)
        }
        slice => slice,
    };
    // A key may fail for a row that the statement passes over. Only the statement itself can tell.
    let wider = input.part().filter(|_| slice.as_ref().is_err_and(RunError::is_of_statement));
    match (wider.and_then(|(flow, ..)| flow.without_unsafe_keys()), input) {
        (Some(flow), SliceInput::Part(copy, selection, values)) => {
            let copy = CopyPlan { flow, ..copy.clone() };
            prepare(slices, SliceInput::Part(&copy, selection, values), statements, limit)
        }
        (Some(flow), SliceInput::Check(check, _, selection, values)) => {
            prepare(slices, SliceInput::Check(check, &flow, selection, values), statements, limit)
        }
        _ => Ok((slice?, uses)),
    }
}

fn open_loaded(
    slices: &SliceRunner<'_>,
    input: SliceInput<'_>,
    uses: &BTreeSet<&Use>,
    loading: Loading,
    limit: &SliceLimit,
) -> Result<Slice> {
    let capacity = if input.part().is_some() { Capacity::SomeRows } else { Capacity::WholeTables };
    let groups = needed_groups(slices, input, uses);
    let conn = open(slices, &groups, capacity, limit)?;
    let mut slice = Slice {
        conn,
        groups,
        written: vec![0; slices.steps.len()].into(),
        ids: SliceIds::new(input),
        indexed_values: Vec::new(),
        searches: input.searches(),
        is_whole: input.part().is_none(),
        with_probed_rows: BTreeSet::new(),
        checked: input.checks(slices.plan).iter().map(|check| check.operation).collect(),
    };
    let _ = db::absent::has_compared();
    if input.part().is_some() {
        slices.readers.prepare_to_observe()?;
        slices.readers.read(|_| load(slices, &mut slice, input, loading))?;
    } else {
        load(slices, &mut slice, input, loading)?;
    }
    complete_schema(slices, &slice, input, uses)?;
    Ok(slice)
}

/// The groups of all that a slice loads, runs and returns.
fn needed_groups(
    slices: &SliceRunner<'_>,
    input: SliceInput<'_>,
    uses: &BTreeSet<&Use>,
) -> BTreeSet<Group> {
    let Plan { groups, objects, sources, numberings, .. } = slices.plan;
    let used = uses.iter().map(|used| match used {
        Use::Operation(at) => groups.of_operation(*at),
        Use::Trigger(name) | Use::View(name) => groups.of_name(name),
        Use::Numbering(at) => groups.of_name(&numberings[*at].table),
    });
    let checked =
        input.checks(slices.plan).into_iter().map(|check| groups.of_operation(check.operation));
    let copied = input.copies().iter().map(|copy| &objects[copy.object].name);
    let loaded = selections(slices, input, &Found::new())
        .into_keys()
        .map(|source| &sources[source].table.name);
    copied.chain(loaded).map(|name| groups.of_name(name)).chain(used).chain(checked).collect()
}

/// The objects of these groups that exist before the file.
fn definitions<'p>(
    slices: &SliceRunner<'p>,
    groups: &BTreeSet<Group>,
) -> impl Iterator<Item = &'p SchemaEntry> {
    let plan = slices.plan;
    plan.definitions.iter().filter(move |one| groups.contains(&plan.groups.of_name(&one.name)))
}

/// A private database with the empty tables of the sources in `groups`.
fn open(
    slices: &SliceRunner<'_>,
    groups: &BTreeSet<Group>,
    capacity: Capacity,
    limit: &SliceLimit,
) -> Result<Connection, DbError> {
    let conn = slices.open_empty(capacity, limit)?;
    conn.execute_batch("BEGIN").doing(WHAT)?;
    for table in definitions(slices, groups).filter(|one| one.kind == "table") {
        let sql = table.sql.as_str();
        db::absent::naming_functions(&conn, || conn.execute_batch(sql)).doing(WHAT)?;
    }
    conn.execute_batch("COMMIT").doing(WHAT)?;
    Ok(conn)
}

/// Copies the source rows, from one snapshot of the application's database.
///
/// # Errors
/// `SQLite`'s own if a table refuses one of its rows.
fn load(
    slices: &SliceRunner<'_>,
    slice: &mut Slice,
    input: SliceInput<'_>,
    loading: Loading,
) -> Result<()> {
    db::attach_to_read(&mut slice.conn, &slices.db, "live")?;
    let conn = &slice.conn;
    conn.execute_batch(
        "PRAGMA live.cache_size = -1024; PRAGMA ignore_check_constraints = ON; BEGIN",
    )
    .doing(WHAT)?;
    slices.readers.observe(conn, "live")?;
    load_rows(slices, conn, input, loading).map_err(|error| {
        if error.is_refusal() && loading == Loading::Direct {
            error.into()
        } else {
            name_statement(slices.file(), StepId::FIRST, error.into())
        }
    })?;
    slice.indexed_values = slices.index_check.hash_sources(conn, input.copies())?;
    copy_bookkeeping(slice)?;
    conn.execute_batch("PRAGMA ignore_check_constraints = OFF").doing(WHAT)?;
    db::commit_private(conn).doing(WHAT)?;
    conn.execute_batch("DETACH live; BEGIN").doing(WHAT).map_err(Into::into)
}

fn load_rows(
    slices: &SliceRunner<'_>,
    conn: &Connection,
    input: SliceInput<'_>,
    loading: Loading,
) -> Result<(), DbError> {
    let (mut range, mut found) = (None, Found::new());
    if let Some((flow, selection, values)) = input.part() {
        fill_values(conn, flow, values).doing(WHAT)?;
        conn.execute_batch(slices.adds_values).doing(WHAT)?;
        if let Selection::Range(_, bounds) = selection {
            range = Some(bounds);
        }
        let is_by_values = matches!(selection, Selection::Values) && !values.is_empty();
        if let Some(indexes) = slices.block_indexes.filter(|_| is_by_values) {
            let sources = &slices.plan.sources;
            found = flow.find_rows(sources, "live", &|search, rows| {
                indexes.find((conn, "live"), sources, search, rows)
            })?;
        }
    }
    let tally = RowTally::register(conn)?;
    for (number, selections) in selections(slices, input, &found) {
        let source = &slices.plan.sources[number];
        if input.part().is_none()
            && loading == Loading::Direct
            && let Some(rows) = transfer_whole(slices, conn, number)?
        {
            slices.loaded.fetch_add(rows, Relaxed);
            continue;
        }
        let table = SliceTable::new(conn, slices.plan, number, loading)?;
        for (rows, cut) in &selections {
            let value = |at: usize| match () {
                () if cut.is_some_and(|columns| columns.contains(&at)) => "NULL".to_owned(),
                () if !slices.loads_all && slices.plan.unused[number].contains(&at) => {
                    filler(source, at)
                }
                () => source.column_sql(at),
            };
            slices.loaded.fetch_add(table.load(conn, rows, &value, range, &tally)?, Relaxed);
        }
        table.finish(conn)?;
    }
    Ok(())
}

/// Loads all rows of source `number` by a [`transfer`], and returns their number; `None` if they need an ordinary `INSERT`.
fn transfer_whole(
    slices: &SliceRunner<'_>,
    conn: &Connection,
    number: SourceId,
) -> Result<Option<u64>, DbError> {
    let (plan, none) = (slices.plan, BTreeSet::new());
    let source = &plan.sources[number];
    let unused = if slices.loads_all { &none } else { &plan.unused[number] };
    if !transfer::is_cheapest(&slices.db, source, unused)? {
        return Ok(None);
    }
    transfer::load(conn, &source.table)
}

/// Some rows of a source, and the columns that are NULL in their place: see [`Flow::cut_columns`].
type CutRows<'i> = (Selected, Option<&'i BTreeSet<usize>>);

/// The rows of each source of `input`, in the order of loading. The first that has a row decides its values.
fn selections<'i>(
    slices: &SliceRunner<'_>,
    input: SliceInput<'i>,
    found: &Found,
) -> BTreeMap<SourceId, Vec<CutRows<'i>>> {
    let (sources, mut all) = (&slices.plan.sources, BTreeMap::<_, Vec<CutRows<'i>>>::new());
    if let Some((flow, selection, _)) = input.part() {
        let mut nodes: Vec<_> = flow.nodes.iter().enumerate().collect();
        nodes.sort_by_key(|(at, _)| flow.cut_columns(*at).is_some());
        for (at, node) in nodes {
            let Some(rows) = flow.rows_given(sources, "live", at, selection, found) else {
                continue;
            };
            let rows = match (node.anchor, selection) {
                _ if node.reach == Reach::Any => {
                    Selected { sql: rows + " LIMIT 1", order: Order::Stored }
                }
                (Anchor::Root, Selection::Range(..)) => {
                    Selected { sql: rows, order: Order::Stored }
                }
                _ => Selected { sql: rows, order: Order::Any },
            };
            let of_source = all.entry(node.source).or_default();
            if of_source.iter().all(|(other, _)| other.sql != rows.sql) {
                of_source.push((rows, flow.cut_columns(at)));
            }
        }
        return all;
    }
    let checked = input.checks(slices.plan).into_iter().flat_map(|check| &check.sources);
    let nodes = input.copies().iter().flat_map(|copy| &copy.flow.nodes);
    for source in nodes.map(|node| node.source).chain(checked.copied()) {
        let sql = format!("live.{} NOT INDEXED WHERE 1", sources[source].table.sql());
        all.insert(source, vec![(Selected { sql, order: Order::WholeTable }, None)]);
    }
    all
}

/// Creates the indexes, views and triggers that the statements need.
fn complete_schema(
    slices: &SliceRunner<'_>,
    slice: &Slice,
    input: SliceInput<'_>,
    uses: &BTreeSet<&Use>,
) -> Result<(), DbError> {
    let (conn, searches) = (&slice.conn, slice.searches);
    for one in definitions(slices, &slice.groups) {
        let name = one.name.to_ascii_lowercase();
        let is_needed = match one.kind.as_str() {
            "view" => uses.contains(&Use::View(name)),
            "trigger" => uses.contains(&Use::Trigger(name)),
            "index" if one.is_unique_index() => db::definition(conn, "index", &name)?.is_none(),
            // An index that needs a function or a collation of the application only makes a search faster.
            "index" if searches && may_be_searched(slices, input, one) => {
                match conn.execute_batch(&one.sql).doing(WHAT) {
                    Ok(()) if db::absent::has_compared() => {
                        conn.execute_batch(&format!("DROP INDEX {}", ident(&one.name)))
                            .doing(WHAT)?;
                    }
                    Err(error) if !error.is_statement_error() => return Err(error),
                    _ => {}
                }
                false
            }
            _ => false,
        };
        if is_needed {
            db::absent::naming_functions(conn, || conn.execute_batch(&one.sql)).doing(WHAT)?;
        }
    }
    if searches && db::has_table(conn, "sqlite_stat1")? {
        conn.execute_batch("ANALYZE sqlite_schema").doing(WHAT)?;
    }
    db::fire_triggers(conn, true)?;
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, true).doing(WHAT).map(drop)
}

/// Whether a slice of `input` may need an index that is not unique. Building the others would take much of its time.
fn may_be_searched(slices: &SliceRunner<'_>, input: SliceInput<'_>, index: &SchemaEntry) -> bool {
    let Plan { operations, numberings, .. } = slices.plan;
    // Checks, kept ids and the reading of single partitions have queries of their own.
    let runs_only_statements = numberings.is_empty()
        && matches!(input, SliceInput::All(_) | SliceInput::Part(_, Selection::Range(..), _));
    let searches_index = |operation: &Operation| match &operation.role {
        Role::Rows(rows) => rows.searched_indexes.contains(&index.name),
        _ => false,
    };
    slices.loads_all
        || !is_on_unused_column(slices, index)
            && (!runs_only_statements || operations.iter().any(searches_index))
}

/// Whether an index begins with a column that no statement can search by.
fn is_on_unused_column(slices: &SliceRunner<'_>, index: &SchemaEntry) -> bool {
    let mut sources = slices.plan.sources.iter().zip(&slices.plan.unused);
    sources.any(|(source, unused)| {
        source.table.name == index.table
            && first_column(source, index).is_some_and(|at| unused.contains(&at))
    })
}

fn fill_values(conn: &Connection, flow: &Flow, values: &RowBuffer) -> rusqlite::Result<()> {
    if values.is_empty() {
        return Ok(());
    }
    let count = flow.partition_key.len();
    conn.execute_batch(&format!(
        "CREATE TABLE {VALUES} ({})",
        list((1..=count).map(|n| format!("v{n}")))
    ))?;
    let mut insert =
        conn.prepare(&format!("INSERT INTO {VALUES} VALUES ({})", parameters(count)))?;
    values
        .iter()
        .try_for_each(|row| bind(&mut insert, 1, row).and_then(|_| insert.raw_execute()).map(drop))
}

/// Copies the counters of `AUTOINCREMENT`, and for a slice that searches, the statistics by which `SQLite` orders its loops.
fn copy_bookkeeping(slice: &Slice) -> Result<(), DbError> {
    let conn = &slice.conn;
    let has = |schema: &str, name: &str| Objects::in_database(conn, schema).named(name).exists();
    let own = format!("IN (SELECT name FROM {})", Objects::of(conn).subquery());
    if has("main", "sqlite_sequence")? && has("live", "sqlite_sequence")? {
        let sql = format!(
            "DELETE FROM main.sqlite_sequence; INSERT INTO main.sqlite_sequence SELECT * FROM live.sqlite_sequence WHERE name {own}"
        );
        conn.execute_batch(&sql).doing(WHAT)?;
    }
    if slice.searches && has("live", "sqlite_stat1")? {
        let sql = format!(
            "ANALYZE main.sqlite_schema; INSERT INTO main.sqlite_stat1 SELECT tbl, idx, stat FROM live.sqlite_stat1 WHERE tbl {own}"
        );
        conn.execute_batch(&sql).doing(WHAT)?;
    }
    Ok(())
}
