//! Notices changes of the schema that leave its text as it was, but spoil the copies.
//!
//! Other changes of the schema must not begin the copies again: applications make them at every start. But any of them may
//! have hidden writes, as when a program drops the log's triggers and creates them again. So the copies are verified again.

use rusqlite::Connection;

use crate::cutover::state::{Filled, State, Verification, Work};
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::write_log::SourceLog;
use crate::db::quote::list;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::job::btree::NewIndex;
use crate::job::btree::schema::Object;
use crate::lineage::Source;
use crate::migration::script::ParsedSql;

const WHAT: &str = "look for changes of the schema";

/// How many of the first and of the last rows of a table are searched for a value.
const END_ROWS: i64 = 1000;

/// Whether an index of that name exists with another definition. It follows its table when the application renames that.
pub(crate) fn has_moved(conn: &Connection, index: &NewIndex) -> Result<bool, DbError> {
    Ok(db::definition(conn, "index", &index.name)?.is_some_and(|sql| sql != index.sql))
}

/// Has everything checked again that relies on the triggers, unless the schema's `version` is the one that `state` knows.
/// A copy that is not computed by ranges is verified by computing it again, which writes only the rows that differ.
pub(crate) fn distrust_after_change(state: &mut State, version: i64) {
    if state.filled.version != version {
        distrust(state);
    }
}

pub(crate) fn distrust(state: &mut State) {
    (state.verification, state.duplicate_search) = (Verification::MayLackWrites, Work::Due);
    state.copies.iter_mut().for_each(|copy| copy.is_copied &= copy.by_ranges);
}

/// Whether rows may have changed without the log's triggers, or a prebuilt index is on another table.
pub(crate) fn has_drifted(
    tables: &CutoverTables<'_>,
    conn: &Connection,
    filled: &Filled,
) -> Result<bool, DbError> {
    for index in &tables.prebuilt {
        if has_moved(conn, index)? {
            return Ok(true);
        }
    }
    // Dropping a column and adding it again are two changes.
    let may_be_emptied = conn.setting::<i64>("schema_version")?.abs_diff(filled.version) > 1;
    for log in &tables.logs {
        let column = filled.columns.get(log.source.table.name.as_str()).filter(|_| may_be_emptied);
        if was_created_again(conn, log)?
            || may_be_cut_off(conn, log)?
            || column.map_or(Ok(false), |column| was_emptied(conn, log, column))?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Finds the last column of each tracked table that has a value other than its default.
pub(crate) fn find_filled_columns(
    logs: &[SourceLog<'_>],
    conn: &Connection,
) -> Result<Filled, DbError> {
    let mut filled = Filled { version: conn.setting("schema_version")?, ..Filled::default() };
    for source in logs.iter().map(|log| log.source) {
        for at in (0..source.table.columns.len()).rev() {
            let column = &source.columns[at];
            if !column.is_generated && has_value(conn, source, at, "1", &[END_ROWS])? {
                filled.columns.insert(source.table.name.to_string(), column.name.clone());
                break;
            }
        }
    }
    Ok(filled)
}

/// Whether the table is younger than its log. A tool that rebuilds a table also creates the log's triggers again.
fn was_created_again(conn: &Connection, log: &SourceLog<'_>) -> Result<bool, DbError> {
    let place = |name: &str| Object::existing(conn, name).map(|table| table.rowid);
    Ok(place(&log.source.table.name)? > place(&log.name)?)
}

/// Whether a trigger of the application may keep a write and prevent the log's from running. The youngest trigger fires first,
/// and `RAISE(IGNORE)` or a conflict that is resolved by `FAIL` abandons the others.
fn may_be_cut_off(conn: &Connection, log: &SourceLog<'_>) -> Result<bool, DbError> {
    let Some(own) = Objects::of(conn).named(&log.name).first()? else { return Ok(false) };
    let parse = |texts: Vec<String>| texts.into_iter().map(ParsedSql::new).collect::<Vec<_>>();
    let triggers = Objects::triggers(conn).on_table(&log.source.table.name).of_application();
    let mut younger = parse(triggers.created_after(own.rowid).definitions()?);
    // A BEFORE trigger that abandons the log's also prevents the write.
    younger.retain(|sql| may_have(sql, "after"));
    if younger.is_empty() {
        return Ok(false);
    }
    let failing = parse(Objects::of(conn).mentioning("fail").definitions()?);
    Ok(younger.iter().any(|sql| may_have(sql, "raise ( ignore"))
        || failing.iter().any(|sql| may_have(sql, "fail")))
}

/// Whether `sql` has these words in a row, or cannot be read.
fn may_have(sql: &ParsedSql, words: &str) -> bool {
    sql.is_malformed() || sql.has_phrase(words)
}

/// Whether a column that had values has none any more, apart from the rows that are computed again anyway.
///
/// `ADD COLUMN` appends. So to drop a column and restore the table's text, all later columns must be added again too.
fn was_emptied(conn: &Connection, log: &SourceLog<'_>, column: &str) -> Result<bool, DbError> {
    let (source, key) = (log.source, log.source.table.scan.columns());
    let Some(at) = source.columns.iter().position(|one| one.name == column) else {
        return Ok(true);
    };
    let is_unwritten =
        format!("CASE WHEN ({key}) IN (SELECT {key} FROM {}) THEN 0 ELSE 1 END", log.name);
    let any = format!("SELECT 1 FROM {} WHERE {is_unwritten}", source.table.sql());
    Ok(!has_value(conn, source, at, &is_unwritten, &[END_ROWS, -1])? && conn.has(WHAT, &any, [])?)
}

/// Whether a row that meets `condition` has another value in column number `at` than `ADD COLUMN` would give it. Searches
/// from both ends of the table, as many rows as each of `limits` says.
fn has_value(
    conn: &Connection,
    source: &Source,
    at: usize,
    condition: &str,
    limits: &[i64],
) -> Result<bool, DbError> {
    let column = &source.columns[at];
    // `ADD COLUMN` refuses a default that differs from row to row.
    let Some(default) = db::default_value(column.affinity, column.default.as_deref()) else {
        return Ok(true);
    };
    for (limit, is_backwards) in limits.iter().flat_map(|limit| [(limit, false), (limit, true)]) {
        let order = list(source.table.scan.terms.iter().map(|term| {
            let direction = if term.descending == is_backwards { "ASC" } else { "DESC" };
            format!("{}{} {direction}", term.sql, term.collate)
        }));
        let sql = format!(
            "SELECT 1 FROM (SELECT {} COLLATE BINARY IS NOT ?1 AND {condition} AS _dotfill_has FROM {} \
             ORDER BY {order} LIMIT ?2) WHERE _dotfill_has",
            source.column_sql(at),
            source.table.sql()
        );
        if conn.has(WHAT, &sql, (&default, limit))? {
            return Ok(true);
        }
    }
    Ok(false)
}
