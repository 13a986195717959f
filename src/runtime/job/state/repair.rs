//! Repairs the state tables after a schema tool has dropped some or all of them.
//!
//! `alembic revision --autogenerate` and `drizzle-kit push` drop every table that the application's
//! models lack. They leave our triggers, which then make the application's writes fail.

use rusqlite::Connection;

use super::schema::{Part, create_parts, tables_in_use};
use crate::db::marker;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, has_table};
use crate::job::earlier;

const WHAT: &str = "repair dotfill's tables";

/// Keeps the table and text of the target trigger of each column whose record was lost.
const ORPHANED: &str = "_dotfill_orphaned";

/// Without these, no migration can be continued.
const RECORD: [&str; 2] = ["_dotfill_migrations", "_dotfill_changes"];

/// Tables that mean something without a migration's record.
const INDEPENDENT: [&str; 3] = [ORPHANED, "_dotfill_quarantine", "_dotfill_merging"];

/// Removes what is left of migrations whose record is gone, and creates missing state tables.
/// Writes nothing if nothing is damaged.
pub(crate) fn repair(conn: &Connection) -> Result<(), DbError> {
    db::repair_found(conn, WHAT, Damage::find, |tx, damage| match damage {
        Damage::Incomplete(parts) => create_parts(tx, &parts),
        Damage::Leftovers(objects) => {
            let triggers = Objects::triggers(tx).matching("_dotfill_[0-9]*_target").subquery();
            let remember = format!(
                "CREATE TABLE IF NOT EXISTS {ORPHANED} (table_name TEXT, trigger_sql TEXT); \
                 INSERT INTO {ORPHANED} SELECT tbl_name, sql FROM {triggers}"
            );
            tx.execute_batch(&remember).doing(WHAT)?;
            for (kind, name) in objects {
                tx.execute_batch(&format!("DROP {kind} IF EXISTS {}", ident(&name))).doing(WHAT)?;
            }
            earlier::self_view::detach(tx)?;
            drop_orphaned_if_empty(tx)
        }
    })
}

/// Whether dotfill was following this column when its record was lost. Answers true only once;
/// the caller holds a write transaction.
pub fn take_orphaned(conn: &Connection, table: &str, column: &str) -> Result<bool, DbError> {
    if !has_table(conn, ORPHANED)? {
        return Ok(false);
    }
    let sql = format!("DELETE FROM {ORPHANED} WHERE table_name = ?1 AND instr(trigger_sql, ?2)");
    let found = conn.run(WHAT, &sql, [table, &format!(" UPDATE OF {} ON ", ident(column))])? > 0;
    drop_orphaned_if_empty(conn)?;
    Ok(found)
}

fn drop_orphaned_if_empty(conn: &Connection) -> Result<(), DbError> {
    if conn.has(WHAT, &format!("SELECT 1 FROM {ORPHANED}"), [])? {
        return Ok(());
    }
    conn.execute_batch(&format!("DROP TABLE {ORPHANED}")).doing(WHAT)
}

enum Damage {
    /// The record is gone; these objects, each with its type, are not.
    Leftovers(Vec<(String, String)>),
    /// Some tables of these parts are missing.
    Incomplete(Vec<Part>),
}

impl Damage {
    fn find(conn: &Connection) -> Result<Option<Self>, DbError> {
        let own = Objects::of(conn).prefixed("_dotfill_").not_prefixed("_dotfill_kept_");
        let own = own.kinds(&["table", "view", "trigger"]).all()?;
        let mut objects: Vec<_> =
            own.into_iter().map(|object| (object.kind, object.name.to_string())).collect();
        objects.sort_by_key(|(kind, _)| kind == "table");
        objects.retain(|(kind, name)| crate::job::standing::is_own_object(kind, name));
        if objects.is_empty() {
            return Ok(None);
        }
        // This also refuses the tables of a later release, which may be complete in their own way.
        let version = earlier::state::version(conn)?;
        let exists = |table: &str| objects.iter().any(|(_, name)| name == table);
        if RECORD.into_iter().all(exists) {
            // A dump of the schema has the tables and triggers of migrations, and not their record.
            let is_of_one = |(kind, name): &(String, String)| {
                kind == "trigger" || name.contains(|c: char| c.is_ascii_digit())
            };
            if objects.iter().any(is_of_one)
                && !conn.has(WHAT, "SELECT 1 FROM _dotfill_migrations", [])?
            {
                let in_use = tables_in_use(conn)?;
                let own = objects.iter().filter(|one| is_of_one(one) && !in_use.contains(&one.1));
                let own: Vec<_> = own.cloned().collect();
                if !own.is_empty() {
                    return Ok(Some(Self::Leftovers(own)));
                }
            }
            // A file that takes one transaction creates the events alone.
            let is_partial = |part: &Part| {
                part.tables().any(|name| name != super::schema::EVENTS && exists(name))
                    && !part.tables().all(exists)
            };
            let parts: Vec<Part> = Part::ALL.into_iter().filter(is_partial).collect();
            let is_current = version == Some(marker::VERSION);
            return Ok((is_current && !parts.is_empty()).then_some(Self::Incomplete(parts)));
        }
        let in_use = tables_in_use(conn)?;
        objects.retain(|(_, name)| !INDEPENDENT.contains(&name.as_str()) && !in_use.contains(name));
        Ok((!objects.is_empty()).then_some(Self::Leftovers(objects)))
    }
}
