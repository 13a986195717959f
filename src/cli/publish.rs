//! `publish`, its estimate in `plan`, and its mention after `close`.

use std::path::Path;

use serde::Serialize;
use serde_json::json;

use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, units};
use crate::api::engine::{self, PublishReport};
use crate::db::DbError;
use crate::db::crdt::{environment, reader};
use crate::derived::plan::{PublicationCost, bytes_written, wire_bytes};
use crate::job::known::check_same;
use crate::job::publication::{self, Unfinished, derived_columns};
use crate::job::request::Request;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;
use crate::replica::epoch::MigratedAdds;

/// Runs `publish`.
pub fn run(context: &Context) -> Result<Outcome, Failure> {
    let migration = context.migration()?;
    let options = context.options()?;
    let report =
        context.with_progress(|show| engine::publish(&context.db, &migration, &options, show))?;
    let ending = Ending::new(&report.migration, report.outcome, report.reason.as_deref());
    context.tell(&ending, &report, || published(&report, context))
}

fn published(report: &PublishReport, context: &Context) -> String {
    let records = format!(
        "{} written, with {} for each other replica",
        units::count(report.change_records_written),
        units::bytes(report.wire_bytes)
    );
    let mut lines = vec![("records", records), ("time", units::seconds(report.seconds))];
    if report.rows_late > 0 {
        lines
            .push(("late", format!("{} without a value", units::several(report.rows_late, "row"))));
    }

    let state = if Outcome::from(report.outcome) == Outcome::Done {
        if report.triggers_removed {
            lines.push(("triggers", "removed from this replica".to_owned()));
        }
        let what = "on every replica, once all have the records, and after any drop of a source";
        lines.extend(output::next(context.command("forget"), what));
        lines.extend(folder_warning(context, &report.migration));
        "published".to_owned()
    } else {
        lines.push(("left", units::several(report.rows_left, "value")));
        lines.extend(output::next(
            command(context, &report.migration),
            "continues, here or on any other replica",
        ));
        format!("not published yet: {}", report.reason.as_deref().unwrap_or_default())
    };
    format!("{}: {state}\n{}", report.migration, output::aligned(&lines))
}

/// `dotfill publish`, with the extension that it needs where there is no agent.
fn command(context: &Context, id: &str) -> String {
    let command = context.advice().command("publish");
    let Ok(conn) = reader(&context.db) else { return command.to_string() };
    if environment(&conn).is_ok_and(|found| found.corrosion) || context.crsqlite(None).is_some() {
        return command.to_string();
    }
    let stored = Request::read(&conn, id, "run").ok().flatten().and_then(|run| {
        let path = run.flags.into_iter().find(|flag| flag.name == "crsqlite")?.value?;
        Some(Path::new(&run.directory).join(path))
    });
    let library = context.flags().job.crsqlite.clone().or(stored).unwrap_or_else(|| "PATH".into());
    command.or_with("crsqlite", &library.display().to_string()).to_string()
}

/// Whether migration `id` has values that can be published. This only chooses advice, so a
/// database that cannot be read has none.
pub(super) fn can_publish(context: &Context, id: &str) -> bool {
    let read = || -> Result<bool, DbError> {
        let conn = reader(&context.db)?;
        let has_values =
            !derived_columns(&conn, id)?.is_empty() || !MigratedAdds::list(&conn, id)?.is_empty();
        Ok(has_values && environment(&conn)?.site_versions)
    };
    read().unwrap_or(false)
}

/// Returns the warning for forgetting a migration in the middle of its publication. `forget` itself
/// reports a database that cannot be read.
pub(super) fn warning_before_forget(context: &Context, id: &str) -> Option<String> {
    let unfinished = reader(&context.db).and_then(|conn| Unfinished::search(&conn, id)).ok()??;
    Some(format!(
        "{unfinished}; nothing protects users' writes or the sources on this replica now, \
         until you run the file again"
    ))
}

