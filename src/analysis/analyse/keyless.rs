//! The definition of a table without the constraints that have an index.

use crate::db::KeyKind;
use crate::text::edit::replace_ranges;
use crate::text::table::ConstraintKind::{OnConflict, PrimaryKey, Unique};
use crate::text::table::CreateTable;

/// Returns `None` if the table has a conflict clause. A key that is the rowid stays.
pub fn without_keys(definition: &str, key: KeyKind) -> Option<String> {
    let table = CreateTable::parse(definition).filter(|table| !table.has(OnConflict))?;
    let keys = table.constraints.into_iter();
    let keys =
        keys.filter(|one| one.kind == Unique || one.kind == PrimaryKey && key == KeyKind::Rowid);
    Some(replace_ranges(
        definition,
        keys.map(|one| (one.bytes, " CHECK (1) ".to_owned())).collect(),
    ))
}
