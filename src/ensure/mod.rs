//! Indexes and constraints on `PostgreSQL` and `CockroachDB`, for services that migrate at startup. Any
//! number of callers may run at once: one builds, all get the same verdict, and none reports success
//! before the object is valid and matches the migration file.
//!
//! `job` repeats "look, then act" for one change. `server` does the looking and acting, with `index` and
//! `constraint` for the kind of change, and `postgres` and `cockroach` for the kind of server. `seen`
//! decides what an observation means. `target`, `tls` and `link` connect as `libpq` does.
//!
//! # What success means
//! The server's catalog says that the object is valid, and that its definition equals what the server
//! itself makes of the file's text. An existing name is never enough: `IF NOT EXISTS` also accepts an
//! INVALID index, another definition, and a build that is still running and may be rolled back.

mod call;
pub mod cockroach;
mod constraint;
mod earlier;
mod fault;
mod index;
mod job;
mod link;
mod pooler;
mod postgres;
pub(crate) mod report;
mod seen;
mod server;
mod session;
mod step;
mod table;
mod target;
mod tls;
mod tokens;
mod tree;
#[doc(hidden)]
pub mod verdict;
mod wanted;

use job::Job;
use server::Server;
use table::Dialect;
use wanted::Wanted;

use crate::job::panics::caught_or;
use crate::migration::Migration;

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
pub(crate) use fault::Nature;

/// Makes every index and constraint of a migration exist, valid and as the file says. Works in the order
/// of the file, and stops at the first failure.
pub(crate) fn apply(
    migration: &Migration,
    target: &Target,
    call: &Call<'_>,
) -> Result<report::Report, Fault> {
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method alone is tied to one lifetime"
    )]
    caught_or(|| for_each_change(migration, target, call, |job| job.run()), Fault::panicked)
}

/// Reports the state of every index and constraint of a migration, and changes none.
pub(crate) fn inspect(
    migration: &Migration,
    target: &Target,
    call: &Call<'_>,
) -> Result<report::Report, Fault> {
    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the method alone is tied to one lifetime"
    )]
    caught_or(|| for_each_change(migration, target, call, |job| job.status()), Fault::panicked)
}

fn for_each_change(
    migration: &Migration,
    target: &Target,
    call: &Call<'_>,
    work: impl Fn(Job<'_>) -> Result<report::Item, Fault>,
) -> Result<report::Report, Fault> {
    let changes = Wanted::all(migration)?;
    let (link, server) = call.reach(migration.id.as_str(), target)?;
    let is_cockroach = server.starts_with("CockroachDB");
    let dialect = if is_cockroach { Dialect::Cockroach } else { Dialect::Postgres };
    let about = |n: usize, fault: Fault| {
        fault.about(&migration.at(n, "name"), changes[n].noun(), changes[n].name())
    };
    for (n, wanted) in changes.iter().enumerate() {
        wanted.check(dialect).map_err(|fault| about(n, fault))?;
    }
    let items = changes.iter().enumerate().map(|(n, wanted)| {
        let job = Job::new(*wanted, call, Server::new(&link, *wanted, dialect));
        work(job).map_err(|fault| about(n, fault))
    });
    Ok(report::Report { url: target.to_string(), server, items: items.collect::<Result<_, _>>()? })
}

/// A random number, for jitter and for names that must differ.
fn random() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0_u8)
}
