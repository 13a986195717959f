//! Gives a partial trial the rows that its writes concern.
//!
//! These are the written rows, and those that the way back combines with them. If one of the files
//! looks rows up, it also gets their parents, and all rows of small tables.

use super::trial::Trial;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, KeyKind, Table};
use crate::job::thresholds::thresholds;

use crate::reversible::log::{DELETE, INSERT, Log, Side};
use crate::text::name::SqlName;

/// The temporary table that has the written rows of `table` before and after each write, under the
/// names of their columns. `None` if it has no write to check.
pub(super) fn images(trial: &Trial<'_>, table: &str) -> Option<String> {
    let at = trial.down.logged(table).filter(|at| trial.has_entries(&trial.down.new[*at].log))?;
    Some(format!("temp._dotfill_images{at}"))
}

pub(super) fn load(trial: &Trial<'_>) -> Result<(), DbError> {
    let down = trial.down;
    for log in down.new.iter().map(|new| &new.log) {
        let Some(images) = images(trial, &log.table.name) else { continue };
        create_images(trial, log, &images)?;
        let (table, position) = (&log.table, log.table.scan.columns());
        let rows =
            format!("live.{} WHERE ({position}) IN (SELECT {position} FROM {images})", table.sql());
        trial.add_rows(table, &rows)?;
    }

    let combines_up = down.up_flow.combines_rows || down.relies_on_cascade()?;
    let combines_rows = combines_up || down.back_flow.combines_rows;
    if combines_rows {
        load_related(trial)?;
    }
    if combines_up {
        load_parents(trial)?;
    }
    for number in 0..down.old.len() {
        let rows = down.names.work(&format!("rows{number}"));
        let with_rows =
            combines_rows && db::has_table(trial.live, &rows)? && is_small(trial, &rows)?;
        trial.load_loss(number, with_rows)?;
    }
    Ok(())
}

/// An update records only the cells that it changes, so the others come from the present row.
fn create_images(trial: &Trial<'_>, log: &Log, name: &str) -> Result<(), DbError> {
    let (table, recorded) = (&log.table, log.recorded());
    let mut columns: Vec<(String, Option<usize>)> = Vec::new();
    for name in table.columns.iter().map(|column| ident(&column.name)) {
        let at = recorded.iter().position(|other| *other == name);
        columns.push((name, at));
    }
    if table.key_kind != KeyKind::WithoutRowid {
        let free = db::ROWID.into_iter().filter(|name| table.column(name).is_none());
        columns.extend(free.map(|name| (name.to_owned(), Some(log.scan_columns()[0]))));
    }

    let (entries, present) = (trial.entries(log), format!("live.{} AS d", table.sql()));
    let terms = table.scan.terms.iter().zip(log.scan_columns());
    let is_pair = db::quote::all(
        terms.map(|(term, at)| format!("d.{} = +l.n{at}{}", term.sql, term.collate)),
    );
    let insert = |side: Side, without: u8| {
        let values = list(columns.iter().map(|(column, at)| match at {
            Some(at) => format!(
                "iif(coalesce(l.o{at}, l.n{at}) IS NULL, d.{column}, l.{})",
                side.column(*at)
            ),
            None => format!("d.{column}"),
        }));
        format!(
            "INSERT INTO {name} SELECT {values} FROM {entries} AS l LEFT JOIN {present} ON {is_pair} \
             WHERE l.op <> {without}"
        )
    };
    trial.scratch.execute(&format!(
        "CREATE TABLE {name} AS SELECT {} FROM {present} WHERE 0; {}; {}",
        list(columns.iter().map(|(column, _)| format!("d.{column} AS {column}"))),
        insert(Side::Old, INSERT),
        insert(Side::New, DELETE)
    ))
}

/// Whether the file may look for rows of another table that `trial` has only in part.
pub(super) fn may_lack_rows(trial: &Trial<'_>) -> Result<bool, DbError> {
    if !trial.is_partial() || !trial.down.up_flow.combines_rows {
        return Ok(false);
    }
    let large = trial.loaded.iter().map(|name| Ok(usize::from(!is_small(trial, name)?)));
    Ok(large.sum::<Result<usize, DbError>>()? > 1)
}

fn is_small(trial: &Trial<'_>, table: &str) -> Result<bool, DbError> {
    let (table, rows) = (ident(table), thresholds().small_rows);
    Ok(!trial.has(&format!("SELECT 1 FROM live.{table} LIMIT 1 OFFSET {rows}"))?)
}

fn load_related(trial: &Trial<'_>) -> Result<(), DbError> {
    let (down, related) = (trial.down, trial.subject.related);
    for name in &trial.loaded {
        let is_read = down.unlogged.contains(name)
            || down.logged(name).is_some_and(|at| down.new[at].read.is_some());
        let is_covered = related.is_some_and(|related| related.covers(name));
        if down.back_flow.combines_rows && is_read && !is_covered || is_small(trial, name)? {
            let table = Table::read_to_index(trial.live, name)?;
            trial.add_rows(&table, &format!("live.{}", table.sql()))?;
        }
    }

    let Some(related) = related.filter(|_| down.back_flow.combines_rows) else { return Ok(()) };
    related.load(&trial.scratch.conn, &|table| images(trial, table), &|table, rows| {
        trial.add_rows(table, rows)
    })
}

fn load_parents(trial: &Trial<'_>) -> Result<(), DbError> {
    let is_loaded = |table: &SqlName| trial.loaded.iter().any(|name| name == table);
    // A child is usually younger than its parent, so this order also finds the parents of parents.
    for key in ForeignKey::all(&trial.scratch.conn)?.iter().rev() {
        if is_loaded(&key.child) && is_loaded(&key.parent) {
            let rows = format!(
                "live.{} WHERE ({}) IN (SELECT {} FROM main.{})",
                ident(&key.parent),
                list(key.columns.iter().map(|(_, theirs)| ident(theirs))),
                list(key.columns.iter().map(|(own, _)| ident(own))),
                ident(&key.child)
            );
            trial.add_rows(&Table::read_to_index(trial.live, &key.parent)?, &rows)?;
        }
    }
    Ok(())
}
