//! Compares a former table with the present one that carries its cells, without a private copy of their rows.
//!
//! The rows of the switch are the present ones that nobody has written, and the former selves of the others. Only the latter
//! go to the private database.

use super::down::{Down, Pairing};
use super::log::{DELETE, Log, Side};
use super::loss::{Loss, Match, declaration, differs};
use super::patch::Patch;
use super::references::Reference;
use super::rewind::rewind;
use super::schema::was_renumbered;
use super::scratch::{Scratch, WHAT, loaded_columns};
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, KeyKind, Sql};
use crate::job::Job;
use crate::job::error::Result;

/// Sets the loss of each table that has none or can be patched, and returns the patches. It makes none for `copied`.
pub(super) fn compare(
    job: &Job<'_>,
    down: &mut Down<'_>,
    references: &[Reference],
    copied: &[usize],
) -> Result<Vec<Patch>> {
    let (mut patches, was_renumbered) = (Vec::new(), was_renumbered(job.conn(), down.names)?);
    for at in 0..down.old.len() {
        let Some(pair) = CarriedTable::of(down, &down.old[at]) else { continue };
        // The loss has the references that no foreign key action has reached.
        if references.iter().any(|one| one.child == at && one.is_unenforced)
            || was_renumbered && pair.pairing.table.is_keyless()
        {
            continue;
        }
        let scratch = Scratch::open(job, down, "")?;
        if !pair.load_written(&scratch, was_renumbered)? {
            continue;
        }
        let is_equal = pair.is_equal(&scratch)?;
        let is_settled = copied.contains(&at) || is_equal && pair.has_former_layout();
        let patch = if is_settled {
            None
        } else {
            Patch::find(job.conn(), &scratch, (at, &pair), references)?
        };
        let loss = patch.as_ref().map(|patch| patch.loss.clone());
        down.old[at].known_loss = loss.or_else(|| is_equal.then(Loss::default));
        patches.extend(patch);
    }
    Ok(patches)
}

/// A former table, and the present one with the same key whose cells the down file only carries.
pub(super) struct CarriedTable<'c> {
    pub pairing: &'c Pairing<'c>,
    pub former_rows: &'c str,
    pub log: &'c Log,
    /// For each former column, its number in the log; `None` if the file has dropped it.
    pub columns: Vec<Option<usize>>,
}

impl<'c> CarriedTable<'c> {
    pub fn of(down: &'c Down<'c>, pairing: &'c Pairing<'c>) -> Option<Self> {
        let new = Some(&down.new[pairing.carrier?]).filter(|new| !new.is_written)?;
        let (log, successor) = (&new.log, new.successor.as_ref()?);
        let column = |(at, cell): (usize, &Option<String>)| {
            if at == pairing.declared() {
                return log.table.is_keyless().then(|| log.key[0]);
            }
            log.position(successor.origin(cell.as_ref()?)?)
        };
        let columns: Vec<_> = pairing.cells.iter().enumerate().map(column).collect();
        let has_same_key =
            pairing.key().iter().map(|at| columns[*at]).eq(log.key.iter().copied().map(Some));
        let former_rows = pairing.old.rows.as_deref()?;
        has_same_key.then_some(Self { pairing, former_rows, log, columns })
    }

    /// Whether the present table probably needs only its former definition: see [`super::redefine`].
    fn has_former_layout(&self) -> bool {
        let affinities = |table: &db::Table| -> Vec<_> {
            table.columns.iter().map(|one| db::Affinity::of(&one.type_name, table.strict)).collect()
        };
        affinities(&self.pairing.table) == affinities(&self.log.table) && self.columns.is_sorted()
    }

