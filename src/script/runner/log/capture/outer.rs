//! Runs the statements of many rows inside one outer statement, for a table with triggers.
//!
//! `SQLite` begins a statement journal for each statement that fires triggers, and a search index then writes a segment
//! of its own. So the statement of one row becomes the body of a temporary trigger, which fires once for each row. Each row
//! keeps its own events, its count and its error, and the clock is read between rows.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, Error, ffi};

use super::{Capture, EVENTS, Event, create_trigger, take_events};
use crate::analyse::Batched;
use crate::connection::register_once;
use crate::db::feed::Fed;
use crate::db::{self, DbError, Doing, PagesWritten};
use crate::migration::script::ParsedSql;
use crate::statement::key::{Key, values};

const WHAT: &str = "store rows";
pub(super) const DROP_VIEW: &str = "DROP VIEW IF EXISTS temp._dotfill_each_row";
const CREATE_VIEW: &str = "CREATE TEMP VIEW _dotfill_each_row (n) AS SELECT 0";
const OUTER: &str = "INSERT INTO temp._dotfill_each_row \
    WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1) SELECT i FROM n";

/// The parameters of one row's statement.
pub(crate) struct Parameters<'p> {
    /// The row that is updated or deleted.
    pub key: Option<&'p Key>,
    /// The encoded values after the key.
    pub values: &'p [u8],
    /// Whether the transaction may end before it.
    pub may_wait: bool,
}

/// What the statements of some rows have done, in their order.
#[derive(Default)]
pub(crate) struct Outcomes(VecDeque<(rusqlite::Result<usize>, Vec<Event>)>);

impl Outcomes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the result of the next row, and makes its events those of the last statement.
    pub fn take_next(&mut self) -> Option<rusqlite::Result<usize>> {
        let (result, events) = self.0.pop_front()?;
        EVENTS.set(events);
        Some(result)
    }
}

/// The outer statement that is running on this thread.
#[derive(Default)]
struct Running {
    bytes: Arc<Vec<u8>>,
    /// Where each parameter begins in `bytes`.
    starts: Vec<usize>,
    /// For each row, the place of its first parameter in `starts`, and [`Parameters::may_wait`].
    rows: Vec<(usize, bool)>,
    /// The deadline, and the pages that the connection had written at first.
    limit: Option<(Instant, PagesWritten, u64)>,
    is_inside_row: bool,
    has_stopped: bool,
    outcomes: Outcomes,
}

thread_local! {
    static RUNNING: RefCell<Running> = RefCell::default();
}

impl Running {
    fn begin_row(&mut self) -> bool {
        let at = self.outcomes.0.len();
        let (Some((_, may_wait)), Some((deadline, pages, before))) =
            (self.rows.get(at), self.limit)
        else {
            return false;
        };
        // Pages are written before the commit only once they overflow the connection's cache.
        self.has_stopped = self.has_stopped
            || at > 0 && *may_wait && (Instant::now() > deadline || pages.now() > before);
        self.is_inside_row = !self.has_stopped;
        self.is_inside_row
    }

    /// The first parameter has the `number` 1.
    fn parameter(&self, number: usize) -> Option<Fed> {
        let (first, _) = self.rows.get(self.outcomes.0.len())?;
        let start = self.starts.get(first.checked_add(number.checked_sub(1)?)?)?;
        Some(Fed(Arc::clone(&self.bytes), *start))
    }

    fn end_row(&mut self, changes: usize) {
        self.is_inside_row = false;
        self.outcomes.0.push_back((Ok(changes), take_events()));
    }
}

fn register(conn: &Connection) -> rusqlite::Result<()> {
    // Temporary triggers may call such functions, and the application's may not.
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    conn.create_scalar_function("_dotfill_begin_row", 0, flags, |_| {
        Ok(RUNNING.with_borrow_mut(Running::begin_row))
    })?;
    conn.create_scalar_function("_dotfill_parameter", 1, flags, |call| {
        let number = call.get(0)?;
        RUNNING.with_borrow(|running| running.parameter(number)).ok_or(Error::InvalidQuery)
    })?;
    conn.create_scalar_function("_dotfill_end_row", 1, flags, |call| {
        let changes = call.get(0)?;
        RUNNING.with_borrow_mut(|running| running.end_row(changes));
        Ok(0)
    })
}

