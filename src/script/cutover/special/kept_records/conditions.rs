//! The conditions over the former table that find a row which a rebuild would change or refuse.
//!
//! They ask `typeof`, and not `IS NULL`, which `SQLite` answers from the definition of a `NOT NULL` column.

use rusqlite::Connection;

use crate::cutover::tables::storage::Storage;
use crate::db::quote::chain;
use crate::db::{self, Affinity, DbError};
use crate::job::btree::twin::unqualified;
use crate::lineage::TableShape;
use crate::migration::script::{ParsedSql, Statement};
use crate::text::table::{ConstraintKind, CreateTable};

/// The functions that mean the same in a query as in a `CHECK`, and the tokens that a parenthesis may follow.
const SAME_IN_QUERIES: &str = "abs coalesce ifnull iif instr json_type json_valid length lower ltrim nullif rtrim substr \
    trim typeof upper and between case cast else in is not or then when ( , = < > + - * / %";

/// The default by which a table shows that a record lacks a field. A stored value that equals it only causes a copy.
const MISSING: &str = "x'646f7466696c6c3a206e6f206669656c64'";

/// A new table into which the file moves all rows.
pub(super) struct Hop<'p> {
    pub shape: &'p TableShape,
    /// Its `CREATE TABLE`, and the `INSERT`.
    pub definition: &'p ParsedSql,
    pub statement: &'p Statement,
    /// The columns in which the `INSERT` replaces NULL.
    pub filled: Vec<usize>,
}

/// That the file would store another value in a row.
pub(super) fn changes(old: &TableShape, hops: &[Hop<'_>]) -> String {
    any((0..old.table.columns.len()).map(|at| changes_value(old, hops, at)))
}

/// That a row would change or may fail; `None` unless a query can tell.
pub(super) fn suspect(old: &TableShape, hops: &[Hop<'_>]) -> Option<String> {
    let mut all = Vec::new();
    for (at, column) in old.columns.iter().enumerate().take(old.table.columns.len()) {
        let (value, usual) = (old.column_sql(at), usual_type(column.affinity));
        let refusals = hops.iter().map(|hop| refuses(hop.shape, at, &value));
        let unusual = any(refusals.chain([changes_value(old, hops, at)]));
        all.push(format!("typeof({value}) <> '{usual}' AND {unusual}"));
    }
    let last = hops.first()?.shape;
    for hop in hops {
        let columns = &last.columns[..hop.shape.table.columns.len()];
        for (at, column) in columns.iter().enumerate().skip(old.table.columns.len()) {
            let value = db::default_value(column.affinity, column.default.as_deref())?;
            all.push(refuses(hop.shape, at, &value.to_string()));
        }
        all.extend(violations(old, hop)?);
    }
    Some(any(all))
}

/// See [`super::KeptRecords::lengths`]. A record that is older than a column has no field for it, and shows its default.
/// So no record may lack a column whose default changes, and none may have a field in the place of an appended column.
pub(super) fn lengths(
    schema: &Connection,
    old: &TableShape,
    new: &TableShape,
) -> Result<Option<(Storage, String)>, DbError> {
    let (mut marked, mut all) = (new.clone(), Vec::new());
    for at in 0..new.table.columns.len() {
        let is_appended = at >= old.table.columns.len();
        if is_appended || old.columns[at].default != new.columns[at].default {
            marked.columns[at].default = Some(MISSING.to_owned());
            let test = if is_appended { "IS NOT" } else { "IS" };
            all.push(format!("{} {test} {MISSING}", new.column_sql(at)));
        }
    }
    (!all.is_empty()).then(|| Ok((Storage::read(schema, &marked)?, any(all)))).transpose()
}

/// The `CASE` keeps `SQLite` from searching an index for the conditions.
fn any(conditions: impl IntoIterator<Item = String>) -> String {
    let terms = conditions.into_iter().map(|sql| format!("({sql})"));
    format!("CASE WHEN {} THEN 1 ELSE 0 END", chain(terms, " OR "))
}

/// The type that a column never converts, and that it requires in a `STRICT` table.
fn usual_type(affinity: Affinity) -> &'static str {
    match affinity {
        Affinity::Integer | Affinity::Numeric => "integer",
        Affinity::Text => "text",
        Affinity::Real => "real",
        Affinity::Blob => "blob",
    }
}

/// A value does not fit the affinity of its own column if the type was edited in `sqlite_schema`.
fn changes_value(old: &TableShape, hops: &[Hop<'_>], at: usize) -> String {
    let value = old.column_sql(at);
    let is_number = format!("WHEN 'text' THEN +{value} = CAST({value} AS NUMERIC)");
    let converted = match old.columns[at].affinity {
        Affinity::Integer | Affinity::Numeric => {
            format!("{is_number} WHEN 'real' THEN {value} = CAST({value} AS INTEGER)")
        }
        Affinity::Real => is_number,
        Affinity::Text => "WHEN 'integer' THEN 1 WHEN 'real' THEN 1".to_owned(),
        Affinity::Blob => String::new(),
    };
    let is_filled = u8::from(hops.iter().any(|hop| hop.filled.contains(&at)));
    format!("CASE typeof({value}) WHEN 'null' THEN {is_filled} {converted} END")
}

/// That `NOT NULL` or `STRICT` refuses `value` in column number `at`.
fn refuses(shape: &TableShape, at: usize, value: &str) -> String {
    let (column, declared) = (&shape.columns[at], &shape.table.columns[at]);
    let is_typed = shape.table.strict && !declared.type_name.eq_ignore_ascii_case("any");
    format!(
        "CASE typeof({value}) WHEN 'null' THEN {} WHEN '{}' THEN 0 ELSE {} END",
        u8::from(column.is_not_null),
        usual_type(column.affinity),
        u8::from(is_typed)
    )
}

/// For each `CHECK` of a hop, that a row violates it. `None` if the hop checks anything that a query cannot.
fn violations(old: &TableShape, hop: &Hop<'_>) -> Option<Vec<String>> {
    let (table, pragmas) = (CreateTable::parse(hop.definition)?, &hop.statement.settings.pragmas);
    if hop.statement.foreign_keys && table.has(ConstraintKind::ForeignKey)
        || pragmas.iter().any(|(_, value, default)| value != default)
    {
        return None;
    }
    let appended = hop.shape.table.columns[old.table.columns.len()..].iter();
    let appended: Vec<&str> = appended.map(|column| column.name.as_str()).collect();
    let violation = |check: &str| {
        let sql = ParsedSql::new(check);
        let is_same = sql.calls().iter().all(|call| sql.tokens().is_any(call.at, SAME_IN_QUERIES))
            && !sql.has_any("regexp match collate current_time current_date current_timestamp")
            && !sql.mentions(&appended);
        is_same.then(|| format!("NOT ({})", unqualified(check, &table.name)))
    };
    table.checks().map(violation).collect()
}
