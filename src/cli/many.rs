//! One command over many databases: what each of them comes to, and one verdict for all.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::parser::ValueSource;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};

use super::outcome::{Ending, Outcome};
use super::progress::{STEPS, Show, Told};
use super::units::{self, float};
use super::{Context, Failure, dispatch, filled_in, output, ramp};
use crate::error::RunError;
use crate::files::{File, Files, Journal, Listed, Portion, share_out, workers};
use crate::migration::Migration;
use crate::monitor::Quiet;
use crate::pipeline::options::RunOptions;
use crate::throttle::Tuning;
use crate::{db, engine, threads};

/// How the command ends if files end in several ways: the first of these that occurs.
const WORST_FIRST: [Outcome; 7] = [
    Outcome::Diverged,
    Outcome::Failed,
    Outcome::Refused,
    Outcome::Blocked,
    Outcome::OverBudget,
    Outcome::InProgress,
    Outcome::Stopped,
];
/// Databases that an estimate for all of them looks at.
const SAMPLE: usize = 20;
/// Causes that are shown to people.
const CAUSES: usize = 20;
/// How often it is looked for files that came meanwhile.
const ROUNDS: u32 = 3;

/// What a command has done with a file that is in order; `None` if it works on one database only.
fn done(context: &Context) -> Option<&'static str> {
    Some(match context.cli.verb.as_str() {
        "verify" if context.get::<PathBuf>("against").is_some() => return None,
        "run" | "wait" | "verify" => "verified",
        "close" => "closed",
        "rollback" => "rolled back",
        "forget" => "forgotten",
        "plan" => "estimated",
        "stop" => "stopped",
        "pause" => "paused",
        "resume" => "resumed",
        "tune" => "tuned",
        "status" | "doctor" => "in order",
        _ => return None,
    })
}

/// The databases that `--db` names, if they can be several and the command can work on them one by one.
pub fn files(context: &Context) -> Result<Option<Files>, Failure> {
    let several = done(context).map(|_| Files::named_by(&context.db)).transpose()?.flatten();
    let is_for_several =
        |flag: &&str| context.cli.args.value_source(flag) == Some(ValueSource::CommandLine);
    if several.is_none()
        && context.cli.verb == "run"
        && ["first", "max-failures", "recheck"].iter().any(is_for_several)
    {
        return Err(Failure::refused(
            "--first, --max-failures and --recheck are for several databases: name them with --db \
             as a quoted pattern, a folder or @LIST",
        ));
    }
    Ok(several)
}

/// Runs the command on each of the files.
pub fn run(files: &Files, context: &Context) -> Result<Outcome, Failure> {
    let verb = context.cli.verb.as_str();
    let is_run = verb == "run";
    let id = context.id_if_any()?;
    let mut listed = files.list()?;
    // What a list names and is not there has no size.
    if listed.files.iter().all(|file| file.size == 0) && listed.empty == 0 {
        let (what, remedy) = if files.name.is_dir() {
            ("not a file, but a folder without databases", "give the path of one with --db")
        } else if listed.files.is_empty() {
            ("no database is there", "quote a pattern, so that it reaches dotfill")
        } else {
            ("none of its files is there", "list them as they are found from this folder")
        };
        return Err(Failure::refused(format!("{}: {what}; {remedy}", files.name.display())));
    }
    let all = listed.files.len();
    let sample = (verb == "plan").then(|| listed.sample(SAMPLE));
    let tuning = if is_run { context.options()?.tuning } else { Tuning::default() };
    let workers = match tuning.threads {
        _ if tuning.rows_per_second.or(tuning.bytes_per_second).is_some() => 1,
        0 => workers(),
        threads => threads,
    };
    if is_run {
        check_flags(context, all, workers)?;
    }
    let at_once = if is_run { AtOnce::of(context)? } else { None };
    let journal = match &at_once {
        Some(at_once) if !context.flag("recheck") => Some(at_once.journal()?),
        _ => None,
    };
    let work = Work {
        context,
        tuning,
        workers,
        at_once,
        journal,
        began: Instant::now(),
        tally: Mutex::default(),
        show: Show::new(context),
    };
    work.do_all(listed, sample.as_ref().unwrap_or(files))?;
    work.show.finish();
    let place = work.journal.map(|journal| {
        let place = journal.path.display().to_string();
        if let Err(error) = journal.finish() {
            log::warn!("{place}: {error}: the next command opens files again that are done");
        }
        place
    });
    let (tally, seconds) = (work.tally.into_inner(), work.began.elapsed().as_secs_f64());
    let outcome = tally.outcome();
    let headline = tally.headline(done(context).unwrap_or_default());
    let reason = (outcome != Outcome::Done).then_some(headline.as_str());
    let ending = Ending { id: id.as_deref(), outcome, reason };
    let (about, lines) = match verb {
        "plan" => tally.estimate(all),
        _ => (tally.json(seconds), tally.lines(is_run, place, seconds)),
    };
    context.tell(&ending, &about, || {
        let name = id.as_ref().map(|id| format!("{id}: ")).unwrap_or_default();
        let causes = table(&tally.causes());
        format!("{name}{headline}\n{causes}{}", output::aligned(&lines))
    })
}

