//! Finds the indexes that would spare a statement a scan for each row. A running statement gives the same advice as `plan`.

use rusqlite::Connection;

use crate::analyse::rehearse::copy_schema;
use crate::analyse::{Batched, Verb};
use crate::connection::Equipment;
use crate::db::explain::PlanLine;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::options::RunOptions;
use crate::runner::Runner;

/// A scan of a smaller table does not explain a slow statement.
const SCANNED_ROWS_MIN: u64 = 2000;

pub(crate) struct AdvisedIndex {
    pub table: String,
    pub create: String,
}

/// Why a running statement is slow, as far as `plan` can tell beforehand.
#[derive(Clone)]
pub(super) struct Advice {
    /// A clause that follows "because".
    pub cause: String,
    pub remedy: String,
}

impl Advice {
    /// That for a statement that runs as `batched`, and `is_whole` if it is evaluated before its first write.
    pub fn find(runner: &Runner<'_, '_>, batched: &Batched, is_whole: bool) -> Option<Self> {
        let conn = runner.job.conn();
        let is_large = |index: &AdvisedIndex| {
            let sql =
                format!("SELECT 1 FROM {} LIMIT 1 OFFSET {SCANNED_ROWS_MIN}", ident(&index.table));
            conn.has("count rows", &sql, []).unwrap_or(false)
        };
        let is_correlated =
            |plan: Vec<PlanLine>| plan.iter().any(|it| it.text.starts_with("CORRELATED"));
        let may_repeat = !batched.other_reads.is_empty()
            && (!is_whole || batched.query_plan(conn).is_ok_and(is_correlated));
        // Advice is not worth a failure.
        let indexes = may_repeat.then(|| advise_indexes(conn, batched, runner.job.options).ok());
        let index = indexes.into_iter().flatten().flatten().find(is_large)?;
        Some(Self {
            cause: format!("it reads all of table {} again and again", ident(&index.table)),
            remedy: format!("it is faster with {}", index.create),
        })
    }
}

impl std::fmt::Display for Advice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; {}", self.cause, self.remedy)
    }
}

/// The indexes on one column that turn a scan, which is repeated for each row, into a search.
pub(crate) fn advise_indexes(
    conn: &Connection,
    batched: &Batched,
    options: &RunOptions,
) -> Result<Vec<AdvisedIndex>, DbError> {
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
        if let Some(fewer) = with.filter(|with| {
            *with < left && (driver.name.as_str() != *table || batched.verb != Verb::Delete)
        }) {
            left = fewer;
            advised.push(AdvisedIndex { table: table.clone(), create });
        } else {
            trial.execute_batch("ROLLBACK TO trial").doing("try an index")?;
        }
    }
    Ok(advised)
}
