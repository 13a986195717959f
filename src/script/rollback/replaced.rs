//! Finds the tables and columns that a file has created in the place of renamed ones.
//!
//! The application uses such a replacement under the old name. A rollback in batches would empty it in front of the
//! application, and could then fail to remove it. The rollback of such a file is therefore one transaction, which changes
//! nothing if a replacement has to stay.

use std::collections::{HashMap, HashSet};

use crate::runner::log::schema_undo::Inverse;

/// A table, or a column of it, in lower case.
type Name = (String, Option<String>);

fn name(table: &str, column: Option<&str>) -> Name {
    (table.to_ascii_lowercase(), column.map(str::to_ascii_lowercase))
}

/// The ids of the `inverses`, the latest first, that drop a replacement.
pub(super) fn replacements(inverses: &[(i64, Inverse)]) -> HashSet<i64> {
    // An object is known by the id of the first inverse that names it.
    let (mut holders, mut vacated) = (HashMap::<Name, i64>::new(), HashMap::<Name, i64>::new());
    let (mut displaced, mut drops) = (HashSet::new(), Vec::new());
    for (id, inverse) in inverses {
        let (from, to) = match (inverse, inverse.rename()) {
            (Inverse::Drop { kind, name: table }, _) if kind == "table" => {
                (name(table, None), None)
            }
            (Inverse::DropColumn { table, column }, _) => (name(table, Some(column)), None),
            (_, Some(rename)) => {
                let named = |own: &str| {
                    rename
                        .table
                        .as_deref()
                        .map_or_else(|| name(own, None), |table| name(table, Some(own)))
                };
                (named(&rename.from), Some(named(&rename.to)))
            }
            _ => continue,
        };
        let object = holders.remove(&from).unwrap_or(*id);
        vacated.insert(from, object);
        match to {
            Some(to) => {
                displaced.extend(vacated.remove(&to).filter(|other| *other != object));
                holders.insert(to, object);
            }
            None => drops.push((*id, object)),
        }
    }
    drops.into_iter().filter(|(_, object)| displaced.contains(object)).map(|(id, _)| id).collect()
}
