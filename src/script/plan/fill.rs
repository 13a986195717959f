//! Predicts whether an `UPDATE` in place will [edit pages](crate::in_place::edits), and times that.

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::sample::Sample;
use super::timing::Stopwatch;
use crate::analyse::Batched;
use crate::analyse::rehearse::Step;
use crate::connection::enforce_foreign_keys;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql};
use crate::in_place::edits::collect_edits;
use crate::in_place::feed::Feed;
use crate::in_place::method::Method;
use crate::in_place::proposal::Proposals;
use crate::job::report::FillMethod;
use crate::job::thresholds::thresholds;
use crate::locked::estimate::ratio;
use crate::pages::{self, Obstacle, Tree, find_obstacle_to_update};
use crate::text::name::SqlName;

const WHAT: &str = "find out whether pages can be edited";

/// What is known of an `UPDATE` in place before its rows are.
pub(super) struct Fill(Option<Obstacle>);

impl Fill {
    /// Judges `step` by its `method`, the `live` database and the schema of the sample, without the `postponed` indexes.
    /// `None` for other statements.
    pub fn judge(
        live: &Connection,
        (sample, postponed): (&Sample, &[SqlName]),
        (step, method): (&Step, &Method),
    ) -> Result<Option<Self>, DbError> {
        let is_tried = step.online_alter.is_none() && !sample.lacks_a_change;
        let (Some(batched), Method::Edits(obstacle), true) = (step.batched(), method, is_tried)
        else {
            return Ok(None);
        };
        Ok(Some(Self(if obstacle.is_some() {
            obstacle.clone()
        } else if let Some(obstacle) =
            find_obstacle_in_schema(&sample.conn, (step, batched), postponed)?
        {
            Some(obstacle)
        } else {
            pages::obstacle(live)?.map(Obstacle::Other)
        })))
    }

    /// The method for a table with a `total` of so many rows: small tables and very large rows rule out page edits. If there
    /// are edits, also the seconds that those of the `proposals` take. Only a run finds out whether its rows are near
    /// enough to each other.
    pub fn try_on(
        &self,
        sample: &Sample,
        batched: &Batched,
        proposals: &Proposals,
        total: u64,
    ) -> Result<(FillMethod, Option<f64>), DbError> {
        let Some(table) = batched.target.as_ref().filter(|_| total > thresholds().paged_rows)
        else {
            return Ok((FillMethod::default(), None));
        };
        let sql = "SELECT payload FROM dbstat WHERE name = ?1 AND aggregate = 1";
        let bytes = sample.conn.first(WHAT, sql, [&table.name], |row| row.get(0))?.unwrap_or(0);
        let overflows = ratio(bytes, table.count_rows(&sample.conn)?) > sample.page_bytes;
        if let Some(obstacle) = self.0.as_ref().or(overflows.then_some(&Obstacle::LargeRows)) {
            return Ok((FillMethod::of(Some(obstacle)), None));
        }
        // If the trial fails, the time of statements is an upper bound.
        Ok((FillMethod::of(None), time_edits(sample, batched, proposals).ok().flatten()))
    }
}

/// Does what a reader does after evaluating a range: drafts and audits its leaves, and makes its block of the undo log.
fn time_edits(
    sample: &Sample,
    batched: &Batched,
    proposals: &Proposals,
) -> Result<Option<f64>, DbError> {
    let (Some(table), Some(Feed::Update(feed))) = (&batched.target, Feed::of(batched)) else {
        return Ok(None);
    };
    let Some(tree) = Tree::for_trial(&sample.conn, &table.name, &batched.query.sets)? else {
        return Ok(None);
    };
    let began = Stopwatch::start();
    let is_drafted = collect_edits(&tree, proposals).try_drafting(&sample.conn)?;
    feed.block(Some(&sample.conn), proposals, 0..proposals.rows.len(), true)?;
    Ok(is_drafted.then(|| began.seconds()))
}

/// Asks with the settings of the job's writer, and then restores those of the sample.
fn find_obstacle_in_schema(
    conn: &Connection,
    (step, batched): (&Step, &Batched),
    postponed: &[SqlName],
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
