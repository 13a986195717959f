//! Learns from the statements of a loop what it looks up and writes, and has triggers follow both.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::cursor::Cursor;
use super::notes::{Created, Fact, name_text, unless_exists};
use crate::adapter::scratch::Scratch;
use crate::db::effects::{Effects, TableWrites};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::migration::script::{Action, ParsedSql};
use crate::script::group::{ColumnName, Columns, Tables, Tracker, Usage};
use crate::text::clauses::Body;

const WHAT: &str = "follow the statements of a loop";

pub(super) struct Watcher {
    /// The application's ordinary tables, which its running version may write.
    live: Tables,
    pub is_logged: bool,
    /// The statement that creates each of the triggers.
    pub triggers: BTreeMap<String, String>,
    /// The tables that had some of them at the start of this command.
    pub earlier_tables: Tables,
    /// The columns of the loop's table that the function has written.
    pub written: BTreeSet<String>,
    /// Statements that the adapter has not got yet.
    pub due: Vec<String>,
    /// Those for the next batch, because a savepoint may have rolled back what it has got.
    pub unconfirmed: Vec<String>,
    /// Whether the running batch removes the triggers, so that it must get no new one.
    pub is_ending: bool,
}

impl Watcher {
    pub fn new(conn: &Connection, cursor: &Cursor, tables: &Tables) -> Result<Self, DbError> {
        let notes = &cursor.notes;
        let stored = Objects::triggers(conn).prefixed(&notes.trigger_prefix()).all()?;
        let creation =
            |one: &db::schema::Object| (one.name.to_string(), unless_exists(one.definition()));
        let mut watcher = Self {
            live: tables & &Tables::from_iter(Objects::tables(conn).stored().lowercase_names()?),
            is_logged: conn.has(
                WHAT,
                &format!("SELECT 1 WHERE {}", notes.has(Fact::Logged)),
                [],
            )?,
            triggers: stored.iter().map(creation).collect(),
            earlier_tables: stored.iter().map(|one| one.table.to_ascii_lowercase()).collect(),
            written: BTreeSet::new(),
            due: Vec::new(),
            unconfirmed: Vec::new(),
            is_ending: false,
        };
        watcher.create(notes.watch_deletes(&cursor.table, &cursor.is_passed("OLD")));
        if watcher.is_logged {
            watcher.create(notes.log_writes(&cursor.table, &cursor.is_in_batch("NEW")));
        }
        watcher.read_written(conn, cursor)?;
        Ok(watcher)
    }

    /// Adds the columns that the function has written in earlier commands, or on the driver's connection.
    pub fn read_written(&mut self, conn: &Connection, cursor: &Cursor) -> Result<(), DbError> {
        let (former, name) = (&cursor.notes.former, name_text(&cursor.table));
        let sql = format!(
            "SELECT DISTINCT column_name FROM {former} WHERE table_name = {name} AND event = 'update'"
        );
        self.written.extend(conn.all(WHAT, &sql, [], |row| row.get::<_, String>(0))?);
        Ok(())
    }

    /// Returns whether one of the triggers is new.
    fn create(&mut self, mut triggers: Created) -> bool {
        triggers.retain(|(name, _)| !self.triggers.contains_key(name));
        let has_new = !triggers.is_empty();
        if !self.is_ending {
            self.due.extend(triggers.iter().map(|(_, sql)| sql.clone()));
        }
        // A loop that is rewound needs them.
        self.triggers.extend(triggers);
        has_new
    }

    /// Has the application's writes to `columns` noted. `conn` has the schema.
    pub fn look_up(
        &mut self,
        conn: &Connection,
        cursor: &Cursor,
        columns: &Columns,
    ) -> Result<(), DbError> {
        let tables: Tables = columns.iter().map(|name| name.table.clone()).collect();
        for table in &tables & &self.live {
            let own = columns.iter().filter(|name| name.table == table);
            let own: Vec<_> = own.map(|name| name.column.clone()).collect();
            self.create(cursor.notes.watch_lookup(&Table::read_to_index(conn, &table)?, &own));
        }
        Ok(())
    }

