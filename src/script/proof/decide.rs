//! The long part of a proof: runs the file on the snapshot, and compares. In parts, all threads do
//! both. Otherwise one thread runs the file, and the others read the copies meanwhile. One more
//! thread ends the snapshot early if it must.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, bounded};
use parking_lot::Mutex;
use rusqlite::Connection;

use super::copies::{CopyReader, Digests};
use super::coverage::{Contents, Coverage};
use super::differences::Differences;
use super::digest::Digest;
use super::judge::{Finding, Judge};
use super::parts::{Division, OverlayPages, PartRunner, Recall};
use super::plain::{Run, Runner};
use super::subject::{PlainRows, References, Source, Subject, SwitchedRows};
use super::usage::TableId;
use super::{Halt, Ids, Proof, SnapshotGuard, SnapshotState, Verdict, WHAT, Watch, kept};
use crate::db::quote::ident;
use crate::db::{Doing, Overlay, threads};
use crate::job::error::{Result, RunError};
use crate::job::readers::Readers;
use crate::pages::Format;

/// The instructions for each row that is read, besides one for each column.
const READ_INSTRUCTIONS: u64 = 2;

/// What a proof may use.
#[derive(Clone, Copy)]
pub(crate) struct Resources<'r> {
    pub readers: &'r Readers,
    pub threads: usize,
    /// The temporary disk.
    pub room_bytes: u64,
}

/// How a proof runs the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Parts,
    /// Parts have made the copies, and the file runs again on only so many source rows.
    ChangedParts(u64),
    /// With the reason, as a clause that follows "because".
    Whole(String),
}

