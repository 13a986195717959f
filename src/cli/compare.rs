//! `verify`: compares every row with what it should hold, and with another replica; and `digest`, which is
//! small enough to be sent there.

use std::io::Read;
use std::path::Path;

use serde_json::Value;

use super::args::replicas::Verify;
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, script, units};
use crate::api::engine;
use crate::api::inspect::standing::has_abandoned_rows;
use crate::api::inspect::status::StatusReader;
use crate::db;
use crate::db::quote::shown;
use crate::derived::kind::contents::Held;
use crate::exchange::digest::DigestReport;
use crate::job::progress::LookOptions;
use crate::job::state::Phase;
use crate::replica::compare::against::{Against, CompareOptions, Comparison};
use crate::replica::compare::difference::{Difference, RowVerdict};
use crate::replica::compare::verify::{Verdict, VerifyReport};
use crate::text::input;

/// Bytes of a digest that are read: many times what it takes.
const BYTES_MAX: u64 = 4 << 20;

/// Runs `digest`. Its result is JSON for people and machines alike.
pub fn digest(context: &Context) -> Result<Outcome, Failure> {
    let (migration, options) = (context.migration()?, context.look());
    let report =
        context.with_progress(|show| engine::digest(&context.db, &migration, &options, show))?;
    output::print(&output::json(&Ending::done(&report.migration), &report)?)?;
    Ok(Outcome::Done)
}

/// Runs `verify`.
pub fn verify(args: &Verify, context: &Context) -> Result<Outcome, Failure> {
    let (db, migration) = (&context.db, context.migration()?);
    let other = args.against.as_deref().map(resolve).transpose()?;
    let look = LookOptions { integrity: args.integrity, ..context.look() };
    let mut report = context.with_progress(|show| match &other {
        None => engine::verify(db, &migration, &look, show),
        Some(other) => {
            let LookOptions { threads, cancel, .. } = look;
            let diff = args.diff.clone();
            let options = CompareOptions { threads, diff, cancel, ..CompareOptions::default() };
            engine::verify_against(db, &migration, other, &options, show)
        }
    })?;
    if report.comparison.is_none() {
        let differ = (report.rows_different > 0)
            .then(|| format!("{} rows do not hold the expected value", report.rows_different));
        let reason = report.reason.or(differ);
        report.reason = reason.map(|why| context.advice().filled_in(&why));
    }
    let is_sql = migration.script().is_some();
    let is_abandoned = has_abandoned_rows(db, &migration, &report)?;
    if is_abandoned {
        let run = context.command("run");
        let status = StatusReader::open(db)?.one(&report.migration)?;
        let is_fed = status.is_some_and(|status| status.phase == Phase::Applied);
        let instead =
            if is_fed { ". If this replica does not derive, apply newer deltas" } else { "" };
        report.reason =
            Some(format!("no process derives the rows that have changed; `{run}` does{instead}"));
    }
    let outcome = match report.verdict {
        Verdict::Equal if is_abandoned => Outcome::Stopped,
        Verdict::Equal => Outcome::Done,
        Verdict::Diverged => Outcome::Diverged,
        Verdict::Inconclusive => Outcome::Failed,
    };
    let ending = Ending::new(&report.migration, outcome, report.reason.as_deref());
    if is_sql {
        super::left::list(context, &report.migration)?;
    }
    let proof = StatusReader::open(db)?.way(&report.migration)?.map(|way| way.proof);
    let text = || {
        let line = proof
            .iter()
            .filter(|_| report.reason.is_none())
            .filter_map(|proof| super::way::proof(proof, true));
        let verified = if is_sql { script::verified(&report) } else { render(&report) };
        verified + &super::output::aligned(&line.map(|line| ("proof", line)).collect::<Vec<_>>())
    };
    context.tell(&ending, &Verified { report: &report, proof: proof.as_ref() }, text)
}

/// The JSON of `verify`.
#[derive(serde::Serialize)]
struct Verified<'v> {
    #[serde(flatten)]
    report: &'v engine::VerifyReport,
    /// Of a SQL file.
    #[serde(flatten)]
    proof: Option<&'v engine::CopyProof>,
}

