//! Creates the tables of a loop, or checks and upgrades those of a loop that continues.

use rusqlite::Connection;

use super::{BATCH, Cursor, DIRTY, FRONTIER, SKIPPED};
use crate::adapter::each::notes::{Fact, Miss, Notes, name_text};
use crate::adapter::each::undo::holds;
use crate::adapter::protocol::Each;
use crate::db::keys::{key_index, side_declarations};
use crate::db::quote::{ident, text};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::ending::Failure;
use crate::job::error::RunError;
use crate::job::state::{self, ChangeRow};
use crate::job::{Job, track};

impl Cursor {
    /// Refuses a table whose rows no key identifies.
    pub fn check_table(conn: &Connection, name: &str) -> Result<Table, Failure> {
        let table = Table::read(conn, name)?;
        match table.null_key(conn)? {
            None => Ok(table),
            Some(_) => Err(Failure::refused(format!(
                "`each` cannot visit {name}, because a row has NULL in its primary key; give it a key"
            ))),
        }
    }

    /// Continues the job's loop, or creates its tables and triggers, with an undo log if it `logs`.
    pub fn open(
        job: &mut Job<'_>,
        table: Table,
        request: &Each,
        logs: bool,
    ) -> Result<Self, RunError> {
        let id = job.id();
        let stored = ChangeRow::at(job.conn(), id, 0)?;
        let is_new = stored.is_none();
        let change = stored.unwrap_or_else(|| ChangeRow::for_statement(id, 0, &table.name, "each"));
        let (alias, notes) =
            (ident(request.alias.as_deref().unwrap_or(&table.name)), Notes::of(change.n));
        let mut cursor = Self {
            change,
            table,
            notes,
            alias,
            adapter_key: request.key,
            is_repeatable: request.repeatable,
        };

        if is_new {
            cursor.change.rows_total = cursor.table.count_rows(job.conn())?;
            job.session.transact_again(|conn| {
                // Another process may have finished the loop, and removed its record.
                cursor.change.filled = conn.has("read the history", &request.recorded_if, [])?;
                cursor.change.n = state::next_change_number(conn)?;
                cursor.notes = Notes::of(cursor.change.n);
                Ok(cursor.create(conn, logs && !cursor.change.filled)?)
            })?;
            return Ok(cursor);
        }

        let batch = &cursor.notes.batch;
        if job.conn().has("read a loop's batch", &format!("SELECT 1 FROM {batch}"), [])? {
            let problem = format!(
                "the function has committed part of a batch on the driver's connection; {batch} has \
                 the keys of that batch"
            );
            let remedy = "remove that commit, convert what is left of those rows and of the rows \
                          written since, and then empty that table";
            return Err(RunError::refused(id, problem, remedy));
        }
        if !cursor.change.filled && !cursor.triggers().lost(job.conn())?.is_empty() {
            // A last batch that finds a missed write removes them too.
            let has_notes = db::has_table(job.conn(), &cursor.notes.missed)?;
            if !has_notes || !holds(job.conn(), &cursor.missed_sql())? {
                let problem =
                    "its table was rebuilt, so the application's writes since are unknown";
                return Err(RunError::refused(
                    id,
                    problem,
                    "check the rows, and discard the cursor",
                ));
            }
            job.session.transact_again(|conn| Ok(cursor.triggers().create(conn)?))?;
        }
        Ok(cursor)
    }

    fn create(&self, conn: &Connection, logs: bool) -> Result<(), DbError> {
        self.change.insert(conn)?;
        let mut sql = [FRONTIER, BATCH, DIRTY, SKIPPED]
            .map(|kind| self.create_sql(&self.side(kind)))
            .concat();
        sql += &[DIRTY, SKIPPED].map(|kind| key_index(&self.table, &self.side(kind))).concat();
        sql.extend([self.notes.create_sql().as_str(), ";"]);
        if logs {
            sql.extend([key_index(&self.table, &self.notes.batch), self.notes.add(Fact::Logged)]);
        }
        conn.execute_batch(&sql).doing("create a loop's tables")?;
        self.triggers().create(conn)
    }

    pub fn create_sql(&self, name: &str) -> String {
        track::declare_log(name, &side_declarations(&self.table, 'k')) + ";"
    }

    /// Gives a loop of version 1 or 2 its notes. The caller holds a write transaction.
    pub fn upgrade(&self, conn: &Connection) -> Result<(), DbError> {
        let (notes, what) = (&self.notes, "upgrade the notes of a loop");
        if db::has_table(conn, &notes.missed)? {
            return Ok(());
        }
        let mut marks = Vec::new();
        if db::has_table(conn, &notes.facts)? {
            let sql = format!("SELECT name FROM {}", notes.facts);
            marks = conn.all(what, &sql, [], |row| row.get::<_, String>(0))?;
        }
        let (omitted, name) = (self.side("refused"), name_text(&self.table));
        let mut sql = vec![
            format!("DROP TABLE IF EXISTS {}", notes.facts),
            notes.create_sql(),
            notes.add(Fact::Earlier),
            format!("{} FROM {omitted}", notes.miss(&name, &self.side_key(), Miss::Omitted)),
            format!("DROP TABLE {omitted}"),
        ];
        for table in marks.iter().filter_map(|mark| String::from_utf8(db::unhex(mark)?).ok()) {
            sql.push(notes.miss(&text(&table), "NULL", Miss::LookedUp));
        }
        for trigger in Objects::triggers(conn).prefixed(&notes.trigger_prefix()).all()? {
            sql.push(format!("DROP TRIGGER {}", ident(&trigger.name)));
            let table = Table::read_to_index(conn, &trigger.table)?;
            sql.extend((table.name == self.table.name).then(|| notes.add(Fact::Shared)));
            if trigger.name.ends_with("INSERT") {
                let columns: Vec<_> =
                    table.columns.iter().map(|one| one.name.to_string()).collect();
                sql.extend(notes.watch_lookup(&table, &columns).into_iter().map(|(_, sql)| sql));
            }
        }
        sql.iter().try_for_each(|sql| conn.execute_batch(sql).doing(what))
    }
}
