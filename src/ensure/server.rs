//! One index on one server: looks at it, takes the build lock, builds and removes, and writes verdicts
//! down. What only one kind of server has is in [`postgres`] and [`cockroach`].

use std::time::{Duration, Instant};

use serde::Deserialize;

use super::cockroach::lease::Lease;
use super::seen::Seen;
use super::session::{as_json, parsed};
use super::tree::{Index, Part, Step, Tree, Work};
use super::verdict::{Example, Verdict};
use super::{Fault, Link, Nature, Session, cockroach, postgres};
use crate::db::quote;
use crate::migration::IndexChange;
use crate::monitor::IndexProgress;

/// Time between two looks at the progress of a build; longer if no session can be had for it.
const LOOK_EVERY: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(5)];

/// Asked while a server works whether to go on: `false` ends the work, an error leaves it to the
/// server.
pub(super) type Watch<'a> = &'a mut dyn FnMut(Option<&IndexProgress>) -> Result<bool, Fault>;

/// One index on one server.
pub(super) struct Server<'a> {
    link: &'a Link,
    wanted: &'a IndexChange,
    is_cockroach: bool,
    session: Option<Session>,
    /// Whether our session has the build lock.
    pub has_lock: bool,
    /// The build lock where there are no advisory locks.
    lease: Option<Lease>,
    table: Option<Table>,
    /// What is wanted, in the server's words; learnt when the table can be read.
    definition: Option<Index>,
    /// The number of the table that is built on next: the same, or a partition of it.
    next: String,
}

/// The table of the index.
#[derive(Deserialize)]
pub(super) struct Table {
    pub oid: String,
    pub schema: String,
    pub name: String,
    pub owner: Option<String>,
    /// Such as `RANGE (at)`.
    pub partitioned_by: Option<String>,
    problem: Option<String>,
    forbidden: Option<String>,
    has_verdicts: bool,
}

/// Who keeps others from building.
#[derive(Deserialize)]
pub(super) struct AtIt {
    pub who: String,
    /// Whether it waits itself for a lock on the table.
    pub queued: bool,
    pub progress: Option<IndexProgress>,
}

impl Table {
    /// Its quoted name, with the schema.
    pub fn quoted(&self) -> String {
        format!("{}.{}", quote::ident(&self.schema), quote::ident(&self.name))
    }
}

impl<'a> Server<'a> {
    /// Connects to nothing yet.
    pub fn new(link: &'a Link, wanted: &'a IndexChange, is_cockroach: bool) -> Self {
        let (session, has_lock, lease, table, definition) = (None, false, None, None, None);
        let next = String::new();
        Self { link, wanted, is_cockroach, session, has_lock, lease, table, definition, next }
    }

