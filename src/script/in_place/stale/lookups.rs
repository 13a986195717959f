//! Finds the rows that the application has written after a statement had looked them up, or between two statements.
//!
//! A write that no statement has missed counts as made before the file, and one that no statement has seen as made
//! after it. Any other is listed. Marks do not say when a row was written, so a write that a statement may have missed
//! counts as missed.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::{Connection, params_from_iter};

use super::sources::Judge;
use super::{Finding, list_marked};
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::explain::{PlanLine, query_plan};
use crate::db::foreign_keys::ForeignKey;
use crate::db::{self, DbError, Doing};
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::conflicts::write_log::label;
use crate::statement::key::Key;
use crate::text::name::SqlName;

pub(super) const LOOKED_UP: &str =
    "stale: the application wrote it, and the statement may have looked it up before";
const BETWEEN: &str =
    "stale: the application wrote it, perhaps between this statement and a later one that reads it";

/// The writes to one table on which statements depend.
#[derive(Clone, Default)]
struct Dependence {
    /// The labels of columns.
    cells: BTreeSet<String>,
    inserts: bool,
    deletes: bool,
}

/// By the names of the tables.
#[derive(Default)]
struct Dependences(BTreeMap<String, Dependence>);

fn labels<'n>(columns: impl IntoIterator<Item = &'n String>) -> BTreeSet<String> {
    columns.into_iter().map(|name| label(name)).collect()
}

impl Dependence {
    fn add(&mut self, other: Self) {
        self.cells.extend(other.cells);
        self.inserts |= other.inserts;
        self.deletes |= other.deletes;
    }

    fn includes(&self, mark: &RowState) -> bool {
        match () {
            // A row that has moved has another mark under its new key.
            () if mark.is_gone => self.deletes && !mark.has_moved,
            () if mark.is_inserted => self.inserts,
            () => !mark.changed.is_disjoint(&self.cells),
        }
    }
}

impl Dependences {
    fn add_statement(&mut self, batched: &Batched) {
        for (table, columns) in batched.reads() {
            // A statement leaves the inserted rows of its driver alone, and only a copy outlasts a deleted one.
            let inserts = batched.other_reads.contains_key(&table);
            let deletes = inserts || batched.verb == Verb::Insert;
            let dependence = Dependence { cells: labels(&columns), inserts, deletes };
            self.0.entry(table).or_default().add(dependence);
        }
        if let Some(target) = batched.target.as_ref().filter(|_| batched.resolves_conflicts()) {
            self.0.entry(target.name.to_string()).or_default().deletes = true;
        }
    }

    fn add(&mut self, other: Self) {
        for (table, dependence) in other.0 {
            self.0.entry(table).or_default().add(dependence);
        }
    }
}

/// Lists such rows for the finished `steps`.
pub(super) fn list(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    let mut marked = Vec::new();
    for marks in &runner.marks {
        marked.extend(marks.any(runner.job.conn(), "1")?.then(|| marks.clone()));
    }
    let references = ForeignKey::all(runner.job.conn())?;
    // The statements of a purge act at one moment, so none of them is later than another.
    let (mut later, mut sharing, mut purge) =
        (Dependences::default(), Dependences::default(), None);
    for (step, batched) in steps.iter().rev().filter_map(|step| Some((step, step.batched()?))) {
        let is_joined = runner.ledger.undo.joined.contains(&step.position);
        if !is_joined {
            later.add(std::mem::take(&mut sharing));
            purge = Some(batched);
        }
        for marks in &marked {
            let is_followed = runner.ledger.settings.follows && marks.write_log.is_written;
            let children = RowStates::of_driver(&marked, batched);
            let case = Case { step, batched, marks, children, references: &references };
            if let Some(looked_up) = case.find_values(purge.filter(|_| is_joined))
                && !is_followed
            {
                let own = step.position..step.position + 1;
                list_marked(runner, (step, own), marks, &mut |conn, key, mark| {
                    Ok(case
                        .may_be_outdated(conn, &looked_up, (key, mark))?
                        .then_some((LOOKED_UP, false)))
                })?;
            }
            if let Some(later) = later.0.get(marks.table.name.as_str()).filter(|_| !is_followed) {
                case.list_between(runner, later)?;
            }
        }
        sharing.add_statement(batched);
    }
    Ok(())
}

/// One statement, and one table that the application has written.
struct Case<'c> {
    step: &'c Step,
    batched: &'c Batched,
    marks: &'c RowStates,
    /// The marks of the statement's driver, if the application has written that.
    children: Option<&'c RowStates>,
    references: &'c [ForeignKey],
}

