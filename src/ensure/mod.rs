//! Indexes on `PostgreSQL` and `CockroachDB`, for services that migrate when they start: any number
//! of callers at once, one of them builds, all of them get the same verdict, and none says done
//! before the index is valid and is the one that the file asks for.
//!
//! `ensure` works until every index of a migration is verified, or only looks. What an index is,
//! is decided in `seen`, from what `server` saw.
//!
//! # What done means
//! The server's catalog says, at one moment, that the index is valid, ready and not being dropped,
//! and that its definition is what the server itself makes of what the file says. That a name
//! exists is never enough: `CREATE INDEX IF NOT EXISTS` says yes to an index that was left INVALID,
//! that is another one, or that is still being built and will be taken back.

mod call;
pub mod cockroach;
mod fault;
mod job;
mod pooler;
mod postgres;
mod seen;
mod server;
mod session;
mod target;
mod tls;
mod tree;
mod verdict;
mod wanted;

use std::time::Instant;

use job::Job;
use seen::Seen;
use serde::Serialize;
use server::Server;
use verdict::Example;

use crate::migration::{IndexChange, Migration};
use crate::monitor::IndexProgress;

pub use fault::Fault;
pub use session::{Link, Session};
pub use target::Target;

pub(crate) use call::Call;
pub(crate) use fault::Nature;

/// What is known of the indexes of a migration.
#[derive(Serialize)]
pub(crate) struct Report {
    /// Where, without a password.
    pub url: String,
    /// Such as `PostgreSQL 15.18`.
    pub server: String,
    /// Each index, in the order of the file.
    pub indexes: Vec<IndexReport>,
}

/// What is known of one index.
#[derive(Serialize)]
pub(crate) struct IndexReport {
    pub index: String,
    /// Its table, as the file names it.
    pub table: String,
    pub state: State,
    /// How it came to be; `None` if nobody waited until it was verified.
    pub how: Option<How>,
    /// How many builds this caller began.
    pub attempts: usize,
    pub seconds: f64,
    /// The definition of what has its name, as the server prints it.
    pub definition: Option<String>,
    /// Who builds it, or keeps others from it.
    pub builder: Option<String>,
    pub progress: Option<IndexProgress>,
    /// What it waits for, differs in, or has failed of.
    pub reason: Option<String>,
    /// Keys that several rows have, if that is what failed.
    pub examples: Vec<Example>,
}

words! {
    /// How a verified index came to be.
    pub(crate) enum How {
        /// It was there, whole and as wanted, when we came.
        Found = "found",
        Built = "built",
        /// Somebody else has built it, and we waited.
        Attached = "attached",
    }
}

words! {
    /// What an index is now. What all of a migration are is the first of these that one of them is.
    pub(crate) enum State {
        /// Somebody builds it, or has the lock to.
        Building = "building",
        /// Another one has its name.
        Different = "different",
        /// It cannot be made here.
        Refused = "refused",
        /// A build has failed for good.
        Failed = "failed",
        /// A failed build has left it behind.
        Invalid = "invalid",
        Missing = "missing",
        /// Whole, and as wanted.
        Verified = "verified",
    }
}

/// Sees to it that every index of a migration is there, valid, and as the file says: in the order
/// of the file, and no further than to the first one that is not verified. With `survey` it only looks at
/// each, and nothing is written that stays.
pub(crate) fn ensure(
    migration: &Migration,
    target: &Target,
    call: &Call<'_>,
    survey: bool,
) -> Result<Report, Fault> {
    let mut wanted = Vec::new();
    for (n, change) in migration.changes.iter().enumerate() {
        let Some(index) = change.index() else {
            let problem = "its kind is not \"index\": only indexes are built on a server; columns \
                           and sets are backfilled in the SQLite files of replicas, by \
                           `dotfill run MIGRATION --db FILE`";
            return Err(Fault::refused(problem).about(&migration.at(n, "kind"), change.table()));
        };
        let at = migration.at(n, "name");
        if let Some(problem) = index.problem() {
            return Err(Fault::refused(problem).about(&at, &index.name));
        }
        wanted.push((at, index));
    }
    let (link, server) = call.reach(migration.id.as_str(), target)?;
    let one = |(at, wanted): &(String, &IndexChange)| {
        let job = Job {
            wanted,
            call,
            server: Server::new(&link, wanted, server.starts_with("CockroachDB")),
            began: Instant::now(),
            seen: Seen::default(),
            old: None,
            waits: None,
            faults: Vec::new(),
            has_built: false,
        };
        let done = if survey { job.status() } else { job.run() };
        done.map_err(|fault| fault.about(at, &wanted.name))
    };
    let indexes = wanted.iter().map(one).collect::<Result<_, _>>()?;
    Ok(Report { url: target.to_string(), server, indexes })
}
