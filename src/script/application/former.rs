//! Reads the definitions that the check of a file compares. A long folder asks for them once for each file, so a file that
//! concerns no existing object reads none.

use rusqlite::Connection;

use crate::analyse::rehearse::statements;
use crate::db::application::Definition;
use crate::db::effects::is_application_trigger;
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Doing, Sql};
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, Temporary};

const WHAT: &str = "read the schema";

/// What the check needs of the schema before a file.
pub(crate) enum FormerSchema {
    Definitions(Vec<Definition>),
    /// The file concerns only the objects that it creates. Their rows in the schema follow this one.
    EndsAt(i64),
}

impl FormerSchema {
    pub fn read(scratch: &Connection, migration: &Migration) -> Result<Self, DbError> {
        if !creates_only_empty_tables(scratch, migration)? {
            return Definition::all(scratch).map(Self::Definitions);
        }
        let last =
            format!("SELECT coalesce(max(rowid), 0) FROM {}", Objects::of(scratch).subquery());
        scratch.value(WHAT, &last, []).map(Self::EndsAt)
    }

    /// The definitions that matter before and after the file, which has run on `scratch`.
    pub(super) fn compare_with(
        self,
        scratch: &Connection,
    ) -> Result<(Vec<Definition>, Vec<Definition>), DbError> {
        let rowid = match self {
            Self::Definitions(before) => return Ok((before, Definition::all(scratch)?)),
            Self::EndsAt(rowid) => rowid,
        };
        let define = |object: Object| {
            let (name, table) = (object.name.clone(), object.table.clone());
            let sql = object.sql.filter(|_| is_application_trigger(&name))?;
            Some(Definition { kind: object.kind, name, table, sql })
        };
        let created = Objects::of(scratch).created_after(rowid).all()?;
        Ok((Vec::new(), created.into_iter().filter_map(define).collect()))
    }
}

/// Whether each statement creates an ordinary table that does not exist yet, or an index on such a table.
fn creates_only_empty_tables(scratch: &Connection, migration: &Migration) -> Result<bool, DbError> {
    for statement in statements(migration) {
        let table = match &statement.action {
            _ if statement.temporary != Temporary::No || statement.text.creates_virtual_table() => {
                None
            }
            Action::Schema(Ddl::Create { kind, name }) if kind == "table" => Some(name.clone()),
            Action::Schema(Ddl::Create { kind, .. }) if kind == "index" => {
                statement.text.owning_table()
            }
            _ => None,
        };
        let Some(table) = table else { return Ok(false) };
        if scratch.table_exists(Some("main"), table.as_str()).doing(WHAT)? {
            return Ok(false);
        }
    }
    Ok(true)
}