impl Case<'_> {
    fn is_driver(&self) -> bool {
        self.batched.driver().is_some_and(|driver| driver.name == self.marks.table.name)
    }

    /// What it reads in other rows of the table.
    fn find_lookups(&self) -> Option<Dependence> {
        let columns = self.batched.other_reads.get(self.marks.table.name.as_str())?;
        Some(Dependence { cells: labels(columns), inserts: true, deletes: true })
    }

    /// Those of them that may give it values. If it belongs to a purge, each batch has checked what that `delete` reads.
    fn find_values(&self, delete: Option<&Batched>) -> Option<Dependence> {
        // A statement without a driver has all these tables as its sources.
        let has_values = self.batched.verb != Verb::Delete && self.batched.driver().is_some();
        let lookups = self.find_lookups().filter(|_| has_values)?;
        Some(
            match delete.and_then(|delete| delete.reads().remove(self.marks.table.name.as_str())) {
                Some(checked) => Dependence {
                    cells: &lookups.cells - &labels(&checked),
                    ..Dependence::default()
                },
                None => lookups,
            },
        )
    }

    /// Whether a write may have come after the statement had looked up the row.
    fn may_be_outdated(
        &self,
        conn: &Connection,
        looked_up: &Dependence,
        (key, mark): (&Key, &RowState),
    ) -> Result<bool, DbError> {
        // The lookups in another table count as read from the statement's beginning.
        let is_late = self.is_driver()
            || mark.is_inserted
            || mark.is_gone && mark.is_behind
            || !mark.unread.is_disjoint(&looked_up.cells);
        Ok(is_late && looked_up.includes(mark) && !self.is_new_parent(conn, key, mark)?)
    }

    /// Whether the row is new and is looked up by a foreign key, by which only rows that the application has written
    /// since refer to it.
    fn is_new_parent(
        &self,
        conn: &Connection,
        key: &Key,
        mark: &RowState,
    ) -> Result<bool, DbError> {
        let RowStates { table, write_log, .. } = self.marks;
        let Batched { own_reads, other_reads, .. } = self.batched;
        let is_read = |reference: &&ForeignKey| {
            let [(column, id)] = &reference.columns[..] else { return false };
            let has = |read: &BTreeSet<String>, name: &SqlName| read.iter().any(|one| one == name);
            self.batched.driver().is_some_and(|it| it.name == reference.child)
                && reference.parent == table.name
                && id == table.key[0].name
                && has(own_reads, column)
                && other_reads.get(table.name.as_str()).is_some_and(|read| has(read, id))
        };
        let is_appended =
            matches!((key, write_log.last_id), (Key::Integer(id), Some(last)) if *id > last);
        let mut references = self.references.iter().filter(is_read).peekable();
        if !mark.is_inserted || references.peek().is_none() || mark.is_gone && !is_appended {
            return Ok(false);
        }
        references.try_fold(true, |is_new, reference| {
            Ok(is_new && (is_appended || self.has_only_new_children(conn, reference, key)?))
        })
    }

    /// Other keys than ids do not show whether a row has replaced one. False if no index finds its children.
    fn has_only_new_children(
        &self,
        conn: &Connection,
        reference: &ForeignKey,
        key: &Key,
    ) -> Result<bool, DbError> {
        let (what, parent) = ("look for rows that refer to a new one", &self.marks.table);
        let Some(child) = self.batched.driver() else { return Ok(false) };
        let sql = format!(
            "SELECT {} FROM main.{} AS p CROSS JOIN main.{} AS c WHERE {} AND {}",
            child.scan.qualified("c").columns(),
            parent.sql(),
            child.sql(),
            parent.scan.qualified("p").is_at(),
            reference.refers("c", "p")
        );
        let at = || params_from_iter(key.position().0);
        let is_slow = |line: &PlanLine| line.is_scan() || line.text.contains("AUTOMATIC");
        let mut is_new = match query_plan(conn, &sql, at()).doing(what) {
            // A later statement may have renamed a table or a column.
            Err(error) if error.is_statement_error() => false,
            plan => !plan?.iter().any(is_slow),
        };
        if is_new {
            db::each_row(conn, (what, &sql), at(), &mut |row| {
                let key = Key::in_row(row, 0..child.scan.terms.len());
                let mark = self.children.and_then(|marks| marks.get(conn, &key).ok().flatten());
                is_new = mark.is_some_and(|mark| mark.is_inserted);
                Ok(is_new)
            })?;
        }
        Ok(is_new)
    }

    /// Lists the rows whose write the statement may have missed, and on which `later` statements depend.
    fn list_between(&self, runner: &mut Runner<'_, '_>, later: &Dependence) -> Result<()> {
        let Self { step, batched, marks, .. } = *self;
        let is_target = batched.clauses.table == marks.table.name;
        let lookups = self.find_lookups().filter(|_| self.find_values(None).is_none());
        if lookups.is_none() && !is_target {
            return Ok(());
        }
        let mut judge = Judge::new(runner, batched, marks)?;
        let all = 0..runner.ledger.done.len();
        list_marked(runner, (step, all), marks, &mut |conn, key, mark| {
            if !later.includes(mark) {
                return Ok(None);
            }
            if is_target
                && let Some(found) = self.judge_target(conn, &mut judge, later, (key, mark))?
            {
                return Ok(Some(found));
            }
            let is_missed = lookups.as_ref().is_some_and(|lookups| lookups.includes(mark));
            Ok((is_missed && !self.is_new_parent(conn, key, mark)?).then_some((BETWEEN, false)))
        })
    }

    /// Judges a row of the table that the statement writes. [`super::sources`] has those that it has derived from old cells.
    fn judge_target(
        &self,
        conn: &Connection,
        judge: &mut Judge<'_>,
        later: &Dependence,
        (key, mark): (&Key, &RowState),
    ) -> Result<Option<Finding>, DbError> {
        let Batched { verb, query, own_reads, .. } = self.batched;
        let is_missed = match verb {
            Verb::Insert => !mark.is_inserted,
            Verb::Update => !mark.changed.is_disjoint(&(&labels(&query.sets) & &later.cells)),
            Verb::Delete => {
                let is_read = mark.is_inserted || !mark.changed.is_disjoint(&labels(own_reads));
                let matches = is_read && judge.timed(|judge| judge.may_match(conn, key))?;
                return Ok(matches.then_some((BETWEEN, true)));
            }
        };
        Ok(is_missed.then_some((BETWEEN, false)))
    }
}
