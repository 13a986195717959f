//! The parts that an `INSERT` adds to its table.

use sqlite3_parser::ast::{DistinctNames, Select, Upsert};

use super::super::error::{Opaque, TraceError};
use super::super::ids::{
    check_id_conflicts, copied_source, counter_of, keep_hidden_rowids, mark_assigned,
    note_inserted_ids,
};
use super::super::model::{Counter, Event, Kind, Part, Target, Value, default_of};
use super::super::query::{Item, Join};
use super::super::risks::note_inserted_keys;
use super::super::syntax::unquoted;
use super::super::volatile::random_defaults;
use super::{WriteTracer, store_parts};

impl<'a> WriteTracer<'_, 'a> {
    pub(super) fn trace_insert(
        &mut self,
        target: &Target<'_>,
        names: Option<&DistinctNames<'_>>,
        select: &'a Select<'a>,
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), TraceError> {
        let shape = &target.shape;
        let mut columns: Vec<usize> = match names {
            Some(names) => {
                names.iter().map(|name| shape.position(&unquoted(name.0))).collect::<Option<_>>()
            }
            None => Some(
                (0..shape.table.columns.len())
                    .filter(|at| !shape.columns[*at].is_generated)
                    .collect(),
            ),
        }
        .ok_or(Opaque("it sends a command to a search index"))?;
        let mut parts = Vec::new();
        if let Some(fired) = target.fired {
            let join = Join::new(vec![Item::of_trigger_rows(fired.clone())], None);
            for mut part in fired.parts.iter().cloned() {
                let scope = self.query().link_join(&join, Some(0), &mut part, None)?;
                let values = self.query().link_subquery(select, &scope, &mut part)?;
                parts.push(Part { values, is_exact: false, ..part });
            }
        } else {
            parts = self.query().trace_select(select)?.parts;
            self.statement.writes_few_rows = true;
        }
        if parts.iter().any(|part| part.values.len() != columns.len()) {
            return Err(Opaque("its columns are not understood"));
        }
        if target.fired.is_none() {
            keep_hidden_rowids(
                self.catalog,
                self.functions,
                self.statement,
                target,
                &mut columns,
                &mut parts,
            )?;
        }
        self.add_rows(target, &columns, parts, Some(select), upsert)
    }

    /// Inserts rows whose values are those of `columns`.
    pub(super) fn add_rows(
        &mut self,
        target: &Target<'_>,
        columns: &[usize],
        mut added: Vec<Part>,
        select: Option<&Select<'_>>,
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), TraceError> {
        let (object, shape, width) = (target.object, &target.shape, target.shape.columns.len());
        let resolves = target.resolves_conflicts() || upsert.is_some();
        self.statement.check_insert(target, upsert)?;
        let random = random_defaults(self.functions, shape, columns);
        self.volatility.note_random_defaults(
            self.catalog,
            self.statement,
            target,
            &random,
            upsert,
        )?;
        self.statement.used.extend(self.catalog.objects[object].uses.iter().cloned());
        let mut parts = self.catalog.objects[object].parts.clone();
        let assigns =
            note_inserted_ids(self.catalog, self.statement, object, shape, columns, &added)?;
        for part in &mut added {
            let new = (0..width).map(|at| match columns.iter().position(|column| *column == at) {
                Some(given) => part.values[given].clone(),
                None => default_of(&shape.columns[at]),
            });
            part.values = vec![Value::default(); width].into_iter().chain(new).collect();
        }
        mark_assigned(self.catalog, self.statement, target, columns, &mut added);
        self.link_checks(object, shape, &Event::Insert, &mut added)?;
        for part in &mut added {
            for (at, column) in shape.columns.iter().enumerate() {
                let value = &part.values[width + at];
                let is_replaced = resolves && column.takes_default() && !part.is_not_null(value);
                let given = if is_replaced { Value::default() } else { value.clone() };
                let stored = given.stored_in(column);
                let is_random = random.contains(&at);
                part.values[width + at] =
                    Value { is_assigned: value.is_assigned, is_random, ..stored };
            }
            parts.push(Part { values: part.values[width..].to_vec(), ..part.clone() });
        }
        let older = parts.len() - added.len();
        self.volatility.share_repeated(&added, &parts);
        if resolves {
            check_id_conflicts(self.catalog, target, &parts, older, upsert)?;
            if let Some(select) = select {
                let (older, added) = parts.split_at_mut(older);
                self.note_first_rows(target, (select, upsert), columns, (older, added))?;
            }
            self.link_insert_conflicts(target, &mut parts, older, columns, upsert)?;
            for (added, part) in added.iter_mut().rev().zip(parts.iter().rev()) {
                added.nodes.clone_from(&part.nodes);
            }
        } else if added.iter().any(|part| !part.nodes.is_empty()) {
            note_inserted_keys(self.catalog, self.statement, object, shape, &parts)?;
        }
        let (source, counter) =
            (copied_source(self.catalog, shape, &added), counter_of(self.catalog, object)?);
        self.statement.rows.counters.extend(counter.map(|one| Counter { source, assigns, ..one }));
        store_parts(self.catalog, self.statement, object, shape, parts);
        self.catalog.objects[object].is_filled =
            matches!(self.catalog.objects[object].kind, Kind::Table);
        self.catalog.objects[object].changes_rows |= self.statement.is_direct();
        self.parents().link_own_parents(object, shape)?;
        self.trace_reactions(object, shape, &Event::Insert, &added)
    }
}