impl Proof<'_> {
    /// Runs the file on the snapshot, and compares. Changes `method` if the file cannot be divided.
    pub fn decide(
        mut self,
        resources: Resources<'_>,
        ids: Ids,
        method: &mut Method,
    ) -> Result<Verdict, Halt> {
        let [of_pages, of_reader] = self.attach(resources.room_bytes)?;
        if !matches!(method, Method::Whole(_)) {
            match self.divide() {
                Ok(division) => {
                    // The WAL grows for as long as the snapshot is copied.
                    self.overlay.leave_out(&division.unused_trees());
                    let verdict = self.compare_parts(
                        &division,
                        resources,
                        ids,
                        [of_pages, of_reader],
                        method,
                    );
                    return verdict.map_err(|halt| Halt::NotInParts(why_not_in_parts(halt)));
                }
                Err(halt) => *method = Method::Whole(why_not_in_parts(halt)),
            }
        }

        if self.cost.scratch_bytes > resources.room_bytes {
            return Err(Halt::DiskFull);
        }
        let journal = if self.needs_journal(ids) { "DELETE" } else { "OFF" };
        self.scratch.execute_batch(&format!("PRAGMA main.journal_mode = {journal}")).doing(WHAT)?;
        let (overlay, watch) = (self.overlay.clone(), Arc::clone(&self.watch));
        with_snapshot(&overlay, &watch, of_pages, || self.compare(resources, ids, of_reader))
    }

    /// Gives the snapshot to the overlay. Returns the guards of its pages and of the reader.
    pub(super) fn attach(&mut self, room_bytes: u64) -> Result<[SnapshotGuard; 2], Halt> {
        let Some(SnapshotState::Begun { pages, of_pages, of_reader }) = self.snapshot.take() else {
            return Err(Halt::Undecided("its snapshot has not begun".to_owned()));
        };
        self.overlay.attach(&self.scratch, pages, self.trees.clone())?;
        // A copy of the snapshot that cannot fit must fail before it has filled the disk.
        self.overlay.limit(if self.cost.snapshot_bytes > room_bytes { 0 } else { room_bytes });
        Ok([of_pages, of_reader])
    }

    fn take_subjects(&mut self, readers: &Readers) -> Result<Vec<Subject>> {
        let mut subjects = readers.read(|live| {
            Ok(Coverage::of_copies(live, &self.usage, &self.results, self.candidate)?)
        })?;
        subjects.append(&mut self.coverage.subjects);
        Ok(subjects)
    }

    fn compare_parts(
        &mut self,
        division: &Division<'_>,
        Resources { readers, threads, .. }: Resources<'_>,
        ids: Ids,
        [of_pages, of_reader]: [SnapshotGuard; 2],
        method: &mut Method,
    ) -> Result<Verdict, Halt> {
        let mut subjects = self.take_subjects(readers)?;
        let other_ids = division.set_ids_apart(&mut subjects, ids);
        let subjects = &subjects;
        let (file, candidate, watch) = (self.file, self.candidate, &self.watch);
        let (usage, stamped) = (&self.usage, Mutex::default());
        let runner =
            PartRunner { division, file, usage, candidate, subjects, watch, readers, stamped };
        let remembered = self.memory.map(|memory| self.remembered(&runner, memory));
        let lead_in = || division.run_lead_in(file, runner.usage, candidate, watch);
        let reader = &mut self.reader;
        let end_reading = |reader: &Connection| {
            reader.execute_batch("COMMIT").doing(WHAT).map(|()| drop(of_reader))
        };
        let (plain, copies) = if let Some(copies) = remembered.transpose()?.flatten() {
            let format = Format::of(&self.scratch)?;
            let snapshot = OverlayPages(self.overlay.clone());
            let recall = &Recall { runner: &runner, copies, threads, format, snapshot };
            let count = move || {
                let counted = recall.count_sources(reader)?;
                end_reading(reader)?;
                Ok(counted)
            };
            let repeat = || {
                lead_in()?;
                recall.repeat(self.cost.rows).inspect(|_| self.overlay.abandon())
            };
            let (counted, repeated) =
                beside(count, || with_snapshot(&self.overlay, watch, of_pages, repeat))?;
            if counted != repeated.source_rows {
                return Err(Halt::NotInParts("the parts did not have all rows".to_owned()));
            }
            *method = Method::ChangedParts(repeated.rows);
            let copies = recall.read_copies(&repeated)?;
            (repeated.digests, copies)
        } else {
            end_reading(reader)?;
            let run = || {
                lead_in()?;
                runner.run_all(threads, self.cost.rows).inspect(|_| self.overlay.abandon())
            };
            let plain = with_snapshot(&self.overlay, watch, of_pages, run)?;
            (plain, CopyReader { file, candidate, readers, watch }.digest(subjects, threads)?)
        };
        if plain != copies {
            return Err(Halt::NotInParts("the parts differed from the copies".to_owned()));
        }
        let has_other_ids = !other_ids.is_empty();
        let left_out = runner.stamped.into_inner().into_iter().chain(other_ids).collect();
        Ok(Verdict::Equal { left_out, has_other_ids, keeps_columns: true })
    }

    fn compare(
        &mut self,
        Resources { readers, threads, .. }: Resources<'_>,
        ids: Ids,
        of_reader: SnapshotGuard,
    ) -> Result<Verdict, Halt> {
        let subjects = self.take_subjects(readers)?;
        let Coverage { untouched, gap, .. } = std::mem::take(&mut self.coverage);
        let before =
            untouched.iter().map(|id| self.contents(*id, self.usage.table(*id).before.as_deref()));
        let before = before.collect::<Result<Vec<_>>>()?;
        let (rows, watch) = (self.step_rows(), &*self.watch);
        let runner = Runner {
            conn: &self.scratch,
            file: self.file,
            usage: &self.usage,
            watch,
            rows: &rows,
            narrowed: &self.narrowed,
        };
        let (candidate, reader, all) = (self.candidate, &mut self.reader, &subjects);
        let copies = CopyReader { file: self.file, candidate, readers, watch };
        let (of_copies, of_plain) = beside(
            move || {
                let in_sources = kept::of_sources(reader, "live", candidate, &|_| true)?;
                reader.execute_batch("COMMIT").doing(WHAT)?;
                drop(of_reader);
                let Digests { subjects, kept, .. } = copies.digest(all, (threads - 1).max(1))?;
                Ok((subjects, in_sources == kept))
            },
            || first_run(&runner, &subjects),
        )?;
        let ((switched, keeps_columns), (mut run, plain)) = (of_copies, of_plain);
        let differing: Vec<usize> =
            (0..subjects.len()).filter(|at| plain[*at] != switched[*at]).collect();
        let (mut differences, mut findings) =
            (Differences::new()?, Vec::from_iter(gap.map(Finding::Undecided)));
        for (id, before) in untouched.into_iter().zip(before) {
            findings.push(self.compare_untouched(id, &before, &mut differences)?);
        }
        let switched = SwitchedRows { conn: &self.reader, readers, watch };
        let mut judge = Judge::new(subjects, &self.usage, PlainRows(&self.scratch), switched);
        for (at, finding) in judge.explain(&runner, &mut run, &differing, ids)? {
            if matches!(finding, Finding::Differs | Finding::MayDiffer(_)) {
                judge.list(at, &mut differences)?;
            }
            findings.push(self.doubted(&judge.subjects[at], finding));
        }
        runner.commit(&run, &self.overlay)?;
        let equal = Verdict::Equal {
            left_out: judge.left_out(),
            has_other_ids: judge.has_other_ids,
            keeps_columns,
        };
        conclude(findings, differences, equal)
    }

    fn contents(&self, id: TableId, name: Option<&str>) -> Result<Contents> {
        let read =
            |name| Contents::read(&self.scratch, name, self.usage.table(id).module.as_deref());
        Ok(name.map(read).transpose()?.unwrap_or_default())
    }

    /// Compares a table that the switch leaves as it is with its contents `before` the file.
    fn compare_untouched(
        &self,
        id: TableId,
        before: &Contents,
        differences: &mut Differences,
    ) -> Result<Finding> {
        let table = self.usage.table(id);
        let (after, name) = (
            self.contents(id, table.after.as_deref())?,
            table.after.as_deref().unwrap_or_default(),
        );
        if table.module.is_none() && before.width * after.width > 0 && before.width != after.width {
            return Ok(Finding::Undecided(format!(
                "the columns of table {} change without a copy",
                ident(name)
            )));
        }
        if *before == after {
            return Ok(Finding::Equal);
        }
        differences.add_untouched(name).map(|()| Finding::Differs)
    }

    /// A private database has another schema, so what a statement has read there proves nothing.
    fn doubted(&self, subject: &Subject, finding: Finding) -> Finding {
        let readers = self.usage.steps.iter().filter(|step| step.reads_schema);
        let derived =
            self.usage.downstream(readers.flat_map(|step| &step.writes).copied().collect());
        if finding == Finding::Differs
            && subject.table.map_or(!derived.is_empty(), |id| derived.contains(&id))
        {
            let table = ident(&subject.name);
            return Finding::MayDiffer(format!(
                "table {table} derives from a description of the database"
            ));
        }
        finding
    }
}

