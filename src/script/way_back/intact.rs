//! Finds the tables in which the file has lost nothing, without a private copy of their rows.
//!
//! The rows of the switch are the present ones that nobody has written, and the former selves of the others. Only the latter
//! go to the private database. The search ends at the first former row that is in neither group.

use super::down::{Down, Pairing};
use super::log::{DELETE, Log, Side};
use super::loss::differs;
use super::references::Reference;
use super::schema::{is_keyless, was_renumbered};
use super::scratch::{Scratch, WHAT, loaded_columns};
use crate::db::quote::{all, ident, list};
use crate::db::{DbError, KeyKind, Sql};
use crate::job::Job;
use crate::job::error::Result;

/// The numbers of the former tables whose cells the down file only carries, and which the switch has left equal.
pub(super) fn find(job: &Job<'_>, down: &Down<'_>, references: &[Reference]) -> Result<Vec<usize>> {
    let (mut found, was_renumbered) = (Vec::new(), was_renumbered(job.conn(), down.names)?);
    for (at, pairing) in down.old.iter().enumerate() {
        // The loss has the references that no foreign key action has reached.
        let needs_loss = references.iter().any(|one| one.child == at && one.is_unenforced);
        if let Some(pair) = CarriedTable::of(down, pairing).filter(|_| !needs_loss)
            && !(was_renumbered && is_keyless(&pairing.table))
            && pair.is_equal(&Scratch::open(job, down, "")?)?
        {
            found.push(at);
        }
    }
    Ok(found)
}

/// A former table, and the present one that has all of its columns and the same key.
struct CarriedTable<'c> {
    pairing: &'c Pairing<'c>,
    former_rows: &'c str,
    log: &'c Log,
    /// For each former column, its number in the log.
    columns: Vec<usize>,
}

impl<'c> CarriedTable<'c> {
    fn of(down: &'c Down<'c>, pairing: &'c Pairing<'c>) -> Option<Self> {
        let new = Some(&down.new[pairing.carrier?]).filter(|new| !new.is_written)?;
        let (log, successor) = (&new.log, new.successor.as_ref()?);
        let column = |(at, cell): (usize, &Option<String>)| {
            if at == pairing.declared() {
                return is_keyless(&log.table).then(|| log.key[0]);
            }
            log.position(successor.origin(cell.as_ref()?)?)
        };
        let columns: Vec<usize> =
            pairing.cells.iter().enumerate().map(column).collect::<Option<_>>()?;
        let has_same_key = pairing.key().iter().map(|at| &columns[*at]).eq(&log.key);
        let former_rows = pairing.old.rows.as_deref()?;
        has_same_key.then_some(Self { pairing, former_rows, log, columns })
    }

    fn is_equal(&self, scratch: &Scratch<'_>) -> Result<bool, DbError> {
        let (log, table) = (self.log, &self.log.table);
        let (name, columns, position) = (table.sql(), loaded_columns(table), table.scan.columns());
        let (own, marks) = (table.scan.qualified("d").columns(), table.scan.over('k').columns());
        let is_written = log.has_key("d.", &|at| format!("l.{}", Side::New.column(at)));
        scratch.execute(&format!(
            "BEGIN; CREATE TABLE _dotfill_written ({}, PRIMARY KEY ({marks})) WITHOUT ROWID;
             INSERT OR IGNORE INTO _dotfill_written
               SELECT {own} FROM live.{} AS l CROSS JOIN live.{name} AS d ON {is_written} WHERE l.op <> {DELETE};
             INSERT INTO main.{name} ({columns})
               SELECT {columns} FROM live.{name} WHERE ({position}) IN (SELECT * FROM _dotfill_written);
             {}",
            table.scan_declarations('k'),
            log.name,
            log.undoing()
        ))?;
        let (former, is_equal) = (self.former_rows, self.has_same_cells());
        let has_key = log.has_key("d.", &|at| {
            let own = self.columns.iter().position(|one| *one == at).unwrap_or_default();
            format!("+{}", self.pairing.former_cell(own))
        });
        let lacks = |schema: &str, search: &str| {
            format!("NOT EXISTS (SELECT 1 FROM {schema}.{name} AS d WHERE {search} AND {is_equal})")
        };
        let is_unwritten = format!(
            "NOT EXISTS (SELECT 1 FROM _dotfill_written AS w WHERE ({}) = ({own}))",
            list((1..=table.scan.terms.len()).map(|n| format!("w.k{n}")))
        );
        // A copy usually keeps hidden rowids, by which both tables are read in order.
        let old = &self.pairing.table;
        let has_rowid = ([old.key_kind, table.key_kind] == [KeyKind::Rowid; 2])
            .then(|| format!("{own} = a.{}", old.scan.terms[0].sql));
        let searches = has_rowid.iter().chain([&has_key]);
        let is_lost = searches.map(|search| lacks("live", &format!("{search} AND {is_unwritten}")));
        let is_lost = all(is_lost.chain([lacks("main", &has_key)]));
        let has_as_many = format!(
            "SELECT (SELECT count(*) FROM live.{former}) + (SELECT count(*) FROM _dotfill_written) \
                  = (SELECT count(*) FROM live.{name}) + (SELECT count(*) FROM main.{name})"
        );
        let lost = format!("SELECT 1 FROM live.{former} AS a WHERE {is_lost}");
        Ok(!scratch.conn.has(WHAT, &lost, [])? && scratch.conn.value(WHAT, &has_as_many, [])?)
    }

    /// The condition that the former row `a` equals the row `d`. A key with a NULL identifies no row.
    fn has_same_cells(&self) -> String {
        let old = |at: usize| self.pairing.former_cell(at);
        let cells = self.columns.iter().enumerate().map(|(at, new)| {
            format!("NOT {}", differs(&old(at), &format!("d.{}", ident(&self.log.columns[*new]))))
        });
        all(cells.chain(self.pairing.key().into_iter().map(|at| format!("{} NOT NULL", old(at)))))
    }
}
