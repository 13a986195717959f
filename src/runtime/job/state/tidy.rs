//! Removes what the jobs of closed SQL files have stored. While a database has no other migration, only three tables stay:
//! `_dotfill_migrations`, `_dotfill_changes` and `_dotfill_scripts`. The next job creates the others again, so whoever reads one
//! of those must look for it in the same snapshot.

use rusqlite::Connection;

use super::MigrationRow;
use super::lease::Holder;
use super::schema::{EVENTS, Part};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, has_table};
use crate::migration::script::sealed::{PREFIX, Seal};

const WHAT: &str = "remove the records of a finished job";

/// The events that order migrations, for the rollback of an open one. They have no text of the user's.
const ORDERING: &str = "'started', 'verified', 'closed', 'rolled-back', 'lease'";
/// The events that later commands depend on. Only a file that repeats still needs its choice about triggers.
const LASTING: &str = "'agent-index'";
const LASTING_IF_REPEATED: &str = "kind = 'user-triggers' AND detail = 'skip'";

/// Does `work` with `secure_delete`, so that what it deletes does not stay in the file.
pub fn clearing<T, E: From<DbError>>(
    conn: &Connection,
    work: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let set =
        |value| conn.pragma_update(None, "secure_delete", value).doing("configure the connection");
    let before = match conn.setting::<u8>("secure_delete")? {
        0 => "OFF",
        1 => return work(),
        _ => "FAST",
    };
    set("ON")?;
    let done = work();
    set(before)?;
    done
}

/// If `id` is a closed or rolled-back SQL file, deletes its requests, errors and limits, and then does [`drop_unneeded`]. The caller
/// holds a write transaction.
pub fn after_job(conn: &Connection, id: &str) -> Result<(), DbError> {
    let Some(seal) = MigrationRow::read(conn, id)?.and_then(|row| Seal::read(&row.text)) else {
        return Ok(());
    };
    let repeats = u8::from(seal.repeats);
    let events = format!(
        "kind NOT IN ({ORDERING}, {LASTING}) AND NOT ({repeats} AND {LASTING_IF_REPEATED})"
    );
    let settings = format!("NOT {repeats} AND flags = '{{}}'");
    clearing(conn, || {
        for (table, condition) in
            [(EVENTS, events.as_str()), ("_dotfill_samples", "1"), ("_dotfill_settings", &settings)]
        {
            if has_table(conn, table)? {
                conn.run(
                    WHAT,
                    &format!("DELETE FROM {table} WHERE migration = ?1 AND {condition}"),
                    [id],
                )?;
            }
        }
        drop_unneeded(conn)
    })
}

/// Drops all tables but three, if all migrations are closed SQL files that nobody works on. The caller holds a write
/// transaction.
pub fn drop_unneeded(conn: &Connection) -> Result<(), DbError> {
    let mut names = Objects::tables(conn).prefixed("_dotfill_").names()?;
    if !names.iter().any(|name| name == "_dotfill_scripts") {
        return Ok(());
    }
    names.retain(|name| {
        [Part::Job, Part::Deltas].into_iter().flat_map(Part::tables).any(|own| own == name)
            || name.starts_with("_dotfill_packed_")
            || name == "_dotfill_history"
    });
    let has_others = !names.is_empty() || has_table(conn, "_dotfill_application")?;
    if has_others && is_any_needed(conn, &names)? {
        return Ok(());
    }
    clearing(conn, || {
        for name in &names {
            conn.execute_batch(&format!("DROP TABLE {name}")).doing(WHAT)?;
        }
        if !names.is_empty() {
            let outline = "instr(text, char(10) || '[')";
            let sql = format!(
                "UPDATE _dotfill_migrations SET text = substr(text, 1, {outline} - 1) WHERE {outline}"
            );
            conn.run(WHAT, &sql, [])?;
        }
        db::application::move_record(conn)
    })
}

/// Whether a migration is not over, or one of the `tables` has something that counts.
fn is_any_needed(conn: &Connection, tables: &[String]) -> Result<bool, DbError> {
    let open = r#"SELECT 1 FROM _dotfill_migrations WHERE instr(text, ?1) <> 1
                  UNION ALL SELECT 1 FROM _dotfill_scripts WHERE NOT instr(state, '"is_bare":true')
                  UNION ALL SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM _dotfill_scripts)"#;
    if conn.has(WHAT, open, [PREFIX])? {
        return Ok(true);
    }
    for table in tables {
        let condition = match table.as_str() {
            EVENTS => format!("kind IN ({LASTING}) OR {LASTING_IF_REPEATED}"),
            "_dotfill_settings" => "asked <> '{}' AND migration IN \
                (SELECT migration FROM _dotfill_scripts WHERE state ->> 'repeats')"
                .to_owned(),
            "_dotfill_history" => "1".to_owned(),
            _ => continue,
        };
        if conn.has(WHAT, &format!("SELECT 1 FROM {table} WHERE {condition}"), [])? {
            return Ok(true);
        }
    }
    if super::knows_jobs(conn)? {
        let sql = "SELECT migration FROM _dotfill_lease WHERE host IS NOT NULL";
        for id in conn.all(WHAT, sql, [], |row| row.get::<_, String>(0))? {
            if Holder::read(conn, &id)?.is_some_and(|holder| !holder.is_free()) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
