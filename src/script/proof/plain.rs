//! Runs the author's statements one after another, in one transaction of the scratch database.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use super::chance::Draw;
use super::unindexed::BulkWrite;
use super::usage::{StepUsage, TableId, Usage};
use super::watch::Watch;
use super::{File, Halt, NarrowedStep, WHAT, narrowed};
use crate::analyse::creation::Creation;
use crate::analyse::lookups::LookupIndexes;
use crate::analyse::rehearse::{Step, run_to_end};
use crate::analyse::settings;
use crate::db::{self, DbError, Doing, Overlay};
use crate::job::error::RunError;
use crate::job::thresholds::thresholds;
use crate::migration::script::{Action, Ddl, ParsedSql};

/// The page cache in KiB. A sorter takes as much again, so a statement that sorts gets half.
pub(super) const CACHE_KIB: u32 = 56 << 10;

/// What a step does to the schema, and then to rows. `CREATE TABLE .. AS` does both.
#[derive(Clone, Default)]
pub(super) struct Parts {
    pub schema: Option<ParsedSql>,
    pub rows: Option<ParsedSql>,
}

impl Parts {
    /// A step that the file rolls back has no parts, nor has one that only reads, checks or maintains.
    pub fn of(step: &Step) -> Self {
        let creates = step.statement.action == Action::Rows && step.begins_with("create");
        if !step.is_effective && step.ddl().is_some() {
            return Self::default();
        }
        match &step.statement.action {
            Action::Schema(_) => Self { schema: Some(step.sql.clone()), rows: None },
            Action::Rows if !creates => Self { schema: None, rows: Some(step.whole_sql()) },
            Action::Rows if step.is_effective => Self {
                schema: Creation::of(&step.statement.text)
                    .map(|creation| ParsedSql::new(creation.create)),
                rows: Creation::of(&step.whole_sql()).map(|creation| creation.fill),
            },
            _ => Self::default(),
        }
    }
}

/// Runs a statement. A function that only the application has fails where it is called.
pub(super) fn execute(conn: &Connection, sql: &str) -> Result<(), DbError> {
    db::absent::naming_functions(conn, || run_to_end(conn, sql)).doing(WHAT)
}

/// Runs a file, any number of times.
pub(super) struct Runner<'r> {
    pub conn: &'r Connection,
    pub file: &'r File<'r>,
    pub usage: &'r Usage,
    pub watch: &'r Watch,
    /// For each step, about how many rows it goes through.
    pub rows: &'r [u64],
    pub narrowed: &'r BTreeMap<usize, NarrowedStep>,
}

/// What one run has shown, apart from its rows.
#[derive(Default)]
pub(super) struct Run {
    /// Whether another run may give other values.
    pub has_drawn: bool,
    /// The watched tables in which `SQLite` has assigned an id.
    pub assigned: BTreeSet<TableId>,
}

