//! One command over several migrations on one database: a folder, or several files.
//!
//! The database records which migrations it has run, so the sequence keeps no state. Over many
//! databases, each database goes through the whole sequence on its own.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::outcome::{Ending, Outcome};
use super::part::Answer;
use super::{Context, Failure, dispatch, script, status};
use crate::api::engine::ScriptPlan;
use crate::api::watch::standing::{self, Standing};
use crate::cli::files::{Files, migrations};
use crate::db::{self, threads};
use crate::job::state::Phase;
use crate::migration::{Migration, MigrationId};

/// The commands that take several migrations.
pub(super) const VERBS: [&str; 12] = [
    "plan", "run", "status", "wait", "verify", "close", "rollback", "forget", "stop", "pause",
    "resume", "tune",
];
/// How long `wait` gives a run to get from one migration to the next.
const NEXT_STARTS_WITHIN: Duration = Duration::from_secs(5);

/// Migrations in the order in which they run, all loaded and checked.
#[derive(Debug)]
pub(super) struct Sequence {
    pub migrations: Vec<Migration>,
    pub ids: Vec<String>,
}

impl Sequence {
    /// The migrations that the arguments name; `None` for a single file or id.
    pub fn named_by(
        context: &Context,
        files: Option<&Files>,
    ) -> Result<Option<Arc<Self>>, Failure> {
        let names: Vec<String> = context.cli.all("migration");
        let is_folder =
            |name: &String| Path::new(name).is_dir() && !is_known_id(name, context, files);
        if !VERBS.contains(&context.cli.verb.as_str())
            || names.len() < 2 && !names.iter().any(is_folder)
        {
            return Ok(None);
        }
        check_flags(context)?;
        let mut paths = Vec::new();
        for path in names.iter().map(PathBuf::from) {
            if path.is_dir() {
                paths.extend(migrations::in_folder(&path)?);
            } else if !path.exists() || migrations::is_migration(&path) {
                paths.push(path);
            } else if db::is_database(&path)? {
                let path = path.display();
                return Err(Failure::refused(format!("{path} is a database; name it with --db")));
            } else {
                log::warn!("{} is skipped: it is not a .sql or .toml up migration", path.display());
            }
        }
        if paths.is_empty() {
            return Err(Failure::refused(format!(
                "{}: no migration file found; dotfill looks for *.sql, *.toml, NAME/up.sql and \
                 NAME/migration.sql",
                names.join(", ")
            )));
        }
        migrations::sort(&mut paths);
        paths.dedup();
        Self::load(&paths).map(|sequence| Some(Arc::new(sequence)))
    }

    fn load(paths: &[PathBuf]) -> Result<Self, Failure> {
        let migrations =
            paths.iter().map(|path| Migration::load(path)).collect::<Result<Vec<_>, _>>()?;
        let mut owners = HashMap::new();
        for Migration { id, path, .. } in &migrations {
            if let Some(other) = owners.insert(id, path) {
                let (other, path) = (other.display(), path.display());
                return Err(Failure::refused(format!(
                    "{other} and {path} have the same id, {id}; give each migration its own"
                )));
            }
        }
        let ids = migrations.iter().map(|migration| migration.id.to_string()).collect();
        Ok(Self { migrations, ids })
    }
}

/// Whether a name is the id of a migration, although a folder has the same name.
fn is_known_id(name: &str, context: &Context, files: Option<&Files>) -> bool {
    if MigrationId::new(name).is_err() {
        return false;
    }
    let first = files.and_then(|files| files.list(&|_| false).ok()?.files.into_iter().next());
    let db = first.map_or_else(|| context.db.clone(), |file| file.path);
    standing::read(&db, &[name.to_owned()]).is_ok_and(|all| all.iter().any(Option::is_some))
}

fn check_flags(context: &Context) -> Result<(), Failure> {
    let is_given = |flag: &&str| {
        context.cli.args.try_contains_id(flag).unwrap_or(false)
            && context.cli.args.value_source(flag) == Some(clap::parser::ValueSource::CommandLine)
    };
    match ["follow", "deltas", "against", "to", "url"].into_iter().find(is_given) {
        Some(flag) => Err(Failure::refused(format!(
            "--{flag} takes one migration, not a folder or several files; name its file"
        ))),
        None => Ok(()),
    }
}

