//! Checks that the file, run again on the restored rows, gives each cell that the application has
//! written. A cell that neither file sets is simply compared with the restored one.
//! [`verdict`] decides about the cells that differ, and [`gaps`] about what that would miss.

mod gaps;
mod verdict;

use super::image;
use super::trial::Trial;
use super::written::Written;
use crate::db::quote::{all, chain, ident, list};
use crate::db::{self, DbError};
use crate::job::error::Result;
use crate::reversible::down::{Down, Pairing};
use crate::reversible::flow::{Rows, Value};
use crate::reversible::follow::{Stop, key_text};
use crate::reversible::log::{DELETE, INSERT};
use crate::reversible::loss::ORPHANED;
use crate::reversible::meaning::Meaning;

/// Compares the written rows of all `tables`. `trial` has just gone back.
pub(super) fn run(trial: &mut Trial<'_>, tables: &[&RoundTrip<'_>]) -> Result<()> {
    let mut open: Vec<&RoundTrip<'_>> = Vec::new();
    for &table in tables {
        open.extend(table.compare_restored(trial)?.then_some(table));
    }
    if open.is_empty() {
        return Ok(());
    }

    trial.go_up()?;
    let mut differing = Vec::new();
    for table in open {
        differing.extend(table.compare_result(trial)?.then_some(table));
    }
    if differing.is_empty() {
        return Ok(());
    }

    trial.go_back()?;
    differing.iter().try_for_each(|table| table.capture(trial, "r2"))?;
    trial.go_up()?;
    Ok(differing.iter().try_for_each(|table| table.judge(trial))?)
}

fn is_equal(left: &str, right: &str) -> String {
    let [first, second] = [left, right].map(|value| image([value.to_owned()].into_iter()));
    format!("({left} IS {right} COLLATE BINARY OR {first} = {second})")
}

fn any(conditions: impl Iterator<Item = String>) -> String {
    format!("({})", chain(conditions.chain(["0".to_owned()]), " OR "))
}

/// The comparison of one new table.
pub(super) struct RoundTrip<'r> {
    pub written: Written<'r>,
    down: &'r Down<'r>,
    new: usize,
    /// The columns whose values reach the former tables, by their numbers in the log. A write to
    /// any other column is already a stop or a listed loss.
    columns: Vec<(usize, Meaning<'r>)>,
    /// `None` if its rows can only be found by their values.
    keyed: Option<Keyed<'r>>,
}

/// A former table whose key neither file sets.
struct Keyed<'k> {
    number: usize,
    pairing: &'k Pairing<'k>,
    /// The numbers in the log of that key's columns.
    key: Vec<usize>,
}

impl<'r> RoundTrip<'r> {
    /// One for each table whose rows reach a former table.
    pub fn all(down: &'r Down<'r>) -> Vec<Self> {
        let tables = (0..down.new.len()).map(|new| Self::new(down, new));
        tables.filter(|table| !table.columns.is_empty()).collect()
    }

    fn new(down: &'r Down<'r>, new: usize) -> Self {
        let log = &down.new[new].log;
        let columns = (0..log.table.stored_columns().count()).map(|at| (at, down.meaning(new, at)));
        let columns = columns.filter(|(at, meaning)| {
            meaning.returned != Value::Unset
                || meaning.value != Value::Unset && down.uses_column(new, *at)
        });
        let keyed = down.predecessor(new).and_then(|(number, pairing)| {
            let key = pairing.table.key.iter().map(|key| pairing.carried_in_heir(down, &key.name));
            Some(Keyed { number, pairing, key: key.collect::<Option<_>>()? })
        });
        Self { written: Written::new(log, new), down, new, columns: columns.collect(), keyed }
    }

    /// The columns that one of the files sets.
    fn converted(&self) -> impl Iterator<Item = &(usize, Meaning<'r>)> {
        self.columns.iter().filter(|(_, meaning)| !meaning.is_carried())
    }

    /// Collects the written rows and cells. All that follows needs them.
    pub fn find_written(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        self.written.find(trial)?;
        self.mark_dependent_numbers(trial)
    }

