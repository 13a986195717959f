//! Keeps the derived columns of open TOML migrations followed while a SQL file replaces or restores
//! the rows of a plain table. Their side tables name rows by key, so those stay valid.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::Runner;
use super::log::block::{Block, Shape};
use crate::analyse::Verb;
use crate::analyse::rehearse::statements;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::{row_keys, side_keys};
use crate::db::quote::list;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Position, Splitter, Sql, Table};
use crate::job::error::Result;
use crate::job::state::{ChangeRow, MigrationRow, NoteKind, is_noted, side_table};
use crate::job::track;
use crate::migration::Migration;
use crate::migration::script::{Action, Statement};
use crate::statement::ledger::Ledger;

const WHAT: &str = "mark rows to be derived again";
/// The rows that one transaction marks.
const MARKED_ROWS: u64 = 1000;

/// The derived columns of plain tables whose triggers exist, with the present names of the tables.
pub(crate) fn list_followed(conn: &Connection) -> Result<Vec<ChangeRow>, DbError> {
    let mut followed = Vec::new();
    for change in ChangeRow::all_columns(conn)? {
        let trigger = Objects::triggers(conn).named(&format!("_dotfill_{}_insert", change.n));
        if let Some(trigger) = trigger.first()?
            && change.seeded
            && is_noted(conn, change.n)?
            && !CrTable::exists(conn, &trigger.table)?
        {
            followed.push(ChangeRow { table: trigger.table.into(), ..change });
        }
    }
    Ok(followed)
}

/// The names and definitions of the triggers of the [carried](crate::statement::ledger::Owed::carried) columns, before a switch.
pub(crate) struct CarriedTriggers(Vec<(String, String)>);

impl CarriedTriggers {
    pub fn read(conn: &Connection, ledger: &Ledger) -> Result<Self, DbError> {
        let mut triggers = Vec::new();
        for carried in &ledger.owed.carried {
            let prefix = format!("_dotfill_{}_", carried.change);
            triggers.extend(Objects::triggers(conn).prefixed(&prefix).named_definitions()?);
        }
        Ok(Self(triggers))
    }

    /// Creates those again that went with a rebuilt table.
    pub fn restore(self, conn: &Connection) -> Result<(), DbError> {
        for (name, sql) in self.0 {
            if db::definition(conn, "trigger", &name)?.as_ref() != Some(&sql) {
                track::drop_named(conn, [name])?;
                conn.execute_batch(&sql).doing("restore the triggers of a derived column")?;
            }
        }
        Ok(())
    }
}

/// After a switch: marks all rows of the carried columns whose sources may have changed.
pub(crate) fn mark_stale_rows(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.owed.carried.is_empty() {
        return Ok(());
    }
    for change in list_followed(runner.job.conn())? {
        let mut carried = runner.ledger.owed.carried.iter();
        let Some(at) = carried.position(|one| one.change == change.n && one.is_stale) else {
            continue;
        };
        let table = Table::read(runner.job.conn(), &change.table)?;
        let insert = format!(
            "INSERT INTO {} (kind, {}) SELECT {}, {}",
            side_table("dirty", change.n),
            list(side_keys(&table)),
            NoteKind::Source.code(),
            list(row_keys(&table))
        );
        let after =
            runner.ledger.owed.carried[at].checkpoint.as_deref().and_then(Position::from_text);
        let mut splitter = Splitter::new(&table, MARKED_ROWS, after);
        while let Some(range) = splitter.next_range(runner.job.conn())? {
            runner.commit(None, |conn, ledger| {
                ledger.owed.carried[at].checkpoint = Some(range.through.to_text());
                Ok(range.run(conn, WHAT, &format!("{insert} FROM {}", table.rows(&range)))?)
            })?;
        }
    }
    runner.transact(|_, ledger| {
        ledger.owed.carried.clear();
        Ok(())
    })?;
    Ok(())
}

/// The migrations whose cells the switch of file `id` has outdated, if its run has ended before it marked them all.
pub fn list_unmarked(conn: &Connection, id: &str) -> Result<Vec<String>, DbError> {
    let ledger = Ledger::read(conn, id)?.filter(|ledger| !ledger.done.is_empty());
    let Some(carried) = ledger.map(|ledger| ledger.owed.carried).filter(|all| !all.is_empty())
    else {
        return Ok(Vec::new());
    };
    let mut followed = list_followed(conn)?;
    followed.retain(|change| carried.iter().any(|one| one.change == change.n && one.is_stale));
    let migrations: BTreeSet<_> = followed.into_iter().map(|change| change.migration).collect();
    Ok(Vec::from_iter(migrations))
}

