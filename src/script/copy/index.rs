//! Builds the index of a TOML migration by a rebuild of its table.

use std::time::Instant;

use super::plan::{Rebuild, check};
use super::{clean_up, copy};
use crate::db::Doing;
use crate::db::quote::{ident, shown};
use crate::derived::kind::index::resolve::Found;
use crate::derived::pipeline::index::PreparedIndex;
use crate::job::Job;
use crate::job::error::{Result, RunError};

/// How often the rebuild looks at the schema again because the application has changed it.
const RESTARTS: u32 = 100;

/// Builds the index unless one of its name exists. Returns the seconds for which the swap held the write lock.
pub(crate) fn build_index(job: &mut Job<'_>, ready: &mut PreparedIndex) -> Result<Option<f64>> {
    let what = "configure the connection";
    job.conn().pragma_update(None, "foreign_keys", false).doing(what)?;
    let mut built = Err(RunError::SchemaChanged);
    for _ in 0..RESTARTS {
        job.session.accept_schema()?;
        built = if Found::look(job.conn(), &ready.target)? == Found::Absent {
            build(job, ready).map(Some)
        } else {
            Ok(None)
        };
        if built.is_ok() || !job.session.schema_changed()? {
            break;
        }
    }
    job.conn().pragma_update(None, "foreign_keys", true).doing(what)?;
    match built {
        Err(RunError::Row { key, message, .. }) => Err(RunError::Index {
            index: ident(&ready.target.name),
            table: ready.target.table.sql(),
            problem: format!(
                "row ({}): {message}; correct the row, then repeat the command with --retry",
                shown(&key)
            ),
        }),
        built => built,
    }
}

fn build(job: &mut Job<'_>, ready: &mut PreparedIndex) -> Result<f64> {
    let (table, create) = (&ready.target.table.name, ready.target.create());
    // The migration's own columns may be followed: their triggers are kept through the swap.
    if let Some(problem) = check(job.conn(), &job.db, (job.id(), ""), table)? {
        return Err(RunError::refused(
            job.id(),
            format!("index {} cannot be built online", ident(&ready.target.name)),
            problem,
        ));
    }
    let rebuild = Rebuild::adding_index(job.conn(), table, &ready.target.name, &create)?;
    let mut after = ready.clone();
    after.change.rows_total = rebuild.source.count_rows(job.conn())?;
    let shadow = copy(job, &rebuild, (&mut after.change, (0, 0)), &|_| Ok(()))?;
    (after.change.filled, after.change.counters.rows_written, after.made.made) = (true, 0, true);
    loop {
        job.turn()?;
        shadow.catch_up(job)?;
        let began = Instant::now();
        let done = job.session.transact(|conn| {
            shadow.swap(conn, &mut |conn| {
                conn.execute_batch(&create).doing("create the index")?;
                after.made.save(conn)?;
                Ok(after.change.save(conn)?)
            })
        })?;
        let seconds = began.elapsed().as_secs_f64();
        if job.pace.after_share(done, 0) {
            ready.clone_from(&after);
            return clean_up(job, false).map(|()| seconds);
        }
    }
}
