//! The proof: `SQLite` runs the file in one go on a snapshot of all rows, and that result is compared with what the switch
//! would leave.
//!
//! It shares nothing with the slices: no lineage, no pruned columns and no write log. All that it hears of a cut-over is a
//! [`Candidate`], and whether the application has added or removed rows.
//!
//! | step | file | what it does |
//! |---|---|---|
//! | [`Proof::prepare`] | [`usage`], [`scratch`] | asks `SQLite` what the file uses, and makes an empty scratch database |
//! | [`Proof::begin`] | [`coverage`] | under the write lock, begins the snapshot and reads the small tables that the switch writes |
//! | [`Proof::decide`] | [`scratch`], [`plain`] | copies the snapshot, ends it, and runs the file |
//! | | [`subject`], [`layout`], [`digest`] | compares sums of the hashes of rows |
//! | | [`judge`], [`chance`], [`ids`] | leaves out random columns and assigned ids, if those differ |
//! | | [`differences`] | lists the rows that still differ |
//!
//! The caller must not change the copies between `begin` and the end of `decide`.

mod chance;
mod coverage;
mod differences;
mod digest;
mod ids;
mod judge;
mod layout;
mod plain;
mod scratch;
mod subject;
mod usage;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use rusqlite::{Connection, ErrorCode};

use self::coverage::{Contents, Coverage, Results};
pub(crate) use self::differences::{Difference, Differences};
use self::judge::{Finding, Judge};
use self::plain::Runner;
use self::scratch::Source as Loaded;
use self::subject::{PlainRows, References, Source, Subject, SwitchedRows};
use self::usage::{TableId, Usage};
pub(crate) use self::watch::Watch;
use super::analyse::rehearse::Step;
use super::connection::Equipment;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql, threads};
use crate::function::{FunctionError, Remembered};
use crate::job::error::{Result, RunError};
use crate::job::readers::Readers;

const WHAT: &str = "prove the copies";

/// The instructions for each column when a row is read.
const READ_INSTRUCTIONS: u64 = 2;

/// The author's file.
pub(crate) struct File<'f> {
    pub steps: &'f [Step],
    pub equipment: &'f Equipment,
    pub functions: &'f Remembered,
}

/// What a cut-over claims to be the file's result.
pub(crate) struct Candidate {
    pub copies: Vec<CopiedTable>,
    /// The numbers of the steps that write rows, and that the switch does not run.
    pub left_out_steps: BTreeSet<usize>,
}

pub(crate) struct CopiedTable {
    /// Its name after the file.
    pub table: String,
    /// The table of the application's database that has its rows until the switch.
    pub stored_in: String,
}

impl Candidate {
    fn copy_of(&self, table: &str) -> Option<&str> {
        let copy = self.copies.iter().find(|copy| copy.table.eq_ignore_ascii_case(table));
        copy.map(|copy| copy.stored_in.as_str())
    }
}

/// Whether the ids that `SQLite` assigns must be those of the file in one go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ids {
    Exact,
    MayDiffer,
}

/// What a proof has found.
pub(crate) enum Verdict {
    Equal {
        /// The columns that were not compared, as `table.column`.
        left_out: Vec<String>,
        /// Whether assigned ids are among them.
        has_other_ids: bool,
    },
    Differs {
        differences: Differences,
        /// Why the differences may be legitimate, if all of them may.
        doubt: Option<String>,
    },
}

/// Why a proof has ended without a verdict.
pub(crate) enum Halt {
    /// The reason, as a clause.
    Undecided(String),
    /// The file fails on the snapshot.
    Fails {
        step: usize,
        message: String,
    },
    DiskFull,
    Error(RunError),
}

impl From<RunError> for Halt {
    fn from(error: RunError) -> Self {
        match &error {
            RunError::Db(DbError::Sql { source, .. })
                if source.sqlite_error_code() == Some(ErrorCode::DiskFull) =>
            {
                Self::DiskFull
            }
            RunError::Db(DbError::Sql { source, .. }) if db::is_row_error(source) => {
                Self::Undecided(format!(
                    "a private database cannot stand in for yours ({})",
                    db::expr::plain(source)
                ))
            }
            RunError::Db(DbError::Unusable { problem, .. }) => Self::Undecided(problem.clone()),
            _ => Self::Error(error),
        }
    }
}

impl From<DbError> for Halt {
    fn from(error: DbError) -> Self {
        RunError::from(error).into()
    }
}

impl From<FunctionError> for Halt {
    fn from(error: FunctionError) -> Self {
        RunError::from(error).into()
    }
}

/// What a proof needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// The rows that it passes, each once for every time.
    pub rows: u64,
    /// The size of the snapshot, and of the scratch database at most, about.
    pub snapshot_bytes: u64,
    pub scratch_bytes: u64,
}

impl Cost {
    /// The time on an idle server, about: that of the rows, and that of the pages.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    pub fn seconds(&self) -> f64 {
        self.rows as f64 * 0.5e-6 + self.scratch_bytes as f64 * 4e-9
    }

    /// What it writes, about. A small scratch database stays in its cache.
    pub fn bytes_written(&self) -> u64 {
        (self.scratch_bytes + self.snapshot_bytes / 2)
            .saturating_sub(u64::from(plain::CACHE_KIB) << 10)
    }
}

