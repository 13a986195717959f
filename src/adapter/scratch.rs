//! An empty copy of the schema, on which `SQLite` tells what a statement does.

use std::collections::BTreeSet;

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::Null;

use super::connection::Needs;
use super::parameters::literal;
use super::protocol::Answer;
use crate::db::authorizer::{Access, Action, list_accesses};
use crate::db::quote::{ident, list};
use crate::db::schema::{DEFINITIONS, Objects};
use crate::db::{self, DbError, Doing, Sql};
use crate::function::Functions;
use crate::script::group::ColumnName;
use crate::text::tokens::Tokens;

const WHAT: &str = "rehearse the migration";

/// Keywords that call a function of the same name.
const CALLING_KEYWORDS: &str = "like glob regexp match current_timestamp current_date current_time";

/// What `SQLite` reports while it compiles a statement, with its triggers and foreign key actions. Names are in lower case.
#[derive(Default)]
pub(super) struct Compiled {
    pub is_query: bool,
    pub returns_rows: bool,
    /// Tables, and the views and triggers through which they are reached.
    pub read: BTreeSet<String>,
    /// A table once for each write.
    pub written: Vec<String>,
    pub deleted: BTreeSet<String>,
    /// The columns that are read.
    pub columns: BTreeSet<ColumnName>,
    pub functions: BTreeSet<String>,
}

pub(super) struct Scratch {
    pub conn: Connection,
    /// Whether it has every object of the schema.
    pub is_complete: bool,
}

pub(super) fn definitions(conn: &Connection) -> Result<Vec<String>, DbError> {
    conn.all("read the schema", DEFINITIONS, [], |row| row.get(0))
}

