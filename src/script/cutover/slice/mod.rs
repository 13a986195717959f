//! Runs the author's own statements in a private database that has some of the source rows: a slice.
//!
//! Affinity, defaults, conflict clauses, triggers and foreign keys are therefore those of `SQLite`.

pub(crate) mod blame;
pub(crate) mod load;
pub(crate) mod orphans;
pub(crate) mod table;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use self::table::Loading;
use super::analyse::checks::Check;
use super::analyse::flow::{Flow, IdOrigin, Selection};
use super::analyse::lineage::{Operation, Role, Use};
use super::analyse::plan::{CopyPlan, Plan};
use super::index_types::{ObjectId, StepId};
use super::special::assigned_ids::in_slice;
use super::special::assigned_ids::kept::KeptIds;
use super::tables::rows::RowBuffer;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing};
use crate::function::{FunctionError, Remembered};
use crate::job::error::{Result, RunError};
use crate::job::readers::Readers;
use crate::job::thresholds::thresholds;
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::rehearse::{Step, place, run_to_end};
use crate::script::analyse::settings;
use crate::script::connection::Equipment;

pub(crate) const WHAT: &str = "compute a slice of the rows";

/// What computing a slice needs. Any thread may use it.
#[derive(Clone)]
pub(crate) struct SliceRunner<'w> {
    pub plan: &'w Plan,
    pub steps: &'w [Step],
    pub kept_ids: &'w KeptIds,
    pub migration: &'w Migration,
    /// The application's database.
    pub db: PathBuf,
    pub encoding: String,
    pub equipment: &'w Equipment,
    pub functions: &'w Remembered,
    pub readers: Arc<Readers>,
    pub cancel: Arc<AtomicBool>,
    /// Statements that add to the values of a slice, in its snapshot: see [`super::special::assigned_ids::order`].
    pub adds_values: &'w str,
    /// Whether slices also load the columns that seem to be unused.
    pub loads_all: bool,
    /// Whether slices check that inherited indexes fit their rows.
    pub checks_indexes: bool,
    /// Set by [`SliceRunner::disinherit`].
    pub is_disinherited: Arc<AtomicBool>,
}

/// What ends a slice early, apart from a signal.
#[derive(Clone, Default)]
pub(crate) struct SliceLimit {
    pub deadline: Option<Instant>,
    pub leave: Arc<AtomicBool>,
}

impl SliceLimit {
    /// Ends statements after `time`.
    pub fn within(time: Duration) -> Self {
        Self { deadline: Some(Instant::now() + time), ..Self::default() }
    }

    pub fn has_caused(&self, error: &RunError) -> bool {
        let RunError::Db(DbError::Sql { source, .. }) = error else { return false };
        self.is_over()
            && source.sqlite_error_code() == Some(rusqlite::ErrorCode::OperationInterrupted)
    }

    pub fn is_over(&self) -> bool {
        self.leave.load(Ordering::Relaxed) || self.deadline.is_some_and(|at| Instant::now() > at)
    }
}

/// The source rows of a slice.
#[derive(Clone, Copy)]
pub(crate) enum SliceInput<'i> {
    /// The rows that a copy reaches from some roots. The rows have the values of the partition key, if that selects them.
    Part(&'i CopyPlan, Selection<'i>, &'i RowBuffer),
    /// The same for one flow of a check.
    Check(&'i Check, &'i Flow, Selection<'i>, &'i RowBuffer),
    /// All rows that these copies depend on.
    All(&'i [&'i CopyPlan]),
    /// All rows that the checks depend on.
    AllChecks,
}

impl<'i> SliceInput<'i> {
    pub fn copies(&self) -> &[&'i CopyPlan] {
        match self {
            Self::Part(copy, ..) => std::slice::from_ref(copy),
            Self::Check(..) | Self::AllChecks => &[],
            Self::All(copies) => copies,
        }
    }

    /// The flow of a slice that has only some rows, with its roots.
    pub fn part(self) -> Option<(&'i Flow, Selection<'i>, &'i RowBuffer)> {
        match self {
            Self::Part(CopyPlan { flow, .. }, selection, values)
            | Self::Check(_, flow, selection, values) => Some((flow, selection, values)),
            Self::All(_) | Self::AllChecks => None,
        }
    }

