//! The loss of a table: where the down file's result on the rows of the switch differs from its former rows.
//!
//! - `cells<i>(k0, .., fate, a<j>, t<j>, b<x>)` has a row for each key of that result whose row differs. `a<j>` is the
//!   former value of column `j`, and `t<j>` what the down file gives for it. `fate` is 0, or [`MADE`], or [`ORPHANED`].
//!   `b<x>` is for [`super::follow`].
//! - `rows<i>(a0, ..)` has the former rows whose key the result lacks. If they had hidden rowids, see [`super::rowids`].

use std::collections::{BTreeMap, BTreeSet};

use super::down::{Down, Pairing};
use super::references::Reference;
use super::scratch::{Scratch, WHAT};
use crate::db::quote::{all, ident, list};
use crate::db::{self, Affinity, DbError, KeyKind, Sql, Table};

/// The fate of a row that had no former self: the file has made it.
pub(super) const MADE: u8 = 1;
/// The fate of a row whose former parent has been deleted, with a cascade.
pub(super) const ORPHANED: u8 = 2;

/// How the rows of the result correspond to the former ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Match {
    /// They are the same rows.
    #[default]
    Equal,
    ByKey,
    /// By key too, but the former rows return with the writes applied to them: see [`super::patch`].
    Patched,
    /// Nothing tells which row is which, so all former rows return and the result is ignored.
    Unknown,
}

#[derive(Clone, Default)]
pub(super) struct Loss {
    pub matching: Match,
    /// The names of its two tables, if they have rows, with the declarations of their columns.
    pub cells: Option<(String, String)>,
    pub rows: Option<(String, String)>,
    /// The numbers of the columns that `cells` has.
    pub columns: BTreeSet<usize>,
    /// Those in which the result has another value, and not only another type.
    pub converted: BTreeSet<usize>,
    /// How many rows have lost values, were made by the file, and were destroyed by it.
    pub changed: u64,
    pub made: u64,
    pub destroyed: u64,
    /// Whether rows with equal keys may be different rows.
    pub is_doubtful: bool,
    /// Whether rows may return under other hidden rowids than they had, without a note.
    pub is_renumbered: bool,
    /// Set if `rows` return beside others and under their places: no former place is higher.
    pub highest_rowid: Option<i64>,
    /// The number of the new table whose keys are those of the result.
    pub tracker: Option<usize>,
    /// For a column of the tracker, the numbers of the lost columns that depend on it.
    pub dependents: BTreeMap<usize, BTreeSet<usize>>,
}

impl Loss {
    /// Whether the former table gets rows from the down file's result.
    pub fn uses_result(&self) -> bool {
        matches!(self.matching, Match::Equal | Match::ByKey)
    }

    /// Whether the down file's result has exactly the former rows.
    pub fn is_empty(&self) -> bool {
        self.uses_result() && self.cells.is_none() && self.rows.is_none()
    }
}

/// The condition that two cells differ, if only in their types.
pub(super) fn differs(old: &str, new: &str) -> String {
    format!("({old} IS NOT {new} COLLATE BINARY OR typeof({old}) <> typeof({new}))")
}

/// Compares one table in the private database, and leaves the tables of its loss there.
pub(super) struct Comparison<'c> {
    pub scratch: &'c Scratch<'c>,
    pub down: &'c Down<'c>,
    pub number: usize,
    pub references: &'c [Reference],
    pub was_renumbered: bool,
    /// Whether earlier files may need the former rowids, and no later write stands in the way.
    pub wants_rowids: bool,
}

