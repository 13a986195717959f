//! Proves a new table whose declared ids `SQLite` assigns, although each part begins with id 1.
//!
//! The parts follow the order of the source, so a row's real id is its own plus the rows of all
//! earlier parts. Rows are compared without their ids, and an [`OrderSum`](crate::proof::digest::OrderSum) compares those.

use std::collections::BTreeSet;

use super::Division;
use super::program::{Op, Program};
use crate::db::KeyKind;
use crate::proof::Ids;
use crate::proof::subject::{Stored, Subject, name_value};

/// Whether the `INSERT` in `program` gives the rows of one source row in an order that no query
/// plan can change, and computes nothing from their ids.
pub(super) fn has_plain_ids(program: &Program<'_>) -> bool {
    let loops = program.outer().filter(|(_, op)| op.is_any(&["Next", "Prev"])).count();
    let is_new = |op: &&Op<'_>| op.name == "NewRowid" && op.split_table().is_some();
    let Some(id) = program.ops.iter().find(is_new).map(|op| op.operands[1]) else { return false };
    // An index and the counter of AUTOINCREMENT only store it.
    let mut readers = program.ops.iter().filter(|op| op.effect.reads.contains(&id));
    loops == 1 && readers.all(|op| op.is_any(&["Insert", "IntCopy", "MemMax"]))
}

impl Division<'_> {
    /// Takes such ids out of the digests of `subjects`. Returns the columns that are not compared
    /// at all, since the `ids` may differ.
    pub(in crate::proof) fn set_ids_apart(
        &self,
        subjects: &mut [Subject],
        ids: Ids,
    ) -> BTreeSet<String> {
        let (mut left_out, mut names) = (BTreeSet::new(), Vec::new());
        for subject in subjects.iter_mut().filter(|one| one.layout.key_kind == KeyKind::Integer) {
            let origin = subject.table.and_then(|id| self.origins.get(&id));
            let Some(id) =
                subject.layout.rowid.filter(|_| origin.is_some_and(|one| one.keeps_order))
            else {
                continue;
            };
            subject.open.insert(id);
            if ids == Ids::Exact {
                subject.numbered = Some(id);
            } else {
                left_out.insert(format!("{}.{}", subject.name, subject.layout.columns[id]));
                names.push(name_value(&subject.name));
            }
        }
        for Subject { only, stored, .. } in subjects.iter_mut().filter(|one| one.table.is_none()) {
            let (Some(only), Stored::Rows(rows)) = (only, stored) else { continue };
            for name in
                names.iter().filter(|name| rows.iter().any(|row| row.get(0) == name.as_slice()))
            {
                only.remove(name);
                left_out.insert("sqlite_sequence.seq".to_owned());
            }
        }
        left_out
    }
}
