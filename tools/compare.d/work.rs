//! Does one contestant's job on one database and tells how long it took.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use rusqlite::Connection;
use serde_json::Value;

use crate::contestant::{CHEAP_IN_PYTHON, Column, Contestant, Job, Transactions};
use crate::failed::{Failed, Outcome, fail};
use crate::fixture::alter;
use crate::options::Options;
use crate::processor::Processor;
use crate::races::Race;
use crate::sqlite;
use crate::watch::Watch;

const ROWS_PER_TRANSACTION: u64 = 10_000;
const ADD_COLUMN: &str = "ALTER TABLE machines ADD COLUMN owner TEXT";
const COLUMN_FILE: &str = "compare-owner.toml";
const MIGRATION_ID: &str = "compare-owner";

/// What a job took.
#[derive(Clone, Copy, Debug, Default)]
pub struct Took {
    /// From the first statement to the last commit; of another process, from start to exit.
    pub seconds: f64,
    /// What the job says about itself, if it does.
    pub own_seconds: Option<f64>,
    /// Emptying the WAL afterwards.
    pub checkpoint_seconds: f64,
    /// Largest anonymous memory of the process, if it had one of its own.
    pub anonymous_bytes: Option<u64>,
    /// Its processor time, likewise.
    pub processor: Option<Processor>,
}

/// Does the job; `mark` is called when the clock starts and when it stops.
pub fn work(
    contestant: &Contestant,
    db: &Path,
    options: &Options,
    mark: &mut dyn FnMut(Mark),
) -> Outcome<Took> {
    match contestant.job {
        Job::Update(transactions, column) => {
            update(contestant, transactions, column, db, options, mark)
        }
        Job::Shell(column) => {
            let add = if matches!(column, Column::Added) { ADD_COLUMN } else { "" };
            let sql = format!("{add}; UPDATE machines SET owner = {}", contestant.value);
            shell(&sql, db, contestant.layout.extension(options)?, mark)
        }
        Job::Convert => convert(db, options, mark),
        Job::Dotfill(strategy) => {
            dotfill((COLUMN_FILE, &migration(contestant.value, strategy)), &[], db, options, mark)
        }
        Job::DerivedFile => {
            let sql = format!("{ADD_COLUMN}; UPDATE machines SET owner = {};", contestant.value);
            dotfill(("compare-owner.sql", &sql), &["--derive"], db, options, mark)
        }
        Job::Resumed => resumed(&migration(contestant.value, "derive"), db, options, mark),
        Job::Script(race) => {
            set_up(race, db)?;
            let connection = sqlite::connect(db, None)?;
            let (seconds, ()) = timed(mark, || Ok(connection.execute_batch(race.sql)?))?;
            Ok(Took {
                seconds,
                checkpoint_seconds: sqlite::checkpoint(&connection)?,
                ..Took::default()
            })
        }
        Job::ShellScript(race) => {
            set_up(race, db)?;
            shell(race.sql, db, None, mark)
        }
        Job::File(race) => {
            set_up(race, db)?;
            dotfill(race.file, race.flags, db, options, mark)
        }
    }
}

fn set_up(race: &Race, db: &Path) -> Outcome<()> {
    let connection = sqlite::connect(db, None)?;
    connection.execute_batch(race.setup)?;
    sqlite::checkpoint(&connection).map(drop)
}

/// Both runs together.
fn resumed(text: &str, db: &Path, options: &Options, mark: &mut dyn FnMut(Mark)) -> Outcome<Took> {
    let command = run_command((COLUMN_FILE, text), &["--stage", "1"], db, options)?;
    let (first, output) = ended(command, db, mark)?;
    if output.status.code() != Some(4) {
        return fail(format!("the first run did not stop: {}", complaint(&output)));
    }
    let rest = dotfill((COLUMN_FILE, text), &[], db, options, mark)?;
    let processor = first.processor.zip(rest.processor).map(|(first, rest)| Processor {
        seconds: first.seconds + rest.seconds,
        writer_seconds: first.writer_seconds + rest.writer_seconds,
    });
    Ok(Took { seconds: first.seconds + rest.seconds, own_seconds: None, processor, ..rest })
}

/// The two ends of the measured time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The clock starts.
    Begun,
    /// The clock stops.
    Ended,
}

fn timed<T>(mark: &mut dyn FnMut(Mark), job: impl FnOnce() -> Outcome<T>) -> Outcome<(f64, T)> {
    mark(Mark::Begun);
    let began = Instant::now();
    let result = job();
    let seconds = began.elapsed().as_secs_f64();
    mark(Mark::Ended);
    Ok((seconds, result?))
}

fn update(
    contestant: &Contestant,
    transactions: Transactions,
    column: Column,
    db: &Path,
    options: &Options,
    mark: &mut dyn FnMut(Mark),
) -> Outcome<Took> {
    let extension = contestant.layout.extension(options)?;
    let connection = sqlite::connect(db, extension)?;
    if matches!(column, Column::AlteredBefore) {
        alter(&connection)?;
        sqlite::checkpoint(&connection)?;
    }
    let (seconds, ()) = timed(mark, || {
        add_column(&connection, column)?;
        fill(&connection, transactions, contestant.value, options.rows)
    })?;
    let checkpoint_seconds = sqlite::checkpoint(&connection)?;
    sqlite::close(connection, extension)?;
    Ok(Took { seconds, checkpoint_seconds, ..Took::default() })
}

fn add_column(connection: &Connection, column: Column) -> Outcome<()> {
    match column {
        Column::There | Column::AlteredBefore => Ok(()),
        Column::Added => Ok(connection.execute_batch(ADD_COLUMN)?),
        Column::Altered => alter(connection),
    }
}

