//! What foreign keys check of the rows that a statement writes, and what their actions write.

use super::super::context::{Catalog, Reaction, StatementState};
use super::super::error::{Opaque, TraceError};
use super::super::model::{Event, Part, TableShape, Value};
use super::change::Chosen;
use super::parents::{Direction, Orphaning, Reference, find_references, links_by_key};
use super::{WriteTracer, store_parts};
use crate::analyse::rehearse::Step;
use crate::db::foreign_keys::Action;
use crate::lineage::index_types::ObjectId;
use crate::migration::script::Ddl;

impl WriteTracer<'_, '_> {
    /// Makes written rows depend on the parents and children that decide whether they may be written.
    pub(super) fn link_key_checks(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &mut [Part],
    ) -> Result<(), TraceError> {
        let mut find =
            |direction| find_references(self.catalog, self.statement, object, shape, direction);
        let (parents, children) = (find(Direction::ToParents)?, find(Direction::ToChildren)?);
        // If an UPDATE needs any check, SQLite also checks every reference to the own table.
        let sets_any_key = parents.iter().chain(&children).any(|key| event.sets_any(&key.own));
        for parent in parents {
            let is_checked = if parent.object == object {
                sets_any_key
            } else {
                matches!(event, Event::Insert) || event.sets_any(&parent.own)
            };
            if is_checked && self.statement.firing.last() != Some(&Reaction::KeyAction) {
                self.parents().link_parents(&parent, rows, shape.columns.len())?;
            }
        }
        if !matches!(event, Event::Delete)
            || may_violate(self.catalog, self.statement, object, shape)?
        {
            self.parents().link_former_parents(object, shape, event, rows)?;
        }
        let mut moved = Vec::new();
        for child in
            find_references(self.catalog, self.statement, object, shape, Direction::ToChildren)?
        {
            if !child.is_concerned(event) || child.action(event) != Action::Check {
                continue;
            }
            self.orphaned.insert(Orphaning {
                parent: object,
                child: child.object,
                operation: self.statement.operation,
            });
            if child.object != object && finds_own_orphans(self.catalog, self.statement, &child) {
                moved.push(child);
                continue;
            }
            let children =
                self.statement.read_object(self.catalog, child.object, &child.shape).parts;
            for row in rows.iter_mut() {
                for other in &children {
                    let old: Vec<&Value> = child.own.iter().map(|at| &row.values[*at]).collect();
                    for link in links_by_key(&old, other, &child.other, shape, &child.own) {
                        row.depend_on(&self.catalog.sources, other, &link)?;
                    }
                }
            }
        }
        moved.iter().try_for_each(|child| {
            self.within(Reaction::KeyAction, |this| {
                let (_, parts) = this.link_children(child, shape, rows)?;
                store_parts(this.catalog, this.statement, child.object, &child.shape, parts);
                Ok(())
            })
        })
    }

    /// Traces what foreign key actions write for `rows`.
    pub(super) fn trace_key_actions(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &[Part],
    ) -> Result<(), TraceError> {
        for child in
            find_references(self.catalog, self.statement, object, shape, Direction::ToChildren)?
        {
            if child.is_concerned(event) && child.action(event) != Action::Check {
                if child.object == object {
                    return Err(Opaque("a foreign key action writes the table itself"));
                }
                self.within(Reaction::KeyAction, |this| {
                    this.trace_key_action(&child, shape, event, rows)
                })?;
            }
        }
        Ok(())
    }

