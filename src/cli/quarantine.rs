//! `quarantine`: what was refused, and what an operator makes of it.

use std::fmt::Write;
use std::path::Path;

use rusqlite::Connection;
use serde_json::{Value, json};

use super::admit::decision_line;
use super::args::sets::{QuarantineDrop, QuarantineList, QuarantineReplay};
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, units};
use crate::api::engine;
use crate::api::inspect::doctor::shell::word;
use crate::db::quote::shown;
use crate::db::{self, Access};
use crate::job::monitor::Quiet;
use crate::job::state::{self, QuarantineFilter, QuarantineRow, QuarantineStatus};
use crate::replica::admit::{Admission, Admitted, Settled};
use crate::replica::epoch::{HeldSettled, HeldVerdict};

/// Rows that are read at a time.
const PAGE: u32 = 500;
/// Buffered operations that one transaction gives up.
const DROPPED_AT_A_TIME: usize = 200;

/// The rows that the command is about.
fn filter(waiting_only: bool, context: &Context) -> Result<QuarantineFilter, Failure> {
    Ok(QuarantineFilter { migration: context.id_if_any()?, waiting_only })
}

/// Runs `quarantine list`.
pub fn list(args: &QuarantineList, context: &Context) -> Result<Outcome, Failure> {
    let filter = &filter(!args.all, context)?;
    let conn = db::open(&context.db, Access::Read)?;
    let total = QuarantineRow::count(&conn, filter)?;
    let rows = QuarantineRow::page(&conn, filter, 0, args.limit)?;
    let buffered = state::buffered_operations(&conn, None)?;
    let about = json!({"rows_total": total, "rows": rows, "operations_buffered": buffered});
    context.tell(&done(filter), &about, || {
        let name = context.db.display().to_string();
        let db = word(&name);
        let mut text: String = rows.iter().map(line).collect();
        let more = total.saturating_sub(rows.len() as u64);
        if more > 0 {
            let more = units::count(more);
            let _ = writeln!(
                text,
                "and {more} more: `dotfill quarantine export --db {db}` lists all \
                 of them"
            );
        }
        if total == 0 {
            text = format!("{name}: nothing is in quarantine\n");
        }
        if let Some(first) = rows.iter().find(|row| row.status == QuarantineStatus::Waiting) {
            let next = format!("dotfill quarantine replay {} --db {db}", first.id);
            let next = output::next(next, "accepts the write; `drop` discards it");
            text += &output::aligned(&next);
        }
        if buffered > 0 {
            let _ = writeln!(text, "buffered operations: {}", units::count(buffered));
        }
        text
    })
}

fn done(filter: &QuarantineFilter) -> Ending<'_> {
    Ending { id: filter.migration.as_deref(), ..Ending::none(Outcome::Done, None) }
}

/// One row for people: of an old write, what it was, and how its elements stand.
fn line(row: &QuarantineRow) -> String {
    let details = [
        ("why", "message"),
        ("action", "action"),
        ("wrote", "source"),
        ("new", "new"),
        ("removed", "removed"),
        ("known", "known"),
        ("flaws", "flaws"),
    ];
    let details = details.into_iter().filter_map(|(name, key)| match &row.detail[key] {
        Value::Null => None,
        Value::Array(values) if values.is_empty() => None,
        Value::String(text) if matches!(key, "message" | "action") => {
            Some((name, shown(text))).filter(|(_, text)| !text.is_empty())
        }
        other => Some((name, shown(&other.to_string()))),
    });
    let object = ("object", shown(&row.object.to_string()));
    format!(
        "{}  {}  {}  {}, {} ({})\n{}",
        row.id,
        row.at,
        row.migration.as_deref().unwrap_or("-"),
        row.source,
        shown(&row.reason),
        row.status,
        output::aligned(&std::iter::once(object).chain(details).collect::<Vec<_>>())
    )
}

/// Runs `quarantine export`: all rows as JSON lines, oldest first.
pub fn export(args: &QuarantineList, context: &Context) -> Result<Outcome, Failure> {
    let filter = &filter(!args.all, context)?;
    let conn = db::open(&context.db, Access::Read)?;
    let mut exported = 0;
    each(&conn, filter, |rows| {
        exported += rows.len() as u64;
        let lines: String = rows.iter().map(|row| format!("{}\n", json!(row))).collect();
        db::make_durable(&context.db)?;
        output::print_through(&lines)
    })?;
    let text = || format!("{} exported\n", units::count(exported));
    context.tell(&done(filter), &json!({ "rows_exported": exported }), text)
}

