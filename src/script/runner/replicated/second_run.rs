//! Recognises recurring jobs: files whose second run does not build on the values of the first.

use rusqlite::Connection;

use crate::analyse::rehearse::{Step, copy_schema, rehearse};
use crate::analyse::{self, Reads};
use crate::db::effects::Effects;
use crate::db::quote::ident;
use crate::group::{ColumnName, Columns};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::{Action, ParsedSql, Temporary};
use crate::sort::CollectFew;
use crate::statement::ledger::Ledger;
use crate::text::clauses::{Assignment, Body};
use crate::text::tokens::{Span, Tokens};

/// Whether `file` only deletes rows, archives rows that it then deletes, and sets columns from others
/// that it leaves alone. A file that cannot be rehearsed again is not known to be safe.
pub fn is_safe_to_repeat(conn: &Connection, file: &Migration, options: &RunOptions) -> bool {
    let judge = || -> Result<bool> {
        let ledger = Ledger::new(conn)?;
        let mut scratch = copy_schema(conn, &ledger.equipment(options))?;
        let mut steps = rehearse(&mut scratch, file, ledger.start(), options)?;
        steps.retain(|step| step.statement.action == Action::Rows);
        Ok((0..steps.len()).all(|at| is_safe(&mut scratch, &steps[at], &steps[at + 1..])))
    };
    judge().unwrap_or(false)
}

fn is_safe(scratch: &mut Connection, step: &Step, later: &[Step]) -> bool {
    let (read, updated) = (columns(&step.reads()), updated_columns(step));
    let is_disturbed_by = |later: &Step| {
        let changed = updated_columns(later);
        let skips_changed_rows = !changed.is_disjoint(&columns(&later.reads()));
        !changed.is_disjoint(&read) || skips_changed_rows && !changed.is_disjoint(&updated)
    };
    let is_safe_alone = match &step.sql.clauses().body {
        _ if step.statement.temporary == Temporary::Target => true,
        // A row is deleted once, so its triggers fire once.
        Body::Delete(_) => true,
        Body::Insert { select, .. } => later.iter().any(|one| deletes_archived(one, step, select)),
        Body::Update { sets, from: None, .. } => {
            let writes_more =
                |all: &Effects| all.triggers.values().any(|writes| !writes.is_empty());
            !step.effects().is_none_or(writes_more)
                && updated.iter().all(|name| name.column != "rowid")
                && sets.iter().all(|set| is_independent(scratch, step, set, &updated))
        }
        Body::Update { .. } | Body::Values => false,
    };
    is_safe_alone && !later.iter().any(is_disturbed_by)
}

/// Whether the value of `set` comes from the row's own columns, and from none that is `updated`.
fn is_independent(
    scratch: &mut Connection,
    step: &Step,
    set: &Assignment,
    updated: &Columns,
) -> bool {
    let (value, clauses) = (ParsedSql::new(&set.value), step.sql.clauses());
    let alias = ident(clauses.alias.as_ref().unwrap_or(&clauses.table));
    let query =
        format!("SELECT ({0}\n) IS ({0}\n) FROM {1} AS {alias}", set.value, ident(&clauses.table));
    !value.has_subquery()
        && !value.is_random()
        && analyse::reads(scratch, &query).is_ok_and(|read| columns(&read).is_disjoint(updated))
}

/// Whether `step` deletes the rows that `insert` has taken with its `select`.
fn deletes_archived(step: &Step, insert: &Step, select: &str) -> bool {
    let (clauses, select) = (step.sql.clauses(), ParsedSql::new(select));
    let Body::Delete(filter) = &clauses.body else { return false };
    let tokens = select.tokens();
    let from = tokens.find(tokens.all(), "from").unwrap_or_default();
    if !tokens.qualified_name(from + 1).0.eq_ignore_ascii_case(&clauses.table) {
        return false;
    }

    let words = |tokens: &Tokens<'_>, span: Span| -> Vec<String> {
        span.map(|at| tokens.word(at).to_owned()).collect()
    };
    let start = tokens.find(tokens.all(), "where").map_or(tokens.all().end, |at| at + 1);
    let end = tokens.find(start..tokens.all().end, "group order limit").unwrap_or(tokens.all().end);
    let condition = ParsedSql::new(filter.condition.as_deref().unwrap_or_default());
    let own = condition.tokens();
    let selects_archive = own.all().end == 8
        && own.skip(1, "in ( select") > 1
        && own.name(6).eq_ignore_ascii_case(&insert.sql.clauses().table);
    filter.order.is_empty()
        && (own.all().is_empty()
            || selects_archive
            || words(&own, own.all()) == words(&tokens, start..end))
}

fn columns(reads: &Reads) -> Columns {
    let named = reads.iter().flat_map(|(table, all)| all.iter().map(move |one| (table, one)));
    named.map(|(table, column)| ColumnName::new(table, column)).collect_few()
}

/// What a statement updates, also by its triggers and by the actions of foreign keys.
fn updated_columns(step: &Step) -> Columns {
    let effects = step.effects().into_iter();
    let writes = effects.flat_map(|all| all.direct.iter().chain(all.triggers.values().flatten()));
    let named = writes.flat_map(|(table, all)| all.updates.iter().map(move |one| (table, one)));
    named.map(|(table, column)| ColumnName::new(table, column)).collect_few()
}
