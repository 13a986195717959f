//! What a row can see of the rows that the same statement has written before it.
//!
//! Each statement of a trigger is traced once, for all rows. `SQLite` instead writes one row, runs its triggers, and
//! continues with the next. The two agree only if no row reads or searches what an earlier one has changed. An `UPDATE`
//! finds all of its rows first if its condition has a subquery, and with `FROM` it also computes their values first.

use std::collections::{BTreeMap, BTreeSet};

use sqlite3_parser::ast::{ResolveType, Upsert};

use super::super::error::{Opaque, TraceError};
use super::super::model::{Binding, Relative, TableShape, Target};
use super::super::syntax::resolves;
use super::statement::StatementState;
use crate::lineage::index_types::ObjectId;

pub(crate) const READS_OTHER_ROWS: TraceError = Opaque("it reads what it writes for other rows");

/// What the statement that is being traced has read so far.
#[derive(Clone, Default)]
pub(crate) struct Order {
    /// The table and the columns of an `UPDATE`, while its values are traced.
    pub setting: Option<SetColumns>,
    /// Whether those values read such a column in the row's group.
    pub reads_group: bool,
    /// The table of a trigger's statement, while its condition is traced.
    pub searching: Option<ObjectId>,
    /// The tables, and their columns, that are read again for each row.
    pub searched: BTreeMap<ObjectId, BTreeSet<usize>>,
    /// The tables whose triggers are running.
    pub firing: Vec<FiringTable>,
    /// The conflict clause that overrides those of the triggers' statements.
    pub conflict: Option<ResolveType>,
}

#[derive(Clone)]
pub(crate) struct SetColumns {
    pub object: ObjectId,
    pub columns: Vec<usize>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct FiringTable {
    pub object: ObjectId,
    /// Whether the rows that the statement writes later are in the table already, as for `UPDATE` and `DELETE`.
    pub has_later_rows: bool,
}

impl Order {
    pub fn is_setting(&self) -> bool {
        self.setting.is_some()
    }

    pub fn note_read(&mut self, binding: &Binding, column: usize) -> Result<(), TraceError> {
        let Some(object) = binding.object else { return Ok(()) };
        let set = self.setting.as_ref().filter(|set| set.object == object);
        let set = set.filter(|_| binding.relative != Relative::Own);
        if set.is_some() || self.searching == Some(object) {
            self.searched.entry(object).or_default().insert(column);
        }
        let is_set = set.is_some_and(|set| set.columns.contains(&column));
        self.reads_group |= is_set;
        if is_set && binding.relative == Relative::Other { Err(READS_OTHER_ROWS) } else { Ok(()) }
    }

    /// The conflict clause by which to trace a trigger's statement with the clause `own`. A foreign key action does not pass
    /// the outer one on, so the result must allow for both.
    pub fn inherited(&self, own: Option<ResolveType>) -> Result<Option<ResolveType>, TraceError> {
        match (self.conflict.filter(|one| resolves(*one)), own.filter(|one| resolves(*one))) {
            (Some(outer), Some(own)) if outer != own => {
                Err(Opaque("its conflict clause overrides that of a trigger"))
            }
            (outer, _) => Ok(outer.or(own)),
        }
    }
}

/// `columns`, and the other columns of a binding that may change with them.
pub(crate) fn changing_columns(shape: &TableShape, columns: &[usize]) -> Vec<usize> {
    let generated = (0..shape.columns.len()).filter(|at| shape.columns[*at].is_generated);
    let rowid = shape.rowid().filter(|at| columns.contains(at)).map(|_| shape.table.columns.len());
    columns.iter().copied().chain(generated).chain(rowid).collect()
}

impl StatementState<'_> {
    /// Refuses a query of a table that the statement's triggers or foreign keys write meanwhile.
    pub fn check_query(&mut self, object: ObjectId) -> Result<(), TraceError> {
        match self.order.setting {
            _ if !self.will_write.contains(&object) => Ok(()),
            _ if !self.firing.is_empty() => {
                Err(Opaque("a trigger reads a table that the statement writes"))
            }
            Some(SetColumns { object: own, .. }) if own != object => {
                Err(Opaque("it reads what its triggers write"))
            }
            Some(_) => {
                self.order.searched.entry(object).or_default();
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Refuses to let a trigger insert rows that the search for a later row may find. A conflict clause searches too.
    pub fn check_insert(
        &mut self,
        target: &Target<'_>,
        upsert: Option<&Upsert<'_>>,
    ) -> Result<(), TraceError> {
        let (object, resolves) = (target.object, target.resolves_conflicts() || upsert.is_some());
        let searched = &mut self.order.searched;
        if searched.contains_key(&object) {
            return Err(Opaque("a trigger inserts into a table that the statement searches"));
        }
        searched.extend(resolves.then(|| (object, BTreeSet::new())));
        Ok(())
    }

    /// Refuses to let a trigger or a foreign key set a column that is read for a later row.
    pub fn check_update(
        &self,
        object: ObjectId,
        shape: &TableShape,
        columns: &[usize],
    ) -> Result<(), TraceError> {
        let searched = self.order.searched.get(&object);
        let is_searched = |at: &usize| searched.is_some_and(|all| all.contains(at));
        if !self.firing.is_empty() && changing_columns(shape, columns).iter().any(is_searched) {
            return Err(Opaque("a trigger sets a column by which the statement searches"));
        }
        Ok(())
    }
}
