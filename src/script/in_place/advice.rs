//! Finds the indexes that would spare a statement a scan for each row.

use rusqlite::Connection;

use crate::analyse::rehearse::copy_schema;
use crate::analyse::{Batched, Verb};
use crate::connection::Equipment;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing};
use crate::job::options::RunOptions;

/// The indexes on one column that turn a scan, which is repeated for each row, into a search.
pub(super) fn advise_indexes(
    conn: &Connection,
    batched: &Batched,
    options: &RunOptions,
) -> Result<Vec<String>, DbError> {
    let Some(driver) = batched.driver() else { return Ok(Vec::new()) };
    let scans = |batched: &Batched, conn: &Connection| {
        let is_scan = |step: &str| {
            step.starts_with("SCAN") && !step.contains("VIRTUAL TABLE")
                || step.contains("AUTOMATIC")
        };
        batched
            .query_plan(conn)
            .map(|steps| steps.iter().filter(|step| is_scan(&step.text)).count())
    };
    let mut left = scans(batched, conn)?;
    let mut advised = Vec::new();
    if left == 0 {
        return Ok(advised);
    }
    // The sample may read a table in place, where nothing can be indexed.
    let equipment = Equipment { functions: options.functions.clone(), ..Default::default() };
    let trial = copy_schema(conn, &equipment)?;
    let attached = Objects::in_database(conn, "_dotfill_source").kinds(&["table", "index"]);
    for sql in attached.definitions().unwrap_or_default() {
        let _ = db::absent::imitate(&trial, &sql);
    }
    for (table, column) in batched
        .other_reads
        .iter()
        .flat_map(|(table, columns)| columns.iter().map(move |column| (table, column)))
    {
        let create = format!(
            "CREATE INDEX {} ON {}({})",
            ident(&format!("{table}_{column}")),
            ident(table),
            ident(column)
        );
        trial.execute_batch("SAVEPOINT trial").doing("try an index")?;
        let with = trial.execute_batch(&create).ok().and_then(|()| scans(batched, &trial).ok());
        if let Some(fewer) = with
            .filter(|with| *with < left && (driver.name != *table || batched.verb != Verb::Delete))
        {
            left = fewer;
            advised.push(create);
        } else {
            trial.execute_batch("ROLLBACK TO trial").doing("try an index")?;
        }
    }
    Ok(advised)
}
