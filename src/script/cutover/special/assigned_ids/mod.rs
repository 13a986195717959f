//! Ids that `SQLite` assigns to inserted rows. Such an id depends on all earlier rows, so a slice gets it wrong.
//!
//! | problem | module |
//! |---|---|
//! | later statements read the ids, so all slices must agree on them | [`kept`] |
//! | a slice must tell assigned ids from given ones | [`in_slice`] |
//! | rows that are computed again must keep their ids and their order | [`tracker`], [`order`], [`placing`] |
//! | the application takes ids from the same `AUTOINCREMENT` counter | [`spent`] |
//!
//! The ids of a copy are *exact* while they equal those of the file in one go, and *open* once they may differ.
//!
//! Updates alone can change ids in three cases. A table whose ids later statements read, such as a
//! lookup table, keeps those of the moment when the copy began. Without `ORDER BY`, a change of
//! `SQLite`'s order is followed only once in a run. And ids may differ next to the gaps that a
//! conflict clause leaves.
//!
//! New rows in the middle of a table that is sorted only by something that it does not store keep a
//! file from catching up. Lists catch up list by list. A `STORED` column that reads such an id is
//! computed again for all rows.

mod in_slice;
mod kept;
mod order;
mod placing;
mod spent;
mod tracker;

pub(crate) use self::in_slice::SliceIds;
pub(crate) use self::kept::{KeptIds, keep};
pub(crate) use self::order::pass_between_partitions;
pub(crate) use self::spent::{SpentRange, last_spent_id};
pub(crate) use self::tracker::IdTracker;
use crate::cutover::analyse::flow::{Flow, IdOrigin};
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::state::{self, State, Work};
use crate::job::error::Result;
use crate::lineage::index_types::{CopyId, ObjectId};
use crate::lineage::{Role, TableShape, Use};
use crate::runner::Runner;

/// Whether the ids that slices give the rows of `copy` are provisional, so that [`IdTracker`] must choose the real ones.
pub(crate) fn occur_in(copy: &CopyPlan) -> bool {
    copy.flow.ids != IdOrigin::Given
}

/// Whether `SQLite` assigns the ids of `object`, and later statements read them.
pub(crate) fn are_kept(plan: &Plan, object: ObjectId) -> bool {
    plan.numberings.iter().any(|one| one.object == object)
}

/// Whether `copy` has assigned ids that must equal those of the file in one go.
pub(crate) fn are_exact(state: &State, at: CopyId, copy: &CopyPlan) -> bool {
    occur_in(copy) && !state.are_ids_open(at.into())
}

/// Whether any copy may have other ids than the file in one go would give it.
pub(crate) fn may_differ(state: &State, plan: &Plan) -> bool {
    plan.copies.iter_enumerated().any(|(at, copy)| {
        (occur_in(copy) || are_kept(plan, copy.object)) && state.are_ids_open(at.into())
    })
}

/// Whether all kept ids are those of a copy, and let their readers catch up. Ids of a table that does not last are
/// ranks, which must be exact.
pub(crate) fn can_be_kept(plan: &Plan) -> bool {
    plan.numberings.iter().enumerate().all(|(n, numbering)| {
        let reads = |copy: &&CopyPlan| plan.objects[copy.object].uses.contains(&Use::Numbering(n));
        plan.copies.iter().any(|copy| copy.object == numbering.object)
            && !plan.copies.iter().filter(reads).any(|copy| copy.flow.is_whole())
    })
}

/// Whether a statement lets `SQLite` assign an `INTEGER PRIMARY KEY`, so that its query plan decides the result.
pub(crate) fn depend_on_query_plan(plan: &Plan) -> bool {
    plan.operations.iter().any(|one| matches!(&one.role, Role::Rows(rows) if rows.ids_vary))
}

/// Whether a generated column may read an id that differs between a slice and the copy. The copy must then compute it.
pub(crate) fn reach_generated_column(shape: &TableShape, flow: &Flow) -> bool {
    let mut read = shape.table.columns.iter().flat_map(|column| &column.reads);
    flow.ids != IdOrigin::Given && read.any(|name| shape.position(name) == shape.rowid())
}

/// Calls `recompute`, which computes `copies` whole once more. Rows with assigned ids then change places, so a copy that a
/// kill leaves half done lacks some of them, and no log would tell. Such a copy is therefore stored as not copied meanwhile.
pub(crate) fn while_renumbering(
    runner: &mut Runner<'_, '_>,
    plan: &Plan,
    copies: &[CopyId],
    recompute: impl FnOnce(&mut Runner<'_, '_>) -> Result<()>,
) -> Result<()> {
    let renumbered = || copies.iter().filter(|at| occur_in(&plan.copies[**at]));
    if renumbered().next().is_none() {
        return recompute(runner);
    }
    let duplicate_search = state::of(runner).duplicate_search;
    state::update(runner, |state| {
        state.duplicate_search = Work::Due;
        renumbered().for_each(|at| state.copies[*at].is_copied = false);
    })?;
    recompute(runner)?;
    state::update(runner, |state| {
        state.duplicate_search = duplicate_search;
        renumbered().for_each(|at| state.copies[*at].is_copied = true);
    })
}
