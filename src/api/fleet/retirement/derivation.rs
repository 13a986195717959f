//! The columns that were derived from a retired one. A row keeps its source until each of them has
//! a value there that reaches every node.

use std::path::Path;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::{list_retirements, mentions};
use crate::api::fleet::mute::{self, ColumnName};
use crate::db::crdt::crsqlite::publication::{Publication, Survey};
use crate::db::quote::{chain, ident, list, text};
use crate::db::{DbError, Table};
use crate::job::publication::is_derived_column;
use crate::job::state::{ChangeRow, MigrationRow};
use crate::migration::{Change, ColumnChange, Migration};

const REMEDY: &str = "stop the old clients, and UPDATE those cells; to keep what a cell holds, set \
                      it to another value and back";

/// How a column was derived. The order stores it, because it outlives the migration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Derivation {
    table: String,
    column: String,
    value: Option<String>,
    #[serde(rename = "where")]
    filter: Option<String>,
}

impl Derivation {
    pub(super) fn of(change: &ColumnChange) -> Self {
        let ColumnChange { table, column, value, filter, .. } = change.clone();
        Self { table, column, value, filter }
    }

    pub(super) fn reads(&self, source: &ColumnName) -> bool {
        source.table.eq_ignore_ascii_case(&self.table)
            && self.value.iter().chain(&self.filter).any(|sql| mentions(sql, &source.column))
    }

    /// Those of `files` and of this database's migrations that read one of `sources`.
    pub(crate) fn list<'f>(
        conn: &Connection,
        files: impl Iterator<Item = &'f Migration>,
        sources: &[ColumnName],
    ) -> Result<Vec<Self>, DbError> {
        let mut changes: Vec<Change> = files.flat_map(|file| file.changes.clone()).collect();
        for row in ChangeRow::all_columns(conn)?.iter().filter(|it| is_derived_column(it)) {
            let text = MigrationRow::read(conn, &row.migration)?.map(|it| it.text);
            let file = Migration::parse(&text.unwrap_or_default(), Path::new(&row.migration));
            changes.extend(file.ok().and_then(|file| file.changes.into_iter().nth(row.position)));
        }

        let mut all = Vec::new();
        for change in &changes {
            let Change::Column(change) = change else { continue };
            let one = Self::of(change);
            if sources.iter().any(|source| one.reads(source)) && !all.contains(&one) {
                all.push(one);
            }
        }
        Ok(all)
    }

    /// A publication whose survey finds the rows that still need one of `sources`. An expression
    /// that cannot be computed here is assumed to give a value.
    fn publication(&self, table: &Table, sources: &[ColumnName]) -> Publication {
        let mut publication = Publication::new(table.clone(), &self.column);
        let differs = publication
            .compile(self.value.as_deref(), self.filter.as_deref())
            .map_or_else(|| "1".to_owned(), |(it, filter)| publication.differs_from(&it, &filter));
        let has_source = has_value(table, sources.iter().filter(|source| self.reads(source)));
        publication.differs = format!("CASE WHEN {has_source} THEN {differs} ELSE 0 END");
        publication
    }
}

/// The condition that one of `columns` holds something else than its default in a row of `table`.
pub(super) fn has_value<'c>(
    table: &Table,
    columns: impl Iterator<Item = &'c ColumnName>,
) -> String {
    let has_value = columns.filter_map(|name| table.column(&name.column)).map(|column| {
        let (on, default) = (table.sql(), mute::default_of(table, Some(column)));
        format!("{on}.{} COLLATE BINARY IS NOT {default}", ident(&column.name))
    });
    format!("({})", chain(has_value.chain(["0".to_owned()]), " OR "))
}

/// The publications that guard the `columns` of `table`. They include the derivations of other
/// retirements, which may have kept a row for the sake of a value with several sources.
pub(super) fn list_guards(
    conn: &Connection,
    table: &Table,
    columns: &[ColumnName],
    ordered: &[Derivation],
) -> Result<Vec<Publication>, DbError> {
    let mut own = Derivation::list(conn, [].into_iter(), columns)?;
    own.retain(|one| !ordered.contains(one));
    own.extend_from_slice(ordered);
    let mut groups = vec![(columns.to_vec(), own)];
    for (_, retirement, derivations) in list_retirements(conn)? {
        if !retirement.columns.iter().any(|column| columns.contains(column)) {
            groups.push((retirement.columns, derivations));
        }
    }

    let retired: Vec<&ColumnName> = groups.iter().flat_map(|(columns, _)| columns).collect();
    let is_guard = |one: &&Derivation| {
        columns.iter().any(|source| one.reads(source))
            && table.column(&one.column).is_some_and(|column| !column.generated)
            && !retired.iter().any(|column| column.is(&one.table, &one.column))
    };
    let guards = groups.iter().flat_map(|(sources, derivations)| {
        derivations.iter().filter(is_guard).map(|one| one.publication(table, sources))
    });
    Ok(guards.collect())
}

/// Describes the rows in which one of `sources` was updated after the value of `guard` was published.
/// Only a node that has every record can tell: a restored one may have an outdated source.
pub(super) fn describe_updated(
    conn: &Connection,
    guard: &Publication,
    sources: &[ColumnName],
) -> Result<Option<String>, DbError> {
    let Publication { cr, table, differs, .. } = guard;
    let is_updated = format!(
        "EXISTS (SELECT 1 FROM {0} AS source JOIN {0} AS target USING (key) WHERE key = {1} \
         AND source.col_name COLLATE NOCASE IN ({2}) AND target.col_name = {3} COLLATE NOCASE \
         AND source.col_version > 1 AND source.ts >= target.ts)",
        cr.clock,
        cr.key_of_row(table),
        list(sources.iter().map(|source| text(&source.column))),
        text(&guard.column),
    );
    let mut narrowed = guard.clone();
    narrowed.differs = format!("CASE WHEN {is_updated} THEN {differs} ELSE 0 END");
    let rows = narrowed.survey(conn)?.overtaken;
    Ok((rows.count > 0).then(|| {
        format!(
            "it was updated after the publication in {} of the rows, so the column derived from \
             it is outdated ({}); {REMEDY}",
            rows.count,
            rows.list()
        )
    }))
}

/// Whether a surveyed row lacks its derived value, or has one that no other node would receive.
pub(super) fn needs_source(survey: &Survey) -> bool {
    survey.left() + survey.inserted.count > 0
}

/// Why the surveyed rows keep their source, with the remedy.
pub(super) fn describe(survey: &Survey) -> Option<String> {
    let (lacking, pending) = (survey.missing.count + survey.inserted.count, survey.pending.count);
    let problem = if lacking > 0 {
        let cells = if survey.inserted.count > 0 { &survey.inserted } else { &survey.missing };
        format!(
            "the column derived from it lacks its value in {lacking} of the rows ({})",
            cells.list()
        )
    } else {
        format!("{pending} of the values derived from it have no change record")
    };
    needs_source(survey).then(|| format!("{problem}; {REMEDY}"))
}
