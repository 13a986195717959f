//! What `plan` and `run` say about the rollback of a file that closes.

use std::path::Path;

use crate::api::engine::ScriptPlan;
use crate::cli::Context;
use crate::db::crdt::environment;

/// What a rollback can do for the command's migration once that is closed. Only a `plan` also names
/// the flag that would keep more, because after the run it is too late for that.
pub(super) fn describe_rollback(context: &Context, plan: Option<&ScriptPlan>) -> Option<String> {
    // Opening the database for each file of a folder would parse its schema again and again.
    let is_in_folder = context.part.in_folder.is_some() && context.part.group.is_none();
    let file = if is_in_folder {
        context.part.sources.load(Path::new(context.name())).ok()
    } else {
        context.migration().ok()
    };
    let file = file.filter(|file| !file.is_sealed())?;
    if context.repeats(&file) {
        return (!context.flags().forget)
            .then(|| "not possible; with --in-place, the last run can be rolled back".to_owned());
    }
    // In a folder, a hundred files would each say the same, and only the last goes back.
    let last = context.part.in_folder.as_ref().and_then(|folder| folder.ids.last());
    if last.is_some_and(|last| file.files().iter().all(|own| own.id.as_str() != last)) {
        return None;
    }
    let command = context.advice().command("rollback");
    let flag = plan.and_then(|plan| flag_for_way_back(context, plan));
    let way_back = flag.map_or_default(|flag| format!("; {flag} keeps a way back"));
    Some(if context.flags().forget {
        format!("not possible after --forget{way_back}")
    } else if file.files().iter().all(|own| context.part.sources.way_down(&own.path).is_some()) {
        let values = flag.map_or_default(|flag| format!("; only {flag} keeps the former values"));
        format!("`{command}` runs its down migration{values}")
    } else if crate::script::added::Additions::are_all_of(&file) {
        format!("`{command}` drops what it adds, unless that loses a value{way_back}")
    } else {
        format!("not possible without a down migration{way_back}")
    })
}

/// The flag with which the planned run would keep the former values.
fn flag_for_way_back(context: &Context, plan: &ScriptPlan) -> Option<&'static str> {
    if !context.read(environment).is_ok_and(|found| found.crsqlite) {
        return Some("--reversible");
    }
    // A replicated table has no cut-over. Its undo log holds changed rows, but nothing that is dropped.
    plan.point_of_no_return.is_none().then_some("--in-place")
}
