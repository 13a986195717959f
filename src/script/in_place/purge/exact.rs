//! Decides whether batches give each row of a file, with all that belongs to it, the effect of the plain file at one moment.
//!
//! They do if the file consists of purges that do not depend on each other, and if the rows that must share a
//! transaction fit into a short one. Any other file needs a cut-over.
//!
//! A file that repeats must not copy its tables every night. It also stays in batches where a write of the application
//! can only make a row wait for the next run.

use rusqlite::Connection;

use super::bounds::selects_same_rows;
use super::plan::{Purge, Sweep};
use super::reordering::Reordering;
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Reads, Verb};
use crate::db::quote::ident;
use crate::job::options::SqlOptions;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::text::select::{Membership, parse_exists};

/// A statement that keeps its file from running as purges, and a predicate that says why.
pub(crate) type Obstacle<'s> = (&'s Step, String);

/// The statements of a file that only purges rows.
pub(crate) struct Purges<'s> {
    all: Vec<Purge<'s>>,
    file: &'s [Step],
    repeats: bool,
}

impl<'s> Purges<'s> {
    /// Reads only the schema.
    pub fn of(conn: &Connection, steps: &'s [Step], repeats: bool) -> Result<Self, Obstacle<'s>> {
        let (mut purges, mut others, mut at) =
            (Self { all: Vec::new(), file: steps, repeats }, Vec::new(), 0);
        while let Some(step) = steps.get(at) {
            let Some(purge) = Purge::find(conn, &steps[at..]) else {
                if !only_creates(step) && (step.batched().is_some() || !repeats) {
                    return Err((step, "cannot share the batches of a DELETE".to_owned()));
                }
                others.extend((!only_creates(step)).then_some(step));
                at += 1;
                continue;
            };
            at += purge.steps.len();
            if let Some(why) = purges.why_inexact(&purge, steps) {
                return Err(purge.obstacle(why));
            }
            purges.all.push(purge);
        }
        match others.into_iter().find(|step| !purges.is_unrelated_insert(step)) {
            Some(step) => Err((step, "cannot share the batches of a DELETE".to_owned())),
            None => Ok(purges),
        }
    }

    /// The first purge in which too many rows must share a transaction. This may read whole tables.
    pub fn first_too_large(&self, conn: &Connection, options: &SqlOptions) -> Option<Obstacle<'s>> {
        let allows_long_lock = self.repeats && options.max_lock.is_none();
        self.all.iter().find_map(|purge| {
            let why = purge.sweeps.iter().find_map(|sweep| match () {
                () if purge.has_large_group(conn, sweep, allows_long_lock)
                    || !self.repeats && purge.has_many_siblings(conn, sweep, false) =>
                {
                    Some("in groups too large for one batch")
                }
                () if !purge.may_delete_children_first()
                    && purge.has_many_children(conn, (sweep, self.file), allows_long_lock) =>
                {
                    Some("with too many children for one batch")
                }
                () => None,
            })?;
            Some(purge.obstacle(why))
        })
    }

