//! `--on-event`: a program that hears of each change of phase.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, unbounded};
use parking_lot::Mutex;
use serde_json::json;

use crate::api::inspect::status::{MigrationStatus, StatusReader};
use crate::cli::outcome::{Ending, Outcome};
use crate::cli::{Failure, output};
use crate::db::DbError;
use crate::db::threads;
use crate::job::state::{Mode, Phase};

/// How long the program may take for one event.
const PATIENCE: Duration = Duration::from_secs(10);

/// Where a migration stands.
type Standing = (Phase, Option<Mode>, Outcome);

/// Tells a program of each change of phase, one after the other.
pub struct Events {
    db: PathBuf,
    id: Option<String>,
    /// Where each migration stood when it was last looked at.
    known: Mutex<BTreeMap<String, Standing>>,
    lines: Sender<String>,
    delivers: JoinHandle<()>,
}

impl Events {
    /// Begins with what is so now, which is no news.
    pub fn begin(program: &Path, db: &Path, id: Option<&str>) -> Result<Self, Failure> {
        let found = find(program).ok_or_else(|| {
            let program = program.display();
            Failure::refused(format!(
                "--on-event {program}: there is no such program, or it may not be started"
            ))
        })?;
        let (lines, waiting) = unbounded();
        let delivers = threads::detached(move || deliver(&found, &waiting))?;
        let (db, id) = (db.to_owned(), id.map(str::to_owned));
        let events = Self { db, id, known: Mutex::default(), lines, delivers };
        events.news()?;
        Ok(events)
    }

    /// Tells what is new since the last look.
    pub fn look(&self) {
        // The job says what is wrong with the database.
        for status in &self.news().unwrap_or_default() {
            let (outcome, reason) = outcome(status);
            let about = json!({
                "phase": status.phase,
                "mode": status.mode,
                "percent": status.percent,
                "rows_total": status.rows_total,
                "rows_written": status.rows_written,
                "db": self.db.display().to_string(),
            });
            self.tell(&Ending::new(&status.id, outcome, reason.as_deref()), &about);
        }
    }

    /// Tells how the job has ended, unless the last phase says so, and waits until all is told.
    pub fn end(self, failure: Option<&Failure>) {
        self.look();
        let is_told = |failure: &&Failure| {
            self.known.lock().values().any(|(.., outcome)| *outcome == failure.outcome)
        };
        if let Some(failure) = failure.filter(|failure| !is_told(failure)) {
            let ending = Ending { id: self.id.as_deref(), ..failure.ending() };
            self.tell(&ending, &json!({ "db": self.db.display().to_string() }));
        }
        drop(self.lines);
        // A program that fails was told of.
        let _ = self.delivers.join();
    }

    fn tell(&self, ending: &Ending<'_>, about: &serde_json::Value) {
        if let Ok(line) = output::json(ending, about) {
            // The other end lives as long as we do.
            let _ = self.lines.send(line);
        }
    }

    /// The migrations that are no longer where they were.
    fn news(&self) -> Result<Vec<MigrationStatus>, DbError> {
        let mut all = StatusReader::open(&self.db)?.read(self.id.as_deref())?;
        let mut known = self.known.lock();
        all.retain(|status| {
            let state = (status.phase, status.mode, outcome(status).0);
            known.insert(status.id.clone(), state) != Some(state)
        });
        Ok(all)
    }
}

/// What a migration has come to so far, and why it is not done.
fn outcome(status: &MigrationStatus) -> (Outcome, Option<String>) {
    match status.phase {
        Phase::Failed => (Outcome::Failed, status.failure.clone()),
        _ if status.is_resumable() => {
            (Outcome::Stopped, Some("no process is running it".to_owned()))
        }
        Phase::Filling | Phase::Applying | Phase::RollingBack => (Outcome::InProgress, None),
        _ => (Outcome::Done, None),
    }
}

/// The file of a program that can be started, as a shell would find it.
fn find(program: &Path) -> Option<PathBuf> {
    let may_start = |about: Metadata| about.is_file() && about.permissions().mode() & 0o111 != 0;
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let named: Vec<PathBuf> = if program.components().count() > 1 {
        vec![program.to_owned()]
    } else {
        std::env::split_paths(&folders).map(|folder| folder.join(program)).collect()
    };
    named.into_iter().find(|path| path.metadata().is_ok_and(may_start))
}

fn deliver(program: &Path, lines: &Receiver<String>) {
    for line in lines {
        if let Err(why) = start(program, &line) {
            log::warn!("--on-event {}: {why}; event: {}", program.display(), line.trim_end());
        }
    }
}

/// Starts the program with a line on its standard input, and waits for it.
fn start(program: &Path, line: &str) -> Result<(), String> {
    let started = Command::new(program).stdin(Stdio::piped()).stdout(std::io::stderr()).spawn();
    let mut child = started.map_err(|error| error.to_string())?;
    if let Some(mut input) = child.stdin.take() {
        // A program need not read what it is told.
        let _ = input.write_all(line.as_bytes());
    }
    let began = Instant::now();
    loop {
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(status.to_string()),
            None if began.elapsed() >= PATIENCE => {
                let _ = child.kill().and_then(|()| child.wait());
                return Err(format!("ended after {} s", PATIENCE.as_secs()));
            }
            None => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}
