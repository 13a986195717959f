//! Whether the rows of a copy with hidden rowids keep their declared key, by which a rollback can then find them.

use super::plan::{CopyPlan, Plan};
use crate::db::{self, KeyKind};

impl Plan {
    /// The declared key of a copy with hidden rowids, if each row is known to have the key of its former self. Otherwise empty.
    pub(crate) fn unchanged_key(&self, copy: &CopyPlan) -> Vec<String> {
        let (object, table) = (&self.objects[copy.object], &copy.shape.table);
        let Some(source) = object.source.map(|at| &self.sources[at]) else { return Vec::new() };
        let is_carried = |key: &db::KeyColumn| {
            let from = source.columns.iter().position(|one| one.name == key.name);
            let Some((from, to)) = from.zip(copy.shape.position(&key.name)) else { return false };
            table.stored_columns().any(|one| one.name == key.name)
                && crate::db::COLLATIONS.contains(&key.collation.as_str())
                && object.parts.iter().all(|part| {
                    part.root() == object.source
                        && part.values[to]
                            .rooted()
                            .is_some_and(|one| one.sql == source.column_sql(from))
                })
        };
        let is_unchanged = table.key_kind == KeyKind::Rowid
            && !object.sets_key
            && table.key == source.table.key
            && table.key.iter().all(is_carried);
        table.key.iter().filter(|_| is_unchanged).map(|key| key.name.clone()).collect()
    }

    /// Whether only that key pairs the rows of a copy with their former selves.
    pub(crate) fn is_renumbered_under_keys(&self, copy: &CopyPlan) -> bool {
        !copy.flow.keeps_keys && !self.unchanged_key(copy).is_empty()
    }
}
