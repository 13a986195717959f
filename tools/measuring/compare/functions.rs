//! The part about the user's own functions: a cheap one against the usual ways to run it, a slow
//! one with few and many workers, and one with large answers. They are in `functions.py`.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::failed::{Outcome, fail};
use crate::interference::Other;
use crate::load::Moment;
use crate::options::Options;
use crate::table::Table;
use crate::targets::{Target, target};
use crate::writer::now_us;
use crate::{fixture, sqlite, tool};

const PYTHON: &str = include_str!("functions.py");
/// The microseconds that a call of `fold` should take.
const FOLD_US: f64 = 5.0;
const MIB: f64 = 1024.0 * 1024.0;
/// A call, and the SQL that tells whether `owner` is its result.
type Call = (&'static str, &'static str);
const FOLD: Call = ("fold(app)", "owner IS replace(app, '-', ' ')");
const WAIT: Call = ("wait(app)", "owner IS app");
const LARGE: Call = ("large(note)", "length(owner) IS 70 * length(note)");

#[derive(Clone, Copy, Debug)]
enum Program {
    CreateFunction,
    /// With these flags besides the usual ones.
    Convert(&'static [&'static str]),
    /// With this many workers; 0 is the default.
    Dotfill(u32),
}

#[derive(Clone, Copy, Debug)]
struct Way {
    name: &'static str,
    program: Program,
    call: Call,
    /// The table has `--rows` divided by this.
    divisor: u64,
    /// Whether another process writes meanwhile.
    foreground: bool,
}

const fn way(name: &'static str, program: Program, call: Call, divisor: u64) -> Way {
    Way { name, program, call, divisor, foreground: false }
}

const WAYS: [Way; 9] = [
    way("fold: create_function, one UPDATE", Program::CreateFunction, FOLD, 1),
    way("fold: sqlite-utils convert", Program::Convert(&[]), FOLD, 1),
    way("fold: sqlite-utils convert --silent", Program::Convert(&["--silent"]), FOLD, 1),
    way("fold: dotfill", Program::Dotfill(0), FOLD, 1),
    way("wait 20 ms: dotfill, 1 worker", Program::Dotfill(1), WAIT, 2000),
    way("wait 20 ms: dotfill, 32 workers", Program::Dotfill(32), WAIT, 50),
    way("answers of 6 KB: dotfill", Program::Dotfill(0), LARGE, 10),
    Way { foreground: true, ..way("fold: dotfill, beside a writer", Program::Dotfill(0), FOLD, 1) },
    Way { foreground: true, ..way("wait 20 ms: beside a writer", Program::Dotfill(32), WAIT, 50) },
];

#[derive(Clone, Copy, Debug, serde::Serialize)]
struct Sample {
    name: &'static str,
    rows: u64,
    seconds: f64,
    /// Of the first process alone: for dotfill, without its workers.
    anonymous_bytes: u64,
    foreground_p99_ms: Option<f64>,
}

impl Sample {
    fn rows_per_second(&self) -> f64 {
        self.rows as f64 / self.seconds
    }
}

/// For each way, the round with the median time.
#[derive(Debug)]
pub struct Functions {
    samples: Vec<Sample>,
    /// What one call of `fold` takes in Python.
    pub fold_us: f64,
    pub others: f64,
}

/// Measures it.
pub fn functions(options: &Options) -> Outcome<Functions> {
    let began = Moment::now()?;
    let file = options.work.join("functions.py");
    let fold_us = calibrate(&file)?;
    let mut rounds = vec![Vec::new(); WAYS.len()];
    for _ in 0..options.repeat {
        for (way, samples) in WAYS.iter().zip(&mut rounds) {
            eprintln!("functions: {}", way.name);
            samples.push(measure(way, &file, options)?);
        }
    }
    let median = |mut samples: Vec<Sample>| {
        samples.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        samples[samples.len() / 2]
    };
    let samples = rounds.into_iter().map(median).collect();
    Ok(Functions { samples, fold_us, others: began.others_since()? })
}

/// Writes the functions to `file`, with `fold` padded to [`FOLD_US`] if it is faster. Returns what it then takes.
fn calibrate(file: &Path) -> Outcome<f64> {
    let time = |padding: f64| {
        std::fs::write(file, PYTHON.replace("range(0)", &format!("range({padding:.0})")))?;
        let mut timing = Command::new("python3");
        timing.arg(file);
        match String::from_utf8_lossy(&tool::run(timing)?.1.stdout).trim().parse::<f64>() {
            Ok(microseconds) => Ok(microseconds),
            Err(_) => fail("python3 cannot run functions.py"),
        }
    };
    let (bare, padded) = (time(0.0)?, time(250.0)?);
    time((250.0 * (FOLD_US - bare) / (padded - bare)).clamp(0.0, 250.0))
}

