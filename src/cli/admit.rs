//! `admit`: operations from a file or a pipe, decisions as JSON lines on standard output.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::Serialize;
use serde_json::{Value, json};

use super::args::sets::Admit;
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, units};
use crate::api::inspect::doctor::shell::word;
use crate::job::monitor::Quiet;
use crate::replica::admit::{Admission, AdmitLimits, Admitted, LINE_BYTES_MAX, Operation};
use crate::text::input;

/// The most lines that are answered together: the disk is waited for once for all of them.
const BATCH_LINES_MAX: usize = 1000;
/// How many bytes the lines and decisions of one batch may have, its last line apart.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// Time between two looks whether a signal has come: 50 ms.
const LOOK_EVERY: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

/// What was decided.
#[derive(Debug, Default, Serialize)]
struct Summary {
    operations: u64,
    applied: u64,
    translated: u64,
    buffered: u64,
    rejected: u64,
    /// Rejected as retryable: not decided.
    undecided: u64,
    /// Lines that are not operations.
    bad_lines: u64,
    /// Decisions of operations that had waited.
    readmitted: u64,
    /// Operations that wait now.
    waiting: u64,
}

/// Runs the command.
pub fn run(args: &Admit, context: &Context) -> Result<Outcome, Failure> {
    let ops = &args.ops;
    let unreadable = |why: io::Error| {
        Failure::refused(format!(
            "cannot read operations from {ops}: {why}; give a file of JSON lines with --ops, or - for \
             standard input"
        ))
    };
    let file = match ops.as_str() {
        "-" => io::stdin().as_fd().try_clone_to_owned().map(File::from),
        _ => input::open_stream(Path::new(ops)),
    };
    let source = Interruptible { file: file.map_err(unreadable)?, cancel: &context.cancel };
    let mut admission = Admission::open(&context.db, AdmitLimits::default(), &Quiet)?;
    admission.set_cancel(&context.cancel);
    if args.by_object {
        admission.decide_by_object();
    }
    let mut desk = Desk {
        name: ops,
        lines: BufReader::with_capacity(256 << 10, source),
        admission,
        line: 0,
        summary: Summary::default(),
        operations: Vec::new(),
        places: Vec::new(),
    };
    while !context.is_cancelled() {
        match desk.collect() {
            Ok(true) => desk.decide()?,
            Ok(false) => return desk.finish(context, false),
            Err(_) if context.is_cancelled() => break,
            Err(failure) => return Err(failure),
        }
    }
    desk.finish(context, true)
}

/// A file, a pipe or a terminal, of which a read that waits for input ends when a signal comes.
struct Interruptible<'c> {
    file: File,
    cancel: &'c AtomicBool,
}

impl Read for Interruptible<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.cancel.load(Ordering::Relaxed) {
                return Err(io::Error::other("interrupted by a signal"));
            }
            let mut input = [PollFd::new(&self.file, PollFlags::IN)];
            match poll(&mut input, Some(&LOOK_EVERY)) {
                Ok(0) | Err(Errno::INTR) => {}
                Ok(_) => return self.file.read(into),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// The next line; `None` at the end. Of one that is too long only the start is kept.
fn read_line(lines: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let most = LINE_BYTES_MAX as u64 + 1;
    lines.by_ref().take(most).read_until(b'\n', &mut line)?;
    if line.last() == Some(&b'\n') {
        line.pop();
    } else if line.is_empty() {
        return Ok(None);
    } else if line.len() > LINE_BYTES_MAX {
        lines.skip_until(b'\n')?;
    }
    Ok(Some(line))
}

struct Desk<'a> {
    name: &'a str,
    lines: BufReader<Interruptible<'a>>,
    admission: Admission<'a>,
    /// The number of the last line read, from 1.
    line: u64,
    summary: Summary,
    operations: Vec<Operation>,
    /// The lines of the batch that are not empty, and why they are not operations.
    places: Vec<(u64, Option<String>)>,
}