impl Runner<'_> {
    /// Rolls the previous run back, runs the file with the random values of `draw`, and leaves its transaction open.
    pub fn run(&self, draw: u64, watched: &BTreeSet<TableId>) -> Result<Run, Halt> {
        let conn = self.conn;
        if !conn.is_autocommit() {
            conn.execute_batch("ROLLBACK; PRAGMA writable_schema = RESET").doing(WHAT)?;
        }
        let (values, mut run) = (Draw::new(conn, draw).doing(WHAT)?, Run::default());
        let _ = db::absent::has_compared();
        conn.execute_batch("BEGIN").doing(WHAT)?;
        let is_narrowed = !self.narrowed.is_empty();
        for (at, (step, used)) in self.file.steps.iter().zip(&self.usage.steps).enumerate() {
            let is_large = self.rows[at] >= thresholds().reindexed_rows && !step.calls_functions;
            let bulk = used.bulk_write.as_ref().filter(|_| is_large);
            let sorts = used.sorts || step.ddl().is_some() || bulk.is_some();
            let cache = match () {
                () if is_narrowed => narrowed::CACHE_KIB,
                () if sorts => CACHE_KIB / 2,
                () => CACHE_KIB,
            };
            conn.execute_batch(&format!("PRAGMA cache_size = -{cache}")).doing(WHAT)?;
            self.watch.begin(self.rows[at], used.instructions.max(20));
            let is_last = at + 1 == self.file.steps.len();
            let done = match self.narrowed.get(&at) {
                Some(narrowed) => {
                    settings::with(
                        conn,
                        &step.statement,
                        || Ok(narrowed.run_both(conn, &step.sql)?),
                    )
                }
                None if is_narrowed && is_last && narrowed::is_unique_already(conn, &step.sql) => {
                    Ok(true)
                }
                None => {
                    noting_ids(conn, used, watched, &mut run.assigned, || self.run_step(step, bulk))
                        .map(|()| true)
                }
            };
            let done = done.and_then(|is_same| {
                Ok(settings::end_member(conn, &step.statement).map(|()| is_same)?)
            });
            run.has_drawn = values.was_used() || self.usage.calls_volatile;
            if db::absent::has_compared() {
                let why = format!("line {}: {}", step.statement.line, db::absent::NEEDS_COLLATION);
                return Err(Halt::Undecided(why));
            }
            let is_same =
                done.map_err(|error| self.failure(at, error, draw == 0 && !run.has_drawn))?;
            if !is_same {
                return Err(Halt::OtherRows);
            }
        }
        Ok(run)
    }

    /// Commits the last run, which checks its deferred foreign keys.
    pub fn commit(&self, run: &Run, overlay: &Overlay) -> Result<(), Halt> {
        let last = self.usage.steps.iter().rposition(|used| !used.writes.is_empty()).unwrap_or(0);
        let committed = overlay.finish(self.conn).doing(WHAT);
        committed.map_err(|error| self.failure(last, error.into(), !run.has_drawn))
    }

    fn run_step(&self, step: &Step, bulk: Option<&BulkWrite>) -> Result<(), RunError> {
        let (conn, parts) = (self.conn, Parts::of(step));
        let is_left_out = match step.ddl() {
            Some(Ddl::Create { kind, name } | Ddl::Drop { kind, name }) if kind == "index" => {
                !self.usage.indexes.contains(&name.to_ascii_lowercase())
            }
            _ => false,
        };
        settings::with(conn, &step.statement, || {
            parts.schema.iter().filter(|_| !is_left_out).try_for_each(|sql| execute(conn, sql))?;
            let Some(sql) = &parts.rows else { return Ok(()) };
            let indexes = LookupIndexes::create(conn, sql)?;
            match bulk.filter(|_| indexes.is_empty()) {
                Some(bulk) => bulk.run(conn, sql)?,
                None => self
                    .file
                    .functions
                    .run(conn, sql, |sql| execute(conn, sql).map_err(RunError::from))?,
            }
            Ok(indexes.remove(conn)?)
        })
    }

    /// What the `error` of step number `at` means. `is_certain` unless chance may have caused it.
    fn failure(&self, at: usize, error: RunError, is_certain: bool) -> Halt {
        let message = match &error {
            RunError::Db(DbError::Sql { source, .. }) if db::is_row_error(source) => {
                db::expr::plain(source)
            }
            _ => return error.into(),
        };
        let reads_schema = self.usage.steps[..=at].iter().any(|used| used.reads_schema);
        if is_certain && !reads_schema && db::absent::called_function(&message).is_none() {
            return Halt::Fails { step: at, message };
        }
        let line = self.file.steps[at].statement.line;
        Halt::Undecided(format!(
            "line {line} fails in a private database, and may succeed in yours ({message})"
        ))
    }
}

/// Does `work`, and adds to `assigned` those of the `watched` tables into which it has inserted a row without an id.
pub(super) fn noting_ids(
    conn: &Connection,
    used: &StepUsage,
    watched: &BTreeSet<TableId>,
    assigned: &mut BTreeSet<TableId>,
    work: impl FnOnce() -> Result<(), RunError>,
) -> Result<(), RunError> {
    let tables = used.numbers.iter().filter(|(id, _)| watched.contains(id));
    let tables: BTreeMap<usize, _> = tables.enumerate().collect();
    if tables.is_empty() {
        return work();
    }
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let (notes, flags) = (Arc::clone(&seen), FunctionFlags::SQLITE_INNOCUOUS);
    let note = move |call: &mut rusqlite::functions::Context<'_>| {
        Ok(notes.lock().insert(call.get::<usize>(0)?))
    };
    conn.create_scalar_function("_dotfill_assigned", 1, flags, note).doing(WHAT)?;
    for (n, (_, table)) in &tables {
        // Before the insert, a rowid that SQLite has yet to choose is -1.
        let trigger = format!(
            "CREATE TEMP TRIGGER _dotfill_ids{n} BEFORE INSERT ON {table} WHEN NEW._rowid_ = -1 \
             BEGIN SELECT _dotfill_assigned({n}); END"
        );
        conn.execute_batch(&trigger).doing(WHAT)?;
    }
    work()?;
    for n in tables.keys() {
        conn.execute_batch(&format!("DROP TRIGGER temp._dotfill_ids{n}")).doing(WHAT)?;
    }
    assigned.extend(seen.lock().iter().filter_map(|n| tables.get(n)).map(|(id, _)| **id));
    Ok(())
}
