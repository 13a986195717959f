//! Upgrades the triggers of set formats 2 and 3. During a REPLACE, the first ignored cr-sqlite's
//! writes, and the second left a wrong causal length in its cache.
//! They are found by name, because their migration may be forgotten.

use rusqlite::Connection;

use crate::db::marker::{COMMENT, SET_3_COMMENT};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Table, has_table};
use crate::job::lasting::{SetNames, set_views};

/// Returns the statements that upgrade all such sets, if there are any.
pub fn upgrade_sql(conn: &Connection) -> Result<Option<String>, DbError> {
    let mut statements = Vec::new();
    for view in set_views(conn).names()? {
        let names = SetNames::of(&view);
        let in_every_format = names.trigger("same_versions");
        if let Some(trigger) = Objects::triggers(conn).named(&in_every_format).first()?
            && [COMMENT, SET_3_COMMENT].iter().any(|one| trigger.definition().contains(one))
            && let Some(objects) = trigger.table.strip_suffix("__crsql_clock")
            && has_table(conn, objects)?
            && has_table(conn, &names.state())?
        {
            let triggers = names.replace_triggers(&Table::read(conn, objects)?);
            let drop = |name: &str| format!("DROP TRIGGER IF EXISTS {};\n", ident(name));
            statements.push(drop(&names.trigger("no_tombstone")));
            statements.extend(triggers.names().map(drop));
            statements.push(triggers.sql());
        }
    }
    Ok((!statements.is_empty()).then(|| statements.concat()))
}

/// Runs those statements in a transaction of their own. Takes no lock if there are none.
pub fn upgrade(conn: &Connection) -> Result<(), DbError> {
    let what = "upgrade the triggers of a set";
    db::repair_found(conn, what, upgrade_sql, |conn, sql| conn.execute_batch(&sql).doing(what))
}
