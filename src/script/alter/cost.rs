//! Whether an alter is worth a cut-over, and whether that can begin. `plan` and `run` both ask here.

use std::collections::BTreeMap;
use std::time::Duration;

use rusqlite::Connection;

use super::model::is_key;
use super::{Change, ChangeKind};
use crate::analyse::rehearse::AlterCost;
use crate::cutover::with_wal;
use crate::db::crdt::crsqlite::{CrTable, stamp};
use crate::db::free_space::in_mib;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Table, size};
use crate::job::disk::space_for_rows;
use crate::job::options::{RunOptions, SqlOptions};
use crate::migration::script::{Ddl, ParsedSql};

/// A clock row and its index entry without the column's name, about.
const CLOCK_ROW_BYTES: u64 = 36;
/// A key with its index entry, about.
const KEY_BYTES: u64 = 64;
/// What copying, indexing and proving take for each byte on two cores, about; and what a byte of a
/// temporary file adds to that.
const COPY_NANOSECONDS: u64 = 20;
const TEMPORARY_NANOSECONDS: u64 = 100;
const RECORD_NANOSECONDS: u64 = 5000;

/// Whether a step that would lock for the time `needed` runs online if it can. A high `--max-lock`
/// allows a long lock, but does not ask for one.
pub(crate) fn is_long(needed: Duration, options: &RunOptions) -> bool {
    needed > options.sql.effective_max_lock().min(SqlOptions::default().effective_max_lock())
}

/// The bytes of a table and its indexes, about.
fn weigh(conn: &Connection, table: &str) -> Result<u64, DbError> {
    Ok(size::estimated(conn, &size::trees_of(conn, table)?)?.iter().sum())
}

/// The disk of an online alter. It errs on the high side: copies that fill the disk would leave no
/// room for the locked step.
#[derive(Default)]
pub(crate) struct Cost {
    /// The bytes of each table that is copied.
    built: BTreeMap<String, u64>,
    index_bytes: u64,
    /// The change records that are made after the switch.
    pub records: u64,
    /// The largest temporary file.
    temporary_bytes: u64,
}

impl Cost {
    pub fn of(conn: &Connection, changes: &[Change]) -> Result<Self, DbError> {
        let mut cost = Self::default();
        for (at, change) in changes.iter().enumerate() {
            match &change.kind {
                ChangeKind::Schema { ddl, sql } => cost.add_ddl(conn, &changes[..at], ddl, sql)?,
                ChangeKind::AsCrr(name) => {
                    let table = Table::read_to_index(conn, name)?;
                    let cells = table.columns.iter().map(|one| 2 * one.name.len() as u64);
                    let row_bytes = cells.map(|name| name + CLOCK_ROW_BYTES).sum::<u64>();
                    let rows = table.count_rows(conn)?;
                    cost.add(
                        &CrTable::clock_name(name),
                        rows * row_bytes,
                        rows * (row_bytes + KEY_BYTES),
                    );
                    cost.add(&CrTable::keys_name(name), rows * KEY_BYTES, 0);
                    cost.records += rows * stamp::column_names(&table).len() as u64;
                }
                ChangeKind::Rows { tables, .. } => {
                    for table in tables {
                        cost.add(table, weigh(conn, table)?, 0);
                    }
                }
                ChangeKind::Commit(table) => {
                    // The proof may need all three tables at once.
                    let mut all = weigh(conn, table)?;
                    for own in [CrTable::clock_name(table), CrTable::keys_name(table)] {
                        let bytes = weigh(conn, &own)?;
                        all += bytes;
                        cost.add(&own, bytes, all);
                    }
                }
                ChangeKind::AsTable(_) => {}
            }
        }
        Ok(cost)
    }

    fn add_ddl(
        &mut self,
        conn: &Connection,
        earlier: &[Change],
        ddl: &Ddl,
        sql: &str,
    ) -> Result<(), DbError> {
        let bytes_of = |table: &str| weigh(conn, table);
        let sql = ParsedSql::new(sql.to_owned());
        match ddl {
            Ddl::DropColumn { table, .. } => {
                let clock = CrTable::clock_name(table);
                let bytes = bytes_of(&clock)?;
                self.add(&clock, bytes, bytes / 2);
                self.add(table, bytes_of(table)?, 0);
            }
            Ddl::RenameColumn { table, from, .. } if !is_key(conn, earlier, table, from)? => {
                let clock = CrTable::clock_name(table);
                let bytes = bytes_of(&clock)?;
                self.add(&clock, bytes, bytes);
            }
            Ddl::AddColumn { table, .. } if sql.checks_rows() => {
                self.add(table, bytes_of(table)?, 0);
            }
            Ddl::Alter { table } => self.add(table, bytes_of(table)?, 0),
            Ddl::Create { kind, .. } if kind == "index" => {
                let bytes = bytes_of(&sql.owning_table().unwrap_or_default())? / 2;
                self.index_bytes += bytes;
                self.temporary_bytes = self.temporary_bytes.max(bytes);
            }
            _ => {}
        }
        Ok(())
    }

    fn add(&mut self, name: &str, bytes: u64, temporary_bytes: u64) {
        self.built.insert(name.to_ascii_lowercase(), bytes);
        self.temporary_bytes = self.temporary_bytes.max(temporary_bytes);
    }

    fn copy_bytes(&self) -> u64 {
        self.built.values().sum::<u64>() + self.index_bytes
    }

    /// What `plan` shows of it.
    pub fn describe(&self, conn: &Connection) -> Result<AlterCost, DbError> {
        let mut copies = Vec::new();
        for (name, _) in self.built.iter().filter(|(_, bytes)| **bytes > 0) {
            copies.push(db::relation(conn, name)?.map_or_else(|| name.clone(), |[_, own, _]| own));
        }
        let copy_bytes = self.copy_bytes();
        let temporary_bytes = self.temporary_bytes;
        let time = copy_bytes * COPY_NANOSECONDS
            + temporary_bytes * TEMPORARY_NANOSECONDS
            + self.records * RECORD_NANOSECONDS;
        Ok(AlterCost { copies, time: Duration::from_nanos(time), copy_bytes, temporary_bytes })
    }

    /// Why the copies cannot begin now, as a clause that follows "because".
    pub fn why_unaffordable(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        for table in self.built.keys() {
            if Objects::indexes(conn).on_table(table).prefixed("_dotfill").exists()? {
                return Ok(Some(format!(
                    "an open migration has an index of its own on {}",
                    ident(table)
                )));
            }
        }
        let needed = with_wal(self.copy_bytes()) + self.temporary_bytes;
        if let Some(space) = space_for_rows(conn)?.filter(|space| needed > 0 && space.lacks(needed))
        {
            return Ok(Some(format!("its copies need about {} of disk ({space})", in_mib(needed))));
        }
        let folder = db::scratch::folder();
        let free = db::scratch::free_bytes(&folder).unwrap_or(u64::MAX);
        Ok((free < self.temporary_bytes).then(|| {
            let needed = in_mib(self.temporary_bytes);
            format!("its temporary files need about {needed} in {}", folder.display())
        }))
    }
}
