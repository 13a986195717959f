//! What a row can see of the rows that the same statement has written before it.
//!
//! Each statement of a trigger is traced once, for all rows. `SQLite` instead writes one row, runs its triggers, and
//! continues with the next. The two agree only if no row reads or searches what an earlier one has changed. An `UPDATE`
//! finds all of its rows first if its condition has a subquery, and with `FROM` it also computes their values first.

use std::collections::{BTreeMap, BTreeSet};

use sqlite3_parser::ast::{Expr, Operator, ResolveType};

use super::Tracer;
use super::catalog::TableShape;
use super::join::Join;
use super::part::{Opaque, Part};
use super::scope::{Binding, Found, ROWID, Relative, Scope};
use super::write::{Target, resolves};
use crate::script::cutover::index_types::ObjectId;

const READS_OTHER_ROWS: Opaque = Opaque("it reads what it writes for other rows");

/// What the statement that is being traced has read so far.
#[derive(Default)]
pub(super) struct Order {
    /// The table and the columns of an `UPDATE`, while its values are traced.
    setting: Option<(ObjectId, Vec<usize>)>,
    /// Whether those values read such a column in the row's group.
    reads_group: bool,
    /// The table of a trigger's statement, while its condition is traced.
    searching: Option<ObjectId>,
    /// The tables, and their columns, that are read again for each row.
    searched: BTreeMap<ObjectId, BTreeSet<usize>>,
    /// The tables whose triggers are running, and whether later rows of the statement exist there already.
    pub firing: Vec<(ObjectId, bool)>,
    /// The conflict clause that overrides those of the triggers' statements.
    pub conflict: Option<ResolveType>,
}

impl Order {
    pub fn is_setting(&self) -> bool {
        self.setting.is_some()
    }

    pub fn note_read(&mut self, binding: &Binding, column: usize) -> Result<(), Opaque> {
        let Some(object) = binding.object else { return Ok(()) };
        let set = self.setting.as_ref().filter(|(own, _)| *own == object);
        let set = set.filter(|_| binding.relative != Relative::Own);
        if set.is_some() || self.searching == Some(object) {
            self.searched.entry(object).or_default().insert(column);
        }
        let is_set = set.is_some_and(|(_, columns)| columns.contains(&column));
        self.reads_group |= is_set;
        if is_set && binding.relative == Relative::Other { Err(READS_OTHER_ROWS) } else { Ok(()) }
    }

    /// The conflict clause by which to trace a trigger's statement with the clause `own`. A foreign key action does not pass
    /// the outer one on, so the result must allow for both.
    pub fn inherited(&self, own: Option<ResolveType>) -> Result<Option<ResolveType>, Opaque> {
        match (self.conflict.filter(|one| resolves(*one)), own.filter(|one| resolves(*one))) {
            (Some(outer), Some(own)) if outer != own => {
                Err(Opaque("its conflict clause overrides that of a trigger"))
            }
            (outer, _) => Ok(outer.or(own)),
        }
    }
}

/// `columns`, and the other columns of a binding that may change with them.
fn changing(shape: &TableShape, columns: &[usize]) -> Vec<usize> {
    let generated = (0..shape.columns.len()).filter(|at| shape.columns[*at].is_generated);
    let rowid = shape.rowid().filter(|at| columns.contains(at)).map(|_| shape.table.columns.len());
    columns.iter().copied().chain(generated).chain(rowid).collect()
}

/// Whether the conditions of a trigger's statement name the row that has fired it, by a unique key.
fn names_fired_row(shape: &TableShape, join: &Join<'_>, scope: &Scope<'_>) -> bool {
    let column = |expr: &Expr<'_>, is_fired: bool| {
        let Some(Some(Found::Column(binding, at))) = scope.resolve(expr) else { return None };
        let name = binding.names.get(at).map_or(ROWID[0], String::as_str);
        if is_fired {
            shape.position(name.split_once('.').filter(|_| binding.alias.is_empty())?.1)
        } else {
            shape.position(name).filter(|_| binding.relative == Relative::Own)
        }
    };
    let fixed = |condition: &&Expr<'_>| {
        let Expr::Binary(left, Operator::Equals, right) = condition else {
            return None;
        };
        let same = |own, fired| column(own, false).filter(|at| column(fired, true) == Some(*at));
        same(left, right).or_else(|| same(right, left))
    };
    let fixed: Vec<usize> = join.conditions.iter().filter_map(fixed).collect();
    shape
        .plain_unique_keys()
        .chain([shape.key()])
        .any(|key| key.iter().all(|at| fixed.contains(at)))
}

