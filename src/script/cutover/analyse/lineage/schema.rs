//! Follows the changes of the schema: which table has which name, and which column is which.

use rusqlite::Connection;

use super::catalog::{Kind, Object, TableShape};
use super::search::Command;
use super::value::{Class, Collation, Column, Lineage, Value};
use super::{Operation, Role, Search, Tracer, Use};
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::migration::script::Ddl;
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::strict;
use crate::script::cutover::index_types::{ObjectId, StepId};

const WHAT: &str = "rehearse a change of the schema";

/// The value of a column that an `INSERT` does not name, or that is added.
pub(super) fn default_of(column: &Column) -> Value {
    let value = match column.default.as_deref() {
        _ if column.is_generated => Value::default(),
        None => Value::null(),
        Some(sql) if sql.parse::<i64>().is_ok() => {
            Value::of(Lineage::constant(format!("({sql})"), Class::Number))
        }
        Some(sql)
            if sql.starts_with('\'')
                && Tokens::new(sql).is_ok_and(|tokens| tokens.all().len() == 1) =>
        {
            Value::of(Lineage::constant(sql.to_owned(), Class::Text))
        }
        Some(_) => Value { collation: Collation::None, ..Value::default() },
    };
    value.stored_in(column)
}

fn stand_in(search: &Search, name: &str) -> Result<(String, TableShape), DbError> {
    let (sql, apart) = (search.stand_in(name), Connection::open_in_memory().doing(WHAT)?);
    apart.execute_batch(&sql).doing(WHAT)?;
    Ok((sql, TableShape::read(&apart, name)?))
}

