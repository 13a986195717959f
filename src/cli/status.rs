//! What there is to know of a database from outside: `status` shows its migrations, `doctor` what is wrong or
//! to do.

use std::fmt::Write;
use std::time::Duration;

use super::args::control;
use super::muted::Muted;
use super::outcome::{Ending, Outcome, list};
use super::shrink::steer::Standing;
use super::{Context, Failure, ensure, output, settings, units};
use crate::api::inspect::doctor::{self, Finding, Severity};
use crate::api::inspect::status::{Chosen, MigrationStatus, StatusReader, WayStatus};
use crate::api::inspect::suggestion::resuming_verb;
use crate::job::publication::Unfinished;
use crate::job::state::{Mode, Phase};
use crate::text::message::with_migration;

/// Time between two looks while somebody watches.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs `status`; with `--watch` again and again until nothing runs.
pub fn run(args: &control::Status, context: &Context) -> Result<Outcome, Failure> {
    if let Some(url) = args.url.as_ref() {
        return ensure::status(url, context);
    }
    let (id, watch) = (context.id_if_any()?, args.watch);
    let reader = StatusReader::open(&context.db)?;
    loop {
        let mut all = reader.read(id.as_deref())?;
        let (not_started, history_problem) = select(&mut all, &reader, context)?;
        let muted = Muted::list(reader.conn(), id.as_deref())?;
        if let (Some(id), true) = (&id, all.is_empty()) {
            for one in &muted {
                log::warn!("{}", one.line().trim());
            }
            return Err(context.unknown(id));
        }
        let (outcome, reason) = summary(&all, &not_started, history_problem.as_deref());
        let ending = Ending { id: id.as_deref(), outcome, reason: reason.as_deref() };
        if watch && !context.args.output.json {
            output::redraw()?;
        }
        if context.part.is_one_of_many && !context.args.output.json && !watch {
            // The summary shows only the outcome. An unreadable ledger is a failure too.
            all.iter().try_for_each(|status| reader.way(&status.id).map(drop))?;
            return context.tell(&ending, &serde_json::Map::new(), String::new);
        }
        let all = all
            .iter()
            .map(|status| {
                Ok(Status {
                    stored: status,
                    way: reader.way(&status.id)?,
                    chosen: reader.chosen(status)?,
                    applies: (status.phase == Phase::Filling)
                        .then(|| crate::adapter::group_members(&context.db, &status.id))
                        .flatten(),
                    unfinished_publication: reader.unfinished_publication(status)?,
                    slow_reason: reader.slow_reason(status)?,
                    shown_phase: reader.shown_phase(status)?,
                    table_rows: reader.table_rows(&status.id)?,
                })
            })
            .collect::<Result<Vec<_>, Failure>>()?;
        let shrink = Standing::read(&context.db);
        let about = Statuses { migrations: &all, not_started: &not_started, shrink, muted };
        let ended = context.tell(&ending, &about, || {
            let text = render(&all, context)
                + &about.muted.iter().map(Muted::line).collect::<String>()
                + &about.shrink.as_ref().map_or_default(Standing::line)
                + &history_problem.as_ref().map_or_default(|problem| format!("{problem}\n"));
            match not_started[..] {
                [] => text,
                _ => format!("{text}not started: {}\n", not_started.join(", ")),
            }
        });
        let is_running = outcome == Outcome::InProgress || about.shrink.is_some();
        if !watch || !is_running || context.is_cancelled() {
            return ended;
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

/// One migration.
#[derive(serde::Serialize)]
struct Status<'s> {
    #[serde(flatten)]
    stored: &'s MigrationStatus,
    #[serde(flatten)]
    way: Option<WayStatus>,
    #[serde(flatten)]
    chosen: Option<Chosen>,
    /// The migrations of a framework's unfinished group.
    #[serde(skip_serializing_if = "Option::is_none")]
    applies: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unfinished_publication: Option<Unfinished>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slow_reason: Option<String>,
    #[serde(skip)]
    shown_phase: &'static str,
    #[serde(skip)]
    table_rows: (u64, u64),
}

impl Status<'_> {
    /// The id of its group, or else its own.
    fn running_id(&self) -> &str {
        self.way.as_ref().and_then(|way| way.group.as_deref()).unwrap_or(&self.stored.id)
    }
}

/// The JSON of `status`.
#[derive(serde::Serialize)]
struct Statuses<'s> {
    migrations: &'s [Status<'s>],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    not_started: &'s [&'s str],
    #[serde(skip_serializing_if = "Option::is_none")]
    shrink: Option<Standing>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    muted: Vec<Muted>,
}

