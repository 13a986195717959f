//! Rows outside the state tables that release 2026-11 did not write and later releases rely on.

use rusqlite::{Connection, params_from_iter};

use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list, text};
use crate::db::{Datum, DbError, Sql, Table, from_json, has_table};
use crate::job::state::{QuarantineFilter, QuarantineRow, QuarantineSource, side_table};

/// Gives each derived cell of a cr-sqlite table a clock row at version 0. Without one, a later
/// `crsql_commit_alter` would stamp the cell as if a user had written it.
pub(crate) fn add_clock_rows(conn: &Connection) -> Result<(), DbError> {
    let what = "add clock rows for derived cells";
    let sql = "SELECT table_name, column_name FROM _dotfill_changes \
               WHERE kind = 'column' AND strategy = 'derive' AND phase <> 'rolled-back'";
    for (name, column) in conn.all(what, sql, [], |row| <(String, String)>::try_from(row))? {
        let table = match Table::read(conn, &name) {
            Err(DbError::Unusable { .. }) => continue,
            table => table?,
        };
        let Some(cr) = CrTable::find(conn, &table)?.filter(|cr| cr.alter_stamps) else { continue };
        if table.column(&column).is_none() {
            continue;
        }
        // A value without a clock row can only be ours: cr-sqlite records every write of a user.
        let (key, rows) = (cr.key_of_row(&table), table.sql());
        let insert = format!(
            "INSERT INTO {} (key, col_name, col_version, db_version, site_id, seq) \
             SELECT {key}, {}, 0, 0, 0, 0 FROM {rows} WHERE {rows}.{} IS NOT NULL \
             AND {key} IS NOT NULL ON CONFLICT DO NOTHING",
            cr.clock,
            text(&column),
            ident(&column)
        );
        conn.run(what, &insert, [])?;
    }
    Ok(())
}

/// Notes the old-format writes that wait in quarantine again, so that the next job publishes the
/// removes of their new elements. 2026-11 published those only when the write was dropped. Deciding
/// a write twice lists it once, and its count is corrected here.
pub(crate) fn note_held_writes(conn: &Connection) -> Result<(), DbError> {
    const PAGE: u32 = 1000;
    let what = "note the writes that wait in quarantine";
    let (filter, mut after) = (QuarantineFilter { migration: None, waiting_only: true }, 0);
    loop {
        let rows = QuarantineRow::page(conn, &filter, after, PAGE)?;
        let Some(last) = rows.last() else { return Ok(()) };
        after = last.id;
        for row in rows.iter().filter(|row| row.source == QuarantineSource::Write) {
            let Some(n) = row.change_n.filter(|_| row.detail["policy"] == "quarantine") else {
                continue;
            };
            let notes = side_table("oldwrite", n);
            let key = row.object["key"].as_array().into_iter().flatten();
            let values: Option<Vec<Datum>> =
                key.chain([&row.detail["source"]]).map(from_json).collect();
            let Some(values) = values.filter(|_| row.reason == "new-element") else { continue };
            if has_table(conn, &notes)? {
                // The table has its old form until the triggers are replaced: 0 is a written text.
                let insert =
                    format!("INSERT INTO {notes} VALUES (NULL, 0, {})", parameters(values.len()));
                conn.run(what, &insert, params_from_iter(&values))?;
                let uncount = "UPDATE _dotfill_outcomes SET writes = max(writes - 1, 0) \
                               WHERE change_n = ?1 AND outcome = 'quarantined' AND reason = ?2";
                conn.run(what, uncount, (n, &row.reason))?;
            }
        }
    }
}

/// Moves the notes of a cohort to the dirty rows. 2026-11 decided a cohort's old writes; they are
/// derived like all others now.
pub(super) fn follow_cohort(conn: &Connection, n: i64) -> Result<(), DbError> {
    let what = "move the notes of a cohort";
    let (notes, dirty) = (side_table("oldwrite", n), side_table("dirty", n));
    if has_table(conn, &notes)? && has_table(conn, &dirty)? {
        let keys = "SELECT name FROM pragma_table_info(?1) WHERE name GLOB 'k[0-9]*'";
        let keys = list(conn.all(what, keys, [&dirty], |row| row.get::<_, String>(0))?);
        conn.run(what, &format!("INSERT INTO {dirty} ({keys}) SELECT {keys} FROM {notes}"), [])?;
    }
    Ok(())
}
