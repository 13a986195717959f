//! Runs a statement that is evaluated whole: all its proposals are stored before its first write, so that neither its
//! own writes nor a restart can change them.
//!
//! One snapshot is evaluated into a temporary file, which keeps memory bounded and lets the WAL start again. The file is
//! then copied into `_dotfill_staged_<n>`, at the job's pace. A row of that table is a zstd frame of values in the encoding
//! of [`crate::db::encode`]: flags, then for each proposal its key and three blobs (old values, guards, new
//! values). Flag 1 says that a proposal is inexact, and flag 2, which release bcd8b598 never set, that all had their parents.
//! `first` is the number of its first proposal.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::pins::Pins;
use super::proposal::{Piece, Proposal, Proposals, Verdict};
use super::propose::{Evaluation, PIECE_BYTES};
use super::write::{Source, Writer};
use super::{calls, edits, recheck, scanning};
use crate::analyse::query::Rows;
use crate::analyse::rehearse::place;
use crate::db::expr::row_error;
use crate::db::mapped::SpillWriter;
use crate::db::violation::RowError;
use crate::db::{self, DbError, Pick, Position, Range, Splitter, Sql, WalMark};
use crate::function;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::ordered::{Cut, ordered};
use crate::runner::Runner;
use crate::runner::conflicts::left::{LeftRow, shown};
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::log::block::{compress, decompress};
use crate::runner::reading::Reading;
use crate::statement::key::{Key, take};

/// The proposals of one stored row, unless they are large.
pub(super) const FRAME_ROWS: usize = 2000;
/// The most rows that may fail in a statement that is evaluated whole: each takes evaluations of its own to find.
const FAILURES_MAX: usize = 1000;
/// The most threads that draft the leaves of stored proposals: bounds the memory.
const DRAFTERS_MAX: usize = 8;

/// The proposals of one snapshot, in a file without a name.
pub(super) struct Spill {
    file: SpillWriter,
    folder: PathBuf,
    /// For each frame, its proposals and its bytes.
    frames: Vec<(u64, usize)>,
}

impl Spill {
    pub(super) fn beside(db: &Path) -> Result<Self, DbError> {
        let folder = db::scratch::folder_for_rows(db);
        let file = SpillWriter::create(&folder).map_err(|error| failed(&folder, error))?;
        Ok(Self { file, folder, frames: Vec::new() })
    }

    pub(super) fn push(&mut self, proposals: &mut Proposals) -> Result<(), DbError> {
        let (mut plain, mut previous) = (Vec::with_capacity(2 * proposals.size()), 0);
        let flags = i64::from(proposals.is_inexact) | i64::from(proposals.had_parents) << 1;
        db::encode(ValueRef::Integer(flags), &mut plain);
        for row in &proposals.rows {
            row.key.write(&mut previous, &mut plain);
            for part in row.bounds.windows(2) {
                db::encode(ValueRef::Blob(&proposals.bytes[part[0]..part[1]]), &mut plain);
            }
        }
        let frame = compress(&plain)?;
        self.file.push(&frame).map_err(|error| failed(&self.folder, error))?;
        self.frames.push((proposals.rows.len() as u64, frame.len()));
        proposals.truncate(0);
        proposals.is_inexact = false;
        Ok(())
    }

    /// Shows the frames to `visit` for as long as it returns true. Returns whether it has accepted all of them.
    pub(super) fn read(self, visit: &mut dyn FnMut(&Proposals) -> Result<bool>) -> Result<bool> {
        let failed = |error: io::Error| failed(&self.folder, error);
        let (file, mut offset) = (self.file.finish().map_err(failed)?, 0);
        for (_, bytes) in self.frames {
            let proposals = file.map_from(offset).map_err(failed)?.get(..bytes).and_then(decode);
            if !visit(&proposals.ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))?)? {
                return Ok(false);
            }
            offset += bytes as u64;
        }
        Ok(true)
    }
}

