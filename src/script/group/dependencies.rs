//! Rehearses the pending files of a deploy in turn, and finds those that depend on each other.

use std::ops::Range;

use rusqlite::Connection;

use super::tracker::{Tracker, names};
use super::usage::Usage;
use crate::analyse::creation::Creation;
use crate::analyse::rehearse::{copy_schema, rehearse, run_to_end, statements};
use crate::analyse::settings;
use crate::db::DbError;
use crate::db::quote::ident;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::script::{Action, Ddl, Statement};
use crate::migration::{Change, Migration};
use crate::statement::ledger::Ledger;

/// What the pending files use.
#[derive(Default)]
pub(super) struct Rehearsed {
    /// One for each file.
    pub usages: Vec<Usage>,
    /// The index of the first file that does not compile, and why.
    pub failure: Option<(usize, RunError)>,
}

impl Rehearsed {
    /// The first of `files` may be as far as the ledger `begun` says.
    pub fn new(
        conn: &Connection,
        files: &[&Migration],
        begun: Option<&Ledger>,
        options: &RunOptions,
    ) -> Result<Self> {
        let mut tracker = Tracker::new(conn, &[])?;
        if options.tuning.stage_percent.is_some_and(|percent| percent < 100.0) {
            tracker = tracker.counting_new_tables();
        }
        let mut earlier = files.iter().rev().skip(1).flat_map(|file| statements(file));
        if tracker.is_empty() || !earlier.any(|statement| may_reach_rows(statement, &tracker)) {
            return Ok(Self { usages: vec![Usage::default(); files.len()], failure: None });
        }

        let ledger = Ledger::new(conn)?;
        let mut judged = copy_schema(conn, &ledger.equipment(options))?;
        let mut followed = copy_schema(conn, &ledger.equipment(options))?;
        let mut rehearsed = Self::default();
        for (at, file) in files.iter().enumerate() {
            let ledger = begun.filter(|_| at == 0).unwrap_or(&ledger);
            if rehearsed.failure.is_none() {
                let error = rehearse_file(&mut judged, file, ledger, options).err();
                rehearsed.failure = error.map(|error| (at, error));
            }
            rehearsed.usages.push(follow(&mut followed, &mut tracker, file, ledger, options)?);
        }
        Ok(rehearsed)
    }
}

/// Through a view, a trigger or a virtual table, later statements use tables that they do not name.
fn may_reach_rows(statement: &Statement, tracker: &Tracker) -> bool {
    match &statement.action {
        Action::Schema(Ddl::Drop { .. }) => true,
        Action::Schema(Ddl::Create { .. }) if statement.text.creates_virtual_table() => true,
        _ => names(&statement.text).iter().any(|name| {
            tracker.is_live(name) || ["sqlite_schema", "sqlite_master"].contains(&name.as_str())
        }),
    }
}

/// Gives `scratch` the schema that `file` leaves.
pub(super) fn rehearse_file(
    scratch: &mut Connection,
    file: &Migration,
    ledger: &Ledger,
    options: &RunOptions,
) -> Result<()> {
    rehearse(scratch, file, ledger.start(), options)?;
    add_derived_columns(scratch, file);
    Ok(())
}

/// Later files may use the columns of a TOML file. Its triggers carry the application's writes.
fn add_derived_columns(scratch: &Connection, file: &Migration) {
    for change in &file.changes {
        if let Change::Column(change) = change {
            let sql = format!("ALTER TABLE {} ADD {}", ident(&change.table), ident(&change.column));
            // The column may exist already.
            let _ = scratch.execute_batch(&sql);
        }
    }
}

/// Notes every statement of `file`, also one that has run or that fails.
fn follow(
    scratch: &mut Connection,
    tracker: &mut Tracker,
    file: &Migration,
    ledger: &Ledger,
    options: &RunOptions,
) -> Result<Usage, DbError> {
    let mut usage = Usage::default();
    for (position, statement) in statements(file).iter().enumerate() {
        if statement.rolled_back().is_some() {
            continue;
        }
        let statement = settings::resolve(statement, ledger.start(), options);
        settings::set_up(scratch, &statement)?;
        tracker.note(&mut usage, scratch, &statement.text);

        let definition = match &statement.action {
            _ if position < ledger.done.len() => None,
            Action::Schema(_) => Some(statement.text.to_string()),
            _ => Creation::of(&statement.text).map(|creation| creation.create),
        };
        // The run of the file reports the error.
        let _ = definition.map(|sql| run_to_end(scratch, &sql));
        settings::restore(scratch, &statement)?;
    }
    settings::drop_temporary_objects(scratch)?;
    add_derived_columns(scratch, file);
    Ok(usage)
}

/// The migrations that depend on each other, with those between them. `given` ranges stay together.
pub fn find_groups(usages: &[&Usage], mut given: Vec<Range<usize>>) -> Vec<Range<usize>> {
    given.extend(spans(usages.len(), |later, earlier| usages[later].depends_on(usages[earlier])));
    merge(given)
}

/// The same for files, which a script may roll back one by one. Only a file that runs by itself has
/// its own undo log, so a file that earlier ones cannot affect does not join them.
pub(super) fn find_file_groups(usages: &[Usage]) -> Vec<Range<usize>> {
    merge(spans(usages.len(), |at, first| {
        let (later, earlier) = (&usages[at], &usages[first]);
        later.depends_on(earlier)
            && !later.is_unaffected_by(earlier)
            && !later.only_fills_after_drop(&usages[first..at])
    }))
}

/// For each of `count` migrations, the range from the first one that it `joins`.
fn spans(count: usize, joins: impl Fn(usize, usize) -> bool) -> Vec<Range<usize>> {
    (0..count).filter_map(|at| Some((0..at).find(|first| joins(at, *first))?..at + 1)).collect()
}

/// Unites the ranges that overlap, and leaves out those of a single migration.
pub(super) fn merge(mut given: Vec<Range<usize>>) -> Vec<Range<usize>> {
    given.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<usize>> = Vec::new();
    for range in given.into_iter().filter(|range| range.len() > 1) {
        match merged.last_mut() {
            Some(last) if range.start < last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}
