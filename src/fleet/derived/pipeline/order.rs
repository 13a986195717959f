//! Values that are derived from other derived values, in one migration or in several: in which order
//! changes are worked on, and who is told of what we write. A circle is refused: it has no end.

use rusqlite::Connection;

use crate::db::DbError;
use crate::db::quote::ident;
use crate::derived::kind::column::Target;
use crate::derived::kind::resolve::ResolvedChange;
use crate::job::error::{Result, RunError};
use crate::job::state::{ChangeKind, ChangeRow, Dependency, MigrationRow, Phase, is_noted};
use crate::migration::Migration;

/// How the changes of a migration depend on one another.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    /// The changes, each after those that fill what it reads; else as in the file.
    pub changes: Vec<usize>,
    /// Whether triggers have to fire for what we write: those of the application, or ours, because another
    /// value is derived from a column that is filled here, or a SQL file logs its table.
    pub fires_triggers: bool,
}

/// What fills or reads columns of a table.
#[derive(Default)]
struct Node {
    /// The migration, if it is another one.
    other: Option<String>,
    table: String,
    /// The column that it fills; none of a set or an index.
    fills: Option<String>,
    reads: Vec<Dependency>,
    is_set: bool,
}

impl Node {
    fn new(kind: ChangeKind, table: &str, column: &str, reads: Vec<Dependency>) -> Self {
        let fills = (kind == ChangeKind::Column).then(|| column.to_owned());
        Self { other: None, table: table.to_owned(), fills, reads, is_set: kind == ChangeKind::Set }
    }

    fn reads(&self, other: &Self) -> bool {
        let Some(column) = &other.fills else { return false };
        self.reads.iter().any(|read| read.is(&other.table, column))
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
    pub fn find(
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
                        "the values of table {} are derived from each other in a cycle: {}",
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
        let mut is_logged = false;
        for node in nodes[..resolved.len()].iter().filter(|node| node.fills.is_some()) {
            is_logged |= crate::job::firing::is_logged(conn, &node.table)?;
        }
        let mut values = resolved.iter().filter_map(ResolvedChange::values);
        Ok(Self {
            changes,
            fires_triggers: is_read
                || is_logged
                || crate::job::btree::is_recording_writes(conn)?
                || values.any(|one| one.as_column().is_some_and(Target::fires_triggers)),
        })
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
            None => "use separate migrations, and close the column's first".to_owned(),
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
    match change {
        ResolvedChange::Values(subject) => {
            Node::new(subject.kind(), &subject.table().name, subject.name(), subject.reads())
        }
        ResolvedChange::Index(index) => {
            let table = &index.target.table.name;
            Node::new(ChangeKind::Index, table, "", Dependency::on(table, &index.reads))
        }
        ResolvedChange::Gone => Node::default(),
    }
}

/// The changes of other migrations whose triggers track writes here, with their recorded dependencies.
fn of_others(conn: &Connection, id: &str) -> Result<Vec<Node>, DbError> {
    let mut nodes = Vec::new();
    for other in MigrationRow::all(conn)?.into_iter().filter(|other| other.id != id) {
        for change in ChangeRow::of(conn, &other.id)? {
            let is_over = matches!(change.phase, Phase::Closed | Phase::RolledBack);
            if is_over || change.reads.is_empty() || !is_noted(conn, change.n)? {
                continue;
            }
            let node = Node::new(change.kind, &change.table, &change.column, change.reads);
            nodes.push(Node { other: Some(other.id.clone()), ..node });
        }
    }
    Ok(nodes)
}