impl Tracer<'_> {
    /// Treats a search index that exists as a new one, if `sql` builds it anew from another table.
    pub(super) fn adopt_search(
        &mut self,
        step: StepId,
        at: ObjectId,
        sql: &str,
    ) -> Result<(), DbError> {
        let object = &mut self.objects[at];
        let definition = db::definition(&self.scratch, "table", &object.name)?.unwrap_or_default();
        let is_rebuilt = |search: &Search| matches!(search.command(&object.name, sql), Some(Command::Rows(all)) if all.len() == 2);
        if let (Kind::Foreign, Some(mut search)) =
            (&object.kind, Search::read(&definition).filter(is_rebuilt))
        {
            if let Some(name) = &object.former_name {
                search.read_options(self.live, name)?;
            }
            let (sql, shape) = stand_in(&search, &object.name)?;
            let former_name = object.former_name.take();
            *object = Object {
                former_name,
                ..Object::new(&object.name, Kind::Search(search), Some(shape))
            };
            self.operations.push(Operation { step, sql, role: Role::StandIn { object: at } });
        }
        Ok(())
    }

    /// Applies a change of the schema that has an effect. `sql` names no temporary object.
    pub(super) fn change_schema(
        &mut self,
        step: StepId,
        ddl: &Ddl,
        sql: &str,
    ) -> Result<(), DbError> {
        let changed = match ddl {
            Ddl::Drop { kind, name } if kind == "index" => {
                let table = "SELECT tbl_name FROM sqlite_schema WHERE type = 'index' AND name = ?1 COLLATE NOCASE";
                Some(self.scratch.value::<String>(WHAT, table, [name])?)
            }
            Ddl::Create { kind, .. } if kind == "index" || kind == "trigger" => {
                let tokens = Tokens::new(sql).ok();
                tokens.and_then(|tokens| {
                    Some(tokens.qualified_name(tokens.find(tokens.all(), "on")? + 1).0)
                })
            }
            _ => ddl.changed_table().map(str::to_owned),
        };
        let object = changed.map(|table| self.object(&table)).transpose()?.flatten();
        db::absent::imitate(&self.scratch, sql).doing(WHAT)?;
        let drop = |kind: &str, name: &str| format!("DROP {kind} IF EXISTS main.{}", ident(name));
        let (sql, role) = match (ddl, object) {
            (Ddl::Create { kind, name }, _) if kind == "table" => self.create_table(name, sql)?,
            (Ddl::Create { kind, name }, Some(object)) if kind == "index" => {
                let is_unique = Tokens::new(sql).is_ok_and(|tokens| tokens.is(1, "unique"));
                let Object { source, is_altered, .. } = self.objects[object];
                let is_on_source = source.is_some() && !is_altered;
                self.reshape(object, is_unique)?;
                (
                    sql.to_owned(),
                    Role::CreateIndex { object, name: name.clone(), is_unique, is_on_source },
                )
            }
            (Ddl::Create { kind, name }, _) => {
                let used = if kind == "view" { Use::View } else { Use::Trigger };
                (sql.to_owned(), Role::Create(used(name.to_ascii_lowercase())))
            }
            (Ddl::Drop { kind, name }, Some(object)) if kind == "index" => {
                let keys = |this: &Self| {
                    this.objects[object].shape.as_ref().map(|one| one.unique_keys.len())
                };
                let before = keys(self);
                self.reshape(object, false)?;
                if keys(self) != before {
                    self.hide_duplicates(object);
                }
                (drop(kind, name), Role::DropIndex { object, name: name.clone() })
            }
            (Ddl::Drop { kind, name }, Some(object)) => {
                self.objects[object].is_dropped = true;
                (drop(kind, name), Role::DropTable { object })
            }
            (Ddl::Drop { kind, name }, None) => (drop(kind, name), Role::Drop),
            (_, Some(object)) => (sql.to_owned(), self.alter(object, ddl, sql)?),
            (_, None) => return Ok(()),
        };
        self.note_schema_risks(ddl, &role)?;
        self.operations.push(Operation { step, sql, role });
        Ok(())
    }

    /// Registers a table that the scratch database has just got.
    pub(super) fn create_table(
        &mut self,
        name: &str,
        sql: &str,
    ) -> Result<(String, Role), DbError> {
        let (kind, sql, shape) = match (TableShape::read(&self.scratch, name), Search::read(sql)) {
            (Err(DbError::Unusable { .. }), Some(search)) => {
                let (sql, shape) = stand_in(&search, name)?;
                (Kind::Search(search), sql, Some(shape))
            }
            (Err(DbError::Unusable { .. }), None) => (Kind::Foreign, sql.to_owned(), None),
            (shape, _) => (Kind::Table, sql.to_owned(), Some(shape?)),
        };
        let is_temporary = self.statement.is_temporary;
        let object = self
            .objects
            .push_and_get_key(Object { is_temporary, ..Object::new(name, kind, shape) });

        self.name_parents(object)?;
        Ok((sql, Role::Define { object, visits_rows: false }))
    }

    /// Reads the definition of a table again. `is_needed` if its rows depend on the operation that comes next.
    fn reshape(&mut self, object: ObjectId, is_needed: bool) -> Result<(), DbError> {
        let object = &mut self.objects[object];
        match &object.kind {
            Kind::Table => object.shape = Some(TableShape::read(&self.scratch, &object.name)?),
            Kind::Search(search) => object.shape = Some(stand_in(search, &object.name)?.1),
            Kind::Internal | Kind::Foreign => {}
        }
        object.uses.extend(is_needed.then_some(Use::Operation(self.operations.len())));
        Ok(())
    }

    fn alter(&mut self, at: ObjectId, ddl: &Ddl, sql: &str) -> Result<Role, DbError> {
        let has = |words: &str| {
            Tokens::new(sql).is_ok_and(|tokens| tokens.all().any(|at| tokens.is_any(at, words)))
        };
        let is_strict = self.objects[at].shape.as_ref().is_some_and(|shape| shape.table.strict);
        let visits_rows = match ddl {
            Ddl::AddColumn { table, .. } => {
                has("check")
                    || has("as") && has("not")
                    || is_strict && !strict::suits_any_row(table, sql)
            }
            Ddl::Alter { .. } => !has("drop"),
            _ => matches!(ddl, Ddl::DropColumn { .. }),
        };
        if has("as") {
            // A generated column can read any other.
            self.unread.clear();
        }
        let object = &mut self.objects[at];
        object.is_altered = true;
        match ddl {
            Ddl::RenameTable { to, .. } => object.name.clone_from(to),
            Ddl::RenameColumn { from, to, .. }
                if object.updated.remove(&from.to_ascii_lowercase()) =>
            {
                object.updated.insert(to.to_ascii_lowercase());
            }
            Ddl::DropColumn { column, .. } => {
                if let Some(column) = object.shape.as_ref().and_then(|shape| shape.position(column))
                {
                    object.parts.iter_mut().for_each(|part| drop(part.values.remove(column)));
                    object.origins.remove(column);
                }
            }
            _ => {}
        }
        self.reshape(at, visits_rows)?;
        let object = &mut self.objects[at];
        if let (Ddl::AddColumn { .. }, Some(shape)) = (ddl, &object.shape) {
            let column = shape.table.columns.len() - 1;
            let value = default_of(&shape.columns[column]);
            object.parts.iter_mut().for_each(|part| part.values.insert(column, value.clone()));
            object.origins.insert(column, None);
            self.name_parents(at)?;
        }
        Ok(Role::Define { object: at, visits_rows })
    }
}
