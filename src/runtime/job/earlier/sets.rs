//! Upgrades the triggers of set format 2, which ignored cr-sqlite's writes during a REPLACE.
//! They are found by name, because their migration may be forgotten.

use rusqlite::Connection;

use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Table, has_table};
use crate::job::lasting::{SetNames, set_views};

/// Returns the statements that upgrade all such sets, if there are any.
pub fn upgrade_sql(conn: &Connection) -> Result<Option<String>, DbError> {
    let mut statements = Vec::new();
    for view in set_views(conn).names()? {
        let names = SetNames::of(&view);
        let ignoring = ["no_tombstone", "same_versions"].map(|suffix| names.trigger(suffix));
        if let Some(trigger) = Objects::triggers(conn).named(&ignoring[0]).first()?
            && let Some(objects) = trigger.table.strip_suffix("__crsql_clock")
            && has_table(conn, objects)?
        {
            let drop = |name: String| format!("DROP TRIGGER IF EXISTS {};\n", ident(&name));
            statements.extend(ignoring.map(drop));
            statements.push(names.undo_delete_of_replace(&Table::read(conn, objects)?).sql());
        }
    }
    Ok((!statements.is_empty()).then(|| statements.concat()))
}

/// Runs those statements in a transaction of their own. Takes no lock if there are none.
pub fn upgrade(conn: &Connection) -> Result<(), DbError> {
    let what = "upgrade the triggers of a set";
    db::repair_found(conn, what, upgrade_sql, |conn, sql| conn.execute_batch(&sql).doing(what))
}
