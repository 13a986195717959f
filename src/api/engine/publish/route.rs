//! Who executes a publication's statements: they must be versions of the replica's own site.

use std::time::Instant;

use rusqlite::Connection;

use crate::db::cluster::{Agent, agent_of};
use crate::db::crdt::crsqlite::publication::{Publication, Recheck};
use crate::db::crdt::environment;
use crate::db::quote::text;
use crate::db::{DbError, Doing, Sql};
use crate::job::error::{Result, RunError};
use crate::job::session::Committed;
use crate::job::state::lease::Fence;
use crate::job::{Job, Unclaimed};

/// The versions of the database when a survey began, as the job's connection counts them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Versions {
    data: i64,
    schema: i64,
}

impl Versions {
    pub fn now(conn: &Connection) -> Result<Self, DbError> {
        Ok(Self { data: conn.setting("data_version")?, schema: conn.setting("schema_version")? })
    }
}

pub(super) enum Route {
    /// The job's connection, which has cr-sqlite's extension.
    Extension,
    /// The Corrosion agent, which sends only the versions that it has committed itself.
    Agent(Agent),
}

impl Route {
    pub fn of(job: &Unclaimed<'_>) -> Result<Self> {
        let id = job.migration.id.as_str();
        if environment(&job.conn)?.corrosion {
            let agent = agent_of(job.db, job.options.agent.as_deref())?;
            return agent.map(Self::Agent).ok_or_else(|| {
                let problem = "its records are written by the Corrosion agent, which was not found";
                RunError::refused(id, problem, "start it, or name its configuration with --agent")
            });
        }
        if job.options.crsqlite.is_none() {
            let problem = "its records are written by cr-sqlite's extension";
            return Err(RunError::refused(id, problem, "name that with --crsqlite PATH"));
        }
        // Each batch has a statement journal, which would otherwise spill into a file.
        job.conn.execute_batch("PRAGMA temp_store = MEMORY").doing("configure the connection")?;
        Ok(Self::Extension)
    }

    /// Waits until the next batch may be written. Returns how many records it may have.
    pub fn wait_for_turn(&self, job: &mut Job<'_>) -> Result<u64> {
        let by_time = job.turn()?;
        let rows = match self {
            Self::Extension => by_time,
            // The time of a request does not tell how long the agent held the lock.
            Self::Agent(_) => job.pace.budget().rows,
        };
        Ok(rows.min(job.pace.tuning().records_per_transaction).max(1))
    }

    /// Publishes a JSON array of `cells` in a transaction of its own, whose value is the number of
    /// records. They were surveyed at these versions.
    pub fn publish(
        &self,
        job: &mut Job<'_>,
        column: &Publication,
        cells: &str,
        surveyed: Versions,
    ) -> Result<Committed<u64>> {
        let agent = match self {
            Self::Agent(agent) => agent,
            Self::Extension => {
                return job.session.transact_again(|conn| {
                    let recheck = match Versions::now(conn)? {
                        now if now == surveyed => Recheck::Needless,
                        now if now.schema == surveyed.schema => Recheck::ClockFirst,
                        _ => Recheck::Rows,
                    };
                    Ok(conn.run(
                        "publish derived values",
                        &column.statement("?1", recheck),
                        [cells],
                    )?)
                });
            }
        };

        let fence = job.session.fence()?;
        if fence == Fence::Replaced {
            return Err(RunError::Replaced);
        }
        let began = Instant::now();
        let value = agent.execute_counting(&[column.statement(&text(cells), Recheck::Rows)])?;
        Ok(Committed {
            value,
            hold: began.elapsed(),
            was_busy: false,
            foreign: true,
            pages: 0,
            stop: fence == Fence::StopRequested,
        })
    }
}
