//! The proof: `SQLite` runs the file in one go on a snapshot of all rows, and that result is compared with what the switch
//! would leave.
//!
//! It shares nothing with the slices: no lineage, no pruned columns and no write log. All that it hears of a cut-over is a
//! [`Candidate`], its [`NarrowedStep`]s, and whether the application has added or removed rows.
//!
//! Its parts can also make the copies: see [`Proof::into_maker`]. It then runs the file again only on what has changed.
//!
//! | step | file | what it does |
//! |---|---|---|
//! | [`Proof::prepare`] | [`usage`], [`scratch`], [`cost`] | asks `SQLite` what the file uses, and makes an empty scratch database |
//! | [`Proof::begin`] | [`coverage`] | under the write lock, begins the snapshot and reads the small tables that the switch writes |
//! | [`Proof::decide`] | [`decide`], [`plain`], [`unindexed`] | runs the file on the snapshot, which it copies only if the [`Watch`] asks it to end early |
//! | | [`parts`] | runs it in parts instead, on all threads, if it treats each row by itself |
//! | | [`narrowed`] | compares the rows that a statement writes with those that the switch would write, where no table is copied |
//! | | [`subject`], [`layout`], [`digest`], [`copies`] | compares sums of the hashes of rows |
//! | | [`judge`], [`chance`], [`ids`] | leaves out random columns and assigned ids, if those differ |
//! | | [`fixed_cells`] | compares the cells of random columns that are the same in every run |
//! | | [`kept`] | compares the columns of the indexes that a copy takes over with its source |
//! | | [`differences`] | lists the rows that still differ |
//!
//! The caller must not change the copies between `begin` and the end of `decide`.

mod chance;
mod copies;
mod cost;
mod coverage;
mod decide;
mod differences;
mod digest;
mod fixed_cells;
mod ids;
mod judge;
mod kept;
mod layout;
mod narrowed;
mod parents;
mod parts;
mod plain;
mod scratch;
mod subject;
mod unindexed;
mod usage;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use rusqlite::{Connection, ErrorCode};

pub(crate) use self::cost::Cost;
pub(crate) use self::cost::Measured;
use self::coverage::{Coverage, Results};
pub(crate) use self::decide::Method;
pub(crate) use self::decide::Resources;
pub(crate) use self::differences::Difference;
pub(crate) use self::differences::Differences;
pub(crate) use self::narrowed::{NarrowedStep, with_sorted_sets};
pub(crate) use self::parts::{CopyMaker, Memory, PartMaker, Rewrites};
use self::scratch::Source;
pub(crate) use self::unindexed::BulkWrite;
use self::usage::{TableId, Usage};
use self::watch::SnapshotGuard;
pub(crate) use self::watch::Watch;
use crate::analyse::rehearse::Step;
use crate::connection::Equipment;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Overlay, Snapshot, Sql};
use crate::function::{FunctionError, Remembered};
use crate::job::error::{Result, RunError};

const WHAT: &str = "prove the copies";

/// The author's file.
pub(crate) struct File<'f> {
    pub steps: &'f [Step],
    pub equipment: &'f Equipment,
    pub functions: &'f Remembered,
}

/// What a cut-over claims to be the file's result.
#[derive(Default)]
pub(crate) struct Candidate {
    pub copies: Vec<CopiedTable>,
    /// The numbers of the steps that write rows, and that the switch does not run.
    pub left_out_steps: BTreeSet<usize>,
    pub measured: Measured,
}

pub(crate) struct CopiedTable {
    /// Its name after the file.
    pub table: String,
    /// The table of the application's database that has its rows until the switch.
    pub stored_in: String,
    pub kept: Option<KeptColumns>,
}

/// The key and the indexed columns of a copy that takes over indexes of its source. Both must have the same values there.
#[derive(Clone, Debug)]
pub(crate) struct KeptColumns {
    pub source: String,
    /// Their names in the source and in the copy, in the order of the copy's columns.
    pub columns: Vec<(String, String)>,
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
        /// Whether all [`KeptColumns`] are equal.
        keeps_columns: bool,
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
    /// A [`NarrowedStep`] writes other rows than its statement.
    OtherRows,
    /// The parts have not passed, for this reason. A whole proof must decide.
    NotInParts(String),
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

impl From<std::io::Error> for Halt {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
                Self::DiskFull
            }
            _ => Self::Undecided(format!("a temporary file cannot be used ({error})")),
        }
    }
}

impl From<FunctionError> for Halt {
    fn from(error: FunctionError) -> Self {
        RunError::from(error).into()
    }
}

enum SnapshotState {
    Due(Connection),
    Begun { pages: Snapshot, of_pages: SnapshotGuard, of_reader: SnapshotGuard },
}