fn fill(
    connection: &Connection,
    transactions: Transactions,
    value: &str,
    rows: u64,
) -> Outcome<()> {
    let all = format!("UPDATE machines SET owner = {value}");
    match transactions {
        Transactions::One => Ok(connection.execute_batch(&all)?),
        Transactions::TenThousandRows => fill_ranges(connection, &all, rows),
    }
}

fn fill_ranges(connection: &Connection, all: &str, rows: u64) -> Outcome<()> {
    let mut update = connection.prepare(&format!("{all} WHERE id > ?1 AND id <= ?2"))?;
    for low in (0..rows).step_by(usize::try_from(ROWS_PER_TRANSACTION)?) {
        connection.execute_batch("BEGIN IMMEDIATE")?;
        update.execute([low.cast_signed(), (low + ROWS_PER_TRANSACTION).cast_signed()])?;
        connection.execute_batch("COMMIT")?;
    }
    Ok(())
}

/// Runs `sql` in the `sqlite3` program, with the same `synchronous` setting as every other contestant.
fn shell(
    sql: &str,
    db: &Path,
    extension: Option<&Path>,
    mark: &mut dyn FnMut(Mark),
) -> Outcome<Took> {
    let mut command = Command::new("sqlite3");
    command.arg("-bail").arg(db).arg("PRAGMA synchronous = NORMAL");
    command.args(extension.map(|path| format!(".load '{}' sqlite3_crsqlite_init", path.display())));
    command.arg(sql).args(extension.map(|_| "SELECT crsql_finalize()"));
    child(command, db, mark).map(|(took, _)| took)
}

fn convert(db: &Path, options: &Options, mark: &mut dyn FnMut(Mark)) -> Outcome<Took> {
    let mut command = Command::new(&options.sqlite_utils);
    command.arg("convert").arg(db).args(["machines", "id", CHEAP_IN_PYTHON]);
    command.args(["--output", "owner", "--output-type", "text", "--silent"]);
    let (took, _) = child(command, db, mark)?;
    Ok(took)
}

/// Writes the migration file, given by name and text, and returns the command that runs it.
fn run_command(
    (name, text): (&str, &str),
    flags: &[&str],
    db: &Path,
    options: &Options,
) -> Outcome<Command> {
    let file = options.work.join(name);
    std::fs::write(&file, text)?;
    let mut command = Command::new(&options.dotfill);
    command.arg("run").arg(&file).arg("--db").arg(db).arg("--json").args(flags);
    Ok(command)
}

fn dotfill(
    file: (&str, &str),
    flags: &[&str],
    db: &Path,
    options: &Options,
    mark: &mut dyn FnMut(Mark),
) -> Outcome<Took> {
    let (mut took, output) = child(run_command(file, flags, db, options)?, db, mark)?;
    let said: Value = serde_json::from_slice(&output.stdout)
        .map_err(|_| Failed("dotfill exited 0 without printing a JSON object".into()))?;
    if said["outcome"] != "done" {
        return fail(format!("the outcome is {}", said["outcome"]));
    }
    took.own_seconds = said["seconds"].as_f64();
    Ok(took)
}

fn migration(value: &str, strategy: &str) -> String {
    let writable = strategy != "generated";
    format!(
        "id = \"{MIGRATION_ID}\"\n\n[[change]]\nkind = \"column\"\ntable = \"machines\"\n\
         column = \"owner\"\ntype = \"TEXT\"\nvalue = \"{value}\"\nstrategy = \"{strategy}\"\n\
         writable = {writable}\n"
    )
}

/// Runs a program that must succeed, and then empties the WAL that it may have left.
pub fn child(command: Command, db: &Path, mark: &mut dyn FnMut(Mark)) -> Outcome<(Took, Output)> {
    let (took, output) = ended(command, db, mark)?;
    if output.status.success() { Ok((took, output)) } else { fail(complaint(&output)) }
}

/// As [`child`], whatever the exit code.
fn ended(mut command: Command, db: &Path, mark: &mut dyn FnMut(Mark)) -> Outcome<(Took, Output)> {
    let program = command.get_program().to_string_lossy().into_owned();
    // Files and not pipes: nobody reads until the program has ended.
    let (out, err) = (tempfile::NamedTempFile::new()?, tempfile::NamedTempFile::new()?);
    command.stdin(Stdio::null()).stdout(out.reopen()?).stderr(err.reopen()?);
    let (seconds, (mut child, processor, watch)) = timed(mark, || {
        let child = command.spawn().map_err(|error| Failed(format!("{program}: {error}")))?;
        let watch = Watch::memory(child.id());
        let processor = Some(Processor::of(&child)?);
        Ok((child, processor, watch))
    })?;
    let anonymous_bytes = Some(watch.finish()?.anonymous_bytes);
    let output = Output {
        status: child.wait()?,
        stdout: std::fs::read(&out)?,
        stderr: std::fs::read(&err)?,
    };
    let connection = sqlite::connect(db, None)?;
    let checkpoint_seconds = sqlite::checkpoint(&connection)?;
    sqlite::close(connection, None)?;
    Ok((
        Took { seconds, checkpoint_seconds, anonymous_bytes, processor, own_seconds: None },
        output,
    ))
}

/// The last line of what a program that failed complained of.
pub fn complaint(output: &Output) -> String {
    let said = String::from_utf8_lossy(&output.stderr);
    let last = said.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("said nothing");
    format!("{}: {last}", output.status)
}
