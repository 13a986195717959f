//! The view of what is visible. Plain SQL that an older `SQLite` can read too (3.38, for JSON).
//!
//! In `read-new-write-both`, an element that a new list shares with the former life appears only
//! once the object is derived, because until then it has no dot that a client could remove.
//!
//! # Invariants
//! A read of the view never fails, whatever text the old form holds: JSON is looked into only after
//! `json_valid`. An object that is not translated yet, or whose old form has changed and is noted,
//! shows the elements of its old form that have no add yet, beside its adds. Whether such an element
//! was removed elsewhere shows once it is translated: its dot cannot be computed in SQL.

use rusqlite::Connection;

use super::clocks::drop_copy;
use super::resolve::resolve_set;
use super::{OldForm, SetTarget};
use crate::db::keys::same;
use crate::db::quote::{all, ident, list};
use crate::db::{DbError, Doing, ScanKey, definition};
use crate::derived::kind::Kind;
use crate::derived::kind::resolve::{At, Origin};
use crate::derived::kind::trigger::of;
use crate::job::error::{Result, RunError};
use crate::job::lasting::{SetNames, VIEW_MARKER};
use crate::job::state::{ChangeRow, ClosedObjects, Mode, Phase, side_table};
use crate::job::track;
use crate::migration::{Migration, SetFormat};

/// How far the translation is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ViewStage {
    /// Objects beyond the frontier are not translated yet.
    Filling,
    /// All are; those that are noted have changed since.
    Following,
    /// The epoch is closed, and the migration is still open.
    Closed,
    /// No table of ours is left beside the new form.
    Alone,
}

impl ViewStage {
    /// Returns the stage that a change has reached.
    pub fn of(target: &SetTarget, change: &ChangeRow) -> Self {
        match (change.phase, change.filled) {
            (Phase::Closed | Phase::Applying | Phase::Applied, _) => Self::Alone,
            (Phase::Following, _) if !target.is_followed() => Self::Closed,
            (Phase::RollingBack, _) | (_, false) => Self::Filling,
            (_, true) => Self::Following,
        }
    }
}

/// The statement that creates the view.
pub fn view_schema(target: &SetTarget, stage: ViewStage) -> String {
    let columns = list(target.keys().into_iter().chain(["element".to_owned()]));
    let mut new = new_form(target);
    if stage != ViewStage::Alone {
        new += &and_is_not_hidden(target);
    }
    let rest = match stage {
        ViewStage::Closed | ViewStage::Alone => String::new(),
        ViewStage::Following => format!("\nUNION\n{}", without_add(target, &noted(target))),
        ViewStage::Filling => format!(
            "\nUNION\n{}\nUNION\n{}",
            without_add(target, &noted(target)),
            without_add(target, &beyond(target))
        ),
    };
    let distinct = if rest.is_empty() { "SELECT DISTINCT" } else { "SELECT" };
    let marker = if target.is_earlier { "" } else { VIEW_MARKER };
    format!("CREATE VIEW {} ({columns}) AS\n{distinct} {marker}{new}{rest};\n", ident(&target.view))
}

/// The statement that drops the view, whether or not it exists.
pub(crate) fn view_schema_drop(target: &SetTarget) -> String {
    format!("DROP VIEW IF EXISTS {};\n", ident(&target.view))
}

/// Drops the view of a set, and the triggers and tables that last as long.
pub(super) fn drop_view(conn: &Connection, view: &str) -> Result<(), DbError> {
    track::drop_all(conn, &SetNames::of(view).trigger(""))?;
    drop_copy(conn, view)?;
    let log = SetNames::of(view).replaced();
    conn.execute_batch(&format!("DROP TABLE IF EXISTS {log}; DROP VIEW IF EXISTS {}", ident(view)))
        .doing("drop the view of a set")
}

/// Returns the further condition that no trigger of a plain table has hidden the add `a`.
fn and_is_not_hidden(target: &SetTarget) -> String {
    if target.is_replicated() || target.is_earlier {
        return String::new();
    }
    let ended = side_table("ended", target.n);
    let is_key = same(&of("e", &target.side_keys()), &target.keys_of("a"));
    format!(" AND NOT EXISTS (SELECT 1 FROM {ended} AS e WHERE {is_key} AND e.dot = a.dot)")
}

