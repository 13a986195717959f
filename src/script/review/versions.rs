//! Finds the rebuild that a warning is about, where a file or a group rebuilds a table several
//! times.

use super::shape::Shape;
use super::table::{Change, Finding};
use crate::analyse::rehearse::Step;
use crate::migration::script::Ddl;
use crate::text::name::SqlName;

/// A table as it was when step number `end` dropped or renamed it.
pub(super) struct Version {
    pub shape: Shape,
    pub end: usize,
}

/// The name that `step` takes away from a table or a view.
pub(super) fn freed_name(step: &Step) -> Option<&SqlName> {
    match step.ddl().filter(|_| step.is_effective)? {
        Ddl::Drop { kind, name } if kind == "table" || kind == "view" => Some(name),
        Ddl::RenameTable { from, .. } => Some(from),
        _ => None,
    }
}

/// The differences of `after`, each with the rebuild since which the table has had it.
pub(super) fn differences<'s>(
    change: &Change<'s>,
    steps: &'s [Step],
    versions: &[Version],
    after: &Shape,
) -> Vec<Finding<'s>> {
    let own: Vec<&Version> = versions.iter().filter(|one| one.shape.name == after.name).collect();
    let mut found = change.differences(after);
    let earlier: Vec<_> = own.iter().map(|one| change.differences(&one.shape)).collect();
    for (step, _, message, _) in &mut found {
        let lacks_it = |all: &Vec<Finding<'_>>| all.iter().all(|(_, _, other, _)| other != message);
        // `Change` itself names the first rebuild.
        let Some(at) = earlier.iter().rposition(lacks_it).filter(|at| *at > 0) else { continue };
        if freed_name(step).is_some() {
            *step = &steps[own[at].end];
        } else if matches!(step.ddl(), Some(Ddl::Create { kind, .. }) if kind != "index") {
            let end = own.get(at + 1).map_or(steps.len(), |next| next.end);
            *step = creator(&steps[..end], &after.name).unwrap_or(&steps[own[at].end]);
        }
    }
    found
}

/// The statement that has created the table which has this `name` after `steps`.
fn creator<'s>(steps: &'s [Step], name: &str) -> Option<&'s Step> {
    let mut name = SqlName::from(name);
    for step in steps.iter().rev().filter(|step| step.is_effective) {
        match step.schema_change() {
            Some(Ddl::RenameTable { from, to }) if to == name => name = from,
            Some(Ddl::Create { name: new, .. }) if new == name => {
                return Some(step);
            }
            _ => {}
        }
    }
    None
}
