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
//! Passes do not end if each call depends on the one before, or if a row's arguments change faster
//! than the function answers. Then the remaining calls are made *directly*, within the snapshot.
//!
//! A call is known by its site, its arguments, and the number of equal calls before it. So two rows
//! with the same arguments get two answers, and no key is needed.

use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};

use super::answers::{Answers, Entry};
use super::ask::{AskOptions, ask};
use super::pending::Pending;
use super::protocol::{Answer, write_arguments};
use super::sites::{Site, rewrite};
use super::{FunctionError, Functions};
use crate::db::{Datum, DbError, Doing};

/// Passes beyond the expected ones, for rows that change meanwhile, before calls are made directly.
const SPARE_PASSES: usize = 4;
/// The longest message of a failed call, with its traceback.
const MESSAGE_BYTES_MAX: usize = 4000;
/// A key is the site's number, the number of equal calls before, and the arguments as JSON.
const SITE: Range<usize> = 0..4;
const ORDINAL: Range<usize> = 4..8;

/// A query whose calls of the user's functions were found and checked.
#[derive(Clone, Debug)]
pub(crate) struct Query(Arc<Rewritten>);

#[derive(Debug)]
struct Rewritten {
    functions: Functions,
    sql: String,
    sites: Vec<Site>,
    /// For each site, its first and last instruction: `SQLite` may copy an expression.
    addresses: OnceLock<Vec<(u32, u32)>>,
}

impl Query {
    /// Refuses a wrong number of arguments, and volatile arguments.
    pub fn new(functions: &Functions, sql: &str) -> Result<Self, FunctionError> {
        let (sql, sites) = rewrite(functions, sql)?;
        let functions = functions.clone();
        Ok(Self(Arc::new(Rewritten { functions, sql, sites, addresses: OnceLock::new() })))
    }

    /// The text to run, on a connection that an [`Evaluation`] is attached to.
    pub fn sql(&self) -> &str {
        &self.0.sql
    }

    /// Whether it calls one of the user's functions.
    pub fn has_calls(&self) -> bool {
        !self.0.sites.is_empty()
    }

    /// Begins an evaluation, which keeps its answers until it is dropped.
    pub fn evaluation(&self, options: AskOptions) -> Evaluation {
        let state = State {
            query: self.0.clone(),
            options,
            answers: Answers::default(),
            pending: Pending::default(),
            kept: vec![false],
            rounds: 0,
            missed: Vec::new(),
            listed: vec![0; self.0.sites.len()],
            allowance: vec![1; self.0.sites.len()],
            is_cut_short: false,
            placeholders: vec![Datum::Null; self.0.sites.len()],
            key: Vec::new(),
            fatal: None,
        };
        Evaluation { query: self.0.clone(), state: Arc::new(Mutex::new(state)) }
    }
}

impl Rewritten {
    fn find_addresses(&self, conn: &Connection) -> rusqlite::Result<Vec<(u32, u32)>> {
        let mut addresses = vec![None; self.sites.len()];
        let mut explain = conn.prepare(&format!("EXPLAIN {}", self.sql))?;
        let mut rows = explain.raw_query();
        while let Some(row) = rows.next()? {
            let (address, operand) = (row.get(0)?, row.get_ref(5)?.as_str().unwrap_or_default());
            let name = operand.strip_suffix("(-1)").unwrap_or_default();
            for (site, found) in self.sites.iter().zip(&mut addresses) {
                if site.name == name {
                    *found = Some((found.map_or(address, |(first, _)| first), address));
                }
            }
        }
        // A site that was not found may depend on every other.
        Ok(addresses.into_iter().map(|found| found.unwrap_or((0, u32::MAX))).collect())
    }
}

/// The calls and answers of a query for some rows. Repeat [`Self::attach`], the query and
/// [`Self::resolve`] until that returns true; a function's failure is then the query's error.
pub(crate) struct Evaluation {
    query: Arc<Rewritten>,
    state: Arc<Mutex<State>>,
}

