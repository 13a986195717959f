//! `rollback` of a folder that goes back one file at a time: once a file of it has run reversibly, or with `--down`.

use std::path::{Path, PathBuf};

use super::step::Step;
use super::survey::Survey;
use super::{Sequence, load};
use crate::api::engine;
use crate::cli::outcome::{Ending, Outcome};
use crate::cli::{Context, Failure, script};
use crate::db::{self, Access};
use crate::migration::Migration;
use crate::migration::tools::{State, folder};
use crate::script::NO_ROLLBACK;
use crate::script::undo::reversible;

/// The position of the one file to roll back; `None` if the command takes all files.
pub(super) fn position(
    sequence: &Sequence,
    survey: &Survey,
    context: &Context,
) -> Result<Option<usize>, Failure> {
    let (conn, mut goes_singly) =
        (db::open(&context.db, Access::Read)?, load::is_given(context, "down"));
    for (at, id) in sequence.ids.iter().enumerate().rev() {
        // An interrupted command finishes its own file, and does not take the one before it.
        if engine::is_being_undone(&conn, id)? {
            return Ok(Some(at));
        }
        goes_singly |= reversible::was_reversible(&conn, id)?;
    }
    let is_applied = |at: &usize| match survey.states[*at] {
        Some(State::Applied) => true,
        _ => !survey.is_unknown(*at) && survey.continues(*at),
    };
    Ok((0..sequence.items.len()).rfind(is_applied).filter(|_| goes_singly))
}

/// Adds `--down` to the remedies of a file that cannot be rolled back, if its tool has a way down.
pub(super) fn offer_way_down(mut failure: Failure, file: &Path) -> Failure {
    if failure.message.contains(NO_ROLLBACK) && folder::way_down(file).is_some() {
        failure.message += "; or add --down, which runs its way down as a new migration";
    }
    failure
}

/// Rolls the file of `step`, at position `at`, back: by what dotfill has kept, or else by running its way down.
pub(super) fn roll_back(
    step: &Step<'_>,
    (sequence, survey): (&Sequence, &Survey),
    at: usize,
    context: &Context,
) -> Result<Outcome, Failure> {
    let (id, item, conn) =
        (&sequence.ids[at], &sequence.items[at], db::open(&context.db, Access::Read)?);
    if reversible::is_kept(&conn, id)? {
        return crate::cli::dispatch(context);
    }
    let is_asked =
        load::is_given(context, "down") && (survey.is_verified(at) || survey.is_foreign(at));
    if !is_asked && !engine::is_being_undone(&conn, id)? {
        return step.run(context);
    }
    let Some(path) = context.get::<PathBuf>("down").or_else(|| folder::way_down(&item.path)) else {
        let problem = format!(
            "{} has no way down; write one, and name it with --down FILE",
            item.path.display()
        );
        return Err(Failure::refused(problem).of(id));
    };
    let (file, options) = (Migration::load_down(&path)?, context.options()?);
    let report =
        context.with_progress(|show| engine::revert(&context.db, id, file, &options, show))?;
    let ending = Ending::new(id, report.outcome, report.reason.as_deref());
    context.tell(&ending, &report, || script::rolled_back(&report, context))
}
