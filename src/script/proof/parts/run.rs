//! Runs the file in each part, and adds up the digests of what it leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::template::Part;
use super::{Division, Steps, stamps};
use crate::analyse::lookups::LookupIndexes;
use crate::analyse::settings;
use crate::db::{self, Datum, DbError, ShiftedClock};
use crate::job::error::RunError;
use crate::job::pool::share;
use crate::job::readers::Readers;
use crate::proof::chance::CLOCK_STEP;
use crate::proof::copies::Digests;
use crate::proof::digest::{OrderSum, Summing};
use crate::proof::plain::{Parts, execute, noting_ids};
use crate::proof::subject::{PlainRows, References, Source, Subject, name_value};
use crate::proof::usage::Usage;
use crate::proof::{Candidate, File, Halt, Watch, kept};

/// What the threads share.
pub(in crate::proof) struct PartRunner<'r> {
    pub division: &'r Division<'r>,
    pub file: &'r File<'r>,
    pub usage: &'r Usage,
    pub candidate: &'r Candidate,
    pub subjects: &'r [Subject],
    pub watch: &'r Arc<Watch>,
    pub readers: &'r Readers,
    /// The columns that have had [`stamps`], as `table.column`.
    pub stamped: Mutex<BTreeSet<String>>,
}

/// What the steps have done in one database.
#[derive(Default)]
pub(super) struct StepsRun {
    /// For each step, the rows that it has written.
    pub written: Vec<u64>,
    /// Whether a statement with triggers has read the clock.
    has_stamps: bool,
}

/// For each encoded name of a table, its highest counter of `AUTOINCREMENT` and that encoded row.
type Counters = BTreeMap<Vec<u8>, (i64, Vec<u8>)>;

/// The sums of all parts so far.
pub(super) struct Totals {
    digests: Mutex<Digests>,
    counters: Mutex<Counters>,
    /// By the place of a numbered subject, and the number of the part.
    orders: Mutex<BTreeMap<usize, BTreeMap<usize, OrderSum>>>,
}

impl Totals {
    pub fn new(subjects: &[Subject]) -> Self {
        let (counters, orders) = Default::default();
        Self { digests: Mutex::new(Digests::empty(subjects)), counters, orders }
    }

    /// Whether a part has left the table with this encoded `name` at least that `counter`.
    pub fn has_reached(&self, name: &[u8], counter: i64) -> bool {
        self.counters.lock().get(name).is_some_and(|(highest, _)| *highest >= counter)
    }

    pub fn into_digests(self, subjects: &[Subject]) -> Digests {
        let (mut all, mut counters) = (self.digests.into_inner(), self.counters.into_inner());
        for (at, parts) in self.orders.into_inner() {
            let mut order = OrderSum::default();
            for part in parts.values() {
                order.append(part);
            }
            all.order = all.order.wrapping_add(order.weighted);
            // Each part has counted only its own rows.
            let name = name_value(&subjects[at].name);
            if let Some((_, row)) = counters.get_mut(&name) {
                *row = [name, db::encoded(&[Datum::Integer(order.rows.cast_signed())])].concat();
            }
        }
        if let Some(at) = subjects.iter().position(|subject| subject.table.is_none()) {
            for (_, row) in counters.values() {
                all.subjects[at].add(row);
            }
        }
        all
    }
}

