//! A retired column stays in the schema of a Corrosion agent, without values and without records.
//!
//! A drop is not safe there: a node that is restored from an older backup sends the column with
//! every insert, and agents without the column could never merge those versions.
//!
//! # Definitions
//! The *mark* of a column is a row of `crsql_master` with a key number. It is the checkpoint of the
//! sweep, and is absent when nothing is left.
//!
//! # Invariants
//! - The column is muted ([`mute`]) before its sweep begins, and stays so.
//! - Every clock row of the column has at least the mark's number. Triggers lower the mark when a
//!   node that is not muted yet sends the column, and when a row gets another key.
//! - A batch makes no record, and a row keeps its last one. Nodes therefore need no agreement.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::mute::{self, ColumnName, keeps_a_record};
use super::orders::Order;
use crate::db::crdt::corrosion::schema::is_agents_table;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::crsqlite::follow::{delete_records_sql, keep_last_records_sql};
use crate::db::quote::{ident, text};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::job::track::Triggers;
use crate::migration::{Change, Migration};
use crate::text::tokens::Tokens;

const WHAT: &str = "empty a retired column";

/// The limits that a sweep follows.
pub(super) const LIMITS: [&str; 4] = ["paused", "rows-per-second", "hold-ms", "batch-rows-max"];

/// What an order retires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retirement {
    pub columns: Vec<ColumnName>,
    /// The published migrations that used them. Their orders are deleted, and nodes forget them.
    pub ends: Vec<String>,
}

/// The columns that the orders of this database retire.
pub(super) fn list_retired(conn: &Connection) -> Result<Vec<ColumnName>, DbError> {
    let orders = Order::list_readable(conn)?.into_iter();
    Ok(orders.filter_map(|(_, order)| order.wanted.retire).flat_map(|it| it.columns).collect())
}

/// Whether `sql` may refer to `name`.
fn mentions(sql: &str, name: &str) -> bool {
    let Ok(tokens) = Tokens::new(sql) else { return true };
    tokens.all().any(|at| !tokens.is_literal(at) && tokens.name(at).eq_ignore_ascii_case(name))
}

impl ColumnName {
    /// Whether `migration` derives this column, or derives another one from it.
    pub(super) fn is_used_by(&self, migration: &Migration) -> bool {
        migration.changes.iter().any(|change| {
            let Change::Column(it) = change else { return false };
            let mut expressions = it.value.iter().chain(&it.filter);
            self.is(&it.table, &it.column)
                || self.table.eq_ignore_ascii_case(&it.table)
                    && expressions.any(|sql| mentions(sql, &self.column))
        })
    }

    /// Why the schema does not allow retiring this column along with all those that are `retired`.
    pub(super) fn why_kept(
        &self,
        conn: &Connection,
        retired: &[ColumnName],
    ) -> Result<Option<String>, DbError> {
        let table = Table::read(conn, &self.table)?;
        if !is_agents_table(conn, &table.name)? {
            return Ok(Some(
                "no Corrosion agent replicates its table, so `run` can drop it".into(),
            ));
        }
        for (id, order) in Order::list_readable(conn)? {
            let is_rolling = order.wanted.rolling.iter().any(|it| it.table == table.name);
            if is_rolling && mute::is_muting(conn, &id)? {
                return Ok(Some(format!("the rolling add {id} has to end first")));
            }
        }
        let scratch = db::open_in_memory().doing("open a database in memory")?;
        let create = db::definition(conn, "table", &table.name)?.unwrap_or_default();
        let drop = format!("ALTER TABLE {} DROP COLUMN {}", table.sql(), ident(&self.column));
        if let Err(error) = scratch.execute_batch(&format!("{create};\n{drop}")) {
            return Ok(Some(format!("SQLite could not drop it: {}", db::expr::plain(&error))));
        }
        let column = table.column(&self.column).filter(|column| !column.generated);
        if column.and_then(|column| mute::constant_default(&table, column)).is_none() {
            return Ok(Some("it is generated, or its default is not a constant".into()));
        }
        if !keeps_a_record(&table, retired) {
            return Ok(Some("its table needs one column whose record carries an insert".into()));
        }

        let objects = Objects::of(conn).kinds(&["index", "view", "trigger"]);
        let user = objects.not_prefixed(mute::PREFIX).all()?.into_iter().find(|object| {
            let sql = object.definition();
            !object.name.contains("__crsql_")
                && CrTable::owner_of(&object.table).is_none()
                && mentions(sql, &self.table)
                && mentions(sql, &self.column)
        });
        Ok(user.map(|it| format!("{} {} names it, and has to go first", it.kind, it.name)))
    }

