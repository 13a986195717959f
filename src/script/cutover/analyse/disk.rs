//! Refuses a cut-over whose copies clearly do not fit on the disk. One that may fit begins, and
//! stops by the job's disk rule if it does not.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::plan::Plan;
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::db::free_space::in_mib;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Sql, Table};
use crate::job::disk::space_for_rows;
use crate::migration::script::ParsedSql;

/// The first words of the refusal.
pub const LACK_OF_DISK: &str = "its copies need about";

/// Whether the copies may have far fewer rows than their sources.
pub(super) fn may_drop_rows(steps: &[Step]) -> bool {
    steps.iter().any(|step| match step.batched().map(|batched| batched.verb) {
        Some(Verb::Delete) => true,
        Some(Verb::Insert) => step.sql.has_any("where group distinct limit ignore replace"),
        _ => false,
    })
}

/// The columns that get other values, which may be far shorter. Their names are in lower case.
pub(super) fn list_rewritten_columns(steps: &[Step]) -> BTreeSet<String> {
    let mut rewritten = BTreeSet::new();
    for (step, batched) in steps.iter().filter_map(|step| Some((step, step.batched()?))) {
        let is_kept = |name: &String| match batched.verb {
            Verb::Update => batched.value_reads.contains(name) && shortens_nothing(&step.sql),
            Verb::Insert | Verb::Delete => batched.query.selects(name),
        };
        let names = batched.written_columns().into_iter().filter(|name| !is_kept(name));
        rewritten.extend(names.map(|name| name.to_ascii_lowercase()));
    }
    rewritten
}

/// Whether `sql` chooses no part of a value, and calls no function but those that change the case of letters.
fn shortens_nothing(sql: &ParsedSql) -> bool {
    let tokens = sql.tokens();
    let mut calls = tokens.all().skip(1).filter(|at| tokens.is(*at, "("));
    !sql.has_any("case -> ->>")
        && calls.all(|at| tokens.is(at - 1, "lower") || tokens.is(at - 1, "upper"))
}

/// Why the disk is too small for copies that keep all rows, with the remedy. The `rewritten` columns count as empty.
pub(super) fn why_too_small(
    conn: &Connection,
    plan: &Plan,
    rewritten: &BTreeSet<String>,
) -> Result<Option<String>, DbError> {
    let used = db::used_bytes(conn)?;
    let Some(space) = space_for_rows(conn)?.filter(|space| space.lacks(used)) else {
        return Ok(None);
    };

    let mut copied = BTreeMap::new();
    for copy in plan.copies.iter().filter(|copy| copy.kept.is_none() && copy.storage().is_some()) {
        let is_kept = |name: &str| {
            copy.shape.table.stored_columns().any(|kept| kept.name == name)
                && !rewritten.contains(&name.to_ascii_lowercase())
        };
        for root in plan.roots_of(copy) {
            copied.insert(root, bytes_in_copy(conn, root, &is_kept)?);
        }
    }
    let needed = copied.values().sum();
    Ok(space.lacks(needed).then(|| {
        format!(
            "{LACK_OF_DISK} {} of disk, without their indexes; {space}; free some space, or \
             `close` earlier migrations, whose pages are then reused",
            in_mib(needed)
        )
    }))
}

/// The bytes of table `source` without the columns that its copy loses. All rows are measured: a sample would miss a few
/// large values, and so refuse a copy that fits.
fn bytes_in_copy(
    conn: &Connection,
    source: &str,
    is_kept: &dyn Fn(&str) -> bool,
) -> Result<u64, DbError> {
    // An earlier file may have yet to create it.
    let Ok(table) = Table::read_to_index(conn, source) else { return Ok(0) };
    let lost = table.stored_columns().filter(|column| !is_kept(&column.name));
    let sums = list(lost.map(|column| format!("sum(octet_length({}))", ident(&column.name))));
    let mut lost_bytes = 0;
    if !sums.is_empty() {
        let sql = format!("SELECT {sums} FROM {}", table.sql());
        lost_bytes = conn.first("measure a table", &sql, [], add_columns)?.unwrap_or(0);
    }
    Ok(db::size::packed(conn, &table.name)?.saturating_sub(lost_bytes))
}

fn add_columns(row: &rusqlite::Row<'_>) -> rusqlite::Result<u64> {
    let columns = 0..row.as_ref().column_count();
    columns.map(|at| Ok(row.get::<_, Option<u64>>(at)?.unwrap_or(0))).sum()
}
