//! Asks `SQLite` whether a view or a trigger of the application would see a reserved column, as through `*`. A
//! *reserved* column is a new one that has a temporary name while it is being filled, and must stay hidden until then.

use rusqlite::Connection;

use super::reservation::Reservation;
use crate::db::authorizer::{Action, list_accesses};
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::migration::script::ParsedSql;
use crate::text::trigger::{CreateTrigger, Event};

/// Whether any view or trigger would see a reserved column. `scratch` is a copy of the schema that has the columns of
/// `reservation`.
pub(crate) fn exist(
    scratch: &mut Connection,
    reservation: &Reservation<'_>,
) -> Result<bool, DbError> {
    let tables: Vec<&str> = reservation.columns.iter().map(|column| &*column.table).collect();
    let is_reserved =
        |name: &str| reservation.columns.iter().any(|column| column.working_name == name);
    db::fire_triggers(scratch, true)?;
    for object in Objects::of(scratch).kinds(&["view", "trigger"]).all()? {
        let sql = ParsedSql::new(object.definition());
        // Skip an object that does not name the table. If it reads the table through a view, it sees no more than that
        // view, and this loop examines the view too.
        if !sql.mentions(&tables) {
            continue;
        }
        let trigger = CreateTrigger::parse(&sql);
        let user = match &trigger {
            Some(trigger) => write_firing_statement(scratch, trigger)?,
            None => format!("SELECT * FROM {}", ident(&object.name)),
        };
        let sees_column = if let Ok(accesses) = list_accesses(scratch, &user) {
            accesses.iter().filter(|access| access.through.is_some()).any(
                |access| matches!(&access.action, Action::Read { column, .. } if is_reserved(column)),
            )
        } else {
            // The object does not compile: either the new columns have changed the number of columns that it gets, or
            // it needs something that only the application has. So decide from its text.
            let inserts = |trigger: &CreateTrigger| {
                tables.iter().any(|table| trigger.writes_to(table).any(ParsedSql::is_insert))
            };
            sql.has_any("*") || trigger.as_ref().is_some_and(inserts)
        };
        if sees_column {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A statement that fires `trigger`.
fn write_firing_statement(
    scratch: &Connection,
    trigger: &CreateTrigger,
) -> Result<String, DbError> {
    let table = ident(&trigger.table);
    Ok(match trigger.event {
        Event::Insert => format!("INSERT INTO {table} DEFAULT VALUES"),
        Event::Delete => format!("DELETE FROM {table}"),
        Event::Update(_) => {
            let sql = "SELECT name FROM pragma_table_info(?1)";
            let assign = |row: &rusqlite::Row<'_>| {
                Ok(format!("{} = NULL", ident(&row.get::<_, String>(0)?)))
            };
            match scratch.all("list the columns", sql, [&trigger.table], assign) {
                Ok(sets) => format!("UPDATE {table} SET {}", list(sets)),
                // The trigger is on a view that does not compile. Any statement will do, because it will not compile
                // either.
                Err(error) if error.is_statement_error() => format!("DELETE FROM {table}"),
                Err(error) => return Err(error),
            }
        }
    })
}