/// For a folder or several files, keeps only their migrations, in their order. Returns the ids that
/// the database does not know, and what is wrong with their tool's history.
fn select<'c>(
    all: &mut Vec<MigrationStatus>,
    reader: &StatusReader,
    context: &'c Context,
) -> Result<(Vec<&'c str>, Option<String>), Failure> {
    let Some(sequence) = &context.part.sequence else { return Ok((Vec::new(), None)) };
    let (applied, history_problem) = super::survey::read_tool_history(sequence, reader.conn())?;
    all.retain(|one| sequence.ids.contains(&one.id));
    all.sort_by_key(|one| sequence.ids.iter().position(|id| *id == one.id));
    let is_new = |id: &&str| all.iter().all(|one| one.id != *id) && !applied.contains(id);
    Ok((sequence.ids.iter().map(String::as_str).filter(is_new).collect(), history_problem))
}

/// The outcome for all migrations together: running comes first, then failed, then unfinished.
fn summary(
    all: &[MigrationStatus],
    not_started: &[&str],
    history_problem: Option<&str>,
) -> (Outcome, Option<String>) {
    if let Some(one) = all.iter().find(|one| one.running) {
        let owner = one.owner.as_deref().unwrap_or("another process");
        return (Outcome::InProgress, Some(format!("{owner} runs {}", one.id)));
    }
    if let Some(one) = all.iter().find(|one| one.phase == Phase::Failed) {
        let why = one.failure.as_deref().map_or_default(|why| format!(": {why}"));
        return (Outcome::Failed, Some(format!("migration {} has failed{why}", one.id)));
    }
    if let Some(problem) = history_problem {
        return (Outcome::Failed, Some(problem.to_owned()));
    }
    let reason = match (all.iter().find(|one| one.is_resumable()), not_started.first()) {
        (Some(one), _) => format!("{} is unfinished and not running", one.id),
        (None, Some(id)) => format!("{id} has not started"),
        (None, None) => return (Outcome::Done, None),
    };
    (Outcome::Stopped, Some(reason))
}

