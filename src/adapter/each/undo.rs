//! Undoes all that a loop has written, in batches on dotfill's own connection, newest entry first.
//!
//! A cell gets its former value only while it has the one that the function gave it. What cannot be
//! undone goes to the missed rows, with its former value.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::notes::{Fact, Miss, Notes};
use super::stored::Stored;
use crate::db::effects::is_application_trigger;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::ending::Failure;
use crate::job::Job;
use crate::job::error::RunError;
use crate::job::monitor::Stage;
use crate::job::pace::Batch;

const WHAT: &str = "undo the writes of a loop";

pub(super) struct Undo {
    pub notes: Notes,
    /// Those of the earlier loops, whose triggers have ignored the writes.
    earlier: Vec<Notes>,
    /// The statement that would find an update of each logged column, or a logged row, impossible.
    probes: Vec<String>,
    /// Whether a search index or another migration has to see the undo, as it has seen the writes.
    /// Otherwise no trigger fires, and the log has what the application's triggers have written.
    fires_triggers: bool,
    pub is_once: bool,
    keys: Vec<ForeignKey>,
}

/// The entries of one write to one row.
#[derive(Default)]
struct Write {
    table: String,
    key: String,
    event: String,
    /// The column of each entry and its rowid, newest first.
    cells: Vec<(String, i64)>,
}

pub(super) fn holds(conn: &Connection, condition: &str) -> Result<bool, DbError> {
    conn.has("read the notes of a loop", &format!("SELECT 1 WHERE {condition}"), [])
}

impl Undo {
    pub fn read(conn: &Connection, n: i64) -> Result<Self, Failure> {
        let loops: Vec<_> = Stored::loops(conn)?.iter().map(|(_, change)| change.n).collect();
        let notes = Notes::of(n);
        let sql = format!(
            "SELECT DISTINCT table_name, CASE event WHEN 'update' THEN column_name END FROM {}",
            notes.former
        );
        let written = conn.all(WHAT, &sql, [], |row| <(String, Option<String>)>::try_from(row))?;
        let mut fires_triggers = holds(conn, &notes.has(Fact::Indexes))?;
        let mut probes = Vec::new();
        for (table, column) in written {
            let others = loops.iter().fold(Objects::triggers(conn).on_table(&table), |all, n| {
                all.not_prefixed(&format!("_dotfill_{n}_"))
            });
            fires_triggers |= !others.names()?.iter().all(|name| is_application_trigger(name));
            probes.push(match column {
                Some(column) => format!("UPDATE {} SET {1} = {1}", ident(&table), ident(&column)),
                None => format!("DELETE FROM {} WHERE 0", ident(&table)),
            });
        }
        let is_once = holds(conn, &notes.has(Fact::Once))?;
        let earlier = loops.into_iter().filter(|other| *other < n).map(Notes::of).collect();
        Ok(Self { notes, earlier, probes, fires_triggers, is_once, keys: ForeignKey::all(conn)? })
    }