    /// Notes a statement of the function, or the loop's own query, before it runs.
    pub fn learn(
        &mut self,
        (scratch, tracker): (&mut Scratch, &Tracker),
        cursor: &Cursor,
        sql: &str,
        is_own_query: bool,
    ) -> Result<(), DbError> {
        let (sql, own) = (ParsedSql::new(sql), cursor.table.name.to_ascii_lowercase());
        let conn = &mut scratch.conn;
        // The check of a foreign key computes no value from the parent that it reads.
        let mut usage = Usage::default();
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false).doing(WHAT)?;
        tracker.clone().note_query(&mut usage, conn, &sql);
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true).doing(WHAT)?;

        let mut read = usage.read;
        let mut is_shared = read.iter().any(|name| name.table == own)
            && uses_other_rows(conn, &cursor.table, &sql, is_own_query);
        read.retain(|name| name.table != own || is_shared);
        match Action::of(&sql.tokens()) {
            Some(Action::Rows) => is_shared |= self.learn_writes(conn, cursor, &sql, &mut read)?,
            Some(Action::Schema(_)) => self.due.push(cursor.notes.add(Fact::Inexact)),
            _ => {}
        }

        if is_shared {
            self.due.push(cursor.notes.add(Fact::Shared));
        }
        if is_shared && self.is_logged {
            // `REPLACE` removes the rows that have such a value, and fires no trigger for them.
            let sql = "SELECT coalesce(c.name, '') FROM pragma_index_list(?1) AS i, \
                       pragma_index_info(i.name) AS c WHERE i.\"unique\" AND i.origin <> 'pk'";
            let unique = conn.all(WHAT, sql, [&own], |row| row.get::<_, String>(0))?;
            read.extend(unique.iter().map(|column| ColumnName::new(&own, column)));
        }
        self.look_up(conn, cursor, &read)
    }

    /// Has the writes of `sql` logged, and adds to `watched` the cells that it sets in other tables, and the
    /// rows with which it may collide there.
    /// Returns whether it writes more than cells of the loop's table.
    fn learn_writes(
        &mut self,
        conn: &mut Connection,
        cursor: &Cursor,
        sql: &ParsedSql,
        watched: &mut Columns,
    ) -> Result<bool, DbError> {
        let notes = &cursor.notes;
        let Ok(Effects { direct, triggers }) = Effects::of(conn, sql) else {
            self.due.push(notes.add(Fact::Inexact));
            return Ok(true);
        };
        let by_triggers = triggers.values().flatten().map(|write| (write, true));
        let mut is_shared = false;
        for ((name, writes), is_fired) in
            direct.iter().map(|write| (write, false)).chain(by_triggers)
        {
            let objects = || Objects::of(conn).named(name);
            if name.starts_with("sqlite_") || objects().kinds(&["view"]).exists()? {
                continue;
            }
            if !objects().kinds(&["table"]).stored().exists()? {
                self.due.push(notes.add(if is_fired { Fact::Indexes } else { Fact::Inexact }));
                is_shared |= !is_fired;
                continue;
            }

            self.due.extend(is_fired.then(|| notes.add(Fact::Fires)));
            let table = Table::read_to_index(conn, name)?;
            if table.name == cursor.table.name {
                let is_key = |name: &str| table.key.iter().any(|key| key.name.as_str() == name);
                let cells = writes.updates.iter().filter(|name| table.column(name).is_some());
                self.written.extend(cells.filter(|name| !is_key(name)).cloned());
                is_shared |= writes.inserts || writes.deletes;
            } else {
                watched.extend(writes.updates.iter().map(|column| ColumnName::new(name, column)));
                if writes.inserts && (table.resolves_conflicts || resolves_conflicts(sql)) {
                    let columns = table.stored_columns();
                    watched.extend(columns.map(|column| ColumnName::new(name, &column.name)));
                }
                is_shared = true;
            }
            if self.is_logged {
                let replaces = may_replace(conn, &table, writes, sql)?;
                self.log(cursor, &table, replaces || Table::read(conn, name).is_err());
            }
        }
        Ok(is_shared)
    }

    /// With `is_lossy`, the undo is only exact if the function has inserted all rows of `table`.
    fn log(&mut self, cursor: &Cursor, table: &Table, is_lossy: bool) {
        let notes = &cursor.notes;
        let (inexact, name) = (Fact::Inexact.as_str(), name_text(table));
        if self.create(notes.log_writes(table, "0")) {
            let is_followed = format!("logs {}", db::hex(name.as_bytes()));
            let check = notes.add_named(inexact, &format!("NOT {}", notes.has_named(&is_followed)));
            self.due.push(if self.is_ending {
                check.clone()
            } else {
                notes.add_named(&is_followed, "1")
            });
            self.unconfirmed.insert(0, check);
        }
        if is_lossy {
            let has_others = format!(
                "EXISTS (SELECT 1 FROM {} LIMIT 1 OFFSET (SELECT count(DISTINCT row_key) FROM {} \
                 WHERE table_name = {name} AND event = 'insert'))",
                table.sql(),
                notes.former
            );
            self.due.push(notes.add_named(inexact, &has_others));
        }
    }
}

