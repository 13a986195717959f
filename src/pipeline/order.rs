//! Values that are derived from other derived values, in one migration or in several: in which order
//! changes are worked on, and who is told of what we write. A circle is refused: it has no end.

use rusqlite::Connection;

use crate::db::quote::ident;
use crate::db::{DbError, Sql};
use crate::error::{Result, RunError};
use crate::kind::resolve::ResolvedChange;
use crate::migration::Migration;
use crate::state::{ChangeRow, MigrationRow, Phase, SetRow};

/// How the changes of a migration depend on one another.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    /// The changes, each after those that fill what it reads; else as in the file.
    pub changes: Vec<usize>,
    /// Whether triggers have to fire for what we write: those of the application, or ours, because another
    /// value is derived from a column that is filled here.
    pub fires_triggers: bool,
}

/// What fills or reads columns of a table.
struct Node {
    /// The migration, if it is another one.
    other: Option<String>,
    table: String,
    /// The column that it fills; none of a set or an index.
    fills: Option<String>,
    reads: Vec<String>,
    is_set: bool,
}

impl Node {
    fn reads(&self, other: &Self) -> bool {
        let Some(column) = &other.fills else { return false };
        self.table.eq_ignore_ascii_case(&other.table)
            && self.reads.iter().any(|name| name.eq_ignore_ascii_case(column))
    }

    fn name(&self) -> String {
        let column = ident(self.fills.as_deref().unwrap_or_default());
        match &self.other {
            Some(id) => format!("{column} (migration {id})"),
            None => column,
        }
    }
}

impl Order {
    /// The order of the file, where nothing is to be refused any more.
    pub(crate) fn of_file(changes: usize) -> Self {
        Self { changes: (0..changes).collect(), fires_triggers: true }
    }

    /// Finds it.
    ///
    /// # Errors
    /// [`RunError::Unfit`] for a circle, and for a set of values that are derived.
    pub(crate) fn find(
        conn: &Connection,
        migration: &Migration,
        resolved: &[ResolvedChange],
    ) -> Result<Self> {
        let mut nodes: Vec<Node> = resolved.iter().map(of_change).collect();
        nodes.extend(of_others(conn, migration.id.as_str())?);
        let mut walk = Walk { nodes: &nodes, path: Vec::new(), done: Vec::new() };
        for index in 0..resolved.len() {
            if let Some(circle) = walk.visit(index) {
                let names: Vec<String> = circle.iter().map(|&at| nodes[at].name()).collect();
                return Err(RunError::unfit(
                    migration.at(index, "value"),
                    format!(
                        "the values of table {} are derived from each other in a circle, which \
                         has no end: {}",
                        ident(&nodes[index].table),
                        names.join(" reads ")
                    ),
                    "derive one of them from other columns",
                ));
            }
        }
        let mut changes = walk.done;
        changes.retain(|index| *index < resolved.len());
        for (index, node) in nodes.iter().enumerate() {
            let set = nodes.iter().enumerate().find(|(_, set)| set.is_set && set.reads(node));
            let Some((at, reader)) = set else { continue };
            if index.min(at) < resolved.len() {
                return Err(set_of_derived(migration, index.min(at), node, reader));
            }
        }
        let is_read =
            nodes[..resolved.len()].iter().any(|node| nodes.iter().any(|other| other.reads(node)));
        let mut values = resolved.iter().filter_map(ResolvedChange::values);
        Ok(Self { changes, fires_triggers: is_read || values.any(|one| one.fires_triggers()) })
    }
}

fn set_of_derived(migration: &Migration, index: usize, node: &Node, set: &Node) -> RunError {
    let id = node.other.as_ref().or(set.other.as_ref());
    RunError::unfit(
        migration.at(index, "source"),
        format!(
            "column {} of table {} is filled by one change, and another change reads a set from \
             it, which would not notice when the value is derived again",
            node.name(),
            ident(&node.table)
        ),
        match id {
            Some(id) => format!("`dotfill close {id} --db FILE` first"),
            None => {
                "give each a migration of its own, and close that of the column first".to_owned()
            }
        },
    )
}

/// Depth first, so that what is read is done before who reads it.
struct Walk<'n> {
    nodes: &'n [Node],
    path: Vec<usize>,
    done: Vec<usize>,
}

impl Walk<'_> {
    /// The circle that was met, if one was.
    fn visit(&mut self, at: usize) -> Option<Vec<usize>> {
        if self.done.contains(&at) {
            return None;
        }
        if let Some(from) = self.path.iter().position(|on| *on == at) {
            return Some(self.path[from..].iter().copied().chain([at]).collect());
        }
        self.path.push(at);
        let nodes = self.nodes;
        for next in (0..nodes.len()).filter(|next| nodes[at].reads(&nodes[*next])) {
            if let Some(circle) = self.visit(next) {
                return Some(circle);
            }
        }
        self.path.pop();
        self.done.push(at);
        None
    }
}

fn of_change(change: &ResolvedChange) -> Node {
    let (table, reads) = match change {
        ResolvedChange::Values(subject) => subject.reads(),
        ResolvedChange::Index(index) => (index.target.table.name.as_str(), index.reads.clone()),
        ResolvedChange::Gone => ("", Vec::new()),
    };
    let is_set = change.values().is_some_and(|subject| subject.store().is_some());
    let fills = change.values().filter(|_| !is_set).map(|subject| subject.name().to_owned());
    Node { other: None, table: table.to_owned(), fills, reads, is_set }
}

/// The changes of other migrations that are followed here. Their triggers name what they read.
fn of_others(conn: &Connection, id: &str) -> Result<Vec<Node>, DbError> {
    let mut nodes = Vec::new();

    let what = "look for values that are derived from others";
    let sql = "SELECT tbl_name, sql FROM sqlite_schema WHERE type = 'trigger' \
             AND name IN ('_dotfill_' || ?1 || '_source', '_dotfill_' || ?1 || '_rows_update')";
    for other in MigrationRow::all(conn)?.into_iter().filter(|other| other.id != id) {
        for change in ChangeRow::of(conn, &other.id)? {
            if matches!(change.phase, Phase::Closed | Phase::RolledBack) {
                continue;
            }
            let is_set = SetRow::read(conn, change.n)?.is_some();
            for (table, sql) in
                conn.all(what, sql, [change.n], |row| <(_, String)>::try_from(row))?
            {
                nodes.push(Node {
                    other: Some(other.id.clone()),
                    table,
                    fills: (!is_set).then(|| change.column.clone()),
                    reads: columns_of(&sql),
                    is_set,
                });
            }
        }
    }
    Ok(nodes)
}

/// The columns after UPDATE OF in a trigger of ours, where each is quoted.
fn columns_of(trigger: &str) -> Vec<String> {
    let list = trigger
        .split_once(" UPDATE OF \"")
        .and_then(|(_, rest)| rest.split_once("\" ON "))
        .map_or("", |(list, _)| list);
    list.split("\", \"").map(|name| name.replace("\"\"", "\"")).collect()
}