/// Returns the definition of a finished set's view without the conditions that read the lives of objects.
pub fn strip_lives(definition: &str) -> &str {
    definition.split_once("\n  AND ").map_or(definition, |(plain, _)| plain)
}

fn new_form(target: &SetTarget) -> String {
    format!(
        "{}, a.element FROM {} AS t JOIN {} AS a ON {}\nWHERE {}",
        list(target.keys_of("t")),
        target.table.sql(),
        ident(&target.adds),
        same(&target.keys_of("a"), &target.keys_of("t")),
        target.lives().is_visible()
    )
}

/// Selects the elements of the old form that have no add, of the objects `t` that meet `condition`.
pub(crate) fn without_add(target: &SetTarget, condition: &str) -> String {
    let (table, keys) = (target.table.sql(), list(target.keys_of("t")));
    let (element, from, sound) = match &target.old {
        OldForm::Column { column, format } => {
            let json = json(&format!("t.{}", ident(column)), *format);
            let sound = "o.type IN ('text', 'integer', 'real')";
            (
                "o.value".to_owned(),
                format!("{table} AS t, json_each({json}) AS o"),
                sound.to_owned(),
            )
        }
        OldForm::Rows { table: rows, element, key } => {
            let element = format!("o.{}", ident(element));
            let theirs: Vec<_> = key.iter().map(|name| format!("o.{}", ident(name))).collect();
            // As the translation reads them: by the affinity of the rows alone.
            let ours: Vec<_> = target.keys_of("t").iter().map(|key| format!("+{key}")).collect();
            let on = same(&theirs, &ours);
            let sound = format!("typeof({element}) IN ('text', 'integer', 'real')");
            (element, format!("{table} AS t JOIN {} AS o ON {on}", ident(rows)), sound)
        }
    };
    let is_current = if target.is_earlier {
        String::new()
    } else if target.is_replicated() && target.mode == Mode::ReadNewWriteBoth {
        // A client would seem to remove the element by the dots of a former life, and it would return.
        let lives = target.lives();
        format!(" AND (NOT {} OR {})", lives.is_in_removes("a.dot"), lives.is_current("a"))
    } else {
        format!(" AND {}{}", target.lives().is_current("a"), and_is_not_hidden(target))
    };
    format!(
        "SELECT {keys}, {element} FROM {from}\nWHERE {sound} AND {condition}\n  \
         AND NOT EXISTS (SELECT 1 FROM {} AS a WHERE {} AND a.element = {element}{is_current})",
        ident(&target.adds),
        same(&target.keys_of("a"), &target.keys_of("t")),
    )
}

/// The text as a JSON array, whatever it holds.
fn json(source: &str, format: SetFormat) -> String {
    let (between, next) = match format {
        SetFormat::Json => {
            return format!(
                "CASE WHEN typeof({source}) <> 'text' THEN '[]' WHEN NOT json_valid({source}) \
                 THEN '[]' WHEN json_type({source}) <> 'array' THEN '[]' ELSE {source} END"
            );
        }
        SetFormat::Csv => ("','", next_csv_field()),
        SetFormat::Lines => ("char(10)", next_part("char(10)").join(", ")),
    };
    format!(
        "CASE WHEN typeof({source}) <> 'text' THEN '[]' ELSE (\n  \
         WITH RECURSIVE part(element, rest) AS (\n    \
         SELECT '', {source} || {between}\n    UNION ALL\n    \
         SELECT {next} FROM part WHERE rest <> '')\n  \
         SELECT json_group_array(element) FROM part WHERE element <> '') END"
    )
}

/// SQL for the white space around elements.
const WHITE: &str = "char(9, 10, 12, 13, 32)";

/// SQL for the first element of `rest`, which ends with the separator, and for the text after it.
fn next_part(between: &str) -> [String; 2] {
    [
        format!("trim(substr(rest, 1, instr(rest, {between}) - 1), {WHITE})"),
        format!("substr(rest, instr(rest, {between}) + 1)"),
    ]
}