/// One proof. It can move from thread to thread.
pub(crate) struct Proof<'p> {
    file: &'p File<'p>,
    candidate: &'p Candidate,
    live: PathBuf,
    scratch: Connection,
    usage: Usage,
    results: Results,
    sources: BTreeMap<TableId, Loaded>,
    /// For each step, about how many rows it goes through.
    step_rows: Vec<u64>,
    coverage: Coverage,
    pub cost: Cost,
    watch: Arc<Watch>,
}

impl<'p> Proof<'p> {
    /// Finds out what the file uses, and what proving it costs. Writes nothing to `live`, and does not need the copies yet.
    pub fn prepare(
        live: &Connection,
        file: &'p File<'p>,
        candidate: &'p Candidate,
        watch: &Arc<Watch>,
    ) -> Result<Self, Halt> {
        let (mut scratch, path) =
            (scratch::create(live, file)?, PathBuf::from(live.path().unwrap_or_default()));
        watch.follow(&mut scratch)?;
        scratch.execute_batch("BEGIN").doing(WHAT)?;
        let usage = Usage::rehearse(&mut scratch, file)?;
        let results = Results::read(&scratch, &usage, candidate)?;
        scratch.execute_batch("ROLLBACK").doing(WHAT)?;
        let mut copied = BTreeSet::new();
        for CopiedTable { table, .. } in &candidate.copies {
            let missing = || Halt::Undecided(format!("the file leaves no table {}", ident(table)));
            copied.insert(usage.find(table).ok_or_else(missing)?);
        }
        let used =
            usage.steps.iter().flat_map(|step| step.reads.union(&step.writes)).chain(&copied);
        let sources = scratch::connect(
            &mut scratch,
            &path,
            &usage,
            used.copied().collect::<BTreeSet<_>>().into_iter(),
        )?;
        let largest = sources.values().map(|source| source.rows).max().unwrap_or(0);
        let rows_of = |(step, used): (&Step, &usage::StepUsage)| {
            let own =
                used.reads.iter().map(|id| sources.get(id).map_or(largest, |source| source.rows));
            let rewrites =
                matches!(step.ddl(), Some(crate::migration::script::Ddl::DropColumn { .. }));
            if rewrites { largest } else { own.max().unwrap_or(0) }
        };
        let step_rows: Vec<u64> = file.steps.iter().zip(&usage.steps).map(rows_of).collect();
        let mut proof = Self {
            file,
            candidate,
            live: path,
            scratch,
            usage,
            results,
            sources,
            step_rows,
            coverage: Coverage::default(),
            cost: Cost::default(),
            watch: Arc::clone(watch),
        };
        proof.cost = proof.estimate(live, &copied)?;
        Ok(proof)
    }

    fn estimate(&self, live: &Connection, copied: &BTreeSet<TableId>) -> Result<Cost, DbError> {
        let mut trees = Vec::new();
        for source in self.sources.values() {
            trees.extend(scratch::trees(&self.scratch, source)?);
        }
        let snapshot_bytes: u64 = db::size::estimated(live, &trees)?.iter().sum();
        // New tables take about as much as their sources, and so does a journal.
        let grows = self.usage.steps.iter().any(|step| !step.numbers.is_empty())
            || copied.iter().any(|id| self.usage.table(*id).before.is_none());
        let factor = 1 + u64::from(grows) + u64::from(self.needs_journal(Ids::Exact));
        let rows =
            self.sources.values().map(|source| source.rows).chain(self.step_rows.iter().copied());
        Ok(Cost {
            rows: rows.sum::<u64>() + self.result_rows(),
            snapshot_bytes,
            scratch_bytes: snapshot_bytes * factor,
        })
    }

    /// About how many rows are compared.
    fn result_rows(&self) -> u64 {
        self.step_rows.iter().copied().max().unwrap_or(0)
    }

    /// Whether a statement or the whole file may have to run again.
    fn needs_journal(&self, ids: Ids) -> bool {
        self.usage.draws
            || self.usage.calls_volatile
            || self.file.steps.iter().any(|step| step.calls_functions)
            || ids == Ids::MayDiffer && self.usage.steps.iter().any(|step| !step.numbers.is_empty())
    }

    /// Begins the snapshot. `switched` holds the write lock, and has rehearsed the switch with copies that have every write.
    pub fn begin(&mut self, switched: &Connection) -> Result<(), DbError> {
        scratch::begin(&self.scratch)?;
        self.watch.set_holds_snapshot(true);
        self.coverage = Coverage::of_others(switched, &self.usage, &self.results, self.candidate)?;
        Ok(())
    }

