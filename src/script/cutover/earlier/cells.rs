//! Tells which cells of a row the application has changed since the switch.
//!
//! The switch has kept one fingerprint for all updated cells. Repeating the file's updates on the
//! former values gives a guess of these cells, which counts only if that fingerprint confirms it.
//!
//! When a file that ran in place is rolled back, a changed row keeps only the cells of the
//! statements whose result the application has overwritten. After a cut-over it keeps all cells.
//! Two kinds of cut-over go back as in place: a group that dotfill has formed without `--together`,
//! and a cut-over that it has preferred because the file computes from a column that it converts.
//! The latter lists no inserted rows. A changed row still stays whole, and is listed, if the file
//! has emptied one of its cells, if it may be a new row, or if the overwritten value cannot be
//! computed from the row alone, as with a lookup or `'now'`. Another run converts such a row again.

use std::path::Path;

use rusqlite::{Connection, params_from_iter};

use super::passes::{SwitchedRow, read_present};
use crate::analyse::Verb;
use crate::analyse::rehearse::statements;
use crate::cutover::state::Pass;
use crate::cutover::tables::rows;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::{self, Datum, Table};
use crate::job::error::Result;
use crate::job::state::MigrationRow;
use crate::migration::Migration;
use crate::migration::script::group::{Joining, Roster};
use crate::migration::script::{Action, Statement};
use crate::runner::log::block::{Block, Shape, fingerprint, read_rows};
use crate::runner::log::emptied::Defaults;
use crate::statement::key::{Key, values};
use crate::statement::ledger::Ledger;
use crate::text::clauses::Body;
use crate::text::name::SqlName;

/// The `UPDATE`s of one table, each with the columns that it sets.
#[derive(Default)]
pub(super) struct Updates(Vec<(String, Vec<String>)>);

/// The encoded guards and columns of a row that has changed since the switch.
pub(super) struct Changed {
    stored: Vec<u8>,
    now: Vec<u8>,
}

/// Whether the switch has filled a `column` of a `table`, and no row has another value there now.
pub(crate) fn is_unwritten(
    conn: &Connection,
    id: &str,
    ledger: &Ledger,
    (table, column): (&SqlName, &SqlName),
) -> Result<bool> {
    let is_own = |pass: &&Pass| pass.shape.verb == Verb::Update && pass.shape.table == table;
    let Some(pass) = super::passes_of(ledger).iter().find(is_own) else { return Ok(false) };
    let mut names = pass.shape.guards.iter().chain(&pass.shape.columns);
    let at = names.position(|name| name == column);
    let (Some(at), None) = (at, super::rollback_obstacle(conn, ledger)?) else { return Ok(false) };

    let (updates, table) =
        (Updates::to_undo(conn, id, ledger, table)?, Table::read_to_index(conn, table)?);
    let (mut unwritten, mut after) = (0, None);
    while let Some((switched, through)) = pass.next_rows(conn, after)? {
        let present = read_present(conn, &table, &pass.shape, &switched)?;
        let is_same = |(row, now): &(&SwitchedRow, Option<Vec<u8>>)| {
            now.as_deref().map(fingerprint) == Some(row.written)
                || updates.recompute(conn, &table, &pass.shape, row).is_some_and(|cells| {
                    values(&cells.stored).nth(at) == values(&cells.now).nth(at)
                })
        };
        unwritten += switched.iter().zip(present).filter(is_same).count() as u64;
        after = Some(through);
    }
    Ok(unwritten == table.count_rows(conn)?)
}

impl Updates {
    fn new(statements: &[Statement], table: &str) -> Self {
        let update = |statement: &Statement| {
            let clauses = statement.text.clauses();
            let Body::Update { sets, .. } = &clauses.body else { return None };
            let columns = sets.iter().flat_map(|set| set.columns.clone()).collect();
            (clauses.table == table).then(|| (statement.text.to_string(), columns))
        };
        Self(
            statements.iter().filter(|one| one.action == Action::Rows).filter_map(update).collect(),
        )
    }

    /// Those that a rollback undoes one by one. After any other cut-over, a changed row stays whole.
    pub fn to_undo(conn: &Connection, id: &str, ledger: &Ledger, table: &str) -> Result<Self> {
        let is_apart = |row: &MigrationRow| {
            // Release 2026-12.5 ran most dependent files one by one.
            ledger.rolls_back_as_in_place()
                || Roster::read(&row.text)
                    .is_some_and(|(group, _)| group.joining == Joining::Dependent)
        };
        let Some(row) = MigrationRow::read(conn, id)?.filter(is_apart) else {
            return Ok(Self::default());
        };
        Ok(Self::new(statements(&Migration::parse(&row.text, Path::new(id))?), table))
    }