    /// Why the undo would not be exact, if it would not. One that has begun has to finish.
    pub fn obstacle(&self, conn: &Connection) -> Result<Option<&'static str>, DbError> {
        let has = |fact| holds(conn, &self.notes.has(fact));
        let were_enabled = conn.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER).doing(WHAT)?;
        db::fire_triggers(conn, self.fires_triggers)?;
        let compiles = self.probes.iter().all(|sql| conn.prepare(sql).is_ok());
        db::fire_triggers(conn, were_enabled)?;
        Ok(if has(Fact::Undoing)? {
            None
        } else if !has(Fact::Logged)? {
            Some("the command that began it kept no undo log")
        } else if has(Fact::Inexact)? {
            Some(
                "its function has changed a key, a virtual table or the schema, or has replaced rows",
            )
        } else if self.fires_triggers && has(Fact::Fires)? && has(Fact::Shared)? {
            Some(
                "some of the triggers that it has fired would have to fire again, and others must not",
            )
        } else {
            (!compiles).then_some("only the application's connection can write its tables")
        })
    }

    /// Empties the log. Returns whether all of it is undone, as far as the user has not accepted the rest.
    pub fn run(&self, job: &mut Job<'_>) -> Result<bool, RunError> {
        let Notes { former, missed, .. } = &self.notes;
        let mutes: Vec<_> = self.earlier.iter().chain([&self.notes]).map(Notes::mute_sql).collect();
        job.session.set_fire_triggers(self.fires_triggers, false)?;
        job.conn().set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false).doing(WHAT)?;
        job.pace.stage(Stage::Clearing, 0, db::rows_of(job.conn(), former)?);
        let mut tables = BTreeMap::new();
        loop {
            let rows = job.turn()?;
            let done = job.session.transact_again(|conn| {
                conn.run(WHAT, &self.notes.add(Fact::Undoing), [])?;
                mutes.iter().try_for_each(|[mute, _]| conn.execute_batch(mute).doing(WHAT))?;
                let mut entries = 0;
                while entries < rows
                    && let Some(write) = self.newest(conn)?
                {
                    let table = match tables.entry(write.table.clone()) {
                        Entry::Occupied(known) => known.into_mut(),
                        Entry::Vacant(new) => new.insert(Table::read_to_index(conn, &write.table)?),
                    };
                    self.undo(conn, table, &write)?;
                    entries += write.cells.len() as u64;
                }
                mutes.iter().try_for_each(|[_, unmute]| conn.execute_batch(unmute).doing(WHAT))?;
                Ok(entries)
            })?;
            let entries = done.value;
            job.pace.after_commit(done, Batch::rows(entries).passing(entries));
            if entries < rows {
                let cause = Miss::NotUndone.as_str();
                let is_left = format!("EXISTS (SELECT 1 FROM {missed} WHERE cause = '{cause}')");
                return Ok(!holds(job.conn(), &is_left)?);
            }
        }
    }

    fn newest(&self, conn: &Connection) -> Result<Option<Write>, DbError> {
        let sql = format!(
            "SELECT table_name, row_key, event, coalesce(column_name, ''), rowid FROM {} ORDER BY rowid DESC",
            self.notes.former
        );
        let mut newest = None;
        db::each_row(conn, (WHAT, &sql), [], &mut |row| {
            let (table, key, event, column, rowid): (String, String, String, String, i64) =
                row.try_into()?;
            let write = newest.get_or_insert_with(|| Write {
                table: table.clone(),
                key: key.clone(),
                event: event.clone(),
                cells: Vec::new(),
            });
            let belongs = (&table, &key, &event) == (&write.table, &write.key, &write.event)
                && write.cells.iter().all(|(other, _)| *other != column);
            write.cells.extend(belongs.then_some((column, rowid)));
            Ok(belongs)
        })?;
        Ok(newest)
    }

    /// Undoes one write, and removes its entries.
    fn undo(&self, conn: &Connection, table: &Table, write: &Write) -> Result<(), DbError> {
        let (former, sql) = (&self.notes.former, table.sql());
        let is_row = format!("({}) = ({})", list(table.keys_of(&sql)), write.key);
        let logged =
            |what: &str, rowid: i64| format!("(SELECT {what} FROM {former} WHERE rowid = {rowid})");
        let has = |what: &str, column: &str, rowid| {
            logged(&format!("{what} IS {sql}.{}", ident(column)), rowid)
        };
        let (first, last) = (write.cells[write.cells.len() - 1].1, write.cells[0].1);
        let cells = || write.cells.iter().map(|(column, rowid)| (column.as_str(), *rowid));

        let statement = match write.event.as_str() {
            "update" => {
                // Nobody can tell whether the application's value is converted or not.
                for (column, rowid) in cells().filter(|_| self.is_once) {
                    let (now, was) = (has("now", column, rowid), has("was", column, rowid));
                    let is_changed =
                        format!("SELECT 1 FROM {sql} WHERE {is_row} AND NOT {now} AND NOT {was}");
                    if conn.has(WHAT, &is_changed, [])? {
                        self.leave(conn, rowid, rowid)?;
                    }
                }
                let restore = |(column, rowid): (&str, i64)| {
                    let (cell, was) = (ident(column), logged("was", rowid));
                    format!(
                        "{cell} = CASE WHEN {} THEN {was} ELSE {cell} END",
                        has("now", column, rowid)
                    )
                };
                Some(format!(
                    "UPDATE OR ABORT {sql} SET {} WHERE {is_row}",
                    list(cells().map(restore))
                ))
            }
            "delete" => Some(format!(
                "INSERT OR ABORT INTO {sql} ({}) VALUES ({})",
                list(cells().map(|(column, _)| ident(column))),
                list(cells().map(|(_, rowid)| logged("was", rowid)))
            )),
            "insert" if !self.has_children(conn, table, &is_row)? => {
                Some(format!("DELETE FROM {sql} WHERE {is_row}"))
            }
            _ => None,
        };
        match statement.map(|sql| conn.execute(&sql, []).doing(WHAT)) {
            Some(Ok(_)) => {}
            Some(Err(error)) if !error.is_refusal() => return Err(error),
            _ => self.leave(conn, first, last)?,
        }
        conn.run(WHAT, &format!("DELETE FROM {former} WHERE rowid >= ?1"), [first]).map(drop)
    }

    /// Whether other rows refer to a row. Those that the function has added are gone by now.
    fn has_children(
        &self,
        conn: &Connection,
        table: &Table,
        is_row: &str,
    ) -> Result<bool, DbError> {
        for key in self.keys.iter().filter(|key| key.parent == table.name) {
            let (parent, child) = (table.sql(), ident(&key.child));
            let refers = key.refers("_dotfill_child", &parent);
            let sql = format!(
                "SELECT 1 FROM {parent}, {child} AS _dotfill_child WHERE {is_row} AND {refers}"
            );
            if conn.has(WHAT, &sql, [])? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Copies entries that cannot be undone to the missed rows.
    fn leave(&self, conn: &Connection, first: i64, last: i64) -> Result<(), DbError> {
        let Notes { missed, former, .. } = &self.notes;
        let sql = format!(
            "INSERT INTO {missed} SELECT table_name, row_key, ?1, column_name, was FROM {former} \
             WHERE rowid BETWEEN ?2 AND ?3"
        );
        conn.run(WHAT, &sql, (Miss::NotUndone.as_str(), first, last)).map(drop)
    }
}