fn failed(folder: &Path, source: io::Error) -> DbError {
    DbError::Io {
        path: folder.to_owned(),
        doing: "keep the proposed rows in a temporary file of that folder, which --temp-dir sets",
        source,
    }
}

fn decode(frame: &[u8]) -> Option<Proposals> {
    let plain = decompress(frame)?;
    let (mut rest, mut previous) = (plain.as_slice(), 0);
    let flags = take(&mut rest)?.as_i64().ok()?;
    let mut proposals = Proposals {
        is_inexact: flags & 1 != 0,
        had_parents: flags & 2 != 0,
        ..Proposals::default()
    };
    while !rest.is_empty() {
        let (key, mut bounds) = (Key::read(&mut previous, &mut rest)?, [proposals.bytes.len(); 4]);
        for bound in &mut bounds[1..] {
            proposals.bytes.extend_from_slice(take(&mut rest)?.as_blob().ok()?);
            *bound = proposals.bytes.len();
        }
        proposals.rows.push(Proposal { key, bounds });
    }
    Some(proposals)
}

/// Stores the proposals unless an earlier run has, and writes those after the checkpoint.
pub(crate) fn run(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
) -> Result<()> {
    let staged = |runner: &Runner<'_, '_>| runner.ledger.current()?.staged;
    if staged(runner).is_none() {
        stage(runner, writer, reading)?;
    }
    let (_, others_seen) = staged(runner).ok_or(RunError::SchemaChanged)?;
    calls::discard_answers(runner)?;
    let (table, marks, batched) =
        (runner.ledger.table("staged"), runner.marks.clone(), writer.batched);
    let (start, total, id) =
        (writer.change.counters.rows_passed, writer.change.rows_total, runner.job.id());
    let drafting = edits::find_tree(runner, writer)?.zip(writer.feed.clone());
    let (cold_pages, keeps_undo) = (writer.cold_pages.clone(), runner.ledger.settings.keeps_undo);
    let load = |next: u64| -> Result<(u64, Piece)> {
        let (piece, _) = reading.resolve(&batched.query.calls, |conn| {
            let read_at = WalMark::before_snapshot(conn);
            let (skipped, proposals) = read_frame(conn, id, &table, next)?;
            let mut piece = Piece { proposals, next: skipped, others_seen, ..Piece::default() };
            recheck::before_lock(conn, batched, &marks, &mut piece)?;
            if let Some((tree, feed)) = &drafting {
                edits::draft((conn, read_at), (tree, feed, Source::Staged), &mut piece)?;
                if piece.edits.is_some() {
                    feed.prepare(Some(conn), &mut piece, usize::MAX, keeps_undo)?;
                }
            }
            Ok(piece)
        })?;
        if piece.edits.is_none() {
            cold_pages.read(reading, &piece.proposals)?;
        }
        Ok((next, piece))
    };
    let cut: Cut<'_, u64> = &|hand_out| {
        let (sql, mut next) =
            (format!("SELECT min(first) FROM {table} WHERE first > ?1"), Some(start));
        while let Some(first) = next.filter(|first| *first < total && hand_out(*first)) {
            next = reading
                .snapshot(|conn| Ok(conn.value("read stored proposals", &sql, [first])?))?;
        }
        Ok(())
    };
    let threads = runner.job.threads().min(DRAFTERS_MAX);
    std::thread::scope(|scope| {
        // Only drafts are worth other threads. A `DELETE` must be checked just before its write.
        let ahead =
            drafting.as_ref().map(|_| ordered(scope, (threads, 2 * threads + 4), cut, &load));
        let (mut ahead, mut next) = (ahead.transpose()?, start);
        writer.write_all(runner, &mut |_| {
            if next >= total {
                return Ok(None);
            }
            // If a frame is missing, loading it reports the damage.
            let loaded = ahead.as_mut().and_then(Iterator::next).transpose()?;
            let (_, piece) =
                loaded.filter(|(first, _)| *first == next).map_or_else(|| load(next), Ok)?;
            next += piece.waiting() as u64;
            Ok(Some(piece))
        })
    })
}