impl Comparison<'_> {
    fn pairing(&self) -> &Pairing<'_> {
        &self.down.old[self.number]
    }

    /// The former rows, as `a`.
    fn former(&self) -> String {
        match &self.pairing().old.rows {
            Some(twin) => format!("live.{twin} AS a"),
            None => format!("main._dotfill_former{} AS a", self.number),
        }
    }

    fn old(&self, at: usize) -> String {
        self.pairing().former_cell(at)
    }

    fn count(&self, rows: &str) -> Result<u64, DbError> {
        self.scratch.conn.value(WHAT, &format!("SELECT count(*) FROM {rows}"), [])
    }

    pub fn run(&self) -> Result<Loss, DbError> {
        let (pairing, mut loss) = (self.pairing(), Loss::default());
        if !self.down.is_compared(pairing) {
            return Ok(pairing.known_loss.clone().unwrap_or_default());
        }
        // Rowids that the file has changed would pair the wrong rows.
        let is_renumbered = pairing.table.is_keyless()
            && pairing.old.may_move_rows
            && !self.wants_rowids
            && !self.references.iter().any(|one| one.child == self.number && one.is_unenforced);
        match &pairing.source {
            Some(source) if is_renumbered && self.has_same_rows(source)? => {
                loss.is_renumbered = true;
            }
            Some(source) if self.index_by_key(source)? => self.by_key(source, &mut loss)?,
            Some(source) if self.has_same_rows(source)? => loss.is_renumbered = true,
            _ => {
                loss.matching = Match::Unknown;
                self.keep_rows(&self.former(), &mut loss)?;
            }
        }
        super::rowids::place_rows(self.scratch, pairing, &mut loss)?;
        Ok(loss)
    }

    /// Makes the rows of `source` searchable by the former key. Returns false if that does not tell them apart.
    fn index_by_key(&self, source: &Table) -> Result<bool, DbError> {
        let pairing = self.pairing();
        let key: Option<Vec<&String>> =
            pairing.key().iter().map(|at| pairing.cells[*at].as_ref()).collect();
        let Some(key) = key else { return Ok(false) };
        if pairing.table.is_keyless() {
            let is_refilled = pairing.carrier.is_none_or(|at| self.down.new[at].is_filled);
            return Ok(!is_refilled && !self.was_renumbered);
        }
        let is_own = |(name, own): (&&String, &db::KeyColumn)| {
            **name == own.name && own.collation == "BINARY"
        };
        let is_indexed = key.len() == source.key.len() && key.iter().zip(&source.key).all(is_own);
        let name = source.sql();
        if !is_indexed {
            let terms = list(key.iter().map(|one| format!("{} COLLATE BINARY", ident(one))));
            match self.scratch.execute(&format!(
                "CREATE UNIQUE INDEX main._dotfill_key{} ON {name} ({terms})",
                self.number
            )) {
                Err(error) if error.is_row_error() => return Ok(false),
                done => done?,
            }
        }
        let has_key = all(key.iter().map(|one| format!("{} NOT NULL", ident(one))));
        let is_required = |name: &&String| {
            source.column(name).is_some_and(|one| one.not_null)
                || is_indexed && source.key_kind != KeyKind::Rowid
        };
        Ok(key.iter().all(is_required)
            || self.count(&format!("main.{name} WHERE NOT ({has_key})"))? == 0)
    }

    /// Whether `source` has exactly the former rows, each as often.
    fn has_same_rows(&self, source: &Table) -> Result<bool, DbError> {
        let (pairing, result) = (self.pairing(), format!("main.{} AS d", source.sql()));
        let new: Option<Vec<String>> = (0..pairing.declared()).map(|at| pairing.cell(at)).collect();
        let Some(new) = new else { return Ok(false) };
        let counted = |values: Vec<String>, rows: &str| {
            let values = list(
                values.iter().map(|value| format!("+{value} COLLATE BINARY, typeof({value})")),
            );
            format!("SELECT {values}, count(*) FROM {rows} GROUP BY {values}")
        };
        let old = (0..pairing.declared()).map(|at| self.old(at)).collect();
        let differing =
            format!("({} EXCEPT {})", counted(old, &self.former()), counted(new, &result));
        Ok(self.count(&result)? == self.count(&self.former())? && self.count(&differing)? == 0)
    }

    /// The condition that the row `d` has the key of the row `a`.
    fn is_pair(&self, source: &Table) -> String {
        let has_key = self.has_same_key();
        let Some([old, new]) = self.pairing().hidden_rowids() else { return has_key };
        // Most rows have kept their rowids, by which both tables are read in order.
        let search = format!("SELECT d.{new} FROM main.{} AS d WHERE {has_key}", source.sql());
        format!("d.{new} = coalesce(({search} AND d.{new} = a.{old}), ({search}))")
    }

    fn has_same_key(&self) -> String {
        let pairing = self.pairing();
        all(pairing.key().into_iter().zip(&pairing.table.key).map(|(at, key)| {
            let (old, new) = (self.old(at), pairing.cell(at).unwrap_or_default());
            // Only a key with an affinity gets its former type back when it is stored.
            let typed = if key.affinity == Affinity::Blob {
                format!(" AND typeof({new}) = typeof({old})")
            } else {
                String::new()
            };
            format!("{new} = +{old} COLLATE BINARY{typed}")
        }))
    }

    /// The condition that the rows `a` and `d` differ in column number `at`, also by its type.
    fn is_lost(&self, at: usize) -> String {
        let (pairing, old) = (self.pairing(), self.old(at));
        let is_unchecked =
            |one: &Reference| one.child == self.number && one.is_unenforced && one.has_column(at);
        let has_default =
            pairing.table.column(&pairing.columns[at]).is_some_and(|one| one.default.is_some());
        match pairing.cell(at) {
            Some(_) if self.references.iter().any(is_unchecked) => "1".to_owned(),
            Some(_) if pairing.untouched.columns.contains(&at) => "0".to_owned(),
            Some(new) => differs(&old, &new),
            None if has_default => "1".to_owned(),
            None => format!("{old} NOT NULL"),
        }
    }

    fn by_key(&self, source: &Table, loss: &mut Loss) -> Result<(), DbError> {
        let (pairing, key) = (self.pairing(), self.pairing().key());
        let others: Vec<usize> =
            (0..pairing.columns.len()).filter(|at| !key.contains(at)).collect();
        let (result, former, is_pair) =
            (format!("main.{} AS d", source.sql()), self.former(), self.is_pair(source));
        // 2 if the value of a column differs in some row, 1 if only its type does or the result lacks it.
        let grades = others.iter().map(|at| {
            let differs = pairing
                .cell(*at)
                .map(|new| format!("{} IS NOT {new} COLLATE BINARY", self.old(*at)));
            format!(
                "coalesce(max(iif({}, 1 + ({}), 0)), 0)",
                self.is_lost(*at),
                differs.as_deref().unwrap_or("0")
            )
        });
        let sql = format!(
            "SELECT {} FROM {former} CROSS JOIN {result} ON {is_pair}",
            list(["count(*)".to_owned()].into_iter().chain(grades))
        );
        let read = |row: &rusqlite::Row<'_>| {
            (0..=others.len()).map(|at| row.get(at)).collect::<Result<Vec<u64>, _>>()
        };
        let found = self.scratch.conn.first(WHAT, &sql, [], read)?.unwrap_or_default();
        let graded = |least: u64| {
            others
                .iter()
                .zip(&found[1..])
                .filter(move |(_, grade)| **grade >= least)
                .map(|(at, _)| *at)
        };
        (loss.columns, loss.converted) = (graded(1).collect(), graded(2).collect());
        loss.made = self.count(&result)?.saturating_sub(found[0]);
        if self.count(&former)? > found[0] {
            self.keep_rows(
                &format!("{former} WHERE NOT EXISTS (SELECT 1 FROM {result} WHERE {is_pair})"),
                loss,
            )?;
        }
        // In a rebuilt table without a key, a copied cell differs only if its rowid has changed.
        let is_shifted = |at: &usize| {
            pairing.table.is_keyless()
                && pairing.old.successor.is_none()
                && pairing.carried_in_heir(self.down, &pairing.columns[*at]).is_some()
        };
        loss.is_doubtful =
            loss.converted.iter().any(|at| pairing.old.may_move_rows || is_shifted(at));
        if loss.is_doubtful || loss.made > 0 && loss.destroyed > 0 {
            loss.converted.extend(&key);
        }
        if loss.made > 0 || !loss.columns.is_empty() {
            self.keep_cells(source, &others, loss)?;
        }
        loss.matching = Match::ByKey;
        Ok(())
    }

    /// Keeps the former rows that `rows` selects.
    fn keep_rows(&self, rows: &str, loss: &mut Loss) -> Result<(), DbError> {
        let (pairing, name) =
            (self.pairing(), self.down.names.work(&format!("rows{}", self.number)));
        let numbers = 0..pairing.columns.len();
        let mut declared = list(
            numbers
                .clone()
                .map(|at| format!("a{at} {}", declaration(&pairing.table, &pairing.columns[at]))),
        );
        let mut values = list(numbers.map(|at| self.old(at)));
        if pairing.table.key_kind == KeyKind::Rowid {
            let rowid = if pairing.table.is_keyless() {
                self.old(pairing.declared())
            } else {
                format!("a.{}", pairing.table.scan.columns())
            };
            declared += ", former INT, place INT";
            values = format!("{values}, {rowid}, {rowid}");
        }
        self.scratch.execute(&format!("CREATE TABLE main.{name} ({declared}); INSERT INTO main.{name} SELECT {values} FROM {rows}"))?;
        loss.destroyed = self.scratch.conn.changes();
        loss.rows = (loss.destroyed > 0).then_some((name, declared));
        Ok(())
    }

    /// Keeps the cells that differ, and the keys of the rows that the file has made. `others` are the columns outside the key.
    /// They are sorted by key, so that loading them fills their index in order.
    fn keep_cells(&self, source: &Table, others: &[usize], loss: &mut Loss) -> Result<(), DbError> {
        let (pairing, name) =
            (self.pairing(), self.down.names.work(&format!("cells{}", self.number)));
        let is_changed = loss
            .columns
            .iter()
            .map(|at| self.is_lost(*at))
            .chain(["0".to_owned()])
            .collect::<Vec<_>>()
            .join(" OR ");
        let own = self.references.iter().filter(|one| one.child == self.number);
        let partly_lost: Vec<&Reference> =
            own.filter(|one| loss.columns.iter().any(|at| one.has_column(*at))).collect();
        // Whether a made row is unwritten, and to whom a row refers, takes all of their columns to tell.
        let is_needed =
            |at: &&usize| loss.made > 0 || partly_lost.iter().any(|one| one.has_column(**at));
        let needed: Vec<usize> = others.iter().filter(is_needed).copied().collect();
        loss.columns.extend(needed);
        let (mut declared, mut keys) = (Vec::new(), Vec::new());
        for (n, cell) in
            pairing.key().into_iter().filter_map(|at| pairing.cells[at].as_ref()).enumerate()
        {
            declared.push(format!("k{n} {}", declaration(source, cell)));
            keys.push(format!("d.{}", ident(cell)));
        }
        declared.push("fate INT".to_owned());
        let (mut changed, mut made) = (vec!["0".to_owned()], vec![MADE.to_string()]);
        for at in &loss.columns {
            let new = pairing.cell(*at).unwrap_or_else(|| "NULL".to_owned());
            declared.push(format!(
                "a{at} {}, t{at}",
                declaration(&pairing.table, &pairing.columns[*at])
            ));
            changed.push(format!("{}, {new}", self.old(*at)));
            made.push(format!("{new}, {new}"));
        }
        let (declared, result, keys) =
            (list(declared), format!("main.{} AS d", source.sql()), list(keys));
        let pairs = format!("{} CROSS JOIN {result} ON {}", self.former(), self.is_pair(source));
        self.scratch.execute(&format!(
            "CREATE TABLE main.{name} ({declared}); INSERT INTO main.{name} SELECT {keys}, {} FROM {pairs} WHERE {is_changed} ORDER BY 1",
            list(changed)
        ))?;
        loss.changed = self.scratch.conn.changes();
        if loss.made > 0 {
            let own = list(source.scan.terms.iter().map(|term| format!("d.{}", term.sql)));
            self.scratch.execute(&format!(
                "INSERT INTO main.{name} SELECT {keys}, {} FROM {result} WHERE iif(({own}) IN (SELECT {own} FROM {pairs}), 0, 1) ORDER BY 1",
                list(made)
            ))?;
        }
        loss.cells = Some((name, declared));
        Ok(())
    }
}

/// A type with the affinity of a column, or of the rowid.
pub(super) fn declaration(table: &Table, column: &str) -> &'static str {
    table
        .column(column)
        .map_or("INT", |one| Affinity::of(&one.type_name, table.strict).declaration())
}
