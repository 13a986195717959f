//! Rewrites a `CREATE TABLE` so that the table checks each row as before, but has no b-tree of unique keys.

use crate::db::quote::{all, ident};
use crate::db::{KeyKind, Table};
use crate::text::tokens::Tokens;

/// The `definition` of `table` with rowids, and without `UNIQUE` and `PRIMARY KEY`. With `keeps_rowid`, an
/// `INTEGER PRIMARY KEY` stays. The definition must have no `ON CONFLICT`.
pub(super) fn without_keys(definition: &str, table: &Table, keeps_rowid: bool) -> Option<String> {
    let tokens = Tokens::new(definition).ok()?;
    let open = tokens.find(tokens.all(), "(")?;
    let mut edits = Vec::new();
    for at in tokens.outer(tokens.inside(open)) {
        let is_key =
            tokens.is(at, "primary") && !(keeps_rowid && table.key_kind == KeyKind::Integer);
        if !is_key && !tokens.is(at, "unique") {
            continue;
        }
        let mut end = tokens.skip(at + 1, "key");
        if tokens.is(end, "(") {
            end = tokens.close(end) + 1;
        }
        end = ["asc", "desc", "autoincrement"].iter().fold(end, |end, word| tokens.skip(end, word));
        // A key may imply NOT NULL. CHECK is valid for a column and for the table, also after a name.
        let required = table.columns.iter().filter(|column| {
            is_key && column.key_position > 0 && (column.not_null || !keeps_rowid)
        });
        let conditions = required.map(|column| format!("{} NOTNULL", ident(&column.name)));
        let check = format!(" CHECK ({}) ", all(conditions.chain(["1".to_owned()])));
        edits.push((tokens.bytes(&(at..end)), check));
    }
    let options = tokens.bytes(&(tokens.close(open)..tokens.all().end));
    edits.push((options, if table.strict { ") STRICT" } else { ")" }.to_owned()));
    Some(tokens.replaced(edits))
}
