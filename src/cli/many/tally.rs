//! The results of all databases: counts, causes of failure, and the summary for people and JSON.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::{Value, json};

use super::sample::{Sample, Totals};
use crate::cli::args::Verb;
use crate::cli::files::File;
use crate::cli::outcome::Outcome;
use crate::cli::part::Answer;
use crate::cli::progress::{STEPS, Told};
use crate::cli::units::{self, float};
use crate::db::quote::shown;
use crate::job::error::Stop;
use crate::text::message::shared_cause;

/// The most causes that the text summary shows.
const CAUSES_SHOWN: usize = 20;
/// The most paths that the text summary shows for one cause.
const PATHS_SHOWN: usize = 20;

/// For the time that is left: opening a database takes about as long as migrating this much of it.
const OPENING_BYTES: u64 = 256 << 10;

/// What has become of one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    NotBegun,
    /// Finished by an earlier run and unchanged since: not opened.
    Unchanged,
    /// The command had nothing to do there.
    Idle,
    /// It has stopped where `--prepare` or `--stage` has asked it to.
    Staged,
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
    /// The ids of the command's migrations.
    pub ids: Vec<String>,
    /// The word for a database that is [`State::Staged`], if the command has asked for that.
    pub staged: Option<&'static str>,
    /// What `plan` examines.
    pub sample: Sample,
    results: BTreeMap<PathBuf, Entry>,
    /// The databases in each state, and their work.
    counts: BTreeMap<State, (usize, u64)>,
    /// For each migration of a folder, the databases in which it was rolled back.
    undone: BTreeMap<String, usize>,
    /// The first notes of a rollback about what it has kept or lost, and the number of all.
    kept: (Vec<String>, usize),
    /// The warnings of `plan`, by migration, line, name and message: the first of each, and its databases.
    warnings: BTreeMap<(String, u64, String, String), (Value, u64)>,
    reasons: BTreeMap<PathBuf, (Outcome, String)>,
    rows: u64,
    /// Of each database that has any: the rows that were skipped, and those that were left to the application.
    untouched: BTreeMap<PathBuf, [u64; 2]>,
    /// Databases with a SQL file of which `verify` has checked only the record.
    uncompared: BTreeSet<PathBuf>,
    /// What `shrink` has left in all databases, or has found there with `--dry-run`.
    free_bytes: u64,
    packable_bytes: u64,
    /// The sizes of the shrunk databases, before and after.
    shrunk_bytes: [u64; 2],
    /// Whether a database has reported a file that was already finished.
    ran_earlier: bool,
}

#[derive(Clone, Copy)]
struct Entry {
    state: State,
    rows: u64,
    /// Its size, with [`OPENING_BYTES`].
    work: u64,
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

    /// Adds a database that is yet to be processed.
    pub fn expect(&mut self, file: &File) {
        let work = file.size + OPENING_BYTES;
        self.replace(&file.path, Entry { state: State::NotBegun, rows: 0, work });
    }

    fn set_with_rows(&mut self, path: &Path, state: State, rows: u64) {
        let work = self.results.get(path).map_or(0, |entry| entry.work);
        self.replace(path, Entry { state, rows, work });
    }

    fn replace(&mut self, path: &Path, entry @ Entry { state, rows, work }: Entry) {
        if let Some(before) = self.results.insert(path.to_owned(), entry) {
            let count = self.counts.entry(before.state).or_default();
            *count = (count.0 - 1, count.1 - before.work);
            self.rows -= before.rows;
        }
        let count = self.counts.entry(state).or_default();
        *count = (count.0 + 1, count.1 + work);
        self.rows += rows;
        self.reasons.remove(path);
        self.untouched.remove(path);
        self.uncompared.remove(path);
        self.missing.remove(path);
        self.unstarted.remove(path);
    }