/// One proof. It can move from thread to thread.
pub(crate) struct Proof<'p> {
    file: &'p File<'p>,
    candidate: &'p Candidate,
    /// A second connection that has the application's database as `live`.
    reader: Connection,
    scratch: Connection,
    overlay: Overlay,
    /// `None` once the overlay has it.
    snapshot: Option<SnapshotState>,
    /// The b-trees that the overlay gets from it.
    trees: Vec<String>,
    usage: Usage,
    results: Results,
    sources: BTreeMap<TableId, Source>,
    coverage: Coverage,
    /// By the number of the step. The caller sets them once the snapshot has begun.
    pub narrowed: BTreeMap<usize, NarrowedStep>,
    /// The steps that the switch runs with another text. The caller sets them before [`Self::begin`].
    pub rewritten: BTreeSet<usize>,
    /// What the parts that have made the copies remember. The caller sets it.
    pub memory: Option<&'p Memory>,
    pub measured: Measured,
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
        Self::prepare_with(live, file, candidate, watch, &|_| {})
    }

    /// As [`Self::prepare`], for a run that must fail wherever the file does. It includes the tables
    /// and indexes that cannot affect any row of the result.
    pub fn prepare_for_failures(
        live: &Connection,
        file: &'p File<'p>,
        candidate: &'p Candidate,
        watch: &Arc<Watch>,
    ) -> Result<Self, Halt> {
        let sql = "SELECT name FROM main.sqlite_schema WHERE type = 'index'";
        let mut indexes: Vec<String> = live.all(WHAT, sql, [], |row| row.get(0))?;
        indexes.extend(file.steps.iter().filter_map(Step::given_name).map(String::from));

        Self::prepare_with(live, file, candidate, watch, &|usage| {
            usage.indexes.extend(indexes.iter().map(|name| name.to_ascii_lowercase()));
            for step in &mut usage.steps {
                step.reads.extend(step.outline.redefined);
                step.bulk_write = None;
            }
        })
    }

    fn prepare_with(
        live: &Connection,
        file: &'p File<'p>,
        candidate: &'p Candidate,
        watch: &Arc<Watch>,
        widen: &dyn Fn(&mut Usage),
    ) -> Result<Self, Halt> {
        let (overlay, mut scratch) = scratch::create(live, file)?;
        watch.follow(&mut scratch)?;
        scratch.execute_batch("BEGIN").doing(WHAT)?;
        let mut usage = Usage::rehearse(&mut scratch, file)?;
        widen(&mut usage);
        let results = Results::read(&scratch, &usage, candidate)?;
        scratch.execute_batch("ROLLBACK").doing(WHAT)?;
        let mut copied = BTreeSet::new();
        for CopiedTable { table, .. } in &candidate.copies {
            let missing = || Halt::Undecided(format!("the file leaves no table {}", ident(table)));
            copied.insert(usage.find(table).ok_or_else(missing)?);
        }
        let used =
            usage.steps.iter().flat_map(|step| step.reads.union(&step.writes)).chain(&copied);
        let used: BTreeSet<TableId> = used.copied().collect();
        let mut measured = candidate.measured.clone();
        let sources =
            scratch::choose_sources(&scratch, live, &usage, used.into_iter(), &mut measured)?;
        let mut for_snapshot = db::crdt::reader(Path::new(live.path().unwrap_or_default()))?;
        for_snapshot.execute_batch("PRAGMA cache_size = -256").doing(WHAT)?;
        watch.end_with(&mut for_snapshot)?;
        let mut proof = Self {
            file,
            candidate,
            reader: subject::open_reader(live, file)?,
            trees: scratch::trees(&scratch, live, sources.values())?,
            scratch,
            overlay,
            snapshot: Some(SnapshotState::Due(for_snapshot)),
            usage,
            results,
            sources,
            coverage: Coverage::default(),
            narrowed: BTreeMap::new(),
            rewritten: BTreeSet::new(),
            memory: None,
            measured,
            cost: Cost::default(),
            watch: Arc::clone(watch),
        };
        watch.end_with(&mut proof.reader)?;
        proof.cost = proof.estimate(live, &copied)?;
        Ok(proof)
    }

    /// Whether a statement or the whole file may have to run again.
    fn needs_journal(&self, ids: Ids) -> bool {
        self.usage.draws
            || !self.narrowed.is_empty()
            || self.usage.calls_volatile
            || self.file.steps.iter().any(|step| step.calls_functions)
            || ids == Ids::MayDiffer && self.usage.steps.iter().any(|step| !step.numbers.is_empty())
    }

    /// Begins the snapshot. `switched` holds the write lock, and has rehearsed the switch with copies that have every write.
    pub fn begin(&mut self, switched: &Connection) -> Result<(), DbError> {
        self.begin_snapshot()?;
        self.coverage = Coverage::of_others(
            switched,
            &self.usage,
            &self.results,
            self.candidate,
            &self.rewritten,
        )?;
        Ok(())
    }

    /// The same without a rehearsal, for a switch that has no copies and leaves no statement out. The caller holds the write lock.
    pub fn begin_snapshot(&mut self) -> Result<(), DbError> {
        let (conn, begin) = match self.snapshot.take() {
            Some(SnapshotState::Due(conn)) => (conn, "BEGIN"),
            Some(SnapshotState::Begun { pages, .. }) => (pages.end()?, "ROLLBACK; BEGIN"),
            // An earlier call has failed, which leaves the proof undecided.
            None => return Ok(()),
        };
        let pages = Snapshot::begin(conn)?;
        self.reader.execute_batch(begin).doing(WHAT)?;
        self.reader.has(WHAT, "SELECT 1 FROM live.sqlite_schema", [])?;
        let (of_pages, of_reader) = (self.watch.note_snapshot(), self.watch.note_snapshot());
        self.snapshot = Some(SnapshotState::Begun { pages, of_pages, of_reader });
        Ok(())
    }
}
