//! A Corrosion agent commits a batch after our own transaction has judged it, and the application can write in between.
//! The relay guards the rows that the batch changes. For what it has read of other rows, the agent repeats the queries.

use rusqlite::Connection;

use super::batch::{Batch, Work};
use super::selection::BATCH;
use crate::analyse::constants::with_literal_instant;
use crate::analyse::rehearse::place;
use crate::db::quote::list;
use crate::db::{DbError, Sql, Table};
use crate::migration::script::ParsedSql;
use crate::runner::Runner;
use crate::runner::replicated::{Route, literal, require_if_written};

/// Whether the batches go through an agent that can evaluate their queries. Warns if it cannot.
pub(super) fn are_possible(runner: &Runner<'_, '_>, work: &Work<'_>) -> Result<bool, DbError> {
    let Route::Agent(relay) = &runner.route else { return Ok(false) };
    let Work { purge, sweep, verdicts, copied_sql, .. } = work;
    let children = sweep.tied.iter().filter(|one| !one.links.is_empty());
    let condition = (!sweep.reads.is_empty()).then(|| verdicts.check_sql());
    let queries = children.map(|one| one.rows_sql.clone()).chain(condition);
    for query in queries.chain(copied_sql.clone()) {
        let table = &sweep.selection.table;
        let query = translate(runner.job.conn(), table, &query, &runner.ledger.settings.now)?;
        if let Err(error) = relay.compile(&runner.ledger, &query) {
            runner.job.monitor.warn(&format!(
                "{}: the agent cannot evaluate this condition ({error}), so it is checked just before each batch \
                 is sent, and a write to another row in between does not save a row",
                place(runner.job.migration, &purge.steps[sweep.deleting].statement)
            ));
            return Ok(false);
        }
    }
    Ok(true)
}

impl Batch<'_, '_> {
    /// Has the agent refuse the transaction unless `query` has so many `rows` at this point there too.
    pub fn guard(&self, query: &str, rows: u64) -> Result<(), DbError> {
        let table = &self.work.sweep.selection.table;
        let query = translate(self.conn, table, query, &self.ledger.settings.now)?;
        require_if_written(self.ledger, &format!("(SELECT count(*) FROM ({query})) = {rows}"));
        Ok(())
    }
}

/// `query` for the agent's connection, with literals for the file's instant and for the keys of the batch.
fn translate(conn: &Connection, table: &Table, query: &str, now: &str) -> Result<String, DbError> {
    let (terms, sql) = (table.scan.over('k').terms, format!("SELECT * FROM temp.{BATCH}"));
    let mut rows = conn.all("read the keys of a batch", &sql, [], |row| {
        let values = (0..terms.len()).map(|at| row.get_ref(at).map(literal));
        values.collect::<Result<Vec<_>, _>>().map(list)
    })?;
    // VALUES needs a row, and this one equals no key.
    rows.push(list(terms.iter().map(|_| "NULL".to_owned())));
    let names = list(terms.iter().zip(1..).map(|(term, i)| format!("column{i} AS {}", term.sql)));
    let batch = format!("(SELECT {names} FROM (VALUES ({})))", rows.join("), ("));
    let query = ParsedSql::new(with_literal_instant(query, now));
    let tokens = query.tokens();
    let uses = tokens.all().filter(|at| tokens.is(at + 2, BATCH));
    Ok(tokens.replaced(uses.map(|at| (tokens.bytes(&(at..at + 3)), batch.clone())).collect()))
}
