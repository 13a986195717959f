//! Traces queries: which source rows does each row of a `SELECT` need?
//!
//! There are two entries. [`QueryTracer::trace_select`] returns the rows of a query as new parts. [`QueryTracer::link_subquery`]
//! adds nodes to the part of an outer row. Neither changes the parts of a table.

mod columns;
mod distinct;
mod equalities;
mod join;
mod leading;
mod probe;
mod recursion;
mod seek;
mod select;
mod series;
mod subquery;
mod tree;

use sqlite3_parser::ast::{CommonTableExpr, QualifiedName, Stmt};

use self::columns::rename_columns;
pub(super) use self::join::{Item, Join};
pub(super) use self::subquery::Usage;
use super::context::{Catalog, Descend, Functions, Nesting, StatementState};
use super::error::{Opaque, TraceError};
use super::ids::{Numberings, check_id_read};
use super::model::{Binding, Kind, Relation, Use};
use super::syntax::unquoted;
use super::volatile::{Volatility, check_random};
use crate::db::Sql;
use crate::text::name::SqlName;

pub(crate) struct QueryTracer<'q, 'a> {
    /// Mutable because a table becomes an object when it is first named.
    pub catalog: &'q mut Catalog<'a>,
    pub functions: &'q Functions,
    pub statement: &'q mut StatementState<'a>,
    pub volatility: &'q mut Volatility,
    pub numberings: &'q Numberings,
}

impl<'a> Descend<'a> for QueryTracer<'_, 'a> {
    fn nesting(&mut self) -> &mut Nesting<'a> {
        &mut self.statement.nesting
    }
}

impl<'a> QueryTracer<'_, 'a> {
    /// The rows of a table, a view or a common table expression.
    pub fn trace_name(&mut self, name: &QualifiedName<'_>) -> Result<Relation, TraceError> {
        let (is_bare, name) = (name.db_name.is_none(), unquoted(name.name.0));
        let is_named = |one: &&CommonTableExpr<'_>| is_bare && unquoted(one.tbl_name.0) == name;
        let mut withs = self.statement.nesting.withs.iter().copied().enumerate().rev();
        if let Some((at, table)) =
            withs.find_map(|(at, all)| Some((at, all.iter().find(is_named)?)))
        {
            return self.with_only(at + 1, |this| this.trace_common_table_in_order(table));
        }
        let Some(sql) = self.catalog.definition("view", &name)? else {
            return self.trace_table(&name);
        };
        let Stmt::CreateView { select, .. } = self.catalog.parse(&sql)? else {
            return Err(Opaque("a view is not understood"));
        };
        check_random(self.functions, &sql, Vec::new())?;
        self.statement.is_volatile |= self.functions.calls_random_or_clock(&sql);
        self.statement.used.insert(Use::View(name.to_ascii_lowercase()));
        let relation = self.with_only(0, |this| this.trace_select(select))?;
        let sql = "SELECT name FROM pragma_table_info(?1)";
        let names = self.catalog.scratch.all("read a view", sql, [&name], |row| row.get(0))?;
        let names = Some(names).filter(|all: &Vec<SqlName>| all.len() == relation.names.len());
        Ok(Relation { names: names.ok_or(Opaque("a view is not understood"))?, ..relation })
    }

    /// As [`Self::trace_common_table`]. A table that is computed before the first write sees none of the statement's rows.
    fn trace_common_table_in_order(
        &mut self,
        table: &'a CommonTableExpr<'a>,
    ) -> Result<Relation, TraceError> {
        if self.statement.nesting.computed_first.iter().any(|first| std::ptr::eq(*first, table)) {
            let setting = self.statement.order.setting.take();
            let unresolved = self.statement.unresolved.len();
            let relation = self.trace_common_table(table);
            self.statement.order.setting = setting;
            // One that reads the row of an outer query is computed again for each.
            if self.statement.unresolved.split_off(unresolved).is_empty() {
                return relation;
            }
        }
        self.trace_common_table(table)
    }

    fn trace_common_table(
        &mut self,
        table: &'a CommonTableExpr<'a>,
    ) -> Result<Relation, TraceError> {
        for trace in [Self::trace_recursion, Self::trace_tree] {
            if let Some(relation) = trace(self, table)? {
                return Ok(relation);
            }
        }
        Ok(rename_columns(self.trace_select(table.select)?, table.columns))
    }

    /// The rows of a table that a query names.
    fn trace_table(&mut self, name: &str) -> Result<Relation, TraceError> {
        let (object, shape) = self.catalog.find_table(name)?;
        self.statement.check_query(object)?;
        if matches!(self.catalog.objects[object].kind, Kind::Search(_)) {
            return Err(Opaque("it reads a search index"));
        }
        self.statement.has_query = true;
        let mut relation = self.statement.read_object(self.catalog, object, &shape);
        for part in &mut relation.parts {
            let veto = shape.rowid().and_then(|at| part.veto_of_id(&part.values[at]));
            veto.map(|node| part.add(&self.catalog.sources, node)).transpose()?;
        }
        Ok(relation)
    }

    /// Notes that the statement reads a column. Refuses a value that depends on the order of all rows.
    fn note_read(&mut self, binding: &Binding, column: usize) -> Result<(), TraceError> {
        check_id_read(self.catalog, self.statement, binding, column)?;
        // The authorizer reports no column of a table that `SQLite` copies record by record.
        let name = binding.names.get(column).map(|name| name.to_ascii_lowercase());
        self.statement.rows.columns.extend(binding.object.zip(name));
        if binding.values[column].is_random {
            self.volatility.unread.clear();
        }
        self.statement.order.note_read(binding, column)
    }
}