/// Runs the command on each migration.
pub(super) fn run(sequence: &Sequence, context: &Context) -> Result<Outcome, Failure> {
    let verb = context.cli.verb.as_str();
    if verb == "status" {
        return status::run(context);
    }
    let mut standings = standing::read(&context.db, &sequence.ids)?;
    let mut order: Vec<usize> = (0..standings.len()).collect();
    if matches!(verb, "rollback" | "forget") {
        order.reverse();
    }
    let (mut answers, mut not_started) = (Vec::<Answer>::new(), Vec::new());
    let mut is_stale = false;
    let mut previews =
        if verb == "plan" { previews(sequence, &standings, context)? } else { HashMap::new() };
    for at in order {
        let has_failed = answers.last().is_some_and(|last| last.outcome != Outcome::Done);
        if has_failed && verb != "verify" || context.is_cancelled() {
            not_started.push(sequence.ids[at].as_str());
            continue;
        }
        if matches!(verb, "run" | "wait") && is_stale {
            // The previous step, or another process, may have changed what this one has to do.
            standings[at] = standing::read(&context.db, &sequence.ids[at..=at])?.pop().flatten();
        }
        let step = Step::new(sequence, &standings, at, context);
        is_stale |= step.reason_to_skip().is_none();
        answers.extend(step.context.capture(|context| match previews.remove(&at) {
            Some(plan) => script::tell_plan(context, &plan?),
            None => step.run(context),
        }));
    }
    summarize(&answers, &not_started, context)
}

/// The plans of the SQL files that will run first and have not begun, each on what those before it leave; by position.
fn previews(
    sequence: &Sequence,
    standings: &[Option<Standing>],
    context: &Context,
) -> Result<HashMap<usize, Result<ScriptPlan, Failure>>, Failure> {
    let is_finished = |at: &usize| standings[*at].as_ref().is_some_and(is_verified);
    let is_new_script = |at: &usize| {
        sequence.migrations[*at].script().is_some()
            && standings[*at].as_ref().is_none_or(|one| one.phase == Phase::RolledBack)
    };
    let positions: Vec<usize> =
        (0..standings.len()).filter(|at| !is_finished(at)).take_while(is_new_script).collect();
    let Some(first) = positions.first() else { return Ok(HashMap::new()) };
    let options = super::plan::run_options(context, &sequence.ids[*first])?;
    let files: Vec<&Migration> = positions.iter().map(|at| &sequence.migrations[*at]).collect();
    Ok(positions.into_iter().zip(script::plan_in_order(context, &files, &options)?).collect())
}

/// One migration of the sequence, with its standing and those of the others.
struct Step<'s> {
    migration: &'s Migration,
    standing: Option<&'s Standing>,
    earlier: &'s [Option<Standing>],
    later: &'s [Option<Standing>],
    context: Context,
}

impl<'s> Step<'s> {
    fn new(
        sequence: &'s Sequence,
        standings: &'s [Option<Standing>],
        at: usize,
        whole: &Context,
    ) -> Self {
        let (migration, mut context) = (&sequence.migrations[at], whole.clone());
        context.part.sequence = None;
        context.part.name = Some(migration.path.display().to_string());
        let (earlier, later) = (&standings[..at], &standings[at + 1..]);
        Self { migration, standing: standings[at].as_ref(), earlier, later, context }
    }

    fn run(&self, context: &Context) -> Result<Outcome, Failure> {
        if let Some(why) = self.reason_to_skip() {
            return self.skip(why, context);
        }
        let verb = context.cli.verb.as_str();
        if verb == "wait" && self.standing.is_none() && !self.earlier.is_empty() {
            self.await_start();
        }
        let is_pending = |one: &Option<Standing>| one.as_ref().is_none_or(|one| !is_verified(one));
        match dispatch(context) {
            Err(failure) if failure.outcome != Outcome::Refused => Err(failure),
            Err(failure)
                if verb == "plan"
                    && self.standing.is_none()
                    && self.earlier.iter().any(is_pending) =>
            {
                let why = "cannot be estimated until the migrations before it have run";
                self.skip(&format!("{why} ({})", failure.message), context)
            }
            // A later migration may have renamed or dropped what this one has filled.
            Err(failure) if self.is_superseded() && matches!(verb, "run" | "plan" | "wait") => {
                log::info!("{}", failure.message);
                self.skip("finished earlier; it no longer fits the schema", context)
            }
            Err(failure) => Err(failure),
            done => done,
        }
    }

