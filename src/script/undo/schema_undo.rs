//! How a change of the schema is rolled back. What the application has written since stays, with the table or column that
//! holds it.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::db::expr::plain;
use crate::db::quote::ident;
use crate::db::{self, DbError, Sql, Table};
use crate::migration::script::Ddl;
use crate::script::ledger::Ledger;

/// What undoes one statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Inverse {
    /// Drops an index, a view or a trigger; a table only if it is empty.
    Drop {
        kind: String,
        name: String,
    },
    /// Drops a column in which every row has the default.
    DropColumn {
        table: String,
        column: String,
    },
    Execute(Vec<String>),
    /// Nothing can undo it; this is what the result says.
    Impossible(String),
}

impl Inverse {
    /// What will undo `ddl`, which is about to run. `None` if it changes nothing, or drops data.
    pub fn of(conn: &Connection, ddl: &Ddl) -> Result<Option<Self>, DbError> {
        let definitions = |kind: &str, name: &str| {
            // A view takes its triggers with it.
            let sql = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL AND (type = ?1 AND name = ?2 COLLATE NOCASE \
                       OR ?1 = 'view' AND tbl_name = ?2 COLLATE NOCASE) ORDER BY type DESC";
            conn.all("read the schema", sql, [kind, name], |row| row.get::<_, String>(0))
        };
        Ok(match ddl.clone() {
            Ddl::Create { kind, name } => {
                definitions(&kind, &name)?.is_empty().then_some(Self::Drop { kind, name })
            }
            Ddl::Drop { kind, name } if kind != "table" => {
                Some(Self::Execute(definitions(&kind, &name)?))
            }
            Ddl::Drop { .. } | Ddl::DropColumn { .. } => None,
            Ddl::AddColumn { table, column } => Some(Self::DropColumn { table, column }),
            Ddl::RenameTable { from, to } => Some(Self::Execute(vec![format!(
                "ALTER TABLE {} RENAME TO {}",
                ident(&to),
                ident(&from)
            )])),
            Ddl::RenameColumn { table, from, to } => Some(Self::Execute(vec![format!(
                "ALTER TABLE {} RENAME COLUMN {} TO {}",
                ident(&table),
                ident(&to),
                ident(&from)
            )])),
            Ddl::Alter { table } => Some(Self::Impossible(format!(
                "the changed constraints of table {} stay",
                ident(&table)
            ))),
        })
    }

    /// Creates `table` again, empty, with its indexes and triggers: earlier records of the undo log expect them.
    pub fn creating(conn: &Connection, table: &str) -> Result<Self, DbError> {
        let sql = "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL AND tbl_name = ?1 COLLATE NOCASE \
                   AND name NOT GLOB '_dotfill*' ORDER BY rowid";
        conn.all("read the schema", sql, [table], |row| row.get(0)).map(Self::Execute)
    }

    /// What the undo log of a file cannot undo.
    pub fn impossible(conn: &Connection, ledger: &Ledger) -> Result<Vec<String>, DbError> {
        let log = ledger.table("undo");
        let sql = format!("SELECT data FROM {log} WHERE kind = 'schema' ORDER BY id");
        let records = conn.all("read the undo log", &sql, [], |row| {
            Ok(serde_json::from_slice(row.get_ref(0)?.as_bytes().unwrap_or_default()))
        })?;
        let what = |record| if let Self::Impossible(what) = record { Some(what) } else { None };
        let mut all: Vec<String> = records.into_iter().flatten().filter_map(what).collect();
        all.dedup();
        Ok(all)
    }

    /// Undoes the statement, inside the caller's transaction. Returns what stays, and why.
    pub fn apply(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let (what, statements) = match self {
            Self::Impossible(what) => return Ok(Some(what.clone())),
            Self::Execute(statements) => {
                (format!("`{}` failed", statements.join("; ")), statements.clone())
            }
            Self::Drop { kind, name } => {
                let (what, quoted) = (format!("{kind} {} stays", ident(name)), ident(name));
                let is_table = kind == "table"
                    && db::relation(conn, name)?.is_some_and(|[kind, ..]| kind == "table");
                if is_table && conn.has("look for rows", &format!("SELECT 1 FROM {quoted}"), [])? {
                    return Ok(Some(format!(
                        "{what}: it has rows that this file has not written, or that have changed since"
                    )));
                }
                let kind = ["index", "view", "trigger"]
                    .into_iter()
                    .find(|known| known == kind)
                    .unwrap_or("table");
                (what, vec![format!("DROP {kind} IF EXISTS {quoted}")])
            }
            Self::DropColumn { table, column } => {
                let what = format!("column {}.{} stays", ident(table), ident(column));
                let drop = format!("ALTER TABLE {} DROP COLUMN {}", ident(table), ident(column));
                match is_written(conn, table, column)? {
                    None => return Ok(None),
                    Some(true) => {
                        return Ok(Some(format!(
                            "{what}: the application has written it; `{drop}` removes it"
                        )));
                    }
                    Some(false) => (what, vec![drop]),
                }
            }
        };
        match statements.iter().try_for_each(|sql| conn.execute(sql, []).map(drop)) {
            Ok(()) => Ok(None),
            Err(error) if db::is_row_error(&error) => {
                Ok(Some(format!("{what}: {}", plain(&error))))
            }
            Err(source) => {
                Err(DbError::Sql { doing: "roll back a change of the schema".to_owned(), source })
            }
        }
    }
}

/// Whether a column holds anything but its default; `None` if it does not exist.
fn is_written(conn: &Connection, table: &str, column: &str) -> Result<Option<bool>, DbError> {
    let table = match Table::read_to_index(conn, table) {
        Err(DbError::Unusable { .. }) => return Ok(None),
        table => table?,
    };
    let Some(column) = table.column(column) else { return Ok(None) };
    let default = db::default_value(
        db::Affinity::of(&column.type_name, table.strict),
        column.default.as_deref(),
    );
    let sql = format!(
        "SELECT 1 FROM {} WHERE {} IS NOT ?1 COLLATE BINARY",
        table.sql(),
        ident(&column.name)
    );
    Ok(Some(!column.generated && conn.has("look for values", &sql, [default])?))
}
