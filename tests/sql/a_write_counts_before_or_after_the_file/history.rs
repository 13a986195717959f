//! Runs one file beside the application, sees which route it takes, and compares its result with the plain runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dotfill::internal::engine::{self, LeftRow, Outcome, RunOptions, RunReport};
use rusqlite::Connection;
use serde_json::Value;

use super::application::{Application, TABLES, WATCHED, Write};
use super::forms::{Form, Route};
use super::oracle::{PlainRun, Threads, read_threads};
use crate::common::watch::AfterCommit;
use crate::sql_file::{SqlFile, connect};

/// A fault that the oracle has to notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// The writes of one moment never reach the database.
    LosesWrites,
    /// No row is listed.
    HidesList,
    /// A row of a thread without writes lacks its new value.
    SkipsRow,
    /// The file has `--in-place`, and is judged as one with default flags.
    RunsInPlace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flags {
    /// Those that ask for the form's route.
    OfRoute,
    Default,
}

/// The routes that a job shows, by its state after each commit.
#[derive(Debug, Default)]
struct Observer {
    /// How many commits have shown each.
    commits: BTreeMap<Route, u64>,
    statements: BTreeSet<String>,
}

impl Observer {
    fn look(&mut self, conn: &Connection) {
        let text = conn.query_row("SELECT state FROM _dotfill_scripts", [], |row| row.get(0));
        let state: Value = text.map_or(Value::Null, |text: String| text.parse().unwrap());
        let current = &state["current"];
        self.statements.extend(current["digest"].as_str().map(str::to_owned));
        let shown = [
            (Route::PostponedIndex, !state["postponed"].is_null() && !current.is_null()),
            (Route::Purge, !current["picks"].is_null()),
            (Route::Whole, !current["staged"].is_null() && current["picks"].is_null()),
            (Route::VirtualRows, !current["virtual_rowids"].is_null()),
            (Route::OwnFill, !state["own_fill"].is_null()),
            (Route::Rebuild, !state["cutover"].is_null()),
            (Route::Shortcut, state["cutover"]["takes_shortcut"] == true),
            (Route::Batches, current["is_whole"] == false && current["picks"].is_null()),
        ];
        for (route, _) in shown.into_iter().filter(|(_, is_shown)| *is_shown) {
            *self.commits.entry(route).or_default() += 1;
        }
    }

    fn has_taken(&self, route: Route, report: &RunReport) -> bool {
        let script = report.script.as_ref().unwrap();
        let commits = |route| self.commits.get(&route).copied().unwrap_or(0);
        let has_edits =
            script.statements.iter().any(|one| one.fill.method.as_deref() == Some("pages"));
        let way = if route.is_cut_over() { "cut-over" } else { "in place" };
        script.way.as_deref() == Some(way)
            && match route {
                Route::Batches => commits(route) > 8 && !has_edits,
                Route::Lookups | Route::NewTable => {
                    commits(Route::Batches) + commits(Route::Whole) > 4
                }
                Route::Whole | Route::Purge | Route::VirtualRows => commits(route) > 4,
                Route::PostponedIndex | Route::OwnFill | Route::Rebuild | Route::Shortcut => {
                    commits(route) > 0
                }
                Route::Spatial => commits(Route::Batches) > 8 && commits(Route::Whole) > 0,
                Route::Edits => has_edits,
                Route::Statements => self.statements.len() > 1 && commits(Route::Purge) == 0,
                Route::CutOver | Route::ChosenCutOver => true,
            }
    }
}

pub struct History {
    writes: BTreeMap<i64, Write>,
    threads: Threads,
    plain: [PlainRun; 2],
    /// The threads with a listed row that needs attention.
    listed: BTreeSet<i64>,
    /// If the whole file must have one moment, the last commit that has changed a watched thread.
    last_change: Option<u64>,
    form: &'static Form,
}

/// Long holds leave the size of a batch to its limit, and not to the speed of the machine.
fn options_for(route: Route, flags: Flags) -> RunOptions {
    let mut options = RunOptions::default();
    options.tuning.hold_ms = 1000;
    match route {
        Route::PostponedIndex | Route::Shortcut => {}
        Route::Edits => options.tuning.batch_rows_max = 400,
        _ => options.tuning.batch_rows_max = 100,
    }
    let is_asked = flags == Flags::OfRoute && !route.is_default();
    options.sql.atomic = is_asked && route.is_cut_over();
    options.sql.in_place = is_asked && !route.is_cut_over();
    options.sql.max_lock = match route {
        Route::VirtualRows if is_asked => Some(Duration::from_millis(4)),
        Route::CutOver | Route::Shortcut | Route::Rebuild => Some(Duration::from_mins(1)),
        _ => (!is_asked).then_some(Duration::from_mins(1)),
    };
    options
}

