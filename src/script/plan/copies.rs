//! Corrects the estimate of the time and the bytes written where tables are copied: in a cut-over, and in a rebuild.

use super::sample::Sample;
use super::timing::{Stopwatch, sorting_factor};
use super::written::{built_indexes, by_copy, by_search_copy, seconds_in_order};
use crate::analyse::rehearse::Step;
use crate::cutover::Survey;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Table};
use crate::job::report::planned::{IndexWays, StatementPlan};
use crate::locked::estimate::ratio;
use crate::migration::script::Ddl;
use crate::text::name::SqlName;

/// How many times as long as `SQLite` in memory a cut-over takes to copy rows, and to build their indexes. It also
/// verifies both, and writes them to the disk.
const ROWS_FACTOR: f64 = 10.0;
const INDEXES_FACTOR: f64 = 5.5;
/// How often a copy in parts goes through each row, on all threads: it loads it, runs the file, packs it, and verifies it.
const PASSES_IN_PARTS: f64 = 4.0;
/// The same as [`ROWS_FACTOR`] for rows that are only checked.
const CHECK_FACTOR: f64 = 1.0;
/// The most source rows that are charged for each row of a copy.
const LOADED_MAX: f64 = 20.0;
/// The least of so many measurements counts: each takes about a millisecond, and any other process can lengthen it.
const MEASUREMENTS: u32 = 3;

/// Gives the statement that fills a copy the time and the bytes of that copy. The others that write it get no bytes, and
/// only their seconds of `computing`. `sample` is as the file leaves it. Without the `survey` of a cut-over, only its rebuilds copy.
///
/// Returns the seconds of each statement, with its proof, if so many `threads` compute the copies in parts instead.
pub(super) fn charge_copies(
    sample: &Sample,
    (steps, computing, threads): (&[Step], &[f64], usize),
    planned: &mut [StatementPlan],
    survey: Option<&Survey>,
) -> Result<Vec<f64>, DbError> {
    let inherited = &survey.map_or_default(|survey| survey.plan.inherited_indexes());
    // The present name of each copy, and the number of the first step that writes it.
    let mut copies: Vec<(SqlName, usize)> = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        let renames = matches!(step.ddl(), Some(Ddl::RenameTable { .. }));
        if !survey.map_or(step.rebuild.is_some(), |survey| renames || survey.computes(at)) {
            continue;
        }
        let is_copied =
            |copies: &[(SqlName, usize)], table: &str| copies.iter().any(|(name, _)| name == table);
        let mut written: Vec<SqlName> = Vec::new();
        match (step.batched(), step.ddl()) {
            // A full-text table is charged below.
            (Some(batched), _) if batched.target.is_some() => {
                written.extend(batched.writes().map(|(table, _)| table.as_str().into()));
            }
            (_, Some(Ddl::DropColumn { table, .. })) => written.push(table.clone()),
            (_, Some(Ddl::RenameTable { from, to })) => {
                let renamed = copies.iter_mut().filter(|(name, _)| name == from);
                renamed.for_each(|(name, _)| name.clone_from(to));
            }
            _ => written.extend(step.indexed_table().filter(|table| is_copied(&copies, table))),
        }
        // SQLite rewrites each record to drop a column, and the trial has measured that on one thread.
        let computing = match step.ddl() {
            Some(Ddl::DropColumn { .. }) => planned[at].seconds / ratio(threads as u64, 1),
            _ => computing[at],
        };
        for table in written {
            (planned[at].bytes_written, planned[at].bytes_written_beside_writers) = (0, 0);
            // The verification computes the rows again.
            planned[at].seconds = 2.0 * computing;
            if !is_copied(&copies, &table) {
                copies.push((table, at));
            }
        }
    }
    for (name, at, roots) in survey.into_iter().flat_map(Survey::copied) {
        if db::relation(&sample.conn, name)?.is_some_and(|[kind, ..]| kind == "virtual") {
            let scale = roots.iter().map(|root| sample.scale(root)).fold(1.0, f64::max);
            let bytes = by_search_copy(sample, name, scale)?;
            (planned[at].bytes_written, planned[at].bytes_written_beside_writers) =
                (bytes, bytes + bytes / 4);
        } else if copies.iter().all(|(other, _)| other != name) {
            copies.push((name.clone(), at));
        }
    }
    let stores_rows = survey.is_none_or(|survey| !survey.plan.keeps_records());
    let factor = if stores_rows { ROWS_FACTOR } else { CHECK_FACTOR };
    let mut in_parts: Vec<f64> = planned.iter().map(|one| one.seconds).collect();
    for (table, at) in copies {
        let bytes = by_copy(sample, &table, inherited, stores_rows)?;
        planned[at].bytes_written += bytes;
        let trial = try_copy(sample, (&table, inherited), planned[at].rows_total)?;
        planned[at].seconds += factor * trial.rows + INDEXES_FACTOR * trial.indexes;
        in_parts[at] += PASSES_IN_PARTS * trial.rows / ratio(threads as u64, 1)
            + IndexWays::ONLINE_SLOWDOWN * trial.indexes * sorting_factor(sample, &table)
            + seconds_in_order(bytes);
        // Each of the small batches also writes some pages of dotfill's own tables.
        planned[at].bytes_written_beside_writers += bytes + bytes / 4;
    }
    Ok(in_parts)
}

/// The seconds in which `SQLite` would copy the rows of a real table in memory, and build its indexes.
#[derive(Default)]
struct CopyTrial {
    rows: f64,
    indexes: f64,
}

/// Copies the sample of a table. Slices load all `source_rows`, also those that they leave out.
fn try_copy(
    sample: &Sample,
    (name, inherited): (&str, &[&str]),
    source_rows: u64,
) -> Result<CopyTrial, DbError> {
    let (conn, what) = (&sample.conn, "copy the sample");
    let Ok(table) = Table::read_to_index(conn, name) else { return Ok(CopyTrial::default()) };
    let loaded = ratio(source_rows, table.count_rows(conn)?).max(sample.scale(name));
    let measure = |sql: String| {
        let mut least = f64::MAX;
        for _ in 0..if sample.is_whole { 1 } else { MEASUREMENTS } {
            conn.execute_batch("SAVEPOINT measure").doing(what)?;
            let began = Stopwatch::start();
            // A table that needs a function or a collation of the application is measured as far as it gets.
            let _ = conn.execute_batch(&sql);
            least = least.min(began.seconds());
            if !conn.is_autocommit() {
                conn.execute_batch("ROLLBACK TO measure; RELEASE measure").doing(what)?;
            }
        }
        Ok::<_, DbError>(least)
    };
    let built = built_indexes(conn, &table, inherited)?;
    let reindex: Vec<String> =
        built.iter().map(|name| format!("REINDEX main.{};", ident(name))).collect();
    let table = ident(name);
    let rows = measure(format!("CREATE TABLE _dotfill_measured AS SELECT * FROM {table}"))?;
    let indexes = measure(reindex.concat())?;
    // Of very few rows, the time is that of the statement itself.
    let loaded = loaded.min(LOADED_MAX * sample.scale(name));
    Ok(CopyTrial { rows: loaded * rows, indexes: sample.scale(name) * indexes })
}
