//! Makes written rows depend on their parents, so that a foreign key holds in a slice if it holds in the whole database.

use std::collections::BTreeSet;

use super::super::context::{Catalog, StatementState};
use super::super::error::{Opaque, TraceError};
use super::super::ids::Numberings;
use super::super::model::{
    Event, IdOf, Link, Nulls, Operation, Part, Reach, TableShape, Value, statements_from,
};
use super::store_parts;
use crate::db::DbError;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::lineage::index_types::ObjectId;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    ToParents,
    ToChildren,
}

/// An operation that may leave rows of `child` without their row of `parent`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Orphaning {
    pub parent: ObjectId,
    pub child: ObjectId,
    pub operation: usize,
}

/// A foreign key, with the table at its other end.
pub(super) struct Reference {
    key: ForeignKey,
    pub object: ObjectId,
    pub shape: TableShape,
    /// Whether the table refers to itself.
    is_own_table: bool,
    /// The columns of the key in this table, and in the other one.
    pub own: Vec<usize>,
    pub other: Vec<usize>,
}

impl Reference {
    /// Whether an event in this table removes or changes the key.
    pub fn is_concerned(&self, event: &Event) -> bool {
        matches!(event, Event::Delete) || event.sets_any(&self.own)
    }

    pub fn action(&self, event: &Event) -> Action {
        if let Event::Delete = event { self.key.on_delete } else { self.key.on_update }
    }
}

/// The links from `values` to the rows of `other` that have them in `columns`, by the collations of the parent's key.
/// There is one for each combination of their alternatives.
pub(super) fn links_by_key(
    values: &[&Value],
    other: &Part,
    columns: &[usize],
    parent: &TableShape,
    key: &[usize],
) -> Vec<Link> {
    let mut links = vec![Link::default()];
    for ((value, column), key) in values.iter().zip(columns).zip(key) {
        // One column's alternatives narrow the search enough.
        let all = if links.len() == 1 { value.alternatives() } else { vec![(*value).clone()] };
        let narrowed = |mut link: Link, value: &Value| {
            link.require(
                value,
                &other.values[*column],
                &parent.columns[*key].collation,
                Nulls::Distinct,
            );
            link
        };
        links = links
            .iter()
            .flat_map(|link| all.iter().map(|one| narrowed(link.clone(), one)))
            .collect();
    }
    links
}

/// The foreign keys by which `object` refers to its parents, or its children refer to it.
pub(super) fn find_references(
    catalog: &mut Catalog<'_>,
    statement: &mut StatementState<'_>,
    object: ObjectId,
    shape: &TableShape,
    direction: Direction,
) -> Result<Vec<Reference>, TraceError> {
    let to_parents = direction == Direction::ToParents;
    let mut all = Vec::new();
    for key in statement.enforced_keys(catalog)? {
        let (this, that) =
            if to_parents { (&key.child, &key.parent) } else { (&key.parent, &key.child) };
        if this != catalog.objects[object].name {
            continue;
        }
        let (other, other_shape) = catalog.find_table(that)?;
        let pairs = key
            .columns
            .iter()
            .map(|(child, parent)| if to_parents { (child, parent) } else { (parent, child) });
        let pairs = pairs.map(|(own, other)| shape.position(own).zip(other_shape.position(other)));
        let (own, columns) = pairs
            .collect::<Option<Vec<_>>>()
            .ok_or(Opaque("a foreign key names an unknown column"))?
            .into_iter()
            .unzip();
        all.push(Reference {
            key,
            object: other,
            shape: other_shape,
            is_own_table: other == object,
            own,
            other: columns,
        });
    }
    Ok(all)
}

pub(crate) struct ParentLinker<'p, 'a> {
    pub catalog: &'p mut Catalog<'a>,
    pub statement: &'p mut StatementState<'a>,
    pub numberings: &'p Numberings,
    pub operations: &'p [Operation],
}

impl ParentLinker<'_, '_> {
    /// Makes `rows`, whose values begin at number `first`, depend on their parents.
    pub(super) fn link_parents(
        &mut self,
        parent: &Reference,
        rows: &mut [Part],
        first: usize,
    ) -> Result<(), TraceError> {
        let size = self.statement.rows.size;
        let parents = self.statement.read_object(self.catalog, parent.object, &parent.shape).parts;
        self.statement.rows.size = size;
        let is_unwritten = self.catalog.objects[parent.object].uses.is_empty();
        let is_by_id = Vec::from_iter(parent.shape.rowid()) == parent.other && !parent.is_own_table;
        let before_kept = self
            .numberings
            .parts_before_kept(self.statement, self.operations, parent.object)
            .filter(|_| is_by_id);
        let unique_id = self.unique_id_of(parent);
        for row in rows {
            let has_read_parent =
                unique_id.is_some() && row.values[first + parent.own[0]].id_of == unique_id;
            // A row has reached the parent whose kept id it has read. Any other reference to such a parent was linked when it
            // was written.
            let is_reached = first == 0
                || row.values[first + parent.own[0]].id_of == Some(IdOf::Kept(parent.object));
            for other in &parents[..before_kept.filter(|_| is_reached).unwrap_or(parents.len())] {
                let values: Vec<&Value> =
                    parent.own.iter().map(|at| &row.values[first + at]).collect();
                if values.iter().any(|value| value.is_null()) {
                    continue;
                }
                for mut link in
                    links_by_key(&values, other, &parent.other, &parent.shape, &parent.other)
                {
                    if has_read_parent && !link.has_keys() {
                        continue;
                    }
                    if parent.is_own_table && link.has_keys() && row.root() == other.root() {
                        link.reach = Reach::Ancestors;
                    } else if is_unwritten {
                        link.reach = Reach::Existence;
                    }
                    row.depend_on(&self.catalog.sources, other, &link)?;
                }
            }
        }
        Ok(())
    }