fn render(all: &[Status<'_>], context: &Context) -> String {
    if all.is_empty() {
        return format!("{} has no migrations\n", context.db.display());
    }
    let mut rows =
        vec![["migration", "phase", "done", "rows", "dirty", "running"].map(str::to_owned)];
    rows.extend(all.iter().map(|Status { stored: one, way, shown_phase, table_rows, .. }| {
        let stage = way
            .as_ref()
            .and_then(|way| way.stage)
            .filter(|stage| one.phase == Phase::Filling && *stage != "switched");
        let (percent, table_rows) = super::way::progress(one, way.as_ref(), *table_rows);
        let done = match percent {
            Some(100.0..) => "100 %".to_owned(),
            Some(percent) => format!("{percent:.1} %"),
            None => "-".to_owned(),
        };
        let is_finishing = one.running && one.is_sql && percent.is_none();
        let stage = stage.or(is_finishing.then_some("finishing"));
        [
            one.id.clone(),
            stage.map_or_else(|| phase(one, shown_phase), str::to_owned),
            done,
            format!("{} of {}", units::count(table_rows.0), units::count(table_rows.1)),
            units::count(one.rows_dirty),
            running(one, way.as_ref()),
        ]
    }));
    let notes: String = all.iter().map(|one| notes(one, all, context)).collect();
    // Only derived values have dirty rows.
    if all.iter().all(|one| one.stored.is_sql && one.stored.rows_dirty == 0) {
        let rows: Vec<_> = rows
            .into_iter()
            .map(|[id, phase, done, rows, _, running]| [id, phase, done, rows, running])
            .collect();
        return output::table("", &rows, 2..4) + &notes;
    }
    output::table("", &rows, 2..5) + &notes
}

/// The phase, and the mode where there is one.
fn phase(one: &MigrationStatus, phase: &str) -> String {
    match (one.mode, one.cohort_percent) {
        (None, _) => phase.to_owned(),
        (Some(mode @ Mode::ReadNewWriteBoth), percent @ 1..) => {
            format!("{phase}, {mode} ({percent} % refuse old writes)")
        }
        (Some(mode), _) => format!("{phase}, {mode}"),
    }
}

/// What else there is to know or to do, one line each.
fn notes(status: &Status<'_>, all: &[Status<'_>], context: &Context) -> String {
    let (one, way) = (status.stored, status.way.as_ref());
    let (id, count) = (status.running_id(), units::count);
    let members = all.iter().filter(|other| id != one.id && other.running_id() == id);
    let members: Vec<&str> = members.map(|member| member.stored.id.as_str()).collect();
    if members.last().is_some_and(|last| *last != one.id) {
        return String::new();
    }
    let closing = "old writes that arrive wait until all replicas refuse them".to_owned();
    let mut lines: Vec<String> = one.is_closing.then_some(closing).into_iter().collect();
    lines.extend(one.problem.clone());
    lines.extend(
        status
            .slow_reason
            .as_ref()
            .map(|reason| format!("slow: {}", super::way::without_advice(reason))),
    );
    lines.extend(status.unfinished_publication.map(|it| it.to_string()));
    if !members.is_empty() && !matches!(one.phase, Phase::Closed | Phase::RolledBack) {
        lines.push(format!("the group of {}", members.join(", ")));
    }
    // The way of a file that is over matters only if it has switched something, or repeats.
    let is_unfinished = matches!(one.phase, Phase::Filling | Phase::Failed);
    let is_told = |way: &&WayStatus| {
        is_unfinished
            || way.last_run_at.is_some()
            || one.phase == Phase::Following && way.stage.is_some()
    };
    lines.extend(way.filter(is_told).into_iter().flat_map(super::way::lines));
    let to_come = way.and_then(|way| super::way::stages_to_come(one, way));
    lines.extend(to_come.map(|stages| format!("still to come: {stages}")));
    let mut text: String = lines.iter().map(|line| format!("  {id}: {line}\n")).collect();
    if !one.settings.asked.0.is_empty() {
        text = text + "  " + &settings::shown(id, &one.settings);
    }
    let chosen = status.chosen.unwrap_or_default();
    let counts = [
        (
            chosen.objects_named,
            "named object refuses old writes",
            "named objects refuse old writes",
        ),
        (
            chosen.objects_guarded,
            "object keeps its guards; `dotfill object` lists it",
            "objects keep their guards; `dotfill object` lists them",
        ),
        (
            one.disagreements,
            "object whose old and new form differ",
            "objects whose old and new form differ",
        ),
        (one.old_writes_undecided, "old write undecided", "old writes undecided"),
        (one.quarantined, "in quarantine", "in quarantine"),
    ];
    for (n, single, several) in counts.into_iter().filter(|(n, ..)| *n > 0) {
        let what = if n == 1 { single } else { several };
        let _ = writeln!(text, "  {id}: {} {what}", count(n));
    }
    for old in &one.old_writes {
        let (writes, outcome, reason) =
            (units::several(old.writes, "old write"), &old.outcome, &old.reason);
        let _ = writeln!(text, "  {id}: {writes} {outcome} ({reason})");
    }
    if let Some(names) = &status.applies {
        let _ = writeln!(text, "  {id}: applies {}", crate::db::quote::shown(&names.join(", ")));
    }
    text + &next_step(status, context)
}