/// The whole proof meets a real error again, and reports it.
fn why_not_in_parts(halt: Halt) -> String {
    match halt {
        Halt::NotInParts(why) => why,
        Halt::DiskFull => "a part outgrew its memory, or the snapshot its disk".to_owned(),
        Halt::Undecided(why) => format!("a part failed: {why}"),
        Halt::Error(error) => format!("a part failed: {error}"),
        Halt::Fails { .. } | Halt::OtherRows => "a part failed".to_owned(),
    }
}

/// Does `work` on the snapshot of `overlay`, which is copied meanwhile if the job asks for that.
fn with_snapshot<T>(
    overlay: &Overlay,
    watch: &Watch,
    guard: SnapshotGuard,
    work: impl FnOnce() -> Result<T, Halt>,
) -> Result<T, Halt> {
    let (end, ended) = bounded::<()>(0);
    // If the copy fails, so does the file. The first failure is the one to report.
    let ((), done) = beside(
        || release_when_asked(overlay, watch, &ended).inspect(|()| drop(guard)),
        || {
            let _end = end;
            Ok(work())
        },
    )?;
    done
}

/// Copies the snapshot once the job asks for that, unless the proof has `ended` before.
fn release_when_asked(overlay: &Overlay, watch: &Watch, ended: &Receiver<()>) -> Result<()> {
    const LOOK_EVERY: Duration = Duration::from_millis(20);
    while !watch.must_release() {
        if ended.recv_timeout(LOOK_EVERY) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
    Ok(overlay.detach()?)
}

/// Does `other` on a second thread while this one does `own`.
fn beside<A: Send, B>(
    other: impl FnOnce() -> Result<A> + Send,
    own: impl FnOnce() -> Result<B, Halt>,
) -> Result<(A, B), Halt> {
    std::thread::scope(|scope| {
        let (second, own) = (threads::spawn(scope, other)?, own());
        let other = second.join().map_err(|_| RunError::Panicked { doing: "proving" })?;
        own.and_then(|own| Ok((other?, own)))
    })
}

fn digests(side: &dyn Source, subjects: &[Subject]) -> Result<Vec<Digest>> {
    subjects.iter().map(|subject| side.digest(subject, &References::new())).collect()
}

fn first_run(runner: &Runner<'_>, subjects: &[Subject]) -> Result<(Run, Vec<Digest>), Halt> {
    let run = runner.run(0, &BTreeSet::new())?;
    let columns = subjects.iter().map(|one| one.layout.columns.len() as u64).sum::<u64>();
    runner.watch.begin(runner.rows.iter().copied().max().unwrap_or(0), READ_INSTRUCTIONS + columns);
    Ok((run, digests(&PlainRows(runner.conn), subjects)?))
}

fn conclude(
    findings: Vec<Finding>,
    differences: Differences,
    equal: Verdict,
) -> Result<Verdict, Halt> {
    if findings.contains(&Finding::Differs) {
        return Ok(Verdict::Differs { differences, doubt: None });
    }
    let mut undecided = None;
    for finding in findings {
        match finding {
            Finding::MayDiffer(why) => {
                return Ok(Verdict::Differs { differences, doubt: Some(why) });
            }
            Finding::Undecided(why) => undecided = undecided.or(Some(why)),
            Finding::Equal | Finding::Differs => {}
        }
    }
    undecided.map_or(Ok(equal), |why| Err(Halt::Undecided(why)))
}
