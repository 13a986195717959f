//! What foreign keys check of the rows that a statement writes, and what their actions write.
//!
//! Written rows are as in [`super::reactions`].

use super::Tracer;
use super::catalog::TableShape;
use super::change::Chosen;
use super::part::{Link, Opaque, Part, Reach};
use super::reactions::Event;
use super::value::Value;
use crate::db::DbError;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::migration::script::Ddl;
use crate::script::analyse::rehearse::Step;
use crate::script::cutover::index_types::ObjectId;

/// A foreign key, with the table at its other end.
pub(super) struct Reference {
    key: ForeignKey,
    object: ObjectId,
    shape: TableShape,
    /// The columns of the key in this table, and in the other one.
    pub own: Vec<usize>,
    other: Vec<usize>,
}

impl Reference {
    /// Whether an event in this table removes or changes the key.
    fn is_concerned(&self, event: &Event) -> bool {
        matches!(event, Event::Delete) || event.sets_any(&self.own)
    }

    fn action(&self, event: &Event) -> Action {
        if let Event::Delete = event { self.key.on_delete } else { self.key.on_update }
    }
}

/// The links from `values` to the rows of `other` that have them in `columns`, by the collations of the parent's key.
/// There is one for each combination of their alternatives.
fn by_key(
    values: &[&Value],
    other: &Part,
    columns: &[usize],
    (parent, key): (&TableShape, &[usize]),
) -> Vec<Link> {
    let mut links = vec![Link::default()];
    for ((value, column), key) in values.iter().zip(columns).zip(key) {
        // One column's alternatives narrow the search enough.
        let all = if links.len() == 1 { value.alternatives() } else { vec![(*value).clone()] };
        let narrowed = |mut link: Link, value: &Value| {
            link.require(value, &other.values[*column], &parent.columns[*key].collation, false);
            link
        };
        links = links
            .iter()
            .flat_map(|link| all.iter().map(|one| narrowed(link.clone(), one)))
            .collect();
    }
    links
}