/// Refuses the flags of `run` that cannot be kept to for so many files.
fn check_flags(context: &Context, files: usize, workers: usize) -> Result<(), Failure> {
    let has = |flag| context.cli.args.contains_id(flag);
    let message = if has("listen") || has("on-event") {
        "--listen and --on-event are about one database; give its path with --db"
    } else if has("deltas") && files > 1 {
        "--deltas is about one database; give its path with --db"
    } else if context.flag("follow") && files > workers {
        "--follow stays with the first databases, and the others would never be filled; repeat \
         `run` without it from time to time, or give as many --threads as databases and no rate"
    } else {
        return Ok(());
    };
    Err(Failure::refused(message))
}

/// What is done with each of the files.
struct Work<'w> {
    context: &'w Context,
    /// Its rates and its window hold for all files together.
    tuning: Tuning,
    /// Files that are worked on at once.
    workers: usize,
    at_once: Option<AtOnce>,
    /// Files that are done already.
    journal: Option<Journal>,
    began: Instant,
    tally: Mutex<Tally>,
    show: Show,
}

impl Work<'_> {
    /// Works on all files, those that are `listed` first and then those that came meanwhile.
    fn do_all(&self, mut listed: Listed, files: &Files) -> Result<(), Failure> {
        let mut seen = HashSet::new();
        for round in 0..ROUNDS {
            if round > 0 {
                listed = files.list()?;
            }
            let Listed { files: mut found, empty } = std::mem::take(&mut listed);
            found.retain(|file| seen.insert(file.identity));
            if found.is_empty() && round > 0 {
                break;
            }
            {
                let mut tally = self.tally.lock();
                (tally.files, tally.empty) = (tally.files + found.len(), empty);
            }
            if let Some(first) = self.context.get::<Portion>("first").filter(|_| round == 0) {
                found.sort_by_cached_key(File::place);
                let rest = found.split_off(first.of(found.len()).min(found.len()));
                self.share_out(&std::mem::replace(&mut found, rest))?;
                found.sort_by_key(|file| Reverse(file.size));
                if self.tally.lock().wrong() > 0 {
                    break;
                }
            }
            self.share_out(&found)?;
            if self.is_over() {
                break;
            }
        }
        Ok(())
    }

    /// Works on some files. Those that others use get their turn after the others, and are then waited for.
    fn share_out(&self, files: &[File]) -> Result<(), Failure> {
        let later = share_out(files, self.workers, &|file| self.do_one(file, false))?;
        share_out(&later, self.workers, &|file| self.do_one(file, true))?;
        Ok(())
    }

    /// Whether no further file is to be begun.
    fn is_over(&self) -> bool {
        let tally = self.tally.lock();
        let most = self.context.get::<Portion>("max-failures");
        self.context.is_cancelled() || most.is_some_and(|most| tally.wrong() > most.of(tally.files))
    }

    /// Works on a file; true if it is to have another turn.
    fn do_one(&self, file: &File, wait: bool) -> bool {
        if self.is_over() {
            return false;
        }
        if self.journal.as_ref().is_some_and(|journal| journal.has(file)) {
            self.tally.lock().unchanged += 1;
            return false;
        }
        let began = Instant::now();
        let answer = self.ask(file, wait);
        // Its connections are closed.
        db::let_go(&file.path);
        let Some(answer) = answer else { return true };
        if !file.path.exists() {
            self.tally.lock().vanished += 1;
            return false;
        }
        let rows = self.count(&answer, &file.path);
        if let Some(rate) = self.tuning.rows_per_second {
            let due = Duration::from_millis(rows.saturating_mul(1000) / rate.max(1));
            threads::rest(due.saturating_sub(began.elapsed()), &self.context.cancel);
        }
        if answer.outcome == Outcome::Stopped && self.tuning.window.is_some() {
            self.context.cancel.store(true, Ordering::Relaxed);
        }
        if let (Outcome::Done, Some(journal)) = (answer.outcome, &self.journal) {
            journal.add(&file.path);
        }
        false
    }

    /// Runs the command on one file as if it had been named alone; `None` if others use the file, unless they
    /// are to be waited for.
    fn ask(&self, file: &File, wait: bool) -> Option<Answer> {
        let answer = Arc::default();
        let context = Context {
            db: file.path.clone(),
            answer: Some(Arc::clone(&answer)),
            ..self.context.clone()
        };
        let checked = context.check_names(&file.path).map_err(Failure::from);
        let told = checked.and_then(|()| match &self.at_once {
            Some(at_once) if !wait && engine::may_run_at_once(file.size) => at_once.run(&context),
            _ => dispatch(&context).map(Some),
        });
        match told {
            Ok(outcome) => outcome.and_then(|_| answer.lock().take()),
            Err(mut failure) => {
                let name = context.cli.migration();
                failure.message = filled_in(&failure.message, name, &file.path);
                Some(Answer::new(&failure.ending(), &failure.details))
            }
        }
    }

    /// Counts a file and shows what it came to; returns the rows that were written.
    fn count(&self, answer: &Answer, path: &Path) -> u64 {
        let about: Value = serde_json::from_str(&answer.json).unwrap_or_default();
        let mut tally = self.tally.lock();
        tally.add(answer, &about, path);
        if self.context.flag("json") {
            let (path, rest) = (json!(path.to_string_lossy()), answer.json.get(1..).unwrap_or("}"));
            // One that cannot be written fails again at the end, and is told there.
            let _ = output::print(&format!("{{\"db\":{path},{rest}\n"));
        }
        self.show.show(tally.progress(self.began.elapsed().as_secs_f64()));
        about["rows_written"].as_u64().unwrap_or(0)
    }
}

