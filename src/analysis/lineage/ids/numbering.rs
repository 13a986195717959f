//! Ids that `SQLite` assigns to many rows and that later statements read, as when a column becomes a lookup table.
//!
//! Such an id depends on all rows before it. Once it is kept for its row (see [`crate::cutover::special::assigned_ids::kept`]), it only
//! depends on the columns that identify that row.

use super::super::context::{Catalog, StatementState};
use super::super::model::{
    Anchor, IdOf, Kind, Link, Nulls, Operation, Part, SortKey, TableShape, Target, Use, Value,
    is_function_of, link_group, statements_from,
};
use crate::db::KeyKind;
use crate::db::foreign_keys::references_to;
use crate::db::quote::ident;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::ObjectId;

/// The statements that have let `SQLite` assign the ids of a table.
#[derive(Clone, Debug)]
pub struct Assigning {
    /// The first such operation, and the query for the highest id before it.
    first: usize,
    floor: String,
    /// How many parts the table had before.
    given: usize,
    /// Those of the operations that are an `INSERT` into the table itself.
    inserts: Vec<usize>,
}

/// The rows of a table whose ids are kept.
#[derive(Clone, Debug)]
pub struct Numbering {
    pub object: ObjectId,
    /// Before operation number `first`, the query `floor` finds the highest id that is not assigned.
    pub first: usize,
    pub floor: String,
    /// The first operation that reads the ids. The names below are valid just before it; those of columns are SQL.
    pub reader: usize,
    pub table: String,
    pub rowid: String,
    /// The columns that identify a row. Rows that agree in them are in the same slices, and keep their order.
    pub key: Vec<String>,
    /// Whether rows may agree in the key and differ otherwise.
    pub is_ranked: bool,
    given: usize,
}

/// What happens to a statement that reads the assigned ids of many rows.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum IdPolicy {
    /// Each row keeps the id that it first gets, where that is known to be right.
    #[default]
    Keep,
    /// The statement depends on all rows.
    ComputeWhole,
}

/// The tables of a file whose assigned ids are kept.
pub(crate) struct Numberings {
    pub policy: IdPolicy,
    pub all: Vec<Numbering>,
}

impl Numberings {
    /// Tries to give the rows of `object` the same assigned ids in every slice. Returns whether it has.
    pub fn stabilise_ids(
        &mut self,
        catalog: &mut Catalog<'_>,
        statement: &StatementState<'_>,
        operations: &[Operation],
        object: ObjectId,
    ) -> bool {
        share_small_table(catalog, object)
            || self.keep_ids(catalog, statement, operations, object).is_some()
    }

    /// Whether the assigned ids of `object` are kept.
    pub fn keeps_ids_of(&self, object: ObjectId) -> bool {
        self.all.iter().any(|one| one.object == object)
    }

    /// Keeps the assigned ids of `object` from the running statement on. `None` if that is not known to be right.
    fn keep_ids(
        &mut self,
        catalog: &mut Catalog<'_>,
        statement: &StatementState<'_>,
        operations: &[Operation],
        object: ObjectId,
    ) -> Option<()> {
        let one = catalog.objects[object].clone();
        let (shape, assigning) = (one.shape?, one.assigning?);
        let (rowid, given) = (shape.rowid()?, assigning.given);
        let mut parts = one.parts;
        let (older, assigned) = parts.split_at_mut_checked(given)?;
        // A hidden rowid that is read serves as a rank, which must be exact.
        let is_possible = self.policy == IdPolicy::Keep
            && matches!(one.kind, Kind::Table)
            && shape.table.key_kind == KeyKind::Integer
            && !self.keeps_ids_of(object)
            && assigned.iter().all(|part| part.values[rowid].is_assigned)
            && is_undisturbed(catalog, statement, operations, object, &assigning)
            && (given == 0 || catalog.stored_triggers(&one.name).ok()?.is_empty());
        let key = Some(identifying_columns(catalog, &shape, assigned))
            .filter(|key| is_possible && !key.is_empty())?;
        link_group(&catalog.sources, assigned, &key, Nulls::Equal).ok()?;
        for part in assigned {
            // An older row may take an id that is kept.
            for other in &*older {
                part.depend_on(&catalog.sources, other, &Link::default()).ok()?;
            }
            part.values[rowid].is_assigned = false;
        }
        for part in &mut parts {
            part.values[rowid].id_of = Some(IdOf::Kept(object));
        }
        let is_other = |at: usize| at != rowid && !key.contains(&at);
        let is_ranked = (0..shape.columns.len()).any(is_other)
            && !shape.plain_unique_keys().any(|unique| unique.iter().all(|at| key.contains(at)));
        self.all.push(Numbering {
            object,
            first: assigning.first,
            floor: assigning.floor,
            reader: operations.len(),
            table: one.name.into(),
            rowid: shape.column_sql(rowid),
            key: key.iter().map(|at| shape.column_sql(*at)).collect(),
            is_ranked,
            given,
        });
        catalog.objects[object].parts = parts;
        catalog.objects[object].uses.insert(Use::Numbering(self.all.len() - 1));
        Some(())
    }

    /// How many parts of `object` come before those with kept ids, if nothing has written it since these were first read.
    pub fn parts_before_kept(
        &self,
        statement: &StatementState<'_>,
        operations: &[Operation],
        object: ObjectId,
    ) -> Option<usize> {
        let numbering = self.all.iter().find(|one| one.object == object)?;
        let is_written = statement.will_write.contains(&object)
            || statements_from(operations, numbering.reader)
                .any(|(_, rows)| rows.writes.contains(&object));
        (!is_written).then_some(numbering.given)
    }
}