    /// Traces a foreign key action on the children of `rows`, which are rows of the table `parent`.
    fn trace_key_action(
        &mut self,
        child: &Reference,
        parent: &TableShape,
        event: &Event,
        rows: &[Part],
    ) -> Result<(), TraceError> {
        let width = child.shape.columns.len();
        let (before, mut written) = self.link_children(child, parent, rows)?;
        for part in &mut written {
            part.is_exact = false;
        }
        if matches!(event, Event::Delete) && child.action(event) == Action::Cascade {
            return self.remove_rows(
                child.object,
                &child.shape,
                &before,
                written,
                &Chosen::Where(Value::default()),
            );
        }
        let keys = find_references(
            self.catalog,
            self.statement,
            child.object,
            &child.shape,
            Direction::ToParents,
        )?;
        let shares = |key: &&Reference| key.own.iter().any(|at| child.other.contains(at));
        let needs_parent = match child.action(event) {
            Action::Cascade => keys.iter().filter(shares).count() > 1,
            _ => child.other.iter().any(|at| {
                let default = child.shape.columns[*at].default.as_ref();
                default.is_some_and(|sql| !sql.eq_ignore_ascii_case("null"))
            }),
        };
        if needs_parent {
            return Err(Opaque("a foreign key action gives rows another parent"));
        }
        for part in &mut written {
            part.values.extend_from_within(..);
            // The action keeps the key valid, so an unknown new value needs no parent of its own.
            child.other.iter().for_each(|at| part.values[width + at] = Value::default());
        }
        let (is_direct, may_empty) =
            (self.statement.is_direct(), child.action(event) != Action::Cascade);
        for at in &child.other {
            self.catalog.objects[child.object].note_update(
                &child.shape.columns[*at],
                is_direct,
                may_empty,
            );
        }
        let chosen: Vec<Chosen> = before.iter().map(|_| Chosen::Where(Value::default())).collect();
        self.change_rows(child.object, &child.shape, &before, child.other.clone(), &chosen, written)
    }

    /// The parts of a child table, and the same once they depend on those of `rows` that are their parents.
    fn link_children(
        &mut self,
        child: &Reference,
        parent: &TableShape,
        rows: &[Part],
    ) -> Result<(Vec<Part>, Vec<Part>), TraceError> {
        let mut before = self.statement.read_object(self.catalog, child.object, &child.shape).parts;
        for part in &mut before {
            part.values.truncate(child.shape.columns.len());
        }
        let mut linked = before.clone();
        for part in &mut linked {
            for row in rows {
                let values: Vec<&Value> = child.other.iter().map(|at| &part.values[*at]).collect();
                for link in links_by_key(&values, row, &child.own, parent, &child.own) {
                    part.depend_on(&self.catalog.sources, row, &link)?;
                }
                self.volatility.shared.extend(&row.volatile);
            }
        }
        Ok((before, linked))
    }
}

/// Whether the slices of `child` are to find its orphans, and not those of its parent. A parent cannot find children
/// whose keys the file has looked up. Their own slices can, provided that their rows last until the file ends.
fn finds_own_orphans(
    catalog: &Catalog<'_>,
    statement: &StatementState<'_>,
    child: &Reference,
) -> bool {
    let object = &catalog.objects[child.object];
    let is_moved = |part: &Part| {
        child.other.iter().any(|at| part.values[*at].rooted().is_none_or(|key| !key.is_safe))
    };
    let removes_rows = |step: &Step| {
        let is_child = |name: &str| name == object.name;
        let all = step.effects().into_iter();
        let mut written = all.flat_map(|all| all.triggers.values().chain([&all.direct])).flatten();
        written.any(|(table, writes)| writes.deletes && is_child(table))
            || step.dropped_table().is_some_and(|table| is_child(table))
            || matches!(step.ddl(), Some(Ddl::RenameTable { from, .. }) if is_child(from))
    };
    object.lasts() && object.parts.iter().any(is_moved) && !statement.later.iter().any(removes_rows)
}

/// Whether the statement can violate a foreign key while it deletes rows of `object`.
fn may_violate(
    catalog: &mut Catalog<'_>,
    statement: &mut StatementState<'_>,
    object: ObjectId,
    shape: &TableShape,
) -> Result<bool, TraceError> {
    Ok(statement.any_defers_keys
        || statement.will_write.len() > 1
        || !find_references(catalog, statement, object, shape, Direction::ToChildren)?.is_empty())
}
