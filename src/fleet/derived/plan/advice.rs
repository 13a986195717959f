//! What the estimate must admit in words: why a way is closed, what clockless values owe, and if
//! something else would be cheaper.

use super::Way;
use crate::db::crdt::Layout;
use crate::db::quote::ident;
use crate::derived::kind::column::resolve::Resolved;
use crate::job::state::Strategy;
use crate::migration::ColumnChange;

/// Rows of more bytes than this are wide: rewriting them for one value is most of the work.
const WIDE_ROW_BYTES: u64 = 200;

/// Why `way` cannot be gone; `None` if it can.
pub(super) fn why_not(way: Way, change: &ColumnChange, resolved: &Resolved) -> Option<String> {
    let target = &resolved.target;
    let column = target.table.column(&target.column);
    let generated = column.is_some_and(|column| column.generated);
    let why = match way {
        _ if way.strategy() == Some(target.strategy) => return None,
        Way::Generated if change.writable => "applications may write the column (writable = true)",
        _ if generated && way != Way::Generated => {
            "the column is generated, and therefore read-only"
        }
        _ => &resolved.refused.iter().find(|(one, _)| Some(*one) == way.strategy())?.1,
    };
    Some(why.to_owned())
}

/// What values, or adds, that each replica derives for itself leave to be done.
pub(super) fn of_derived(replicated: bool, what: &str) -> Vec<String> {
    if !replicated {
        let copies = "this is a plain table: if the data is copied to other databases, run dotfill \
                      on each";
        return vec![copies.to_owned()];
    }
    vec![
        "run dotfill on every replica, then compare the output of `dotfill digest`".to_owned(),
        format!(
            "cr-sqlite's own sync does not carry the {what}: a replica that joins later runs the \
             migration itself, or gets them by `dotfill export` and `dotfill apply`, or starts as a \
             copy of a filled file"
        ),
    ]
}

/// What the chosen strategy leaves to be done or known.
pub(super) fn to_do(resolved: &Resolved) -> Vec<String> {
    let replicated = matches!(resolved.target.layout, Layout::CrSqlite(_));
    let only = |text: &str| vec![text.to_owned()];
    match resolved.target.strategy {
        Strategy::Replicate => only(
            "run dotfill on one replica: replication carries the values to the others and to those \
             that join later; the change records have version 0 and lose to every user write",
        ),
        Strategy::Default => only(
            "the value is part of the schema: every replica, including one that joins later, \
             needs the column with this default",
        ),
        Strategy::Generated => only(
            "the value is part of the schema: every replica, including one that joins later, \
             needs the same generated column",
        ),
        Strategy::Derive => {
            let mut owed = of_derived(replicated, "values");
            let more: &[&str] = match (replicated, resolved.environment.corrosion) {
                (false, _) => &[],
                (true, true) => &[
                    "if a user writes the value that is already there, no change record is made",
                    "the values get no clock rows, which saves about 40 bytes and a microsecond \
                     each: Corrosion's own schema change needs none, but a full \
                     crsql_commit_alter by hand would stamp the values as if a user had written \
                     them",
                ],
                (true, false) => &[
                    "if a user writes the value that is already there, no change record is made",
                    "each value gets a clock row at version 0, which takes about 40 bytes and a \
                     microsecond: without it a later crsql_commit_alter, for whatever column, \
                     would stamp the value as if a user had written it, and that can override a \
                     user's write on another replica",
                ],
            };
            owed.extend(more.iter().map(|text| (*text).to_owned()));
            owed
        }
    }
}

/// What the operator may want to know or do before the run.
pub(super) fn hints(resolved: &Resolved, row_bytes: u64, failure: Option<&str>) -> Vec<String> {
    let mut hints = Vec::new();
    if !resolved.target.strategy.writes_cells() {
        return hints;
    }
    let target = &resolved.target;
    let is_replicated = matches!(target.layout, Layout::CrSqlite(_));
    if resolved.environment.corrosion && is_replicated && target.strategy == Strategy::Derive {
        hints.push(
            "until `dotfill publish`, Corrosion's subscriptions do not show the derived values, \
             even after a change of the row or when a client subscribes again; /v1/updates \
             reports nothing until then, and then every row"
                .to_owned(),
        );
    }
    if let Some(failure) = failure {
        let then = if resolved.target.skip_errors {
            "such rows will be skipped and counted"
        } else {
            "the run would stop at the first such row: correct the expression, or set \
             on_error = \"skip\""
        };
        hints.push(format!("a sampled row cannot be filled ({failure}); {then}"));
    }
    if row_bytes > WIDE_ROW_BYTES {
        hints.push(format!(
            "rows of {} have about {row_bytes} bytes, and filling a column writes whole rows: a \
             narrow side table (key, value) that is not replicated would write a fraction of that, \
             and leave a busy table alone",
            ident(&resolved.target.table.name)
        ));
    }
    hints
}