    /// Whether a row was deleted, or written in a column that one of the files sets.
    pub fn may_need_file(&self, trial: &Trial<'_>) -> Result<bool, DbError> {
        let is_open = format!("w.is_deleted OR {}", self.has_converted_write());
        Ok(self.converted().next().is_some() && trial.has(&self.rows(&[], &is_open))?)
    }

    fn has_converted_write(&self) -> String {
        any(self.converted().map(|(at, _)| format!("w.w{at}")))
    }

    /// The query for the written rows `w` that satisfy `condition`, joined with these `captures`.
    fn rows(&self, captures: &[&str], condition: &str) -> String {
        let name = &self.written.name;
        let join =
            |alias: &&str| format!("LEFT JOIN {name}_{alias} AS {alias} ON {alias}.id = w.id");
        let joins: Vec<String> = captures.iter().map(join).collect();
        format!("SELECT w.key FROM {name} AS w {} WHERE {condition}", joins.join(" "))
    }

    fn note(&self, trial: &Trial<'_>, stop: Stop, why: &str, rows: &str) -> Result<(), DbError> {
        trial.note(&self.written.log.table.name, stop, why, rows).map(drop)
    }

    /// Notes the rows that depend on a run of the file, and counts them.
    pub fn note_undecided(&self, trial: &Trial<'_>, why: &str) -> Result<u64, DbError> {
        let rows = self.rows(&[], &self.has_converted_write());
        match trial.note(&self.written.log.table.name, Stop::Row, why, &rows) {
            // The failure has come before the rows were found, or has rolled them back.
            Err(error) if error.is_row_error() => Ok(0),
            noted => noted,
        }
    }

    /// Saves what has become of each written row, as `(id, c0, ..)`. An `alias` that begins with
    /// `r` is for the former table, and any other for the new one.
    fn capture(&self, trial: &Trial<'_>, alias: &str) -> Result<(), DbError> {
        let (Some(Keyed { pairing, key, .. }), Written { log, name }) =
            (&self.keyed, &self.written)
        else {
            return Ok(());
        };
        let (table, columns, own_key) = if alias.starts_with('r') {
            (&pairing.table, &pairing.columns, pairing.key())
        } else {
            (&log.table, &log.columns, key.clone())
        };
        let is_pair = all(own_key.iter().zip(key).map(|(own, at)| {
            let indexed = table.key.iter().find(|key| key.name.as_str() == columns[*own]);
            let collation = ident(indexed.map_or("BINARY", |key| key.collation.as_str()));
            format!("d.{} = +w.v{at} COLLATE {collation}", ident(&columns[*own]))
        }));

        trial.scratch.execute(&format!(
            "CREATE TEMP TABLE {name}_{alias} (id INTEGER PRIMARY KEY, {});
             INSERT OR IGNORE INTO {name}_{alias}
               SELECT w.id, {} FROM {name} AS w CROSS JOIN main.{} AS d ON {is_pair}",
            list((0..columns.len()).map(|at| format!("c{at}"))),
            list(columns.iter().map(|column| format!("d.{}", ident(column)))),
            table.sql()
        ))
    }

    /// Compares the written rows with the restored ones. Returns whether the file must run.
    fn compare_restored(&self, trial: &Trial<'_>) -> Result<bool, DbError> {
        self.note_null_keys(trial)?;
        let Some(keyed) = &self.keyed else {
            self.note_duplicates(trial)?;
            if let Some((_, pairing)) = self.down.predecessor(self.new) {
                let carried = self.columns.iter().filter(|(_, meaning)| meaning.is_carried());
                let names = carried
                    .filter_map(|(at, meaning)| Some((*at, &pairing.columns[meaning.former?.1])));
                let names: Vec<_> = names.collect();
                self.note_removed(trial, &self.rows_missing_in(&pairing.table, &names))?;
                self.note_merged(trial, pairing, &names)?;
            }
            return self.may_need_file(trial);
        };

        self.forget_restored_fates(trial, keyed)?;
        self.capture(trial, "r")?;
        let has_key = all(keyed.key.iter().map(|at| format!("w.v{at} NOT NULL")));
        let is_removed = format!("NOT w.is_deleted AND r.id IS NULL AND {has_key}");
        self.note_removed(trial, &self.rows(&["r"], &is_removed))?;

        for (at, meaning) in self.columns.iter().filter(|(_, meaning)| meaning.is_copied_down()) {
            let Some((_, former)) = meaning.former else { continue };
            let is_kept = is_equal(&format!("w.v{at}"), &format!("r.c{former}"));
            let rows = self.rows(&["r"], &format!("w.w{at} AND r.id AND NOT {is_kept}"));
            let why = self.reason(*at, "the restored row has another value");
            self.note(trial, Stop::Row, &why, &rows)?;
        }
        let is_open = format!("r.id AND (w.is_deleted OR {})", self.has_converted_write());
        trial.has(&self.rows(&["r"], &is_open))
    }

