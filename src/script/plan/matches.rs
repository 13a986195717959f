//! Counts the rows of a selective statement in the real table, if the sample has too few of them to scale, or
//! lacks rows on which their selection depends.
//!
//! No count is possible in a table that an earlier statement changes. There, and when the time runs
//! out, `plan` scales the sample.

use std::time::Duration;

use rusqlite::Connection;

use super::sample::{Sample, TimeLimit};
use super::step::misses_rows;
use crate::analyse::Batched;
use crate::analyse::query::Rows;
use crate::analyse::rehearse::Step;
use crate::db::{self, DbError, Table};
use crate::migration::script::{Ddl, ParsedSql};
use crate::statement::key::Key;

/// With so many matches, the sample suffices.
const SAMPLED_MIN: u64 = 200;
/// The matching rows that the sample has while the statement is tried, at least.
const TRIED_MIN: usize = 40;
/// How long all statements of a plan are counted.
const COUNT_TIME: Duration = Duration::from_secs(2);

/// The real database, with the statements that the sample is ahead of it.
pub(super) struct Live<'c> {
    pub conn: &'c Connection,
    earlier: Vec<Step>,
    limit: TimeLimit,
    /// The tables whose sample was computed from incomplete tables.
    doubtful: Vec<String>,
}

/// The rows that a statement selects.
#[derive(Default)]
pub(super) struct Matches {
    pub rows: u64,
    /// Some of them.
    pub keys: Vec<Key>,
}

impl<'c> Live<'c> {
    pub fn new(conn: &'c Connection) -> Self {
        Self { conn, earlier: Vec::new(), limit: TimeLimit(COUNT_TIME), doubtful: Vec::new() }
    }

    /// Records that `step` has run on the sample.
    pub fn pass(&mut self, step: &Step) {
        let only_adds = match step.ddl() {
            Some(Ddl::Create { kind, .. }) => kind != "view",
            ddl => matches!(ddl, Some(Ddl::AddColumn { .. })),
        };
        self.earlier.extend((!only_adds).then(|| step.clone()));
    }

    /// `None` if the sample suffices, or if the rows cannot be counted now and in time.
    pub fn count(&mut self, sample: &Sample, step: &Step) -> Option<Matches> {
        let batched = step.batched().filter(|_| step.hides.is_empty() && !step.reads_attached)?;
        let is_incomplete = misses_rows(sample, step);
        if sample.scale(&batched.driver()?.name) <= 1.0 && !is_incomplete
            || batched.query.takes_every_row()
            || step.calls_functions
            || !self.is_current(sample, batched)
        {
            return None;
        }
        let sampled = self.limit.run(&sample.conn, |conn| Matches::find(conn, batched))?;
        if sampled.rows >= SAMPLED_MIN && !is_incomplete {
            return None;
        }
        let rows = sample.real_rows(batched.driver()?).ok()?;
        let mut matches =
            self.limit.run_on_table((self.conn, rows), |conn| Matches::find(conn, batched))?;
        matches.keys.truncate(TRIED_MIN - sampled.keys.len());
        Some(matches)
    }

    /// Does `work` while the sample also has some of the `matches` of `batched`.
    pub fn with_matches<T>(
        &self,
        sample: &mut Sample,
        batched: &Batched,
        matches: Option<&Matches>,
        work: impl FnOnce(&mut Sample) -> T,
    ) -> Result<T, DbError> {
        match matches.zip(batched.driver()) {
            Some((matches, table)) => {
                sample.with_rows(self.conn, (&table.name, &matches.keys), work)
            }
            None => Ok(work(sample)),
        }
    }

    /// Whether `step` depends on rows that the sample lacks, also through an earlier statement.
    /// The same then holds for whatever reads its results.
    pub fn note_doubt(&mut self, sample: &Sample, step: &Step) -> bool {
        let is_doubtful = misses_rows(sample, step)
            || step.reads().keys().any(|table| self.doubtful.contains(table));
        self.doubtful.extend(step.written_tables().filter(|_| is_doubtful).map(str::to_owned));
        is_doubtful
    }

    /// Whether the real tables have what the statement will read.
    fn is_current(&self, sample: &Sample, batched: &Batched) -> bool {
        // `SQLite` would take the quoted name of a column that is not added yet for a text.
        // Without quotes, the count only fails.
        let selection = ParsedSql::new(batched.query.keys_only().sql(Rows::All, false));
        let tokens = selection.tokens();
        let is_named = |column: &&String| {
            let mut quoted = tokens.all().filter(|at| tokens.word(*at).starts_with('"'));
            quoted.any(|at| tokens.name(at) == *column)
        };
        batched.reads().iter().all(|(name, columns)| {
            let [Ok(now), Ok(then)] =
                [self.conn, &sample.conn].map(|conn| Table::read_to_index(conn, name))
            else {
                return false;
            };
            columns
                .iter()
                .filter(is_named)
                .all(|name| now.column(name).is_some() == then.column(name).is_some())
                && !self.earlier.iter().any(|step| step.changes(name))
        })
    }
}

impl Matches {
    fn find(conn: &Connection, batched: &Batched) -> Result<Self, DbError> {
        let (query, mut matches, mut last) = (&batched.query, Self::default(), None);
        let sql = query.keys_only().sql(Rows::All, false);
        db::each_row(conn, ("count rows", &sql), [], &mut |row| {
            let key = Key::in_row(row, 0..query.key_width());
            let is_new = last.as_ref() != Some(&key);
            matches.rows += u64::from(is_new || !query.keeps_last);
            matches.keys.extend((is_new && matches.keys.len() < TRIED_MIN).then(|| key.clone()));
            last = Some(key);
            Ok(true)
        })?;
        Ok(matches)
    }
}
