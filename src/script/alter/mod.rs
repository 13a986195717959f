//! Alters a replicated table without a long lock. Its clock table is one more table of a cut-over.
//!
//! 1. A [`model`] says in plain SQL what the locked step does to the rows.
//! 2. The cut-over computes that into copies, catches up, and proves them.
//! 3. The switch runs the locked step itself, while those tables are empty. They then get the rows
//!    of the copies.
//!
//! Batches in place cannot do this. If a column's clock rows go first, a stale record overwrites a
//! newer value. If they go last, reading `crsql_changes` fails meanwhile.

mod assumption;
mod cost;
mod model;
mod numbering;
pub(crate) mod records;
mod switch;

use rusqlite::Connection;

pub(crate) use self::assumption::Assumption;
pub(crate) use self::cost::{Cost, is_long};
use self::model::{Model, Variant};
pub(crate) use self::numbering::forget;
pub(crate) use self::switch::LockedStep;
use self::switch::Switch;
use crate::analyse::rehearse::Step;
use crate::cutover::{self, Outcome, Shortcuts, Survey};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::job::error::{Result, RunError};
use crate::migration::script::Ddl;
use crate::runner::Runner;
use crate::runner::conflicts::drain::Drain;
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// Why an alter that stamps values has no online way. A copy cannot know the `db_version` of its
/// switch, and with a later one every replica would send all those values to every other.
pub(crate) const NEEDS_STAMPS: &str = "the alter leaves values without a change record, which only \
    cr-sqlite's own commit can give them (writing them after the alter, or with --derive, \
    is online)";

/// One effect of a locked step.
pub(crate) struct Change {
    pub kind: ChangeKind,
    /// Those of the file's statement that has caused it.
    pub position: usize,
    pub line: usize,
}

pub(crate) enum ChangeKind {
    /// A statement on the schema.
    Schema { ddl: Ddl, sql: String },
    /// A statement that writes rows without change records, and the tables that it uses.
    Rows { tables: Vec<String>, sql: String },
    /// The extension's own `crsql_commit_alter`, after changes that the clock rows cannot follow.
    Commit(SqlName),
    /// `crsql_as_crr` of a plain table.
    AsCrr(String),
    /// `crsql_as_table` of a replicated one.
    AsTable(String),
}

impl Change {
    pub fn committed_table(&self) -> Option<&str> {
        if let ChangeKind::Commit(table) = &self.kind { Some(table) } else { None }
    }

    pub fn ddl(&self) -> Option<&Ddl> {
        if let ChangeKind::Schema { ddl, .. } = &self.kind { Some(ddl) } else { None }
    }
}

/// The name that `column` has before the `earlier` changes.
pub(crate) fn original_name(earlier: &[Change], table: &str, column: &str) -> String {
    let mut name = column;
    for ddl in earlier.iter().rev().filter_map(Change::ddl) {
        if let Ddl::RenameColumn { table: own, from, to } = ddl
            && own == table
            && to == name
        {
            name = from;
        }
    }
    name.to_owned()
}

/// How an online alter has ended. Only the first has changed anything.
#[must_use]
pub(crate) enum Altered {
    Done,
    /// The tables are so small that they need no copy.
    NeedsNoCopy,
    /// The reason follows "because".
    NeedsLock(String),
    /// A row contradicts an assumption.
    Contradicted,
}

/// Makes `changes` by a cut-over whose switch runs `locked`, provided that `assumed` holds then.
pub(crate) fn run(
    runner: &mut Runner<'_, '_>,
    changes: &[Change],
    assumed: &[Assumption],
    locked: &dyn LockedStep,
) -> Result<Altered> {
    if !runner.ledger.is_altering() {
        let conn = runner.job.conn();
        if let Some(why) = Cost::of(conn, changes)?.why_unaffordable(conn)? {
            return Ok(Altered::NeedsLock(why));
        }
        runner.job.turn()?;
        set_altering(runner, true)?;
    }

    let mut altered = Altered::Contradicted;
    for variant in [Variant::Quick, Variant::General] {
        let commits = changes.iter().any(|change| change.committed_table().is_some());
        if variant == Variant::Quick && (commits || has_begun_general(runner, changes)?) {
            continue;
        }
        altered = attempt(runner, changes, variant, assumed, locked)?;
        if !matches!(altered, Altered::Contradicted) {
            break;
        }
        cutover::discard(runner)?;
    }
    clean_up(runner)?;
    Ok(altered)
}

/// Removes what an online alter has in the database. One that has not switched is given up.
pub(crate) fn clean_up(runner: &mut Runner<'_, '_>) -> Result<()> {
    if !runner.ledger.is_altering() {
        return Ok(());
    }
    cutover::earlier::preserve_former_rows(runner)?;
    cutover::discard(runner)?;
    numbering::remove_all(runner)?;
    set_altering(runner, false)
}

fn set_altering(runner: &mut Runner<'_, '_>, is_altering: bool) -> Result<()> {
    let done = runner.transact(|_, ledger| {
        if is_altering {
            ledger.begin_alter()?;
        } else {
            ledger.end_alter();
        }
        Ok(())
    })?;
    runner.job.pace.after_commit(done, None);
    Ok(())
}