    /// The first purge that compares rows which agree in several columns. An ordinary write can move a row from one such
    /// group to another, and their batches have different moments.
    pub fn first_comparing_twins(&self) -> Option<Obstacle<'s>> {
        let has_twins = |sweep: &Sweep| {
            sweep.reads.contains_key(sweep.selection.table.name.as_str())
                && sweep.groups.as_ref().is_some_and(|groups| groups.terms.len() > 1)
        };
        let purge = self.all.iter().find(|purge| purge.sweeps.iter().any(has_twins))?;
        Some(purge.obstacle("by comparing them with their twins"))
    }

    /// For the file `steps`, which is no purge because of `delete`: another order of its statements that makes it one.
    pub fn advise_order(
        conn: &Connection,
        (steps, delete): (&[Step], &Step),
        repeats: bool,
    ) -> Option<String> {
        let other = Reordering::of(steps, delete, &selects_same_rows)?;
        let is_purge = Purges::of(conn, &other.steps, repeats).is_ok();
        is_purge.then(|| format!("to avoid the copy, {other}"))
    }

    /// Words that follow "deletes rows", for a `purge` that comes after these in the file `steps`.
    fn why_inexact(&self, purge: &Purge<'_>, steps: &[Step]) -> Option<&'static str> {
        let is_alone = || steps.iter().filter_map(Step::batched).count() == 1;
        let has_calls = purge.steps.iter().any(|step| step.calls_functions);
        let any_sweep = |test: fn(&Sweep) -> bool| purge.sweeps.iter().any(test);
        Some(match () {
            () if self.all.iter().any(|earlier| self.depend(earlier, purge)) => {
                "that an earlier statement selects in another way, or changes"
            }
            () if any_sweep(|sweep| sweep.is_entangled && !sweep.is_cap) => {
                "by a condition that its own deletes change"
            }
            () if self.repeats => return None,
            () if has_calls && !(is_alone() && purge.is_plain()) => {
                "by your functions, which no batch can ask again"
            }
            () if any_sweep(Sweep::has_whole_totals) => {
                "after a roll-up to which no batch can add later"
            }
            () if any_sweep(|sweep| {
                sweep.siblings.is_some() && sweep.with_siblings().is_none()
            }) =>
            {
                "in an order that separates those of one parent"
            }
            () => return None,
        })
    }

    /// Whether a write between two purges could give a result that the plain file never has.
    fn depend(&self, earlier: &Purge<'_>, later: &Purge<'_>) -> bool {
        let (first, second) = (earlier.statements[earlier.last()], later.statements[later.last()]);
        let mut looked_up = earlier.all_reads(|one| match one.verb {
            Verb::Delete => one.other_reads.clone(),
            Verb::Insert | Verb::Update => one.reads(),
        });
        if self.repeats && earlier.steps.len() == 1 {
            looked_up.retain(|table, _| table != first.clauses.table);
        }
        let is_affected = if self.repeats {
            earlier.reaches(&second.other_reads) && !later.only_looks_for_absence()
        } else {
            earlier.reaches(&later.all_reads(Batched::reads))
                || first.clauses.table == second.clauses.table
        };
        is_affected || later.reaches(&looked_up) || selects_same_rows(first, second)
    }

    /// Whether `step` adds rows, as to a log of runs, and has no table in common with a purge.
    fn is_unrelated_insert(&self, step: &Step) -> bool {
        let is_unrelated = |other: &Step| {
            !step.reads().keys().any(|table| other.changes(table))
                && !other.reads().keys().any(|table| step.changes(table))
                && !other.written_tables().any(|table| step.changes(table))
        };
        step.statement.action == Action::Rows
            && step.writes().all(|(_, writes)| !writes.deletes && writes.updates.is_empty())
            && self.all.iter().flat_map(|purge| purge.steps).all(is_unrelated)
    }
}

/// Whether `step` writes no row, and at most adds to the schema.
fn only_creates(step: &Step) -> bool {
    let adds = |ddl: &Ddl| matches!(ddl, Ddl::Create { .. } | Ddl::AddColumn { .. });
    step.statement.action != Action::Rows
        && step.batched().is_none()
        && (!step.is_effective || step.ddl().is_none_or(adds))
}

impl<'s> Purge<'s> {
    fn obstacle(&self, why: &str) -> Obstacle<'s> {
        let table = ident(&self.statements[self.last()].clauses.table);
        (&self.steps[self.last()], format!("deletes rows of {table} {why}"))
    }

    /// Whether it is one `DELETE` that judges each row by its own cells, needs no clock, and causes no other write.
    pub fn is_plain(&self) -> bool {
        let ([step], [delete]) = (self.steps, &self.statements[..]) else { return false };
        delete.other_reads.is_empty()
            && !delete.query.is_ordered()
            && !step.compares_now
            && delete.writes().count() == 1
            && delete.effects.triggers.is_empty()
            && !delete.defers_foreign_keys
    }

    fn all_reads(&self, reads_of: impl Fn(&Batched) -> Reads) -> Reads {
        let mut all = Reads::new();
        for (table, columns) in self.statements.iter().flat_map(|one| reads_of(one)) {
            all.entry(table).or_default().extend(columns);
        }
        all
    }

    fn reaches(&self, reads: &Reads) -> bool {
        self.statements.iter().any(|one| one.reached(reads).is_some())
    }

    /// Whether other rows can only save a row from its condition, as in a `DELETE` of orphans.
    fn only_looks_for_absence(&self) -> bool {
        let is_absence = |term: &String| {
            let sql = ParsedSql::new(term);
            let tokens = sql.tokens();
            let is_negated = Membership::parse(term).is_some_and(|member| member.is_negated)
                || tokens.is(0, "not") && parse_exists(tokens.text(1..tokens.all().end)).is_some();
            match tokens.all().filter(|at| tokens.is(*at, "select")).count() {
                0 => !tokens.all().any(|at| tokens.is(at, "in") && !tokens.is(at + 1, "(")),
                1 => is_negated,
                _ => false,
            }
        };
        self.sweeps.iter().flat_map(|sweep| &sweep.selection.conditions).all(is_absence)
    }
}
