//! Everyday jobs beside the applications of [`server`]: in one transaction, by a hand-written loop,
//! and by dotfill with default flags. Only the application with a plain `BEGIN` gets a flag.

mod server;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde::Serialize;

use self::server::{APPLICATIONS, Application};
use super::process::measure;
use crate::failed::{Failed, Outcome};
use crate::interference::percentile_ms;
use crate::load::Moment;
use crate::options::{Loop, Options};
use crate::rounds::median;
use crate::table::Table;
use crate::targets::{Target, target};
use crate::{fixture, sqlite, tool};

/// The loop keeps no undo log, and verifies nothing.
const LOOP_ROWS: usize = 1000;
const LOOP_SLEEP: Duration = Duration::from_millis(10);
/// How long an application runs without a job.
const ALONE: Duration = Duration::from_secs(5);
/// A purge deletes this part of the rows, the oldest. No application writes those.
const PURGED_PART: u64 = 25;

const ADD_DAY: &str = "ALTER TABLE events ADD COLUMN day TEXT;";
const SET_DAY: &str = "UPDATE events SET day = date(created, 'unixepoch')";

struct Job {
    id: &'static str,
    sql: String,
    flag: Option<&'static str>,
    /// What a loop runs first, its statement, and its last rowid; `None` if no loop can do the job.
    looped: Option<(&'static str, &'static str, u64)>,
    /// Counts the rows that are wrong afterwards.
    wrong_sql: String,
}

