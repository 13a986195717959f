//! Reads and writes whole rows by their keys, alike in the table, its twin and the workspace.

use rusqlite::{Connection, params_from_iter};

use crate::analyse::Verb;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Sql, Table};
use crate::runner::log::block::{Block, Shape, fingerprint};
use crate::statement::key::{Key, bind};

const WHAT: &str = "copy the rows of a new table";

/// Takes the key and the encoded stored columns of a row.
type See<'s> = &'s mut dyn FnMut(Key, &[u8]) -> Result<(), DbError>;

/// The stored columns, as SQL.
pub(super) fn columns(table: &Table) -> String {
    list(table.stored_columns().map(|column| ident(&column.name)))
}

/// Shows all rows in the order of their keys.
pub(super) fn scan(conn: &Connection, table: &Table, see: See<'_>) -> Result<(), DbError> {
    let (count, scan) = (table.stored_columns().count(), &table.scan);
    let sql = format!(
        "SELECT {}, {} FROM main.{} NOT INDEXED ORDER BY {}",
        columns(table),
        scan.columns(),
        table.sql(),
        scan.order()
    );
    let (mut values, mut key, mut seen) = (Vec::new(), Vec::new(), Ok(()));
    db::scan_values(conn, (WHAT, &sql), [], &mut |row| {
        values.clear();
        key.clear();
        row.encode(0..count, &mut values)?;
        row.encode(count..row.width(), &mut key)?;
        seen = see(Key::of_encoded(&key), &values);
        Ok(seen.is_ok())
    })?;
    seen
}

/// Reads single rows of one table.
pub(super) struct Reader {
    sql: String,
    width: usize,
}

impl Reader {
    pub fn new(table: &Table) -> Self {
        let (name, is_at) = (table.sql(), table.scan.is_at());
        let sql = format!("SELECT {} FROM main.{name} WHERE {is_at}", columns(table));
        Self { sql, width: table.stored_columns().count() }
    }

    pub fn get(&self, conn: &Connection, key: &Key) -> Result<Option<Vec<u8>>, DbError> {
        conn.first(WHAT, &self.sql, params_from_iter(key.position().0), |row| {
            let mut values = Vec::new();
            db::encode_row(row, self.width, &mut values).map(|()| values)
        })
    }
}

pub(super) fn delete(conn: &Connection, table: &Table, key: &Key) -> Result<(), DbError> {
    let sql = format!("DELETE FROM main.{} WHERE {}", table.sql(), table.scan.is_at());
    conn.run(WHAT, &sql, params_from_iter(key.position().0)).map(drop)
}

/// Inserts rows into one table, each at its key.
pub(super) struct Inserter {
    sql: String,
    has_hidden_rowid: bool,
}

impl Inserter {
    pub fn new(table: &Table) -> Self {
        let has_hidden_rowid = table.key_kind == KeyKind::Rowid;
        let rowid = if has_hidden_rowid { table.scan.columns() + ", " } else { String::new() };
        let values = parameters(table.stored_columns().count() + usize::from(has_hidden_rowid));
        let (name, columns) = (table.sql(), columns(table));
        let sql = format!("INSERT OR ABORT INTO main.{name} ({rowid}{columns}) VALUES ({values})");
        Self { sql, has_hidden_rowid }
    }

    pub fn insert(&self, conn: &Connection, key: &Key, values: &[u8]) -> Result<(), DbError> {
        let mut statement = conn.prepare_cached(&self.sql).doing(WHAT)?;
        let first = if self.has_hidden_rowid { key.bind(&mut statement).doing(WHAT)? } else { 1 };
        bind(&mut statement, first, values).and_then(|_| statement.raw_execute()).doing(WHAT)?;
        Ok(())
    }
}

/// The [`Digest`] of all rows of a table.
pub(super) fn digest(conn: &Connection, table: &Table) -> Result<u128, DbError> {
    let mut digest = Digest::default();
    scan(conn, table, &mut |key, values| {
        digest.add(&key, values);
        Ok(())
    })?;
    Ok(digest.finish())
}

/// Covers the keys, the values and the order of rows.
#[derive(Default)]
pub(super) struct Digest(xxhash_rust::xxh3::Xxh3);

impl Digest {
    pub fn add(&mut self, key: &Key, values: &[u8]) {
        if let Key::Integer(rowid) = key {
            self.0.update(&rowid.to_le_bytes());
        }
        self.0.update(values);
    }

    pub fn finish(&self) -> u128 {
        self.0.digest128()
    }
}

/// An empty block for [`record`]. If the statement `may_update` earlier rows, all its blocks have that shape too.
pub(super) fn new_block(table: &Table, may_update: bool) -> Block {
    let stored: Vec<String> = table.stored_columns().map(|column| column.name.clone()).collect();
    let shape = |verb, columns, guards| Shape { table: table.name.clone(), verb, columns, guards };
    let update = may_update.then(|| shape(Verb::Update, stored.clone(), Vec::new()));
    let shapes = std::iter::once(shape(Verb::Insert, Vec::new(), stored)).chain(update).collect();
    Block { shapes, ..Block::default() }
}

/// Records that the row at `key` has the `values`. `old` is what it had, if an earlier statement has inserted it.
pub(super) fn record(block: &mut Block, key: Key, old: Option<&[u8]>, values: &[u8]) {
    match old {
        None => block.push(0, (key, None), &[], fingerprint(values)),
        Some(old) if old == values => {}
        Some(old) => {
            let Shape { table, guards: columns, .. } = block.shapes[0].clone();
            let update = Shape { table, verb: Verb::Update, columns, guards: Vec::new() };
            let shape = block.number_of(update);
            block.push(shape, (key, None), old, fingerprint(values));
        }
    }
}
