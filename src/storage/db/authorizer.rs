//! Asks `SQLite`'s authorizer what a statement accesses. The proof, which verifies the copies of a cut-over, has
//! separate code for this, so that it cannot repeat a mistake of this module.

use std::sync::mpsc;

use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

/// What a statement does to a table, or which function it calls.
pub enum Action {
    /// A read of a column. `column` is empty if the table is read without any of its columns.
    Read {
        table: String,
        column: String,
    },
    Insert(String),
    Delete(String),
    Update {
        table: String,
        column: String,
    },
    Call(String),
    Other,
}

pub struct Access {
    pub action: Action,
    /// The innermost trigger, view or common table expression that makes the access.
    pub through: Option<String>,
}

/// Compiles `sql`, and lists its accesses. The list lacks the columns that `USING` and `NATURAL` compare.
///
/// A virtual table compiles statements of its own when it is first used. To leave their accesses out, compile `sql`
/// once beforehand.
pub fn list_accesses(conn: &mut Connection, sql: &str) -> rusqlite::Result<Vec<Access>> {
    let (sender, accesses) = mpsc::channel();
    conn.authorizer(Some(move |context: AuthContext<'_>| {
        let action = match context.action {
            AuthAction::Read { table_name, column_name } => {
                Action::Read { table: table_name.to_owned(), column: column_name.to_owned() }
            }
            AuthAction::Insert { table_name } => Action::Insert(table_name.to_owned()),
            AuthAction::Delete { table_name } => Action::Delete(table_name.to_owned()),
            AuthAction::Update { table_name, column_name } => {
                Action::Update { table: table_name.to_owned(), column: column_name.to_owned() }
            }
            AuthAction::Function { function_name } => Action::Call(function_name.to_owned()),
            _ => Action::Other,
        };
        let access = Access { action, through: context.accessor.map(str::to_owned) };
        sender.send(access).map_or(Authorization::Deny, |()| Authorization::Allow)
    }))?;
    let compiled = conn.prepare(sql).map(drop);
    conn.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    compiled.map(|()| accesses.try_iter().collect())
}