    /// Begins a snapshot, and gives `scratch` the former selves of the written rows. Returns whether the switch has left as
    /// many rows as there were before.
    fn load_written(&self, scratch: &Scratch<'_>, was_renumbered: bool) -> Result<bool> {
        let (log, table) = (self.log, &self.log.table);
        let (name, columns, position) = (table.sql(), loaded_columns(table), table.scan.columns());
        let (own, marks) = (table.scan.qualified("d").columns(), table.scan.over('k').columns());
        let is_written = log.has_key("d.", &|at| format!("l.{}", Side::New.column(at)));
        scratch.execute(&format!(
            "BEGIN; CREATE TABLE _dotfill_written ({}, PRIMARY KEY ({marks})) WITHOUT ROWID;
             INSERT OR IGNORE INTO _dotfill_written
               SELECT {own} FROM live.{} AS l CROSS JOIN live.{name} AS d ON {is_written} WHERE l.op <> {DELETE};
             INSERT INTO main.{name} ({columns})
               SELECT {columns} FROM live.{name} WHERE ({position}) IN (SELECT * FROM _dotfill_written)",
            table.scan_declarations('k'),
            log.name))?;
        rewind(scratch, log, was_renumbered)?;
        let has_as_many = format!(
            "SELECT (SELECT count(*) FROM live.{}) + (SELECT count(*) FROM _dotfill_written) \
                  = (SELECT count(*) FROM live.{name}) + (SELECT count(*) FROM main.{name})",
            self.former_rows
        );
        Ok(scratch.conn.value(WHAT, &has_as_many, [])?)
    }

    /// Whether the switch has left every former row. The search ends at the first that it has not.
    fn is_equal(&self, scratch: &Scratch<'_>) -> Result<bool, DbError> {
        let is_same = |at: usize| {
            Some(format!("NOT {}", differs(&self.pairing.former_cell(at), &self.cell(at)?)))
        };
        let Some(cells) = (0..self.columns.len()).map(is_same).collect::<Option<Vec<_>>>() else {
            return Ok(false);
        };
        let (name, is_equal, has_key) = (self.log.table.sql(), all(cells), self.has_same_key());
        let lacks = |schema: &str, search: &str| {
            format!("NOT EXISTS (SELECT 1 FROM {schema}.{name} AS d WHERE {search} AND {is_equal})")
        };
        let searches = self.has_same_rowid().into_iter().chain([has_key.clone()]);
        let is_lost = searches.map(|search| lacks("live", &all([search, self.is_unwritten()])));
        let is_lost = all(is_lost.chain([lacks("main", &has_key)]));
        let lost = format!("SELECT 1 FROM live.{} AS a WHERE {is_lost}", self.former_rows);
        Ok(!scratch.conn.has(WHAT, &lost, [])?)
    }

    /// The columns and the number of rows that the switch has changed; `None` unless each row has kept its key, and each
    /// unwritten one its rowid.
    pub fn loss(&self, scratch: &Scratch<'_>) -> Result<Option<Loss>, DbError> {
        let grades = list((0..self.columns.len()).map(|at| self.grade(at)));
        let (name, has_key) = (self.log.table.sql(), self.has_same_key());
        // A join keeps its cursor from row to row, which a subquery does not.
        let sql = format!(
            "SELECT iif(d.{} NOT NULL AND {}, concat({grades}), \
                        (SELECT concat({grades}) FROM main.{name} AS d WHERE {has_key})) \
             FROM live.{} AS a LEFT JOIN live.{name} AS d ON {}",
            self.log.table.scan.terms[0].sql,
            self.is_unwritten(),
            self.former_rows,
            self.has_same_rowid().unwrap_or_else(|| has_key.clone())
        );
        let (key, mut highest) = (self.pairing.key(), vec![b'0'; self.columns.len()]);
        let (mut changed, mut is_paired) = (0, true);
        db::each_row(&scratch.conn, (WHAT, &sql), [], &mut |row| {
            let grades = row.get_ref(0)?.as_bytes().unwrap_or_default();
            is_paired = key.iter().all(|at| grades.get(*at) == Some(&b'0'));
            changed += u64::from(grades.iter().any(|grade| *grade != b'0'));
            for (highest, grade) in highest.iter_mut().zip(grades) {
                *highest = (*highest).max(*grade);
            }
            Ok(is_paired)
        })?;
        let graded = |least: u8| (0..highest.len()).filter(|at| highest[*at] >= least).collect();
        Ok(is_paired.then(|| Loss {
            matching: Match::Patched,
            columns: graded(b'1'),
            converted: graded(b'2'),
            changed,
            tracker: self.pairing.carrier,
            ..Loss::default()
        }))
    }

