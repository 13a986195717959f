//! What `fleet start --rolling` requires of a migration and of the cluster.

use super::Judge;
use crate::api::fleet::mute::{ColumnName, check_layout, keeps_a_record};
use crate::api::fleet::orders::{End, Wanted};
use crate::api::fleet::retirement::list_retired;
use crate::api::fleet::view::name_some;
use crate::db::Table;
use crate::db::crdt::corrosion::schema::is_agents_table;
use crate::job::error::Result;
use crate::migration::{Change, Migration};

const WITHOUT: &str = "leave out --rolling";

impl Judge<'_> {
    /// Makes `wanted` a rolling add of the columns of `file` that this node lacks.
    pub(super) fn roll(&self, file: &Migration, mut wanted: Wanted) -> Result<Wanted> {
        if !wanted.rolling.is_empty() {
            return Ok(wanted);
        }
        let conn = self.cluster.reader()?;
        check_layout(&conn, self.id)?;
        for change in &file.changes {
            let Change::Column(change) = change else { continue };
            let table = Table::read(&conn, &change.table)?;
            if table.column(&change.column).is_some() || !is_agents_table(&conn, &table.name)? {
                continue;
            }
            if !keeps_a_record(&table, &list_retired(&conn)?) {
                return self.refuse(
                    format!(
                        "table {} replicates only its key, so its inserts need the new column's record",
                        table.sql()
                    ),
                    format!("reload every agent with the column first, and {WITHOUT}"),
                );
            }
            wanted
                .rolling
                .push(ColumnName { table: table.name.into(), column: change.column.clone() });
        }

        if wanted.rolling.is_empty() {
            return self.refuse(
                "--rolling is for a column that the Corrosion agents do not have yet, and this \
                 node lacks none",
                format!("give the order on a node that has not reloaded; if all have, {WITHOUT}"),
            );
        }
        let is_new = self.wanted().end == Some(End::Remove);
        if let Some(node) = self.find(|report| !is_new && !report.phase.is_empty()) {
            return self.refuse(
                format!("node {node} has begun it, and already sends the column"),
                format!("reload the other agents, and {WITHOUT}"),
            );
        }
        let outside = self.list_members_outside(&conn, &wanted)?;
        if !outside.is_empty() {
            return self.refuse(
                format!(
                    "the cluster has nodes that would not mute the column ({})",
                    name_some(&outside.iter().map(String::as_str).collect::<Vec<_>>())
                ),
                "name every node in --nodes",
            );
        }
        Ok(wanted)
    }
}
