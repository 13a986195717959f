//! Finds the rows that the application has inserted into a table which the switch has updated without a copy.
//!
//! Such a table has no fingerprints. The switch notes the keys of its last rows instead, which are all rows of a small
//! table. In a large one, a row with an explicit id below those goes unnoticed.

use std::collections::BTreeSet;

use rusqlite::{Connection, params_from_iter};

use super::block::{Block, Tables, fingerprint};
use super::schema_undo::Inverse;
use crate::analyse::Verb;
use crate::db::{self, DbError, Position, Range, Sql, Table};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::forms::TableEnd;
use crate::statement::ledger::way::Way;

const WHAT: &str = "read the last keys of a table";

/// Twice the rows of a small table, because the file may have added some.
const ROWS: u64 = 200;

impl Ledger {
    /// Called at the end of a transaction that may be a switch. Its undo records come after number `first`.
    pub fn note_table_ends(&mut self, conn: &Connection, first: i64) -> Result<(), DbError> {
        if self.way() != Some(Way::CutOver) || !self.can_roll_back() {
            return Ok(());
        }
        let (mut tables, mut ends) = (Tables::default(), Vec::new());
        for name in self.updated_tables(conn, first)? {
            ends.extend(
                tables.get(conn, &name)?.map(|table| TableEnd::read(conn, table)).transpose()?,
            );
        }
        self.undo.table_ends = ends;
        Ok(())
    }

    /// The present names of the tables in which the records after `first` update a column that is older than them.
    fn updated_tables(&self, conn: &Connection, first: i64) -> Result<BTreeSet<String>, DbError> {
        let (mut updated, mut additions) = (Vec::<String>::new(), Vec::<Inverse>::new());
        for id in first.max(0) + 1..=self.last_record(conn)? {
            let data = self.record(conn, id)?.and_then(|record| record.data).unwrap_or_default();
            if let Some(block) = Block::decode(&data) {
                for shape in block.used_shapes().filter(|shape| shape.verb == Verb::Update) {
                    let is_old = |column: &String| {
                        !additions.iter().any(|one| drops(one, &shape.table, column))
                    };
                    updated.extend(shape.columns.iter().any(is_old).then(|| shape.table.clone()));
                }
            } else if let Ok(inverse) = serde_json::from_slice::<Inverse>(&data) {
                let Some(rename) = inverse.undone_rename() else {
                    additions.push(inverse);
                    continue;
                };
                for name in &mut updated {
                    rename.apply_to_table(name);
                }
                additions = additions.into_iter().map(|one| one.renamed(&rename)).collect();
            }
        }
        Ok(updated.into_iter().collect())
    }
}

/// Whether `inverse` drops a column, alone or with its table.
fn drops(inverse: &Inverse, table: &str, column: &str) -> bool {
    match inverse {
        Inverse::Drop { kind, name } => kind == "table" && name.eq_ignore_ascii_case(table),
        Inverse::DropColumn { table: own, column: name } => {
            own.eq_ignore_ascii_case(table) && name.eq_ignore_ascii_case(column)
        }
        _ => false,
    }
}

impl TableEnd {
    fn read(conn: &Connection, table: &Table) -> Result<Self, DbError> {
        let sql = format!(
            "SELECT {} FROM main.{} ORDER BY {} LIMIT 1 OFFSET {ROWS}",
            table.scan.columns(),
            table.sql(),
            table.scan.sorted("", true)
        );
        let after = conn.first(WHAT, &sql, [], db::cells)?.map(Position);
        Ok(Self {
            table: table.name.clone(),
            key: table.keys(),
            after: after.as_ref().map(Position::to_text),
            known: keys(conn, table, &Range::beyond(after))?.iter().map(hash).collect(),
        })
    }

    /// The declared keys of the rows in `range` that the table did not have at the switch.
    pub fn inserted_keys(
        &self,
        conn: &Connection,
        table: &Table,
        range: &Range,
    ) -> Result<Vec<Position>, DbError> {
        let mut keys = keys(conn, table, range)?;
        keys.retain(|key| !self.known.contains(&hash(key)));
        Ok(keys)
    }
}

fn keys(conn: &Connection, table: &Table, range: &Range) -> Result<Vec<Position>, DbError> {
    let sql = format!("SELECT {} FROM main.{}", table.keys().join(", "), table.rows(range));
    conn.all(WHAT, &sql, params_from_iter(range.parameters()), |row| db::cells(row).map(Position))
}

fn hash(key: &Position) -> u32 {
    let [low @ .., _] = fingerprint(&db::encoded(&key.0));
    u32::from_le_bytes(low)
}
