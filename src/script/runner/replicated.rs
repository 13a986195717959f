//! SQL files on tables that cr-sqlite or Corrosion replicates.
//!
//! | statements | where they run |
//! |---|---|
//! | changes of the schema ([`alter`]) | on each replica |
//! | fills from the own row ([`mod@derive`]) | on each replica, without change records |
//! | other writes ([`Route`]) | on one replica ([`consent`], [`once`]), as the application would make them |

mod alter;
mod check;
mod consent;
mod corrosion;
mod derive;
mod late_lists;
mod once;
mod open_sets;
mod relay;
mod second_run;
mod share;
mod sources;
mod surveys;
mod tables;
mod trial;

use std::path::Path;

use rusqlite::Connection;

pub(crate) use self::alter::Unit;
pub use self::alter::stays_open;
pub(crate) use self::alter::{
    Stamping, begins_unit, drop_redirects, follow_columns, removal, time_to_visit, undo_schema,
    warn_of_stale_connections,
};
pub(crate) use self::check::check;
pub(crate) use self::corrosion::record_index_builds;
pub use self::derive::{check_copies_nothing, derive, is_derived_by_default};
pub use self::once::release_forgotten;
pub(crate) use self::once::{claim, is_claimed_and_safe_to_repeat, release};
use self::relay::Relay;
pub(crate) use self::relay::literal;
pub(crate) use self::relay::require_if_written;
pub use self::share::local_share;
pub(crate) use self::sources::{list_surveyed, release_target};
pub(crate) use self::surveys::Surveys;
pub(crate) use self::tables::ReplicatedTables;
pub(crate) use self::trial::{clock_definitions, has_extension};
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Refusal, Verb};
use crate::db::cluster::agent_of;
use crate::db::crdt::crsqlite::{CrTable, misfit};
use crate::db::crdt::environment;
use crate::db::{DbError, Sql};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::report::planned::FleetCost;
use crate::job::session::Committed;
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::statement::ledger::Ledger;

/// The fields of a change record besides its table, key, column and value: versions, site, sequence and time.
pub(crate) const RECORD_BYTES: u64 = 56;

/// The first replicated table that a statement writes.
pub(crate) fn written<'s>(conn: &Connection, step: &'s Step) -> Result<Option<&'s str>, DbError> {
    for table in step.written_tables() {
        if CrTable::exists(conn, table)? {
            return Ok(Some(table));
        }
    }
    Ok(None)
}

/// Refuses a file that removes what a derived column or a set still needs.
pub(crate) fn check_sources(
    conn: &Connection,
    result: &Connection,
    migration: &Migration,
    (steps, carried): (&mut [Step], &[i64]),
    options: &RunOptions,
    surveys: &mut Surveys,
) -> Result<()> {
    open_sets::check((conn, result), migration, steps, options.sql.drop_anyway)?;
    if !options.sql.drop_anyway {
        late_lists::check((conn, result), migration, steps)?;
    }
    sources::check(conn, result, migration, (steps, carried), options, surveys)
}

/// The same for one statement: why it cannot run yet, with the steps that remain.
pub(crate) fn why_needed(
    conn: &Connection,
    ddl: &Ddl,
    drop_anyway: bool,
) -> Result<Option<String>, DbError> {
    match open_sets::why_needed(conn, ddl, drop_anyway)? {
        None if !drop_anyway && let Some(why) = late_lists::why_needed(conn, ddl)? => Ok(Some(why)),
        None => sources::why_needed(conn, ddl, drop_anyway),
        why => Ok(why),
    }
}

/// The relay through the Corrosion agent; `None` if cr-sqlite's extension records our writes.
fn way(conn: &Connection, options: &RunOptions) -> Result<Option<Relay>, Refusal> {
    let refused = |problem: &str| Refusal(problem.to_owned());
    let environment = environment(conn)?;
    if let Some(problem) = misfit(conn, &environment)? {
        return Err(check::unknown_layout(&problem));
    }
    if environment.corrosion {
        let agent = agent_of(Path::new(conn.path().unwrap_or_default()), options.agent.as_deref())?;
        let missing = "its rows are written through the Corrosion agent, which was not found; start it, or name its configuration with --agent";
        return Ok(Some(Relay::new(agent.ok_or_else(|| refused(missing))?)));
    }
    let missing = "its rows are written through cr-sqlite's extension; name that with --crsqlite PATH, and run the file on one replica only";
    trial::has_extension(options)?.then_some(None).ok_or_else(|| refused(missing))
}