fn attempt(
    runner: &mut Runner<'_, '_>,
    changes: &[Change],
    variant: Variant,
    assumed: &[Assumption],
    locked: &dyn LockedStep,
) -> Result<Altered> {
    let unplanned = |error: RunError| {
        Altered::NeedsLock(format!("dotfill failed to plan the copies ({error})"))
    };
    let model = match Model::new(runner, changes, variant) {
        Err(error) if is_of_model(&error) => return Ok(unplanned(error)),
        model => model?,
    };
    if let Some(why) = model.obstacle {
        return Ok(Altered::NeedsLock(why));
    }
    for numbering in &model.numberings {
        numbering.complete(runner)?;
    }
    let (steps, survey) = match plan(runner, &model) {
        Err(error) if is_of_model(&error) => return Ok(unplanned(error)),
        planned => planned?,
    };
    if let Some((_, why)) = &survey.plan.obstacle {
        return Ok(Altered::NeedsLock(why.clone()));
    }
    if survey.plan.too_wide().is_some() {
        return Ok(Altered::NeedsLock("the table has too many columns for a copy".to_owned()));
    }
    if survey.plan.is_trivial() {
        return Ok(Altered::NeedsNoCopy);
    }
    if let Some(why) = find_obstacle(runner, changes, &steps, &survey)? {
        return Ok(Altered::NeedsLock(why));
    }

    let marks = runner.marks.clone();
    let budget = runner.drain_budget_of_switch();
    let around = |conn: &Connection,
                  ledger: &mut Ledger,
                  _: bool,
                  switch: &mut dyn FnMut(&mut Ledger) -> Result<()>| {
        if Drain::default().run(conn, &marks, None, budget)?.is_none() {
            return Ok(false);
        }
        switch(ledger).map(|()| true)
    };
    let assumptions = assumed.iter().chain(&model.assumptions).collect();
    let switch = Switch { changes, assumptions, locked, survey: &survey };
    Ok(match cutover::run_with(runner, &steps, &survey, Some(&around), Some(&switch)) {
        Ok(Outcome::Switched) => Altered::Done,
        Ok(Outcome::Impossible((_, why))) => Altered::NeedsLock(why),
        Ok(Outcome::Overtaken(..)) => {
            Altered::NeedsLock("its copy cannot catch up with the application's writes".to_owned())
        }
        Err(error) if assumption::is_contradiction(&error) => Altered::Contradicted,
        Err(error) if model::has_found_stamp(&error) => Altered::NeedsLock(NEEDS_STAMPS.to_owned()),
        Err(error) => return Err(error),
    })
}

/// Why the copies cannot stand in for the extension's commits among `changes`, or for the changes
/// of plain tables.
fn find_obstacle(
    runner: &Runner<'_, '_>,
    changes: &[Change],
    steps: &[Step],
    survey: &Survey,
) -> Result<Option<String>> {
    let tables: Vec<&str> = changes.iter().filter_map(Change::committed_table).collect();
    let mut changed = changes.iter().filter_map(|change| change.ddl()?.changed_table());
    if tables.is_empty()
        && changed.all(|table| CrTable::exists(runner.job.conn(), table).unwrap_or(false))
    {
        return Ok(None);
    }
    if let Some(table) = tables.iter().find(|table| !switch::copies_clock(survey, table)) {
        let table = ident(table);
        return Ok(Some(format!("the alter of the small table {table} includes a large one")));
    }
    // The triggers of other migrations would not see the rows that a copy changes.
    survey.why_not_now(runner.job.conn(), (runner.job.id(), steps), &runner.ledger, &[])
}

fn plan(runner: &Runner<'_, '_>, model: &Model<'_>) -> Result<(Vec<Step>, Survey)> {
    let conn = runner.job.conn();
    let options = runner.job.options;
    let steps = model.rehearse(runner)?;
    let survey =
        Survey::new(conn, None, &runner.ledger, &steps, options, Shortcuts::Forbidden, None)?;
    Ok((steps, survey))
}

/// Whether `SQLite` has refused a statement of a model. The locked step then decides.
fn is_of_model(error: &RunError) -> bool {
    match error {
        RunError::Migration(_) => true,
        RunError::Db(error) => error.is_statement_error(),
        _ => false,
    }
}

/// Whether an earlier run has begun the copies of [`Variant::General`].
fn has_begun_general(runner: &Runner<'_, '_>, changes: &[Change]) -> Result<bool> {
    let Some(state) = runner.ledger.cutover().filter(|state| state.is_open()) else {
        return Ok(false);
    };
    let model = Model::new(runner, changes, Variant::General)?;
    let equipment = runner.ledger.equipment(runner.job.options);
    match plan(runner, &model) {
        Ok((steps, survey)) => Ok(survey.plan.digest(&steps, &equipment) == state.digest),
        Err(error) if is_of_model(&error) => Ok(false),
        Err(error) => Err(error),
    }
}