    fn reason(&self, at: usize, problem: &str) -> String {
        format!("column {} was written since, and {problem}", ident(&self.written.log.columns[at]))
    }

    /// Leaves out the deleted rows whose former key another row has, or gets back, and the rows
    /// that a former cascade removes.
    fn forget_restored_fates(&self, trial: &Trial<'_>, keyed: &Keyed<'_>) -> Result<(), DbError> {
        let key = list(keyed.key.iter().map(|at| format!("v{at}")));
        let of_rows = list(keyed.pairing.key().iter().map(|at| format!("a{at}")));
        let of_cells = list((0..keyed.key.len()).map(|n| format!("k{n}")));
        let [rows, cells] =
            ["rows", "cells"].map(|what| self.down.names.work(&format!("{what}{}", keyed.number)));
        let name = &self.written.name;
        let forget = |condition: String| {
            trial.scratch.execute(&format!("DELETE FROM {name} WHERE {condition}"))
        };

        forget(format!(
            "is_deleted AND ({key}) IN (SELECT {key} FROM {name} WHERE NOT is_deleted)"
        ))?;
        if db::has_table(trial.live, &rows)? {
            // That table is empty if the trial has not restored those rows.
            forget(format!("is_deleted AND ({key}) IN (SELECT {of_rows} FROM {rows})"))?;
        }
        if db::has_table(trial.live, &cells)? {
            let values = list(keyed.key.iter().map(|at| format!("+v{at}")));
            forget(format!(
                "NOT is_deleted AND (SELECT fate FROM live.{cells} WHERE ({of_cells}) = ({values})) = {ORPHANED}"
            ))?;
        }
        Ok(())
    }

    /// Notes written rows that the former table lacks. A down file may delete rows by a column
    /// that only the new version has, such as `deleted_at`; those are only listed.
    fn note_removed(&self, trial: &Trial<'_>, rows: &str) -> Result<(), DbError> {
        let (down, log) = (self.down, self.written.log);
        let added = log.table.stored_columns().enumerate();
        let added = added.filter(|(at, _)| down.meaning(self.new, *at).value == Value::Unset);
        let added: Vec<&str> = added.map(|(_, column)| column.name.as_str()).collect();
        let is_meant = down.steps.iter().any(|step| {
            !step.begins_with("update") && step.sql.has_clause("where") && step.sql.mentions(&added)
        });

        let stop = if is_meant { Stop::Dropped } else { Stop::Row };
        self.note(trial, stop, "it was written since, and the rollback removes it", rows)
    }

    /// In a former table without a key, notes the changed or deleted rows of which the file has
    /// removed a duplicate. The old version's statement may have reached that one too.
    fn note_duplicates(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let Some((number, pairing)) = self.down.predecessor(self.new) else { return Ok(()) };
        let (log, rows) = (self.written.log, self.down.names.work(&format!("rows{number}")));
        if !pairing.table.is_keyless() || !db::has_table(trial.live, &rows)? {
            return Ok(());
        }

        let mut pairs: Vec<(usize, usize)> = self
            .columns
            .iter()
            .filter_map(|(at, meaning)| Some((*at, meaning.former?.1)))
            .collect();
        // An update records only the key and the changed cells.
        let has_key = log.key.iter().all(|key| pairs.iter().any(|(at, _)| at == key));
        pairs.retain(|(at, _)| !has_key || log.key.contains(at));
        let has_key = u8::from(has_key);
        let sql = format!(
            "SELECT {} AS key FROM {} WHERE (op = {DELETE} OR {has_key} AND op <> {INSERT}) \
             AND {} IN (SELECT {} FROM live.{rows})",
            key_text(log.key.iter().map(|at| format!("o{at}"))),
            trial.entries(log),
            image(pairs.iter().map(|(at, _)| format!("o{at}"))),
            image(pairs.iter().map(|(_, at)| format!("a{at}")))
        );
        let why = "it was written since, and its duplicate, which the file has removed, returns";
        self.note(trial, Stop::Row, why, &sql)
    }