/// What `--against` names: the database file of another replica, or a digest that was printed there, in a
/// file, a pipe, or on standard input.
fn resolve(argument: &Path) -> Result<Against, Failure> {
    let name = argument.display();
    let cannot = |error| {
        Failure::refused(format!(
            "--against {name}: {error}; give another replica's database file, or the output of \
             `dotfill digest` on that replica"
        ))
    };
    let (name, from): (String, Box<dyn Read>) = if argument == Path::new("-") {
        ("standard input".to_owned(), Box::new(std::io::stdin()))
    } else {
        if std::fs::metadata(argument).map_err(cannot)?.is_dir() {
            return Err(cannot(std::io::ErrorKind::IsADirectory.into()));
        }
        if db::is_database(argument)? {
            return Ok(Against::Replica(argument.to_owned()));
        }
        (name.to_string(), Box::new(input::open_stream(argument).map_err(cannot)?))
    };
    let refused = |problem: String| {
        Failure::refused(format!(
            "--against: {name} is not a database, and not a valid digest: {problem}; make one \
             with `dotfill digest MIGRATION --db FILE` on the other replica"
        ))
    };
    let text = input::read_text(from, BYTES_MAX).map_err(|error| refused(error.to_string()))?;
    let report = DigestReport::parse(&text).map_err(|problem| refused(problem.to_string()))?;
    Ok(Against::Digest { name, digest: Box::new(report) })
}

fn render(report: &VerifyReport) -> String {
    let count = units::count;
    let verdict = match (report.verdict, &report.comparison) {
        (Verdict::Equal, _) if report.rows_dirty > 0 && report.reason.is_some() => {
            "NOT up to date".to_owned()
        }
        (Verdict::Equal, None) => "verified".to_owned(),
        (verdict, _) => verdict.to_string(),
    };
    let mut lines = vec![format!(
        "{verdict}; {} rows compared in {}, {} differ",
        count(report.rows_compared),
        units::seconds(report.seconds),
        count(report.rows_different)
    )];
    lines.extend(report.reason.clone());
    for change in &report.changes {
        let row = |example: &String| format!("{}: row ({})", change.table, shown(example));
        lines.extend(change.examples.iter().map(row));
    }
    for change in &report.changes {
        let table = &change.table;
        if let Some(index) = change.index.as_ref().filter(|index| index.problem.is_none()) {
            let looked = if index.integrity { "every row was looked up in it" } else { "counted" };
            let entries = count(index.entries);
            lines.push(format!("index {}: {entries} entries, {looked}", change.column));
        }
        if let Some(set) = &change.set {
            lines.push(format!("{table}: {} migrated adds", count(set.adds)));
            let malformed = set.malformed.iter();
            lines.extend(
                malformed.map(|(flaw, n)| format!("{table}: {} malformed: {flaw}", count(*n))),
            );
            let examples = set.malformed_examples.iter();
            lines.extend(examples.map(|one| format!("{table}: row {}", shown(one))));
        }
    }
    if report.rows_dirty > 0 {
        let dirty = count(report.rows_dirty);
        lines.push(format!(
            "{dirty} rows have changed since verification, and need to be derived \
         again"
        ));
    }
    if let Some(comparison) = &report.comparison {
        lines.extend(compared(comparison));
    }
    format!("{}: {}\n", report.migration, lines.join("\n  "))
}

fn compared(comparison: &Comparison) -> impl Iterator<Item = String> {
    let least = if comparison.in_flight_is_lower_bound { "at least " } else { "" };
    let summary = format!(
        "against {}: {} rows there; {least}{} in flight, {least}{} diverged",
        comparison.against,
        units::count(comparison.rows_there),
        units::count(comparison.rows_in_flight),
        units::count(comparison.rows_diverged)
    );
    let notes = comparison.notes.iter().map(|note| format!("note: {note}"));
    std::iter::once(summary).chain(notes).chain(comparison.differences.iter().map(line))
}

fn line(difference: &Difference) -> String {
    let verdict = match difference.verdict {
        RowVerdict::Diverged => "diverged",
        RowVerdict::InFlight => "in flight",
    };
    let side = |held: &Option<Held>| match held {
        None => "no such row".to_owned(),
        Some(held) => {
            let cell = (&difference.column, &held.cell);
            let all = std::iter::once(cell).chain(&held.sources);
            all.map(|(name, value): (&String, &Value)| format!("{name} = {value}"))
                .collect::<Vec<_>>()
                .join(", ")
        }
    };
    shown(&format!(
        "{}: row ({}) {verdict}: here {}; there {}",
        difference.table,
        difference.key_sql,
        side(&difference.here),
        side(&difference.there)
    ))
}