    /// Why the command has nothing to do for this migration, if so. A file that was edited after
    /// it ran is not skipped: the command reports the difference.
    fn reason_to_skip(&self) -> Option<&'static str> {
        let verb = self.context.cli.verb.as_str();
        let others = || self.earlier.iter().chain(self.later).flatten();
        let Some(standing) = self.standing else {
            let is_skipped = match verb {
                "rollback" | "forget" => true,
                "pause" | "resume" | "tune" => others().next().is_some(),
                "stop" => others().any(|other| other.is_running),
                _ => false,
            };
            return is_skipped.then_some("not started");
        };
        let is_same = standing.digest == self.migration.digest;
        match (verb, standing.phase) {
            ("run" | "plan" | "close", Phase::Closed) if is_same => Some("closed earlier"),
            ("run" | "plan", _)
                if is_same && standing.is_current && !self.context.flag("close") =>
            {
                Some("finished earlier")
            }
            ("rollback", Phase::RolledBack) => Some("rolled back earlier"),
            ("stop", _) if !standing.is_running && others().any(|other| other.is_running) => {
                Some("not running")
            }
            _ => None,
        }
    }

    fn is_superseded(&self) -> bool {
        self.standing.is_some_and(|one| is_verified(one) && one.digest == self.migration.digest)
            && self.later.iter().any(Option::is_some)
    }

    fn skip(&self, why: &str, context: &Context) -> Result<Outcome, Failure> {
        let id = self.migration.id.as_str();
        let about = json!({ "phase": self.standing.map(|one| one.phase), "skipped": why });
        context.tell(&Ending::done(id), &about, || format!("{id}: {why}\n"))
    }

    fn await_start(&self) {
        let (began, ids) = (Instant::now(), [self.migration.id.to_string()]);
        while began.elapsed() < NEXT_STARTS_WITHIN
            && !self.context.is_cancelled()
            && standing::read(&self.context.db, &ids).is_ok_and(|all| all[0].is_none())
        {
            threads::rest(Duration::from_millis(50), &self.context.cancel);
        }
    }
}

fn is_verified(standing: &Standing) -> bool {
    matches!(standing.phase, Phase::Following | Phase::Closed | Phase::Applied)
}

/// Reports the worst result, with all results under `migrations`.
fn summarize(
    answers: &[Answer],
    not_started: &[&str],
    context: &Context,
) -> Result<Outcome, Failure> {
    let objects: Vec<Value> = answers.iter().map(Answer::value).collect();
    let sum = |key: &str| objects.iter().filter_map(|one| one[key].as_u64()).sum::<u64>();
    let mut about = json!({ "migrations": objects, "not_started": not_started });
    if context.cli.verb == "run" {
        about["rows_total"] = sum("rows_total").into();
        about["rows_written"] = sum("rows_written").into();
    }
    let left = match not_started {
        [] => String::new(),
        ids => format!("not started: {}\n", ids.join(", ")),
    };
    let with = |outcome| answers.iter().find(|answer| answer.outcome == outcome);
    let (outcome, reason) = match Outcome::WORST_FIRST.into_iter().find_map(with) {
        Some(Answer { failure: Some(failure), .. }) => {
            if !context.flag("json") && !context.part.is_one_of_many {
                super::output::print(&left)?;
            }
            let mut failure = failure.clone();
            failure.details.extend(about.as_object().cloned().unwrap_or_default());
            return Err(failure);
        }
        Some(worst) => (worst.outcome, worst.reason.as_deref()),
        None if not_started.is_empty() => (Outcome::Done, None),
        None => (Outcome::Stopped, Some("interrupted by a signal")),
    };
    context.tell(&Ending::none(outcome, reason), &about, || left)
}
