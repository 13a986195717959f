//! SQL files on tables that cr-sqlite or Corrosion replicates. A statement cannot be derived on each replica: it runs on one
//! node, and writes as the application would, so that its changes travel as change records.

mod relay;

use std::path::Path;

use rusqlite::Connection;

use self::relay::Relay;
use super::analyse::rehearse::Step;
use super::analyse::{Batched, Refusal, Verb};
use super::ledger::Ledger;
use crate::db::cluster::agent_of;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::environment;
use crate::db::quote::ident;
use crate::db::{DbError, Sql};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::session::Committed;
use crate::script::planned::FleetCost;

/// The fields of a change record besides its table, key, column and value: versions, site, sequence and time.
const RECORD_BYTES: u64 = 56;

/// The first replicated table that a statement writes.
pub(crate) fn written<'s>(conn: &Connection, step: &'s Step) -> Result<Option<&'s str>, DbError> {
    let effects = step.effects().into_iter();
    for table in effects.flat_map(|effects| {
        effects.direct.keys().chain(effects.triggers.values().flat_map(|writes| writes.keys()))
    }) {
        if CrTable::exists(conn, table)? {
            return Ok(Some(table));
        }
    }
    Ok(None)
}

/// Refuses a statement that this process cannot have replicated.
pub(crate) fn check(conn: &Connection, step: &Step, options: &RunOptions) -> Result<(), Refusal> {
    if let Some(table) = step.ddl().and_then(|ddl| ddl.changed_table())
        && CrTable::exists(conn, table)?
    {
        return Err(Refusal(format!(
            "table {} is replicated, and changes of the schema are not; make this one on every replica first (in Corrosion's schema \
             files, or between crsql_begin_alter and crsql_commit_alter), and remove it from the file",
            ident(table)
        )));
    }
    match written(conn, step)? {
        Some(table) if options.user_triggers_skipped => Err(Refusal(format!(
            "table {} is replicated, and its change records come from triggers; leave out \
             --user-triggers skip",
            ident(table)
        ))),
        Some(table) => way(conn, options).map(drop).map_err(|Refusal(problem)| {
            Refusal(format!("table {} is replicated: {problem}", ident(table)))
        }),
        None => Ok(()),
    }
}

/// The relay through the Corrosion agent; `None` if cr-sqlite's extension records our writes.
fn way(conn: &Connection, options: &RunOptions) -> Result<Option<Relay>, Refusal> {
    let refused = |problem: &str| Refusal(problem.to_owned());
    if environment(conn)?.corrosion {
        let agent = agent_of(Path::new(conn.path().unwrap_or_default()), options.agent.as_deref())?;
        let missing = "its rows are written through the Corrosion agent, which was not found; start it, or name its configuration with --agent";
        return Ok(Some(Relay::new(agent.ok_or_else(|| refused(missing))?)));
    }
    let missing = "its rows are written through cr-sqlite's extension; name that with --crsqlite PATH, and run the file on one replica only";
    options.crsqlite.as_ref().map(|_| None).ok_or_else(|| refused(missing))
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
        job.conn().value::<i64>(
            "have cr-sqlite record our writes",
            "SELECT crsql_internal_sync_bit(0)",
            [],
        )?;
    }
    Ok(relay.map_or(Route::Extension, Route::Agent))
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
                batched.target.iter().flat_map(|table| &table.key).all(|key| key.name != *name)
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
    let reads_itself = batched.query.sets.iter().any(|name| batched.own_reads.contains(name));
    FleetCost {
        change_records: rows * records,
        wire_bytes_per_replica: rows
            * (value_bytes + records * (RECORD_BYTES + key_bytes + names as u64)),
        could_be_derived: batched.verb == Verb::Update
            && batched.is_repeatable
            && batched.query.calls.is_empty()
            && batched.other_reads.is_empty()
            && !reads_itself,
    }
}
