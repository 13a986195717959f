//! Runs the file in each part, and adds up the digests of what it leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::Division;
use super::template::Part;
use crate::db::{self, ShiftedClock};
use crate::job::error::RunError;
use crate::job::unordered::share;
use crate::script::analyse::settings;
use crate::script::proof::copies::Digests;
use crate::script::proof::plain::{execute, noting_ids};
use crate::script::proof::subject::{PlainRows, References, Source, Subject};
use crate::script::proof::usage::Usage;
use crate::script::proof::{Candidate, File, Halt, Watch, kept};

/// What the threads share.
pub(in crate::script::proof) struct PartRunner<'r> {
    pub division: &'r Division<'r>,
    pub file: &'r File<'r>,
    pub usage: &'r Usage,
    pub candidate: &'r Candidate,
    pub subjects: &'r [Subject],
    pub watch: &'r Arc<Watch>,
}

/// For each encoded name of a table, its highest counter of `AUTOINCREMENT` and that encoded row.
type Counters = BTreeMap<Vec<u8>, (i64, Vec<u8>)>;

impl PartRunner<'_> {
    /// The digests of the subjects after the file, and of the kept columns before it. All parts
    /// together count as `rows` of progress.
    pub fn run_all(&self, threads: usize, rows: u64) -> Result<Digests, Halt> {
        let (all, counters) = (Mutex::new(Digests::empty(self.subjects)), Mutex::default());
        let parts: Vec<(usize, &Part)> = self.division.parts.iter().enumerate().collect();
        share::<_, _, Halt>(vec![(); threads], &parts, &|(), (number, part)| {
            let mut conn = self.division.template.open(part)?;
            self.watch.follow(&mut conn)?;
            let counts = |source: &str| *number == 0 || self.is_split_source(source);
            let kept = kept::of_sources(&conn, "main", self.candidate, &counts)?;
            self.run_file(&conn)?;

            let mut own = Digests { kept, ..Digests::empty(self.subjects) };
            for (subject, digest) in self.subjects.iter().zip(&mut own.subjects) {
                match subject.table {
                    None => raise_counters(&conn, subject, &mut counters.lock())?,
                    // A table that is not split is the same in every part.
                    Some(id) if *number > 0 && !self.division.split.contains(&id) => {}
                    Some(_) => *digest = PlainRows(&conn).digest(subject, &References::new())?,
                }
            }
            all.lock().merge(own);
            self.watch.pass(rows / parts.len() as u64);
            Ok(())
        })?;

        let mut all = all.into_inner();
        if let Some(at) = self.subjects.iter().position(|subject| subject.table.is_none()) {
            for (_, row) in counters.into_inner().values() {
                all.subjects[at].add(row);
            }
        }
        Ok(all)
    }

    fn is_split_source(&self, name: &str) -> bool {
        let split = self.division.split.iter();
        split.flat_map(|id| &self.usage.table(*id).before).any(|own| own.eq_ignore_ascii_case(name))
    }

    fn run_file(&self, conn: &Connection) -> Result<(), Halt> {
        let (clock, mut assigned) = (ShiftedClock::by(Duration::ZERO), BTreeSet::new());
        let _ = db::absent::has_compared();
        let steps = self.file.steps.iter().zip(&self.usage.steps).zip(&self.division.steps);
        for ((step, used), part) in steps {
            let mut statements = part.statements.schema.iter().chain(&part.statements.rows);
            noting_ids(conn, used, &part.watched, &mut assigned, || {
                let run = || statements.try_for_each(|sql| execute(conn, sql));
                Ok(settings::with(conn, &step.statement, run)?)
            })?;
            part.end(conn)?;

            let why = match () {
                () if !assigned.is_empty() => "leaves ids to SQLite",
                () if self.usage.draws && clock.may_have_been_read() => "reads the clock",
                () if db::absent::has_compared() => "needs a collation of the application",
                () => continue,
            };
            return Err(Halt::NotInParts(format!("line {} {why}", step.statement.line)));
        }
        Ok(())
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
