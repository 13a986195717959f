//! Describes the copy of each computed table that the file leaves, and the indexes that are built before the switch.
//!
//! A plain copy keeps the hidden rowids of its source, unless a later statement names a rowid, or
//! `SQLite` would read the source through an index and a later statement writes rows.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::flow::{Flow, Slicing};
use super::plan::{CopyLayout, CopyPlan, Plan, Prebuilt};
use crate::analyse::rehearse::copy_schema;
use crate::connection::Equipment;
use crate::cutover::special::inherited_indexes::Inheritance;
use crate::cutover::special::{assigned_ids, search_index};
use crate::cutover::tables::storage::Storage;
use crate::db::quote::ident;
use crate::db::{self, Doing};
use crate::job::btree::schema;
use crate::job::btree::twin::Index;
use crate::job::error::Result;
use crate::lineage::index_types::{ObjectId, StepId};
use crate::lineage::{Facts, Kind, Operation, Role, TableShape, Use};
use crate::migration::script::ParsedSql;
use crate::text::index::CreateIndex;

impl Plan {
    pub(crate) fn add_copies(
        &mut self,
        live: &Connection,
        facts: &mut Facts,
        scratch: &Connection,
        mut shared: BTreeSet<usize>,
        unread: &BTreeSet<usize>,
    ) -> Result<()> {
        let lasting: Vec<ObjectId> =
            self.computed.iter().copied().filter(|at| self.objects[*at].lasts()).collect();
        let users = |at: &usize| {
            lasting
                .iter()
                .filter(|object| self.objects[**object].uses.contains(&Use::Operation(*at)))
                .filter(|object| !self.ignores_varying_values(**object, *at))
                .count()
        };
        shared.extend(self.volatile.iter().filter(|at| users(at) > 1));
        shared.retain(|at| !unread.contains(at));
        for object in lasting {
            let one = &self.objects[object];
            let Some(shape) = one.shape.clone() else { continue };
            let operations = || {
                one.uses
                    .iter()
                    .filter_map(|used| if let Use::Operation(at) = used { Some(*at) } else { None })
            };
            let last =
                operations().next_back().map_or(StepId::FIRST, |at| self.operations[at].step);
            let is_shared = operations().any(|at| shared.contains(&at));
            let slicing = if is_shared { Slicing::Forbidden } else { Slicing::Allowed };
            let flow = Flow::new(live, facts, &self.sources, one, &shape, slicing)?;
            let keeps_stored =
                one.source.is_some() && !assigned_ids::reach_generated_column(&shape, &flow);
            let layout = match &one.kind {
                Kind::Search(search) => CopyLayout::Search(search.clone()),
                _ if keeps_stored => CopyLayout::Table(Storage::read_verbatim(scratch, &shape)?),
                _ => CopyLayout::Table(Storage::read(scratch, &shape)?),
            };
            let why = match &layout {
                CopyLayout::Table(storage) => why_no_copy(scratch, storage, &shape),
                CopyLayout::Search(_) => search_index::why_no_copy(self, scratch, &one.name)?,
            };
            self.obstacle = self.obstacle.take().or(why.map(|why| (last, why)));
            let opaque = operations().find_map(|at| match &self.operations[at] {
                Operation { step, role: Role::Rows(rows), .. } => Some((*step, rows.opaque?)),
                _ => None,
            });
            let other = if is_shared {
                "other rows read its random values or its new ids"
            } else {
                "each of its rows depends on many others"
            };
            let writes = |at: &usize| matches!(self.operations[*at].role, Role::Rows(_));
            let writer = operations().rfind(writes).map_or(last, |at| self.operations[at].step);
            let why_whole = (flow.is_whole() && !flow.nodes.is_empty())
                .then(|| opaque.unwrap_or((writer, other)));
            let mut columns = shape.key();
            let is_copied = |at: &usize| {
                let column = &shape.columns[*at];
                (!column.is_generated || keeps_stored && column.is_stored)
                    && !shape.key().contains(at)
            };
            columns.extend((0..shape.columns.len()).filter(is_copied));
            self.copies.push(CopyPlan {
                object,
                name: one.name.clone(),
                former_name: one.former_name.clone(),
                shape,
                layout,
                columns,
                flow,
                inheritance: Inheritance::default(),
                kept: None,
                roll_up: None,
                copied_cells: Vec::new(),
                why_whole,
            });
        }
        Ok(())
    }

    pub(crate) fn add_prebuilt(
        &mut self,
        schema: &Connection,
        equipment: &Equipment,
    ) -> Result<()> {
        let mut before = None;
        for (at, operation) in self.operations.iter().enumerate() {
            let Role::CreateIndex { object, name, .. } = &operation.role else { continue };
            let is_kept = !self.computed.contains(object) && !self.is_small(*object);
            let Some(source) = self.objects[*object].source.filter(|_| is_kept) else { continue };
            let before = match &mut before {
                Some(before) => before,
                None => before.insert(copy_schema(schema, equipment)?),
            };
            // The file may drop something of that name first.
            let (ours, table) = ("_dotfill_prebuilt", &self.sources[source].table.name);
            let text = stored_index(&operation.sql, ours);
            db::absent::imitate(before, &format!("DROP INDEX IF EXISTS {ours}; {text}"))
                .doing("rehearse an index")?;
            if let Some(index) = schema::Object::named(before, ours)? {
                let index = Index { name: name.to_string(), ..Index::read(before, table, &index)? };
                self.prebuilt.push(Prebuilt { operation: at, source, index });
            }
        }
        Ok(())
    }
}

/// The text that `SQLite` stores for a `CREATE INDEX`, with `name` in place of its own unless that is empty.
pub(crate) fn stored_index(sql: &ParsedSql, name: &str) -> String {
    let name = Some(name).filter(|name| !name.is_empty());
    CreateIndex::parse(sql).map_or_default(|index| index.stored_sql(name))
}

/// Why the b-trees of a table cannot be built here, if they cannot.
fn why_no_copy(scratch: &Connection, storage: &Storage, shape: &TableShape) -> Option<String> {
    let table = shape.table.sql();
    if !storage.has_twin(shape) {
        return Some(format!(
            "table {table} has a UNIQUE constraint and a descending key without a rowid"
        ));
    }
    storage.indexes.iter().find_map(|index| {
        let error = scratch.prepare(&index.twin("_dotfill_tried", &shape.table.name).sql).err()?;
        Some(format!(
            "index {} needs something that only the application has: {}",
            ident(&index.name),
            db::expr::plain(&error)
        ))
    })
}
