//! A column in the schema: added with its side tables and triggers, watched, and rolled back.

use rusqlite::Connection;

use super::Target;
use super::notes::{correct_notes, forget_deleted, note_indexes, note_schema, refused_schema};
use crate::db::crdt::crsqlite::add_column;
use crate::db::crdt::crsqlite::damage::unrecorded_writes;
use crate::db::effects::SchemaCopy;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{Datum, DbError, Doing, Table, has_table, spelled_column};
use crate::derived::kind::resolve::At;
use crate::derived::kind::{Kind, May, Schema, Subject};
use crate::job::error::{Result, RunError};
use crate::job::state::{
    ChangeRow, Dependency, Phase, Strategy, all_sides_drop, is_noted, take_orphaned,
};
use crate::migration::Migration;

/// Rows of a table whose column is dropped while others have the database open: about a tenth of a
/// second of the write lock.
const DROP_ROWS_MAX: u64 = 50_000;

impl Schema for Target {
    fn check(
        &self,
        conn: &Connection,
        migration: &Migration,
        index: usize,
        may: May,
    ) -> Result<()> {
        if let Some((problem, remedy)) = self.breaks(conn)? {
            return Err(At(migration, index).refused("column", problem, remedy));
        }
        // A migration that has begun can still be ended.
        if !self.layout.is_plain()
            && Phase::of(conn, migration.id.as_str())?.is_none()
            && let Some(found) = unrecorded_writes(conn, &self.table.name)?
        {
            return Err(At(migration, index).refused("table", found.problem, found.remedy));
        }
        let trigger = self.triggers.iter().find(|trigger| !trigger.replicated.is_empty());
        let Some(trigger) = trigger.filter(|_| !may.fire_replicating_triggers) else {
            return Ok(());
        };
        Err(At(migration, index).refused(
            "column",
            format!(
                "trigger {} fires on the column and writes {}, which is replicated: every row \
                 would write change records there",
                ident(&trigger.name),
                trigger.replicated.join(", ")
            ),
            "skip it with --user-triggers skip, or allow it with --user-triggers allow",
        ))
    }

    fn made_objects(&self) -> Vec<String> {
        vec![crate::job::sharing::column_object(&self.table.name, &self.column)]
    }

    fn reads(&self) -> Vec<Dependency> {
        Dependency::on(&self.table.name, &self.sources)
    }

    fn create(
        &mut self,
        conn: &Connection,
        migration: &Migration,
        change: &mut ChangeRow,
        derives: bool,
    ) -> Result<String> {
        let (add, table) = (self.table.column(&self.column).is_none(), self.table.sql());
        if spelled_column(conn, &self.table.name, &self.column)?.is_some() == add {
            return Err(RunError::altered(&change.migration, &table));
        }
        if add {
            // The application may have created a view or a trigger since the check.
            if let Some((problem, remedy)) = self.breaks(conn)? {
                return Err(RunError::refused(&change.migration, problem, remedy));
            }
            let constraints = migration.column_constraints(change.position);
            // cr-sqlite does not know generated columns: its triggers stay as they are.
            if self.layout.is_plain() || self.strategy == Strategy::Generated {
                conn.execute_batch(&(self.add_sql() + &constraints))
                    .doing(format!("add a column to {table}"))?;
            } else {
                add_column(conn, &self.table, &(definition(self) + &constraints))?;
            }
            self.set_table(Table::read(conn, &self.table.name)?);
        }
        (change.strategy, change.column_added) = (self.strategy, add);
        self.load_state(change);
        if self.is_followed() {
            // A table that was copied from another database may have brought triggers along.
            let has_leftovers =
                Objects::of(conn).matching(&format!("_dotfill*{}*", self.n)).exists()?;
            let leftovers = if has_leftovers { all_sides_drop(self.n) } else { String::new() };
            let schema = leftovers + &note_schema(self) + &refused_schema(self);
            conn.execute_batch(&schema).doing("create the triggers that mark dirty rows")?;
            self.install_rule(conn)?;
        }
        if !derives {
            change.phase = Phase::Applying;
        }
        change.filled = !self.is_followed();
        // If every row is recomputed, no cell of a plain table is a user's yet.
        change.seeded = add || change.filled || self.recomputes_all();
        // After a schema tool dropped our tables, the values in the column are still ours.
        if take_orphaned(conn, &self.table.name, &self.column)? && !change.seeded && derives {
            change.filled = self.layout.is_plain() && !self.overwrite;
        }
        let added = if add { "added and " } else { "" };
        Ok(format!("{added}prepared, strategy {}", self.strategy))
    }

    fn load_state(&mut self, change: &ChangeRow) {
        (self.n, self.strategy) = (change.n, change.strategy);
        self.overwrite = !change.column_added && (self.overwrite || !self.layout.is_plain());
    }

    fn refresh(&mut self, conn: &Connection, _: &str) -> Result<String> {
        self.set_table(Table::read(conn, &self.table.name)?);
        let has_sides = is_noted(conn, self.n)? && has_table(conn, &self.user_table())?;
        Ok(if has_sides { note_indexes(self) } else { String::new() })
    }

    fn without_sources(&self) -> Subject {
        Box::new(Self { sources: Vec::new(), ..self.clone() })
    }

    fn altered(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let now = Table::read(conn, &self.table.name)?;
        let has_all =
            self.sources.iter().chain([&self.column]).all(|name| now.column(name).is_some());
        Ok((!has_all || now.key != self.table.key || now.scan != self.table.scan)
            .then(|| self.table.sql()))
    }

    fn tracking_schema(
        &self,
        _: &Connection,
        _: &Migration,
        _: &ChangeRow,
    ) -> Result<String, DbError> {
        Ok(if self.is_followed() { note_schema(self) } else { String::new() })
    }