    /// What a session sets for itself: a question is answered at once, or somebody holds a lock.
    fn settings(&self) -> &'static str {
        if self.is_cockroach { cockroach::LOOK } else { postgres::LOOK }
    }

    fn at(&self) -> Result<(&Session, &Table), Fault> {
        let place = self.session.as_ref().zip(self.table.as_ref());
        place.ok_or_else(|| Fault::lost("ask the server", "not connected"))
    }

    /// Looks at the index, who builds it, and what was said of it; connects by itself. `afresh`: what is
    /// wanted is learnt from the server again.
    pub fn look(&mut self, afresh: bool) -> Result<Seen, Fault> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.link.enter(self.settings())?,
        };
        let (session, index) = (&*self.session.insert(session), &self.wanted.name);
        let [whole, parts] = self.wanted.tables();
        let question = if self.is_cockroach { cockroach::TABLE } else { postgres::TABLE };
        let Some(table) = session.ask::<Table>(question, &[&whole, &parts, index])?.pop() else {
            let problem = Some(missing(session, &self.wanted.table)?);
            return Ok(Seen { no_table: true, problem, ..Seen::default() });
        };
        if let Some(problem) = table.problem {
            return Err(Fault::refused(problem));
        }
        if afresh || self.table.as_ref().is_none_or(|known| known.oid != table.oid) {
            (self.definition, self.next) = (None, table.oid.clone());
        }
        let found = if self.is_cockroach {
            let lease = self.lease.get_or_insert_with(|| Lease::ours(&table.schema, index));
            let (found, has_lock) = cockroach::at_it(session, lease, &table, index)?;
            self.has_lock = has_lock;
            found
        } else {
            session.ask(&postgres::at_it(), &[&table.oid, &self.next, index])?.pop()
        };
        let (in_way, progress) = found.map(|found| (found.who, found.progress)).unzip();
        let mut seen = Seen { in_way, progress: progress.flatten(), ..Seen::default() };
        if table.has_verdicts {
            seen.verdict = Verdict::read(session, &table.schema, index)?;
        }
        self.table = Some(table);
        if self.definition.is_none() {
            self.definition = match self.learn() {
                // Somebody keeps everybody out of the table, and is waited for.
                Err(fault) if fault.is_busy() && seen.in_way.is_some() => return Ok(seen),
                definition => Some(definition?),
            };
        }
        let tree = self.tree()?;
        (seen.index, self.next) = (tree.found()?, tree.next_table());
        let stuck = |job: &&IndexProgress| job.phase == "revert-failed" && seen.index.is_none();
        if let Some(job) = seen.progress.as_ref().filter(stuck) {
            return Err(Fault::refused(format!("{} failed and could not be taken back", job.by)));
        }
        Ok(seen)
    }

    /// Takes the build lock if nobody has it; never waits for it.
    pub fn lock(&mut self) -> Result<bool, Fault> {
        let (session, table) = self.at()?;
        if let Some(problem) = &table.forbidden {
            return Err(Fault::refused(format!("build the index: {problem} (42501)")));
        }
        self.has_lock = match &self.lease {
            Some(lease) => lease.take(session)?,
            None => postgres::lock(session, table)?,
        };
        Ok(self.has_lock)
    }

    /// Builds the index by one statement, after which it is to be looked again, or removes what is left;
    /// tells how far it is a few times a second.
    pub fn work(&mut self, work: Work, watch: Watch<'_>) -> Result<(), Fault> {
        while let Some(step) = self.tree()?.next(work) {
            self.run(&step, watch)?;
            if work == Work::Build {
                return Ok(());
            }
        }
        if work == Work::Build { self.tree()?.check_whole() } else { Ok(()) }
    }

    /// Runs a statement, while a second session watches how far it is and who is in the way. One that
    /// gets into a queue for the table's lock is cancelled: at once if it holds a snapshot meanwhile, for
    /// which other builds wait, and after a second if writers wait behind it.
    fn run(&mut self, step: &Step, watch: Watch<'_>) -> Result<(), Fault> {
        let (settings, index) = (self.settings(), &self.wanted.name);
        let (Some(session), Some(table)) = (&self.session, &self.table) else {
            return Err(Fault::lost(&step.sql, "not connected"));
        };
        let limits = if step.locks_out { ["1s", "10s"] } else { ["0", "0"] };
        let set = "SELECT set_config('lock_timeout', $1, false),
                     set_config('statement_timeout', $2, false)";
        session.run(set, &limits)?;
        let (mut looker, mut next, mut is_queued) = (None, Instant::now(), false);
        let done = session.work(&step.sql, &mut || {
            if Instant::now() < next {
                return watch(None);
            }
            let session = looker.take().map_or_else(|| self.link.enter(settings), Ok);
            let found = session.and_then(|session| {
                let found = if let Some(lease) = &mut self.lease {
                    cockroach::at_it(&session, lease, table, index)?.0
                } else {
                    session.ask(&postgres::at_it(), &[&table.oid, &step.table, index])?.pop()
                };
                Ok((found, session))
            });
            // The build does without, if no session can be had.
            let Ok((found, session)) = found else {
                next = Instant::now() + LOOK_EVERY[1];
                return watch(None);
            };
            is_queued = !step.locks_out && found.as_ref().is_some_and(|found| found.queued);
            let progress = found.and_then(|found| found.progress);
            let goes_on = watch(progress.as_ref())?;
            if let (false, true, Some(job)) = (goes_on, self.is_cockroach, progress) {
                // The statement that waits for a job ends with it, but not the job with the statement.
                session.run(&format!("CANCEL {}", job.by), &[])?;
            }
            (looker, next) = (Some(session), Instant::now() + LOOK_EVERY[0]);
            Ok(goes_on && !is_queued)
        });
        match done {
            Err(fault) if fault.nature == Nature::Building => Err(fault),
            Err(fault) if is_queued || step.locks_out && fault.is_busy() => {
                Err(Fault::new(Nature::Queued, "somebody else has a lock on the table"))
            }
            done => done.map(drop),
        }
    }

    /// The definition of what is wanted, in the server's words: that of the same index, made for a moment
    /// on an empty copy of the table. So neither white space nor spelling makes a difference. Nothing of
    /// it stays: the transaction is rolled back. Refused if the server does not take it.
    fn learn(&self) -> Result<Index, Fault> {
        let (session, table) = self.at()?;
        session.run("BEGIN", &[])?;
        let copy = if self.is_cockroach { cockroach::copy } else { postgres::copy };
        let learnt = copy(session, table).and_then(|copy| {
            session.run(&self.wanted.create(&copy), &[])?;
            let index = self.parts(&copy)?.pop().and_then(|mut part| part.indexes.pop());
            let index = index.ok_or_else(|| Fault::lost("read the copy's index", "it has gone"))?;
            if index.terms.is_some_and(|terms| terms != self.wanted.terms.parts().len()) {
                let problem = format!("an expression is more than one: {}", index.statement);
                return Err(Fault::refused(problem));
            }
            if self.is_cockroach { Ok(index) } else { postgres::of_table(session, table, index) }
        });
        session.run("ROLLBACK", &[])?;
        // What cannot go well another time is the definition's fault.
        learnt.map_err(|fault| match fault.nature {
            Nature::Lost | Nature::Passing => fault,
            _ => Fault { nature: Nature::Refused, ..fault },
        })
    }

    /// A table and its partitions, by its quoted name.
    fn parts(&self, table: &str) -> Result<Vec<Part>, Fault> {
        let question = if self.is_cockroach { cockroach::TREE } else { postgres::TREE };
        let mut parts: Vec<Part> = self.at()?.0.ask(question, &[table, &self.wanted.name])?;
        if self.is_cockroach {
            let indexes = parts.iter_mut().flat_map(|part| &mut part.indexes);
            indexes.for_each(|index| index.parts = cockroach::parts(&index.statement));
        }
        Ok(parts)
    }

    fn tree(&self) -> Result<Tree<'_>, Fault> {
        let table = self.at()?.1;
        let (parts, wanted) = (self.parts(&table.quoted())?, self.wanted);
        match &self.definition {
            Some(definition) if !parts.is_empty() => Ok(Tree { table, parts, wanted, definition }),
            _ => Err(Fault::lost("read the indexes", "the table has gone")),
        }
    }

    /// Writes a verdict down for the others, or removes the one that is there.
    pub fn record(&self, verdict: Option<&Verdict>) -> Result<(), Fault> {
        let (session, table) = self.at()?;
        session.run(self.settings(), &[])?;
        match verdict {
            Some(verdict) => verdict.write(session, table, &self.wanted.name),
            None => Verdict::remove(session, table, &self.wanted.name),
        }
    }

    /// Some keys that several rows have, found by reading the table once.
    pub fn duplicates(
        &self,
        most: u32,
        watch: &mut dyn FnMut() -> Result<bool, Fault>,
    ) -> Result<Vec<Example>, Fault> {
        let (session, table) = self.at()?;
        parsed(&session.work(&as_json(&self.wanted.duplicates(&table.quoted(), most)), watch)?)
    }

    /// Closes the connection, and gives the build lock back with it.
    pub fn rest(&mut self) {
        if let (Some(session), Some(lease)) = (&self.session, &self.lease) {
            // Without this, others wait until it has stood still for its period.
            let _ = lease.release(session);
        }
        (self.session, self.has_lock) = (None, false);
    }
}

/// Who waits need not wait until a lease has stood still for its period.
impl Drop for Server<'_> {
    fn drop(&mut self) {
        self.rest();
    }
}

/// What to say of a table that is not there yet. Refused if only the case of its name is wrong.
fn missing(session: &Session, table: &str) -> Result<String, Fault> {
    #[derive(Default, Deserialize)]
    struct Missing {
        problem: String,
        found: bool,
    }
    let missing = session.ask(postgres::MISSING, &[table])?.pop();
    let Missing { problem, found } = missing.unwrap_or_default();
    if found {
        return Err(Fault::refused(format!("{problem}; names count with their case")));
    }
    Ok(format!("{problem}; a table of another schema is written \"schema.table\""))
}