/// How rows are written.
#[derive(Debug)]
pub(crate) enum Route {
    /// They are not replicated.
    Local,
    /// On our connection, where cr-sqlite's extension records them.
    Extension,
    /// By the Corrosion agent.
    Agent(Relay),
}

impl Route {
    /// Runs `body`, which writes rows and changes no schema, in one transaction. `None` if the application has overtaken it:
    /// nothing is written then, and the caller tries again.
    pub fn transact<T>(
        &mut self,
        job: &mut Job<'_>,
        ledger: &Ledger,
        body: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<Option<Committed<T>>> {
        let id = job.id();
        match self {
            Self::Local | Self::Extension => job.session.transact(body).map(Some),
            Self::Agent(relay) => relay.transact(&mut job.session, (id, ledger), body),
        }
    }

    /// The most rows of one transaction, if each makes `records` change records.
    pub fn rows_max(&self, job: &Job<'_>, records: u64) -> u64 {
        if matches!(self, Self::Local) {
            u64::MAX
        } else {
            (job.pace.tuning().records_per_transaction / records.max(1)).max(1)
        }
    }
}

/// Has the writes of a job replicated.
pub(crate) fn prepare(job: &Job<'_>) -> Result<Route> {
    let relay = way(job.conn(), job.options).map_err(|Refusal(problem)| {
        RunError::refused(job.id(), "it writes a replicated table", problem)
    })?;
    if relay.is_none() {
        record_own_writes(job.conn())?;
    }
    Ok(relay.map_or(Route::Extension, Route::Agent))
}

/// Turns on cr-sqlite's triggers on a connection that has the extension.
pub(crate) fn record_own_writes(conn: &Connection) -> Result<(), DbError> {
    let sql = "SELECT crsql_internal_sync_bit(0)";
    conn.value::<i64>("have cr-sqlite record our writes", sql, []).map(drop)
}

/// Runs `write` as a merge would run: cr-sqlite makes no change record, but the triggers of derived
/// values notice it. The connection records its own writes before and afterwards.
pub(crate) fn without_records<T>(
    conn: &Connection,
    write: impl FnOnce() -> Result<T, DbError>,
) -> Result<T, DbError> {
    conn.value::<i64>("pause cr-sqlite's triggers", "SELECT crsql_internal_sync_bit(1)", [])?;
    let written = write();
    record_own_writes(conn).and(written)
}

/// The change records of one row that a statement writes, at most.
pub(crate) fn records_per_row(batched: &Batched) -> u64 {
    let cells = batched
        .target
        .as_ref()
        .map_or(0, |table| table.columns.len().saturating_sub(table.key.len()));
    match batched.verb {
        Verb::Update
            if batched.query.sets.iter().all(|name| {
                batched
                    .target
                    .iter()
                    .flat_map(|table| &table.key)
                    .all(|key| key.name.as_str() != *name)
            }) =>
        {
            batched.query.sets.len() as u64
        }
        Verb::Update => cells as u64 + 2,
        Verb::Insert => cells.max(1) as u64,
        Verb::Delete => 1,
    }
}

/// The cost of writing `rows` rows whose keys and new values have `row_bytes` each.
pub(crate) fn cost(
    batched: &Batched,
    rows: u64,
    (key_bytes, value_bytes): (u64, u64),
) -> FleetCost {
    let records = records_per_row(batched);
    let names = batched.clauses.table.len() + batched.query.sets.first().map_or(8, String::len);
    literal!(FleetCost {
        change_records: rows * records,
        wire_bytes_per_replica: rows
            * (value_bytes + records * (RECORD_BYTES + key_bytes + names as u64)),
        could_be_derived: derive::has_derivable_values(batched),
    })
}

/// Why a derived column still needs `column`, as its source or its target.
pub fn why_column_is_needed(
    conn: &Connection,
    table: &str,
    column: &str,
) -> Result<Option<String>, DbError> {
    let drop = Ddl::DropColumn { table: table.into(), column: column.into() };
    sources::why_needed(conn, &drop, false)
}