impl Tracer<'_> {
    /// The foreign keys by which `object` refers to its parents, or its children refer to it.
    pub(super) fn references(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        to_parents: bool,
    ) -> Result<Vec<Reference>, Opaque> {
        let mut all = Vec::new();
        for key in self.foreign_keys()? {
            let (this, that) =
                if to_parents { (&key.child, &key.parent) } else { (&key.parent, &key.child) };
            if !this.eq_ignore_ascii_case(&self.objects[object].name) {
                continue;
            }
            let (other, other_shape) = self.table(that)?;
            let pairs = key
                .columns
                .iter()
                .map(|(child, parent)| if to_parents { (child, parent) } else { (parent, child) });
            let pairs =
                pairs.map(|(own, other)| shape.position(own).zip(other_shape.position(other)));
            let (own, columns) = pairs
                .collect::<Option<Vec<_>>>()
                .ok_or(Opaque("a foreign key names an unknown column"))?
                .into_iter()
                .unzip();
            all.push(Reference { key, object: other, shape: other_shape, own, other: columns });
        }
        Ok(all)
    }

    /// Makes written rows depend on the parents and children that decide whether they may be written.
    pub(super) fn guard_keys(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &mut [Part],
    ) -> Result<(), Opaque> {
        for parent in self.references(object, shape, true)? {
            let is_checked = matches!(event, Event::Insert) && parent.object != object
                || event.sets_any(&parent.own);
            if is_checked && self.statement.firing.last().is_none_or(|name| !name.is_empty()) {
                self.link_parents(&parent, rows, shape.columns.len(), parent.object == object)?;
            }
        }
        if !matches!(event, Event::Delete) || self.may_violate(object, shape)? {
            self.link_former_parents(object, shape, event, rows)?;
        }
        let mut moved = Vec::new();
        for child in self.references(object, shape, false)? {
            if !child.is_concerned(event) || child.action(event) != Action::Check {
                continue;
            }
            self.orphaned.insert((object, child.object, self.operations.len()));
            if child.object != object && self.checks_itself(&child) {
                moved.push(child);
                continue;
            }
            let children = self.read(child.object, &child.shape).parts;
            for row in rows.iter_mut() {
                for other in &children {
                    let old: Vec<&Value> = child.own.iter().map(|at| &row.values[*at]).collect();
                    for link in by_key(&old, other, &child.other, (shape, &child.own)) {
                        row.graft(&self.sources, other, &link)?;
                    }
                }
            }
        }
        moved.iter().try_for_each(|child| {
            self.within(String::new(), |this| {
                let (_, parts) = this.children_of(child, shape, rows)?;
                this.store(child.object, &child.shape, parts);
                Ok(())
            })
        })
    }

    /// Whether the slices of `child` are to find its orphans, and not those of its parent. A parent cannot find children
    /// whose keys the file has looked up. Their own slices can, provided that their rows last until the file ends.
    fn checks_itself(&self, child: &Reference) -> bool {
        let object = &self.objects[child.object];
        let is_moved =
            |part: &Part| child.other.iter().any(|at| part.values[*at].rooted().is_none());
        let removes_rows = |step: &Step| {
            let is_child = |name: &str| name.eq_ignore_ascii_case(&object.name);
            let all = step.effects().into_iter();
            let mut written =
                all.flat_map(|all| all.triggers.values().chain([&all.direct])).flatten();
            written.any(|(table, writes)| writes.deletes && is_child(table))
                || step.dropped_table().is_some_and(is_child)
                || matches!(step.ddl(), Some(Ddl::RenameTable { from, .. }) if is_child(from))
        };
        object.lasts() && object.parts.iter().any(is_moved) && !self.later.iter().any(removes_rows)
    }

    /// Makes rows that are removed, or get another parent, depend on the parent that they had. `SQLite` only counts
    /// violations, and takes a row whose parent is missing from a slice for one that is being repaired.
    pub(super) fn link_former_parents(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &mut [Part],
    ) -> Result<(), Opaque> {
        for parent in self.references(object, shape, true)? {
            if parent.is_concerned(event) {
                self.link_parents(&parent, rows, 0, parent.object == object)?;
            }
        }
        Ok(())
    }

    /// Whether the statement can violate a foreign key while it deletes rows of `object`.
    fn may_violate(&mut self, object: ObjectId, shape: &TableShape) -> Result<bool, Opaque> {
        Ok(self.statement.any_defers_keys
            || self.statement.will_write.len() > 1
            || !self.references(object, shape, false)?.is_empty())
    }

    /// Makes `rows`, whose values begin at number `first`, depend on their parents.
    fn link_parents(
        &mut self,
        parent: &Reference,
        rows: &mut [Part],
        first: usize,
        is_own_table: bool,
    ) -> Result<(), Opaque> {
        let size = self.statement.rows.size;
        let parents = self.read(parent.object, &parent.shape).parts;
        self.statement.rows.size = size;
        let is_unwritten = self.objects[parent.object].uses.is_empty();
        let is_by_id = Vec::from_iter(parent.shape.rowid()) == parent.other && !is_own_table;
        let before_kept = self.parts_before_kept(parent.object).filter(|_| is_by_id);
        for row in rows {
            // A row has reached the parent whose kept id it has read. Any other reference to such a parent was linked when it
            // was written.
            let is_reached =
                first == 0 || row.values[first + parent.own[0]].id_of == Some(parent.object);
            for other in &parents[..before_kept.filter(|_| is_reached).unwrap_or(parents.len())] {
                let values: Vec<&Value> =
                    parent.own.iter().map(|at| &row.values[first + at]).collect();
                if values.iter().any(|value| value.is_null()) {
                    continue;
                }
                for mut link in
                    by_key(&values, other, &parent.other, (&parent.shape, &parent.other))
                {
                    if is_own_table && link.has_keys() && row.root() == other.root() {
                        link.reach = Reach::Ancestors;
                    } else if is_unwritten {
                        link.reach = Reach::Existence;
                    }
                    row.graft(&self.sources, other, &link)?;
                }
            }
        }
        Ok(())
    }

    /// Makes the rows of a table that refers to itself depend on their parents, which the same statement may insert.
    pub(super) fn link_own_parents(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
    ) -> Result<(), Opaque> {
        for parent in
            self.references(object, shape, true)?.iter().filter(|parent| parent.object == object)
        {
            let mut parts = self.objects[object].parts.clone();
            self.link_parents(parent, &mut parts, 0, true)?;
            self.objects[object].parts = parts;
        }
        Ok(())
    }

    /// A deferred foreign key is checked against the parents and the children as the whole file leaves them.
    pub(super) fn link_deferred_keys(&mut self, steps: &[Step]) -> Result<(), DbError> {
        if !steps.iter().any(|step| step.prefers_one_transaction) {
            return Ok(());
        }
        self.statement.checks_keys = true;
        self.link_each_result(Self::link_final_parents);
        self.link_each_result(Self::link_repairs);
        self.failure.take().map_or(Ok(()), Err)
    }

    fn link_each_result(
        &mut self,
        link: fn(&mut Self, ObjectId, &TableShape, &mut [Part]) -> Result<(), Opaque>,
    ) {
        for object in self.objects.keys() {
            let one = &self.objects[object];
            let Some(shape) = one.shape.clone().filter(|_| one.lasts() && !one.uses.is_empty())
            else {
                continue;
            };
            let mut parts = one.parts.clone();
            self.used.clear();
            // Without these links a slice may fail, and is then computed with all rows.
            if link(self, object, &shape, &mut parts).is_ok() {
                self.store(object, &shape, parts);
            }
        }
    }

    fn link_final_parents(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        parts: &mut [Part],
    ) -> Result<(), Opaque> {
        let parents = self.references(object, shape, true)?;
        let mut others = parents.iter().filter(|parent| parent.object != object);
        others.try_for_each(|parent| self.link_parents(parent, parts, 0, false))
    }

    /// Makes parents whose change has left orphans depend on the later statements that may repair these.
    fn link_repairs(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        parts: &mut [Part],
    ) -> Result<(), Opaque> {
        for child in self.references(object, shape, false)? {
            let is_repaired = self.orphaned.iter().any(|(parent, other, at)| {
                (*parent, *other) == (object, child.object)
                    && self.statements_from(at + 1).any(|(_, rows)| rows.writes.contains(other))
            });
            if !is_repaired || child.object == object {
                continue;
            }
            let children = self.read(child.object, &child.shape).parts;
            for part in &mut *parts {
                let loaded = part.nodes.clone();
                for other in &children {
                    let is_child = |at: &usize| Some(loaded[*at].source) == other.root();
                    let places: Vec<usize> = (0..loaded.len()).filter(is_child).collect();
                    if places.is_empty() {
                        part.graft(&self.sources, other, &Link::default())?;
                    }
                    for at in places {
                        let link = Link::to_same_row(at, &self.sources[loaded[at].source]);
                        part.graft(&self.sources, other, &link)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Traces what foreign key actions write for `rows`.
    pub(super) fn run_actions(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        event: &Event,
        rows: &[Part],
    ) -> Result<(), Opaque> {
        for child in self.references(object, shape, false)? {
            if child.is_concerned(event) && child.action(event) != Action::Check {
                if child.object == object {
                    return Err(Opaque("a foreign key action writes the table itself"));
                }
                self.within(String::new(), |this| this.act(&child, shape, event, rows))?;
            }
        }
        Ok(())
    }

    /// The parts of a child table, and the same once they depend on those of `rows` that are their parents.
    fn children_of(
        &mut self,
        child: &Reference,
        parent: &TableShape,
        rows: &[Part],
    ) -> Result<(Vec<Part>, Vec<Part>), Opaque> {
        let mut before = self.read(child.object, &child.shape).parts;
        for part in &mut before {
            part.values.truncate(child.shape.columns.len());
        }
        let mut linked = before.clone();
        for part in &mut linked {
            for row in rows {
                let values: Vec<&Value> = child.other.iter().map(|at| &part.values[*at]).collect();
                for link in by_key(&values, row, &child.own, (parent, &child.own)) {
                    part.graft(&self.sources, row, &link)?;
                }
                self.shared.extend(&row.volatile);
            }
        }
        Ok((before, linked))
    }

    /// A foreign key action on the children of `rows`, which are rows of the table `parent`.
    fn act(
        &mut self,
        child: &Reference,
        parent: &TableShape,
        event: &Event,
        rows: &[Part],
    ) -> Result<(), Opaque> {
        let width = child.shape.columns.len();
        let (before, mut written) = self.children_of(child, parent, rows)?;
        for part in &mut written {
            part.is_exact = false;
        }
        if matches!(event, Event::Delete) && child.action(event) == Action::Cascade {
            return self.remove_rows(child.object, &child.shape, &before, written, false);
        }
        let keys = self.references(child.object, &child.shape, true)?;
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
        let chosen: Vec<Chosen> = before.iter().map(|_| Chosen::Where(Value::default())).collect();
        self.change_rows(
            child.object,
            &child.shape,
            &before,
            (child.other.clone(), &chosen),
            written,
        )
    }
}
