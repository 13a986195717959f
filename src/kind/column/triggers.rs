//! Which triggers of the application fire when the target column is written, and what they write.
//! `SQLite` itself tells: the authorizer names the trigger behind each access of a statement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, OptionalExtension};
use serde::Serialize;

use crate::crdt::crsqlite::CrTable;
use crate::db::expr::plain;
use crate::db::fire_triggers;
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Table, absent, is_row_error};

/// A trigger of the application that fires on a write of the target column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UserTrigger {
    /// Its name.
    pub name: String,
    /// The tables that it writes.
    pub writes: Vec<String>,
    /// Those of them that cr-sqlite replicates: firing would write change records.
    pub replicated: Vec<String>,
}

type Writes = BTreeMap<String, BTreeSet<String>>;

/// The triggers that fire when `column` of `table` is updated; of a column that does not exist
/// yet, those that fire whatever column is updated.
pub fn user_triggers(
    conn: &mut Connection,
    table: &Table,
    column: &str,
) -> Result<Vec<UserTrigger>, DbError> {
    let seen = Arc::new(Mutex::new(Writes::new()));
    let sink = Arc::clone(&seen);
    let what = format!("look at the triggers of {}", table.sql());
    conn.authorizer(Some(move |context: AuthContext<'_>| {
        note(&context, &mut sink.lock());
        Authorization::Allow
    }))
    .doing(&what)?;
    fire_triggers(conn, true)?;
    let firing = firing(conn, table, column, &seen);
    fire_triggers(conn, false)?;
    conn.authorizer(None::<fn(AuthContext<'_>) -> Authorization>).doing(&what)?;
    let firing = firing?;
    check_indexes(conn, table, column).doing(&what)?;
    let mut triggers = Vec::new();
    for (name, writes) in firing {
        let mut replicated = Vec::new();
        for table in &writes {
            if CrTable::exists(conn, table)? {
                replicated.push(table.clone());
            }
        }
        triggers.push(UserTrigger { name, writes: writes.into_iter().collect(), replicated });
    }
    Ok(triggers)
}

/// Fails if an index of the column is sorted by a collation that only the application has, which
/// `SQLite` says by itself of tables with a rowid only.
fn check_indexes(conn: &Connection, table: &Table, column: &str) -> rusqlite::Result<()> {
    let sql = "SELECT x.coll FROM pragma_index_list(?1) AS i, pragma_index_xinfo(i.name) AS x \
               WHERE i.origin <> 'pk' AND x.name = ?2 COLLATE NOCASE \
               AND upper(x.coll) NOT IN ('BINARY', 'NOCASE', 'RTRIM')";
    let name: Option<String> =
        conn.query_row(sql, [&table.name, column], |row| row.get(0)).optional()?;
    name.map_or(Ok(()), |name| {
        let code = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_ERROR);
        let says = format!("no such collation sequence: {name}, by which an index sorts it");
        Err(rusqlite::Error::SqliteFailure(code, Some(says)))
    })
}

/// What `SQLite` says where it cannot even prepare a write of the column.
pub(crate) fn refusal(error: &DbError) -> Option<String> {
    match error {
        DbError::Sql { source, .. }
            if is_row_error(source) || matches!(source, rusqlite::Error::SqlInputError { .. }) =>
        {
            Some(plain(source))
        }
        _ => None,
    }
}

fn firing(
    conn: &Connection,
    table: &Table,
    column: &str,
    seen: &Mutex<Writes>,
) -> Result<Writes, DbError> {
    let probe = |column: &str| {
        seen.lock().clear();
        let sql = format!("UPDATE {} SET {1} = {1} WHERE 0", table.sql(), ident(column));
        absent::naming_functions(conn, || conn.prepare(&sql).map(drop))
            .doing(format!("prepare an update of {}", table.sql()))?;
        Ok::<_, DbError>(std::mem::take(&mut *seen.lock()))
    };
    if let Some(existing) = table.column(column) {
        return if existing.generated { Ok(Writes::new()) } else { probe(&existing.name) };
    }
    let (mut common, mut broken) = (None::<Writes>, None);
    for column in table.columns.iter().filter(|c| !c.generated) {
        let found = match probe(&column.name) {
            // What stands in the way of one column does not matter to another.
            Err(error) if refusal(&error).is_some() => {
                broken = Some(error);
                continue;
            }
            found => found?,
        };
        common = Some(match common {
            None => found,
            Some(before) => {
                before.into_iter().filter(|(name, _)| found.contains_key(name)).collect()
            }
        });
    }
    match (common, broken) {
        (None, Some(error)) => Err(error),
        (common, _) => Ok(common.unwrap_or_default()),
    }
}

fn note(context: &AuthContext<'_>, seen: &mut Writes) {
    let Some(trigger) = context.accessor else {
        return;
    };
    if trigger.starts_with("_dotfill_") || trigger.contains("__crsql_") {
        return;
    }
    let writes = seen.entry(trigger.to_owned()).or_default();
    if let AuthAction::Insert { table_name }
    | AuthAction::Update { table_name, .. }
    | AuthAction::Delete { table_name } = context.action
    {
        writes.insert(table_name.to_owned());
    }
}
