//! Evaluating a query that calls the user's functions, without holding a snapshot while they run.
//!
//! The query runs in *passes*. A call without an answer is listed and returns a placeholder. After
//! the pass, the snapshot ends and the workers make the listed calls. The first pass without a
//! placeholder gives the result.
//!
//! A placeholder may become another call's argument, or decide whether that call is reached. In
//! the program that `SQLite` compiles, values flow from earlier instructions to later ones. So a
//! call is listed only if its site comes before every other site that has returned a placeholder
//! in this pass, and a query needs one pass for each site and one more.
//!
//! If the only call is itself a result of the query, its answers can take the places of the
//! placeholders in the rows of the first pass, and no second pass is needed.
//!
//! Passes do not end if each call depends on the one before, or if a row's arguments change faster
//! than the function answers. Then the remaining calls are made *directly*, within the snapshot.
//!
//! A call is known by its site, its arguments, and the number of equal calls before it. So two rows
//! with the same arguments get two answers, and no key is needed.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::{Connection, Error};

use super::ask::{AskOptions, Sizing, Work};
use super::pass::{Addresses, State};
use super::sites::{Site, rewrite};
use super::{FunctionError, Functions};
use crate::db::explain::{Instruction, bytecode};
use crate::db::quote::ident;
use crate::db::sql_tokens::{items, tokens};
use crate::db::{Datum, DbError};

/// When calls take longer, a second pass costs little beside them, and it sees rows that have changed meanwhile.
const ONE_PASS_TIME_MAX: Duration = Duration::from_millis(200);

thread_local! {
    /// The evaluation that this thread is running.
    static CURRENT: RefCell<Option<Box<State>>> = const { RefCell::new(None) };
}

/// The places where one statement calls the user's functions. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Calls(pub(super) Arc<Found>);

#[derive(Debug, Default)]
pub(super) struct Found {
    pub functions: Functions,
    pub sites: Vec<Site>,
    /// For each site NULL, or an answer if NULL may have made a query fail. New evaluations begin with these.
    pub placeholders: Mutex<Vec<Datum>>,
    /// By the text of a query that was made from the statement.
    addresses: Mutex<HashMap<String, Addresses>>,
}

impl Calls {
    /// Returns `sql` with each call renamed for [`Self::register`], and the calls. Refuses a wrong
    /// number of arguments, and volatile arguments.
    pub fn find(functions: &Functions, sql: &str) -> Result<(String, Self), FunctionError> {
        let (sql, sites) = rewrite(functions, sql)?;
        let placeholders = vec![Datum::Null; sites.len()].into();
        let found = Found {
            functions: functions.clone(),
            sites,
            placeholders,
            addresses: Mutex::default(),
        };
        Ok((sql, Self(Arc::new(found))))
    }

    pub fn is_empty(&self) -> bool {
        self.0.sites.is_empty()
    }

    /// The most rows that one of its functions wants in a batch; 1 if none has a size of its own.
    pub fn batch_rows(&self) -> u64 {
        let rows = |site: &Site| match self.0.functions.get(site.function).meter.sizing {
            Sizing::Fixed(rows) => rows as u64,
            Sizing::ByTime | Sizing::ByOverhead(_) => 1,
        };
        self.0.sites.iter().map(rows).max().unwrap_or(1)
    }

    /// Lets `conn` compile the renamed calls. They work only within a [`Resolver`].
    pub fn register(&self, conn: &Connection) -> rusqlite::Result<()> {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
        for site in &self.0.sites {
            // Registering a name again makes the connection compile all of its statements again.
            let is_operator = site.name == "regexp";
            if !is_operator
                && conn.prepare_cached(&format!("SELECT {}()", ident(&site.name))).is_ok()
            {
                continue;
            }
            let number = site.number;
            let call = move |context: &mut Context<'_>| {
                with_current(|state| state.call(number, context)).unwrap_or_else(|| {
                    Err(Error::UserFunctionError("a function cannot be called here".into()))
                })
            };
            conn.create_scalar_function(
                site.name.as_str(),
                if is_operator { 2 } else { -1 },
                flags,
                call,
            )?;
        }
        Ok(())
    }

    /// Whether a query that was made from the statement has one of its calls.
    pub fn occur_in(&self, sql: &str) -> bool {
        let sql = sql.to_ascii_lowercase();
        self.0.sites.iter().any(|site| sql.contains(site.name.as_str()))
    }

    /// Whether `expression` is the statement's only call, and nothing more.
    pub fn is_only_call(&self, expression: &str) -> bool {
        let tokens = tokens(expression);
        let is_call = match (&self.0.sites[..], &tokens[..]) {
            ([site], [(name, _), (open, _), ..]) => *name == site.name && open == "(",
            _ => false,
        };
        is_call && items(&tokens).1.is_empty()
    }

    /// Begins to evaluate the statement for some rows.
    pub fn resolver(&self, options: AskOptions) -> Resolver {
        Resolver((!self.is_empty()).then(|| Box::new(State::new(self.0.clone(), options))))
    }
}

