//! Numbers the rows of a table that is about to be replicated, if its rowids cannot serve as
//! cr-sqlite's key numbers. A copy can only catch up with numbers that its source already has.
//!
//! # Format (part of version 8 of the ledger)
//! `__dotfill_keys_<n>_<hash>` has the key of each row, and its rowid is the number. A model reads
//! it like a table of the application, hence the second underscore. The triggers
//! `_dotfill_keys_<n>_<hash>_*` keep it current.

use rusqlite::Connection;

use crate::cutover;
use crate::db::keys::same;
use crate::db::quote::{all, ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, KeyKind, Splitter, Sql, Table};
use crate::job::btree;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::pace::Batch;
use crate::job::track::{self, Triggers};
use crate::runner::Runner;
use crate::statement::ledger::Ledger;

const WHAT: &str = "number the rows";

fn trigger_prefix(ledger: &Ledger) -> String {
    format!("_dotfill_keys_{}_", ledger.n)
}

fn table_names(conn: &Connection, ledger: &Ledger) -> Result<Vec<String>, DbError> {
    Objects::tables(conn).prefixed(&format!("_{}", trigger_prefix(ledger))).names()
}

pub(super) struct Numbering {
    name: String,
    table: Table,
}

impl Numbering {
    pub fn new(ledger: &Ledger, table: Table) -> Self {
        let hash = blake3::hash(table.name.as_bytes()).to_hex();
        Self { name: format!("_{}{}", trigger_prefix(ledger), &hash[..8]), table }
    }

    /// Gives every row a number, unless it has one.
    pub fn complete(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let conn = runner.job.conn();
        if !db::has_table(conn, &self.name)? || !self.triggers().lost(conn)?.is_empty() {
            self.begin(runner)?;
        }
        self.add_missing(runner)?;
        // A tool that rebuilds the table creates its triggers again, and may have removed rows.
        if !self.has_as_many_rows(runner.job.conn())? {
            self.begin(runner)?;
            self.add_missing(runner)?;
        }
        Ok(())
    }

    fn has_as_many_rows(&self, conn: &Connection) -> Result<bool, DbError> {
        let count = |table: &str| format!("(SELECT count(*) FROM {table})");
        let sql = format!("SELECT {} = {}", count(&self.name), count(&self.table.sql()));
        conn.value(WHAT, &sql, [])
    }

    fn begin(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let name = &self.name;
        cutover::discard(runner)?;
        if db::has_table(runner.job.conn(), name)? {
            runner.transact(|conn, _| Ok(track::drop_all(conn, &name[1..])?))?;
            btree::drop_table(runner.job, name)?;
        }

        let columns = self.table.key.iter().map(|key| {
            let affinity = self.table.affinity_of(&key.name).declaration();
            format!("{} {affinity} COLLATE {}", ident(&key.name), ident(&key.collation))
        });
        let create = track::declare_log(name, &list(columns));
        let index = format!("CREATE INDEX {name}_index ON {name} ({})", list(self.table.keys()));
        runner.commit(None, |conn, _| {
            conn.execute_batch(&format!("{create}; {index}")).doing(WHAT)?;
            Ok(self.triggers().create(conn)?)
        })?;
        Ok(())
    }

    fn add_missing(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let Self { name, table } = self;
        let job = &mut *runner.job;
        let total = table.count_rows(job.conn())?;
        job.pace.stage(Stage::Preparing, 0, total);
        let is_numbered = format!("SELECT 1 FROM {name} WHERE {}", self.has_key_sql(&table.sql()));
        let keys = list(table.keys());
        let mut splitter = Splitter::new(table, 1, None);
        loop {
            splitter.resize(job.turn()?);
            let Some(range) = splitter.next_range(job.conn())? else { return Ok(()) };
            let sql = format!(
                "INSERT INTO {name} SELECT {keys} FROM {} AND NOT EXISTS ({is_numbered})",
                table.rows(&range)
            );
            let done = job.session.transact(|conn| Ok(range.run(conn, WHAT, &sql)?))?;
            let batch = Batch::rows(range.rows).passing(range.rows);
            job.pace.after_commit(done, Batch { rows_written: done.value, ..batch });
        }
    }

    /// The condition that a number belongs to the key of `row`, by the key's collations.
    fn has_key_sql(&self, row: &str) -> String {
        same(&self.table.keys_of(&self.name), &self.table.keys_of(row))
    }

    fn triggers(&self) -> Triggers {
        let Self { name, table } = self;
        let on = table.sql();
        let remove = |row: &str| format!("DELETE FROM {name} WHERE {};\n", self.has_key_sql(row));
        // `REPLACE` fires no trigger for the row that it removes.
        let add = format!(
            "{}INSERT INTO {name} VALUES ({});\n",
            remove("NEW"),
            list(table.keys_of("NEW"))
        );
        let is_same = all(table.key.iter().map(|key| {
            let [old, new] = ["OLD", "NEW"].map(|row| format!("{row}.{}", ident(&key.name)));
            table.affinity_of(&key.name).identical_sql(&old, &new)
        }));
        let is_moved = format!("NOT ({is_same})");

        let mut triggers = Triggers::new(format!("{}_", &name[1..]));
        triggers.add("insert", "AFTER INSERT", &on, &[], &add);
        triggers.add("update", "AFTER UPDATE", &on, &[&is_moved], &(remove("OLD") + &add));
        triggers.add("delete", "AFTER DELETE", &on, &[], &remove("OLD"));
        triggers
    }

    /// What follows `FROM` to select the numbered rows. A `REPLACE` through a hidden rowid leaves
    /// the number of the row that it removes.
    pub fn rows_sql(&self) -> String {
        let Self { name, table } = self;
        if table.key_kind != KeyKind::Rowid {
            return name.clone();
        }
        let own = table.sql();
        format!("{name} WHERE EXISTS (SELECT 1 FROM {own} WHERE {})", self.has_key_sql(&own))
    }
}

pub(super) fn drop_triggers(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    track::drop_all(conn, &trigger_prefix(ledger))
}

/// Removes the file's numberings, without a long lock.
pub(super) fn remove_all(runner: &mut Runner<'_, '_>) -> Result<()> {
    runner.transact(|conn, ledger| Ok(drop_triggers(conn, ledger)?))?;
    let names = table_names(runner.job.conn(), &runner.ledger)?;
    names.iter().try_for_each(|name| btree::drop_table(runner.job, name))
}

/// The same at once, inside the caller's transaction.
pub(crate) fn forget(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
    drop_triggers(conn, ledger)?;
    let names = table_names(conn, ledger)?;
    names.iter().try_for_each(|name| conn.execute_batch(&format!("DROP TABLE {name}")).doing(WHAT))
}
