//! Indexes and constraints on `PostgreSQL` and `CockroachDB`, for services that migrate at startup. Any
//! number of callers may run at once: one builds, all get the same verdict, and none reports success
//! before the object is valid and matches the migration file.
//!
//! `changes` reads a TOML or SQL file. `job` repeats "look, then act" for one change. `server` does the
//! looking and acting, with `index` and `constraint` for the kind of change, and `postgres` and
//! `cockroach` for the kind of server. `seen` decides what an observation means, and `locks` when writers
//! may be locked out. `target`, `tls` and `link` connect as `libpq` does.
//!
//! # What success means
//! The server's catalog says that the object is valid, and that its definition equals what the server
//! itself makes of the file's text. An existing name is never enough: `IF NOT EXISTS` also accepts an
//! INVALID index, another definition, and a build that is still running and may be rolled back.
//! That holds for all objects of the file in one snapshot, which is the last thing that a call reads.

mod call;
mod changes;
pub mod cockroach;
mod constraint;
mod earlier;
mod family;
mod fault;
mod index;
mod job;
mod link;
mod locks;
mod pooler;
mod postgres;
pub(crate) mod report;
mod seen;
mod server;
mod session;
mod sql_file;
mod step;
mod table;
mod target;
mod tls;
mod tokens;
#[doc(hidden)]
pub mod verdict;
mod wanted;

use job::Job;
use server::Server;
use table::Dialect;

use crate::job::panics::caught_or;

#[doc(hidden)]
pub use earlier::{
    Difference, EnsureError, EnsureOptions, IndexReport, IndexStatus, Report, State, Survey,
    ensure, survey,
};
pub use fault::Fault;
pub use link::Link;
pub use report::How;
pub use session::Session;
pub use target::Target;

pub(crate) use call::{Call, Limits};
pub(crate) use changes::Changes;
pub(crate) use fault::Nature;

/// How often a call goes through its file, while others change what it has verified.
const PASSES_MAX: usize = 20;

/// Makes every index and constraint of a file exist, valid and as the file says. Works in the order
/// of the file, and stops at the first failure.
pub(crate) fn apply(
    changes: &Changes,
    target: &Target,
    call: &Call<'_>,
) -> Result<report::Report, Fault> {
    let work = |jobs: &mut [Job<'_>]| {
        if changes.is_sql() {
            // The first job does this anyway, before it changes anything.
            jobs.iter_mut().skip(1).try_for_each(Job::try_definition)?;
        }
        verify_all(jobs)
    };
    caught_or(|| with_jobs(changes, target, call, &work), Fault::panicked)
}

/// Reports the state of every index and constraint of a file, and changes none.
pub(crate) fn inspect(
    changes: &Changes,
    target: &Target,
    call: &Call<'_>,
) -> Result<report::Report, Fault> {
    let work = |jobs: &mut [Job<'_>]| jobs.iter_mut().try_for_each(Job::observe);
    caught_or(|| with_jobs(changes, target, call, &work), Fault::panicked)
}

fn with_jobs(
    changes: &Changes,
    target: &Target,
    call: &Call<'_>,
    work: &dyn Fn(&mut [Job<'_>]) -> Result<(), Fault>,
) -> Result<report::Report, Fault> {
    let (link, server) = call.reach(changes.id(), target)?;
    let is_cockroach = server.starts_with("CockroachDB");
    let dialect = if is_cockroach { Dialect::Cockroach } else { Dialect::Postgres };
    changes.check(&link, dialect, call)?;
    let job = |wanted| Job::new(wanted, call, Server::new(&link, wanted, dialect));
    let mut jobs: Vec<_> = changes.all().iter().map(job).collect();
    work(&mut jobs)?;
    let items = jobs.into_iter().map(Job::report).collect();
    Ok(report::Report { url: target.to_string(), server, items })
}

/// Runs the jobs until all their objects are valid at one moment. A build may take hours, in which
/// others may drop or replace what was verified before it.
fn verify_all(jobs: &mut [Job<'_>]) -> Result<(), Fault> {
    for _ in 0..PASSES_MAX {
        let (mut is_current, mut witnesses) = (true, Vec::new());
        for n in 0..jobs.len() {
            if n > 0 {
                jobs[n - 1].rest();
            }
            let was_immediate = jobs[n].run()?;
            is_current &= was_immediate || n == 0;
            witnesses.extend(jobs[n].witness());
        }
        let Some(last) = jobs.last_mut() else { return Ok(()) };
        if is_current && last.confirm(&witnesses) {
            return Ok(());
        }
        last.rest();
    }
    let problem = "the file is not verified: its indexes or constraints changed each time that they \
                   were read; the same command continues";
    Err(Fault::new(Nature::Stopped, problem))
}

/// A random number, for jitter and for names that must differ.
fn random() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0_u8)
}