    pub fn checks(self, plan: &'i Plan) -> Vec<&'i Check> {
        match self {
            Self::Check(check, ..) => vec![check],
            Self::AllChecks => plan.checks().collect(),
            Self::Part(..) | Self::All(_) => Vec::new(),
        }
    }

    /// Whether statements may look up other rows, or their query plans decide the order of ids.
    pub fn searches(self) -> bool {
        !matches!(self, Self::Part(copy, ..) if copy.flow.nodes.len() == 1 && copy.flow.ids == IdOrigin::Given)
    }
}

/// A private database after the file has run there.
pub(crate) struct Slice {
    pub conn: Connection,
    /// For each step, the rows that it has written.
    pub written: Vec<u64>,
    /// The object of which only some rows keep their rowids, and the ids that `SQLite` has assigned there.
    mixed: Option<ObjectId>,
    pub assigned: HashSet<i64>,
    /// What [`SliceRunner::inherited_entries`] has found in the application's tables.
    pub inherited: Vec<u128>,
    /// Whether it has only some of the rows.
    is_part: bool,
    /// The operations that it runs to see whether they fail. It ends with the last of them.
    checked: BTreeSet<usize>,
}

/// A statement's failure.
struct Failed(RunError);

impl From<FunctionError> for Failed {
    fn from(error: FunctionError) -> Self {
        Self(error.into())
    }
}

impl SliceRunner<'_> {
    /// Runs the file on `input`. With `only_schema`, no statement writes rows.
    ///
    /// # Errors
    /// [`RunError::Statement`] with `SQLite`'s bare message if a statement fails for these rows.
    pub fn compute(
        &self,
        input: SliceInput<'_>,
        only_schema: bool,
        limit: &SliceLimit,
    ) -> Result<Slice> {
        let (mut slice, uses) = self.prepare(input, only_schema, limit)?;
        let last = self.run(&mut slice, &uses, input.searches())?;
        if let Some(step) = last {
            // Deferred foreign keys are checked now.
            let committed = slice.conn.execute_batch("COMMIT").doing(WHAT);
            committed.map_err(|error| self.failure(step, error.into()))?;
            input.copies().iter().try_for_each(|copy| self.check_texts(&slice.conn, copy))?;
        }
        if slice.inherited != self.inherited_entries(&slice.conn, input, true)? {
            return Err(self.disinherit());
        }
        Ok(slice)
    }