/// The stored frame that has proposal number `next`, after the number of its proposals before that one.
pub(super) fn read_frame(
    conn: &Connection,
    id: &str,
    table: &str,
    next: u64,
) -> Result<(usize, Proposals)> {
    let sql =
        format!("SELECT first, data FROM {table} WHERE first <= ?1 ORDER BY first DESC LIMIT 1");
    let found = conn.first("read stored proposals", &sql, [next], |row| {
        Ok((row.get::<_, u64>(0)?, row.get_ref(1)?.as_blob().ok().and_then(decode)))
    })?;
    let found = found
        .and_then(|(first, proposals)| Some((usize::try_from(next - first).ok()?, proposals?)));
    let Some((skipped, proposals)) =
        found.filter(|(skipped, proposals)| *skipped < proposals.rows.len())
    else {
        let ledger = crate::statement::ledger::Ledger::read(conn, id)?.unwrap_or_default();
        let remedy = format!("{}, then run the file again", ledger.advise_undo(id));
        return Err(RunError::refused(id, format!("table {table} is damaged"), remedy));
    };
    Ok((skipped, proposals))
}

/// What evaluating a whole statement gives.
pub(super) struct Evaluated {
    pub spill: Spill,
    /// The last notes in its snapshot: of the driver, and of the other tables.
    pub seen: (i64, i64),
    pub failures: Vec<(Key, String)>,
}

/// Evaluates the statement and stores its proposals; after a walk, only for the rows that it has not visited.
/// Returns false, and stores nothing, if the application has just moved a row, so that this is not known.
pub(super) fn stage(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
) -> Result<bool> {
    let table = runner.ledger.table("staged");
    runner.empty_in_batches(&table)?;
    runner.transact_drained(writer.pass.as_ref(), |_, _| Ok(()))?;
    runner.job.pace.stage(Stage::Scanning, 0, 0);
    let (db, marks, skips_errors) =
        (runner.job.db.clone(), runner.marks.clone(), runner.job.options.sql.skip_errors);
    let at = place(runner.job.migration, &writer.step.statement);
    let statement = (writer.step.position, &writer.batched.query.calls);
    let walked =
        RowStates::of_driver(&marks, writer.batched).filter(|_| writer.source == Source::Ranges);
    let scans = writer.source == Source::Staged
        && scanning::is_faster(runner, writer.batched, writer.change.rows_total)?;
    let evaluated = calls::evaluate_whole(runner, reading, statement, |conn| {
        if let Some(marks) = walked
            && marks.has_unread_move(conn)?
        {
            return Ok(None);
        }
        let pinned = writer.pins.take(conn)?;
        let evaluated = evaluate(conn, (writer, &marks), (&db, scans), (skips_errors, at.clone()))?;
        Ok(Some((evaluated, pinned)))
    });
    let Some((Evaluated { spill, seen, failures }, pinned)) = evaluated? else { return Ok(false) };
    if let Some((key, message)) = failures.first().filter(|_| !skips_errors) {
        return Err(writer.failure(runner, key, &RowError::from_message(message.clone()))?);
    }
    Pins::store(runner, writer.step.position, &pinned)?;
    let rows_total = copy_in(runner, spill, &table, writer.change.counters.rows_passed)?;
    let (driver, step) = (writer.batched.driver(), writer.step);
    let former_pass = writer.pass.take();
    (writer.source, writer.change.checkpoint) = (Source::Staged, None);
    writer.change.rows_total = rows_total;
    writer.change.counters.rows_skipped += failures.len() as u64;
    writer.pass = Writer::pass(step, writer.batched, &writer.change, Some(seen));
    let driver_marks =
        driver.and_then(|driver| RowStates::of(&marks, &driver.name)).zip(writer.pass.as_ref());
    runner.transact(|conn, ledger| {
        if let Some(marks) = walked {
            // The writes before the snapshot are judged by the checkpoint of the walk.
            let unread = seen.0 - marks.write_log.last_notes(conn)?.1;
            marks.drain(conn, former_pass.as_ref(), None, u64::try_from(unread).unwrap_or(0))?;
        }
        for (key, reason) in failures {
            let table = driver.map_or_default(|driver| driver.name.clone());
            let row = LeftRow {
                line: step.statement.line,
                table: table.into(),
                key: shown(conn, driver, &key)?,
                reason,
                matches: None,
            };
            ledger.leave(conn, step.position, &row)?;
            if let Some((marks, pass)) = driver_marks {
                let mut mark: RowState = marks.get(conn, &key)?.unwrap_or_default();
                mark.add_hold(None);
                pass.leave(&mut mark);
                marks.put(conn, &key, &mark)?;
            }
        }
        if let Some(current) = ledger.current_mut() {
            (current.is_whole, current.staged) = (true, Some(seen));
        }
        Ok(writer.change.save(conn)?)
    })?;
    Ok(true)
}