    fn mark(&self) -> String {
        let key = format!("dotfill.retired.{}.{}", ident(&self.table), ident(&self.column));
        text(&key.to_ascii_lowercase())
    }

    /// The statement that has the sweep visit the keys from `number` on.
    fn lower_mark(&self, number: &str) -> String {
        format!(
            "INSERT INTO crsql_master VALUES ({}, {number}) \
             ON CONFLICT (key) DO UPDATE SET value = min(value, excluded.value)",
            self.mark()
        )
    }

    fn read_mark(&self, conn: &Connection) -> Result<Option<i64>, DbError> {
        let sql = format!("SELECT value FROM crsql_master WHERE key = {}", self.mark());
        conn.first(WHAT, &sql, [], |row| row.get(0))
    }

    /// Has the sweep visit every row. Call it in the transaction that creates the triggers.
    pub(super) fn begin_sweep(&self, conn: &Connection) -> Result<(), DbError> {
        conn.run(WHAT, &self.lower_mark("0"), []).map(drop)
    }

    /// Empties the next `rows` rows, and returns whether any may be left. The caller holds a write
    /// transaction, on a connection that fires no trigger.
    pub(super) fn sweep(
        &self,
        conn: &Connection,
        table: &Table,
        rows: u64,
    ) -> Result<bool, DbError> {
        let Some(first) = self.read_mark(conn)? else { return Ok(false) };
        let pks = CrTable::named(&table.name).pks;
        let after = format!(
            "SELECT __crsql_key FROM {pks} WHERE __crsql_key >= ?1 ORDER BY 1 LIMIT 1 OFFSET ?2"
        );
        let next: Option<i64> = conn.first(WHAT, &after, (first, rows), |row| row.get(0))?;

        let (on, column) = (table.sql(), ident(&self.column));
        let default = mute::default_of(table, table.column(&self.column));
        for sql in [
            format!("{} AND own.key", keep_last_records_sql(&table.name, &self.column)),
            format!("{} AND key", delete_records_sql(&table.name, &self.column)),
            format!(
                "UPDATE {on} SET {column} = {default} FROM {pks} WHERE {} \
                 AND {on}.{column} COLLATE BINARY IS NOT {default} AND {pks}.__crsql_key",
                table.has_key_of(&on, &table.keys_of(&format!("+{pks}")))
            ),
        ] {
            let last = next.map_or(i64::MAX, |next| next - 1);
            conn.run(WHAT, &format!("{sql} BETWEEN ?1 AND ?2"), (first, last))?;
        }

        conn.run(WHAT, &format!("DELETE FROM crsql_master WHERE key = {}", self.mark()), [])?;
        if let Some(next) = next {
            conn.run(WHAT, &self.lower_mark("?1"), [next])?;
        }
        Ok(next.is_some())
    }
}

impl Retirement {
    /// The columns that this node has. A new node may have left them out of its schema files.
    pub(super) fn list_present(&self, conn: &Connection) -> Result<Vec<&ColumnName>, DbError> {
        let mut present = Vec::new();
        for column in &self.columns {
            present.extend(column.exists(conn)?.then_some(column));
        }
        Ok(present)
    }

    /// The triggers of the order `id`.
    pub(super) fn triggers(&self, conn: &Connection, id: &str) -> Result<Triggers, DbError> {
        let mut triggers = Triggers::new(mute::prefix(id));
        for (n, name) in self.list_present(conn)?.into_iter().enumerate() {
            let table = Table::read(conn, &name.table)?;
            let why = format!("is retired by {id}, and cannot be written");
            mute::add_triggers(&mut triggers, n, (&table, name), None, &why);

            let clock = CrTable::named(&table.name).clock;
            let (is_own, lower) = (name.is_new_clock_row(), name.lower_mark("NEW.key") + ";\n");
            let stays = format!("NOT ({})", mute::IS_LOCAL_RECORD);
            triggers.add(&format!("{n}_merge"), "AFTER INSERT", &clock, &[&is_own, &stays], &lower);
            triggers.add(&format!("{n}_move"), "AFTER UPDATE OF key", &clock, &[&is_own], &lower);
        }
        Ok(triggers)
    }

    /// Whether this node has muted and emptied every column.
    pub(crate) fn is_complete(&self, conn: &Connection, id: &str) -> Result<bool, DbError> {
        // The triggers and the first mark are committed together, so they are read in this order.
        if !mute::is_current(conn, id, &self.triggers(conn, id)?)? {
            return Ok(false);
        }
        for column in self.list_present(conn)? {
            if column.read_mark(conn)?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