impl Evaluation {
    /// Begins a pass on `conn`.
    pub fn attach(&self, conn: &Connection) -> Result<(), DbError> {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
        for (number, site) in self.query.sites.iter().enumerate() {
            let state = Arc::downgrade(&self.state);
            let call = move |context: &Context<'_>| {
                let state = state.upgrade().ok_or_else(|| "the evaluation has ended".to_owned());
                let result = state.and_then(|state| state.lock().call(number, context));
                result.map_err(|message| rusqlite::Error::UserFunctionError(message.into()))
            };
            conn.create_scalar_function(&*site.name, -1, flags, call)
                .doing("register a function")?;
        }
        if self.query.addresses.get().is_none() {
            let several = self.query.sites.len() > 1;
            let found = several.then(|| self.query.find_addresses(conn)).transpose();
            let _ = self.query.addresses.set(found.doing("compile a query")?.unwrap_or_default());
        }
        let mut state = self.state.lock();
        state.kept.push(false);
        state.listed.fill(0);
        Ok(())
    }

    /// Ends a pass; call it when the snapshot has ended. Returns true if the rows or the error of
    /// the pass are the query's result. Otherwise it has the listed calls made.
    pub fn resolve(&self, has_failed: bool) -> Result<bool, FunctionError> {
        let mut state = self.state.lock();
        if let Some(error) = state.fatal.take() {
            return Err(error);
        }
        if state.missed.is_empty() {
            state.rounds = 0;
            return Ok(true);
        }
        state.missed.clear();
        let was_cut_short = std::mem::take(&mut state.is_cut_short);
        state.rounds += usize::from(!was_cut_short);
        state.ask_pending(has_failed && !was_cut_short)?;
        Ok(false)
    }

    /// Uses up the answers of the last pass: the next query is for other rows, and an equal call
    /// in it is a new call.
    pub fn keep(&self) {
        if let Some(last) = self.state.lock().kept.last_mut() {
            *last = true;
        }
    }
}

struct State {
    query: Arc<Rewritten>,
    options: AskOptions,
    answers: Answers,
    pending: Pending,
    /// For each pass so far, whether its answers are used up. Pass 0 never ran.
    kept: Vec<bool>,
    /// The passes of the current query that ended with placeholders.
    rounds: usize,
    /// The sites that have returned a placeholder in this pass.
    missed: Vec<usize>,
    /// For each site, the calls that this pass has listed, and how many it may list under a LIMIT.
    listed: Vec<u64>,
    allowance: Vec<u64>,
    is_cut_short: bool,
    /// For each site NULL, or an earlier answer if NULL has made the query fail.
    placeholders: Vec<Datum>,
    key: Vec<u8>,
    fatal: Option<FunctionError>,
}

impl State {
    /// The value of a call at site `number`, or the message of the query's error.
    fn call(&mut self, number: usize, context: &Context<'_>) -> Result<Datum, String> {
        let site = &self.query.sites[number];
        if site.limited && self.listed[number] == self.allowance[number] {
            self.allowance[number] *= 2;
            self.is_cut_short = true;
            return Err("the pass has listed enough calls".to_owned());
        }
        let answer = if self.may_depend_on_placeholder(number) {
            None
        } else {
            self.answer(number, context).map_err(|error| self.fatal.insert(error).to_string())?
        };
        match answer {
            Some(Answer(Ok(value))) => Ok(value),
            Some(Answer(Err(message))) => {
                let function = self.query.functions.get(self.query.sites[number].function);
                Err(format!("function {} failed: {}", function.meter.name, shorten(&message)))
            }
            None => {
                if !self.missed.contains(&number) {
                    self.missed.push(number);
                }
                Ok(self.placeholders[number].clone())
            }
        }
    }

    fn may_depend_on_placeholder(&self, number: usize) -> bool {
        let addresses = self.query.addresses.get().map_or(&[][..], Vec::as_slice);
        self.missed
            .iter()
            .any(|&other| other != number && addresses[other].0 <= addresses[number].1)
    }