    /// Runs the file on the snapshot, and compares. The scratch database may take `room_bytes`.
    pub fn decide(mut self, readers: &Readers, ids: Ids, room_bytes: u64) -> Result<Verdict, Halt> {
        let pages = (room_bytes / self.scratch.setting::<u64>("page_size")?).min(u32::MAX.into());
        self.scratch.pragma_update(Some("main"), "max_page_count", pages).doing(WHAT)?;
        scratch::load(&mut self.scratch, self.sources.values(), &self.watch)?;
        let journal = if self.needs_journal(ids) { "DELETE" } else { "OFF" };
        self.scratch.execute_batch(&format!("PRAGMA main.journal_mode = {journal}")).doing(WHAT)?;
        let Coverage { subjects: others, untouched, gap } = std::mem::take(&mut self.coverage);
        let mut subjects = readers.read(|live| {
            Ok(Coverage::of_copies(live, &self.usage, &self.results, self.candidate)?)
        })?;
        subjects.extend(others);
        let contents = |id: TableId, name: &Option<String>| {
            let module = self.usage.table(id).module.as_deref();
            name.as_ref().map_or_else(
                || Ok(Contents::default()),
                |name| Contents::read(&self.scratch, name, module),
            )
        };
        let before = untouched.iter().map(|id| contents(*id, &self.usage.table(*id).before));
        let before = before.collect::<Result<Vec<_>, _>>()?;
        let encoding: String = self.scratch.setting("encoding")?;
        let switched = SwitchedRows::open(&self.live, &encoding, self.file, readers, &self.watch)?;
        let runner = Runner {
            conn: &self.scratch,
            file: self.file,
            usage: &self.usage,
            watch: &self.watch,
            rows: &self.step_rows,
        };
        let (mut run, differing, switched) = self.first_run(&runner, &subjects, switched)?;
        let (mut differences, mut findings) =
            (Differences::new()?, Vec::from_iter(gap.map(Finding::Undecided)));
        for (id, before) in untouched.into_iter().zip(before) {
            let table = self.usage.table(id);
            let (after, name) =
                (contents(id, &table.after)?, table.after.as_deref().unwrap_or_default());
            if table.module.is_none()
                && before.width * after.width > 0
                && before.width != after.width
            {
                findings.push(Finding::Undecided(format!(
                    "the columns of table {} change without a copy",
                    ident(name)
                )));
            } else if before != after {
                differences.add_untouched(name)?;
                findings.push(Finding::Differs);
            }
        }
        let plain = PlainRows(&self.scratch);
        let mut judge = Judge {
            subjects,
            usage: &self.usage,
            plain,
            switched,
            has_other_ids: false,
            has_other_counters: false,
        };
        if !differing.is_empty() {
            for (at, finding) in judge.explain(&runner, &mut run, &differing, ids)? {
                if matches!(finding, Finding::Differs | Finding::MayDiffer(_)) {
                    judge.list(at, &mut differences)?;
                }
                findings.push(self.doubted(&judge.subjects[at], finding));
            }
        }
        runner.commit(&run)?;
        conclude(findings, differences, &judge)
    }

    /// Runs the file while another thread reads the copies. Returns the subjects that differ.
    fn first_run<'s>(
        &self,
        runner: &Runner<'_>,
        subjects: &[Subject],
        switched: SwitchedRows<'s>,
    ) -> Result<(plain::Run, Vec<usize>, SwitchedRows<'s>), Halt> {
        let digests = |side: &dyn Source| -> Result<Vec<_>> {
            subjects.iter().map(|subject| side.digest(subject, &References::new())).collect()
        };
        std::thread::scope(|scope| {
            let reading = threads::spawn(scope, move || (digests(&switched), switched))?;
            let plain = runner.run(0, &BTreeSet::new()).and_then(|run| {
                let columns =
                    subjects.iter().map(|one| one.layout.columns.len() as u64).sum::<u64>();
                self.watch.begin(self.result_rows(), READ_INSTRUCTIONS + columns);
                Ok((run, digests(&PlainRows(&self.scratch))?))
            });
            let (copies, switched) =
                reading.join().map_err(|_| RunError::Panicked { doing: "proving" })?;
            let ((run, plain), copies) = (plain?, copies?);
            Ok((
                run,
                (0..subjects.len()).filter(|at| plain[*at] != copies[*at]).collect(),
                switched,
            ))
        })
    }

    /// A private database has another schema, so what a statement has read there proves nothing.
    fn doubted(&self, subject: &Subject, finding: Finding) -> Finding {
        let readers = self.usage.steps.iter().filter(|step| step.reads_schema);
        let derived =
            self.usage.downstream(readers.flat_map(|step| &step.writes).copied().collect());
        if finding == Finding::Differs
            && subject.table.map_or(!derived.is_empty(), |id| derived.contains(&id))
        {
            return Finding::MayDiffer(format!(
                "table {} derives from a description of the database",
                ident(&subject.name)
            ));
        }
        finding
    }
}

fn conclude(
    findings: Vec<Finding>,
    differences: Differences,
    judge: &Judge<'_>,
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
    let equal = Verdict::Equal { left_out: judge.left_out(), has_other_ids: judge.has_other_ids };
    undecided.map_or(Ok(equal), |why| Err(Halt::Undecided(why)))
}
