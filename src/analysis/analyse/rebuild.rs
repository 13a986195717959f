//! Recognises the statements that rebuild a table.
//!
//! A rebuild is, without other writes in between: create a table, copy the old one into it, drop the old one, and give the
//! new one its name; or the same with the old table renamed first. Statements on indexes, views, triggers and
//! `sqlite_sequence` among and right after these belong to it.

use super::rehearse::{How, Step};
use crate::migration::script::Ddl;
use crate::text::name::SqlName;

/// What the counters of a statement that copies a whole table have as their verb.
pub const REBUILD: &str = "rebuild";

/// The most statements of a rebuild before its copy.
const LEAD_MAX: usize = 200;

/// The part that a statement has in a rebuild.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The table that is rebuilt.
    pub table: SqlName,
    /// The position of the rebuild's first statement.
    pub first: usize,
    /// Whether this is the statement whose rows are copied.
    pub copies: bool,
}

/// Whether a statement may stand among those of a rebuild. A trigger that is created before the copy would fire for it.
fn is_incidental(step: &Step, is_after_copy: bool) -> bool {
    match (step.ddl(), &step.how) {
        (Some(Ddl::Drop { kind, .. }), _) => kind != "table",
        (Some(Ddl::Create { kind, .. }), _) => {
            kind == "index" || kind == "view" || kind == "trigger" && is_after_copy
        }
        (None, How::Plain { effects, .. }) => {
            !effects.direct.is_empty()
                && effects.direct.keys().all(|table| table == "sqlite_sequence")
        }
        _ => false,
    }
}

/// The copy of a rebuild that begins with the first of `steps`: its table, the copy's number, and the number of its steps.
fn recognise(steps: &[Step]) -> Option<(SqlName, usize, usize)> {
    let copy =
        steps.iter().take(LEAD_MAX).position(|step| !matches!(step.how, How::Plain { .. }))?;
    let batched = steps[copy].batched()?;
    let (source, target) = (&batched.driver()?.name, &batched.clauses.table);
    let is_create = |step: &Step| matches!(step.ddl(), Some(Ddl::Create { kind, name }) if kind == "table" && name == target);
    let renames = |step: &Step, old: &str, new: &str| matches!(step.ddl(), Some(Ddl::RenameTable { from, to }) if from == old && to == new);
    let drops = |step: &Step| step.dropped_table().is_some_and(|table| table == source);
    let before: Vec<&Step> =
        steps[..copy].iter().filter(|step| !is_incidental(step, false)).collect();
    let mut after =
        steps.iter().enumerate().skip(copy + 1).filter(|(_, step)| !is_incidental(step, true));
    let is_dropped = after.next().is_some_and(|(_, step)| drops(step));
    let table = match before[..] {
        [create]
            if is_create(create)
                && after.next().is_some_and(|(_, step)| renames(step, target, source)) =>
        {
            source
        }
        [rename, create] if renames(rename, target, source) && is_create(create) => target,
        _ => return None,
    };
    let is_fresh = steps[..copy].iter().all(|step| !is_create(step) || step.is_effective);
    // An index of another table would be built under the lock of the swap, and a DROP may prepare the next rebuild.
    let is_foreign =
        |step: &Step| step.indexed_table().is_some_and(|other| other != table && other != target);
    let last = steps
        .iter()
        .enumerate()
        .skip(copy + 1)
        .find(
            |(_, step)| if before.len() == 1 { renames(step, target, source) } else { drops(step) },
        )?
        .0;
    let belongs = |step: &&Step| {
        is_incidental(step, true)
            && !is_foreign(step)
            && !matches!(step.ddl(), Some(Ddl::Drop { .. }))
    };
    let end = last + 1 + steps[last + 1..].iter().take_while(belongs).count();
    (is_dropped && is_fresh).then(|| (table.clone(), copy, end))
}

/// Gives the statements of each rebuild their part.
pub(crate) fn mark(steps: &mut [Step], has_begun: bool) {
    let mut at = usize::from(has_begun);
    while at < steps.len() {
        let found = if is_incidental(&steps[at], true)
            && !matches!(steps[at].ddl(), Some(Ddl::Drop { .. }))
        {
            None
        } else {
            recognise(&steps[at..])
        };
        let Some((table, copy, length)) = found else {
            at += 1;
            continue;
        };
        let first = steps[at].position;
        for (number, step) in steps[at..at + length].iter_mut().enumerate() {
            step.rebuild = Some(Part { table: table.clone(), first, copies: number == copy });
        }
        at += length;
    }
}
