//! The results of all databases: counts, causes of failure, and the summary for people and JSON.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::{Value, json};

use crate::cli::args::Verb;
use crate::cli::files::workers;
use crate::cli::outcome::Outcome;
use crate::cli::part::Answer;
use crate::cli::progress::{STEPS, Told};
use crate::cli::units::{self, float};
use crate::text::message::shared_cause;

/// The most causes that the text summary shows.
const CAUSES_SHOWN: usize = 20;
/// The most paths that the text summary shows for one cause.
const PATHS_SHOWN: usize = 20;

/// What has become of one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    NotBegun,
    /// Finished by an earlier run and unchanged since: not opened.
    Unchanged,
    /// The command had nothing to do there.
    Idle,
    /// With the exit code that the command would have had on this database alone.
    Ended(u8),
}

/// The latest result of each database.
#[derive(Default)]
pub(super) struct Tally {
    /// Files of size zero: their application is about to create them.
    pub empty: usize,
    /// Entries that are not databases.
    pub skipped: Vec<PathBuf>,
    /// Databases that were not found. They also count as failed.
    pub missing: BTreeSet<PathBuf>,
    /// Databases in which `status` has found that the migration has not started. They count as failed too.
    pub unstarted: BTreeSet<PathBuf>,
    results: BTreeMap<PathBuf, (State, u64)>,
    counts: BTreeMap<State, usize>,
    reasons: BTreeMap<PathBuf, (Outcome, String)>,
    rows: u64,
    /// Of each database that has any: the rows that were skipped, and those that were left to the application.
    untouched: BTreeMap<PathBuf, [u64; 2]>,
    /// The estimates of `plan`: rows, bytes of disk, seconds.
    planned: Vec<[f64; 3]>,
    /// What `shrink` has left in all databases, or has found there with `--dry-run`.
    free_bytes: u64,
    packable_bytes: u64,
    /// The sizes of the shrunk databases, before and after.
    shrunk_bytes: [u64; 2],
    /// Whether a database has reported a file that was already finished.
    ran_earlier: bool,
}

/// A reason that several databases share.
#[derive(Clone, Debug, Serialize)]
struct Cause {
    #[serde(rename = "cause")]
    says: String,
    outcome: Outcome,
    files: usize,
    /// One of the databases, and the row if there is one.
    example: String,
    #[serde(skip)]
    others: Vec<String>,
}