    /// A private database with `input`, before the file; and what must run there.
    pub fn prepare<'s>(
        &'s self,
        input: SliceInput<'_>,
        only_schema: bool,
        limit: &SliceLimit,
    ) -> Result<(Slice, BTreeSet<&'s Use>)> {
        let objects = &self.plan.objects;
        let mut uses: BTreeSet<&Use> =
            input.copies().iter().flat_map(|copy| &objects[copy.object].uses).collect();
        let checks = input.checks(self.plan);
        let is_checked = |own: &&Check| checks.iter().any(|check| std::ptr::eq(*check, *own));
        uses.extend(self.plan.checks().filter(is_checked).flat_map(|check| &check.uses));
        uses.retain(|used| !only_schema || !matches!(used, Use::Operation(at) if matches!(self.plan.operations[*at].role, Role::Rows(_))));
        let slice = match self.open_loaded(input, &uses, Loading::Direct, limit) {
            Err(RunError::Db(error)) if error.is_refusal() => {
                self.open_loaded(input, &uses, Loading::ThroughTwin, limit)
            }
            slice => slice,
        };
        Ok((slice?, uses))
    }

    fn open_loaded(
        &self,
        input: SliceInput<'_>,
        uses: &BTreeSet<&Use>,
        loading: Loading,
        limit: &SliceLimit,
    ) -> Result<Slice> {
        let conn = self.open(input.part().is_none(), limit)?;
        let mut slice = Slice {
            conn,
            written: vec![0; self.steps.len()],
            mixed: match input {
                SliceInput::Part(copy, ..) if copy.flow.ids == IdOrigin::Mixed => Some(copy.object),
                _ => None,
            },
            assigned: HashSet::new(),
            inherited: Vec::new(),
            is_part: matches!(input, SliceInput::Part(..)),
            checked: input.checks(self.plan).iter().map(|check| check.operation).collect(),
        };
        let _ = db::absent::has_compared();
        match input {
            SliceInput::Part(..) | SliceInput::Check(..) => {
                self.readers.read(|_| self.load(&mut slice, input, loading))
            }
            SliceInput::All(_) | SliceInput::AllChecks => self.load(&mut slice, input, loading),
        }?;
        self.complete_schema(&slice.conn, uses, input.searches())?;
        Ok(slice)
    }

    /// For each copy, a hash of what its inherited indexes must hold for the rows of a slice.
    pub fn inherited_entries(
        &self,
        slice: &Connection,
        input: SliceInput<'_>,
        is_after: bool,
    ) -> Result<Vec<u128>, DbError> {
        let copies = if self.checks_indexes { input.copies() } else { &[] };
        copies.iter().map(|copy| copy.inheritance.hash(slice, is_after)).collect()
    }

    /// The error by which the stages end if a copy cannot take an index over. They then begin again, and build it.
    pub fn disinherit(&self) -> RunError {
        self.is_disinherited.store(true, Ordering::Relaxed);
        RunError::SchemaChanged
    }

    /// A private database. It moves to a file once it outgrows its cache.
    pub fn open_empty(&self, is_large: bool, limit: &SliceLimit) -> Result<Connection, DbError> {
        let mut conn = db::open_private("").doing(WHAT)?;
        let journal =
            if self.steps.iter().any(|step| step.calls_functions) { "DELETE" } else { "OFF" };
        let cache =
            if is_large { thresholds().whole_cache_kib } else { thresholds().slice_cache_kib };
        conn.pragma_update(None, "encoding", &self.encoding).doing(WHAT)?;
        conn.execute_batch(&format!("PRAGMA cache_size = -{cache}; PRAGMA journal_mode = {journal}; PRAGMA foreign_keys = OFF")).doing(WHAT)?;
        self.equipment.equip(&conn)?;
        db::absent::refuse_collations(&conn).doing(WHAT)?;
        self.limit(&mut conn, limit).map(|()| conn)
    }

    /// The same with the empty tables of the sources.
    fn open(&self, is_large: bool, limit: &SliceLimit) -> Result<Connection, DbError> {
        let conn = self.open_empty(is_large, limit)?;
        conn.execute_batch("BEGIN").doing(WHAT)?;
        for table in self.plan.definitions.iter().filter(|one| one.kind == "table") {
            db::absent::naming_functions(&conn, || conn.execute_batch(&table.sql)).doing(WHAT)?;
        }
        conn.execute_batch("COMMIT").doing(WHAT)?;
        Ok(conn)
    }

    /// Ends the statements of `conn` at a signal, and at `limit`.
    pub fn limit(&self, conn: &mut Connection, limit: &SliceLimit) -> Result<(), DbError> {
        let (cancel, limit) = (Arc::clone(&self.cancel), limit.clone());
        conn.progress_handler(
            20_000,
            Some(move || cancel.load(Ordering::Relaxed) || limit.is_over()),
        )
        .doing(WHAT)
    }

    /// Runs the file up to its commit. Returns the last step that has written rows; `None` if it has ended early, for its ids
    /// or after a check.
    pub fn run(
        &self,
        slice: &mut Slice,
        uses: &BTreeSet<&Use>,
        searches: bool,
    ) -> Result<Option<StepId>> {
        let (conn, operations) = (&slice.conn, &self.plan.operations);
        let is_used = |at: usize| uses.contains(&Use::Operation(at));
        let last = (0..operations.len())
            .rfind(|at| is_used(*at) && matches!(operations[*at].role, Role::Rows(_)))
            .unwrap_or(0);
        let mut floors = BTreeMap::new();
        for (at, operation) in operations.iter().enumerate() {
            let numbered = self.number(conn, uses, at, &mut floors);
            if !numbered.map_err(|error| self.failure(operation.step, error))? {
                return Ok(None);
            }
            let runs = match &operation.role {
                Role::Rows(rows) if self.plan.is_internal(rows) => {
                    // A counter that the file sets decides the ids of later rows. Nothing else of it shows here.
                    // A slice has that table only if one of its own needs it.
                    let mut exists = true;
                    for object in &rows.writes {
                        exists &= db::has_table(conn, &self.plan.objects[*object].name)?;
                    }
                    let is_own = |object: &ObjectId| self.plan.holds_counters(*object);
                    at < last && exists && rows.reads.union(&rows.writes).all(is_own)
                }
                _ if slice.checked.contains(&at) => true,
                Role::Rows(_) => is_used(at),
                Role::CreateIndex { object, is_unique, .. } => {
                    let is_lookup = self.plan.numberings.iter().any(|one| one.object == *object);
                    at < last
                        && self.plan.objects[*object].shape.is_some()
                        && if *is_unique { is_used(at) } else { searches || is_lookup }
                }
                Role::Create(used) => uses.contains(used),
                Role::Define { object, .. } if at >= last && self.only_hides(at, *object) => false,
                Role::Define { object, visits_rows } => {
                    if *visits_rows && !is_used(at) {
                        clear(conn, &operation.sql)?;
                    }
                    self.has_table(at, *object)
                }
                Role::StandIn { .. }
                | Role::DropTable { .. }
                | Role::DropIndex { .. }
                | Role::Drop => true,
            };
            if runs {
                let refused = if slice.is_part { operation.nullable_ids() } else { &[] };
                let noted = slice.mixed.and_then(|object| operation.inserts_into(object));
                let execute =
                    || in_slice::refusing(conn, refused, || self.execute(conn, operation));
                slice.written[operation.step.index()] +=
                    in_slice::noting(conn, noted, &mut slice.assigned, execute)
                        .map_err(|error| self.failure(operation.step, error))?;
            }
            if slice.checked.last() == Some(&at) {
                return Ok(None);
            }
        }
        Ok(Some(operations.get(last).map_or(StepId::FIRST, |operation| operation.step)))
    }

    /// Whether a slice has a table for `object` at operation number `at`. A search index that exists has none before its stand-in.
    fn has_table(&self, at: usize, object: ObjectId) -> bool {
        let creates = |one: &Operation| matches!(one.role, Role::StandIn { object: other } if other == object);
        self.plan.objects[object].shape.is_some() && !self.plan.operations[at..].iter().any(creates)
    }

    /// Whether operation number `at` drops a column whose name `object` does not use again. Once no statement needs rows
    /// any more, not reading that column has the same effect, and rewrites no row.
    fn only_hides(&self, at: usize, object: ObjectId) -> bool {
        let ddl = |operation: &Operation| self.steps[operation.step].ddl();
        let is_rowid = |name: &str| db::ROWID.iter().any(|one| one.eq_ignore_ascii_case(name));
        let drops = |operation: &Operation| matches!(ddl(operation), Some(Ddl::DropColumn { column, .. }) if !is_rowid(column));
        let mut later = self.plan.operations[at..].iter().filter(
            |one| matches!(one.role, Role::Define { object: other, .. } if other == object),
        );
        drops(&self.plan.operations[at])
            && later.all(|one| drops(one) || matches!(ddl(one), Some(Ddl::RenameTable { .. })))
    }

    /// Runs one operation. Returns how many rows it has written.
    fn execute(&self, conn: &Connection, operation: &Operation) -> Result<u64> {
        let statement = &self.steps[operation.step].statement;
        settings::set_up(conn, statement)?;
        let run =
            |sql: &str| db::absent::naming_functions(conn, || run_to_end(conn, sql)).doing(WHAT);
        let Role::Rows(_) = operation.role else { return Ok(run(&operation.sql).map(|()| 0)?) };
        let written = self.functions.run(conn, &operation.sql, |sql| {
            run(sql).map(|()| conn.changes()).map_err(|error| Failed(error.into()))
        });
        if db::absent::has_compared() {
            return Err(RunError::TakenBack { message: db::absent::NEEDS_COLLATION.to_owned() });
        }
        settings::restore(conn, statement)?;
        written.map_err(|Failed(error)| error)
    }

    /// Names the statement in an error that its rows have caused.
    pub fn failure(&self, step: StepId, error: RunError) -> RunError {
        let problem = match error {
            RunError::Db(DbError::Sql { source, .. }) if db::is_row_error(&source) => {
                db::expr::plain(&source)
            }
            RunError::TakenBack { message } => message,
            other => return other,
        };
        RunError::Statement { at: place(self.migration, &self.steps[step].statement), problem }
    }
}

/// Empties the table of an `ALTER TABLE` whose rows nothing needs any more, so that they cannot fail it.
fn clear(conn: &Connection, alter: &str) -> Result<(), DbError> {
    let Ok(tokens) = Tokens::new(alter) else { return Ok(()) };
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false).doing(WHAT)?;
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).doing(WHAT)?;
    conn.execute_batch(&format!("DELETE FROM {}", ident(&tokens.qualified_name(2).0)))
        .doing(WHAT)?;
    db::fire_triggers(conn, true)
}