    /// The mark of values that were read from the key of `parent`, unless the running statement may change that key.
    fn unique_id_of(&self, parent: &Reference) -> Option<IdOf> {
        let [column] = parent.other[..] else { return None };
        let name = parent.shape.columns[column].name.to_ascii_lowercase();
        let is_stable = !self.statement.will_write.contains(&parent.object)
            || parent.is_own_table && !self.catalog.objects[parent.object].updated.contains(&name);
        self.catalog.unique_id(parent.object, column).filter(|_| is_stable)
    }

    /// Makes rows that are removed, or get another parent, depend on the parent that they had. `SQLite` only counts
    /// violations, and takes a row whose parent is missing from a slice for one that is being repaired.
    pub(super) fn link_former_parents(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &mut [Part],
    ) -> Result<(), TraceError> {
        for parent in
            find_references(self.catalog, self.statement, object, shape, Direction::ToParents)?
        {
            if parent.is_concerned(event) {
                self.link_parents(&parent, rows, 0)?;
            }
        }
        Ok(())
    }

    /// Makes the rows of a table that refers to itself depend on their parents, which the same statement may insert.
    pub(super) fn link_own_parents(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
    ) -> Result<(), TraceError> {
        for parent in
            find_references(self.catalog, self.statement, object, shape, Direction::ToParents)?
                .iter()
                .filter(|parent| parent.object == object)
        {
            let mut parts = self.catalog.objects[object].parts.clone();
            self.link_parents(parent, &mut parts, 0)?;
            self.catalog.objects[object].parts = parts;
        }
        Ok(())
    }

    /// Links the tables as the whole file leaves them, because a deferred foreign key is checked against those.
    pub fn link_deferred_keys(&mut self, orphaned: &BTreeSet<Orphaning>) -> Result<(), DbError> {
        self.link_each_result(Self::link_final_parents)?;
        self.link_each_result(|this, object, shape, parts| {
            this.link_repairs(orphaned, object, shape, parts)
        })
    }

    /// Applies `link` to the parts of each table that the file writes and leaves.
    fn link_each_result(
        &mut self,
        link: impl Fn(&mut Self, ObjectId, &TableShape, &mut [Part]) -> Result<(), TraceError>,
    ) -> Result<(), DbError> {
        for object in self.catalog.objects.keys() {
            let one = &self.catalog.objects[object];
            let Some(shape) = one.shape.clone().filter(|_| one.lasts() && !one.uses.is_empty())
            else {
                continue;
            };
            let mut parts = one.parts.clone();
            self.statement.used.clear();
            match link(self, object, &shape, &mut parts) {
                Ok(()) => store_parts(self.catalog, self.statement, object, &shape, parts),
                // Without these links a slice may fail, and is then computed with all rows.
                Err(Opaque(_)) => {}
                Err(TraceError::Db(error)) => return Err(error),
            }
        }
        Ok(())
    }

    fn link_final_parents(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        parts: &mut [Part],
    ) -> Result<(), TraceError> {
        let parents =
            find_references(self.catalog, self.statement, object, shape, Direction::ToParents)?;
        let mut others = parents.iter().filter(|parent| parent.object != object);
        others.try_for_each(|parent| self.link_parents(parent, parts, 0))
    }

    /// Makes parents whose change has left orphans depend on the later statements that may repair these.
    fn link_repairs(
        &mut self,
        orphaned: &BTreeSet<Orphaning>,
        object: ObjectId,
        shape: &TableShape,
        parts: &mut [Part],
    ) -> Result<(), TraceError> {
        for child in
            find_references(self.catalog, self.statement, object, shape, Direction::ToChildren)?
        {
            let is_repaired = orphaned.iter().any(|one| {
                (one.parent, one.child) == (object, child.object)
                    && statements_from(self.operations, one.operation + 1)
                        .any(|(_, rows)| rows.writes.contains(&one.child))
            });
            if !is_repaired || child.object == object {
                continue;
            }
            let children =
                self.statement.read_object(self.catalog, child.object, &child.shape).parts;
            for part in &mut *parts {
                let loaded = part.nodes.clone();
                for other in &children {
                    let is_child = |at: &usize| Some(loaded[*at].source) == other.root();
                    let places: Vec<usize> = (0..loaded.len()).filter(is_child).collect();
                    if places.is_empty() {
                        part.depend_on(&self.catalog.sources, other, &Link::default())?;
                    }
                    for at in places {
                        let link = Link::to_same_row(at, &self.catalog.sources[loaded[at].source]);
                        part.depend_on(&self.catalog.sources, other, &link)?;
                    }
                }
            }
        }
        Ok(())
    }
}
