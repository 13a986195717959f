//! One migration: where it stands, who runs it, what waits, and each of its changes.

use std::fmt::Write;
use std::path::Path;

use super::change::Case;
use super::file::process;
use super::{Doctor, Finding, Severity, shell};
use crate::api::engine;
use crate::api::inspect::suggestion::Suggestion;
use crate::db::DbError;
use crate::job::state::lease::{Holder, this_host};
use crate::job::state::{
    self, AppliedRow, ChangeRow, MigrationRow, Phase, ShippedRow, orphans, percent,
};
use crate::job::throttle::describe_pause;
use crate::migration::Migration;

/// Events that are searched for the time of a failure.
const EVENTS: u32 = 100;

impl Doctor<'_> {
    pub(super) fn migration(
        &mut self,
        row: &MigrationRow,
        changes: &[ChangeRow],
    ) -> Result<(), DbError> {
        let holder = Holder::read(&self.conn, &row.id)?;
        let owner = holder.as_ref().and_then(Holder::owner);
        let runner = holder.filter(|holder| !holder.is_free()).map(|holder| at_work(&holder));
        let mut found = self.phase(row, changes)?;
        if matches!(row.phase, Phase::Filling | Phase::Failed) {
            found.next = (self.by_framework)(&row.id).or(found.next);
        }
        let is_over = matches!(row.phase, Phase::Closed | Phase::RolledBack);
        let left = match (&runner, owner) {
            _ if is_over => None,
            (Some(who), _) => {
                found.severity = Severity::Ok;
                Some(format!("; {who}"))
            }
            _ if matches!(row.phase, Phase::Failed | Phase::Applying | Phase::Applied) => None,
            (None, Some(owner)) => {
                found.severity = Severity::Owed;
                Some(format!("; {owner} exited without releasing its lease"))
            }
            (None, None) => (row.phase != Phase::Following).then(|| {
                ", and no process is running \
             it"
                .into()
            }),
        };
        found.detail.extend(left);
        found.next = found.next.filter(|_| found.severity != Severity::Ok);
        self.findings.push(found);
        if runner.is_none() {
            self.chain(row)?;
        }
        let file = format!("{}.toml", row.id);
        let Ok(migration) = Migration::parse(&row.text, Path::new(&file)) else {
            let detail = "its file was written by another release: its changes were not examined";
            self.findings.push(Finding::ok(format!("changes of migration {}", row.id), detail));
            return Ok(());
        };
        for change in changes.iter().filter(|change| change.verb().is_none()) {
            let at_work = runner.is_some();
            Case { doctor: &mut *self, migration: &migration, change, at_work }.examine()?;
        }
        Ok(())
    }

    /// Its phase, and what comes next if nobody is at it.
    fn phase(&self, row: &MigrationRow, changes: &[ChangeRow]) -> Result<Finding, DbError> {
        let what = format!("migration {}", row.id);
        let is_sql = crate::migration::script::is_stored_sql(&row.text);
        let command = || Suggestion::resuming(&self.conn, self.db, &row.id, row.phase, is_sql);
        let way = crate::script::WayStatus::read(&self.conn, &row.id)?.unwrap_or_default();
        if let Some((kept, at)) =
            way.way_back.zip(way.switched_at).filter(|_| row.phase == Phase::Following)
        {
            return Ok(Finding::ok(
                what,
                format!("reversible since {at}: until `close` it keeps {kept}"),
            ));
        }
        if let Some(rows) = crate::script::describe_unrestored(&self.conn, &row.id)? {
            let detail = format!("{rows}; the undo log may hold their only copy");
            return Ok(Finding::owed(what, detail, self.command("rollback", &row.id)));
        }
        Ok(match row.phase {
            Phase::Closed => Finding::ok(what, "verified and closed"),
            Phase::RolledBack => Finding::ok(what, "rolled back; `forget` removes its record"),
            Phase::Failed if is_sql => {
                let next = format!("do what this error says, then: {}", command()?);
                Finding::wrong(what, self.failure(row)?, next)
            }
            Phase::Failed => Finding::wrong(what, self.failure(row)?, command()?.to_string()),
            Phase::Filling if is_sql => {
                let detail = if crate::script::is_prepared(&self.conn, &row.id)? {
                    "prepared for its switch".to_owned()
                } else if percent(changes) >= 99.9 {
                    "at the end of its rows, but not finished".to_owned()
                } else {
                    format!("{:.1} % done", percent(changes))
                };
                Finding::owed(what, detail, command()?.to_string())
            }
            Phase::Filling => {
                let detail = format!("{:.1} % filled", percent(changes));
                Finding::owed(what, detail, command()?.to_string())
            }
            Phase::RollingBack => Finding::owed(what, "being rolled back", command()?.to_string()),
            Phase::Following if way.last_run_at.is_some() => {
                let next = Some(command()?.to_string());
                Finding { next, ..Finding::ok(what, "it repeats, and its last run is verified") }
            }
            Phase::Following => {
                let detail = "verified, and open until `close`";
                Finding { next: Some(self.command("run", &row.id)), ..Finding::ok(what, detail) }
            }
            Phase::Applying | Phase::Applied => {
                let applied = AppliedRow::read(&self.conn, &row.id)?;
                let place = applied.map_or_else(|| "DIR".to_owned(), |applied| applied.place);
                let orphans = changes.iter().map(|change| orphans(&self.conn, change.n));
                let orphans: u64 = orphans.sum::<Result<_, _>>()?;
                let mut detail = match row.phase {
                    Phase::Applied => {
                        "values came from deltas and were all found in the data".into()
                    }
                    _ => format!("deltas {:.1} % applied", percent(changes)),
                };
                if orphans > 0 {
                    let _ = write!(
                        detail,
                        "; {orphans} values are orphans: their rows have not arrived"
                    );
                } else if row.phase == Phase::Applied {
                    return Ok(Finding::ok(what, detail + "; `close` ends it"));
                }
                Finding::owed(what, detail, shell::apply(&place, self.db))
            }
        })
    }

    fn failure(&self, row: &MigrationRow) -> Result<String, DbError> {
        let Some(reason) = engine::failure(&self.conn, &row.id)? else {
            return Ok("failed, for a reason that is no longer recorded".to_owned());
        };
        let events = state::events(&self.conn, &row.id, EVENTS)?;
        let last = events.into_iter().rev().find(|(_, kind, _)| kind == "failed");
        let at = last.map_or_else(|| "an earlier time".to_owned(), |(at, _, _)| at);
        Ok(format!("failed at {at}: {reason}"))
    }

    /// A chain of deltas that this replica feeds, and nobody is at it.
    fn chain(&mut self, row: &MigrationRow) -> Result<(), DbError> {
        let shipped = ShippedRow::read(&self.conn, &row.id)?;
        // A stream cannot be continued.
        if let Some(ShippedRow { place, .. }) = shipped.filter(|shipped| shipped.place != "-") {
            let run = Suggestion::new("run", &row.id, self.db).continuing(&self.conn, &row.id)?;
            self.findings.push(Finding::owed(
                format!("deltas of migration {}", row.id),
                format!("{place} is written from here and not complete"),
                run.with("deltas", Some(&place)).to_string(),
            ));
        }
        Ok(())
    }
}

/// The process that runs a migration: one of this host, or of another one, which cannot be seen from here.
fn at_work(holder: &Holder) -> String {
    let mut who = match &holder.process {
        Some(owner) if owner.host == this_host() => {
            format!("process {} runs it", process(owner.pid))
        }
        _ => format!(
            "{} holds its lease (on another host, which cannot be seen from here)",
            holder.owner().unwrap_or_default()
        ),
    };
    if let Some(reason) = &holder.throttle {
        let _ = write!(who, ", {}", describe_pause(reason));
    }
    if holder.stop {
        who += ", asked to stop";
    }
    who
}