impl Capture {
    /// Lets [`Self::store_ahead`] store the rows of `batched`, if it fires triggers and a trigger may contain it.
    pub fn add_outer_statement(
        &mut self,
        conn: &Connection,
        batched: &Batched,
    ) -> Result<(), DbError> {
        // A collision is settled by the rows that exist right after its statement.
        if batched.effects.triggers.is_empty() || !self.colliding.is_empty() {
            return Ok(());
        }
        register_once(conn, "SELECT _dotfill_begin_row()", register)?;
        let sql = ParsedSql::new(batched.query.store_sql(&batched.clauses));
        let tokens = sql.tokens();
        let calls = tokens.all().filter_map(|at| {
            let number = tokens.word(at).strip_prefix('?')?;
            Some((tokens.bytes(&(at..at + 1)), format!("_dotfill_parameter({number})")))
        });
        let rest = format!(
            "INSTEAD OF INSERT ON temp._dotfill_each_row WHEN _dotfill_begin_row() \
             BEGIN {}\n; SELECT _dotfill_end_row(changes()); END",
            tokens.replaced(calls.collect())
        );
        conn.execute_batch(CREATE_VIEW).doing(WHAT)?;
        let compile = || db::absent::naming_functions(conn, || conn.prepare_cached(OUTER));
        match create_trigger(conn, "outer", &rest).and_then(|()| compile().doing(WHAT)) {
            Ok(_) => self.has_outer_statement = true,
            // For example, a trigger allows no `WITH` before an `INSERT`.
            Err(error) if error.is_statement_error() => {
                conn.execute_batch(DROP_VIEW).doing(WHAT)?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub fn has_outer_statement(&self) -> bool {
        self.has_outer_statement
    }

    /// Stores the first of `rows`, until the `deadline` or a row that fails; the transaction must then be rolled back.
    /// The caller stores the rows that have no outcome by statements of their own.
    pub fn store_ahead(
        &self,
        conn: &Connection,
        rows: &mut dyn Iterator<Item = Parameters<'_>>,
        deadline: Instant,
    ) -> Result<Outcomes, DbError> {
        if !self.has_outer_statement {
            return Ok(Outcomes::default());
        }
        let (mut running, mut bytes) = (Running::default(), Vec::new());
        for row in rows {
            running.rows.push((running.starts.len(), row.may_wait));
            for value in row.key.into_iter().flat_map(Key::values).chain(values(row.values)) {
                running.starts.push(bytes.len());
                db::encode(value, &mut bytes);
            }
        }
        let count = running.rows.len();
        if count < 2 {
            return Ok(Outcomes::default());
        }

        let mut outer = conn.prepare_cached(OUTER).doing(WHAT)?;
        let pages = PagesWritten::of(conn);
        let limit = Some((deadline, pages, pages.now()));
        RUNNING.set(Running { bytes: Arc::new(bytes), limit, ..running });
        let done = outer.execute([count]);
        let Running { mut outcomes, is_inside_row, .. } = RUNNING.take();
        let Err(error) = done else { return Ok(outcomes) };

        take_events();
        if is_inside_row {
            // The earlier rows are undone too.
            outcomes.0.iter_mut().for_each(|(_, events)| events.clear());
            outcomes.0.push_back((Err(error), Vec::new()));
            return Ok(outcomes);
        }
        // Foreign keys are checked at the end, which undoes all rows and names none.
        if error.sqlite_extended_error_code() == Some(ffi::SQLITE_CONSTRAINT_FOREIGNKEY) {
            return Ok(Outcomes::default());
        }
        Err(error).doing(WHAT)
    }
}
