//! Functions and collations that only the application has, where its schema names them.

use std::cell::Cell;

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::Null;

use super::expr::plain;
use super::quote::ident;

/// Functions that one statement may lack at most.
const ABSENT_MAX: usize = 100;

/// What a row says whose write or value needs a collation that only the application has.
pub const NEEDS_COLLATION: &str = "it needs a collation that only the application has";

/// The error of a stand-in, before and after its name. `SQLite` passes it on only as text.
const CALLED: (&str, &str) = ("a trigger calls ", "(), a function that only the application has");

thread_local! {
    static HAS_COMPARED: Cell<bool> = const { Cell::new(false) };
}

/// Registers the collations without which `SQLite` opens no WITHOUT ROWID table that names them,
/// even for columns outside of its key, which it never compares. What does compare by one is
/// interrupted, and [`has_compared`] tells: nothing that was written then may stay.
pub(crate) fn name_collations(conn: &Connection) -> rusqlite::Result<()> {
    // Most schemas have none, and this is much cheaper to compile than what follows.
    let any =
        "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND sql LIKE '%collate%without%rowid%'";
    if !conn.prepare(any)?.exists([])? {
        return Ok(());
    }
    let outside = "SELECT DISTINCT x.coll FROM sqlite_schema AS t, pragma_index_list(t.name) AS i, \
                   pragma_index_xinfo(i.name) AS x WHERE t.type = 'table' AND t.sql LIKE '%collate%' \
                   AND t.sql LIKE '%without%rowid%' AND i.origin = 'pk' AND NOT x.key \
                   AND upper(x.coll) NOT IN ('BINARY', 'NOCASE', 'RTRIM')";
    let names: Vec<String> =
        conn.prepare(outside)?.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
    for name in names {
        let handle = conn.get_interrupt_handle();
        conn.create_collation(name.as_str(), move |a: &str, b: &str| {
            HAS_COMPARED.set(true);
            handle.interrupt();
            a.cmp(b)
        })?;
    }
    Ok(())
}

/// Lets a private database name any collation. If it compares by one that is missing, [`has_compared`] tells.
pub fn refuse_collations(conn: &Connection) -> rusqlite::Result<()> {
    conn.collation_needed(|conn, name| {
        conn.create_collation(name, |a: &str, b: &str| {
            HAS_COMPARED.set(true);
            a.cmp(b)
        })
    })
}

/// True if a statement of this thread has compared by such a collation since the last call.
pub fn has_compared() -> bool {
    HAS_COMPARED.replace(false)
}

/// Has a connection to a database that nobody keeps compare bytes if a collation is missing.
pub fn imitate_collations(conn: &Connection) -> rusqlite::Result<()> {
    conn.collation_needed(|conn, name| conn.create_collation(name, |a: &str, b: &str| a.cmp(b)))
}

/// Executes statements of the application's schema in a database that nobody keeps: functions that
/// are missing there return NULL, and collations compare bytes.
pub fn imitate(conn: &Connection, sql: &str) -> rusqlite::Result<()> {
    imitate_collations(conn)?;
    with_stand_ins(conn, || conn.execute_batch(sql), |_| Ok(Null))
}

/// Removes what [`imitate`] has added to `copy`, so that a statement which needs one of those
/// functions or collations fails to compile there, as it would on `real`.
pub fn remove_stand_ins(copy: &Connection, real: &Connection) -> rusqlite::Result<()> {
    let names = |conn: &Connection, sql: &str| -> rusqlite::Result<Vec<String>> {
        conn.prepare(sql)?.query_map([], |row| row.get(0))?.collect()
    };
    let functions = "SELECT name FROM pragma_function_list WHERE narg = -1 AND NOT builtin";
    let present = names(real, functions)?;
    for name in names(copy, functions)? {
        if !present.contains(&name) && !name.starts_with("crsql_") {
            copy.remove_function(name.as_str(), -1)?;
        }
    }
    copy.collation_needed(|_, _| Ok(()))?;
    for name in names(copy, "SELECT name FROM pragma_collation_list")? {
        if real.prepare(&format!("SELECT '' < '' COLLATE {}", ident(&name))).is_err() {
            copy.remove_collation(name.as_str())?;
        }
    }
    Ok(())
}

/// Does `prepare`, which compiles triggers of the application: a function that is missing fails
/// where it is called, and not where a trigger only names it.
pub fn naming_functions<T>(
    conn: &Connection,
    prepare: impl Fn() -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    with_stand_ins(conn, prepare, |name| {
        let says = [CALLED.0, name, CALLED.1].concat();
        Err(rusqlite::Error::UserFunctionError(says.into()))
    })
}

/// Returns the name of the missing function, if `message` has the error of one from [`naming_functions`].
pub fn called_function(message: &str) -> Option<&str> {
    Some(message.split_once(CALLED.0)?.1.split_once(CALLED.1)?.0)
}

/// Does `attempt`, with functions that do as `stand_in` says in the place of those that are
/// missing.
fn with_stand_ins<T>(
    conn: &Connection,
    attempt: impl Fn() -> rusqlite::Result<T>,
    stand_in: fn(&str) -> rusqlite::Result<Null>,
) -> rusqlite::Result<T> {
    // Deterministic, or a schema that has one in an index could not be read any more.
    let flags = FunctionFlags::SQLITE_UTF8
        | FunctionFlags::SQLITE_DETERMINISTIC
        | FunctionFlags::SQLITE_INNOCUOUS;
    for _ in 0..ABSENT_MAX {
        let error = match attempt() {
            Err(error) => error,
            done => return done,
        };
        let message = plain(&error);
        let Some((_, name)) = message.split_once("no such function: ") else { return Err(error) };
        let own = name.to_owned();
        conn.create_scalar_function(name, -1, flags, move |_| stand_in(&own))?;
    }
    attempt()
}