/// The derived columns that still know who owned the cells of the rows that a file has deleted.
/// In any other column, a restored value counts as the application's, and so is never overwritten.
pub(crate) struct KnownOwners(Vec<ChangeRow>);

impl KnownOwners {
    /// `read_shapes` gives the shapes of the undo log of file `id`.
    pub fn read(
        conn: &Connection,
        id: &str,
        read_shapes: impl FnOnce() -> Result<Vec<Shape>, DbError>,
    ) -> Result<Self, DbError> {
        let followed = list_followed(conn)?;
        let shapes = if followed.is_empty() { Vec::new() } else { read_shapes()? };
        let file =
            MigrationRow::read(conn, id)?.map(|row| Migration::parse(&row.text, id.as_ref()));
        let Some(Ok(file)) = &file else { return Ok(Self(Vec::new())) };
        // A small column is prepared and verified in one transaction, which records no event.
        let sql = "SELECT iif(max(kind IN ('change-prepared', 'change-opened')), \
                     min(id) FILTER (WHERE kind = ?3) < began, \
                     ?4 < (SELECT min(n) FROM _dotfill_changes WHERE migration = ?1)) \
                   AND NOT total(kind = 'triggers-lost' AND id > began) FROM _dotfill_events, \
                   (SELECT min(id) AS began FROM _dotfill_events WHERE migration = ?1 \
                   AND kind IN ('started', 'verified')) WHERE migration = ?2";
        let mut known = Vec::new();
        for change in followed {
            // A row that the file has moved to the key of another has brought its own owner.
            let may_reuse_keys = |one: &Statement| {
                one.action == Action::Rows
                    && one.text.has_phrase("update or replace")
                    && one.text.clauses().table == change.table
            };
            let is_deletion =
                |shape: &Shape| shape.verb == Verb::Delete && shape.table.as_str() == change.table;
            let since = if change.column_added { "change-prepared" } else { "verified" };
            let values = (id, &change.migration, since, change.n);
            if conn.value::<Option<bool>>(WHAT, sql, values)? == Some(true)
                && shapes.iter().any(is_deletion)
                && !statements(file).iter().any(may_reuse_keys)
            {
                known.push(change);
            }
        }
        Ok(Self(known))
    }

    /// Prepares to undo entries of `block`, and returns the statements that must follow in the same
    /// transaction. Those give the restored cells their former owners.
    pub fn begin_block_sql(&self, conn: &Connection, block: &Block) -> Result<String, DbError> {
        let mut corrections = Vec::new();
        for change in &self.0 {
            if block
                .used_shapes()
                .any(|one| one.verb == Verb::Insert && one.table.as_str() == change.table)
            {
                let trigger = protect_reused_keys(conn, change)?;
                corrections.push(format!("DROP TRIGGER temp.{trigger};"));
            }
            let mut deleted = block.used_shapes().filter(|shape| shape.verb == Verb::Delete);
            if deleted.any(|shape| {
                shape.table.as_str() == change.table && shape.has_column(&change.column)
            }) {
                let dirty = side_table("dirty", change.n);
                // A trigger deletes a last note of that kind, and its rowid is used again.
                let last = format!("SELECT rowid - (kind = ?1) FROM {dirty} ORDER BY rowid DESC");
                let last =
                    conn.first(WHAT, &last, [NoteKind::SameValue.code()], |row| row.get(0))?;
                corrections.push(format!(
                    "UPDATE {dirty} SET kind = {} WHERE rowid > {} AND kind IN ({}, {});",
                    NoteKind::Source.code(),
                    last.unwrap_or(0_i64),
                    NoteKind::Insert { unwritten: false }.code(),
                    NoteKind::Insert { unwritten: true }.code(),
                ));
            }
        }
        Ok(corrections.concat())
    }
}

/// Creates a temporary trigger that gives the key of each deleted row to the application, and
/// returns its name. The file's insert has reset the owner of that key, so a row that returns there
/// keeps its value.
fn protect_reused_keys(conn: &Connection, change: &ChangeRow) -> Result<String, DbError> {
    let table = Table::read(conn, &change.table)?;
    let name = format!("_dotfill_reused_{}", change.n);
    let sql = format!(
        "CREATE TEMP TRIGGER {name} AFTER DELETE ON main.{} \
         BEGIN INSERT INTO {} (kind, {}) VALUES ({}, {}); END",
        table.sql(),
        side_table("dirty", change.n),
        list(side_keys(&table)),
        NoteKind::Target { same: false }.code(),
        list(table.keys_of("OLD"))
    );
    conn.execute_batch(&sql).doing(WHAT)?;
    Ok(name)
}
