//! What other commands say about the muted columns of a Corrosion node, and when they lead to
//! `fleet start --rolling` or `--retire`.

use rusqlite::Connection;

use super::{Context, Failure};
use crate::api::fleet::mute::{ColumnName, list_muted};
use crate::db::DbError;
use crate::db::crdt::corrosion::schema::is_agents_table;
use crate::db::crdt::{environment, reader};
use crate::db::quote::shown;
use crate::migration::script::{Action, Ddl};
use crate::migration::{Change, Migration};

/// A column that this node mutes, in the JSON of `status`.
#[derive(serde::Serialize)]
pub(super) struct Muted {
    migration: String,
    #[serde(flatten)]
    column: ColumnName,
}

impl Muted {
    /// Those of migration `id`, or of all.
    pub fn list(conn: &Connection, id: Option<&str>) -> Result<Vec<Self>, DbError> {
        let all = if environment(conn)?.corrosion { list_muted(conn)? } else { Vec::new() };
        let chosen = all.into_iter().filter(|(one, _)| id.is_none_or(|id| id == one));
        Ok(chosen.map(|(migration, column)| Self { migration, column }).collect())
    }

    pub fn line(&self) -> String {
        let Self { migration, column } = self;
        shown(&format!(
            "  {migration}: column {column} is muted, so writes of it are refused; \
             `dotfill fleet status {migration}` shows what the nodes wait for"
        )) + "\n"
    }
}

fn list_schema_changes(file: &Migration) -> impl Iterator<Item = &Ddl> {
    let statements = file.script().into_iter().flat_map(|script| &script.statements);
    statements.filter_map(|statement| match &statement.action {
        Action::Schema(ddl) => Some(ddl),
        _ => None,
    })
}

/// Warns if the output of `schema` would ship a column that this node has not muted.
pub(super) fn warn_of_unmuted(context: &Context, file: &Migration) -> Result<(), DbError> {
    let derived = file.changes.iter().filter_map(|change| match change {
        Change::Column(it) => Some((it.table.as_str(), it.column.as_str())),
        _ => None,
    });
    let added = list_schema_changes(file).filter_map(|ddl| match ddl {
        Ddl::AddColumn { table, column, .. } => Some((table.as_str(), column.as_str())),
        _ => None,
    });
    let conn = reader(&context.db)?;
    for (table, column) in derived.chain(added) {
        let name = ColumnName { table: table.to_owned(), column: column.to_owned() };
        if is_agents_table(&conn, table)?
            && !name.exists(&conn)?
            && !list_muted(&conn)?.iter().any(|(_, muted)| muted.is(table, column))
        {
            log::warn!(
                "column {} is not muted, so merges would fail until every agent has reloaded; ship \
                 it only after `dotfill fleet start --rolling`",
                shown(&name.to_string())
            );
        }
    }
    Ok(())
}

/// Refuses a file that is to be derived, and needs `--retire`.
pub(super) fn check_drops_no_column(context: &Context, file: &Migration) -> Result<(), Failure> {
    for ddl in list_schema_changes(file) {
        if let Ddl::DropColumn { table, .. } = ddl
            && is_agents_table(&reader(&context.db)?, table)?
        {
            return Err(Failure::refused(format!(
                "{}: a Corrosion agent cannot drop a column; `fleet start --retire` empties it on \
                 every node instead, permanently, and takes a file with only DROP COLUMN",
                file.id
            )));
        }
    }
    Ok(())
}