/// The lines that say how to continue a migration, if it is unfinished and not running.
fn next_step(status: &Status<'_>, context: &Context) -> String {
    let one = status.stored;
    let id = status.running_id();
    let advice = context.advice();
    match one.phase {
        _ if one.running => return String::new(),
        // Only the error knows what helps: the same command alone would fail again.
        Phase::Failed if one.is_sql => {
            let failure = one.failure.as_deref().unwrap_or_default();
            let failure = with_migration(failure, id);
            return format!("  {id}: {}\n", advice.filled_in(&failure));
        }
        Phase::Filling | Phase::Failed | Phase::RollingBack => {}
        Phase::Closed if status.unfinished_publication.is_some() => {}
        _ => return String::new(),
    }

    let verb = resuming_verb(one.phase);
    let is_prepared = status.way.as_ref().is_some_and(|way| way.prepared);
    if let Some(state) = crate::adapter::why_only_framework(&context.db, id, verb) {
        return format!("  {}\n", crate::db::quote::shown(&state));
    }
    let command = advice.resuming(id, one.phase, one.is_sql);
    let what = match (is_prepared, command.verb()) {
        (true, "run") => "switches; stop the old version first",
        (true, _) => "switches back; stop the new version first",
        (false, _) => "continues",
    };
    output::aligned(&output::next(command.to_string(), what))
}

/// Who runs it, how fast, and what it waits for.
fn running(one: &MigrationStatus, way: Option<&WayStatus>) -> String {
    let Some(owner) = &one.owner else {
        return match &one.failure {
            Some(reason) if one.is_resumable() && one.percent < 100.0 && !one.is_sql => {
                format!("no; failed: {reason}")
            }
            _ if one.orphans > 0 => {
                format!("no; {} orphans wait for their rows", units::count(one.orphans))
            }
            _ => "no".to_owned(),
        };
    };
    let mut text = owner.clone();
    if let Some(rate) = one.rows_per_second.filter(|_| one.seconds_left.is_some()) {
        let _ = write!(text, ", {}", units::rate(rate, "rows"));
    }
    if let Some(left) = super::way::seconds_left(one, way) {
        let _ = write!(text, ", {} left", units::seconds(left));
    }
    if let Some(bottleneck) = one.bottleneck {
        let _ = write!(text, ", bottleneck: {bottleneck}");
    }
    if let Some(reason) = &one.pause_reason {
        let _ = write!(text, ", {}", super::way::pause(reason));
    }
    text
}

/// Runs `doctor`: [`Outcome::Done`] when nothing is wrong or to do, else [`Outcome::Failed`].
pub fn doctor(context: &Context) -> Result<Outcome, Failure> {
    let by_framework = |id: &str| crate::adapter::next_step(&context.db, id);
    let findings = doctor::examine_with(&context.db, &by_framework)?;
    let mut bad = findings.iter().filter(|finding| finding.severity != Severity::Ok);
    let worst = bad.next().map(|first| {
        let more = match bad.count() {
            0 => String::new(),
            more => format!("; and {more} more"),
        };
        format!("{}: {}{more}", first.what, first.detail)
    });
    let outcome = if worst.is_some() { Outcome::Failed } else { Outcome::Done };
    let ending = Ending::none(outcome, worst.as_deref());
    context.tell(&ending, &list("findings", &findings), || findings.iter().map(line).collect())
}

/// A line for a finding, and one for its next command.
fn line(Finding { severity, what, detail, next }: &Finding) -> String {
    let next = next.as_ref().map(|next| next.replace('\n', "\n             "));
    let next = next.map_or_default(|next| format!("       next: {next}\n"));
    let label = if *severity == Severity::Owed { "to do".to_owned() } else { severity.to_string() };
    format!("{label:<5}  {what}: {detail}\n{next}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_a_line_and_its_next_command_is_indented() {
        let finding = |severity, next: Option<&str>| Finding {
            severity,
            what: "wal".to_owned(),
            detail: "large".to_owned(),
            next: next.map(str::to_owned),
        };
        let findings = [finding(Severity::Owed, Some("a\nthen: b")), finding(Severity::Ok, None)];
        assert_eq!(
            findings.iter().map(line).collect::<String>(),
            "to do  wal: large\n       next: a\n             then: b\nok     wal: large\n"
        );
    }
}
