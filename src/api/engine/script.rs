//! The engine for SQL files, put together from [`crate::script`].

use std::borrow::Cow;
use std::path::Path;
use std::time::Instant;

use rusqlite::Connection;

use super::choice::{Call, Engine, Findings};
use super::{CloseReport, RollbackReport, close, rollback, way_back};
use crate::db::quote::ident;
use crate::db::{self, Access, make_durable};
use crate::derived::plan::{self, Plan, PlanOptions};
use crate::job::agent_indexes::{build_gone, list_gone};
use crate::job::claim::Claiming;
use crate::job::error::{Result, RunError, Stop, split_stop};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::progress::LookOptions;
use crate::job::report::{Cleared, FullReport, RunReport};
use crate::job::state::{MigrationRow, Phase};
use crate::job::{Job, Start, Unclaimed};
use crate::migration::Migration;
use crate::replica::compare::verify::{Verdict, VerifyReport};
use crate::script;

/// Runs the statements of a SQL file.
pub(super) struct ScriptEngine;

impl Engine for ScriptEngine {
    fn check(&self, db: &Path, migration: &Migration, options: &RunOptions) -> Result<Vec<String>> {
        let checked = script::check(db, migration, options, &crate::job::monitor::Quiet)?;
        Ok(checked.warnings.into_iter().map(|warning| warning.text).collect())
    }

    fn plan(&self, call: Call<'_>, options: &PlanOptions) -> Result<Plan> {
        let script = script::plan(call.db, call.migration, call.options, options.exact)?;
        Ok(Plan { script: Some(script), ..plan::plan(call.db, call.migration, options)? })
    }

    fn reconcile(&self, call: Call<'_>) -> Result<()> {
        super::history::reconcile(call.db, call.migration, call.options)?;
        super::group::make_room(&call)?;
        way_back::close_earlier(&call)
    }

