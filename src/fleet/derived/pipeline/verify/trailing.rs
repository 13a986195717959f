//! Verifies ranges behind the writer, while the fill continues; and the rows that an earlier run has filled.

use crossbeam::channel::Sender;

use super::range::{RangeProof, verify_columns};
use super::{Expected, Findings, Look, RANGE_ROWS, Task, verify_cancellable};
use crate::db::{Datum, Doing, Position, Range, Splitter};
use crate::derived::kind::Subject;
use crate::derived::kind::rows::Checked;
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::readers::Readers;

/// Ranges that may wait to be verified.
pub(crate) const QUEUE: usize = 1024;

/// Rows that are verified in one snapshot, which the writer may have to wait for.
const PIECE_ROWS: u64 = 4000;

/// A task, and its place among those of the fill.
pub(crate) type NumberedTask = (usize, Task);

/// A range, and what was found in it for each change of the fill.
type Proofs = (Range, Vec<RangeProof>);

/// What one verifier has found, each with the place of its task.
pub(crate) type Found = Vec<(usize, Proofs)>;

/// Joins what the verifiers have found, in the order of the ranges. Returns the findings of each change.
pub(crate) fn findings(changes: usize, found: Vec<Found>) -> Vec<Findings> {
    let mut found: Found = found.into_iter().flatten().collect();
    found.sort_unstable_by_key(|(place, _)| *place);
    let mut findings: Vec<_> = std::iter::repeat_with(Findings::default).take(changes).collect();
    for (_, (range, proofs)) in found {
        for (findings, proof) in findings.iter_mut().zip(proofs) {
            findings.add((range.clone(), proof, Vec::new()));
        }
    }
    findings
}

/// Verifies one range of all changes that are filled together.
pub(crate) fn verify(readers: &Readers, subjects: &[Subject], task: Task) -> Result<Proofs> {
    if let [subject] = subjects {
        let (range, proof, _) =
            Look { readers, subject, detail: None, read_progress: None }.verify(task)?;
        return Ok((range, vec![proof]));
    }
    let (range, _) = task;
    let proofs = readers.read(|conn| {
        let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
        verify_columns(&snapshot, subjects, &range)
    })?;
    Ok((range, proofs))
}

/// Verifies the rows up to `checkpoint`, and puts them before the `later` ones.
pub(crate) fn with_earlier_rows(
    job: &mut Job<'_>,
    subject: &Subject,
    (checkpoint, rows_total): (&Position, u64),
    later: Findings,
) -> Result<Findings> {
    job.pace.stage(Stage::Verifying, later.proof.digest.rows, rows_total);
    let mut all = verify_cancellable(job, subject, |look, send| {
        let splitter = Splitter::new(subject.table(), RANGE_ROWS, None).through(checkpoint.clone());
        let after = look.readers.split(splitter, &mut |range| send((range, Expected::Nothing)))?;
        if after.as_ref() != Some(checkpoint) {
            // The last rows were deleted since. The ranges must still leave no gap.
            send((Range { after, through: checkpoint.clone(), rows: 0 }, Expected::Nothing));
        }
        Ok(())
    })?;
    all.proof.add(later.proof);
    all.ranges.extend(later.ranges);
    Ok(Findings { seen: later.seen, schema: later.schema, ..all })
}

/// Turns the ranges that the writer commits into tasks for the verifiers.
pub(crate) struct Trailing {
    to_verify: Sender<NumberedTask>,
    sent: usize,
    /// Committed, and not sent yet.
    joined: Option<Range>,
}

impl Trailing {
    pub fn new(to_verify: Sender<NumberedTask>) -> Self {
        Self { to_verify, sent: 0, joined: None }
    }

    /// Takes a committed range. One that readers derived is verified as they read it; others are joined.
    pub fn push(&mut self, range: Range, checked: Option<Checked>) -> Result<()> {
        if let Some(checked) = checked {
            self.flush()?;
            return self.send((range, Expected::Derived(checked)));
        }
        match &mut self.joined {
            Some(joined) => joined.join(range),
            None => self.joined = Some(range),
        }
        if self.joined.as_ref().is_some_and(|all| all.rows >= PIECE_ROWS) {
            self.flush()?;
        }
        Ok(())
    }

    /// Sends what is left, and then `last`.
    pub fn finish(mut self, last: Option<Range>) -> Result<()> {
        self.flush()?;
        last.map_or(Ok(()), |range| self.send((range, Expected::Nothing)))
    }

    /// Sends what is joined: in pieces, where dense integer keys allow that without a read.
    fn flush(&mut self) -> Result<()> {
        let Some(mut rest) = self.joined.take() else { return Ok(()) };
        while rest.rows >= PIECE_ROWS * 3 / 2
            && let Some((after, through)) = rest.integers()
            && (rest.rows..rest.rows.saturating_mul(2)).contains(&through.abs_diff(after))
            && let Some(cut) = after.checked_add_unsigned(PIECE_ROWS).filter(|cut| *cut < through)
        {
            let piece;
            (piece, rest) = rest.split_at(Position(vec![Datum::Integer(cut)]), PIECE_ROWS);
            self.send((piece, Expected::Nothing))?;
        }
        self.send((rest, Expected::Nothing))
    }

    fn send(&mut self, task: Task) -> Result<()> {
        self.sent += 1;
        let sent = self.to_verify.send((self.sent, task));
        sent.map_err(|_| RunError::Panicked { doing: "verifying" })
    }
}