impl Desk<'_> {
    /// Takes the lines of one batch. Waits for the first one only, so that a slow pipe is answered at
    /// once. False at the end of the input.
    fn collect(&mut self) -> Result<bool, Failure> {
        let mut bytes = 0;
        loop {
            let line = read_line(&mut self.lines).map_err(|error| {
                Failure::failed(format!(
                    "cannot read {} past line {}: {error}; the lines before it are decided, and \
                     you can feed the same input again",
                    self.name, self.line
                ))
            })?;
            let Some(line) = line else { return Ok(false) };
            self.line += 1;
            bytes += line.len();
            match input::clean_line(&line).and_then(Operation::parse) {
                _ if input::without_bom(&line).trim_ascii().is_empty() => {}
                // A file of something else is refused before anything is written.
                Err(error) if self.places.is_empty() && self.admission_is_untouched() => {
                    return Err(Failure::refused(format!(
                        "{}, line {}: not an operation: {error}; nothing was decided; each line \
                         must be one operation, as `dotfill admit --help` shows",
                        self.name, self.line
                    ))
                    .with("line", self.line));
                }
                Err(error) => self.places.push((self.line, Some(error))),
                Ok(operation) => {
                    bytes += operation.weight();
                    self.places.push((self.line, None));
                    self.operations.push(operation);
                }
            }
            let is_full = self.places.len() >= BATCH_LINES_MAX || bytes >= BATCH_BYTES_MAX;
            if is_full || !self.lines.buffer().contains(&b'\n') {
                return Ok(true);
            }
        }
    }

    fn admission_is_untouched(&self) -> bool {
        self.summary.operations + self.summary.bad_lines == 0
    }

    /// Decides the batch and prints what was decided, in the order of the lines.
    fn decide(&mut self) -> Result<(), Failure> {
        if self.places.is_empty() {
            return Ok(());
        }
        let decided = self.admission.batch(&self.operations)?;
        self.operations.clear();
        let mut text = String::new();
        let mut answers = decided.iter().peekable();
        for (line, problem) in std::mem::take(&mut self.places) {
            if let Some(problem) = problem {
                self.summary.bad_lines += 1;
                text += &json!({"line": line, "error": problem}).to_string();
                text.push('\n');
                continue;
            }
            while let Some(one) = answers.next_if(|one| one.readmitted.is_some()) {
                text += &self.answer(one, None);
            }
            if let Some(one) = answers.next() {
                text += &self.answer(one, Some(line));
            }
        }
        text.extend(answers.map(|one| self.answer(one, None)));
        output::print_through(&text)?;
        Ok(self.admission.announced(&decided)?)
    }

    /// Counts a decision; its line of output.
    fn answer(&mut self, one: &Admitted, line: Option<u64>) -> String {
        let summary = &mut self.summary;
        summary.operations += u64::from(line.is_some());
        *match one.word() {
            _ if line.is_none() => &mut summary.readmitted,
            "apply" => &mut summary.applied,
            "translate" => &mut summary.translated,
            "buffer" => &mut summary.buffered,
            _ if one.decision["retryable"] == true => &mut summary.undecided,
            _ => &mut summary.rejected,
        } += 1;
        format!("{}\n", decision_line(one, line))
    }

    /// Decides again what others have released meanwhile, and sums up.
    fn finish(mut self, context: &Context, interrupted: bool) -> Result<Outcome, Failure> {
        if !interrupted {
            let released = self.admission.readmit_if_due()?;
            let text: String = released.iter().map(|one| self.answer(one, None)).collect();
            output::print_through(&text)?;
            self.admission.announced(&released)?;
        }
        self.summary.waiting = self.admission.buffered()?.0;
        let (outcome, reason) = match (interrupted, self.summary.bad_lines, self.summary.undecided)
        {
            (false, 0, 0) => (Outcome::Done, None),
            (true, _, _) => (Outcome::Stopped, Some("interrupted: feed the same input again")),
            (false, 0, _) => {
                (Outcome::Stopped, Some("the buffer is full: feed the undecided operations again"))
            }
            (false, _, _) => (Outcome::Failed, Some("some lines are not operations")),
        };
        context.tell(&Ending::none(outcome, reason), &self.summary, || {
            if context.args.output.quiet {
                String::new()
            } else {
                people(&self.summary, &context.db, interrupted)
            }
        })
    }
}

/// A decision as it is printed: with the line of its operation, or that it had waited.
pub(super) fn decision_line(one: &Admitted, line: Option<u64>) -> Value {
    let mut value = one.decision.clone();
    value["op_id"] = json!(one.op_id);
    match line {
        Some(line) => value["line"] = json!(line),
        None => value["readmitted"] = json!(true),
    }
    value
}

fn people(summary: &Summary, db: &Path, interrupted: bool) -> String {
    let text = output::counted(
        format!("{} operations", units::count(summary.operations)),
        &[
            (summary.applied, "to apply"),
            (summary.translated, "translated"),
            (summary.buffered, "buffered"),
            (summary.rejected, "rejected"),
            (summary.undecided, "not decided (the buffer is full): feed them again"),
            (summary.bad_lines, "lines that are not operations"),
            (summary.readmitted, "buffered earlier, now decided"),
            (summary.waiting, "wait now"),
        ],
    );
    let again = if interrupted { "; interrupted: feed the same input again" } else { "" };
    let db = word(&db.display().to_string());
    let next = match summary.rejected {
        0 => String::new(),
        _ => format!("; `dotfill quarantine list --db {db}` lists the rejected operations"),
    };
    format!("{text}{again}{next}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_is_too_long_is_skipped() {
        let [long, most] = [1, 0].map(|more| vec![b'x'; LINE_BYTES_MAX + more]);
        let text = [b"a".as_slice(), &long, &[long.as_slice(), b"yy"].concat(), &most, b"", b"b"];
        let text = text.join(&b'\n');
        let mut lines = BufReader::with_capacity(1000, text.as_slice());
        for want in [b"a".as_slice(), &long, &long, &most, b"", b"b"] {
            let line = read_line(&mut lines).expect("a line").expect("not the end");
            assert!(line == want, "{} bytes for {}", line.len(), want.len());
        }
        assert_eq!(read_line(&mut lines).expect("the end"), None);
    }
}
