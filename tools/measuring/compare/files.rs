//! The part about many files: one small database per customer, migrated by dotfill and by what people use
//! for it today, `sqlite3` in a loop over two processes.

use std::path::{Path, PathBuf};
use std::process::Command;

use rusqlite::Connection;
use rustix::process::{Resource, getrlimit};
use serde_json::{Value, json};

use crate::failed::{Outcome, fail};
use crate::load::Moment;
use crate::options::Options;
use crate::table::Table;
use crate::targets::{Target, target};
use crate::tool::{complaint, run};

const FILES: usize = 200;
const ROWS: usize = 1000;
const MIGRATION: &str = "id = \"files\"\n\n[[change]]\nkind = \"column\"\ntable = \"machines\"\n\
    column = \"owner\"\ntype = \"TEXT\"\nvalue = \"'o-' || app\"\n";
const LOOP: &str = "ls *.db | xargs -P2 -I{} sqlite3 {} \"ALTER TABLE machines ADD COLUMN owner TEXT; \
    UPDATE machines SET owner = 'o-' || app\"";

/// The medians of all rounds.
#[derive(Debug, Default)]
pub struct Files {
    /// By name: seconds, and seconds of processor time.
    ways: Vec<(&'static str, f64, f64)>,
    syncs_per_file: Option<f64>,
    /// Bytes that a file has more than after the `UPDATE`.
    growth_bytes: i64,
    pub others: f64,
}

/// What is timed: a name, and a shell command in the folder of the databases.
const WAYS: [(&str, &str); 5] = [
    ("xargs -P2 sqlite3", LOOP),
    ("dotfill, one worker", "\"$DOTFILL\" run files.toml --db '*.db' --threads 1"),
    ("dotfill", "\"$DOTFILL\" run files.toml --db '*.db'"),
    ("dotfill again, files opened", "\"$DOTFILL\" run files.toml --db '*.db' --recheck"),
    ("dotfill again", "\"$DOTFILL\" run files.toml --db '*.db'"),
];

/// Measures it.
pub fn files(options: &Options) -> Outcome<Files> {
    let began = Moment::now()?;
    let open = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    eprintln!("{FILES} files of {ROWS} rows, at most {open} open");
    let mut rounds = vec![Vec::new(); WAYS.len()];
    let mut sizes = [0_u64; 2];
    for _ in 0..options.repeat {
        let mut folder = PathBuf::new();
        for (at, (name, command)) in WAYS.iter().enumerate() {
            // The last two are about what the one before has done.
            if at < 3 {
                folder = databases(options)?;
            }
            rounds[at].push(shell(options, &folder, command)?);
            if at == 0 || at == 2 {
                sizes[at / 2] = std::fs::metadata(folder.join("0.db"))?.len();
                check(&folder, name)?;
            }
        }
    }
    let median = |mut all: Vec<f64>| {
        all.sort_by(f64::total_cmp);
        all[all.len() / 2]
    };
    let ways = WAYS.iter().zip(rounds).map(|((name, _), rounds)| {
        let (seconds, cpu): (Vec<f64>, Vec<f64>) = rounds.into_iter().unzip();
        (*name, median(seconds), median(cpu))
    });
    Ok(Files {
        ways: ways.collect(),
        syncs_per_file: syncs(options)?,
        growth_bytes: sizes[1].cast_signed() - sizes[0].cast_signed(),
        others: began.others_since()?,
    })
}

/// A folder with new databases and the migration.
fn databases(options: &Options) -> Outcome<PathBuf> {
    let folder = options.work.join("files");
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder)?;
    std::fs::write(folder.join("files.toml"), MIGRATION)?;
    let first = folder.join("0.db");
    Connection::open(&first)?.execute_batch(&format!(
        "CREATE TABLE machines (id INTEGER PRIMARY KEY, app TEXT, note TEXT);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
         INSERT INTO machines SELECT i, 'app-' || i, 'note ' || i FROM n"
    ))?;
    for i in 1..FILES {
        std::fs::copy(&first, folder.join(format!("{i}.db")))?;
    }
    Ok(folder.canonicalize()?)
}