    /// `None` if the row still has what the switch has written, or no guess has that fingerprint.
    pub fn recompute(
        &self,
        conn: &Connection,
        table: &Table,
        shape: &Shape,
        row: &SwitchedRow,
    ) -> Option<Changed> {
        if self.0.is_empty() {
            return None;
        }
        let (key, written) = (&row.key, row.written);
        let read = |shape: &Shape| {
            let mut found = None;
            read_rows(conn, table, shape, &[key], &mut |_, row| found = Some(row.to_vec())).ok()?;
            found
        };
        let now = read(shape).filter(|now| fingerprint(now) != written)?;
        let guards = table.stored_columns().map(|column| column.name.to_string()).collect();
        let whole = Shape { guards, columns: Vec::new(), ..shape.clone() };
        let mut before: Vec<_> = values(&read(&whole)?).map(Datum::from).collect();
        for (name, value) in shape.guards.iter().chain(&shape.columns).zip(values(&row.old)) {
            before[whole.guards.iter().position(|one| one == name)?] = value.into();
        }

        let names =
            |one: &Shape| list(one.guards.iter().chain(&one.columns).map(|name| ident(name)));
        let scratch = db::open_in_memory().ok()?;
        let definition = db::definition(conn, "table", &table.name).ok()??;
        scratch.execute_batch(&format!("PRAGMA foreign_keys = OFF; {definition}")).ok()?;
        let (name, marks) = (table.sql(), parameters(before.len()));
        let insert = format!("INSERT INTO {name} ({}) VALUES ({marks})", names(&whole));
        scratch.execute(&insert, params_from_iter(before)).ok()?;
        for (sql, _) in &self.0 {
            // One that needs other tables fails here, but the row may still have its result.
            let _ = scratch.execute_batch(sql);
        }
        let select = format!("SELECT {} FROM {name}", names(shape));
        let computed = db::encoded(&scratch.query_row(&select, [], db::cells).ok()?);
        let with_one_cell = rows::cells(&computed).enumerate().map(|(at, (_, cell))| {
            let (first, rest) = rows::split(&now, at);
            [first, cell, rows::split(rest, 1).1].concat()
        });
        let stored =
            with_one_cell.chain([computed.clone()]).find(|row| fingerprint(row) == written)?;
        Some(Changed { stored, now })
    }

    /// Adds two entries for a row of the first shape of `block`: one for the updates of which the
    /// application has changed a cell, and one for the others. `old` has the former columns.
    /// A row in which the file has emptied a cell stays whole: the others may have its only copy.
    pub fn push_apart(
        &self,
        block: &mut Block,
        table: &Table,
        key: &Key,
        old: &[u8],
        row: &Changed,
    ) {
        let whole = block.shapes[0].clone();
        let (guards, stored) = rows::split(&row.stored, whole.guards.len());
        if Defaults::of(table, &whole.columns).is_emptied(old, values(stored)) {
            return block.push(0, (key.clone(), None), old, fingerprint(&row.stored));
        }
        let pairs = values(stored).zip(values(&row.now).skip(whole.guards.len()));
        let changed = whole.columns.iter().zip(pairs).filter(|(_, (stored, now))| stored != now);
        let mut kept =
            Shape { columns: changed.map(|(name, _)| name.clone()).collect(), ..whole.clone() };
        for (_, sets) in self.0.iter().rev() {
            if sets.iter().any(|name| kept.has_column(name)) {
                kept.columns.extend_from_slice(sets);
            }
        }

        for stays in [true, false] {
            let mut part = whole.clone();
            part.columns.retain(|name| kept.has_column(name) == stays);
            let [old, stored] = [old, stored].map(|row| -> Vec<u8> {
                let own =
                    rows::cells(row).zip(&whole.columns).filter(|(_, name)| part.has_column(name));
                own.flat_map(|((_, cell), _)| cell).copied().collect()
            });
            if old != stored {
                let number = block.number_of(part);
                block.push(
                    number,
                    (key.clone(), None),
                    &old,
                    fingerprint(&[guards, &stored].concat()),
                );
            }
        }
    }
}
