//! The result columns of a query: their names, and what a compound query makes of their values.

use sqlite3_parser::ast::{As, Expr, ResultColumn};

use super::scope::unquoted;
use super::select::Relation;
use super::value::{Class, Lineage, Value};

/// What is known of a column that has all of `values`: only how it compares.
pub(super) fn common<'v>(values: impl Iterator<Item = &'v Value>) -> Value {
    let collation = values.map(|one| one.collation.clone()).reduce(|all, one| all.or(&one));
    Value { collation: collation.unwrap_or_default(), ..Value::default() }
}

/// Makes `values` those of one column of a compound query. The affinity of one arm may convert the numbers of another.
pub(super) fn unite(values: &mut [&mut Value]) {
    let collation = common(values.iter().map(|one| &**one)).collation;
    let class = |value: &Value| value.lineage.as_ref().map(|one| one.class);
    let may_convert = |class: &Option<Class>| !matches!(class, Some(Class::Null | Class::Text));
    let classes: Vec<_> = values.iter().map(|one| class(one)).filter(may_convert).collect();
    let is_mixed = classes.iter().any(|one| *one != classes[0]);
    for value in values {
        let is_kept = !is_mixed || !may_convert(&class(value));
        let lineage = value.lineage.take().filter(|_| is_kept);
        value.lineage = lineage.map(|one| Lineage { is_pure: false, ..one });
        value.collation = collation.clone();
    }
}

/// The name of a result column without an alias; empty if it has only its text.
pub(super) fn column_name(expr: &Expr<'_>) -> String {
    match expr {
        Expr::Id(id) => unquoted(id.0),
        Expr::Name(name) | Expr::Qualified(_, name) | Expr::DoublyQualified(.., name) => {
            unquoted(name.0)
        }
        Expr::Parenthesized(inner) if inner.len() == 1 => column_name(&inner[0]),
        Expr::Collate(inner, _) => column_name(inner),
        _ => String::new(),
    }
}

/// The aliases of the result columns of an arm.
pub(super) fn aliases(columns: &[ResultColumn<'_>]) -> Vec<String> {
    let alias = |column: &ResultColumn<'_>| match column {
        ResultColumn::Expr(_, Some(As::As(name) | As::Elided(name))) => Some(unquoted(name.0)),
        _ => None,
    };
    columns.iter().filter_map(alias).collect()
}

pub(super) fn renamed(
    mut relation: Relation,
    columns: Option<&[sqlite3_parser::ast::IndexedColumn<'_>]>,
) -> Relation {
    if let Some(columns) = columns.filter(|columns| columns.len() == relation.names.len()) {
        relation.names = columns.iter().map(|column| unquoted(column.col_name.0)).collect();
    }
    relation
}