/// Labelled lines of the text summary.
type Lines = Vec<(&'static str, String)>;

impl Tally {
    /// Sets the state of a database, replacing any earlier result.
    pub fn set(&mut self, path: &Path, state: State) {
        self.set_with_rows(path, state, 0);
    }

    fn set_with_rows(&mut self, path: &Path, state: State, rows: u64) {
        if let Some((before, rows)) = self.results.insert(path.to_owned(), (state, rows)) {
            *self.counts.entry(before).or_default() -= 1;
            self.rows -= rows;
        }
        *self.counts.entry(state).or_default() += 1;
        self.rows += rows;
        self.reasons.remove(path);
        self.untouched.remove(path);
        self.missing.remove(path);
        self.unstarted.remove(path);
    }

    /// Records a result whose JSON is `about`. Returns whether its reason differs from the last.
    pub fn add(&mut self, path: &Path, answer: &Answer, about: &Value) -> bool {
        let is_news = self.reasons.get(path).map(|(_, reason)| reason) != answer.reason.as_ref();
        let steps = about["migrations"].as_array().into_iter().flatten();
        let rows = ["rows_total", "rows_compared", "rows_verified"];
        let rows = rows.into_iter().find_map(|key| about[key].as_u64()).unwrap_or(0);
        self.set_with_rows(path, State::Ended(answer.outcome.code()), rows);
        let counts = steps
            .clone()
            .chain([about])
            .map(untouched)
            .fold([0, 0], |sum, one| [sum[0] + one[0], sum[1] + one[1]]);
        if counts != [0, 0] {
            self.untouched.insert(path.to_owned(), counts);
        }
        self.planned.extend(steps.chain([about]).flat_map(planned));
        self.free_bytes += about["bytes_free"].as_u64().unwrap_or(0);
        self.packable_bytes += about["bytes_packable"].as_u64().unwrap_or(0);
        self.ran_earlier |= about["ran_earlier"] == true;
        let shrink = about.get("shrink").unwrap_or(about);
        for (sum, key) in self.shrunk_bytes.iter_mut().zip(["bytes_before", "bytes_after"]) {
            *sum += shrink[key].as_u64().unwrap_or(0);
        }
        if let Some(reason) = &answer.reason {
            self.reasons.insert(path.to_owned(), (answer.outcome, reason.clone()));
        }
        is_news
    }

    pub fn has(&self, path: &Path) -> bool {
        self.results.contains_key(path)
    }

    /// Whether the command succeeded on a database.
    pub fn is_done(&self, path: &Path) -> bool {
        let state = self.results.get(path).map(|(state, _)| *state);
        matches!(state, Some(State::Unchanged | State::Idle | State::Ended(0)))
    }

    /// Whether an earlier command had finished any database.
    pub fn has_run_earlier(&self) -> bool {
        self.ran_earlier || self.count(State::Unchanged) > 0
    }

    pub fn files(&self) -> usize {
        self.results.len()
    }

    pub fn failed(&self) -> usize {
        self.ended(&Outcome::WORST_FIRST)
    }

    fn count(&self, state: State) -> usize {
        self.counts.get(&state).copied().unwrap_or(0)
    }

    fn ended(&self, outcomes: &[Outcome]) -> usize {
        outcomes.iter().map(|outcome| self.count(State::Ended(outcome.code()))).sum()
    }

    fn done(&self) -> usize {
        self.ended(&[Outcome::Done]) + self.count(State::Unchanged)
    }

    pub fn outcome(&self) -> Outcome {
        let worst = Outcome::WORST_FIRST.into_iter().find(|outcome| self.ended(&[*outcome]) > 0);
        let stopped = (self.count(State::NotBegun) > 0).then_some(Outcome::Stopped);
        worst.or(stopped).unwrap_or(Outcome::Done)
    }

    /// The causes of failure, most frequent first.
    fn causes(&self) -> Vec<Cause> {
        let mut causes = BTreeMap::new();
        for (path, (outcome, reason)) in &self.reasons {
            let (says, row) = shared_cause(reason, path);
            let key: String = says.chars().filter(|c| !c.is_ascii_digit()).collect();
            let path = path.display();
            let example = row.map_or_else(|| path.to_string(), |row| format!("{path}, {row}"));
            let known = causes.entry((outcome.code(), key)).and_modify(|known: &mut Cause| {
                known.others.push(example.clone());
            });
            let others = Vec::new();
            known.or_insert(Cause { says, outcome: *outcome, files: 0, example, others }).files +=
                1;
        }
        let mut causes: Vec<Cause> = causes.into_values().collect();
        causes.sort_by_key(|cause| Reverse(cause.files));
        causes
    }

    /// `6,991  machines: malformed JSON  tenants/17.db, row (1)`, and a line for each further path.
    pub fn cause_table(&self) -> String {
        let causes = self.causes();
        let shown = &causes[..causes.len().min(CAUSES_SHOWN)];
        let count = |cause: &Cause| units::count(cause.files as u64);
        let digits = shown.first().map_or(0, |most| count(most).len());
        let width = shown.iter().map(|cause| cause.says.chars().count()).max().unwrap_or(0).min(60);
        let line = |count: &str, says: &str, path: &str| {
            format!("  {count:>digits$}  {says:width$}  {path}\n")
        };
        let mut text = String::new();
        for cause in shown {
            text += &line(&count(cause), &cause.says, &cause.example);
            text.extend(cause.others.iter().take(PATHS_SHOWN - 1).map(|path| line("", "", path)));
            if let more @ 1.. = cause.files.saturating_sub(PATHS_SHOWN) {
                text += &line(
                    "",
                    "",
                    &format!("and {} more; --json lists all", units::count(more as u64)),
                );
            }
        }
        match causes.len().saturating_sub(CAUSES_SHOWN) {
            0 => text,
            more => format!("{text}  and {more} more causes; --json lists all\n"),
        }
    }

    fn rate(&self, seconds: f64) -> f64 {
        float(self.rows) / seconds.max(1e-9)
    }

    /// `1,200 of 100,000 databases, 3 failed, 410,000 rows/s, 3 min 20 s left`.
    pub fn progress(&self, seconds: f64) -> Told {
        let (done, files) =
            ((self.done() + self.failed() + self.count(State::Idle)) as u64, self.files() as u64);
        let opened = done - self.count(State::Unchanged) as u64;
        let left = seconds * float(files.saturating_sub(done)) / float(opened.max(1));
        let failed = match self.failed() {
            0 => String::new(),
            failed => format!(", {} failed", units::count(failed as u64)),
        };
        let (some, of, left) = (units::count(done), units::count(files), units::seconds(left));
        let rate = units::rate(self.rate(seconds), "rows");
        Told {
            steps: (STEPS * done).checked_div(files).unwrap_or(0),
            line: format!("{some} of {of} databases{failed}, {rate}, {left} left"),
            ..Told::default()
        }
    }

    /// `92,998 databases verified, 7,000 failed`.
    pub fn headline(&self, success: &str) -> String {
        let files = if self.done() == 1 { "database" } else { "databases" };
        let unstarted = |outcome: Outcome| {
            let has_ended_so =
                |path: &&PathBuf| self.results[*path].0 == State::Ended(outcome.code());
            self.unstarted.iter().filter(has_ended_so).count()
        };
        let failed = self.ended(&[Outcome::Failed, Outcome::Refused]);
        let more = [
            (self.count(State::Idle), "with nothing to do"),
            (failed - self.missing.len() - unstarted(Outcome::Refused), "failed"),
            (self.missing.len(), "not found"),
            (self.ended(&[Outcome::Diverged]), "differ"),
            (self.ended(&[Outcome::Blocked]), "blocked"),
            (self.ended(&[Outcome::OverBudget]), "over budget"),
            (self.ended(&[Outcome::InProgress]), "in progress elsewhere"),
            (self.ended(&[Outcome::Stopped]) - unstarted(Outcome::Stopped), "unfinished"),
            (self.count(State::NotBegun) + self.unstarted.len(), "not started"),
            (self.empty, "empty"),
        ];
        let more = more.into_iter().filter(|(files, _)| *files > 0);
        more.fold(
            format!("{} {files} {success}", units::count(self.done() as u64)),
            |text, (files, what)| format!("{text}, {} {what}", units::count(files as u64)),
        )
    }

    pub fn json(&self, seconds: f64) -> Value {
        let mut about = json!({
            "files": self.files(),
            "files_done": self.done() + self.count(State::Idle),
            "files_unchanged": self.count(State::Unchanged),
            "files_idle": self.count(State::Idle),
            "files_failed": self.failed(),
            "files_not_begun": self.count(State::NotBegun),
            "files_empty": self.empty,
            "files_vanished": self.missing.len(),
            "files_skipped": self.skipped.len(),
            "rows": self.rows,
            "seconds": seconds,
            "causes": self.causes(),
        });
        if let [before @ (1..), after] = self.shrunk_bytes {
            about["bytes_before"] = before.into();
            about["bytes_after"] = after.into();
        }
        about
    }

    pub fn lines(&self, verb: Verb, journal: Option<String>, seconds: f64) -> Lines {
        let time = match self.rows {
            0 => units::seconds(seconds),
            _ => {
                format!("{}, {}", units::seconds(seconds), units::rate(self.rate(seconds), "rows"))
            }
        };
        let mut lines = vec![("time", time)];
        for (at, what) in
            ["skipped after an error", "left as the application wrote them"].into_iter().enumerate()
        {
            let rows: u64 = self.untouched.values().map(|counts| counts[at]).sum();
            if rows > 0 && verb == Verb::Run {
                lines.push((
                    "rows",
                    format!("{} {what}; --json has each database's count", units::count(rows)),
                ));
            }
        }
        if self.shrunk_bytes[0] > 0 {
            let [before, after] = self.shrunk_bytes.map(units::bytes);
            lines.push(("size", format!("{before} before, and {after} now")));
        }
        if verb == Verb::Shrink && self.free_bytes + self.packable_bytes > 0 {
            let [free, packable] = [self.free_bytes, self.packable_bytes].map(units::bytes);
            lines.push((
                "space",
                format!("{free} are free; --pack would return about {packable} more"),
            ));
        }
        if !self.skipped.is_empty() {
            let names: Vec<_> =
                self.skipped.iter().take(3).map(|path| path.to_string_lossy()).collect();
            let more = match self.skipped.len() - names.len() {
                0 => String::new(),
                more => format!(" and {} more", units::count(more as u64)),
            };
            lines.push(("skipped", format!("not databases: {}{more}", names.join(", "))));
        }
        let saved =
            |path| ("progress", format!("saved in {path}; a rerun skips finished databases"));
        lines.extend(journal.map(saved));
        let is_resumable = matches!(self.outcome(), Outcome::Stopped | Outcome::OverBudget)
            && matches!(verb, Verb::Run | Verb::Close | Verb::Rollback | Verb::Shrink);
        if is_resumable {
            lines.push(("next", "the same command continues".to_owned()));
        } else if verb == Verb::Run && self.failed() > 0 {
            lines.push((
                "next",
                "fix the causes, then repeat the command (for a TOML file, with --retry)"
                    .to_owned(),
            ));
        }
        lines
    }

    /// Scales the estimates of the sampled databases to `all` of them, as JSON and as text.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "for people")]
    pub fn estimate(&self, all: usize) -> (Value, Lines) {
        let some = self.ended(&[Outcome::Done]);
        let scale = float(all as u64) / float(some.max(1) as u64);
        let sum = |at: usize| self.planned.iter().fold(0.0, |sum, one| sum + one[at]) * scale;
        let (rows, file_bytes, seconds) = (sum(0), sum(1), sum(2) / float(workers() as u64));
        let about = json!({
            "files": all,
            "files_sampled": some,
            "rows": rows.round(),
            "file_bytes": file_bytes.round(),
            "seconds": seconds,
            "causes": self.causes(),
        });
        let files = units::count(all as u64);
        let lines = vec![
            ("databases", format!("{files} in all; the figures below are totals")),
            ("rows", units::count(rows as u64)),
            ("disk", format!("{} more", units::bytes(file_bytes as u64))),
            ("time", units::seconds(seconds)),
        ];
        (about, lines)
    }
}

/// The rows, bytes of disk and seconds of each change, index and statement in the JSON of a plan.
fn planned(about: &Value) -> impl Iterator<Item = [f64; 3]> {
    let each = |key| about[key].as_array().into_iter().flatten();
    let changes = each("changes").filter_map(|change| {
        let cost = change["costs"].as_array()?.iter().find(|cost| cost["chosen"] == true)?;
        Some([&change["rows"], &cost["file_bytes"], &cost["seconds"]])
    });
    let indexes =
        each("indexes").map(|one| [&one["rows"], &one["file_bytes"], &one["lock_seconds"]]);
    let statements =
        each("statements").map(|one| [&one["rows_total"], &one["undo_bytes"], &one["seconds"]]);
    let all = changes.chain(indexes).chain(statements);
    all.map(|numbers| numbers.map(|number| number.as_f64().unwrap_or(0.0)))
}

/// The skipped rows in the JSON of a run, and the rows that keep the application's value instead of the migration's.
fn untouched(about: &Value) -> [u64; 2] {
    let left = about["rows_left_matching"].as_u64().or(about["rows_user_owned"].as_u64());
    [about["rows_skipped"].as_u64().unwrap_or(0), left.unwrap_or(0)]
}
