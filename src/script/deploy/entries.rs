//! Divides the undo entries of a copied table by their columns.

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::cutover::Updates;
use crate::db::{self, DbError, Doing, Table};
use crate::migration::script::Statement;
use crate::runner::log::block::{Block, Shape, Tables, fingerprint, read_rows};
use crate::statement::key::values;

const WHAT: &str = "divide the undo log";

/// Adds the entries of one shape of a copy to `ours`, for the new columns that `is_own` names, and to
/// `theirs`. A row whose stored values are unknown keeps its fingerprint, which fits neither part.
pub(super) fn divide_entries(
    conn: &Connection,
    (block, number): (&Block, usize),
    statements: &[Statement],
    is_own: impl Fn(&str) -> bool,
    [ours, theirs]: &mut [Block; 2],
) -> Result<(), DbError> {
    let (shape, mut tables) = (&block.shapes[number], Tables::default());
    let table = Table::read_to_index(conn, &shape.table)?;
    let all = [&shape.guards[..], &shape.columns].concat();
    let only = |names: &[String], own: bool| -> Vec<String> {
        names.iter().filter(|name| is_own(name) == own).cloned().collect()
    };
    let cells = |row: &[u8], names: &[String], own: bool| {
        let mut bytes = Vec::new();
        let wanted = values(row).zip(names).filter(|(_, name)| is_own(name) == own);
        wanted.for_each(|(value, _)| db::encode(value, &mut bytes));
        bytes
    };
    let other = Shape {
        guards: only(&shape.guards, false),
        columns: only(&shape.columns, false),
        ..shape.clone()
    };
    let own = Shape { verb: Verb::Update, columns: only(&all, true), ..other.clone() };
    let defaults = db::encoded(tables.defaults(&table, &own.columns).values());
    ours.shapes.push(own);
    theirs.shapes.push(other);

    let entries: Vec<_> = block.entries.iter().filter(|entry| entry.shape == number).collect();
    let keys: Vec<_> = entries.iter().map(|entry| &entry.key).collect();
    let mut rows = vec![Vec::new(); keys.len()];
    read_rows(conn, &table, shape, &keys, &mut |at, row| rows[at] = row.to_vec()).doing(WHAT)?;
    let updates = Updates::new(statements, &table.name);
    for (entry, row) in entries.into_iter().zip(rows) {
        let has_changed = shape.verb == Verb::Update && fingerprint(&row) != entry.fingerprint;
        let changed = has_changed.then(|| {
            let old = &block.old[entry.old.clone()];
            updates.recompute(
                conn,
                (&table, shape),
                (&entry.key, entry.fingerprint),
                (&shape.columns, &[old]),
            )
        });
        let row = changed.flatten().map_or(row, |changed| changed.stored);
        let is_known = fingerprint(&row) == entry.fingerprint;
        let print = |cells: &[u8]| if is_known { fingerprint(cells) } else { entry.fingerprint };
        let (guards, filled) = (cells(&row, &shape.guards, false), cells(&row, &all, true));
        if shape.verb != Verb::Delete && filled != defaults {
            ours.push(
                number,
                (entry.key.clone(), None),
                &defaults,
                print(&[&guards[..], &filled].concat()),
            );
        }
        let (old, now) =
            (cells(&block.old[entry.old.clone()], &shape.columns, false), cells(&row, &all, false));
        if shape.verb != Verb::Update || now[guards.len()..] != old {
            theirs.push(
                number,
                (entry.key.clone(), entry.former_key.as_deref().cloned()),
                &old,
                print(&now),
            );
        }
    }
    Ok(())
}