    fn local_share<'a>(&self, call: Call<'a>) -> Result<Cow<'a, Migration>> {
        Ok(script::local_share(&db::crdt::reader(call.db)?, call.migration, call.options)?)
    }

    fn run_without_lease(
        &self,
        call: Call<'_>,
        findings: &mut Findings,
    ) -> Result<Option<RunReport>> {
        findings.0 = match script::check(call.db, call.migration, call.options, call.monitor) {
            Err(RunError::Interrupted { .. }) => {
                let report = super::attach::stopped(call.db, call.migration, &Stop::Interrupted)?;
                return Ok(Some(RunReport { attached: false, ..report }));
            }
            checked => checked?,
        };
        for warning in &findings.0.warnings {
            warning.send_to(call.monitor);
        }
        script::take_over(call.db, call.migration, call.options)?;
        Ok(None)
    }

    fn run<'a>(
        &self,
        job: Unclaimed<'a>,
        claiming: Claiming,
        findings: Findings,
        monitor: &'a dyn Monitor,
    ) -> Result<FullReport> {
        let mut job = job.claim(claiming, Start::default(), monitor)?;
        let mut report = RunReport::new(job.id());
        let was_finished = MigrationRow::read(job.conn(), job.id()).is_ok_and(|row| {
            row.is_some_and(|row| {
                matches!(row.phase, Phase::Following | Phase::Closed)
                    && row.digest == job.migration.digest
            })
        });
        let repeats = job.options.sql.repeats(job.migration);
        let ready = if job.options.close || repeats { way_back::give_up(&mut job) } else { Ok(()) };
        let mut tally = script::Tally::default();
        let mut was_mended = false;
        let ready = ready.and_then(|()| build_gone(&mut job)).map(|built| was_mended = built);
        let result = split_stop(ready.and_then(|()| script::run(&mut job, findings.0, &mut tally)))
            .and_then(|done| {
                report.rows_written = tally.rows_written;
                script::report(job.conn(), job.migration, &mut report)?;
                if let Some(script) = &mut report.script {
                    script.still_matching = tally.still_matching;
                    script.ran_earlier =
                        was_finished && !was_mended && !repeats && report.rows_written == 0;
                }
                Ok((report, done.err()))
            });
        job.end_run(result)
    }

    fn report_earlier_run(
        &self,
        conn: &Connection,
        migration: &Migration,
        report: &mut RunReport,
    ) -> Result<()> {
        script::report(conn, migration, report)?;
        report.script.iter_mut().for_each(|script| script.ran_earlier = true);
        Ok(())
    }

    fn stage_after_panic(&self, db: &Path, migration: &Migration) -> Result<Option<&'static str>> {
        Ok(Some(script::stage_in_words(&db::open(db, Access::Read)?, migration)?))
    }

    fn keeps_values_after_rollback(&self, conn: &Connection, id: &str) -> Result<bool> {
        Ok(script::has_kept_records(conn, id)?)
    }

    fn not_finished(&self, conn: &Connection, id: &str, phase: Phase) -> Result<RunError> {
        Ok(script::not_finished(conn, id, phase)?)
    }

    fn verify(&self, call: Call<'_, LookOptions>) -> Result<VerifyReport> {
        let Call { db, migration, options, .. } = call;
        let began = Instant::now();
        let mut checked = script::verify_record(db, migration, options)?;
        make_durable(db)?;
        let (conn, id) = (db::open(db, Access::Read)?, migration.id.as_str());
        if let Some(index) = list_gone(&conn, id)?.first() {
            let gone = format!("index {} is gone; `run` builds it again", ident(&index.name));
            checked.damage.get_or_insert(gone);
        }
        let unproven = script::why_unproven(&conn, id)?;
        Ok(VerifyReport {
            migration: migration.id.to_string(),
            verdict: match (&checked.damage, &unproven) {
                (Some(_), _) => Verdict::Diverged,
                (None, Some(_)) => Verdict::Inconclusive,
                (None, None) => Verdict::Equal,
            },
            reason: checked.damage.or(unproven),
            rows_compared: checked.rows,
            rows_skipped: checked.proof.rows_skipped,
            rows_dirty: checked.rows_changed,
            digest: checked.proof.digest,
            sqlite_version: checked.proof.sqlite_version,
            seconds: began.elapsed().as_secs_f64(),
            ..VerifyReport::default()
        })
    }

    fn roll_back(&self, call: Call<'_>, cleared: &mut Cleared) -> Result<RollbackReport> {
        // A record that is being removed has had no effect, so any group that it has joined since stays.
        if call.options.sql.engine.expected.is_none() {
            super::group::to_roll_back(call.db, call.migration.id.as_str())?;
        }
        let mut job = claim_known(&call)?;
        let result = way_back::roll_back(&mut job, cleared);
        rollback::end(&mut job, result, cleared)
    }

    fn close(&self, call: Call<'_>) -> Result<CloseReport> {
        if let Some(report) = close::report_sealed(&call)? {
            return Ok(report);
        }
        let (mut job, mut rows) = (claim_known(&call)?, 0);
        let result = way_back::give_up(&mut job).and_then(|()| script::close(&mut job));
        let result = result.map(|verified| rows = verified);
        close::end(&mut job, result, rows)
    }

    fn proof_holds(
        &self,
        _: &Connection,
        row: &MigrationRow,
        migration: &Migration,
    ) -> Result<bool> {
        crate::job::known::check_unedited(row, migration)?;
        // Nothing promises that rows stay as the file has left them.
        Ok(true)
    }

    fn why_only_forget(
        &self,
        conn: &mut Connection,
        migration: &Migration,
    ) -> Result<Option<String>> {
        script::why_only_forget(conn, migration)
    }
}

/// Takes the lease of a file that the database has run.
pub(super) fn claim_known<'a>(call: &Call<'a>) -> Result<Job<'a>> {
    let job = Unclaimed::open_known(call.db, call.migration, call.options)?;
    job.claim(Claiming::of(call.options), Start::default(), call.monitor)
}
