//! What `plan` and `run` say about the rollback of a file that closes.

use crate::cli::Context;
use crate::db::crdt::environment;

/// What a rollback can do for the command's file once that is closed.
pub(super) fn describe_rollback(context: &Context) -> Option<String> {
    let file = context.migration().ok().filter(|file| !file.is_sealed())?;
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
    // A replicated table has no cut-over, and so no way back.
    let is_replicated = context.read(environment).is_ok_and(|found| found.crsqlite);
    let flag = if is_replicated { "--in-place" } else { "--reversible" };
    Some(if context.flags().forget {
        format!("not possible after --forget; {flag} keeps a way back")
    } else if file.files().iter().all(|own| context.part.sources.way_down(&own.path).is_some()) {
        format!("`{command}` runs its down migration; only {flag} keeps the former values")
    } else if crate::script::added::Additions::are_all_of(&file) {
        format!(
            "`{command}` drops what it adds, unless that loses a value; {flag} keeps a way back"
        )
    } else {
        format!("not possible without a down migration; {flag} keeps a way back")
    })
}
