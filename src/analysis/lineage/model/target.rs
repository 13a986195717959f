//! The table that a statement writes, and how its triggers see the written rows.
//!
//! A *written row* is a [`Part`] with the old values of its table's columns and then the new ones.

use sqlite3_parser::ast::{Expr, ResolveType, TriggerCmd};

use super::super::ids::is_from_assigned;
use super::super::syntax::resolves;
use super::part::Part;
use super::scope::Relation;
use super::table::TableShape;
use crate::db::ROWID;
use crate::lineage::index_types::ObjectId;
use crate::migration::script::ParsedSql;
use crate::text::name::SqlName;

/// The table that a statement writes.
pub(crate) struct Target<'t> {
    pub object: ObjectId,
    pub shape: TableShape,
    pub alias: SqlName,
    /// The rows for which a trigger runs the statement.
    pub fired: Option<&'t Relation>,
    pub conflict: Option<ResolveType>,
}

impl Target<'_> {
    /// Whether a conflict may delete other rows.
    pub fn may_replace(&self) -> bool {
        self.resolves_conflicts() && self.conflict != Some(ResolveType::Ignore)
    }

    /// Whether a row that violates a constraint is left out or replaces others.
    pub fn resolves_conflicts(&self) -> bool {
        self.conflict.map_or(self.shape.table.resolves_conflicts, resolves)
    }
}

/// What a statement does to a row. An update has the numbers of the columns that it sets.
pub(crate) enum Event {
    Insert,
    Update(Vec<usize>),
    Delete,
}

impl Event {
    pub fn sets_any(&self, columns: &[usize]) -> bool {
        matches!(self, Self::Update(set) if set.iter().any(|column| columns.contains(column)))
    }
}

pub(crate) struct Trigger<'a> {
    /// In lower case.
    pub name: String,
    pub sql: ParsedSql,
    pub is_before: bool,
    pub when: Option<&'a Expr<'a>>,
    pub commands: &'a [TriggerCmd<'a>],
}

/// Written rows as a trigger names them.
pub(crate) fn trigger_rows(shape: &TableShape, rows: &[Part]) -> Relation {
    let mut columns: Vec<(&str, usize)> =
        shape.table.columns.iter().map(|one| one.name.as_str()).zip(0..).collect();
    columns.extend(shape.rowid().into_iter().flat_map(|at| ROWID.map(|name| (name, at))));
    let sides = [("old", 0), ("new", shape.columns.len())];
    let all = || sides.iter().flat_map(|side| columns.iter().map(move |column| (side, column)));
    let names = all().map(|((side, _), (name, _))| format!("{side}.{name}").into()).collect();
    let part = |part: &Part| {
        // A trigger's row has the collations of its columns, but only its rowid has an affinity.
        let value = |((_, first), (_, at)): (&(&str, usize), &(&str, usize))| {
            let mut value = part.values[first + at].clone();
            let row = &part.values[*first..first + shape.columns.len()];
            value.is_assigned = is_from_assigned(Some(shape), row, *at);
            if shape.rowid() != Some(*at) {
                value.forget_affinity();
            }
            value
        };
        Part { values: all().map(value).collect(), ..part.clone() }
    };
    Relation::new(names, rows.iter().map(part).collect())
}
