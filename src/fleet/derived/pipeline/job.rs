//! A job for the changes of a TOML file: the shared [`Job`], and what only this engine knows.

use std::collections::HashMap;
use std::ops::{Deref, DerefMut};
use std::path::Path;

use super::check::{Purpose, check, check_agent_has_schema};
use super::order::Order;
use super::verify::again::Touched;
use super::{application, rule, tracking, user_triggers};
use crate::db::DbError;
use crate::db::application::Definition;
use crate::db::application::entries::Written;
use crate::derived::kind::Subject;
use crate::derived::kind::resolve::ResolvedChange;
use crate::job::claim::Claiming;
use crate::job::error::{Result, RunError};
use crate::job::late_values::Writing;
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::state::Phase;
use crate::job::{Job, Start, Unclaimed, restart, session};
use crate::migration::Migration;

/// A job whose changes were checked, and that has no lease yet.
pub struct Planned<'a> {
    pub job: Unclaimed<'a>,
    pub resolved: Vec<ResolvedChange>,
    order: Order,
    /// The phase of a migration that it begins.
    phase: Phase,
    warnings: Vec<String>,
    /// The schema that it leaves, if it writes values or builds indexes.
    final_schema: Option<(Vec<Definition>, Vec<Written>)>,
}

/// A [`Job`] with the changes that it works on.
pub struct DerivedJob<'a> {
    job: Job<'a>,
    /// The changes, resolved before anything was written.
    pub(crate) resolved: Vec<ResolvedChange>,
    /// How they depend on one another.
    pub(crate) order: Order,
    /// Whether the job writes a chain of deltas, which must contain what it derives.
    pub(crate) ships: bool,
    /// By the number of a change: rows that were derived again since they were verified.
    pub(crate) touched: HashMap<i64, Touched>,
    /// By the number of a change: the data version at the last search for recreated rows.
    pub(crate) searched: HashMap<i64, i64>,
}

impl<'a> Planned<'a> {
    /// Opens the database, and checks everything that can be checked without a write.
    pub fn new(
        purpose: Purpose<'_>,
        db: &'a Path,
        migration: &'a Migration,
        options: &'a RunOptions,
    ) -> Result<Self> {
        let job = match purpose {
            Purpose::Tend | Purpose::RollBack => Unclaimed::open_known(db, migration, options),
            Purpose::Derive | Purpose::Apply(_) => {
                Unclaimed::with_connection(session::open(db)?, db, migration, options)
            }
        };
        Self::check(job?, purpose)
    }

    /// Checks the changes of a job that has opened its database.
    pub fn check(mut job: Unclaimed<'a>, purpose: Purpose<'_>) -> Result<Self> {
        let (resolved, order) = check(&mut job.conn, job.db, job.migration, purpose, job.options)?;
        if let Purpose::Derive | Purpose::Apply(_) = purpose {
            check_agent_has_schema(&job.conn, job.migration, &resolved, job.options)?;
        }
        let phase = if let Purpose::Apply(_) = purpose { Phase::Applying } else { Phase::Filling };
        let (warnings, final_schema) = match purpose {
            Purpose::Derive | Purpose::Apply(_) => (
                application::check(&job.conn, job.migration, &resolved, job.options)?,
                Some(application::read_final_schema(&job.conn, &resolved)?),
            ),
            Purpose::Tend | Purpose::RollBack => (Vec::new(), None),
        };
        Ok(Self { job, resolved, order, phase, warnings, final_schema })
    }

    /// Takes the lease, unless its holder is running.
    pub fn begin(self, monitor: &'a dyn Monitor) -> Result<DerivedJob<'a>> {
        let claiming = Claiming::of(self.job.options);
        self.claim(claiming, monitor)
    }

    /// Takes the lease in the given way.
    pub fn claim(self, claiming: Claiming, monitor: &'a dyn Monitor) -> Result<DerivedJob<'a>> {
        let Self { job, resolved, order, phase, warnings, final_schema } = self;
        let start = Start { phase, fires_own_triggers: order.fires_triggers };
        let mut job = job.claim(claiming, start, monitor)?;
        if let Some((schema, written)) = final_schema {
            job.guard_matching(&schema);
            if let Err(error) = job.guard_values((&schema, written), Writing::Derived) {
                return job.end(Err(error.into()));
            }
        }
        if let Err(error) = rule::restore_for(&mut job) {
            return job.end(Err(error));
        }
        for warning in &warnings {
            monitor.warn(warning);
        }
        user_triggers::announce(&resolved, monitor);
        Ok(DerivedJob {
            job,
            resolved,
            order,
            ships: false,
            touched: HashMap::new(),
            searched: HashMap::new(),
        })
    }
}

impl DerivedJob<'_> {
    /// Runs `work`, and again after each change of the schema, as long as `subject` still fits it.
    pub(crate) fn with_schema_retry<T>(
        &mut self,
        subject: &Subject,
        mut work: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        restart::retry(self, |job, is_retry| {
            if is_retry {
                job.reload_schema(subject)?;
            }
            work(job)
        })
    }

    /// Accepts a schema that another connection has changed, if `subject` still fits it. True if rowids may have changed.
    pub(crate) fn reload_schema(&mut self, subject: &Subject) -> Result<bool> {
        let job = &mut self.job;
        job.session.accept_schema()?;
        // Another migration may derive values from ours by now.
        let order = Order::find(job.conn(), job.migration, &self.resolved);
        let needed = order.map_or(true, |order| order.fires_triggers);
        job.session.set_fire_triggers(needed, job.skips_triggers)?;
        let altered = match subject.altered(job.conn()) {
            Err(DbError::Unusable { .. }) => Some(subject.table().sql()),
            altered => altered?,
        };
        if let Some(table) = altered {
            return Err(RunError::altered(job.id(), &table));
        }
        tracking::check(job, subject)?;
        Ok(!subject.table().scan.stable)
    }

    /// Adds to `error` the application's triggers that caused it, or may have.
    pub fn blame_triggers(&self, error: RunError) -> RunError {
        user_triggers::blame(self.conn(), &self.resolved, error)
    }

    /// As [`Job::end`]; an error names the triggers that may have caused it.
    pub fn end<T>(&mut self, result: Result<T>) -> Result<T> {
        let result = result.map_err(|error| self.blame_triggers(error));
        self.job.end(result)
    }
}

impl<'a> Deref for DerivedJob<'a> {
    type Target = Job<'a>;

    fn deref(&self) -> &Job<'a> {
        &self.job
    }
}

impl DerefMut for DerivedJob<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.job
    }
}

impl<'a> AsMut<Job<'a>> for DerivedJob<'a> {
    fn as_mut(&mut self) -> &mut Job<'a> {
        &mut self.job
    }
}
