//! Finds the columns by which an `UPDATE .. FROM` chooses the row that its values come from.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::{Batched, TWIN, reads};
use crate::db::Table;
use crate::db::quote::list;
use crate::text::clauses::Body;
use crate::text::select::split_terms;

/// Returns those columns of `table`, whose twin must exist. If that cannot be decided, it returns all that are read.
pub(super) fn find(batched: &Batched, table: &Table, scratch: &mut Connection) -> BTreeSet<String> {
    let Body::Update { from: Some(_), filter, .. } = &batched.clauses.body else {
        return BTreeSet::new();
    };
    let alone = batched.query.without_joins();
    let mut needs_join = |expression: &String| {
        alone.expression_over(TWIN, expression).is_none_or(|sql| reads(scratch, &sql).is_err())
    };
    let terms = filter.condition.iter().flat_map(|condition| split_terms(condition, "and"));
    let joining = list(terms.map(|term| format!("({term}\n)")).filter(&mut needs_join));
    if joining.is_empty() || !batched.list_values().is_some_and(|values| needs_join(&values)) {
        return BTreeSet::new();
    }
    match batched.query.expression_over(TWIN, &joining).map(|sql| reads(scratch, &sql)) {
        Some(Ok(mut read)) => {
            let own = Vec::from_iter(read.remove(TWIN).unwrap_or_default());
            table.with_bases(&own).into_iter().collect()
        }
        _ => batched.other_reads.get(table.name.as_str()).cloned().unwrap_or_default(),
    }
}