/// As [`next_part`], for a field that may be quoted: the rule of `elements.rs`.
fn next_csv_field() -> String {
    let inside = "substr(rest, instr(rest, '\"') + 1)";
    let end = format!("instr(replace({inside}, '\"\"', '..'), '\"')");
    let after = format!("ltrim(substr({inside}, {end} + 1), {WHITE})");
    let is_quoted = format!("ltrim(rest, {WHITE}) GLOB '\"*' AND {end} > 0 AND {after} GLOB ',*'");
    let element = format!("trim(replace(substr({inside}, 1, {end} - 1), '\"\"', '\"'), {WHITE})");
    let [plain, rest] = next_part("','");
    format!(
        "CASE WHEN {is_quoted} THEN {element} ELSE {plain} END,\n    \
         CASE WHEN {is_quoted} THEN {after} ELSE {rest} END"
    )
}

fn noted(target: &SetTarget) -> String {
    let side = list(target.side_keys());
    format!("{} IN (SELECT {side} FROM {})", row_value(&target.keys_of("t")), target.dirty_table())
}

/// Columns as the left side of `IN`.
pub(crate) fn row_value(columns: &[String]) -> String {
    match columns {
        [name] => name.clone(),
        _ => format!("({})", list(columns.iter().cloned())),
    }
}

fn beyond(target: &SetTarget) -> String {
    format!(
        "NOT EXISTS (SELECT 1 FROM {} AS f WHERE {})",
        target.frontier_table(),
        passed(&target.table.scan, &target.side_keys())
    )
}

/// The condition that row `t` is not after the key in `f`, in the order of the walk.
fn passed(scan: &ScanKey, sides: &[String]) -> String {
    let pair = |i: usize, how: &str| {
        format!("t.{} {how} f.{}{}", scan.terms[i].sql, sides[i], scan.terms[i].collate)
    };
    let equal = |terms: usize| (0..terms).map(|i| pair(i, "="));
    let before =
        scan.terms.iter().enumerate().map(|(i, term)| {
            all(equal(i).chain([pair(i, if term.descending { ">" } else { "<" })]))
        });
    let ways: Vec<String> = before.chain([all(equal(sides.len()))]).collect();
    format!("({})", ways.join(") OR ("))
}

/// Has a view that reads our side tables show the new form alone; drops it if that is gone too.
pub(crate) fn leave_view(
    conn: &Connection,
    migration: Option<&Migration>,
    change: &ChangeRow,
    view: &str,
) -> Result<()> {
    let Some(stored) = definition(conn, "view", view)? else { return Ok(drop_view(conn, view)?) };
    let resolve = |migration: &Migration| {
        let set = migration.set(change.position)?;
        Some(resolve_set(conn, At(migration, change.position), set, Origin::Deltas))
    };
    let reads_sides = stored.contains("_dotfill_");
    match migration.and_then(resolve) {
        Some(Ok(set)) if set.tables.adds && set.tables.removes => {
            if reads_sides {
                // The migration could not be closed, so nothing is refused from now on.
                let set = SetTarget { n: change.n, closed: ClosedObjects::None, ..set };
                set.update_view(conn, ViewStage::Alone)?;
            }
            Ok(())
        }
        Some(Err(RunError::Db(error))) => Err(error.into()),
        Some(Ok(_) | Err(_)) | None if reads_sides => Ok(drop_view(conn, view)?),
        // A table of the new form is gone, which would make the triggers fail.
        Some(Ok(_)) => Ok(track::drop_all(conn, &SetNames::of(view).trigger(""))?),
        Some(Err(_)) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use rusqlite::types::ValueRef;

    use super::*;
    use crate::derived::kind::set::elements::Elements;

    proptest! {
        #[test]
        fn the_view_splits_csv_as_the_backfill_does(text in "(\"|\"|,|a|\u{e9}| |\"a,b\"){0,12}") {
            let conn = rusqlite::Connection::open_in_memory().expect("a database");
            let sql = format!("SELECT {}", json("?1", SetFormat::Csv));
            let array: String = conn.query_row(&sql, [&text], |row| row.get(0)).expect("an array");
            let shown: BTreeSet<String> = serde_json::from_str(&array).expect("JSON");
            let shown: Vec<_> = shown.iter().map(|one| ValueRef::Text(one.as_bytes())).collect();
            let filled = Elements::of_text(ValueRef::Text(text.as_bytes()), SetFormat::Csv).sound;
            prop_assert_eq!(shown, filled.iter().map(|one| one.as_ref()).collect::<Vec<_>>());
        }
    }
}