impl PartRunner<'_> {
    /// The digests of the subjects after the file, and of the kept columns before it. All parts
    /// together count as `rows` of progress.
    pub fn run_all(&self, threads: usize, rows: u64) -> Result<Digests, Halt> {
        let totals = Totals::new(self.subjects);
        let parts: Vec<(usize, Part)> =
            self.division.template.divide()?.into_iter().enumerate().collect();
        let is_split =
            |at: usize| self.subjects[at].table.is_some_and(|id| self.division.split.contains(&id));
        share::<_, _, Halt>(vec![(); threads], &parts, &|(), (number, part)| {
            let open = || self.division.template.open(part);
            // A table that is not split is the same in every part.
            for (at, order) in self.run_part(&open, &|at| *number == 0 || is_split(at), &totals)? {
                totals.orders.lock().entry(at).or_default().insert(*number, order);
            }
            self.watch.pass(rows / parts.len() as u64);
            Ok(())
        })?;
        Ok(totals.into_digests(self.subjects))
    }

    /// Runs the file in the part that `open` returns. Adds its counters to `totals`, and the subjects that `counts`
    /// selects by their place. Returns the order of those that are numbered.
    pub(super) fn run_part(
        &self,
        open: &dyn Fn() -> Result<Connection, DbError>,
        counts: &dyn Fn(usize) -> bool,
        totals: &Totals,
    ) -> Result<Vec<(usize, OrderSum)>, Halt> {
        let conn = &mut open()?;
        self.watch.follow(conn)?;
        let is_counted = |table: &str| {
            let at = self.subjects.iter().position(|one| one.name.eq_ignore_ascii_case(table));
            at.is_some_and(counts)
        };
        let mut kept = self.division.lead_in.kept.get().cloned().unwrap_or_default();
        kept.retain(|table, _| is_counted(table));
        let is_missing = |table: &str| is_counted(table) && !kept.contains_key(table);
        kept.extend(kept::of_sources(conn, "main", self.candidate, &is_missing)?);
        let run = |conn: &Connection, shift: Duration| {
            self.division.run_steps(conn, (self.file, self.usage), Steps::OfPart, shift)
        };
        let mut later = run(conn, Duration::ZERO)?.has_stamps.then(open).transpose()?;
        if let Some(later) = &mut later {
            self.watch.follow(later)?;
            run(later, CLOCK_STEP)?;
        }

        let mut own = Digests { kept, ..Digests::empty(self.subjects) };
        let mut orders = Vec::new();
        for (at, subject) in self.subjects.iter().enumerate() {
            if subject.table.is_none() {
                raise_counters(conn, subject, &mut totals.counters.lock())?;
            } else if let Some(id) = subject.numbered.filter(|_| counts(at)) {
                let (none, mut order) = (References::new(), OrderSum::default());
                let mut summing = Summing::new(&subject.compared(&none));
                PlainRows(conn).read(subject, &none, &mut |row| {
                    summing.add(row);
                    order.add(row, id);
                    Ok(())
                })?;
                own.subjects[at] = summing.digest;
                orders.push((at, order));
            } else if let Some(later) = later.as_ref().filter(|_| counts(at)) {
                let (digest, places) = stamps::digest(subject, [conn, later], self.readers)?;
                let name = |at: usize| format!("{}.{}", subject.name, subject.layout.columns[at]);
                self.stamped.lock().extend(places.into_iter().map(name));
                own.subjects[at] = digest;
            } else if counts(at) {
                own.subjects[at] = PlainRows(conn).digest(subject, &References::new())?;
            }
        }
        totals.digests.lock().merge(own);
        Ok(orders)
    }
}

impl Division<'_> {
    /// Runs the `chosen` steps of the file, with a clock that is ahead by `shift`.
    pub(super) fn run_steps(
        &self,
        conn: &Connection,
        (file, usage): (&File<'_>, &Usage),
        chosen: Steps,
        shift: Duration,
    ) -> Result<StepsRun, Halt> {
        let (mut assigned, mut done) = (BTreeSet::new(), StepsRun::default());
        let _ = db::absent::has_compared();
        for ((step, used), part) in file.steps.iter().zip(&usage.steps).zip(&self.steps) {
            let (clock, mut written) = (ShiftedClock::by(shift), 0);
            // A clock that seems to be read already cannot be set either.
            let may_stamp = part.among == chosen
                && !used.outline.triggers.is_empty()
                && !clock.may_have_been_read();
            let Parts { schema, rows } = &part.statements;
            let run = || {
                schema.iter().try_for_each(|sql| execute(conn, sql))?;
                let Some(sql) = rows else { return Ok(()) };
                // The rehearsal has refused a part whose statement would need such indexes.
                let indexes = (chosen == Steps::LeadIn).then(|| LookupIndexes::create(conn, sql));
                let indexes = indexes.transpose()?;
                execute(conn, sql)?;
                indexes.map_or(Ok(()), |indexes| indexes.remove(conn))
            };
            if part.among == chosen {
                noting_ids(conn, used, &part.watched, &mut assigned, || {
                    settings::with(conn, &step.statement, run)?;
                    written = if rows.is_some() { conn.changes() } else { 0 };
                    Ok(())
                })?;
                part.end(conn)?;
            } else if chosen == Steps::LeadIn {
                for query in &part.subqueries {
                    settings::with(conn, &step.statement, || query.compute(conn))?;
                }
            }
            done.written.push(written);

            let reads_clock = usage.draws && clock.may_have_been_read();
            done.has_stamps |= reads_clock;
            let why = match () {
                () if !assigned.is_empty() => "leaves ids to SQLite",
                () if reads_clock && !may_stamp => "reads the clock",
                () if db::absent::has_compared() => "needs a collation of the application",
                () => continue,
            };
            return Err(Halt::NotInParts(format!("line {} {why}", step.statement.line)));
        }
        Ok(done)
    }
}

fn raise_counters(
    conn: &Connection,
    subject: &Subject,
    counters: &mut Counters,
) -> Result<(), RunError> {
    let mut seen = BTreeSet::new();
    PlainRows(conn).read(subject, &References::new(), &mut |row| {
        // Someone may have edited the table, so that a counter is no integer or exists twice.
        let counter = row.value(1).as_i64().ok().filter(|_| seen.insert(row.get(0).to_vec()));
        let own = (counter.ok_or(rusqlite::Error::InvalidQuery)?, row.bytes().to_vec());
        if counters.get(row.get(0)).is_none_or(|highest| own > *highest) {
            counters.insert(row.get(0).to_vec(), own);
        }
        Ok(())
    })
}