/// Copies the frames into `table`. Numbers their proposals from `first` on, and returns the next number.
pub(super) fn copy_in(
    runner: &mut Runner<'_, '_>,
    spill: Spill,
    table: &str,
    mut first: u64,
) -> Result<u64> {
    let failed = |error: io::Error| failed(&spill.folder, error);
    let file = spill.file.finish().map_err(failed)?;
    let (mut frames, mut offset) =
        (spill.frames.into_iter().filter(|(rows, _)| *rows > 0).peekable(), 0);
    let sql = format!("INSERT INTO {table} VALUES (?1, ?2)");
    while frames.peek().is_some() {
        runner.job.turn()?;
        let budget = runner.job.pace.budget();
        let map = file.map_from(offset).map_err(failed)?;
        let mut rest = &map[..];
        let done = runner.job.session.transact(|conn| {
            let (began, start) = (std::time::Instant::now(), offset);
            while let Some((rows, bytes)) = frames.next_if(|_| {
                offset == start
                    || began.elapsed() < budget.time / 4 && offset - start < budget.pages * 512
            }) {
                let frame = rest.split_off(..bytes);
                let frame = frame.ok_or_else(|| failed(io::ErrorKind::UnexpectedEof.into()))?;
                conn.run("store proposals", &sql, (first, frame))?;
                (first, offset) = (first + rows, offset + bytes as u64);
            }
            Ok(())
        })?;
        runner.job.pace.after_commit(done, None);
    }
    Ok(first)
}

