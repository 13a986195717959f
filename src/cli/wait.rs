//! `wait`: until a migration is verified, whoever runs it. Takes no lease and writes nothing.

use std::time::Duration;

use super::args::control::Wait;
use super::outcome::{Ending, Outcome};
use super::script::verdict;
use super::{Context, Failure, output, units};
use crate::api::engine;
use crate::api::inspect::status::{MigrationStatus, StatusReader};
use crate::job::state::Phase;
use crate::text::message::stored_failure;

/// Time between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Runs the command.
pub fn run(args: &Wait, context: &Context) -> Result<Outcome, Failure> {
    let (id, timeout) = (context.id()?, args.timeout);
    let began = context.part.began;
    let mut told = false;
    let mut noted = None;
    loop {
        // Opened anew each time, so that a transaction that others left half done is undone.
        output::check()?;
        let reader = StatusReader::open(&context.db)?;
        let seen = reader.one(&id)?.ok_or_else(|| context.unknown(&id))?;
        if seen.is_verified() {
            let now = reader.notes(&id)?;
            if seen.phase != Phase::Following
                || now.are_newer_than(noted.get_or_insert(now.clone()))
            {
                return done(&seen, context);
            }
            if !seen.running {
                let (rows, run) = (units::count(seen.rows_dirty), context.command("run"));
                return Err(over(
                    &seen,
                    &format!(
                        "{rows} rows have changed since it was verified; `{run}` derives them again"
                    ),
                ));
            }
        }
        let failed = match seen.phase {
            _ if seen.running => None,
            Phase::Failed => Some(seen.failure.as_deref().unwrap_or("the reason was not recorded")),
            Phase::RolledBack | Phase::RollingBack => Some("it was rolled back"),
            _ => None,
        };
        if let Some(reason) = failed {
            let failure = Failure::failed(stored_failure(&id, reason));
            return Err(verdict::with_switch(failure, &context.db, &id));
        }
        if context.is_cancelled() {
            return Err(over(&seen, "interrupted by a signal"));
        }
        if let Some(most) = timeout.filter(|most| began.elapsed() >= *most) {
            return Err(over(&seen, &format!("not verified after {}", units::duration(most))));
        }
        if !told && !seen.running {
            let run = context.advice().continuing("run", context.name(), &id);
            log::warn!("no process is running {id}; `{run}` continues it");
            told = true;
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Says that it is verified, once that has been looked at.
fn done(seen: &MigrationStatus, context: &Context) -> Result<Outcome, Failure> {
    let (migration, options) = (context.migration()?, context.look());
    let proof =
        context.with_progress(|show| engine::attest(&context.db, &migration, &options, show))?;
    let way = StatusReader::open(&context.db)?.way(&seen.id)?.unwrap_or_default();
    context.tell(&Ending::done(&seen.id), &proof, || {
        if seen.is_sql {
            let closed = if seen.phase == Phase::Closed { ", closed" } else { "" };
            let done = verdict::done(&way.proof);
            return format!("{}: {done}{closed}\n", seen.id);
        }
        let how = if proof.counted { "counted again now" } else { "as recorded" };
        let rows = output::counted(
            format!(
                "{} {}, {how}",
                units::count(proof.rows),
                output::unit(migration.changes.len())
            ),
            &[
                (proof.rows_user_owned, "user-owned, kept"),
                (proof.rows_dirty, "changed since, waiting to be derived again"),
                (
                    proof.undecided,
                    if proof.undecided == 1 {
                        "old write is undecided or in quarantine"
                    } else {
                        "old writes are undecided or in quarantine"
                    },
                ),
            ],
        );
        format!("{}: verified, {}; {rows}\n", seen.id, seen.phase)
    })
}

/// Ends the wait for what cannot come any more.
fn over(seen: &MigrationStatus, why: &str) -> Failure {
    let (code, who) = match &seen.owner {
        Some(owner) => (Outcome::InProgress, format!("{owner} runs it")),
        None => (Outcome::Stopped, "no process is running it".to_owned()),
    };
    let progress = if seen.phase == Phase::Filling && seen.percent >= 100.0 {
        "prepared for its switch".to_owned()
    } else if super::way::has_passed_all_rows(seen) {
        "past its last row, but not finished".to_owned()
    } else {
        format!("{:.1} % done", seen.percent)
    };
    let message = format!("migration {}: {why}; {who}, {progress}", seen.id);
    Failure::new(code, message)
        .with("owner", seen.owner.clone())
        .with("host", seen.host.clone())
        .with("pid", seen.pid)
        .with("percent", seen.percent)
}