    /// Records a result whose JSON is `about`. Returns whether its reason differs from the last.
    pub fn add(&mut self, path: &Path, answer: &Answer, about: &Value) -> bool {
        let is_news = self.reasons.get(path).map(|(_, reason)| reason) != answer.reason.as_ref();
        let steps = about["migrations"].as_array().into_iter().flatten();
        let rows = ["rows_total", "rows_compared", "rows_verified"];
        let rows = rows.into_iter().find_map(|key| about[key].as_u64()).unwrap_or(0);
        let is_staged = self.staged.is_some()
            && answer.outcome == Outcome::Stopped
            && matches!(answer.stop, Some(Stop::Stage(_)));
        let state = if is_staged { State::Staged } else { State::Ended(answer.outcome.code()) };
        self.set_with_rows(path, state, rows);
        let counts = steps
            .clone()
            .chain([about])
            .map(untouched)
            .fold([0, 0], |sum, one| [sum[0] + one[0], sum[1] + one[1]]);
        if counts != [0, 0] {
            self.untouched.insert(path.to_owned(), counts);
        }
        if answer.outcome == Outcome::Done {
            self.sample.add(path, about);
            if steps.chain([about]).any(is_uncompared) {
                self.uncompared.insert(path.to_owned());
            }
        }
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

    /// Notes what a rollback, whose JSON is `about`, has undone and kept.
    pub fn add_rollback(&mut self, path: &Path, about: &Value) {
        let steps = about["migrations"].as_array().into_iter().flatten();
        for step in steps.clone().filter(|it| it["outcome"] == "done" && it["skipped"].is_null()) {
            *self.undone.entry(step["id"].as_str().unwrap_or_default().to_owned()).or_default() +=
                1;
        }
        let notes = steps.chain([about]).filter_map(|step| step["kept"].as_array()).flatten();
        let notes: BTreeSet<&str> = notes.filter_map(Value::as_str).collect();
        let (first, all) = &mut self.kept;
        *all += notes.len();
        let named = notes.iter().map(|note| shown(&format!("{}: {note}", path.display())));
        first.extend(named.take(PATHS_SHOWN - first.len()));
    }

    /// Notes the warnings of a plan whose JSON is `about`.
    pub fn add_warnings(&mut self, about: &Value) {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        for step in about["migrations"].as_array().into_iter().flatten().chain([about]) {
            for one in step["warnings"].as_array().into_iter().flatten().filter(|it| it.is_object())
            {
                let line = one["line"].as_u64().unwrap_or(0);
                let message = without_figures(&text(&one["message"]), &[]);
                let key = (text(&step["id"]), line, text(&one["name"]), message);
                self.warnings.entry(key).or_insert_with(|| (one.clone(), 0)).1 += 1;
            }
        }
    }

    pub fn has(&self, path: &Path) -> bool {
        self.results.contains_key(path)
    }

    /// Whether the command succeeded on a database.
    pub fn is_done(&self, path: &Path) -> bool {
        let state = self.results.get(path).map(|entry| entry.state);
        matches!(state, Some(State::Unchanged | State::Idle | State::Ended(0)))
    }

    /// Whether a database has stopped where the command has asked it to.
    pub fn is_staged(&self, path: &Path) -> bool {
        self.results.get(path).is_some_and(|entry| entry.state == State::Staged)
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
        self.counts.get(&state).map_or(0, |(files, _)| *files)
    }

    fn ended(&self, outcomes: &[Outcome]) -> usize {
        outcomes.iter().map(|outcome| self.count(State::Ended(outcome.code()))).sum()
    }

    fn done(&self) -> usize {
        self.ended(&[Outcome::Done]) + self.count(State::Unchanged)
    }

    pub fn outcome(&self) -> Outcome {
        let worst = Outcome::WORST_FIRST.into_iter().find(|outcome| self.ended(&[*outcome]) > 0);
        let unfinished = self.count(State::NotBegun) + self.count(State::Staged);
        let stopped = (unfinished > 0).then_some(Outcome::Stopped);
        worst.or(stopped).unwrap_or(Outcome::Done)
    }

    /// The causes of failure, most frequent first.
    fn causes(&self) -> Vec<Cause> {
        let mut causes = BTreeMap::new();
        for (path, (outcome, reason)) in &self.reasons {
            let (says, row) = shared_cause(reason, path);
            let key = without_figures(&says, &self.ids);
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
        let files = self.files() as u64;
        let done = files - self.count(State::NotBegun) as u64;
        let work = |is_wanted: fn(&State) -> bool| {
            let wanted = self.counts.iter().filter(|(state, _)| is_wanted(state));
            float(wanted.map(|(_, (_, work))| work).sum())
        };
        let opened = work(|state| !matches!(state, State::NotBegun | State::Unchanged));
        let left = seconds * work(|state| *state == State::NotBegun) / opened.max(1.0);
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
        let success = if self.uncompared.is_empty() { success } else { "finished" };
        let files = if self.done() == 1 { "database" } else { "databases" };
        let unstarted = |outcome: Outcome| {
            let has_ended_so =
                |path: &&PathBuf| self.results[*path].state == State::Ended(outcome.code());
            self.unstarted.iter().filter(has_ended_so).count()
        };
        let failed = self.ended(&[Outcome::Failed, Outcome::Refused]);
        let more = [
            (self.count(State::Staged), self.staged.unwrap_or_default()),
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
        if self.staged.is_some() {
            about["files_staged"] = self.count(State::Staged).into();
        }
        if !self.undone.is_empty() {
            about["rolled_back"] = json!(self.undone);
        }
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
        let mut lines = self.rollback_lines();
        lines.push(("time", time));
        for (at, what) in
            ["skipped after an error", "left as the application wrote them"].into_iter().enumerate()
        {
            let rows: u64 = self.untouched.values().map(|counts| counts[at]).sum();
            if rows > 0 && verb == Verb::Run {
                let dbs = self.untouched.iter().filter(|(_, counts)| counts[at] > 0);
                let (rows, dbs) = (units::count(rows), first_few(dbs.map(|(path, _)| path)));
                lines.push((
                    "rows",
                    format!("{rows} {what}, in {dbs}; --json has each database's count"),
                ));
            }
        }
        if !self.uncompared.is_empty() {
            let dbs = first_few(self.uncompared.iter());
            let why = "checked when the file ran; the record of that is intact";
            lines.push(("rows", format!("not compared again in {dbs}: {why}")));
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
            lines.push(("skipped", format!("not databases: {}", first_few(self.skipped.iter()))));
        }
        let saved =
            |path| ("progress", format!("saved in {path}; a rerun skips finished databases"));
        lines.extend(journal.map(saved));
        let is_resumable = matches!(self.outcome(), Outcome::Stopped | Outcome::OverBudget)
            && matches!(verb, Verb::Run | Verb::Close | Verb::Rollback | Verb::Shrink);
        if self.count(State::Staged) + self.done() == self.files()
            && self.outcome() != Outcome::Done
        {
            lines.push((
                "next",
                "the same command without --prepare and --stage finishes".to_owned(),
            ));
        } else if is_resumable {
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

    /// The migrations that a rollback has undone, newest first, and its notes.
    fn rollback_lines(&self) -> Lines {
        let undone = self.ids.iter().rev().filter_map(|id| {
            let files = units::several(*self.undone.get(id)? as u64, "database");
            Some(("undone", format!("{id}, in {files}")))
        });
        let (first, all) = &self.kept;
        let more = (*all > first.len()).then(|| {
            format!("and {} more; --json lists all", units::count((all - first.len()) as u64))
        });
        undone.chain(first.iter().cloned().chain(more).map(|note| ("note", note))).collect()
    }

    /// The estimate of `plan` for all databases, as JSON and as text, if `at_once` of them make progress at a time.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "for people")]
    pub fn estimate(&self, at_once: usize) -> (Value, Lines) {
        let (all, some) = (self.sample.all, self.ended(&[Outcome::Done]));
        let Totals { rows, file_bytes, seconds } = self.sample.totals(at_once);
        let warnings = self.warnings.iter().map(|((id, ..), (warning, dbs))| {
            let mut warning = warning.clone();
            (warning["id"], warning["files"]) = (json!(id), json!(dbs));
            warning
        });
        let about = json!({
            "files": all,
            "files_sampled": some,
            "warnings": warnings.collect::<Vec<_>>(),
            "rows": rows.round(),
            "file_bytes": file_bytes.round(),
            "seconds": seconds,
            "causes": self.causes(),
        });
        let files = units::count(all as u64);
        let mut lines = vec![
            ("databases", format!("{files} in all; the figures below are totals")),
            ("rows", units::count(rows as u64)),
            ("disk", format!("{} more", units::bytes(file_bytes as u64))),
            ("time", units::seconds(seconds)),
        ];
        for ((id, line, name, _), (warning, dbs)) in &self.warnings {
            let [message, remedy] =
                ["message", "remedy"].map(|key| shown(warning[key].as_str().unwrap_or_default()));
            let dbs = units::several(*dbs, "examined database");
            lines.push(("warning", format!("{id}, line {line}, {name}, in {dbs}: {message}")));
            lines.push(("remedy", remedy));
        }
        (about, lines)
    }
}

/// The skipped rows in the JSON of a run, and the rows that keep the application's value instead of the migration's.
fn untouched(about: &Value) -> [u64; 2] {
    let left = about["rows_left_matching"].as_u64().or(about["rows_user_owned"].as_u64());
    [about["rows_skipped"].as_u64().unwrap_or(0), left.unwrap_or(0)]
}

/// Whether this is the JSON of `verify` for a SQL file of which it has compared no row.
fn is_uncompared(about: &Value) -> bool {
    about["rows_compared"] == 0 && about["changes"].as_array().is_some_and(Vec::is_empty)
}

/// `a.db, b.db, c.db and 7 more`.
fn first_few<'p>(mut paths: impl Iterator<Item = &'p PathBuf>) -> String {
    let names: Vec<_> = paths.by_ref().take(3).map(|path| path.to_string_lossy()).collect();
    match paths.count() {
        0 => names.join(", "),
        more => format!("{} and {} more", names.join(", "), units::count(more as u64)),
    }
}

/// A cause without the counts and times in which databases differ. It keeps names, the `ids` of
/// migrations, and the lines of their files.
fn without_figures(cause: &str, ids: &[String]) -> String {
    let is_in_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
    let mut key = String::new();
    for piece in cause.split_inclusive(|c| !is_in_word(c)) {
        let word = piece.trim_end_matches(|c| !is_in_word(c));
        let is_name = word.contains(char::is_alphabetic) || ids.iter().any(|id| id == word);
        let is_kept = is_name || key.ends_with(".sql:");
        key.extend(piece.chars().filter(|c| is_kept || !c.is_ascii_digit() && *c != ','));
    }
    key
}