impl Scratch {
    pub fn new(definitions: &[String], functions: &Functions) -> Result<Self, DbError> {
        let conn = crate::db::open_in_memory().doing(WHAT)?;
        db::math::register(&conn)?;
        functions.load_extensions(&conn)?;
        for name in functions.names() {
            conn.create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, |_| Ok(Null))
                .doing(WHAT)?;
        }
        let mut is_complete = true;
        for sql in definitions {
            // A virtual table creates its own inner tables.
            let copied = db::absent::imitate(&conn, sql);
            is_complete &=
                !copied.is_err_and(|error| !error.to_string().contains("already exists"));
        }
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false).doing(WHAT)?;
        db::application::quoted_text::accept_for_views(&conn)?;
        Ok(Self { conn, is_complete })
    }

    pub fn compile(&mut self, sql: &str) -> rusqlite::Result<Compiled> {
        // The first pass connects virtual tables, which compile statements of their own.
        let mut compiled = self.conn.prepare(sql).map(|statement| Compiled {
            is_query: statement.readonly(),
            returns_rows: statement.column_count() > 0,
            ..Compiled::default()
        })?;
        for Access { action, through } in list_accesses(&mut self.conn, sql)? {
            match action {
                Action::Read { table, column } => {
                    let (table, column) = (table.to_ascii_lowercase(), column.to_ascii_lowercase());
                    compiled.read.insert(table.clone());
                    compiled.columns.insert(ColumnName { table, column });
                }
                Action::Insert(table) | Action::Update { table, .. } => {
                    compiled.written.push(table.to_ascii_lowercase());
                }
                Action::Delete(table) => {
                    compiled.written.push(table.to_ascii_lowercase());
                    compiled.deleted.insert(table.to_ascii_lowercase());
                }
                Action::Call(name) => _ = compiled.functions.insert(name.to_ascii_lowercase()),
                Action::Other => continue,
            }
            compiled.read.extend(through.map(|name| name.to_ascii_lowercase()));
        }
        Ok(compiled)
    }

    /// Whether foreign keys, if they are on, make a write delete or change further rows.
    pub fn has_key_actions(&mut self, sql: &str) -> rusqlite::Result<bool> {
        let switch = DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
        let was_on = self.conn.db_config(switch)?;
        let mut writes = |is_on| {
            self.conn.set_db_config(switch, is_on)?;
            self.compile(sql).map(|compiled| compiled.written.len())
        };
        let (without, with) = (writes(false), writes(true));
        self.conn.set_db_config(switch, was_on)?;
        Ok(without? != with?)
    }

    /// Adds what the definitions of `tables` need, with their indexes and triggers. `SQLite` does not report calls in
    /// constraints, defaults, generated columns and indexes.
    pub fn add_needs_of(
        &self,
        tables: &BTreeSet<String>,
        needs: &mut Needs,
    ) -> Result<(), DbError> {
        let main = Objects::of(&self.conn).defined().all()?;
        for object in main.into_iter().chain(Objects::temporary(&self.conn).defined().all()?) {
            if tables.contains(&object.table.to_ascii_lowercase())
                && let Ok(tokens) = Tokens::new(object.definition())
            {
                add_needs(&tokens, needs);
            }
        }
        Ok(())
    }

    /// The names of the tables and views, in lower case.
    pub fn relations(&self) -> Result<BTreeSet<String>, DbError> {
        Ok(Objects::of(&self.conn)
            .kinds(&["table", "view"])
            .lowercase_names()?
            .into_iter()
            .collect())
    }

    /// As [`Self::relations`], without virtual tables.
    pub fn ordinary_relations(&self) -> Result<BTreeSet<String>, DbError> {
        let left_out = Objects::virtual_tables(&self.conn).lowercase_names()?;
        Ok(&self.relations()? - &BTreeSet::from_iter(left_out))
    }

    /// The columns of all stored tables.
    pub fn columns(&self) -> Result<BTreeSet<ColumnName>, DbError> {
        let tables = Objects::tables(&self.conn).stored();
        let whole = tables.names()?.into_iter().map(|table| (table, String::new()));
        let all = whole.chain(tables.columns()?).map(|(table, column)| ColumnName {
            table: table.to_ascii_lowercase(),
            column: column.to_ascii_lowercase(),
        });
        Ok(all.collect())
    }

    /// The tables whose rows `SQLite` would delete or change if `table` were dropped now.
    pub fn cascading_children(&self, table: &str) -> Vec<String> {
        if self.conn.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY) == Ok(false) {
            return Vec::new();
        }
        let children = crate::script::children_with_actions(&self.conn, table).unwrap_or_default();
        children.iter().map(|name| name.to_ascii_lowercase()).collect()
    }

    pub fn has_temporary_objects(&self) -> Result<bool, DbError> {
        Objects::temporary(&self.conn).not_prefixed("sqlite_").exists()
    }

    /// Answers a query.
    pub fn rows(&self, sql: &str) -> rusqlite::Result<Answer> {
        let mut statement = self.conn.prepare(sql)?;
        let columns: Vec<String> = statement.column_names().map(str::to_owned).collect();
        let rows: Vec<_> = statement.query_map([], db::cells)?.collect::<Result<_, _>>()?;
        let named = |(at, name): (usize, &String)| format!("column{} AS {}", at + 1, ident(name));
        let row = |cells: &Vec<db::Datum>| {
            format!(
                "({})",
                list(cells.iter().map(|cell| literal(cell).unwrap_or("NULL".to_owned())))
            )
        };
        let names = list(columns.iter().enumerate().map(named));
        let sql = match (&rows[..], columns.len()) {
            (_, 0) => "SELECT 1 WHERE 0".to_owned(),
            ([], count) => {
                format!(
                    "SELECT {names} FROM (VALUES {}) WHERE 0",
                    row(&vec![db::Datum::Null; count])
                )
            }
            _ => format!("SELECT {names} FROM (VALUES {})", list(rows.iter().map(row))),
        };
        Ok(Answer::Rows { columns, rows, sql })
    }
}

/// Adds the functions and collations that a text names.
pub(super) fn add_needs(tokens: &Tokens<'_>, needs: &mut Needs) {
    for at in tokens.all() {
        let before = at.wrapping_sub(1);
        // The name of a table or a module may be that of a function, as `fts5` is, and precede the columns.
        let is_table = tokens.is_any(before, "table into references exists using")
            || tokens.is(before, "on")
                && tokens.is(0, "create")
                && tokens.is_any(1, "index unique");
        let name = || tokens.name(at).to_ascii_lowercase();
        if tokens.is(before, "collate") {
            needs.collations.insert(name());
        } else if tokens.is_any(at, CALLING_KEYWORDS) || tokens.is(at + 1, "(") && !is_table {
            needs.functions.insert(name());
        } else if tokens.is_any(at, "-> ->>") {
            needs.functions.extend(["->", "->>"].map(str::to_owned));
        }
    }
}
