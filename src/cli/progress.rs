//! Progress on standard error: a bar on a terminal, lines elsewhere, nothing with `--quiet`.

use std::fmt::Write as _;
use std::io::{IsTerminal, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use super::args::Verb;
use super::{Context, Failure, terminal, units};
use crate::db::quote::shown;
use crate::db::{self, Access};
use crate::job::monitor::{Deleted, IndexProgress, Monitor, Progress, Stage};
use crate::job::throttle::describe_pause;
use crate::script::WayStatus;

/// A command that takes less long says nothing of its progress, unless it has to wait.
const SHORT: Duration = Duration::from_secs(2);
/// How often a line is written where there is no terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);
/// A pause that is over sooner belongs to working politely, and is not told.
const PAUSE: Duration = Duration::from_millis(250);
/// Steps of the bar.
pub(super) const STEPS: u64 = 1000;
/// The columns of the bar, which leave room for the usual message on a terminal of 80.
const BAR_COLUMNS: usize = 12;

/// Shows what a job reports.
pub struct Show {
    /// Hidden unless a terminal shows it.
    bar: ProgressBar,
    /// Where there is no terminal.
    lines: Option<Mutex<Lines>>,
    /// Begins each line. A framework does not show which migrations dotfill is running.
    prefix: String,
    db: PathBuf,
    is_one_of_many: bool,
    /// The migration that is being filled, and whether it is a cut-over.
    filling: Mutex<Option<(String, bool)>>,
    deletion: Mutex<Option<Deletion>>,
    /// The words for the indexes that the stage is about, or nothing.
    indexes: Mutex<String>,
}

/// A `DELETE` that is running.
#[derive(Clone, Copy)]
struct Deletion {
    deleted: Deleted,
    /// When it was first reported, and its rows then.
    began: Instant,
    rows_before: u64,
}

impl Deletion {
    /// `progress` in deleted rows, instead of the rows that were read.
    fn applied_to(self, progress: &Progress) -> Progress {
        let Deleted { rows, total } = self.deleted;
        let seconds = self.began.elapsed().as_secs_f64().max(0.1);
        Progress {
            rows_done: rows,
            rows_total: total.map_or(0, |total| total.max(rows)),
            rows_per_second: units::float(rows.saturating_sub(self.rows_before)) / seconds,
            ..progress.clone()
        }
    }
}

struct Lines {
    began: Instant,
    /// Since when the work pauses.
    paused: Option<Instant>,
    /// When the last line was written, and its topic.
    last: Option<(Instant, String)>,
}

/// One line, and what decides when it is written.
#[derive(Default)]
pub(super) struct Told {
    /// How far it is, of [`STEPS`].
    pub steps: u64,
    pub line: String,
    /// A line with a new topic does not wait for its time.
    pub topic: String,
    /// Whether nothing will happen by itself for a while.
    pub waits: bool,
    /// Whether the work rests for a reason that may pass at once.
    pub pauses: bool,
}

impl Show {
    /// The form that fits standard error and the flags.
    pub fn new(context: &Context) -> Self {
        let name = context.part.name.as_ref().filter(|_| context.args.verb == Verb::Adapter);
        let prefix = name.map_or_default(|name| format!("{name}: "));
        let is_quiet = context.is_quiet();
        let (db, is_one_of_many) = (context.db.clone(), context.part.is_one_of_many);
        let (bar, lines) = if is_quiet || !std::io::stderr().is_terminal() {
            let lines = Lines { began: Instant::now(), paused: None, last: None };
            (ProgressBar::hidden(), (!is_quiet).then(|| Mutex::new(lines)))
        } else {
            let bar = context.bars.add(ProgressBar::new(STEPS));
            if let Ok(style) =
                ProgressStyle::with_template(&format!("{{bar:{BAR_COLUMNS}}} {{msg}}"))
            {
                bar.set_style(style.progress_chars("=> "));
            }
            (bar, None)
        };
        let (filling, deletion, indexes) = Default::default();
        Self { bar, lines, prefix, db, is_one_of_many, filling, deletion, indexes }
    }

    /// Any thread of a job may call this.
    fn log(&self, level: log::Level, message: &str) {
        let write = || log::log!(level, "{message}");
        if self.is_one_of_many { super::log::naming(&self.db, write) } else { write() }
    }

    pub(super) fn show(&self, told: Told) {
        let line = shown(&format!("{}{}", self.prefix, told.line));
        let Some(lines) = &self.lines else {
            self.bar.set_position(told.steps);
            self.bar.set_message(beside_bar(&line));
            return;
        };
        let mut lines = lines.lock();
        let since = lines.paused.unwrap_or_else(Instant::now);
        lines.paused = told.pauses.then_some(since);
        let is_quiet = match lines.paused {
            Some(since) => since.elapsed() < PAUSE,
            None => lines.began.elapsed() < SHORT && !told.waits,
        };
        let is_due = lines
            .last
            .as_ref()
            .is_none_or(|(at, topic)| *topic != told.topic || at.elapsed() >= LINE_EVERY);
        if is_due && !is_quiet {
            lines.last = Some((Instant::now(), told.topic));
            // Who cannot read the progress can still want the result.
            let _ = writeln!(std::io::stderr(), "{line}");
        }
    }

    /// Whether the rows of this stage go into the copies of a cut-over, which the stage does not
    /// say.
    fn is_copying(&self, progress: &Progress) -> bool {
        let is_shown = self.lines.is_some() || !self.bar.is_hidden();
        let mut filling = self.filling.lock();
        filling.take_if(|(id, _)| progress.phase != Stage::Filling || *id != progress.migration);
        if progress.phase != Stage::Filling || !is_shown {
            return false;
        }
        let read = || {
            let conn = db::open(&self.db, Access::Read);
            let way = conn.and_then(|conn| WayStatus::read(&conn, &progress.migration));
            let is_cut_over = matches!(way, Ok(Some(WayStatus { stage: Some("copying"), .. })));
            (progress.migration.clone(), is_cut_over)
        };
        filling.get_or_insert_with(read).1
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

impl Context {
    /// Does what takes long, and shows how far it is meanwhile.
    pub fn with_progress<T, E: Into<Failure>>(
        &self,
        work: impl FnOnce(&Show) -> Result<T, E>,
    ) -> Result<T, Failure> {
        let show = Show::new(self);
        let done = work(&show);
        show.finish();
        done.map_err(Into::into)
    }
}

impl Monitor for Show {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 1000")]
    fn progress(&self, progress: &Progress) {
        let Progress { phase, rows_total, paused, .. } = progress;
        let (counted, pauses) = (*rows_total > 0, paused.is_some());
        let deletion = self.deletion.lock().filter(|_| *phase == Stage::Filling);
        let deleted = deletion.map(|deletion| deletion.applied_to(progress));
        let percent =
            deleted.as_ref().filter(|one| one.rows_total > 0).unwrap_or(progress).percent();
        let indexes = self.indexes.lock().clone();
        let line = match &deleted {
            Some(deleted) => deleting_line(deleted, progress),
            None => line(progress, self.is_copying(progress)) + &indexes,
        };
        self.show(Told {
            // Nothing counted yet is not everything done.
            steps: if counted { (percent * 10.0) as u64 } else { 0 },
            line,
            topic: format!("{phase} {counted} {pauses}{indexes}"),
            waits: *phase == Stage::Following,
            pauses,
        });
    }

    fn deleting(&self, deleted: Option<Deleted>) {
        let mut deletion = self.deletion.lock();
        *deletion = deleted.map(|deleted| match *deletion {
            Some(known) if known.deleted.rows <= deleted.rows => Deletion { deleted, ..known },
            _ => Deletion { deleted, began: Instant::now(), rows_before: deleted.rows },
        });
    }

    fn indexing(&self, names: &[&str]) {
        *self.indexes.lock() = match names {
            [] => String::new(),
            [only] => format!(": index {only}"),
            [first, rest @ ..] => format!(": index {first} and {} more", rest.len()),
        };
    }

    fn index(&self, progress: &IndexProgress) {
        let waits = progress.waits.is_some();
        self.show(Told {
            steps: (STEPS * progress.done).checked_div(progress.total).unwrap_or(0),
            line: format!("{}: {progress}", progress.index),
            topic: format!("{} {waits}", progress.index),
            waits,
            ..Told::default()
        });
    }

    fn slow(&self, reason: &str) {
        let db = self.is_one_of_many.then(|| format!("{}: ", self.db.display()));
        let line = shown(&format!("{}{}slow: {reason}", db.unwrap_or_default(), self.prefix));
        if self.lines.is_some() {
            let _ = writeln!(std::io::stderr(), "{line}");
        } else {
            self.bar.println(terminal::fit(std::io::stderr(), &line));
        }
    }

    fn note(&self, message: &str) {
        self.log(log::Level::Info, message);
    }

    fn warn(&self, message: &str) {
        self.log(log::Level::Warn, message);
    }

    fn warn_about(&self, concern: &str, message: &str) {
        if concern == crate::script::OF_RESULT && !self.is_one_of_many {
            super::log::keep_if_hidden(message);
        }
        self.warn(message);
    }
}

/// `message` in as many lines as it needs to the right of the bar.
fn beside_bar(message: &str) -> String {
    let margin = " ".repeat(BAR_COLUMNS + 1);
    terminal::fit(std::io::stderr(), &format!("{margin}{message}")).trim_start().to_owned()
}

/// `filling 61.3 % of 1,000,000 rows, 410,000 rows/s, 0.9 s left`.
fn line(progress: &Progress, is_copying: bool) -> String {
    let done = progress.rows_done;
    let total = progress.rows_total;
    // A proof reads each row several times, so only its share says anything.
    let is_proof = progress.phase == Stage::Comparing && !progress.migration.is_empty();
    let mut line = match progress.phase {
        _ if is_copying => "copying".to_owned(),
        // SQL files have these stages too, but neither derive nor clear anything.
        Stage::Deriving => "catching up".to_owned(),
        Stage::Clearing => "rolling back".to_owned(),
        _ if is_proof => "proving".to_owned(),
        phase => phase.to_string(),
    };
    if is_proof {
        line.extend((total > 0).then(|| format!(" {}", units::percent(done, total))));
    } else if total > 0 && progress.phase != Stage::Following {
        let _ = write!(line, " {} of {} rows", units::percent(done, total), units::count(total));
    } else if done > 0 {
        let _ = write!(line, " {} rows", units::count(done));
    }
    with_pace(line, progress, if is_proof { 0.0 } else { progress.rows_per_second })
}

/// `deleting 370 of 416 rows, 100 rows/s, 460 ms left`. Without a total, says how much is `read`.
fn deleting_line(deleted: &Progress, read: &Progress) -> String {
    let line = if deleted.rows_total > 0 {
        format!(
            "deleting {} of {}",
            units::count(deleted.rows_done),
            units::rows(deleted.rows_total)
        )
    } else {
        let share = units::percent(read.rows_done, read.rows_total);
        format!("deleting {} so far, in {share} of the table", units::rows(deleted.rows_done))
    };
    with_pace(line, deleted, deleted.rows_per_second)
}

/// Adds the `rate`, and the time that is left or the reason of a pause.
fn with_pace(mut line: String, progress: &Progress, rate: f64) -> String {
    if rate >= 1.0 {
        let _ = write!(line, ", {}", units::rate(rate, "rows"));
    }
    if let Some(bottleneck) = progress.bottleneck.filter(|_| progress.paused.is_none()) {
        let _ = write!(line, ", bottleneck: {bottleneck}");
    }
    match (&progress.paused, progress.eta()) {
        (Some(reason), _) => line + &format!(", {}", describe_pause(reason)),
        (None, Some(rest)) if rest > Duration::ZERO => {
            line + &format!(", {} left", units::duration(rest))
        }
        (None, _) => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_how_far_how_fast_and_why_not() {
        let mut progress = Progress {
            phase: Stage::Filling,
            rows_done: 613_000,
            rows_total: 1_000_000,
            rows_per_second: 410_000.0,
            ..Progress::default()
        };
        assert_eq!(
            line(&progress, false),
            "filling 61.3 % of 1,000,000 rows, 410,000 rows/s, 944 ms left"
        );
        progress.rows_per_second = 0.0;
        progress.paused = Some("outside --window".to_owned());
        assert_eq!(
            line(&progress, false),
            "filling 61.3 % of 1,000,000 rows, paused: outside --window"
        );
    }
}
