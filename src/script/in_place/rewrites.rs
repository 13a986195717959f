//! Warns of a statement that computes values from themselves, such as `SET n = n * 100`.
//!
//! In place, the column holds both forms until the statement ends, and what the application writes meanwhile keeps the old
//! form. Nothing tells the two apart afterwards, and the statement cannot be run again for the rest.

use crate::analyse::Verb;
use crate::analyse::rehearse::{Step, place, statements};
use crate::db::quote::{ident, list};
use crate::job::error::Result;
use crate::job::report::planned::Warning;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::replicated::Route;
use crate::text::clauses::Body;
use crate::warning::{self, Concern};

/// The warning for `step` if it runs in place, unless the file allows that.
pub(crate) fn warning(migration: &Migration, step: &Step) -> Option<Warning> {
    let batched = step.batched().filter(|_| step.rebuild.is_none())?;
    let table = &batched.target.as_ref()?.name;
    let earlier = &statements(migration)[..step.position];
    // The running version of the application knows nothing of what the file has added.
    let is_new = |column: &str| {
        earlier.iter().any(|one| match &one.action {
            Action::Schema(Ddl::Create { name, .. }) => name == table,
            Action::Schema(Ddl::AddColumn { table: to, column: added }) => {
                to == table && added == column
            }
            _ => false,
        })
    };
    let what = if batched.verb == Verb::Update {
        let sets = batched.query.sets.iter();
        let own = sets.filter(|column| batched.value_reads.contains(*column) && !is_new(column));
        list(own.map(|column| format!("{}.{}", ident(table), ident(column))))
    } else {
        let overwrites = matches!(&batched.clauses.body, Body::Insert { .. })
            && (batched.may_replace() || !step.sql.assignments().is_empty());
        let reads_itself =
            batched.driver().is_some_and(|driver| driver.name.as_str() == table.as_str());
        (overwrites && reads_itself && !is_new(""))
            .then(|| format!("the rows of {}", ident(table)))?
    };
    let concern = Concern::MixedValues;
    if what.is_empty() || warning::allowed(migration).contains(&concern.as_str()) {
        return None;
    }
    let message = format!(
        "this rewrites {what} from the old values, in place: the application reads old and new values side by side, \
         and what it writes meanwhile is not converted"
    );
    let remedy = "without --in-place, a cut-over converts those writes too, and shows the result at one moment";
    Some(concern.warning(step.statement.line, message, remedy))
}

/// The warning of a running statement, which is given once the application shows itself.
pub(super) struct Pending(Option<Warning>);

impl Pending {
    /// A followed statement converts later writes too, and a replicated table has no other way.
    pub fn new(runner: &Runner<'_, '_>, step: &Step) -> Self {
        let has_choice = !runner.ledger.settings.follows && matches!(runner.route, Route::Local);
        Self(warning(runner.job.migration, step).filter(|_| has_choice))
    }

    /// Warns if others use the database, or have written the statement's table since the file began.
    pub fn warn_beside_writer(&mut self, runner: &Runner<'_, '_>, step: &Step) -> Result<()> {
        let Some(warning) = &self.0 else { return Ok(()) };
        let marks = step.batched().and_then(|batched| RowStates::of_driver(&runner.marks, batched));
        let notes = marks.map(|marks| marks.write_log.last_notes(runner.job.conn())).transpose()?;
        if runner.job.pace.has_company() || notes.is_some_and(|(last, _)| last > 0) {
            let at = place(runner.job.migration, &step.statement);
            let advice = ". To follow that advice, stop this run and roll it back";
            let advice = if runner.ledger.can_roll_back() { advice } else { "" };
            runner.job.monitor.warn(&format!("{at}: mixed-values: {warning}{advice}"));
            self.0 = None;
        }
        Ok(())
    }
}
