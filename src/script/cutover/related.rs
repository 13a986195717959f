//! Tells the check of a way back which source rows belong together with some written ones.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::analyse::flow::{Dependents, Flow, Selection, VALUES};
use super::analyse::plan::Plan;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing, Sql};
use crate::reversible::related::{Images, Load, RelatedRows};

const WHAT: &str = "find the rows that a write affects";

impl RelatedRows for Plan {
    fn covers(&self, table: &str) -> bool {
        let mut nodes = self.copies.iter().flat_map(|copy| &copy.flow.nodes);
        nodes.any(|node| self.sources[node.source].table.name == table)
    }

    fn load(&self, conn: &Connection, images: Images<'_>, load: Load<'_>) -> Result<(), DbError> {
        for flow in self.copies.iter().map(|copy| &copy.flow) {
            let name = |at: usize| &self.sources[flow.nodes[at].source].table.name;
            if (0..flow.nodes.len()).all(|at| images(name(at)).is_none()) {
                continue;
            }

            let is_partial = self.select_values(conn, flow, images)?;
            // These rows keep their references, so they need all of their ancestors.
            let flow = Flow { cut_references: BTreeMap::new(), ..flow.clone() };
            for (at, node) in flow.nodes.iter().enumerate() {
                let rows = if is_partial {
                    flow.rows(&self.sources, "live", at, Selection::Values)
                } else {
                    Some(format!("live.{}", ident(name(at))))
                };
                rows.map_or(Ok(()), |rows| load(&self.sources[node.source].table, &rows))?;
            }
        }
        Ok(())
    }

    fn affected_values(
        &self,
        conn: &Connection,
        images: Images<'_>,
        table: &str,
        columns: &[String],
    ) -> Result<Option<String>, DbError> {
        let copy = self.copies.iter().find(|copy| copy.name == table);
        let Some(copy) = copy else { return Ok(None) };
        let value = |name: &String| {
            let is_named = |at: &usize| copy.shape.columns[*at].name.eq_ignore_ascii_case(name);
            copy.flow.partition_key.iter().position(is_named).map(|at| format!("v{}", at + 1))
        };
        let values: Option<Vec<String>> = columns.iter().map(value).collect();
        let query = values.map(|values| format!("SELECT {} FROM {VALUES}", list(values)));
        Ok(if self.select_values(conn, &copy.flow, images)? { query } else { None })
    }
}

impl Plan {
    /// Fills [`VALUES`] with the affected partitions. Returns false if all are affected.
    fn select_values(
        &self,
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
            let Some(rows) = images(&self.sources[node.source].table.name) else { continue };
            match flow.dependents(&self.sources, "live", at, &format!("{rows} WHERE 1")) {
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
