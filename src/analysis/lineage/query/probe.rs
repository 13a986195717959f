//! Queries of which a statement only takes a summary, as a guard does with `EXISTS` or `count(*)`: see [`Probe`].

use sqlite3_parser::ast::{OneSelect, Select};

use super::super::error::{Opaque, TraceError};
use super::super::model::{Link, Object, Part, Probe, Relation, Value};
use super::super::syntax::sql_of;
use super::QueryTracer;
use crate::db::quote::list;
use crate::migration::script::ParsedSql;

/// Writes the query whose rows are summarised.
pub(super) type Summarised<'s> = &'s dyn Fn() -> String;

/// The query for the rows that an aggregate without `GROUP BY` combines.
pub(super) fn aggregated_rows_sql(arm: &OneSelect<'_>) -> String {
    let OneSelect::Select { from: Some(from), where_clause, .. } = arm else { return sql_of(arm) };
    let condition = where_clause.map_or_default(|all| format!(" WHERE {}", sql_of(all)));
    format!("SELECT 1 FROM {}{condition}", sql_of(from))
}

impl<'a> QueryTracer<'_, 'a> {
    /// Rows that depend on all rows of `relation`.
    pub(super) fn combine_all_rows(
        &mut self,
        relation: &Relation,
        query: Summarised<'_>,
    ) -> Result<Part, TraceError> {
        let first = relation.parts.first();
        let value = |at| first.map_or_default(|part| Value::without_lineage(&part.values[at]));
        let values = (0..relation.names.len()).map(value).collect();
        let (mut all, mut link) = (Part { values, ..Part::default() }, Link::default());
        link.probe = self.add_probe(&relation.parts, query);
        for part in &relation.parts {
            all.depend_on(&self.catalog.sources, part, &link)?;
        }
        Ok(all)
    }

    /// The dependencies of a subquery that refers to no outer row, if a probe stands for some of them.
    pub(super) fn trace_probed(
        &mut self,
        select: &'a Select<'a>,
    ) -> Result<Option<Part>, TraceError> {
        let (ids_of, unresolved) = (self.statement.ids_of, self.statement.unresolved.len());
        let traced = self
            .trace_select(select)
            .and_then(|relation| self.combine_all_rows(&relation, &|| sql_of(select)));
        let is_correlated = !self.statement.unresolved.split_off(unresolved).is_empty();
        self.statement.ids_of = ids_of;
        let is_probed = |part: &Part| part.nodes.iter().any(|node| node.probe.is_some());
        match traced {
            Err(Opaque(_)) => Ok(None),
            traced => Ok(Some(traced?).filter(|part| !is_correlated && is_probed(part))),
        }
    }

    /// Registers the query whose rows are `parts`, if it may well have none and no filter describes them. Returns its number.
    fn add_probe(&mut self, parts: &[Part], query: Summarised<'_>) -> Option<usize> {
        let sources = &self.catalog.sources;
        let selects_from_many = |part: &Part| {
            !part.is_exact && part.root().is_some_and(|root| sources[root].is_large())
        };
        let is_volatile = self.statement.is_volatile
            || self.statement.rows.seeding.is_some()
            || parts.iter().any(|part| !part.volatile.is_empty());
        if is_volatile || !parts.iter().any(selects_from_many) {
            return None;
        }
        let withs = self.statement.nesting.withs.iter().rev();
        let sql = withs.fold(query(), |inner, tables| {
            format!("WITH {} SELECT 1 FROM ({inner})", list(tables.iter().map(sql_of)))
        });
        let sql = without_raise(&ParsedSql::new(sql));
        self.catalog.scratch.prepare(&sql).ok()?;

        let is_named = |object: &&Object| !object.is_dropped && sql.mentions(&[&object.name]);
        let named: Vec<&Object> = self.catalog.objects.iter().filter(is_named).collect();
        let are_sources = named.iter().all(|object| object.source.is_some());
        let is_on_sources =
            are_sources && named.iter().all(|object| object.uses.is_empty() && !object.is_altered);
        // A large table from which the file has deleted some rows is not empty.
        if are_sources && !is_on_sources && !sql.has_any("where having on except intersect") {
            return None;
        }
        let parts = parts.iter().filter(|part| part.root().is_some()).cloned().collect();
        let operation = self.statement.operation;
        self.catalog.probes.push(Probe { operation, sql, parts, is_on_sources });
        Some(self.catalog.probes.len() - 1)
    }
}

/// `sql` with NULL for each `RAISE`, which only a trigger may have.
fn without_raise(sql: &ParsedSql) -> ParsedSql {
    let tokens = sql.tokens();
    let raises = tokens.all().filter(|at| tokens.is(*at, "raise") && tokens.is(at + 1, "("));
    let null = |at: usize| (tokens.bytes(&(at..tokens.close(at + 1) + 1)), "NULL".to_owned());
    sql.edited(raises.map(null).collect())
}
