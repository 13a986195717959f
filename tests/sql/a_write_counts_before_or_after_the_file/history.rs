//! Runs one file beside the application, sees which route it takes, and compares its result with the plain runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dotfill::engine::{self, LeftRow, Outcome, RunOptions, RunReport};
use rusqlite::Connection;
use serde_json::Value;

use super::application::{Application, TABLES, Write, writes_result};
use super::forms::{Form, Route};
use super::oracle::{PlainRun, Threads, read_threads};
use crate::common::watch::AfterCommit;
use crate::scene::{Scene, connect};

/// A fault that the oracle has to notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// The writes of one moment never reach the database.
    LosesWrites,
    /// No row is listed.
    HidesList,
    /// A row of a thread without writes lacks its new value.
    SkipsRow,
}

/// The routes that a job shows, by its state after each commit.
#[derive(Debug, Default)]
struct Observer {
    /// How many commits have shown each.
    commits: BTreeMap<Route, u64>,
    statements: BTreeSet<String>,
    is_filling_twin: bool,
}

impl Observer {
    fn look(&mut self, conn: &Connection) {
        let text = conn.query_row("SELECT state FROM _dotfill_scripts", [], |row| row.get(0));
        let state: Value = text.map_or(Value::Null, |text: String| text.parse().unwrap());
        let (current, has_twin) = (&state["current"], !state["void_after"].is_null());
        self.statements.extend(current["digest"].as_str().map(str::to_owned));
        let has_ended_twin = std::mem::replace(&mut self.is_filling_twin, has_twin) && !has_twin;
        let shown = [
            (Route::Bulk, has_ended_twin && state["fill_attempts"].is_null()),
            (Route::DeclinedBulk, has_ended_twin && !state["fill_attempts"].is_null()),
            (Route::PostponedIndex, !state["postponed"].is_null() && !current.is_null()),
            (Route::Purge, !current["picks"].is_null()),
            (Route::Whole, !current["staged"].is_null() && current["picks"].is_null()),
            (Route::VirtualRows, !current["virtual_rowids"].is_null()),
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
                Route::Batches => commits(route) > 8 && commits(Route::Bulk) == 0 && !has_edits,
                Route::Lookups => commits(Route::Batches) + commits(Route::Whole) > 4,
                Route::Whole | Route::Purge | Route::VirtualRows => {
                    commits(route) > 4 && commits(Route::Bulk) == 0
                }
                Route::Bulk
                | Route::DeclinedBulk
                | Route::PostponedIndex
                | Route::Rebuild
                | Route::Shortcut => commits(route) > 0,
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
}

/// Long holds leave the size of a batch to its limit, and not to the speed of the machine.
fn options_for(route: Route) -> RunOptions {
    let mut options = RunOptions::default();
    options.tuning.hold_ms = 1000;
    match route {
        Route::Bulk | Route::DeclinedBulk | Route::PostponedIndex | Route::Shortcut => {}
        Route::Edits => options.tuning.batch_rows_max = 400,
        _ => options.tuning.batch_rows_max = 100,
    }
    options.sql.atomic = matches!(route, Route::CutOver | Route::Shortcut);
    options.sql.in_place = route == Route::Rebuild;
    options.sql.max_lock = match route {
        Route::VirtualRows => Some(Duration::from_millis(4)),
        Route::CutOver | Route::Shortcut | Route::Rebuild => Some(Duration::from_mins(1)),
        _ => None,
    };
    options
}

impl History {
    pub fn play(form: &Form, seed: u64, sabotage: Option<Sabotage>) -> Self {
        let schema = form.schema(if form.route.needs_large_table() { 2400 } else { 900 }, seed);
        let file = format!("{} {};", form.additions, form.sql);
        let scene = Scene { options: options_for(form.route), ..Scene::new(&schema, &file) };
        let mut application = Application::new(connect(&scene.db), form, seed);
        let (mut observer, mut commits_with_twin) = (Observer::default(), 0);
        let monitor = AfterCommit::new(|moment| {
            observer.look(&application.conn);
            commits_with_twin += u64::from(observer.is_filling_twin);
            // A write to a new table ends its bulk fill, and a row that vanishes ends the edits of its batch.
            let is_omitted = |kind: &str| match form.route {
                Route::Bulk => writes_result(kind) && !observer.commits.contains_key(&Route::Bulk),
                Route::DeclinedBulk => writes_result(kind) && commits_with_twin <= seed % 3,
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
            observer.has_taken(form.route, &report),
            "premise: seed {seed}: {file}\n{observer:?}\n{:?}",
            report.script
        );

        if sabotage == Some(Sabotage::SkipsRow) {
            let thread =
                (1..1000).find(|it| it % 6 > 0 && !application.writes.contains_key(it)).unwrap();
            scene.write(&format!("UPDATE posts SET heading = NULL WHERE thread = {thread}"));
        }
        // A cut-over promises one of the plain results for every thread.
        let has_list = !form.route.is_cut_over() && sabotage != Some(Sabotage::HidesList);
        Self {
            listed: if has_list { find_listed(&scene, &mut application) } else { BTreeSet::new() },
            threads: read_threads(&application.conn),
            plain: PlainRun::both(&schema, form, &application.writes),
            writes: application.writes,
        }
    }

    /// Describes each thread that breaks the promise.
    pub fn find_wrong_threads(&self) -> Vec<String> {
        let all = self.plain.iter().flat_map(|run| run.threads.keys()).chain(self.threads.keys());
        let all: BTreeSet<i64> = all.chain(self.writes.keys()).copied().collect();
        all.into_iter()
            .filter(|thread| !self.is_right(*thread))
            .map(|it| self.describe(it))
            .collect()
    }

    fn is_right(&self, thread: i64) -> bool {
        // The write has changed a row, so a run in which it changes none counts only if both are such.
        let has_effect = |run: &PlainRun| run.effective.contains(&thread);
        let is_possible = |run: &&PlainRun| has_effect(run) || !self.plain.iter().any(has_effect);
        let mut possible = self.plain.iter().filter(is_possible);
        possible.any(|run| run.threads.get(&thread) == self.threads.get(&thread))
            || self.writes.contains_key(&thread) && self.listed.contains(&thread)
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
fn find_listed(scene: &Scene, application: &mut Application) -> BTreeSet<i64> {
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
