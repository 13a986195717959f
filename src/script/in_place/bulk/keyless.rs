//! Rewrites a `CREATE TABLE` so that the table checks each row as before, but has no b-tree of unique keys.

use crate::db::quote::{all, ident};
use crate::db::{KeyKind, Table};
use crate::text::edit::replace_ranges;
use crate::text::table::{ConstraintKind, CreateTable};

/// The `definition` of `table` with rowids, and without `UNIQUE` and `PRIMARY KEY`. With `keeps_rowid`, an
/// `INTEGER PRIMARY KEY` stays. The definition must have no `ON CONFLICT`.
pub(super) fn without_keys(definition: &str, table: &Table, keeps_rowid: bool) -> Option<String> {
    let form = CreateTable::parse(definition)?;
    let mut edits = Vec::new();
    for constraint in form.constraints {
        let is_key = constraint.kind == ConstraintKind::PrimaryKey
            && !(keeps_rowid && table.key_kind == KeyKind::Integer);
        if !is_key && constraint.kind != ConstraintKind::Unique {
            continue;
        }
        // A key may imply NOT NULL. CHECK is valid for a column and for the table, also after a name.
        let required = table.columns.iter().filter(|column| {
            is_key && column.key_position > 0 && (column.not_null || !keeps_rowid)
        });
        let conditions = required.map(|column| format!("{} NOTNULL", ident(&column.name)));
        let check = format!(" CHECK ({}) ", all(conditions.chain(["1".to_owned()])));
        edits.push((constraint.bytes, check));
    }
    let options = definition.len() - form.options.len()..definition.len();
    edits.push((options, if table.strict { " STRICT" } else { "" }.to_owned()));
    Some(replace_ranges(definition, edits))
}
