//! Columns from which a change derives and that other changes of the file add first.

use super::resolve::Resolved;
use crate::db::quote::{ident, list};
use crate::db::{Column, Table, expr};
use crate::migration::{Change, ColumnChange, Migration};

/// Adds the columns to `table` that other changes than number `index` add; returns those changes.
pub(crate) fn add_planned(
    table: &mut Table,
    migration: &Migration,
    index: usize,
) -> Vec<ColumnChange> {
    let mut planned = Vec::new();
    for (number, change) in migration.changes.iter().enumerate() {
        let Change::Column(column) = change else { continue };
        let is_new = table.column(&column.column).is_none();
        if number == index || !is_new || column.table != table.name {
            continue;
        }
        table.columns.push(Column {
            name: column.column.clone().into(),
            type_name: column.type_name.clone(),
            not_null: false,
            default: None,
            key_position: 0,
            generated: false,
            reads: Vec::new(),
        });
        planned.push(column.clone());
    }
    planned
}

/// Those of the columns `added` that `sources` are, and that these are derived from.
pub(crate) fn read_planned(
    table: &Table,
    sources: &[String],
    added: &[ColumnChange],
) -> Vec<ColumnChange> {
    let mut found: Vec<ColumnChange> = Vec::new();
    let mut names = sources.to_vec();
    while let Some(name) = names.pop() {
        let is_new = |change: &&ColumnChange| change.column == name && !found.contains(change);
        let Some(change) = added.iter().find(is_new).cloned() else { continue };
        for sql in change.value.iter().chain(&change.filter) {
            // What is wrong with it is told when that change is resolved.
            let judged = expr::judge(table, &change.column, sql).unwrap_or_default();
            names.extend(judged.sources);
        }
        found.push(change);
    }
    found
}

impl Resolved {
    /// The same with what other changes derive in the place of the columns that they add: an estimate
    /// needs values before there are any.
    pub(crate) fn before_others(mut self) -> Self {
        if self.planned.is_empty() {
            return self;
        }
        let select = |value: &dyn Fn(&ColumnChange) -> String| {
            let column = |c: &ColumnChange| format!("(\n{}\n) AS {}", value(c), ident(&c.column));
            format!("SELECT {}", list(self.planned.iter().map(column)))
        };
        let mut from = select(&|_| "NULL".to_owned());
        // Each may be derived from the others: after as many rounds as there are, all have a value.
        for _ in &self.planned {
            let derived = select(&|c| match (&c.value, &c.filter) {
                (None, _) => "NULL".to_owned(),
                (Some(value), None) => value.clone(),
                (Some(value), Some(filter)) => {
                    format!("CASE WHEN (\n{filter}\n) THEN (\n{value}\n) END")
                }
            });
            from = format!("{derived} FROM ({from})");
        }
        let over = |sql: &mut String| *sql = format!("(SELECT (\n{sql}\n) FROM ({from}))");
        std::iter::once(&mut self.target.value).chain(&mut self.target.filter).for_each(over);
        let planned = &self.planned;
        self.target.sources.retain(|name| !planned.iter().any(|change| change.column == *name));
        self
    }
}