/// Gives the warnings of `publish` for `fleet publish`, whose work is done by this node's service.
pub(super) fn warn_of_rows(context: &Context, id: &str) -> Result<(), DbError> {
    for warning in publication::survey(&reader(&context.db)?, id)?.unwrap_or_default().warnings() {
        log::warn!("{warning}");
    }
    Ok(())
}

/// Returns the line that warns of `forget`, if migration `id` was run from a folder.
fn folder_warning(context: &Context, id: &str) -> Option<(&'static str, String)> {
    let is_in_folder = context.advice().continuing("run", context.name(), id).names_several();
    let warning = "skip that unless a history table lists the file: its folder would run it again";
    is_in_folder.then(|| ("", warning.to_owned()))
}

/// Returns the lines that name `publish` and then `forget`, if the closed migration `id` has values
/// that can be published.
pub(super) fn after_close(context: &Context, id: &str) -> Option<Vec<(&'static str, String)>> {
    if !can_publish(context, id) {
        return None;
    }

    let what = "on one replica, once all have closed: sends one change record for each value";
    let mut lines = super::other_nodes::before_publish(context, id)
        .unwrap_or_else(|| output::next(command(context, id), what).to_vec());
    lines.push(("then", context.command("forget")));
    lines.push(("", "removes dotfill's tables and triggers; the values stay".to_owned()));
    lines.extend(folder_warning(context, id));
    Some(lines)
}

/// What a publication sends.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Estimate {
    change_records: u64,
    wire_bytes_per_replica: u64,
    /// The sum over all replicas but the publisher.
    wire_bytes: u64,
    /// What the publisher writes to its database and its WAL.
    bytes_written: u64,
}

impl Estimate {
    pub fn new(context: &Context, cost: PublicationCost) -> Result<Self, DbError> {
        let is_relayed = environment(&reader(&context.db)?)?.corrosion;
        let sent = |replicas| wire_bytes(cost.records.bytes, replicas, is_relayed);
        let replicas = context.args.replicas();
        let receivers = replicas.saturating_sub(1).max(1);
        Ok(Self {
            change_records: cost.records.count,
            wire_bytes_per_replica: sent(receivers + 1) / receivers,
            wire_bytes: sent(replicas),
            bytes_written: bytes_written(cost.wal_bytes),
        })
    }

    pub fn render(self) -> String {
        let total = match self.wire_bytes {
            0 => String::new(),
            bytes => format!(", and {} in all", units::bytes(bytes)),
        };
        let line = format!(
            "{}, once, with {} for each other replica{total}",
            units::several(self.change_records, "change record"),
            units::bytes(self.wire_bytes_per_replica),
        );
        let written = format!("writes about {} on the publisher", units::bytes(self.bytes_written));
        output::section("`dotfill publish`, after `close`:", &[line, written])
    }
}

/// Runs `plan` for a closed migration that can still be published: counts what is left to send.
/// Returns `None` for any other migration.
pub(super) fn plan_closed(
    context: &Context,
    migration: &Migration,
) -> Result<Option<Outcome>, Failure> {
    let id = migration.id.as_str();
    let conn = reader(&context.db)?;
    let row = MigrationRow::read(&conn, id)?.filter(|row| row.phase == Phase::Closed);
    let Some(row) = row else { return Ok(None) };
    let columns = publication::closed_columns(&conn, id)?;
    if columns.is_empty() {
        return Ok(None);
    }

    check_same(&row, migration)?;
    let mut cost = PublicationCost::default();
    for column in &columns {
        cost += PublicationCost::of_closed(&conn, column)?;
    }
    let (replicas, estimate) = (context.args.replicas(), Estimate::new(context, cost)?);
    let database = context.db.display().to_string();
    let about = json!({ "database": database, "replicas": replicas, "publication": estimate });
    let text = || format!("{id} on {database}: closed\n{}", estimate.render());
    context.tell(&Ending::done(id), &about, text).map(Some)
}