/// Hands over all rows, some at a time; a row that is decided meanwhile does not come twice.
fn each(
    conn: &Connection,
    filter: &QuarantineFilter,
    mut body: impl FnMut(&[QuarantineRow]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut after = 0;
    loop {
        let rows = QuarantineRow::page(conn, filter, after, PAGE)?;
        let Some(last) = rows.last() else { return Ok(()) };
        after = last.id;
        body(&rows)?;
    }
}

/// Runs `quarantine replay`.
pub fn replay(args: &QuarantineReplay, context: &Context) -> Result<Outcome, Failure> {
    settle(HeldVerdict::Replay, (!args.all).then_some(&args.ids), context)
}

/// Runs `quarantine drop`.
pub fn discard(args: &QuarantineDrop, context: &Context) -> Result<Outcome, Failure> {
    if args.buffered {
        return drop_buffered(context);
    }
    settle(HeldVerdict::Drop, (!args.all).then_some(&args.ids), context)
}

/// Replays or drops the rows `ids`, or else all waiting rows, and fails if one remains. Prints the
/// decisions that change as JSON lines.
fn settle(
    verdict: HeldVerdict,
    ids: Option<&[i64]>,
    context: &Context,
) -> Result<Outcome, Failure> {
    let word = if matches!(verdict, HeldVerdict::Replay) { "replayed" } else { "dropped" };
    let db = &context.db;
    let mut admission = Admission::of_quarantine(db, &Quiet)?;
    let (mut done, mut failed, mut reason) = (0_u64, 0_u64, None);
    // The disk is waited for once for all that are told together.
    let mut some = |ids: &[i64]| -> Result<(), Failure> {
        let mut settled = Vec::new();
        let failure = ids.iter().try_for_each(|id| {
            settled.push((*id, one(&mut admission, db, *id, verdict)?));
            Ok(())
        });
        db::make_durable(db)?;
        for (id, settled) in &settled {
            let why = match settled {
                Settled::Done(decisions) => {
                    tell(decisions)?;
                    admission.announced(decisions)?;
                    done += 1;
                    continue;
                }
                Settled::StillRefused(one) => {
                    tell(std::slice::from_ref(one))?;
                    "it was rejected again, and stays in quarantine".to_owned()
                }
                Settled::Before(status) => format!("it was {status} before"),
                Settled::NotReplayable(why) => (*why).to_owned(),
                Settled::Unknown => "there is no such row".to_owned(),
            };
            failed += 1;
            let why = format!("row {id}: {why}");
            if !context.args.output.json {
                output::explain_text(&format!("{why}\n"))?;
            }
            reason.get_or_insert(why);
        }
        failure
    };
    if let Some(ids) = ids {
        some(ids)?;
    } else {
        each(&db::open(db, Access::Read)?, &filter(true, context)?, |rows| {
            some(&rows.iter().map(|row| row.id).collect::<Vec<_>>())
        })?;
    }
    let outcome = if failed == 0 { Outcome::Done } else { Outcome::Failed };
    let about = json!({ format!("rows_{word}"): done, "rows_failed": failed });
    context.tell(&Ending::none(outcome, reason.as_deref()), &about, || {
        output::counted(format!("{} {word}", units::count(done)), &[(failed, "not")]) + "\n"
    })
}

/// Decides one row, whichever source it has.
fn one(
    admission: &mut Admission<'_>,
    db: &Path,
    id: i64,
    verdict: HeldVerdict,
) -> Result<Settled, Failure> {
    Ok(match (engine::settle_held(db, id, verdict)?, verdict) {
        (HeldSettled::Done { .. }, _) => Settled::Done(Vec::new()),
        (HeldSettled::Before(status), _) => Settled::Before(status),
        (HeldSettled::NotAWrite, HeldVerdict::Replay) => admission.replay(id)?,
        (HeldSettled::NotAWrite, HeldVerdict::Drop) => admission.give_up(id)?,
    })
}

/// Rejects whatever waits in the buffer.
fn drop_buffered(context: &Context) -> Result<Outcome, Failure> {
    let mut admission = Admission::of_quarantine(&context.db, &Quiet)?;
    let mut dropped = 0_u64;
    loop {
        let decisions = admission.give_up_buffered(DROPPED_AT_A_TIME)?;
        if decisions.is_empty() {
            break;
        }
        dropped += decisions.len() as u64;
        tell(&decisions)?;
        admission.announced(&decisions)?;
    }
    let about = json!({ "operations_dropped": dropped });
    let text = || format!("{} dropped\n", units::count(dropped));
    context.tell(&Ending::none(Outcome::Done, None), &about, text)
}

/// Prints decisions, each on a line.
fn tell(decisions: &[Admitted]) -> Result<(), Failure> {
    let lines = decisions.iter().map(|one| format!("{}\n", decision_line(one, None)));
    output::print_through(&lines.collect::<String>())
}
