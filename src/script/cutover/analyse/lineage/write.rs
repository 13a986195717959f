//! What `INSERT`, `UPDATE` and `DELETE` share: finding the table that they write, and storing its new parts.

use sqlite3_parser::ast::{InsertBody, ResolveType, Stmt};

use super::Tracer;
use super::catalog::TableShape;
use super::part::{Opaque, Part};
use super::scope::unquoted;
use super::select::Relation;
use crate::script::cutover::index_types::ObjectId;

/// The table that a statement writes.
pub(super) struct Target<'t> {
    pub object: ObjectId,
    pub shape: TableShape,
    pub alias: String,
    /// The rows for which a trigger runs the statement.
    pub fired: Option<&'t Relation>,
    pub conflict: Option<ResolveType>,
}

impl Target<'_> {
    /// Whether a row that violates a constraint is left out or replaces others.
    pub fn resolves_conflicts(&self) -> bool {
        self.conflict.map_or(self.shape.table.resolves_conflicts, resolves)
    }
}

/// Whether a conflict clause lets its statement continue.
pub(super) fn resolves(clause: ResolveType) -> bool {
    matches!(clause, ResolveType::Ignore | ResolveType::Replace)
}

impl Tracer<'_> {
    pub(super) fn target<'t>(
        &mut self,
        name: &sqlite3_parser::ast::QualifiedName<'_>,
        fired: Option<&'t Relation>,
        conflict: Option<ResolveType>,
    ) -> Result<Target<'t>, Opaque> {
        let (object, shape) = self.table(&unquoted(name.name.0))?;
        let alias = unquoted(name.alias.as_ref().unwrap_or(&name.name).0);
        Ok(Target { object, shape, alias, fired, conflict })
    }

    pub(super) fn write_statement(&mut self) -> Result<(), Opaque> {
        let statement = self.parse(&self.statement.sql)?;
        self.check_random_statement(statement)?;
        if self.write_view(statement)? {
            return Ok(());
        }
        if let Stmt::Insert { or_conflict, .. } | Stmt::Update { or_conflict, .. } = statement {
            self.statement.order.conflict = *or_conflict;
        }
        match statement {
            Stmt::Insert { with, or_conflict, tbl_name, columns, body, .. } => {
                let target = self.target(tbl_name, None, *or_conflict)?;
                let InsertBody::Select(select, upsert) = body else {
                    self.statement.is_pinpoint = true;
                    return self.add_rows(&target, &[], vec![Part::default()], None);
                };
                self.nested(with.as_ref(), |this| {
                    this.insert(&target, columns.as_ref(), select, *upsert)
                })
            }
            Stmt::Update {
                with,
                or_conflict,
                tbl_name,
                indexed: None,
                sets,
                from,
                where_clause,
                limit: None,
                ..
            } => {
                let target = self.target(tbl_name, None, *or_conflict)?;
                self.nested(with.as_ref(), |this| {
                    this.update(&target, sets, from.as_ref(), where_clause.as_ref())
                })
            }
            Stmt::Delete { with, tbl_name, indexed: None, where_clause, limit: None, .. } => {
                let target = self.target(tbl_name, None, None)?;
                self.nested(with.as_ref(), |this| this.delete(&target, where_clause.as_ref()))
            }
            _ => Err(Opaque("it has LIMIT or INDEXED BY")),
        }
    }

    /// Replaces the parts of an object, which then needs all that the statement has used.
    pub(super) fn store(&mut self, object: ObjectId, shape: &TableShape, mut parts: Vec<Part>) {
        for part in &mut parts {
            part.values.truncate(shape.columns.len());
            part.volatile.extend(self.statement.is_volatile.then_some(self.operations.len()));
        }
        self.statement.rows.writes.insert(object);
        self.objects[object].parts = parts;
        self.objects[object].uses.extend(self.used.iter().cloned());
    }

    /// Whether a statement of the file or a foreign key action is writing, and not a trigger of a table.
    pub(super) fn is_direct(&self) -> bool {
        self.statement
            .firing
            .iter()
            .all(|name| name.is_empty() || self.statement.instead.contains(name))
    }
}
