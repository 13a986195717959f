//! What `fleet start --retire` requires: the gates of a drop, for the whole fleet.

use rusqlite::Connection;

use super::Judge;
use crate::api::fleet::mute::{self, ColumnName};
use crate::api::fleet::orders::{End, Order, Wanted};
use crate::api::fleet::retirement::{self, Derivation, Retirement, list_retirements};
use crate::api::fleet::view::{self, Fleet, name_some};
use crate::db::cluster::{Cluster, Report};
use crate::job::error::Result;
use crate::job::publication::derived_columns;
use crate::job::state::Phase;
use crate::migration::script::{Action, Ddl};
use crate::migration::{Change, Migration, Script};
use crate::script::why_column_is_needed;

/// An order that is not being removed, with its id and its migration.
type Standing = (String, Order, Migration);

impl Judge<'_> {
    /// Whether the order is a retirement that a node is known to have begun.
    pub(super) fn has_begun_to_retire(&self) -> Result<bool> {
        Ok(retirement::has_begun_anywhere(&self.cluster.reader()?, self.id)?)
    }

    /// Makes `wanted` retire the columns that `script` drops.
    pub(super) fn retire(&self, script: &Script, mut wanted: Wanted) -> Result<Wanted> {
        if wanted.retire.is_some() && self.has_begun_to_retire()? {
            return Ok(wanted);
        }
        let mut columns = Vec::new();
        for statement in &script.statements {
            let Action::Schema(Ddl::DropColumn { table, column }) = &statement.action else {
                let problem = format!("line {} is no ALTER TABLE .. DROP COLUMN", statement.line);
                return self.refuse(problem, "give --retire a file with only such statements");
            };
            columns.push(ColumnName { table: table.to_string(), column: column.to_string() });
        }

        let conn = self.cluster.reader()?;
        mute::check_layout(&conn, self.id)?;
        let (standing, ended): (Vec<_>, Vec<_>) = list_standing(&conn)?
            .into_iter()
            .partition(|(_, _, file)| !columns.iter().any(|column| column.is_used_by(file)));
        for order in &ended {
            self.check_may_end(&conn, order, &standing, &wanted)?;
        }
        let others = list_retirements(&conn)?.into_iter().filter(|(id, ..)| id != self.id);
        let earlier: Vec<ColumnName> = others.flat_map(|(_, it, _)| it.columns).collect();
        let retired = [earlier.as_slice(), columns.as_slice()].concat();
        for column in &columns {
            let why = if earlier.iter().any(|it| it.is(&column.table, &column.column)) {
                Some("another order retires it".to_owned())
            } else if let Some(why) = why_column_is_needed(&conn, &column.table, &column.column)? {
                Some(why)
            } else {
                column.why_not_muted(&conn, &retired)?.or(column.why_named(&conn)?)
            };
            if let Some(why) = why {
                return self.refuse(format!("column {column} cannot be retired"), why);
            }
        }
        let outside = self.list_members_outside(&conn, &wanted)?;
        if !outside.is_empty() {
            let addresses = name_some(&outside.iter().map(String::as_str).collect::<Vec<_>>());
            return self.refuse(
                format!("the order does not name all nodes of the cluster ({addresses})"),
                "name every node in --nodes: a retirement empties the column on all of them",
            );
        }

        let derivations = Derivation::list(&conn, ended.iter().map(|(.., file)| file), &columns)?;
        let mut ends = wanted.retire.take().map_or_default(|it| it.ends);
        ends.extend(ended.into_iter().map(|(id, ..)| id));
        ends.sort_unstable();
        ends.dedup();
        let retirement = Retirement { columns, ends };
        if let Some(why) = retirement.why_rows_need_it(&conn, &derivations)? {
            return self.refuse("no cell was emptied", why);
        }
        Ok(Wanted { retire: Some(retirement), derivations: Some(derivations), ..wanted })
    }

    /// A node that ran the order afterwards would derive from empty cells, so the order is deleted.
    /// Everything that it made must reach a new node without it.
    fn check_may_end(
        &self,
        conn: &Connection,
        (id, order, file): &Standing,
        others: &[Standing],
        wanted: &Wanted,
    ) -> Result<()> {
        let fleet = Fleet::read(conn, id, order.clone())?;
        for report in &fleet.reports {
            if let view::Standing::Failed(why) = fleet.standing(report) {
                let problem =
                    format!("migration {id} uses the column, and fails on {}", report.node);
                return self.refuse(problem, why);
            }
        }
        let is_published = order.wanted.publisher.is_some()
            || Phase::of(conn, id)?.is_some() && derived_columns(conn, id)?.is_empty();
        if order.wanted.end != Some(End::Close) || !is_published || !fleet.is_done() {
            return self.refuse(
                format!("migration {id} uses the column, and is not published on every node"),
                format!(
                    "first complete `dotfill fleet close {id}` and `dotfill fleet publish {id}`"
                ),
            );
        }
        let is_left_out = |report: &&Report| !wanted.nodes.contains(&report.node);
        if let Some(Report { node, .. }) = fleet.reports.iter().find(is_left_out) {
            return self.refuse(format!("node {node} has the column too"), "add it to --nodes");
        }

        let is_ordered = |name: &str| {
            let mut changes = others.iter().flat_map(|(_, _, file)| &file.changes);
            changes.any(
                |it| matches!(it, Change::Index(index) if index.name.eq_ignore_ascii_case(name)),
            )
        };
        for (at, change) in file.changes.iter().enumerate() {
            match change {
                Change::Index(index) if file.owns_index(at) && !is_ordered(&index.name) => {
                    return self.refuse(
                        format!(
                            "the order of {id} ends with the column, but new nodes need it for index {}",
                            index.name
                        ),
                        "first `fleet start --no-wait` a file with only that index and \
                         `-- dotfill: own-indexes`; nodes take it over after the retirement",
                    );
                }
                Change::Index(_) | Change::Column(_) => {}
                _ => {
                    let problem = format!("the order of {id} uses the column, and also has a set");
                    return self.refuse(problem, "leave the column unused");
                }
            }
        }
        Ok(())
    }

    /// Refuses a migration that would use a retired column.
    pub(super) fn check_uses_no_retired_column(&self, file: &Migration) -> Result<()> {
        let conn = self.cluster.reader()?;
        for (other, Retirement { columns, .. }, _) in list_retirements(&conn)? {
            if let Some(column) = columns.iter().find(|column| column.is_used_by(file)) {
                let has_begun = retirement::has_begun_anywhere(&conn, &other)?;
                return Err(retirement::refuse_use(self.id, column, &other, has_begun));
            }
        }
        Ok(())
    }
}

fn list_standing(conn: &Connection) -> Result<Vec<Standing>> {
    let mut standing = Vec::new();
    for (id, text) in Cluster::orders(conn)? {
        let order = Order::parse(&id, &text)?;
        let wanted = &order.wanted;
        if wanted.end != Some(End::Remove) && wanted.retire.is_none() && !wanted.file.is_empty() {
            let file = wanted.migration(&id)?;
            standing.push((id, order, file));
        }
    }
    Ok(standing)
}
