//! Knows whether a picked row still meets the condition.
//!
//! What a snapshot has found holds until the application writes something that the condition reads. From then on, each
//! batch evaluates the condition for its keys under the lock. If that is costly, a new snapshot may take its place.
//! The user's functions give their answers for those keys before the lock is taken.
//!
//! A write without triggers leaves no note. So an exact purge *doubts* its snapshot after any commit of another connection,
//! and evaluates the condition too. For a costly one, a [watch](super::unlogged) confirms the next snapshot instead.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use rusqlite::{Connection, StatementStatus};

use super::plan::{Purge, Sweep};
use super::selection::fill_batch;
use super::unlogged::{ConditionWatch, Finding};
use super::{narrow, newest};
use crate::analyse::Batched;
use crate::analyse::constants::with_literal_instant;
use crate::analyse::query::with_definitions;
use crate::db::quote::chain;
use crate::db::replace::Collisions;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::function::{self, Remembered, Resolver};
use crate::in_place::pins::number;
use crate::in_place::recheck;
use crate::job::error::{Result, RunError};
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::write_log::label;
use crate::runner::reading::Reading;
use crate::statement::key::Key;
use crate::statement::ledger::forms::LastNotes;

const WHAT: &str = "evaluate the condition";

/// How the application's writes have affected the last snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Snapshot {
    /// It holds, and no batch has used it yet.
    New,
    Used,
    Outdated,
}

/// What is known about the writes without triggers since the last snapshot.
enum Unlogged {
    /// With `--in-place`, only notes count.
    Ignored,
    /// No other connection has committed.
    None,
    Possible,
    /// The flag says that the last check could not tell.
    Watched(Box<ConditionWatch>, bool),
}

pub(super) struct Verdicts<'v> {
    statement: &'v Batched,
    /// The queries for the matching keys of a batch, and for all, without the statement's `WITH` clause.
    check: String,
    all: String,
    sweep: &'v Sweep,
    table: &'v Table,
    /// Each table that the condition reads, with the condition for the notes that matter.
    watched: Vec<(RowStates, String)>,
    seen: LastNotes,
    /// If inserts can save no row: the rowid beyond which they replace none that the snapshot had.
    last_rowid: Option<i64>,
    /// A virtual table has no notes, so any commit may have written it.
    reads_virtual_table: bool,
    /// Whether a row that the application has written must also match at the present time, not only at the file's instant.
    checks_present: bool,
    pub data_version: Option<i64>,
    snapshot: Snapshot,
    unlogged: Unlogged,
    /// Whether the condition is costly to evaluate for a few keys; `None` until that has been needed.
    pub is_costly: Option<bool>,
    /// The sorted [`number`]s of the matching keys; `None` in the snapshot that has picked them.
    matching: Option<Vec<u64>>,
    /// See [`recheck::stand_ins`]. Only the tables that earlier statements have read can have any.
    read_earlier: Vec<RowStates>,
    without_uncopied: Option<String>,
    /// For how long batches must work before the next snapshot, and how many in a row were outdated at once.
    pub debt: Duration,
    wasted: u32,
    /// The answers of the user's functions since the keys were picked, and those of the next batch.
    remembered: Remembered,
    answers: Resolver,
}

pub(super) fn last_notes(conn: &Connection, marks: &[RowStates]) -> Result<LastNotes, DbError> {
    marks
        .iter()
        .map(|one| Ok((one.table.name.to_string(), one.write_log.last_notes(conn)?.0)))
        .collect()
}

fn read_last_rowid(conn: &Connection, table: &Table) -> Result<i64, DbError> {
    let sql =
        format!("SELECT coalesce(max({}), 0) FROM main.{}", table.scan.columns(), table.sql());
    conn.value(WHAT, &sql, [])
}

/// Fails if this thread has compared values by a collation that only the application has.
pub(super) fn check_collations() -> Result<(), DbError> {
    if db::absent::has_compared() {
        return Err(rusqlite::Error::InvalidQuery).doing(db::absent::NEEDS_COLLATION);
    }
    Ok(())
}

/// The instructions that `statement` has run since the last call.
pub(super) fn take_steps(statement: &rusqlite::Statement<'_>) -> u64 {
    statement.reset_status(StatementStatus::VmStep).cast_unsigned().into()
}