    /// The SQL for a digit: 2 if the value of former column number `at` differs, and 1 if only its
    /// type does or the file has dropped it.
    fn grade(&self, at: usize) -> String {
        let old = self.pairing.former_cell(at);
        let Some((new, logged)) = self.cell(at).zip(self.columns[at]) else {
            return format!("iif({old} IS NULL, '0', '1')");
        };
        let before = declaration(&self.pairing.table, &self.pairing.columns[at]);
        let after = declaration(&self.log.table, &self.log.columns[logged]);
        // An affinity stores equal values with the same type.
        let by_type = if before == after && before != db::Affinity::Blob.declaration() {
            "'0'".to_owned()
        } else {
            format!("iif(typeof({old}) <> typeof({new}), '1', '0')")
        };
        format!("iif({old} IS NOT {new} COLLATE BINARY, '2', {by_type})")
    }

    /// The number of each declared former column that the present table has, and its number in the log.
    pub fn carried(&self) -> impl Iterator<Item = (usize, usize)> {
        (0..self.pairing.declared()).filter_map(|old| Some((old, self.columns[old]?)))
    }

    /// The condition that the former row `a` and the present row `d` agree in such a column.
    pub fn has_same_cell(&self, old: usize, at: usize) -> String {
        format!(
            "{} IS d.{} COLLATE BINARY",
            self.pairing.former_cell(old),
            ident(&self.log.columns[at])
        )
    }

    /// The same for all columns that are not converted.
    pub fn has_same_cells(&self, loss: &Loss) -> String {
        let kept = self.carried().filter(|(old, _)| !loss.converted.contains(old));
        let cells = kept.map(|(old, at)| {
            if loss.columns.contains(&old) {
                // The file has changed the types of its values.
                return self.has_same_cell(old, at);
            }
            let affinity = self.pairing.table.affinity_of(&self.pairing.columns[old]);
            let present = format!("d.{}", ident(&self.log.columns[at]));
            affinity.identical_sql(&self.pairing.former_cell(old), &present)
        });
        // The file may convert all columns of a table without a key.
        all(cells.chain(["1".to_owned()]))
    }

    /// The value of former column number `at` in the present row `d`.
    fn cell(&self, at: usize) -> Option<String> {
        Some(format!("d.{}", ident(&self.log.columns[self.columns[at]?])))
    }

    /// The condition that the former row `a` has a key. One with a NULL identifies no row.
    fn is_identified(&self) -> String {
        all(self
            .pairing
            .key()
            .iter()
            .map(|at| format!("{} NOT NULL", self.pairing.former_cell(*at))))
    }

    fn has_same_key(&self) -> String {
        let has_key = self.log.has_key("d.", &|at| {
            let own = self.columns.iter().position(|one| *one == Some(at)).unwrap_or_default();
            format!("+{}", self.pairing.former_cell(own))
        });
        all([has_key, self.is_identified()])
    }

    /// A copy usually keeps hidden rowids, by which both tables are read in order.
    fn has_same_rowid(&self) -> Option<String> {
        let (old, new) = (&self.pairing.table, &self.log.table);
        ([old.key_kind, new.key_kind] == [KeyKind::Rowid; 2]).then(|| {
            format!(
                "d.{} = a.{} AND {}",
                new.scan.columns(),
                old.scan.columns(),
                self.is_identified()
            )
        })
    }

    fn is_unwritten(&self) -> String {
        let scan = &self.log.table.scan;
        let (marks, own) = (scan.over('k').qualified("w").columns(), scan.qualified("d").columns());
        format!("NOT EXISTS (SELECT 1 FROM _dotfill_written AS w WHERE ({marks}) = ({own}))")
    }
}
