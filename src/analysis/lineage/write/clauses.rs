//! Traces `WHERE` and `SET`, and records what they read again for each row: see `context/order.rs`.

use sqlite3_parser::ast::{Expr, Operator};

use super::super::context::{FiringTable, READS_OTHER_ROWS, SetColumns, changing_columns};
use super::super::error::{Opaque, TraceError};
use super::super::model::{Event, Found, Part, Relative, Scope, TableShape, Target};
use super::super::query::Join;
use super::WriteTracer;
use crate::db::ROWID;

impl<'a> WriteTracer<'_, 'a> {
    /// Traces the conditions of an `UPDATE` or a `DELETE` for one part of its table.
    pub(super) fn trace_where(
        &mut self,
        target: &Target<'_>,
        event: &Event,
        join: &Join<'a>,
        part: &mut Part,
    ) -> Result<Scope<'static>, TraceError> {
        let order = &mut self.statement.order;
        let (object, before) = (target.object, order.searched.clone());
        order.searching = target.fired.map(|_| object);
        let scope = self.query().link_join(join, Some(0), part, None)?;
        let order = &mut self.statement.order;
        if order.searching.take().is_none() {
            return Ok(scope);
        }
        let is_own_table = order.firing.last().is_some_and(|fired| fired.object == object);
        if matches!(event, Event::Update(_))
            && is_own_table
            && names_fired_row(&target.shape, join, &scope)
        {
            order.searched = before;
        } else if order.firing.contains(&FiringTable { object, has_later_rows: true }) {
            return Err(Opaque("a trigger writes other rows of the table that fires it"));
        } else {
            order.searched.entry(object).or_default();
        }
        Ok(scope)
    }

    /// Traces the new values of `columns` by `work`. Returns whether they may come from rows that are written already.
    pub(super) fn trace_set(
        &mut self,
        target: &Target<'_>,
        columns: &[usize],
        before: &Part,
        part: &mut Part,
        work: impl FnOnce(&mut Self, &mut Part) -> Result<(), TraceError>,
    ) -> Result<bool, TraceError> {
        self.statement.order.setting = Some(SetColumns {
            object: target.object,
            columns: changing_columns(&target.shape, columns),
        });
        work(self, part)?;
        self.statement.order.setting = None;
        let reads_group = std::mem::take(&mut self.statement.order.reads_group);
        // The other rows of the group have their right values only if they need nothing but that group.
        if reads_group && (before.nodes.len() > 1 || part.nodes.len() > 2) {
            return Err(READS_OTHER_ROWS);
        }
        Ok(reads_group)
    }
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
