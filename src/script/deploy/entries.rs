//! Divides the undo entries of a copied table by their columns.

use rusqlite::{Connection, params_from_iter};

use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::{self, Datum, DbError, Doing, Table};
use crate::migration::script::Statement;
use crate::script::analyse::Verb;
use crate::script::key::values;
use crate::script::undo::log::block::{Block, Entry, Shape, Tables, fingerprint, read_rows};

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
    for (entry, row) in entries.into_iter().zip(rows) {
        let has_changed = fingerprint(&row) != entry.fingerprint;
        let stored = has_changed.then(|| recompute(conn, &table, (block, entry), statements));
        let row = stored.flatten().unwrap_or(row);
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
            theirs.push(number, (entry.key.clone(), entry.former_key.clone()), &old, print(&now));
        }
    }
    Ok(())
}

/// What the switch has stored in a row that has changed since. This repeats the table's updates among
/// `statements` on its old values. `None` unless the entry's fingerprint confirms the result.
fn recompute(
    conn: &Connection,
    table: &Table,
    (block, entry): (&Block, &Entry),
    statements: &[Statement],
) -> Option<Vec<u8>> {
    let shape = Some(&block.shapes[entry.shape]).filter(|shape| shape.verb == Verb::Update)?;
    let stored = table.stored_columns().map(|column| column.name.clone());
    let guards = stored.filter(|name| !shape.has_column(name)).collect();
    let others = Shape { guards, columns: Vec::new(), ..shape.clone() };
    let mut before = None;
    read_rows(conn, table, &others, &[&entry.key], &mut |_, row| {
        before = Some([row, &block.old[entry.old.clone()]].concat());
    })
    .ok()?;
    let before: Vec<_> = values(&before?).map(Datum::from).collect();

    let names =
        |first: &Shape| list(first.guards.iter().chain(&shape.columns).map(|name| ident(name)));
    let scratch = db::open_in_memory().ok()?;
    let definition = db::definition(conn, "table", &table.name).ok()??;
    scratch.execute_batch(&format!("PRAGMA foreign_keys = OFF; {definition}")).ok()?;
    let insert = format!(
        "INSERT INTO {} ({}) VALUES ({})",
        table.sql(),
        names(&others),
        parameters(before.len())
    );
    scratch.execute(&insert, params_from_iter(before)).ok()?;
    for sql in statements.iter().map(|statement| &statement.text) {
        if sql.tokens().is(0, "update") && sql.clauses().table.eq_ignore_ascii_case(&table.name) {
            scratch.execute(sql, []).ok()?;
        }
    }
    let select = format!("SELECT {} FROM {}", names(shape), table.sql());
    let row = db::encoded(&scratch.query_row(&select, [], db::cells).ok()?);
    (fingerprint(&row) == entry.fingerprint).then_some(row)
}