    /// Looks a call up. Without an answer it is listed, or made directly.
    fn answer(
        &mut self,
        number: usize,
        context: &Context<'_>,
    ) -> Result<Option<Answer>, FunctionError> {
        let Self { query, answers, key, kept, .. } = self;
        let site = &query.sites[number];
        key.clear();
        key.extend(u32::try_from(site.twin_of).unwrap_or(u32::MAX).to_ne_bytes());
        key.extend(0_u32.to_ne_bytes());
        let arguments = (0..context.len()).map(|at| context.get_raw(at));
        let numbers = query.functions.get(site.function).pool.source().numbers();
        write_arguments(arguments, numbers, key).map_err(io::Error::from)?;
        let pass = u32::try_from(kept.len() - 1).unwrap_or(u32::MAX);
        let look = |entry: &mut Entry| {
            (entry.answer.clone(), std::mem::replace(&mut entry.listed_in, pass) == pass)
        };
        let (ordinal, first) = answers.update(key, |entry| {
            let ordinal = if site.repeats { 0 } else { count(entry, number, pass, kept) };
            (ordinal, (ordinal == 0).then(|| look(entry)))
        })?;
        key[ORDINAL].copy_from_slice(&ordinal.to_ne_bytes());
        let (answer, is_listed) = first.map_or_else(|| answers.update(key, look), Ok)?;
        if answer.is_some() || is_listed {
            return Ok(answer);
        }
        self.pending.push(&self.key)?;
        let sites = &self.query.sites;
        if self.rounds < sites.len() + SPARE_PASSES && !sites.iter().any(|site| site.recursive) {
            self.listed[number] += 1;
            return Ok(None);
        }
        self.ask_pending(false)?;
        Ok(self.answers.update(&self.key, |entry| entry.answer.clone())?)
    }

    /// Has the listed calls made, up to the first failure unless errors are skipped.
    fn ask_pending(&mut self, replace_placeholders: bool) -> Result<(), FunctionError> {
        let site_of = |key: &[u8]| key[SITE].try_into().map_or(0, u32::from_ne_bytes) as usize;
        let mut parts = std::mem::take(&mut self.pending).into_parts()?;
        loop {
            let mut keys = parts.read()?;
            if keys.is_empty() {
                return Ok(());
            }
            keys.sort_by_key(|key| site_of(key));
            for keys in keys.chunk_by(|a, b| a[SITE] == b[SITE]) {
                let number = site_of(keys[0]);
                let function = self.query.functions.get(self.query.sites[number].function);
                let calls: Vec<&[u8]> = keys.iter().map(|key| &key[ORDINAL.end..]).collect();
                let mut store = |at: usize, answer: Answer| {
                    if replace_placeholders && let Ok(value) = &answer.0 {
                        self.placeholders[number].clone_from(value);
                    }
                    Ok(self.answers.store(keys[at], answer)?)
                };
                if !ask((&function.pool, &function.meter), &calls, &self.options, &mut store)? {
                    return Ok(());
                }
            }
        }
    }
}

/// Counts a call at site `number`, and returns how many equal calls came before it. A site that
/// has not had the latest answer shares it with its twin.
fn count(entry: &mut Entry, number: usize, pass: u32, kept: &[bool]) -> u32 {
    if entry.counted_in != pass {
        if kept[entry.counted_in as usize] {
            entry.used += entry.made;
        }
        (entry.counted_in, entry.made, entry.sites) = (pass, 0, u32::MAX);
    }
    let site = 1 << (number % 32);
    if entry.sites & site != 0 {
        (entry.made, entry.sites) = (entry.made + 1, 0);
    }
    entry.sites |= site;
    entry.used + entry.made - 1
}

/// Keeps the start and the end of a long message: a traceback has the cause at either.
fn shorten(message: &str) -> String {
    if message.len() <= MESSAGE_BYTES_MAX {
        return message.to_owned();
    }
    let start = message.floor_char_boundary(MESSAGE_BYTES_MAX / 2);
    let end = message.ceil_char_boundary(message.len() - MESSAGE_BYTES_MAX / 2);
    format!("{} [...] {}", &message[..start], &message[end..])
}