/// What one file came to.
#[derive(Debug)]
pub(super) struct Answer {
    outcome: Outcome,
    /// Why it is not in order.
    reason: Option<String>,
    /// The object that `--json` shows.
    json: String,
}

impl Answer {
    pub fn new(ending: &Ending<'_>, about: &impl Serialize) -> Self {
        Self {
            outcome: ending.outcome,
            reason: ending.reason.filter(|_| ending.outcome != Outcome::Done).map(str::to_owned),
            json: ending.json(about).unwrap_or_default(),
        }
    }
}

/// The short way of `run`, which small files are tried with first.
struct AtOnce {
    migration: Migration,
    options: RunOptions,
}

impl AtOnce {
    /// `None` for a migration that each file has to know by its id.
    fn of(context: &Context) -> Result<Option<Self>, Failure> {
        let file = Path::new(context.name());
        let is_long = context.flag("follow") || context.get::<String>("deltas").is_some();
        if !file.is_file() || is_long {
            return Ok(None);
        }
        let options = RunOptions { close: context.flag("close"), ..context.options()? };
        Ok(Some(Self { migration: Migration::load(file)?, options }))
    }

    /// What is remembered of this migration's files, in the working directory.
    fn journal(&self) -> Result<Journal, Failure> {
        let Migration { id, digest, .. } = &self.migration;
        let path = PathBuf::from(format!("{id}.files"));
        let close = if self.options.close { " closed" } else { "" };
        let work = format!("dotfill 1 {id} {}{close}", db::hex(&digest[..]));
        Journal::open(&path, &work).map_err(|error| {
            let path = path.display();
            Failure::refused(format!(
                "{path}: cannot write down which files are done: {error}; run the command in a folder \
                 that can be written, or with --recheck, which needs no such list"
            ))
        })
    }