/// Whether the rows that an `INSERT` stores depend on those that its table has.
fn resolves_conflicts(sql: &ParsedSql) -> bool {
    ["or ignore", "or replace", "replace into", "on conflict"].iter().any(|it| sql.has_phrase(it))
}

/// Whether a write may remove rows of `table` without firing its triggers.
fn may_replace(
    conn: &Connection,
    table: &Table,
    writes: &TableWrites,
    sql: &ParsedSql,
) -> Result<bool, DbError> {
    let definitions = Objects::triggers(conn).mentioning(&table.name).definitions()?;
    let replaces = |sql: &ParsedSql| sql.has_phrase("or replace") || sql.has_phrase("replace into");
    let definition = Objects::tables(conn).named(&table.name).one()?;
    Ok((writes.inserts || !writes.updates.is_empty())
        && (replaces(sql)
            || ParsedSql::new(definition.definition()).has_phrase("conflict replace")
            || definitions.into_iter().any(|text| replaces(&ParsedSql::new(text)))))
}

/// Whether a statement that reads the loop's `table` may read other rows than the visited one. It does
/// not if it is the loop's query or a write by the key, and selects from the table nowhere else.
fn uses_other_rows(conn: &Connection, table: &Table, sql: &ParsedSql, is_own_query: bool) -> bool {
    let tokens = sql.tokens();
    let is_source = |at: &usize| {
        let start = (at + 1..tokens.all().end).find(|at| !tokens.is(*at, "("));
        let name = start.map_or_default(|start| tokens.qualified_name(start).0);
        let views = || Objects::of(conn).kinds(&["view"]).named(&name);
        name == table.name || views().exists().unwrap_or(true)
    };
    let clauses = tokens.all().skip_while(|at| !tokens.is(*at, "from"));
    let sources = clauses.filter(|at| tokens.is_any(*at, "from join ,")).filter(is_source).count();
    if is_own_query || Action::of(&tokens) != Some(Action::Rows) {
        return sources > usize::from(is_own_query);
    }

    let clauses = sql.clauses();
    match &clauses.body {
        Body::Update { filter, .. } | Body::Delete(filter) if clauses.table == table.name => {
            let condition = ParsedSql::new(filter.condition.as_deref().unwrap_or_default());
            let is_by_key = table.key.iter().all(|key| condition.mentions(&[&key.name]))
                && !condition.has_any("or < > <= >= <> != between like not");
            !is_by_key || sources > usize::from(matches!(clauses.body, Body::Delete(_)))
        }
        _ => sources > 0,
    }
}
