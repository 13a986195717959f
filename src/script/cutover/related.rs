//! Tells a check outside the cut-over which source rows belong together with some written ones.

use rusqlite::Connection;

use super::analyse::flow::{Dependents, Flow, Selection, VALUES};
use super::analyse::plan::Plan;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing, Sql, Table};

const WHAT: &str = "find the rows that a write affects";

/// The name of a table with the old and new images of the written rows of a source, if it has any.
type Images<'i> = &'i dyn Fn(&str) -> Option<String>;

/// Gets a source, and the text after `FROM` that selects some of its rows.
type Load<'l> = &'l dyn Fn(&Table, &str) -> Result<(), DbError>;

/// Works on a private database to which the application's is attached as `live`.
#[derive(Clone, Copy)]
pub(crate) struct RelatedRows<'p>(pub(super) &'p Plan);

impl RelatedRows<'_> {
    /// Whether it knows which rows of `table` the copies read.
    pub fn covers(self, table: &str) -> bool {
        let mut nodes = self.0.copies.iter().flat_map(|copy| &copy.flow.nodes);
        nodes.any(|node| self.0.sources[node.source].table.name.eq_ignore_ascii_case(table))
    }

    /// Loads every source row that is needed to compute the results which the writes affect.
    pub fn load(
        self,
        conn: &Connection,
        images: Images<'_>,
        load: Load<'_>,
    ) -> Result<(), DbError> {
        for flow in self.0.copies.iter().map(|copy| &copy.flow) {
            let name = |at: usize| &self.0.sources[flow.nodes[at].source].table.name;
            if (0..flow.nodes.len()).all(|at| images(name(at)).is_none()) {
                continue;
            }

            let is_partial = self.select_values(conn, flow, images)?;
            for (at, node) in flow.nodes.iter().enumerate() {
                let rows = if is_partial {
                    flow.rows(&self.0.sources, "live", at, Selection::Values)
                } else {
                    Some(format!("live.{}", ident(name(at))))
                };
                rows.map_or(Ok(()), |rows| load(&self.0.sources[node.source].table, &rows))?;
            }
        }
        Ok(())
    }

    /// A query for the values in `columns` of the result `table` whose rows the writes may have
    /// changed or removed. It holds until the next call. `None` if they are unknown.
    pub fn affected_values(
        self,
        conn: &Connection,
        images: Images<'_>,
        table: &str,
        columns: &[String],
    ) -> Result<Option<String>, DbError> {
        let copy = self.0.copies.iter().find(|copy| copy.name.eq_ignore_ascii_case(table));
        let Some(copy) = copy else { return Ok(None) };
        let value = |name: &String| {
            let is_named = |at: &usize| copy.shape.columns[*at].name.eq_ignore_ascii_case(name);
            copy.flow.partition_key.iter().position(is_named).map(|at| format!("v{}", at + 1))
        };
        let values: Option<Vec<String>> = columns.iter().map(value).collect();
        let query = values.map(|values| format!("SELECT {} FROM {VALUES}", list(values)));
        Ok(if self.select_values(conn, &copy.flow, images)? { query } else { None })
    }

    /// Fills [`VALUES`] with the affected partitions. Returns false if all are affected.
    fn select_values(
        self,
        conn: &Connection,
        flow: &Flow,
        images: Images<'_>,
    ) -> Result<bool, DbError> {
        if flow.is_whole() {
            return Ok(false);
        }
        let columns = list((1..=flow.partition_key.len()).map(|n| format!("v{n}")));
        let create = format!("DROP TABLE IF EXISTS {VALUES}; CREATE TABLE {VALUES} ({columns})");
        conn.execute_batch(&create).doing(WHAT)?;

        for (at, node) in flow.nodes.iter().enumerate() {
            let Some(rows) = images(&self.0.sources[node.source].table.name) else { continue };
            match flow.dependents(&self.0.sources, "live", at, &format!("{rows} WHERE 1")) {
                Dependents::All(sql) if conn.has(WHAT, &sql, [])? => return Ok(false),
                Dependents::All(_) => {}
                Dependents::Values(sql) => {
                    conn.run(WHAT, &format!("INSERT INTO {VALUES} {sql}"), [])?;
                }
            }
        }
        Ok(true)
    }
}