    /// `None` if the file needs the long way.
    fn run(&self, context: &Context) -> Result<Option<Outcome>, Failure> {
        if let Some(skipped) = ramp::skip(context)? {
            return Ok(Some(skipped));
        }
        match engine::run_at_once(&context.db, &self.migration, &self.options, &Quiet) {
            Ok(report) => report.map(|report| crate::cli::run::tell(&report, context)).transpose(),
            Err(RunError::Db(error)) if error.is_busy() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// What all files have come to so far.
#[derive(Default)]
struct Tally {
    /// Files that are there.
    files: usize,
    /// Done by an earlier command, and unchanged: not opened.
    unchanged: usize,
    /// Without content: their application is about to create them.
    empty: usize,
    vanished: usize,
    /// The others, by the exit code that each would have had alone.
    outcomes: BTreeMap<u8, usize>,
    rows: u64,
    causes: BTreeMap<String, Cause>,
    /// What `plan` has estimated for some of the files: rows, bytes of disk, seconds.
    planned: Vec<[f64; 3]>,
}

/// Why files are not in order.
#[derive(Clone, Debug, Serialize)]
struct Cause {
    #[serde(rename = "cause")]
    says: String,
    outcome: Outcome,
    files: usize,
    /// One of the files, and the row if it is one.
    example: String,
}

/// Lines for people.
type Lines = Vec<(&'static str, String)>;

impl Tally {
    /// Counts a file, of which `about` is the JSON.
    fn add(&mut self, answer: &Answer, about: &Value, path: &Path) {
        let outcome = answer.outcome;
        *self.outcomes.entry(outcome.code()).or_default() += 1;
        let rows = ["rows_total", "rows_compared", "rows_verified"];
        self.rows += rows.into_iter().find_map(|key| about[key].as_u64()).unwrap_or(0);
        self.planned.extend(planned(about));
        let Some(reason) = &answer.reason else { return };
        let (says, row) = cause(reason, path);
        let key: String = says.chars().filter(|c| !c.is_ascii_digit()).collect();
        let path = path.display();
        let example = row.map_or_else(|| path.to_string(), |row| format!("{path}, {row}"));
        let known = self.causes.entry(format!("{} {key}", outcome.code()));
        known.or_insert(Cause { says, outcome, files: 0, example }).files += 1;
    }

    /// Files that ended in one of these ways.
    fn of(&self, outcomes: &[Outcome]) -> usize {
        outcomes.iter().filter_map(|outcome| self.outcomes.get(&outcome.code())).sum()
    }

    fn wrong(&self) -> usize {
        self.of(&WORST_FIRST)
    }

    fn right(&self) -> usize {
        self.of(&[Outcome::Done]) + self.unchanged
    }

    /// Files that were not begun.
    fn left(&self) -> usize {
        self.files.saturating_sub(self.right() + self.wrong() + self.vanished)
    }

    fn outcome(&self) -> Outcome {
        let worst = WORST_FIRST.into_iter().find(|outcome| self.of(&[*outcome]) > 0);
        let stopped = (self.left() > 0).then_some(Outcome::Stopped);
        worst.or(stopped).unwrap_or(Outcome::Done)
    }

    /// Why files are not in order, the most frequent cause first.
    fn causes(&self) -> Vec<&Cause> {
        let mut causes: Vec<&Cause> = self.causes.values().collect();
        causes.sort_by_cached_key(|cause| Reverse(cause.files));
        causes
    }

    fn rate(&self, seconds: f64) -> f64 {
        float(self.rows) / seconds.max(1e-9)
    }

    /// `1,200 of 100,000 files, 3 failed, 410,000 rows/s, 3 min 20 s left`.
    fn progress(&self, seconds: f64) -> Told {
        let (done, files) = (self.outcomes.values().sum::<usize>() as u64, self.files as u64);
        let left = seconds * float(files.saturating_sub(done)) / float(done.max(1));
        let failed = match self.wrong() {
            0 => String::new(),
            failed => format!(", {} failed", units::count(failed as u64)),
        };
        let (some, of, left) = (units::count(done), units::count(files), units::seconds(left));
        let rate = units::rate(self.rate(seconds), "rows");
        Told {
            steps: (STEPS * done).checked_div(files).unwrap_or(0),
            line: format!("{some} of {of} files{failed}, {rate}, {left} left"),
            ..Told::default()
        }
    }

    /// `92,998 files verified, 7,000 failed`.
    fn headline(&self, done: &str) -> String {
        let right = self.right();
        let files = if right == 1 { "file" } else { "files" };
        let more = [
            (self.of(&[Outcome::Failed, Outcome::Refused]), "failed"),
            (self.of(&[Outcome::Diverged]), "differ"),
            (self.of(&[Outcome::Blocked]), "blocked"),
            (self.of(&[Outcome::OverBudget]), "over budget"),
            (self.of(&[Outcome::InProgress]), "in progress elsewhere"),
            (self.of(&[Outcome::Stopped]), "not done"),
            (self.left(), "not begun"),
            (self.empty, "empty"),
            (self.vanished, "vanished meanwhile"),
        ];
        let more = more.into_iter().filter(|(files, _)| *files > 0);
        more.fold(
            format!("{} {files} {done}", units::count(right as u64)),
            |text, (files, what)| format!("{text}, {} {what}", units::count(files as u64)),
        )
    }

    fn json(&self, seconds: f64) -> Value {
        json!({
            "files": self.files,
            "files_done": self.right(),
            "files_unchanged": self.unchanged,
            "files_failed": self.wrong(),
            "files_not_begun": self.left(),
            "files_empty": self.empty,
            "files_vanished": self.vanished,
            "rows": self.rows,
            "seconds": seconds,
            "causes": self.causes(),
        })
    }

    fn lines(&self, is_run: bool, place: Option<String>, seconds: f64) -> Lines {
        let time = match self.rows {
            0 => units::seconds(seconds),
            _ => units::work_time(seconds, self.rate(seconds), 0.0),
        };
        let mut lines = vec![("time", time)];
        let lists = |place| ("done", format!("{place} lists what need not be opened again"));
        lines.extend(place.map(lists));
        if is_run && self.wrong() > 0 {
            let what = "correct them, then repeat the command with --retry";
            lines.push(("next", what.to_owned()));
        } else if self.left() > 0 {
            lines.push(("next", "the same command continues".to_owned()));
        }
        lines
    }

    /// What `plan` expects of `all` files, from those that it has looked at: for machines, and for people.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "for people")]
    fn estimate(&self, all: usize) -> (Value, Lines) {
        let some = self.of(&[Outcome::Done]);
        let scale = float(all as u64) / float(some.max(1) as u64);
        let sum = |at: usize| self.planned.iter().fold(0.0, |sum, one| sum + one[at]) * scale;
        let (rows, file_bytes, seconds) = (sum(0), sum(1), sum(2) / float(workers() as u64));
        let about = json!({
            "files": all,
            "files_sampled": some,
            "rows": rows.round(),
            "file_bytes": file_bytes.round(),
            "seconds": seconds,
        });
        let files = units::count(all as u64);
        let lines = vec![
            ("files", format!("{files} in all, which the numbers below are for")),
            ("rows", units::count(rows as u64)),
            ("disk", format!("{} more", units::bytes(file_bytes as u64))),
            ("time", units::seconds(seconds)),
        ];
        (about, lines)
    }
}

/// The rows, bytes of disk and seconds of each change and index in the JSON of a plan.
fn planned(about: &Value) -> impl Iterator<Item = [f64; 3]> {
    let each = |key| about[key].as_array().into_iter().flatten();
    let changes = each("changes").filter_map(|change| {
        let cost = change["costs"].as_array()?.iter().find(|cost| cost["chosen"] == true)?;
        Some([&change["rows"], &cost["file_bytes"], &cost["seconds"]])
    });
    let indexes =
        each("indexes").map(|one| [&one["rows"], &one["file_bytes"], &one["lock_seconds"]]);
    changes.chain(indexes).map(|numbers| numbers.map(|number| number.as_f64().unwrap_or(0.0)))
}

/// What a message says of the cause, without what differs from file to file; and the row, if it names one.
fn cause(message: &str, path: &Path) -> (String, Option<String>) {
    let path = format!("{}: ", path.display());
    let says = message.rsplit_once(&path).map_or(message, |(_, says)| says);
    let says = says.split_once(" has failed: ").map_or(says, |(_, why)| why);
    let says = says.strip_prefix("table ").unwrap_or(says);
    let says = says.split_once("; ").map_or(says, |(says, _)| says);
    let Some((table, rest)) = says.split_once(", row (") else { return (says.to_owned(), None) };
    match rest.split_once("): ") {
        Some((key, why)) => (format!("{table}: {why}"), Some(format!("row ({key})"))),
        None => (says.to_owned(), None),
    }
}

/// `6,991  machines: malformed JSON  tenants/17.db, row (1)`.
fn table(causes: &[&Cause]) -> String {
    let shown = &causes[..causes.len().min(CAUSES)];
    let count = |cause: &&Cause| units::count(cause.files as u64);
    let files = shown.first().map_or(0, |most| count(most).len());
    let width = shown.iter().map(|cause| cause.says.chars().count()).max().unwrap_or(0).min(60);
    let line = |one| format!("  {:>files$}  {:width$}  {}\n", count(one), one.says, one.example);
    let text: String = shown.iter().map(line).collect();
    match causes.len().saturating_sub(CAUSES) {
        0 => text,
        more => format!("{text}  and {more} further causes, which --json lists\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_the_same_in_every_file() {
        let of = |message: &str| cause(message, Path::new("a/17.db"));
        let (says, row) =
            of("migration m has failed: table machines, row (1): malformed JSON; correct");
        assert_eq!((says.as_str(), row.as_deref()), ("machines: malformed JSON", Some("row (1)")));
        let (says, row) = of("m.toml, table: a/17.db: no table \"machines\"; check the name");
        assert_eq!((says.as_str(), row), ("no table \"machines\"", None));
    }
}