/// Notes that the running statement adds rows with assigned ids to its target.
pub(super) fn note_assigning(
    catalog: &mut Catalog<'_>,
    statement: &StatementState<'_>,
    target: &Target<'_>,
) {
    let (shape, is_direct) = (&target.shape, target.fired.is_none());
    let (at, object) = (statement.operation, &mut catalog.objects[target.object]);
    let is_assigned = |part: &Part| part.values.iter().any(|value| value.is_assigned);
    if !object.parts.iter().any(is_assigned) {
        let (rowid, table) = (shape.table.scan.columns(), ident(&object.name));
        let floor = format!("SELECT max({rowid}) FROM main.{table}");
        object.assigning =
            Some(Assigning { first: at, floor, given: object.parts.len(), inserts: Vec::new() });
    }
    object.assigning.iter_mut().for_each(|one| one.inserts.extend(is_direct.then_some(at)));
}

/// If a table derives from few rows, makes each of its rows depend on all of them: its new ids are then the same in
/// every slice. Returns whether that has changed anything.
fn share_small_table(catalog: &mut Catalog<'_>, object: ObjectId) -> bool {
    let parts = &catalog.objects[object].parts;
    let values = parts.first().map_or_default(|part| part.values.clone());
    let values = values.iter().map(|value| Value { is_assigned: false, ..value.without_lineage() });
    let has_new_ids = parts.iter().any(|part| part.values.iter().any(|value| value.is_assigned));
    match Part::of_all(&catalog.sources, parts, values.collect()) {
        Ok(all) if has_new_ids && catalog.largest_source(parts) <= thresholds().shared_rows => {
            catalog.objects[object].parts = vec![all];
        }
        _ => return false,
    }
    true
}

/// Whether no foreign key has relied on the assigned ids so far, and all of them are above the older ones.
fn is_undisturbed(
    catalog: &Catalog<'_>,
    statement: &StatementState<'_>,
    operations: &[Operation],
    object: ObjectId,
    assigning: &Assigning,
) -> bool {
    let first = if statement.any_defers_keys { 0 } else { assigning.first };
    let references = references_to(&catalog.scratch, &catalog.objects[object].name);
    let has_children = !references.is_ok_and(|keys| keys.is_empty());
    statements_from(operations, first).all(|(at, rows)| {
        let only_inserts = assigning.inserts.contains(&at) && rows.writes.len() == 1;
        let may_refer = has_children && rows.reads.contains(&object);
        let may_lower =
            assigning.given > 0 && rows.writes.contains(&object) && at >= assigning.first;
        only_inserts || !may_refer && !may_lower
    })
}

/// The columns by which rows keep their ids: as few as possible, so that a write to another one changes no id.
///
/// Two kinds are safe. One column names the source row, and the rows are sorted by nothing but that column or the
/// source's key. Or each row stands for a group of source rows, as in a lookup table. Otherwise there are none.
fn identifying_columns(catalog: &Catalog<'_>, shape: &TableShape, parts: &[Part]) -> Vec<usize> {
    let Some(first) = parts.first() else { return Vec::new() };
    let sql = |part: &Part, at: usize| Some(part.values[at].rooted()?.sql.clone());
    let is_constant = |value: &Value| value.rooted().is_some_and(|one| one.node.is_none());
    let candidates: Vec<usize> = (0..shape.columns.len())
        .filter(|at| parts.iter().all(|part| sql(part, *at).is_some()))
        .filter(|at| !parts.iter().all(|part| is_constant(&part.values[*at])))
        .collect();
    let names_root = |at: &&usize| {
        parts.iter().all(|part| {
            let named = Vec::from_iter(sql(part, **at));
            part.is_not_null(&part.values[**at])
                && part.root().is_some_and(|root| catalog.sources[root].is_named_by(&named))
        })
    };
    let own_key = |part: &Part| Some(catalog.sources[part.root()?].table.scan.columns());
    let is_own_key = |at: &&usize| parts.iter().all(|part| sql(part, **at) == own_key(part));
    let naming = || candidates.iter().filter(names_root);
    if let Some(&at) = naming().find(is_own_key).or_else(|| naming().next()) {
        let is_stable = |part: &Part| {
            let fixed = [own_key(part), sql(part, at)].map(|sql| sql.map(SortKey::Root));
            part.sorted_by.iter().all(|term| fixed.iter().flatten().any(|one| one == term))
        };
        return Vec::from_iter(parts.iter().all(is_stable).then_some(at));
    }
    let groups = first.nodes.iter().filter(|node| node.anchor == Anchor::Node(0));
    let grouping: Vec<&String> = groups
        .flat_map(|node| &node.keys)
        .filter_map(|key| (key.from == key.to).then_some(&key.to))
        .chain(&first.alike)
        .collect();
    let stores =
        |at: usize, term: &str| first.values[at].rooted().is_some_and(|own| own.stores(term));
    let is_grouping = |at: &usize| grouping.iter().any(|term| stores(*at, term));
    // A column such as `min(name)` decides a term such as `lower(name)`, so no other group has its value.
    let is_term = |term: &&&String| candidates.iter().any(|at| stores(*at, term));
    let terms: Vec<&&String> = grouping.iter().filter(|term| !is_term(term)).collect();
    let decides_term = |at: &usize| {
        let Some(sql) = sql(first, *at) else { return false };
        terms.iter().any(|term| term.contains(&sql) && is_function_of(term, std::iter::once(&sql)))
    };
    candidates.iter().copied().filter(|at| is_grouping(at) || decides_term(at)).collect()
}
