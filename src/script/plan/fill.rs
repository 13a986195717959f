//! Predicts whether an `UPDATE` in place will [edit pages](crate::in_place::edits).

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::sample::Sample;
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::connection::enforce_foreign_keys;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql};
use crate::in_place::edits::find_obstacle;
use crate::job::options::RunOptions;
use crate::job::report::FillMethod;
use crate::job::thresholds::thresholds;
use crate::locked::estimate::ratio;
use crate::pages::{self, Obstacle, find_obstacle_to_update};
use crate::runner::replicated;

const WHAT: &str = "find out whether pages can be edited";

/// The method that the size of the table allows, which has a `total` of so many rows, and the size of those. Only a run
/// finds out whether the changed rows are near enough to each other.
pub(super) fn judge_rows(
    sample: &Sample,
    batched: &Batched,
    total: u64,
) -> Result<FillMethod, DbError> {
    let is_large = batched.verb == Verb::Update && total > thresholds().paged_rows;
    let Some(table) = batched.target.as_ref().filter(|_| is_large) else {
        return Ok(FillMethod::default());
    };
    let sql = "SELECT payload FROM dbstat WHERE name = ?1 AND aggregate = 1";
    let bytes = sample.conn.first(WHAT, sql, [&table.name], |row| row.get(0))?.unwrap_or(0);
    let overflows = ratio(bytes, table.count_rows(&sample.conn)?) > sample.page_bytes;
    Ok(FillMethod::of(overflows.then_some(&Obstacle::LargeRows)))
}

/// Corrects the result of [`judge_rows`] by the options, the `live` database and the schema of the sample, without the
/// `postponed` indexes.
pub(super) fn judge_schema(
    live: &Connection,
    (sample, postponed): (&Sample, &[String]),
    (step, options): (&Step, &RunOptions),
    method: &mut FillMethod,
) -> Result<(), DbError> {
    let Some(batched) = step.batched().filter(|_| method.method.is_some()) else { return Ok(()) };
    let obstacle = if options.sql.no_pages {
        Some(Obstacle::Flag)
    } else if let Some(obstacle) =
        find_obstacle(batched, replicated::written(live, step)?.is_some())
    {
        Some(obstacle)
    } else if let Some(obstacle) =
        find_obstacle_in_schema(&sample.conn, (step, batched), postponed)?
    {
        Some(obstacle)
    } else {
        pages::obstacle(live)?.map(Obstacle::Other)
    };
    if obstacle.is_some() {
        *method = FillMethod::of(obstacle.as_ref());
    }
    Ok(())
}

/// Asks with the settings of the job's writer, and then restores those of the sample.
fn find_obstacle_in_schema(
    conn: &Connection,
    (step, batched): (&Step, &Batched),
    postponed: &[String],
) -> Result<Option<Obstacle>, DbError> {
    let Some(table) = &batched.target else { return Ok(None) };
    let mut dropped = Vec::new();
    for name in postponed {
        dropped.extend(Objects::indexes(conn).named(name).definitions()?);
        conn.execute_batch(&format!("DROP INDEX IF EXISTS main.{}", ident(name))).doing(WHAT)?;
    }
    let triggers = DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER;
    let (fires, enforces) = (conn.db_config(triggers).doing(WHAT)?, conn.setting("foreign_keys")?);
    conn.set_db_config(triggers, false).doing(WHAT)?;
    enforce_foreign_keys(conn, step.statement.foreign_keys)?;
    let obstacle = find_obstacle_to_update(conn, table, &batched.query.sets);
    enforce_foreign_keys(conn, enforces)?;
    conn.set_db_config(triggers, fires).doing(WHAT)?;
    dropped.iter().try_for_each(|sql| conn.execute_batch(sql)).doing(WHAT)?;
    obstacle
}