fn jobs(rows: u64) -> [Job; 4] {
    let purged = rows / PURGED_PART;
    let lacks_day = "SELECT count(*) FROM events WHERE day IS NOT date(created, 'unixepoch')";
    [
        Job {
            id: "fill",
            sql: format!("{ADD_DAY} {SET_DAY};"),
            flag: None,
            looped: Some((ADD_DAY, SET_DAY, rows)),
            wrong_sql: lacks_day.to_owned(),
        },
        Job {
            id: "purge",
            sql: format!("DELETE FROM events WHERE created < {};", 1_700_000_000 + 7 * purged),
            flag: Some("--no-undo"),
            looped: Some(("", "DELETE FROM events", purged)),
            wrong_sql: format!("SELECT count(*) FROM events WHERE rowid <= {purged}"),
        },
        Job {
            id: "replace",
            sql: format!("{ADD_DAY} {SET_DAY}; ALTER TABLE events DROP COLUMN status;"),
            flag: None,
            looped: None,
            wrong_sql: lacks_day.to_owned(),
        },
        Job {
            id: "index",
            sql: "CREATE INDEX events_cents ON events(cents);".to_owned(),
            flag: Some("--online-indexes"),
            looped: None,
            wrong_sql: "SELECT sum(cents) - (SELECT sum(cents) FROM events NOT INDEXED) \
                        FROM events INDEXED BY events_cents"
                .to_owned(),
        },
    ]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Way {
    Plain,
    Loop,
    Dotfill,
}

#[derive(Debug, Serialize)]
pub struct Beside {
    lines: Vec<Line>,
    pub others: f64,
}

/// All rounds of one application beside one job, or beside none.
#[derive(Debug, Serialize)]
struct Line {
    application: &'static str,
    job: Option<(&'static str, Way)>,
    rounds: Vec<Round>,
    failure: Option<String>,
}

#[derive(Debug, Serialize)]
struct Round {
    seconds: f64,
    p99_ms: f64,
    longest_ms: f64,
    transactions: usize,
    failed_transactions: usize,
    /// Whether the job's result is right, and the table has every acknowledged write.
    is_right: bool,
}

/// The rival: one statement for each range of rowids, and a sleep after it.
pub fn run_loop(arguments: &Loop) -> Outcome<()> {
    let conn = sqlite::connect(&arguments.db, None)?;
    conn.busy_timeout(Duration::from_mins(2))?;
    conn.execute_batch(&format!("PRAGMA cache_size = -65536; {}", arguments.first))?;
    let sql = format!("{} WHERE rowid BETWEEN ?1 AND ?2", arguments.statement);
    for first in (1..=arguments.rows).step_by(LOOP_ROWS) {
        conn.execute(&sql, [first, (first + LOOP_ROWS as u64 - 1).min(arguments.rows)])?;
        std::thread::sleep(LOOP_SLEEP);
    }
    sqlite::close(conn, None)
}

/// Measures the jobs and the applications that were asked for.
pub fn measure_all(options: &Options) -> Outcome<Beside> {
    let fixture = super::events(options)?;
    let began = Moment::now()?;
    let jobs = jobs(options.rows);
    let mut contestants = vec![None];
    for job in choose(&jobs, |job| options.includes(job.id)) {
        let ways = [Way::Plain, Way::Loop, Way::Dotfill].into_iter();
        let ways = ways.filter(|way| *way != Way::Loop || job.looped.is_some());
        contestants.extend(ways.map(|way| Some((job, way))));
    }
    let db = options.work.join("beside.db");
    let mut lines = Vec::new();
    for application in choose(&APPLICATIONS, |one| options.includes(one.id)) {
        let first = lines.len();
        lines.extend(contestants.iter().map(|job| Line {
            application: application.id,
            job: job.map(|(job, way)| (job.id, way)),
            rounds: Vec::new(),
            failure: None,
        }));
        for round in 1..=options.repeat {
            for (line, job) in lines[first..].iter_mut().zip(&contestants) {
                eprintln!("round {round}: {}", line.name());
                fixture::copy(&fixture, &db)?;
                match play(application, *job, &db, options) {
                    Ok(round) => line.rounds.push(round),
                    Err(Failed(why)) => line.failure = Some(why),
                }
                sqlite::remove(&db)?;
            }
        }
    }
    Ok(Beside { lines, others: began.others_since()? })
}

/// Those that were named, or all if none of them was.
fn choose<T>(all: &[T], is_named: impl Fn(&T) -> bool) -> Vec<&T> {
    let is_any_named = all.iter().any(&is_named);
    all.iter().filter(|one| !is_any_named || is_named(one)).collect()
}

fn build_command(
    application: &Application,
    (job, way): (&Job, Way),
    db: &Path,
    options: &Options,
) -> Outcome<Command> {
    let file = options.work.join("job.sql");
    std::fs::write(&file, &job.sql)?;
    let mut command = Command::new(std::env::current_exe()?);
    if way == Way::Dotfill {
        command = Command::new(&options.dotfill);
        command.args(["run", "--quiet"]).arg(file).args(job.flag);
        if application.is_deferred && tool::has_option(options, "run", "--pause-readers")? {
            command.arg("--pause-readers");
        }
    } else if let (Way::Loop, Some((first, statement, rows))) = (way, job.looped) {
        command.args(["loop", first, statement, &rows.to_string()]);
    } else {
        command.args(["plain", "--file"]).arg(file);
    }
    command.arg("--db").arg(db);
    Ok(command)
}

fn play(
    application: &Application,
    job: Option<(&Job, Way)>,
    db: &Path,
    options: &Options,
) -> Outcome<Round> {
    let ask = |sql: &str| -> Outcome<i64> {
        Ok(sqlite::connect(db, None)?.query_row(sql, [], |row| row.get(0))?)
    };
    let rowids = options.rows / PURGED_PART + 1..options.rows;
    let total_sql = format!("SELECT sum(cents) FROM events WHERE rowid >= {}", rowids.start);
    let before = ask(&total_sql)?;
    let command = job.map(|job| build_command(application, job, db, options)).transpose()?;
    let (span, mut transactions) = application.run_beside(db, &rowids, || -> Outcome<_> {
        let began = Instant::now();
        let limit = Duration::from_secs(options.seconds_max);
        match command {
            Some(command) => _ = measure(command, (0, limit), &mut |_| Ok(()))?,
            None => std::thread::sleep(ALONE),
        }
        Ok(began..Instant::now())
    })?;
    let span = span?;
    let added: i64 = transactions.iter().filter_map(|one| one.cents).sum();
    let wrong = job.map_or(Ok(0), |(job, _)| ask(&job.wrong_sql))?;

    transactions.retain(|one| one.due < span.end && one.due + one.wait > span.start);
    let waits_us = transactions.iter().map(|one| u64::try_from(one.wait.as_micros()));
    let mut waits_us = waits_us.collect::<Result<Vec<_>, _>>()?;
    waits_us.sort_unstable();
    Ok(Round {
        seconds: (span.end - span.start).as_secs_f64(),
        p99_ms: percentile_ms(&waits_us, 0.99).unwrap_or(f64::NAN),
        longest_ms: percentile_ms(&waits_us, 1.0).unwrap_or(f64::NAN),
        transactions: transactions.len(),
        failed_transactions: transactions.iter().filter(|one| one.cents.is_none()).count(),
        is_right: wrong == 0 && ask(&total_sql)? == before + added,
    })
}

impl Line {
    fn name(&self) -> String {
        let job =
            self.job.map_or_else(|| "alone".to_owned(), |(job, way)| format!("{job}, {way:?}"));
        format!("{}: {}", self.application, job.to_lowercase())
    }

    fn median(&self, value: fn(&Round) -> f64) -> f64 {
        median(self.rounds.iter().map(value).collect()).unwrap_or(f64::NAN)
    }

    fn is_wrong(&self) -> bool {
        self.rounds.iter().any(|round| !round.is_right)
    }

    fn trouble(&self) -> Option<String> {
        self.is_wrong().then(|| "WRONG DATA".to_owned()).or_else(|| self.failure.clone())
    }

    fn failed_transactions(&self) -> usize {
        self.rounds.iter().map(|round| round.failed_transactions).sum()
    }
}

impl Beside {
    pub fn anyone_wrong(&self) -> bool {
        self.lines.iter().any(Line::is_wrong)
    }

    pub fn table(&self) -> Table {
        let mut table =
            Table::new(&["", "seconds", "p99 ms", "longest ms", "transactions/s", "failed"]);
        for line in &self.lines {
            table.push(match line.trouble() {
                Some(trouble) => vec![line.name(), trouble],
                None => vec![
                    line.name(),
                    format!("{:.1}", line.median(|round| round.seconds)),
                    format!("{:.1}", line.median(|round| round.p99_ms)),
                    format!("{:.0}", line.median(|round| round.longest_ms)),
                    format!(
                        "{:.0}",
                        line.median(|round| round.transactions as f64 / round.seconds)
                    ),
                    line.failed_transactions().to_string(),
                ],
            });
        }
        table
    }

    /// One target for each line of dotfill that follows the line of a loop.
    pub fn targets(&self) -> impl Iterator<Item = Target> {
        let pairs = self.lines.iter().zip(self.lines.iter().skip(1));
        pairs.filter(|(rival, _)| matches!(rival.job, Some((_, Way::Loop)))).map(|(rival, ours)| {
            let text = format!("{}: no failed write, and the loop's time or p99", ours.name());
            if let Some(trouble) = ours.trouble().or_else(|| rival.trouble()) {
                return target(text, trouble, false);
            }
            let ratio = |value: fn(&Round) -> f64| ours.median(value) / rival.median(value);
            let time = ratio(|round| round.seconds);
            let p99 = ratio(|round| round.p99_ms);
            let failed = ours.failed_transactions();
            let measured = format!("{failed} failed, {time:.2}x its time, {p99:.2}x its p99");
            target(text, measured, failed == 0 && time.min(p99) <= 1.0)
        })
    }
}