fn measure(way: &Way, file: &Path, options: &Options) -> Outcome<Sample> {
    let rows = (options.rows / way.divisor).max(1);
    let db = database(rows, options)?;
    let command = command(way, file, &db, options)?;
    let other = way.foreground.then(|| Other::with_step(&db, rows, 1)).transpose()?;
    let began = now_us()?;
    let (seconds, anonymous_bytes) = tool::run_watched(command)?;
    let notes = other.map(Other::finish).transpose()?.unwrap_or_default();
    let mut latencies: Vec<u64> =
        notes.iter().filter(|note| note.due_us >= began).map(|note| note.latency_us).collect();
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).map(|us| *us as f64 / 1000.0);
    let right = format!("SELECT count(*) FROM machines WHERE {}", way.call.1);
    if sqlite::connect(&db, None)?.query_row(&right, [], |row| row.get::<_, u64>(0))? != rows {
        return fail(format!("WRONG DATA: {}", way.name));
    }
    sqlite::remove(&db)?;
    Ok(Sample { name: way.name, rows, seconds, anonymous_bytes, foreground_p99_ms: p99 })
}

/// The first `rows` rows of the plain table, with an empty column `owner`.
fn database(rows: u64, options: &Options) -> Outcome<PathBuf> {
    let db = options.work.join("functions.db");
    fixture::copy(&fixture::plain(options)?, &db)?;
    let connection = sqlite::connect(&db, None)?;
    connection.execute_batch("ALTER TABLE machines ADD COLUMN owner")?;
    if connection.execute("DELETE FROM machines WHERE id > ?", [rows])? > 0 {
        connection.execute_batch("VACUUM")?;
    }
    sqlite::checkpoint(&connection)?;
    Ok(db)
}

fn command(way: &Way, file: &Path, db: &Path, options: &Options) -> Outcome<Command> {
    let mut command = Command::new(match way.program {
        Program::CreateFunction => Path::new("python3"),
        Program::Convert(_) => &options.sqlite_utils,
        Program::Dotfill(_) => &options.dotfill,
    });
    match way.program {
        Program::CreateFunction => command.arg(file).arg(db),
        Program::Convert(flags) => command
            .env("PYTHONPATH", &options.work)
            .arg("convert")
            .arg(db)
            .args(["machines", "app", "functions.fold(value)", "--import", "functions"])
            .args(["--output", "owner"])
            .args(flags),
        Program::Dotfill(workers) => {
            let migration = options.work.join("functions.sql");
            std::fs::write(&migration, format!("UPDATE machines SET owner = {};\n", way.call.0))?;
            command.arg("run").arg(migration).arg("--db").arg(db).arg("--functions").arg(file);
            command.args(["--workers", &workers.to_string()])
        }
    };
    Ok(command)
}

impl Functions {
    /// For people.
    pub fn table(&self) -> Table {
        let mut table = Table::new(&["way", "rows", "seconds", "rows/s", "MiB", "other's p99, ms"]);
        for sample in &self.samples {
            table.push(vec![
                sample.name.to_owned(),
                sample.rows.to_string(),
                format!("{:.2}", sample.seconds),
                format!("{:.0}", sample.rows_per_second()),
                format!("{:.1}", sample.anonymous_bytes as f64 / MIB),
                sample.foreground_p99_ms.map_or(String::new(), |ms| format!("{ms:.2}")),
            ]);
        }
        table
    }

    /// What has to be reached.
    pub fn targets(&self) -> Vec<Target> {
        let [update, convert, _silent, ours, one, many, ..] = &self.samples[..] else {
            return Vec::new();
        };
        let ratio = |text: &str, fast: &Sample, slow: &Sample, least: f64| {
            let measured = fast.rows_per_second() / slow.rows_per_second();
            let text = format!("functions: {text}: >= {least}x");
            target(text, format!("{measured:.2}x"), measured >= least)
        };
        let p99 = self.samples.iter().filter_map(|s| s.foreground_p99_ms).fold(0.0, f64::max);
        let bytes = self.samples[3..].iter().map(|sample| sample.anonymous_bytes).max();
        let mib = bytes.unwrap_or(0) as f64 / MIB;
        vec![
            ratio("against create_function", ours, update, 1.5),
            ratio("against sqlite-utils convert", ours, convert, 2.0),
            ratio("rows/s of 32 workers against one", many, one, 25.0),
            target("functions: another writer's p99 <= 5 ms", format!("{p99:.2} ms"), p99 <= 5.0),
            target("functions: dotfill's memory <= 96 MiB", format!("{mib:.1} MiB"), mib <= 96.0),
        ]
    }

    /// For programs.
    pub fn record(&self) -> Value {
        json!({ "fold_us": self.fold_us, "ways": self.samples, "others": self.others })
    }
}