    /// Whose the cells are is read again, as [`super::seed`] says.
    fn after_triggers_restored(&self, conn: &Connection, change: &mut ChangeRow) -> Result<()> {
        change.seeded = false;
        self.install_rule(conn)?;
        let correct = if self.layout.is_plain() {
            correct_notes(self) + &forget_deleted(self)
        } else {
            format!("DELETE FROM {}", self.user_table())
        };
        Ok(conn.execute_batch(&(note_indexes(self) + &correct)).doing("correct dirty rows")?)
    }

    /// The column stays, unless it is a generated one of ours, which holds nothing.
    fn remove(&self, conn: &Connection, change: &ChangeRow, _: May) -> Result<Vec<String>> {
        conn.execute_batch(&all_sides_drop(self.n)).doing("drop dotfill's triggers")?;
        // A table that was rebuilt may have an ordinary column in its place.
        let is_generated = self.table.column(&self.column).is_some_and(|column| column.generated);
        if is_generated && self.strategy == Strategy::Generated && change.column_added {
            let drop =
                format!("ALTER TABLE {} DROP COLUMN {}", self.table.sql(), self.column_sql());
            conn.execute_batch(&drop).doing("drop dotfill's generated column")?;
        }
        Ok(self.keeps_values().filter(|_| self.is_followed()).into_iter().collect())
    }

    fn revert(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        _: &[String],
        is_alone: bool,
    ) -> Result<String> {
        let column = format!("column {} of table {}", self.column, self.table.name);
        Ok(match (column_stays(conn, self, change, is_alone)?, self.keeps_values()) {
            (Some(_), Some(why)) => format!("dotfill's triggers were dropped; {why}"),
            (Some(why), None) => format!(
                "the derived values and dotfill's triggers were rolled back; {column} stays: {why}"
            ),
            (None, _) => format!("{column} was dropped"),
        })
    }
}

impl Target {
    pub(crate) fn add_sql(&self) -> String {
        format!("ALTER TABLE {} ADD COLUMN {}", self.table.sql(), definition(self))
    }

    /// Returns problem and remedy if adding the column would break views or triggers.
    fn breaks(&self, conn: &Connection) -> Result<Option<(String, &'static str)>, DbError> {
        if self.table.column(&self.column).is_some() {
            return Ok(None);
        }
        let Some(copy) = SchemaCopy::around(conn, &self.table.name)? else { return Ok(None) };
        let (table, column) = (self.table.sql(), self.column_sql());
        // The real expression may read columns that other changes add first.
        let generated = if self.strategy == Strategy::Generated { " AS (NULL)" } else { "" };
        let add = format!("ALTER TABLE {table} ADD COLUMN {column} {}{generated}", self.type_name);
        let broken = copy.broken_by(&add)?;
        let problem =
            format!("adding column {column} to table {table} would break {}", broken.join(" and "));
        let remedy = "list the columns there instead of `*` and qualify their names, or give the new \
                      column another name";
        Ok((!broken.is_empty()).then_some((problem, remedy)))
    }
}

/// The definition of the column that is added.
pub(crate) fn definition(target: &Target) -> String {
    let name = format!("{} {}", ident(&target.column), target.type_name);
    match (target.strategy, &target.constant) {
        (Strategy::Generated, _) => {
            format!("{name} GENERATED ALWAYS AS (\n{}\n) VIRTUAL", target.derived())
        }
        (Strategy::Default, Some(value)) if *value != Datum::Null => {
            format!("{name} DEFAULT {value}")
        }
        _ => name,
    }
}

/// Drops the column; or says why it stays.
fn column_stays(
    conn: &Connection,
    target: &Target,
    change: &ChangeRow,
    alone: bool,
) -> Result<Option<String>, DbError> {
    let now = Table::read(conn, &target.table.name)?;
    if now.column(&target.column).is_none() {
        return Ok(None);
    }
    if !change.column_added {
        return Ok(Some("it existed before the migration".to_owned()));
    }
    let (table, column) = (target.table.sql(), target.column_sql());
    let drop = format!("ALTER TABLE {table} DROP COLUMN {column}");
    if !target.layout.is_plain() {
        return Ok(Some(
            "open connections may cache the columns of a replicated table; the column is empty \
             except where the application has written it"
                .to_owned(),
        ));
    }
    let exists = |sql: String| {
        conn.query_row(&sql, [], |row| row.get::<_, bool>(0)).doing("look at the column")
    };
    let default = match target.default.as_ref().or(target.constant.as_ref()) {
        Some(value) => format!("{column} IS NOT {value}"),
        None => format!("{column} IS NOT NULL"),
    };
    if exists(format!("SELECT EXISTS (SELECT 1 FROM {table} WHERE {default})"))? {
        return Ok(Some("others have written it".to_owned()));
    }
    let large = format!("SELECT EXISTS (SELECT 1 FROM {table} LIMIT 1 OFFSET {DROP_ROWS_MAX})");
    if !alone && exists(large)? {
        return Ok(Some(format!(
            "it is empty, and dropping it would lock out other connections while every row is \
             rewritten; run `{drop}` when the database is less busy"
        )));
    }
    conn.execute_batch("SAVEPOINT dropping").doing("drop the column")?;
    let dropped = conn.execute_batch(&drop);
    let end = match &dropped {
        Ok(()) => "RELEASE dropping",
        Err(_) => "ROLLBACK TO dropping; RELEASE dropping",
    };
    conn.execute_batch(end).doing("drop the column")?;
    // An index, a view or a trigger of the application uses it.
    Ok(dropped.err().map(|error| format!("{} ({drop})", crate::db::expr::plain(&error))))
}
