//! Traces `INSERT`, `UPDATE` and `DELETE`: what do they make of the parts of their tables?
//!
//! Each of them finds its rows, links them to what decides whether they may be written (`link_checks`), stores the table's new
//! parts (`store_parts`), and then traces its triggers and foreign key actions (`trace_reactions`), which write in the same way.

mod change;
mod clauses;
mod conflicts;
mod foreign_keys;
mod insert;
mod key_updates;
mod parents;
mod repeats;
mod triggers;
mod view;

use std::collections::BTreeSet;

use sqlite3_parser::ast::{InsertBody, QualifiedName, ResolveType, Stmt};

pub(super) use self::parents::{Orphaning, ParentLinker};
use super::context::{Catalog, Descend, Functions, Nesting, StatementState};
use super::error::{Opaque, TraceError};
use super::ids::Numberings;
use super::model::{Operation, Part, Relation, TableShape, Target};
use super::query::QueryTracer;
use super::risks::Risks;
use super::syntax::unquoted;
use super::volatile::{Volatility, check_random_statement};
use crate::lineage::index_types::ObjectId;

pub(crate) struct WriteTracer<'w, 'a> {
    pub catalog: &'w mut Catalog<'a>,
    pub functions: &'w Functions,
    pub statement: &'w mut StatementState<'a>,
    pub volatility: &'w mut Volatility,
    pub numberings: &'w Numberings,
    pub risks: &'w mut Risks,
    pub orphaned: &'w mut BTreeSet<Orphaning>,
    /// The operations before this statement.
    pub operations: &'w [Operation],
}

impl<'a> Descend<'a> for WriteTracer<'_, 'a> {
    fn nesting(&mut self) -> &mut Nesting<'a> {
        &mut self.statement.nesting
    }
}

impl<'a> WriteTracer<'_, 'a> {
    /// Traces the statement, and replaces the parts of each table that it writes.
    pub fn trace_statement(&mut self) -> Result<(), TraceError> {
        let statement = self.catalog.parse(&self.statement.sql)?;
        check_random_statement(self.functions, self.statement, statement)?;
        if self.trace_view_write(statement)? {
            return Ok(());
        }
        if let Stmt::Insert { or_conflict, .. } | Stmt::Update { or_conflict, .. } = statement {
            self.statement.order.conflict = *or_conflict;
        }
        match statement {
            Stmt::Insert { with, or_conflict, tbl_name, columns, body, .. } => {
                let target = find_target(self.catalog, tbl_name, None, *or_conflict)?;
                let InsertBody::Select(select, upsert) = body else {
                    self.statement.writes_few_rows = true;
                    return self.add_rows(&target, &[], vec![Part::default()], None, None);
                };
                self.nested(with.as_ref(), |this| {
                    this.trace_insert(&target, columns.as_ref(), select, *upsert)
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
                let target = find_target(self.catalog, tbl_name, None, *or_conflict)?;
                self.nested(with.as_ref(), |this| {
                    this.trace_update(&target, sets, from.as_ref(), where_clause.as_ref())
                })
            }
            Stmt::Delete { with, tbl_name, indexed: None, where_clause, limit: None, .. } => {
                let target = find_target(self.catalog, tbl_name, None, None)?;
                self.nested(with.as_ref(), |this| this.trace_delete(&target, where_clause.as_ref()))
            }
            _ => Err(Opaque("it has LIMIT or INDEXED BY")),
        }
    }

    /// A tracer for the queries and expressions inside the statement.
    fn query(&mut self) -> QueryTracer<'_, 'a> {
        QueryTracer {
            catalog: self.catalog,
            functions: self.functions,
            statement: self.statement,
            volatility: self.volatility,
            numberings: self.numberings,
        }
    }

    fn parents(&mut self) -> ParentLinker<'_, 'a> {
        ParentLinker {
            catalog: self.catalog,
            statement: self.statement,
            numberings: self.numberings,
            operations: self.operations,
        }
    }
}

fn find_target<'t>(
    catalog: &mut Catalog<'_>,
    name: &QualifiedName<'_>,
    fired: Option<&'t Relation>,
    conflict: Option<ResolveType>,
) -> Result<Target<'t>, TraceError> {
    let (object, shape) = catalog.find_table(&unquoted(name.name.0))?;
    let alias = unquoted(name.alias.as_ref().unwrap_or(&name.name).0);
    Ok(Target { object, shape, alias, fired, conflict })
}

/// Replaces the parts of an object, which then needs all that the statement has used.
fn store_parts(
    catalog: &mut Catalog<'_>,
    statement: &mut StatementState<'_>,
    object: ObjectId,
    shape: &TableShape,
    mut parts: Vec<Part>,
) {
    for part in &mut parts {
        part.values.truncate(shape.columns.len());
        part.volatile.extend(statement.is_volatile.then_some(statement.operation));
    }
    statement.rows.writes.insert(object);
    catalog.objects[object].parts = parts;
    catalog.objects[object].uses.extend(statement.used.iter().cloned());
}