/// Seconds, and seconds of processor time, of a command in `folder`.
fn shell(options: &Options, folder: &Path, command: &str) -> Outcome<(f64, f64)> {
    let mut shell = Command::new("bash");
    let timed = format!("TIMEFORMAT='%U %S'; time {{ {command}; }} >out 2>err || cat out err");
    shell.args(["-c", &timed]).current_dir(folder).env("DOTFILL", options.dotfill.canonicalize()?);
    let (seconds, output) = run(shell)?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    let cpu: Vec<f64> = said.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    match cpu[..] {
        [user, system] if output.status.success() && output.stdout.is_empty() => {
            Ok((seconds, user + system))
        }
        _ => fail(complaint(&output)),
    }
}

fn check(folder: &Path, name: &str) -> Outcome<()> {
    for i in [0, FILES / 2, FILES - 1] {
        let wrong = "SELECT count(*) FROM machines WHERE owner IS NOT 'o-' || app";
        let conn = Connection::open(folder.join(format!("{i}.db")))?;
        if conn.query_row(wrong, [], |row| row.get::<_, i64>(0))? > 0 {
            return fail(format!("WRONG DATA: {name}"));
        }
    }
    Ok(())
}

/// Syncs for each file, as strace counts them; `None` without it.
fn syncs(options: &Options) -> Outcome<Option<f64>> {
    let folder = databases(options)?;
    let traced =
        "strace -f -qq -e trace=fsync,fdatasync -o trace \"$DOTFILL\" run files.toml --db '*.db'";
    if shell(options, &folder, traced).is_err() {
        return Ok(None);
    }
    let trace = std::fs::read_to_string(folder.join("trace"))?;
    let syncs = trace.lines().filter(|line| line.contains("sync(")).count();
    Ok(Some(syncs as f64 / FILES as f64))
}

impl Files {
    /// For people.
    pub fn table(&self) -> Table {
        let mut table = Table::new(&["way", "seconds", "processor seconds"]);
        for (name, seconds, cpu) in &self.ways {
            table.push(vec![(*name).to_owned(), format!("{seconds:.3}"), format!("{cpu:.3}")]);
        }
        table
    }

    /// What has to be reached.
    pub fn targets(&self) -> Vec<Target> {
        let [sqlite, one, many, opened, again] = &self.ways[..] else { return Vec::new() };
        let ratio = |text: &str, slow: f64, fast: f64, least: f64| {
            let measured = slow / fast.max(1e-9);
            target(format!("{text}: >= {least}x"), format!("{measured:.2}x"), measured >= least)
        };
        let syncs = self.syncs_per_file;
        vec![
            ratio("files: speed against sqlite3 in two processes", sqlite.1, many.1, 2.0),
            ratio("files: all workers against one", one.1, many.1, 2.0),
            ratio("files: processor time of sqlite3 against ours", sqlite.2, many.2, 1.0),
            ratio("files: skipping a finished file against opening it", opened.1, again.1, 20.0),
            target(
                "files: syncs per file <= 4",
                syncs.map_or("strace is missing".into(), |syncs| format!("{syncs:.2}")),
                syncs.is_some_and(|syncs| syncs <= 4.05),
            ),
            target(
                "files: growth beyond that of the UPDATE <= 16 KiB",
                format!("{} KiB", self.growth_bytes / 1024),
                self.growth_bytes <= 16 << 10,
            ),
        ]
    }

    /// For programs.
    pub fn record(&self) -> Value {
        let ways = self.ways.iter().map(|(name, seconds, cpu)| {
            json!({"name": name, "seconds": seconds, "processor_seconds": cpu})
        });
        json!({
            "files": FILES,
            "rows_per_file": ROWS,
            "ways": ways.collect::<Vec<_>>(),
            "syncs_per_file": self.syncs_per_file,
            "growth_bytes": self.growth_bytes,
        })
    }
}
