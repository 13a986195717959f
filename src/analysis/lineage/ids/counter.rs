//! The `AUTOINCREMENT` counters that an `INSERT` raises. The switch raises them in its place.

use super::super::context::Catalog;
use super::super::model::{Counter, Part, TableShape};
use crate::db::{DbError, KeyKind};
use crate::lineage::index_types::{ObjectId, SourceId};

/// Whether a table has `AUTOINCREMENT`.
pub(crate) fn has_counter(catalog: &Catalog<'_>, object: ObjectId) -> Result<bool, DbError> {
    let sql = catalog.definition("table", &catalog.objects[object].name)?;
    Ok(sql.is_some_and(|sql| sql.mentions(&["autoincrement"])))
}

/// The counter of a table with `AUTOINCREMENT`, for an `INSERT` of which nothing more is known.
pub(crate) fn counter_of(
    catalog: &Catalog<'_>,
    object: ObjectId,
) -> Result<Option<Counter>, DbError> {
    let name = catalog.objects[object].name.clone();
    Ok(has_counter(catalog, object)?.then_some(Counter {
        object,
        name: name.into(),
        source: None,
        assigns: true,
    }))
}

/// The source whose every rowid these rows have, if there is one.
pub(crate) fn copied_source(
    catalog: &Catalog<'_>,
    shape: &TableShape,
    added: &[Part],
) -> Option<SourceId> {
    let [part] = added else { return None };
    let (root, id) = (part.root()?, part.values[shape.columns.len() + shape.rowid()?].rooted()?);
    let table = &catalog.sources[root].table;
    let is_rowid = table.key_kind != KeyKind::WithoutRowid && table.scan.terms[0].sql == id.sql;
    (is_rowid && part.is_exact && part.filter.is_empty()).then_some(root)
}
