//! What the rows of a delta segment belong to, against the table that a replica has.

use crate::db::quote::list;
use crate::db::{Affinity, KeyColumn};
use crate::derived::kind::Subject;
use crate::exchange::segment::{KeyShape, Shape};
use crate::migration::{Change, Migration};

/// The shape of a change; without a key if none of its rows are shipped.
pub(crate) fn shape_of(subject: &Subject, shipped: bool) -> Shape {
    let table = subject.table();

    let key = |key: &KeyColumn| KeyShape {
        name: key.name.to_string(),
        type_name: table.column(&key.name).map_or(String::new(), |c| c.type_name.clone()),
        collation: key.collation.clone(),
    };
    Shape {
        table: table.name.to_string(),
        column: subject.name().to_owned(),
        type_name: subject.form().to_owned(),
        strict: table.strict,
        sets: subject.as_set().is_some(),
        key: table.key.iter().filter(|_| shipped).map(key).collect(),
    }
}

/// The shapes of all changes of `migration`. `of_values` has those of its columns and sets, in
/// their order. An index has no rows to ship: its shape only keeps the positions of the others.
pub(crate) fn with_indexes(migration: &Migration, of_values: Vec<Shape>) -> Vec<Shape> {
    let mut of_values = of_values.into_iter();
    let shape = |change: &Change| match change {
        Change::Index(index) => Some(Shape {
            table: index.table.clone(),
            column: index.name.clone(),
            type_name: "index".to_owned(),
            strict: false,
            sets: false,
            key: Vec::new(),
        }),
        _ => of_values.next(),
    };
    migration.changes.iter().filter_map(shape).collect()
}

/// Whether rows of that shape are shipped.
pub(crate) fn is_shipped(shape: &Shape) -> bool {
    !shape.key.is_empty()
}

/// How the table that is here differs from the one that the rows are of; `None` if it does not.
pub(crate) fn misfit(there: &Shape, here: &Shape) -> Option<String> {
    let of = |shape: &Shape| {
        let what = if shape.sets { "sets" } else { "values" };
        format!("{what} of {}.{}", shape.table, shape.column)
    };
    if !of(there).eq_ignore_ascii_case(&of(here)) {
        return Some(format!("they are {}", of(there)));
    }
    let affinity = |shape: &Shape, name: &str| Affinity::of(name, shape.strict);
    // What sets were translated from does not matter.
    if !here.sets && affinity(there, &there.type_name) != affinity(here, &here.type_name) {
        let (column, theirs, ours) = (&there.column, &there.type_name, &here.type_name);
        return Some(format!("column {column} has type {theirs:?} there and {ours:?} here"));
    }
    let key = |shape: &Shape| {
        let column = |key: &KeyShape| {
            let affinity = affinity(shape, &key.type_name);
            format!("{} {affinity:?} {}", key.name.to_ascii_lowercase(), key.collation)
        };
        list(shape.key.iter().map(column))
    };
    let (theirs, ours) = (key(there), key(here));
    (theirs != ours).then(|| format!("the key is ({theirs}) there and ({ours}) here"))
}
