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
use crate::job::ordered::Ordered;
use crate::job::readers::Readers;

/// Ranges that may wait to be verified.
pub(crate) const QUEUE: usize = 1024;

/// Rows that are verified in one snapshot, which the writer may have to wait for.
const PIECE_ROWS: u64 = 4000;

/// A range, and what was found in it for each change of the fill.
pub(crate) type Proofs = (Range, Vec<RangeProof>);

/// Verifies one range of all changes that are filled together.
pub(crate) fn verify(readers: &Readers, subjects: &[Subject], task: Task) -> Result<Proofs> {
    if let [subject] = subjects {
        let (range, proof, _) =
            Look { readers, subject, detail: None, watch: None }.verify(task)?;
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

/// The writer's ends of the verifiers.
pub(crate) struct Trailing {
    written: Sender<Task>,
    verified: Ordered<Proofs>,
    outstanding: usize,
    /// Committed, and not sent yet.
    joined: Option<Range>,
    findings: Vec<Findings>,
}

impl Trailing {
    pub(crate) fn new(changes: usize, written: Sender<Task>, verified: Ordered<Proofs>) -> Self {
        let findings = std::iter::repeat_with(Findings::default).take(changes).collect();
        Self { written, verified, outstanding: 0, joined: None, findings }
    }

    /// Takes a committed range. One that readers derived is verified as they read it; others are joined.
    pub(crate) fn push(&mut self, range: Range, checked: Option<Checked>) -> Result<()> {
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

    /// Verifies `last`, waits for all results, and returns the findings of each change.
    pub(crate) fn finish(mut self, last: Option<Range>) -> Result<Vec<Findings>> {
        self.flush()?;
        last.map_or(Ok(()), |range| self.send((range, Expected::Nothing)))?;
        self.wait(0)?;
        Ok(self.findings)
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
        self.wait(QUEUE - 1)?;
        self.outstanding += 1;
        self.written.send(task).map_err(|_| RunError::Panicked { doing: "verifying" })
    }

    /// Takes results until at most `most` are outstanding.
    fn wait(&mut self, most: usize) -> Result<()> {
        while self.outstanding > most {
            let next = self.verified.next().ok_or(RunError::Panicked { doing: "verifying" })?;
            let (range, proofs) = next?;
            self.outstanding -= 1;
            for (findings, proof) in self.findings.iter_mut().zip(proofs) {
                findings.add((range.clone(), proof, Vec::new()));
            }
        }
        Ok(())
    }
}
