//! Follows the changes of the schema: which table has which name, and which column is which.

use super::super::context::Catalog;
use super::super::model::{Kind, Object, Operation, Role, TableShape, Use, default_of};
use super::super::search::{Search, stand_in};
use super::FileTracer;
use crate::analyse::strict;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing};
use crate::lineage::index_types::{ObjectId, StepId};
use crate::migration::script::{Ddl, ParsedSql, Temporary};

const WHAT: &str = "rehearse a change of the schema";

impl FileTracer<'_> {
    /// Applies a change of the schema that has an effect. `sql` names no temporary object.
    pub(super) fn change_schema(
        &mut self,
        step: StepId,
        ddl: &Ddl,
        sql: &ParsedSql,
    ) -> Result<(), DbError> {
        let changed = match ddl {
            Ddl::Drop { kind, name } if kind == "index" => {
                Some(Objects::indexes(&self.catalog.scratch).named(name).one()?.table)
            }
            Ddl::Create { kind, .. } if kind == "index" || kind == "trigger" => sql.owning_table(),
            _ => ddl.changed_table().cloned(),
        };
        let object = changed.map(|table| self.catalog.find_object(&table)).transpose()?.flatten();
        db::absent::imitate(&self.catalog.scratch, sql).doing(WHAT)?;
        let drop = |kind: &str, name: &str| {
            ParsedSql::new(format!("DROP {kind} IF EXISTS main.{}", ident(name)))
        };
        let (sql, role) = match (ddl, object) {
            (Ddl::Create { kind, name }, _) if kind == "table" => {
                self.create_table(step, name, sql)?
            }
            (Ddl::Create { kind, name }, Some(object)) if kind == "index" => {
                let is_unique = sql.creates_unique_index();
                let Object { source, is_altered, .. } = self.catalog.objects[object];
                let is_on_source = source.is_some() && !is_altered;
                reload_shape(&mut self.catalog, object)?;
                let operation = Use::Operation(self.operations.len());
                self.catalog.objects[object].uses.extend(is_unique.then_some(operation));
                (
                    sql.clone(),
                    Role::CreateIndex { object, name: name.clone(), is_unique, is_on_source },
                )
            }
            (Ddl::Create { kind, name }, _) => {
                let used = if kind == "view" { Use::View } else { Use::Trigger };
                (sql.clone(), Role::Create(used(name.to_ascii_lowercase())))
            }
            (Ddl::Drop { kind, name }, Some(object)) if kind == "index" => {
                let keys = |this: &Self| {
                    this.catalog.objects[object].shape.as_ref().map(|one| one.unique_keys.len())
                };
                let before = keys(self);
                reload_shape(&mut self.catalog, object)?;
                if keys(self) != before {
                    self.risks.hide_duplicates(object);
                }
                (drop(kind, name), Role::DropIndex { object, name: name.clone() })
            }
            (Ddl::Drop { kind, name }, Some(object)) => {
                self.catalog.objects[object].is_dropped = true;
                (drop(kind, name), Role::DropTable { object })
            }
            (Ddl::Drop { kind, name }, None) => (drop(kind, name), Role::Drop),
            (_, Some(object)) => (sql.clone(), self.alter_table(object, ddl, sql)?),
            (_, None) => return Ok(()),
        };
        self.risks.note_schema_change(&self.catalog, self.operations.len(), ddl, &role)?;
        self.operations.push(Operation { step, sql, role });
        Ok(())
    }

    /// Registers a table that the scratch database has just got.
    pub(super) fn create_table(
        &mut self,
        step: StepId,
        name: &str,
        sql: &ParsedSql,
    ) -> Result<(ParsedSql, Role), DbError> {
        let (kind, sql, shape) =
            match (TableShape::read(&self.catalog.scratch, name), Search::read(sql)) {
                (Err(DbError::Unusable { .. }), Some(search)) => {
                    let (sql, shape) = stand_in(&search, name)?;
                    (Kind::Search(search), sql, Some(shape))
                }
                (Err(DbError::Unusable { .. }), None) => (Kind::Foreign, sql.clone(), None),
                (shape, _) => (Kind::Table, sql.clone(), Some(shape?)),
            };
        let is_temporary = self.steps[step].statement.temporary == Temporary::Target;
        let object = self
            .catalog
            .objects
            .push_and_get_key(Object { is_temporary, ..Object::new(name, kind, shape) });

        self.catalog.add_parents(object)?;
        Ok((sql, Role::Define { object, visits_rows: false }))
    }

    /// Applies an `ALTER TABLE` to the name and the columns of an object, and to the values of its parts.
    fn alter_table(&mut self, at: ObjectId, ddl: &Ddl, sql: &ParsedSql) -> Result<Role, DbError> {
        let is_strict =
            self.catalog.objects[at].shape.as_ref().is_some_and(|shape| shape.table.strict);
        let visits_rows = match ddl {
            Ddl::AddColumn { table, .. } => {
                sql.has_any("check")
                    || sql.has_any("as") && sql.has_any("not")
                    || is_strict && !strict::suits_any_row(table, sql)
            }
            Ddl::Alter { .. } => !sql.has_any("drop"),
            _ => matches!(ddl, Ddl::DropColumn { .. }),
        };
        if sql.has_any("as") {
            // A generated column can read any other.
            self.volatility.unread.clear();
        }
        let object = &mut self.catalog.objects[at];
        object.is_altered = true;
        match ddl {
            Ddl::RenameTable { to, .. } => object.name.clone_from(to),
            Ddl::RenameColumn { from, to, .. } => {
                let (from, to) = (from.to_ascii_lowercase(), to.to_ascii_lowercase());
                for names in [&mut object.updated, &mut object.emptied_by_triggers] {
                    if names.remove(&from) {
                        names.insert(to.clone());
                    }
                }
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
        reload_shape(&mut self.catalog, at)?;
        let object = &mut self.catalog.objects[at];
        object.uses.extend(visits_rows.then_some(Use::Operation(self.operations.len())));
        if let (Ddl::AddColumn { .. }, Some(shape)) = (ddl, &object.shape) {
            let column = shape.table.columns.len() - 1;
            let value = default_of(&shape.columns[column]);
            object.parts.iter_mut().for_each(|part| part.values.insert(column, value.clone()));
            object.origins.insert(column, None);
            self.catalog.add_parents(at)?;
        }
        Ok(Role::Define { object: at, visits_rows })
    }
}

/// Reads the definition of a table again, after a change of the schema.
fn reload_shape(catalog: &mut Catalog<'_>, object: ObjectId) -> Result<(), DbError> {
    let object = &mut catalog.objects[object];
    match &object.kind {
        Kind::Table => object.shape = Some(TableShape::read(&catalog.scratch, &object.name)?),
        Kind::Search(search) => object.shape = Some(stand_in(search, &object.name)?.1),
        Kind::Internal | Kind::Foreign => {}
    }
    Ok(())
}