    /// The query for the rows that were written in one of `columns`, and whose values there no row
    /// of `table` has. Each column has its number in the log, and its name in `table`.
    fn rows_missing_in(&self, table: &db::Table, columns: &[(usize, &String)]) -> String {
        let condition = format!(
            "{} AND {} NOT IN (SELECT {} FROM main.{} AS d)",
            any(columns.iter().map(|(at, _)| format!("w.w{at}"))),
            image(columns.iter().map(|(at, _)| format!("w.v{at}"))),
            image(columns.iter().map(|(_, name)| format!("d.{}", ident(name)))),
            table.sql()
        );
        self.rows(&[], &condition)
    }

    /// The condition that the file has not given the written cell again. A row that the file
    /// deletes once more has no result to compare.
    fn differs(at: usize) -> String {
        format!("w.w{at} AND t.id AND NOT {}", is_equal(&format!("w.v{at}"), &format!("t.c{at}")))
    }

    /// Compares the written rows with the file's result. Returns whether a second trip must decide.
    fn compare_result(&self, trial: &Trial<'_>) -> Result<bool, DbError> {
        if self.keyed.is_some() {
            self.capture(trial, "t")?;
            let own_key = self.written.log.key.iter();
            let has_key = all(own_key.map(|at| is_equal(&format!("w.v{at}"), &format!("t.c{at}"))));
            let returned = self.rows(&["r", "t"], &format!("w.is_deleted AND r.id AND {has_key}"));
            let why = "it was deleted since, and the rollback restores it";
            self.note(trial, Stop::Row, why, &returned)?;

            self.note_deleted_again(trial)?;

            let differs = any(self.converted().map(|(at, _)| Self::differs(*at)));
            return trial.has(&self.rows(&["t"], &differs));
        }

        self.compare_by_values(trial).map(|()| false)
    }

    /// Compares the written rows with the file's result, if no key pairs them.
    fn compare_by_values(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let log = self.written.log;
        let repeatable = self
            .columns
            .iter()
            .filter(|(_, meaning)| !matches!(meaning.value, Value::Arbitrary(_)));
        let columns: Vec<_> = repeatable.map(|(at, _)| (*at, &log.columns[*at])).collect();
        // In a new table of the distinct values of a column, one that no row uses has no old form.
        let is_lookup = self.down.up_flow.rows(&log.table.name) == Rows::Distinct
            && self.down.predecessor(self.new).is_none()
            && columns.len() == 1;
        let stop = if is_lookup { Stop::Dropped } else { Stop::Row };
        let why = "it was written since, and the file does not compute it from the restored rows";
        self.note(trial, stop, why, &self.rows_missing_in(&log.table, &columns))?;

        // The file may well compute an empty row for one that was deleted.
        let mut others = columns.iter().filter(|(at, _)| !log.key.contains(at)).peekable();
        let has_values = match others.peek() {
            None => "1".to_owned(),
            Some(_) => any(others.map(|(at, _)| format!("o{at} IS NOT {}", log.default(*at)))),
        };
        let deleted = image(columns.iter().map(|(at, _)| format!("o{at}")));
        // A row that was inserted again is found without reading the whole table.
        let written = image(columns.iter().map(|(at, _)| format!("v{at}")));
        let (stored, table) = (image(columns.iter().map(|(_, name)| ident(name))), log.table.sql());
        let returned = format!(
            "SELECT {} AS key FROM {} WHERE op = {DELETE} AND {has_values} \
             AND {deleted} IN (SELECT {stored} FROM main.{table}) \
             AND {deleted} NOT IN (SELECT {written} FROM {} WHERE NOT is_deleted) \
             AND {deleted} NOT IN (SELECT {stored} FROM live.{table})",
            key_text(log.key.iter().map(|at| format!("o{at}"))),
            trial.entries(log),
            self.written.name
        );
        let why = "it was deleted since, and the file computes it from the restored rows";
        self.note(trial, stop, why, &returned)
    }
}
