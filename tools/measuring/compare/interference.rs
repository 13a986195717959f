//! Starts the foreground of `writer` beside a job, and reads how long its transactions have waited.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use crate::failed::{Failed, Outcome, fail};
use crate::writer::{Note, READY};

const SETTLE: Duration = Duration::from_millis(300);

/// The one of some ascending latencies that this share does not exceed, in milliseconds.
pub fn percentile_ms(latencies_us: &[u64], share: f64) -> Option<f64> {
    let last = latencies_us.len().checked_sub(1)?;
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a share of a length is a length"
    )]
    let rank = (share * latencies_us.len() as f64).ceil() as usize;
    Some(latencies_us[rank.saturating_sub(1).min(last)] as f64 / 1000.0)
}

/// The foreground's process, seen from here.
pub struct Other {
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl Other {
    /// Starts it on a table whose ids are the multiples of `step`, and lets it write for a moment.
    pub fn with_step(db: &Path, rows: u64, step: u64) -> Outcome<Self> {
        Self::spawn(db, rows, &["--step", &step.to_string()])
    }

    /// The same as the application of the table with indexes.
    pub fn on_events(db: &Path, rows: u64) -> Outcome<Self> {
        Self::spawn(db, rows, &["--events"])
    }

    fn spawn(db: &Path, rows: u64, option: &[&str]) -> Outcome<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("foreground").arg("--db").arg(db).args(["--rows", &rows.to_string()]);
        command.args(option);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let input = child.stdin.take();
        let output = child.stdout.take().ok_or_else(|| Failed("no output to read".into()))?;
        let mut other = Self { child, input, output: BufReader::new(output) };
        let mut line = String::new();
        other.output.read_line(&mut line)?;
        if line.trim() != READY {
            return fail("the foreground did not start");
        }
        std::thread::sleep(SETTLE);
        Ok(other)
    }

    /// Tells it to stop, and returns what it noted.
    pub fn finish(mut self) -> Outcome<Vec<Note>> {
        drop(self.input.take());
        let mut noted = String::new();
        self.output.read_to_string(&mut noted)?;
        if !self.child.wait()?.success() {
            return fail("the foreground failed; its complaint is above");
        }
        let parse = |line: &str| Note::parse(line).ok_or_else(|| Failed(line.into()));
        noted.lines().map(parse).collect()
    }
}

impl Drop for Other {
    /// After an error the process may still run; it stops by itself when its input ends.
    fn drop(&mut self) {
        drop(self.input.take());
    }
}