/// The answers for some rows, and the means to get those that are missing.
#[derive(Default)]
pub struct Resolver(pub(super) Option<Box<State>>);

impl Resolver {
    /// Repeats `pass` until all of its calls have had their answers, and returns its last result.
    /// A function's failure is an error of the query that calls it.
    ///
    /// `pass` must end its snapshot before it returns, and call [`begin_query`] before each query.
    pub fn resolve<T, E: From<FunctionError>>(
        &mut self,
        mut pass: impl FnMut() -> Result<T, E>,
    ) -> Result<T, E> {
        loop {
            let result = self.lend(&mut pass);
            let Some(state) = &mut self.0 else { return result };
            if state.end_pass(result.is_err())? {
                return result;
            }
        }
    }

    /// As [`Self::resolve`], for about `rows` rows that each have the statement's only call as a
    /// result. `complete` gets the first pass's result with the answers in the order of their
    /// calls. Further passes follow only if a call fails, or `complete` returns `None`.
    pub fn resolve_in_one_pass<T, E: From<FunctionError>>(
        &mut self,
        rows: usize,
        mut pass: impl FnMut() -> Result<T, E>,
        complete: impl FnOnce(T, &[&Datum]) -> Option<T>,
    ) -> Result<T, E> {
        if let Some(state) = &mut self.0 {
            state.answers.reserve_calls(rows);
            state.keep_rows();
        }
        let result = self.lend(&mut pass);
        let Some(state) = &mut self.0 else { return result };
        let (began, has_rows) = (Instant::now(), state.has_kept_rows());
        if state.end_pass(result.is_err())? {
            return result;
        }
        let first = result.ok().filter(|_| has_rows && began.elapsed() <= ONE_PASS_TIME_MAX);
        let completed = first.and_then(|first| complete(first, &state.answers.values()?));
        completed.map_or_else(|| self.resolve(pass), Ok)
    }

    /// Runs `work` with the answers that are known. Any other call is an error of its query, and
    /// nothing is waited for: this is safe under the write lock.
    pub fn recall<T>(&mut self, work: impl FnOnce() -> T) -> T {
        self.0.iter_mut().for_each(|state| state.only_recalls = true);
        self.lend(work)
    }

    /// Runs `work` with placeholders in place of answers, and calls no function.
    pub fn rehearse<T>(mut self, work: impl FnOnce() -> T) -> T {
        self.lend(work)
    }

    /// Adds the answers in a block of a [`super::Journal`], and returns their number.
    pub fn restore(&mut self, block: &[u8]) -> Result<u64, DbError> {
        self.0.as_mut().map_or(Ok(0), |state| state.restore(block))
    }

    /// What the calls that it has had made amount to.
    pub fn work(&self) -> Work {
        self.0.as_ref().map_or_default(|state| state.work())
    }

    fn lend<T>(&mut self, work: impl FnOnce() -> T) -> T {
        CURRENT.set(self.0.take());
        let done = work();
        self.0 = CURRENT.take();
        done
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

fn with_current<T>(work: impl FnOnce(&mut State) -> T) -> Option<T> {
    CURRENT.with_borrow_mut(|current| current.as_deref_mut().map(work))
}

/// Announces the next query of a pass. It is about other rows than the queries before it, so an
/// equal call in it is a new call.
pub fn begin_query(conn: &Connection, sql: &str) -> rusqlite::Result<()> {
    let Some(found) = with_current(|state| state.found.clone()) else { return Ok(()) };
    Calls(found.clone()).register(conn)?;
    let addresses = found.addresses(conn, sql)?;
    with_current(|state| state.begin_query(addresses));
    Ok(())
}

/// Says that the last query has failed and its rows will be evaluated again, with its answers.
pub fn discard_query() {
    with_current(State::discard_query);
}

/// Says that the next query is about all rows of this pass again, without those that have failed.
pub fn restart_without_failures() {
    with_current(State::restart_without_failures);
}

/// Announces a row of a query. Returns whether it will be thrown away, because this pass has used a placeholder.
pub fn discards_row() -> bool {
    with_current(State::discards_row) == Some(true)
}

impl Found {
    fn addresses(&self, conn: &Connection, sql: &str) -> rusqlite::Result<Addresses> {
        let mut known = self.addresses.lock();
        if let Some(addresses) = known.get(sql) {
            return Ok(addresses.clone());
        }
        let mut found = vec![None; self.sites.len()];
        for Instruction { address, p4: operand, .. } in bytecode(conn, sql)? {
            let name = operand.rsplit_once('(').unwrap_or_default().0;
            if let Some(site) = self.sites.iter().find(|site| site.name == name) {
                let first = found[site.number].map_or(address, |(first, _)| first);
                found[site.number] = Some((first, address));
            }
        }
        // A site that was not found may depend on every other.
        let addresses = found.into_iter().map(|found| found.unwrap_or((0, u32::MAX))).collect();
        Ok(known.entry(sql.to_owned()).or_insert(addresses).clone())
    }
}