/// Evaluates the statement in the snapshot of `conn`.
pub(super) fn evaluate(
    conn: &Connection,
    (writer, marks): (&Writer<'_>, &[RowStates]),
    (db, mut scans): (&Path, bool),
    (skips_errors, at): (bool, String),
) -> Result<Evaluated> {
    let batched = writer.batched;
    let driver = RowStates::of_driver(marks, batched);
    let seen = (
        driver.map_or(Ok((0, 0)), |marks| marks.write_log.last_notes(conn))?.0,
        recheck::others_seen(conn, batched, marks)?,
    );
    let (mut skipped, mut failures) = (HashSet::new(), Vec::new());
    let mut stragglers = None;
    if let Some((marks, pass)) = driver.zip(writer.pass.as_ref()) {
        // A walk visits moved rows at its end. This statement has no walk, so its snapshot must include them.
        let marked = marks.within(conn, &Range::beyond(None), usize::MAX)?.into_iter();
        let is_done = |mark: &RowState| {
            writer.source == Source::Ranges && mark.done_by == Some(pass.position)
        };
        skipped.extend(
            marked
                .filter(|(_, mark)| pass.why_left(mark).is_some() || is_done(mark))
                .map(|(key, _)| key),
        );
        stragglers = marks.stragglers_sql(conn, pass)?;
    }
    let rest = Range::beyond(writer.change.checkpoint_position());
    let (query, rows) = match writer.source {
        Source::Ranges => {
            (&batched.query.for_large_range(stragglers), Rows::Some(Pick::Range(&rest)))
        }
        _ => (&batched.query, Rows::All),
    };
    let (parents, whole) = (&writer.parents, Range::beyond(None));
    let push = |spill: &mut Spill, proposals: &mut Proposals| {
        proposals.had_parents = parents.exist_for_all(conn, proposals)?;
        if proposals.had_parents || parents.is_empty() || writer.step.statement.foreign_keys {
            return spill.push(proposals);
        }
        parents
            .split(conn, &std::mem::take(proposals))?
            .iter_mut()
            .try_for_each(|run| spill.push(run))
    };
    loop {
        let (mut spill, mut proposals) = (Spill::beside(db)?, Proposals::default());
        let evaluation = Evaluation { query, skipped: &skipped };
        let between = &mut |so_far: &mut Proposals| {
            if so_far.rows.len() >= FRAME_ROWS || so_far.size() >= PIECE_BYTES / 2 {
                push(&mut spill, so_far).map(|()| true)
            } else {
                Ok(true)
            }
        };
        let rows = if scans { Rows::Some(Pick::Range(&whole)) } else { rows };
        let message = match evaluation.run(conn, rows, &mut proposals, between) {
            Ok(_) => {
                return Ok(Evaluated {
                    spill: push(&mut spill, &mut proposals).map(|()| spill)?,
                    seen,
                    failures,
                });
            }
            Err(error) => row_error(error)?,
        };
        // The condition may fail for a row that the index passes over.
        if std::mem::take(&mut scans) {
            continue;
        }
        let found = if failures.is_empty() {
            let by_ranges = Evaluation { query: &batched.query, ..evaluation };
            failing_rows(conn, by_ranges, rest.after.clone(), skips_errors)?
        } else {
            Vec::new()
        };
        if found.is_empty() || found.len() > FAILURES_MAX {
            let written = if rest.after.is_some() { "only some rows" } else { "nothing" };
            let problem = format!(
                "{message}; the statement has written {written}: correct it or the rows that it reads, then repeat the command"
            );
            return Err(RunError::Statement { at, problem });
        }
        skipped.extend(found.iter().map(|(key, _)| key.clone()));
        failures = found;
        function::restart_without_failures();
        if !skips_errors {
            return Ok(Evaluated { spill, seen, failures });
        }
    }
}

/// The first row of the driver `after` a position for which the statement fails, or all of them.
pub(crate) fn failing_rows(
    conn: &Connection,
    evaluation: Evaluation<'_>,
    after: Option<Position>,
    finds_all: bool,
) -> Result<Vec<(Key, String)>, DbError> {
    function::discard_query();
    let Some(driver) = &evaluation.query.driver else { return Ok(Vec::new()) };
    let whole = Splitter::new(&driver.table, 1 << 62, after).next_range(conn)?;
    let (mut parts, mut failures) = (Vec::from_iter(whole), Vec::new());
    while let Some(part) =
        parts.pop().filter(|_| failures.is_empty() || finds_all && failures.len() <= FAILURES_MAX)
    {
        if part.rows <= 1 {
            let verdicts = evaluation.range(conn, part, true)?.verdicts.into_iter();
            failures.extend(verdicts.filter_map(|(key, verdict)| {
                if let Verdict::Failed(why) = verdict { Some((key, why.message)) } else { None }
            }));
            continue;
        }
        let discard = &mut |so_far: &mut Proposals| {
            so_far.truncate(0);
            Ok(true)
        };
        if let Err(error) =
            evaluation.run(conn, Rows::Some(Pick::Range(&part)), &mut Proposals::default(), discard)
        {
            row_error(error)?;
            function::discard_query();
            let half = part.rows / 2;
            let (first, rest) = part.cut(conn, &driver.table, half)?;
            parts.extend(rest.into_iter().chain([first]));
        }
    }
    Ok(failures)
}