impl History {
    pub fn play(
        (form, flags): (&'static Form, Flags),
        seed: u64,
        sabotage: Option<Sabotage>,
    ) -> Self {
        let schema = form.schema(if form.route.needs_large_table() { 2400 } else { 900 }, seed);
        let file = format!("{} {};", form.additions, form.sql);
        let options = options_for(form.route, flags);
        let has_list = options.sql.in_place;
        let mut scene = SqlFile { options, ..SqlFile::new(&schema, &file) };
        scene.options.sql.in_place |= sabotage == Some(Sabotage::RunsInPlace);
        let (mut watched, mut last_change) = (Threads::new(), 0);
        let mut application = Application::new(connect(&scene.db), form, seed);
        let mut observer = Observer::default();
        let monitor = AfterCommit::new(|moment| {
            observer.look(&application.conn);
            if !has_list {
                let earlier =
                    std::mem::replace(&mut watched, read_threads(&application.conn, WATCHED));
                last_change = if earlier == watched { last_change } else { moment };
            }
            // A row that vanishes ends the edits of its batch.
            let is_omitted = |kind: &str| match form.route {
                _ if flags == Flags::Default => false,
                Route::Edits => kind.contains("SELECT $n, $t, slug") && moment != 6 + seed % 10,
                _ => false,
            };
            application.conn.execute_batch("BEGIN IMMEDIATE").unwrap();
            application.write(moment, &is_omitted);
            let is_lost = sabotage == Some(Sabotage::LosesWrites) && moment == 10;
            application.conn.execute_batch(if is_lost { "ROLLBACK" } else { "COMMIT" }).unwrap();
        });
        let report = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
        drop(monitor);
        let report = report.unwrap_or_else(|error| panic!("{error}\nseed {seed}: {file}"));
        assert_eq!(report.outcome, Outcome::Complete);
        assert!(
            flags == Flags::Default || observer.has_taken(form.route, &report),
            "premise: seed {seed}: {file}\n{observer:?}\n{:?}",
            report.script
        );

        if sabotage == Some(Sabotage::SkipsRow) {
            let thread =
                (1..1000).find(|it| it % 6 > 0 && !application.writes.contains_key(it)).unwrap();
            scene.write(&format!("UPDATE posts SET heading = NULL WHERE thread = {thread}"));
        }
        let script = report.script.unwrap();
        let may_list = scene.options.sql.in_place;
        assert!(may_list || script.rows_left == 0, "seed {seed}: {file}\n{script:?}");
        let is_purge = script.way.as_deref() == Some("in place") && form.sql.contains("DELETE");
        let is_listed = has_list && sabotage != Some(Sabotage::HidesList);
        Self {
            listed: if is_listed { find_listed(&scene, &mut application) } else { BTreeSet::new() },
            last_change: (!has_list && !is_purge).then_some(last_change),
            form,
            threads: read_threads(&application.conn, "true"),
            plain: PlainRun::both(&schema, form, &application.writes),
            writes: application.writes,
        }
    }

    /// Describes each thread that breaks the promise.
    pub fn find_wrong_threads(&self) -> Vec<String> {
        let all = self.plain.iter().flat_map(|run| run.threads.keys()).chain(self.threads.keys());
        let all: BTreeSet<i64> = all.chain(self.writes.keys()).copied().collect();
        let wrong = all.into_iter().filter(|thread| !self.is_right(*thread));
        wrong.map(|it| self.describe(it)).chain(self.find_wrong_order()).collect()
    }

    /// Whether `thread` is that of the plain run with the writes before the file, and of the one with them after it.
    fn compare(&self, thread: i64) -> [bool; 2] {
        // The write has changed a row, so a run in which it changes none counts only if both are such.
        let has_effect = |run: &PlainRun| run.effective.contains(&thread);
        self.plain.each_ref().map(|run| {
            (has_effect(run) || !self.plain.iter().any(has_effect))
                && run.threads.get(&thread) == self.threads.get(&thread)
        })
    }

    fn is_right(&self, thread: i64) -> bool {
        self.compare(thread).contains(&true)
            || self.writes.contains_key(&thread) && self.listed.contains(&thread)
    }

    /// Describes each write that is on the wrong side of the file's one moment. That comes after the last change of a
    /// watched thread, and after each write that only counts as earlier.
    fn find_wrong_order(&self) -> Vec<String> {
        let Some(last_change) = self.last_change else { return Vec::new() };
        let is_earlier = |thread: i64| self.compare(thread) == [true, false];
        let earlier = self.writes.iter().filter(|(thread, _)| is_earlier(**thread));
        let switch = earlier.map(|(_, write)| write.moment + 1).fold(last_change, u64::max);
        let is_wrong = |(thread, write): &(&i64, &Write)| {
            let must_be_later = self.form.is_needed_by(&write.sql);
            self.compare(**thread) == [must_be_later, !must_be_later]
                && (must_be_later || write.moment < switch)
        };
        let describe = |(thread, _): (&i64, _)| {
            format!("no moment from commit {switch} on explains {}", self.describe(*thread))
        };
        self.writes.iter().filter(is_wrong).map(describe).collect()
    }

    fn describe(&self, thread: i64) -> String {
        let rows = |threads: &Threads| threads.get(&thread).cloned().unwrap_or_default();
        let [before, after] = self.plain.each_ref().map(|run| {
            let (got, wanted) = (rows(&self.threads), rows(&run.threads));
            format!("has {:?}, lacks {:?}", &got - &wanted, &wanted - &got).replace(['\\', '"'], "")
        });
        let write =
            self.writes.get(&thread).map(|one| format!("after commit {}: {}", one.moment, one.sql));
        let write = write.unwrap_or_else(|| "no write".to_owned());
        format!("thread {thread}, {write}\n  against before: {before}\n  against after: {after}")
    }
}

/// A row that no longer matches its statement needs nothing, unless it is stale.
fn find_listed(scene: &SqlFile, application: &mut Application) -> BTreeSet<i64> {
    for table in TABLES {
        application.record_keys(table, "true");
    }
    let mut named = BTreeSet::new();
    let mut add = |row: LeftRow| {
        if row.matches != Some(false) || row.reason.starts_with("stale") {
            named.insert((row.table, row.key));
        }
        true
    };
    engine::rows_left(&scene.db, "m", &mut add).unwrap();
    let keys = std::mem::take(&mut application.keys).into_iter();
    keys.filter_map(|(table, key, thread)| named.contains(&(table, key)).then_some(thread))
        .collect()
}