impl<'a> Tracer<'a> {
    /// Traces the conditions of an `UPDATE` or a `DELETE` for one part of its table.
    pub(super) fn choose(
        &mut self,
        (target, is_update): (&Target<'_>, bool),
        join: &Join<'a>,
        part: &mut Part,
    ) -> Result<Scope<'static>, Opaque> {
        let order = &mut self.statement.order;
        let (object, before) = (target.object, order.searched.clone());
        order.searching = target.fired.map(|_| object);
        let scope = self.join(join, Some(0), part, None)?;
        let order = &mut self.statement.order;
        if order.searching.take().is_none() {
            return Ok(scope);
        }
        let is_own_table = order.firing.last().is_some_and(|(fired, _)| *fired == object);
        if is_update && is_own_table && names_fired_row(&target.shape, join, &scope) {
            order.searched = before;
        } else if order.firing.contains(&(object, true)) {
            return Err(Opaque("a trigger writes other rows of the table that fires it"));
        } else {
            order.searched.entry(object).or_default();
        }
        Ok(scope)
    }

    /// Traces the new values of `columns` by `work`. Returns whether they may come from rows that are written already.
    pub(super) fn setting(
        &mut self,
        (target, columns): (&Target<'_>, &[usize]),
        (before, part): (&Part, &mut Part),
        work: impl FnOnce(&mut Self, &mut Part) -> Result<(), Opaque>,
    ) -> Result<bool, Opaque> {
        self.statement.order.setting = Some((target.object, changing(&target.shape, columns)));
        work(self, part)?;
        self.statement.order.setting = None;
        let reads_group = std::mem::take(&mut self.statement.order.reads_group);
        // The other rows of the group have their right values only if they need nothing but that group.
        if reads_group && (before.nodes.len() > 1 || part.nodes.len() > 2) {
            return Err(READS_OTHER_ROWS);
        }
        Ok(reads_group)
    }

    /// Refuses a query of a table that the statement's triggers or foreign keys write meanwhile.
    pub(super) fn check_query(&mut self, object: ObjectId) -> Result<(), Opaque> {
        let statement = &mut self.statement;
        match statement.order.setting {
            _ if !statement.will_write.contains(&object) => Ok(()),
            _ if !statement.firing.is_empty() => {
                Err(Opaque("a trigger reads a table that the statement writes"))
            }
            Some((own, _)) if own != object => Err(Opaque("it reads what its triggers write")),
            Some(_) => {
                statement.order.searched.entry(object).or_default();
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Refuses to let a trigger insert rows that the search for a later row may find. A conflict clause searches too.
    pub(super) fn check_insert(&mut self, object: ObjectId, resolves: bool) -> Result<(), Opaque> {
        let searched = &mut self.statement.order.searched;
        if searched.contains_key(&object) {
            return Err(Opaque("a trigger inserts into a table that the statement searches"));
        }
        searched.extend(resolves.then(|| (object, BTreeSet::new())));
        Ok(())
    }

    /// Refuses to let a trigger or a foreign key set a column that is read for a later row.
    pub(super) fn check_update(
        &self,
        object: ObjectId,
        shape: &TableShape,
        columns: &[usize],
    ) -> Result<(), Opaque> {
        let searched = self.statement.order.searched.get(&object);
        let is_searched = |at: &usize| searched.is_some_and(|all| all.contains(at));
        if !self.statement.firing.is_empty() && changing(shape, columns).iter().any(is_searched) {
            return Err(Opaque("a trigger sets a column by which the statement searches"));
        }
        Ok(())
    }
}
