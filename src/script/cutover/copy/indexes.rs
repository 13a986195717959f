//! Builds the indexes of the copies, and those that the file creates on other tables.

use rusqlite::Connection;

use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::Plan;
use crate::cutover::special::kept_records;
use crate::cutover::state::{self, Stage};
use crate::cutover::tables::CutoverTables;
use crate::db::{self, Doing};
use crate::job::btree::{self, NewIndex, Writers};
use crate::job::error::{Result, RunError};
use crate::runner::Runner;

pub(crate) fn build_indexes(
    runner: &mut Runner<'_, '_>,
    plan: &Plan,
    tables: &CutoverTables<'_>,
) -> Result<()> {
    runner.job.pace.rename_indexes(list_final_names(plan, tables));
    let own = missing(runner.job.conn(), &tables.copy_indexes)?;
    let prebuilt = missing(runner.job.conn(), &tables.prebuilt)?;
    if !own.is_empty() || !prebuilt.is_empty() {
        state::enter(runner, Stage::Loading)?;
        // Sorting would add its memory to the writer's cache, and to what the copy has freed.
        runner.job.conn().execute_batch("PRAGMA shrink_memory").doing("empty the cache")?;
        db::release_free_memory();
        btree::build(runner.job, &own, Writers::Nobody)?;
        btree::build(runner.job, &prebuilt, Writers::Application)?;
    }
    Ok(())
}

/// The name under which each index is built, and the one that it has after the switch.
fn list_final_names(plan: &Plan, tables: &CutoverTables<'_>) -> Vec<(String, String)> {
    let prebuilt = tables.prebuilt.iter().zip(&plan.prebuilt);
    let mut names: Vec<_> =
        prebuilt.map(|(twin, one)| (twin.name.to_string(), one.index.name.clone())).collect();
    for copy_table in &tables.copies {
        let indexes = copy_table.copy.storage().into_iter().flat_map(|storage| &storage.indexes);
        for (twin, index) in copy_table.indexes().into_iter().zip(indexes) {
            names.push((kept_records::built_name(&twin), index.name.clone()));
            names.push((twin.name.into(), index.name.clone()));
        }
    }
    names
}

fn missing(conn: &Connection, indexes: &[NewIndex]) -> Result<Vec<NewIndex>> {
    let mut missing = Vec::new();
    for index in indexes {
        if db::definition(conn, "index", &index.name)?.is_none() {
            missing.push(index.clone());
        }
    }
    Ok(missing)
}

/// Names the file's statement, instead of a temporary index, in an `error` of that index. An error that names a copy
/// is blamed on its first index with an expression.
pub(crate) fn name_failed_index(
    file: PlannedFile<'_>,
    tables: &CutoverTables<'_>,
    error: RunError,
) -> RunError {
    let RunError::Index { index: ours, problem, .. } = &error else { return error };
    let plan = file.plan;
    let prebuilt =
        tables.prebuilt.iter().zip(&plan.prebuilt).filter(|(twin, _)| twin.name == *ours);
    let prebuilt = prebuilt.map(|(_, one)| (&one.index.name, &plan.sources[one.source].table.name));
    let of_copies = tables.copies.iter().flat_map(|copy_table| {
        let indexes = copy_table.copy.storage().into_iter().flat_map(|storage| &storage.indexes);
        let pairs = copy_table.indexes().into_iter().zip(indexes);
        let pairs = pairs.filter(|(twin, index)| {
            twin.name == *ours || copy_table.name == *ours && index.has_expression()
        });
        pairs.map(|(_, index)| (&index.name, &copy_table.copy.name))
    });
    let Some((index, table)) = prebuilt.chain(of_copies).next() else {
        return error;
    };
    let named = RunError::Index {
        index: index.clone(),
        table: table.to_string(),
        problem: problem.clone(),
    };
    match plan.creator_of(index) {
        Some(one) => RunError::Statement { at: file.place(one.step), problem: named.to_string() },
        None => named,
    }
}