/// The keys that `sql` selects. Adds its instructions to `steps`.
pub(super) fn select_keys(
    conn: &Connection,
    sql: &str,
    steps: &mut u64,
) -> Result<HashSet<Key>, DbError> {
    function::begin_query(conn, sql).doing(WHAT)?;
    let mut query = conn.prepare_cached(sql).doing(WHAT)?;
    let width = query.column_count();
    let keys =
        query.query_map([], |row| Ok(Key::in_row(row, 0..width))).and_then(Iterator::collect);
    *steps += take_steps(&query);
    keys.doing(WHAT)
}

impl<'v> Verdicts<'v> {
    /// `seen` are the last notes in the snapshot that has picked the keys.
    pub fn new(
        runner: &Runner<'_, '_>,
        (purge, sweep): (&'v Purge<'v>, &'v Sweep),
        seen: LastNotes,
    ) -> Result<Self, DbError> {
        let (conn, statement) = (runner.job.conn(), purge.statements[sweep.selecting]);
        let catalog = purge.catalog(conn, sweep.selecting);
        let checked = sweep.selection.without_limit(catalog);
        let ignores_inserts = newest::ignores_inserts(catalog, &checked);
        let (mut watched, mut reads_virtual_table) = (Vec::new(), false);
        for (table, columns) in &sweep.reads {
            reads_virtual_table |= Objects::virtual_tables(conn).named(table).exists()?;
            let Some(marks) = RowStates::of(&runner.marks, table) else { continue };
            // `UPDATE OR REPLACE` of a unique column can remove another row without a note.
            let unique = Collisions::all(conn, &marks.table)?;
            let names = columns.iter().chain(unique.columns());
            let cells = names.map(|name| format!("instr(',' || changed, ',{},')", label(name)));
            // Inserts and changes of a hidden rowid name no column.
            let others = "changed = '' OR verb = 'delete'".to_owned();
            watched.push((marks.clone(), chain(cells.chain([others]), " OR ")));
        }
        let is_exact = runner.ledger.is_exact_purge;
        let follows_copy = !is_exact && super::follows_other_writes(runner, purge)?;
        Ok(Self {
            statement,
            check: narrow::check_sql(catalog, &checked),
            all: checked.keys_sql(),
            sweep,
            table: &sweep.selection.table,
            watched,
            seen,
            last_rowid: ignores_inserts
                .then(|| read_last_rowid(conn, &checked.table))
                .transpose()?,
            reads_virtual_table,
            checks_present: is_exact && purge.steps[sweep.selecting].compares_now,
            data_version: None,
            snapshot: Snapshot::Used,
            unlogged: if is_exact { Unlogged::None } else { Unlogged::Ignored },
            is_costly: None,
            matching: None,
            read_earlier: if follows_copy { runner.marks.clone() } else { Vec::new() },
            without_uncopied: None,
            debt: Duration::ZERO,
            wasted: 0,
            remembered: runner
                .job
                .options
                .functions
                .remembering(Reading::new(runner).ask_options()),
            answers: Resolver::default(),
        })
    }

    pub fn check_sql(&self) -> String {
        format!("{} {}", self.statement.clauses.with, self.check)
    }

    pub fn is_outdated(&self) -> bool {
        self.snapshot == Snapshot::Outdated
    }

    /// Whether a write without triggers may have outdated the snapshot.
    pub fn is_doubted(&self) -> bool {
        matches!(self.unlogged, Unlogged::Possible)
    }

    /// Whether the last look at the application's writes needs work outside of the lock, before a batch can run.
    pub fn is_undecided(&self) -> bool {
        !self.is_outdated()
            && (self.is_doubted() && self.is_costly.is_none()
                || matches!(self.unlogged, Unlogged::Watched(_, true)))
    }

    pub fn watch(&self) -> Option<&ConditionWatch> {
        if let Unlogged::Watched(watch, _) = &self.unlogged { Some(watch) } else { None }
    }

    /// Before the lock is taken: has the watch read the latest writes.
    pub fn sweep_watch(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        if let Unlogged::Watched(watch, _) = &mut self.unlogged
            && watch.sweep(runner, self.last_rowid)? == Finding::Outdated
        {
            self.note_snapshot(true);
        }
        Ok(())
    }

    /// Whether a write without triggers has outdated the snapshot, or must be taken to have.
    fn read_unlogged(&mut self, conn: &Connection, has_company: bool) -> Result<bool> {
        Ok(match &mut self.unlogged {
            Unlogged::Watched(watch, is_undecided) => {
                let finding = watch.check(conn, self.last_rowid)?;
                *is_undecided = finding == Finding::Undecided;
                finding == Finding::Outdated
            }
            Unlogged::None | Unlogged::Possible if has_company => {
                self.unlogged = Unlogged::Possible;
                self.is_costly == Some(true) || self.has_calls()
            }
            _ => false,
        })
    }

    /// Whether the snapshot that has picked the keys is outdated, or has been replaced.
    pub fn has_been_outdated(&self) -> bool {
        self.is_outdated() || self.matching.is_some()
    }

    /// Whether a batch evaluates the condition for all of its keys.
    pub fn checks_all(&self) -> bool {
        self.is_outdated() || self.without_uncopied.is_some()
    }

    fn has_calls(&self) -> bool {
        !self.statement.query.calls.is_empty()
    }

    /// Gets the answers that a batch of `keys` will need from the user's functions. Call it outside of the lock.
    pub fn ask_functions(&mut self, conn: &Connection, keys: &[&Key]) -> Result<()> {
        if !self.has_calls() || !self.checks_all() {
            return Ok(());
        }
        fill_batch(conn, self.table, keys)?;
        let sql = self.check_sql();
        self.answers = self.remembered.resolver(&self.statement.query.calls);
        match self.answers.resolve(|| Ok(select_keys(conn, &sql, &mut 0)?)) {
            // The rows without an answer stay.
            Err(RunError::Db(error)) if error.is_row_error() => Ok(()),
            found => found.map(drop),
        }
    }

    /// Looks at the application's latest writes. Call it under the lock, before the notes become marks.
    pub fn read_notes(&mut self, conn: &Connection) -> Result<()> {
        if self.is_outdated() {
            return Ok(());
        }
        let has_company = Some(conn.setting("data_version")?) != self.data_version;
        let mut is_outdated = self.reads_virtual_table && has_company;
        for (marks, matters) in &self.watched {
            let (last, drained) = marks.write_log.last_notes(conn)?;
            let seen = self.seen.insert(marks.table.name.to_string(), last).unwrap_or_default();
            let notes = marks.write_log.notes();
            let sql = format!(
                "SELECT 1 FROM (SELECT * FROM {notes} ORDER BY rowid DESC LIMIT ?1) \
                 WHERE ({matters}) AND NOT coalesce(verb = 'insert' AND k1 > ?2, 0)"
            );
            is_outdated |= drained > seen
                || last > seen && conn.has(WHAT, &sql, (last - seen, self.last_rowid))?;
        }
        let is_outdated = is_outdated || self.read_unlogged(conn, has_company)?;
        self.note_snapshot(is_outdated);
        Ok(())
    }

    fn note_snapshot(&mut self, is_outdated: bool) {
        if is_outdated && self.watch().is_some() {
            self.unlogged = Unlogged::Possible;
        }
        if self.snapshot == Snapshot::New {
            self.wasted = if is_outdated { self.wasted + 1 } else { 0 };
            self.debt = self.debt.saturating_mul(2_u32.saturating_pow(self.wasted));
        }
        self.snapshot = if is_outdated { Snapshot::Outdated } else { Snapshot::Used };
    }

    /// Looks for rows that earlier statements have left alone. Call it after the notes have become marks.
    pub fn read_marks(&mut self, conn: &Connection) -> Result<(), DbError> {
        let stand_ins = recheck::stand_ins(conn, self.statement, &self.read_earlier)?;
        let with = stand_ins.map(|tables| with_definitions(&self.statement.clauses.with, &tables));
        let sql = with.map(|with| format!("{with} {}", self.check));
        // A statement that names the rowid of such a table does not compile over its stand-in.
        self.without_uncopied = sql.filter(|sql| conn.prepare_cached(sql).is_ok());
        Ok(())
    }

    /// Takes a new snapshot, unless that would call the user's functions for all rows again.
    pub fn refresh(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        if self.has_calls() {
            self.debt = Duration::MAX;
            return Ok(());
        }
        let (began, marks) = (Instant::now(), runner.marks.clone());
        let sql = format!("{} {}", self.statement.clauses.with, self.all);
        let width = self.table.scan.terms.len();
        let appended = self.last_rowid.map(|_| self.table);
        self.data_version = Some(runner.job.session.data_version()?);
        let is_exact = !matches!(self.unlogged, Unlogged::Ignored);
        let watch = is_exact.then(|| ConditionWatch::begin(runner, self.statement, self.sweep));
        let watch = watch.transpose()?;
        let found = Reading::new(runner).long_snapshot(runner, |conn| {
            watch.iter().flatten().try_for_each(|watch| watch.observe(conn))?;
            let mut keys =
                conn.all(WHAT, &sql, [], |row| Ok(number(&Key::in_row(row, 0..width))))?;
            check_collations()?;
            keys.sort_unstable();
            let last_rowid = appended.map(|table| read_last_rowid(conn, table)).transpose()?;
            Ok((Some(keys), last_notes(conn, &marks)?, last_rowid))
        });
        self.debt = began.elapsed();
        match found {
            // The batches find out whether the row that fails is one of theirs.
            Err(RunError::Db(error)) if error.is_row_error() => {
                self.debt = Duration::MAX;
            }
            found => {
                (self.matching, self.seen, self.last_rowid) = found?;
                self.snapshot = Snapshot::New;
                self.unlogged = match watch {
                    Some(Some(watch)) => Unlogged::Watched(Box::new(watch), false),
                    Some(None) => Unlogged::None,
                    None => Unlogged::Ignored,
                };
            }
        }
        Ok(())
    }

    /// Those of `keys` that no longer match. The application has `changed` cells that the condition reads in some of them.
    pub fn rejected<'k>(
        &mut self,
        conn: &Connection,
        (keys, changed): (&[&'k Key], &[&'k Key]),
        steps: &mut u64,
    ) -> Result<HashSet<&'k Key>, DbError> {
        let (mut rejected, mut changed) = (HashSet::new(), changed.to_vec());
        if let Some(watch) = self.watch().filter(|watch| !watch.rewritten.is_empty()) {
            let known: HashSet<&Key> = changed.iter().copied().collect();
            let rewritten = keys.iter().filter(|key| watch.rewritten.contains(**key));
            changed.extend(rewritten.filter(|key| !known.contains(**key)));
        }
        let changed = &changed[..];
        if let Some(matching) = self.matching.as_ref().filter(|_| !self.is_outdated()) {
            let changed: HashSet<&Key> = changed.iter().copied().collect();
            let unchanged = keys.iter().filter(|key| !changed.contains(**key));
            rejected.extend(unchanged.filter(|key| matching.binary_search(&number(key)).is_err()));
        }
        let doubted = if self.is_outdated() || self.is_doubted() { keys } else { changed };
        let own = (!doubted.is_empty()).then(|| (self.check_sql(), doubted));
        let mut queries = Vec::from_iter(own);
        queries.extend(self.without_uncopied.clone().map(|sql| (sql, keys)));
        if self.checks_present && !changed.is_empty() {
            let now: String = conn.value(WHAT, "SELECT strftime('%Y-%m-%d %H:%M:%f')", [])?;
            queries.push((with_literal_instant(&self.check_sql(), &now), changed));
        }
        for (sql, keys) in queries {
            let mut parts = vec![keys];
            while let Some(keys) = parts.pop() {
                fill_batch(conn, self.table, keys)?;
                match self.answers.recall(|| select_keys(conn, &sql, steps)) {
                    // A call has no answer, because the application has just written its arguments.
                    Err(error) if error.is_row_error() && self.has_calls() => match keys {
                        [] | [_] => rejected.extend(keys),
                        _ => parts.extend(<[_; 2]>::from(keys.split_at(keys.len() / 2))),
                    },
                    found => {
                        let found = found?;
                        rejected.extend(keys.iter().filter(|key| !found.contains(**key)));
                    }
                }
            }
        }
        Ok(rejected)
    }
}
