//! The application's triggers that fire when the target column is written, and what they write.
//! [`crate::derived::pipeline::user_triggers`] decides whether they may fire.

use rusqlite::{Connection, OptionalExtension};
use serde::Serialize;

use crate::db::crdt::crsqlite::CrTable;
use crate::db::effects::SchemaCopy;
use crate::db::effects::{Effects, Writes, application_triggers, describe_writes};
use crate::db::expr::plain;
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Table, fire_triggers, is_statement_error};
use crate::job::state::Dependency;

/// A trigger of the application that fires on a write of the target column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UserTrigger {
    /// Its name.
    pub name: String,
    /// The tables that it writes.
    pub writes: Vec<String>,
    /// Those of them that cr-sqlite replicates: firing would write change records.
    pub replicated: Vec<String>,
    /// What it writes, in words: `updates users.updated_at, inserts into log`.
    pub effect: String,
    /// The columns that it updates.
    #[serde(skip)]
    #[doc(hidden, alias = "internal")]
    pub(crate) updates: Vec<Dependency>,
    /// Why a write that fires it does not compile here.
    #[serde(skip)]
    #[doc(hidden, alias = "internal")]
    pub error: Option<String>,
}

impl UserTrigger {
    fn new(conn: &Connection, name: String, writes: &Writes) -> Result<Self, DbError> {
        let (mut replicated, mut updates) = (Vec::new(), Vec::new());
        for (table, what) in writes {
            if CrTable::exists(conn, table)? {
                replicated.push(table.clone());
            }
            updates
                .extend(Dependency::on(table, &what.updates.iter().cloned().collect::<Vec<_>>()));
        }
        let (effect, writes) = (describe_writes(writes), writes.keys().cloned().collect());
        Ok(Self { name, writes, replicated, effect, updates, error: None })
    }
}

/// Lists the triggers that fire when `column` of `table` is updated, whether or not it exists yet.
/// Fails if the column cannot be written even without triggers.
pub(crate) fn user_triggers(
    conn: &mut Connection,
    table: &Table,
    column: &str,
) -> Result<Vec<UserTrigger>, DbError> {
    let existing = table.column(column);
    if existing.is_some_and(|column| column.generated) {
        return Ok(Vec::new());
    }
    fire_triggers(conn, false)?;
    if existing.is_some() {
        let what = format!("prepare an update of {}", table.sql());
        crate::db::absent::naming_functions(conn, || {
            conn.prepare(&update(table, column)).map(drop)
        })
        .doing(&what)?;
        check_indexes(conn, table, column).doing(&what)?;
    }
    let all = application_triggers(conn)?;
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let error = match effects(conn, table, column) {
        Ok(Effects { triggers, .. }) => {
            let new = |(name, writes)| UserTrigger::new(conn, name, &writes);
            return triggers.into_iter().map(new).collect();
        }
        Err(error) => refusal(&error).ok_or(error)?,
    };
    // SQLite does not name the trigger that fails to compile, but it names the missing object.
    let missing = error.rsplit([' ', '.']).next().unwrap_or_default();
    let on_table = || all.iter().filter(|one| one.table == table.name);
    let named = on_table()
        .chain(&all)
        .find(|one| error.starts_with("no such") && one.sql.contains(missing));
    let suspects = match named {
        Some(one) => vec![one],
        None if on_table().next().is_some() => on_table().collect(),
        None => all.iter().collect(),
    };
    let broken = |name: &str| {
        let trigger = UserTrigger::new(conn, name.to_owned(), &Writes::new())?;
        Ok(UserTrigger { effect: format!("fails: {error}"), error: Some(error.clone()), ..trigger })
    };
    suspects.into_iter().map(|one| broken(&one.name)).collect()
}

fn update(table: &Table, column: &str) -> String {
    format!("UPDATE {} SET {1} = {1} WHERE 0", table.sql(), ident(column))
}

fn effects(conn: &mut Connection, table: &Table, column: &str) -> Result<Effects, DbError> {
    let mut add = format!("ALTER TABLE {} ADD COLUMN {}", table.sql(), ident(column));
    if table.strict {
        add += " ANY";
    }
    if table.column(column).is_some() {
        match Effects::of(conn, &update(table, column)) {
            // One of our own triggers has lost its table; a job repairs that before it writes.
            Err(error) if error.to_string().contains("_dotfill_") => add.clear(),
            effects => return effects,
        }
    }
    let Some(copy) = SchemaCopy::around(conn, &table.name)? else { return Ok(Effects::default()) };
    let effects = copy.effects(&add, &update(table, column))?;
    if effects.triggers.is_empty() {
        return Ok(effects);
    }
    // The copy imitates the application's collations, which this connection lacks. The triggers
    // need one if no existing column can be written without it.
    let mut lacking = None;
    for other in table.columns.iter().filter(|other| !other.generated) {
        match Effects::of(conn, &update(table, &other.name)) {
            Err(error) if error.to_string().contains("no such collation") => lacking = Some(error),
            _ => return Ok(effects),
        }
    }
    lacking.map_or(Ok(effects), Err)
}

/// Fails if an index of the column is sorted by a collation that only the application has.
/// `SQLite` reports that by itself only for tables with a rowid.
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

/// Returns `SQLite`'s message if `error` says that a write of the column does not compile.
pub(crate) fn refusal(error: &DbError) -> Option<String> {
    match error {
        DbError::Sql { source, .. } if is_statement_error(source) => Some(plain(source)),
        _ => None,
    }
}
