//! Runs the statements of a file on an empty copy of the schema: `SQLite` judges each of them before the first
//! write, with the tables as the statements before it leave them.

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::connection::{Equipment, enforce_foreign_keys};
use super::constants::with_one_instant;
use super::explain::{explained, faulty_line};
use super::{Batched, Reads, Refusal, analyse, reads};
use crate::db::application::quoted_text;
use crate::db::crdt::crsqlite;
use crate::db::effects::{Effects, is_application_trigger};
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::function::{Functions, restore_names};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::script::clauses::{Body, Clauses};
use crate::migration::script::tokens::Tokens;
use crate::migration::script::{Action, Ddl, Statement};
use crate::migration::{Migration, MigrationError};
use crate::script::ledger::Ledger;

/// One statement, as it will run.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// Its position in the file, from 0.
    pub position: usize,
    pub statement: Statement,
    /// Its text, with one instant in place of the clock.
    pub sql: String,
    pub how: How,
    /// False for a change of the schema that `IF EXISTS` or `IF NOT EXISTS` makes void.
    pub is_effective: bool,
    /// Its part in an online rebuild.
    pub rebuild: Option<crate::script::rebuild::Part>,
    /// What the user should know before it runs.
    pub warnings: Vec<String>,
}

/// How a statement runs.
#[derive(Clone, Debug)]
pub(crate) enum How {
    /// In batches, after `create` has made its table.
    Batched { batched: Box<Batched>, create: Option<String> },
    /// As written, in one transaction.
    Plain { effects: Effects, reads: Reads },
    /// `PRAGMA foreign_key_check`, without the write lock.
    CheckForeignKeys,
}

impl Step {
    pub fn batched(&self) -> Option<&Batched> {
        if let How::Batched { batched, .. } = &self.how { Some(batched) } else { None }
    }

    pub fn ddl(&self) -> Option<&Ddl> {
        if let Action::Schema(ddl) = &self.statement.action { Some(ddl) } else { None }
    }

    /// The table that it drops.
    pub fn dropped_table(&self) -> Option<&str> {
        match self.ddl()? {
            Ddl::Drop { kind, name } if kind == "table" => Some(name),
            _ => None,
        }
    }

    /// What it writes.
    pub fn effects(&self) -> Option<&Effects> {
        match &self.how {
            How::Batched { batched, .. } => Some(&batched.effects),
            How::Plain { effects, .. } => Some(effects),
            How::CheckForeignKeys => None,
        }
    }
}

/// The statements of a SQL file; none of another migration.
pub(crate) fn statements(migration: &Migration) -> &[Statement] {
    migration.script().map_or(&[], |script| &script.statements)
}

/// `FILE:LINE` of a statement.
pub(crate) fn place(migration: &Migration, statement: &Statement) -> String {
    format!("{}:{}", migration.path.display(), statement.line)
}

/// The error for a statement that cannot run.
pub(crate) fn refused(
    migration: &Migration,
    statement: &Statement,
    Refusal(problem): Refusal,
) -> RunError {
    MigrationError { at: place(migration, statement), problem }.into()
}

/// Adds to `SQLite`'s message why a foreign key matters here, although the `sqlite3` shell ignores it by default.
pub(crate) fn with_foreign_key_hint(message: &str) -> String {
    if !message.contains("FOREIGN KEY") && !message.contains("REFERENCES column") {
        return message.to_owned();
    }
    format!(
        "{message} (foreign keys must hold after each batch, unless the file begins with PRAGMA foreign_keys = OFF)"
    )
}

/// An empty database with the application's schema.
pub(crate) fn scratch(conn: &Connection, equipment: &Equipment) -> Result<Connection, DbError> {
    let what = "copy the schema";
    let scratch = Connection::open_in_memory().doing(what)?;
    crsqlite::register(&scratch)?;
    equipment.equip(&scratch)?;
    let sql = "SELECT name, sql FROM sqlite_schema WHERE sql IS NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
               ORDER BY type <> 'table', rootpage <> 0, type = 'trigger', rowid";
    for (name, sql) in conn.all(what, sql, [], |row| <(String, String)>::try_from(row))? {
        // A virtual table makes its own inner tables, or needs a module that only the application has. A statement
        // that uses what is missing here is refused.
        if is_application_trigger(&name) {
            let _ = db::absent::imitate(&scratch, &sql);
        }
    }
    if db::has_table(conn, "sqlite_sequence")? {
        let counted = "CREATE TABLE _dotfill_counted (n INTEGER PRIMARY KEY AUTOINCREMENT)";
        scratch.execute_batch(counted).doing(what)?;
    }
    // A misspelt name in double quotes must not pass for a text.
    scratch.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false).doing(what)?;
    quoted_text::accept_for_views(&scratch)?;
    Ok(scratch)
}

/// Rehearses the statements that are not done on `scratch`, which then has the schema that they leave.
pub(crate) fn rehearse(
    scratch: &mut Connection,
    migration: &Migration,
    ledger: &Ledger,
    options: &RunOptions,
) -> Result<Vec<Step>> {
    let (first, has_begun, equipment) =
        (ledger.done.len(), ledger.current.is_some(), &ledger.equipment(options));
    let mut steps = Vec::new();
    for (position, statement) in statements(migration).iter().enumerate().skip(first) {
        let step = rehearse_one(
            scratch,
            &equipment.functions,
            position,
            statement,
            has_begun && position == first,
        );
        steps.push(step.map_err(|refusal| {
            let line = faulty_line(scratch, &equipment.functions, statement, &refusal);
            let statement = Statement { line: line.unwrap_or(statement.line), ..statement.clone() };
            refused(migration, &statement, explained(scratch, &equipment.functions, refusal))
        })?);
    }
    for step in &steps {
        check_children(scratch, step)
            .map_err(|refusal| refused(migration, &step.statement, refusal))?;
    }
    crate::script::rebuild::mark(&mut steps, has_begun, options.sql.online_indexes);
    Ok(steps)
}

fn rehearse_one(
    scratch: &mut Connection,
    functions: &Functions,
    position: usize,
    statement: &Statement,
    has_begun: bool,
) -> Result<Step, Refusal> {
    enforce_foreign_keys(scratch, statement.foreign_keys)?;
    scratch.pragma_update(None, "legacy_alter_table", statement.legacy_alter_table)?;
    check_names(statement)?;
    let plain = || How::Plain { effects: Effects::default(), reads: Reads::new() };
    let mut sql = statement.text.clone();
    let version: i64 = scratch.setting("schema_version")?;
    let how = match &statement.action {
        Action::CheckForeignKeys => scratch.prepare(&sql).map(|_| How::CheckForeignKeys)?,
        Action::Other => scratch.prepare(&sql).map(|_| plain())?,
        Action::Schema(_) => {
            // A table that another refers to may be dropped here: `check_children` judges that.
            enforce_foreign_keys(scratch, false)?;
            db::fire_triggers(scratch, true)?;
            let done = run_to_end(scratch, &sql);
            db::fire_triggers(scratch, false)?;
            quoted_text::accept_for_views(scratch)?;
            done.map(|()| plain())?
        }
        Action::Rows => {
            let written = quoted_text::with_strict_names(scratch, &sql);
            sql = with_one_instant(&written);
            rehearse_rows(scratch, functions, &written, &sql, has_begun)?
        }
    };
    let is_effective = scratch.setting::<i64>("schema_version")? != version;
    Ok(Step {
        position,
        statement: statement.clone(),
        sql,
        how,
        is_effective,
        rebuild: None,
        warnings: Vec::new(),
    })
}

/// Runs a statement, whether or not it returns rows.
pub(crate) fn run_to_end(conn: &Connection, sql: &str) -> rusqlite::Result<()> {
    let mut statement = conn.prepare(sql)?;
    let mut rows = statement.raw_query();
    while rows.next()?.is_some() {}
    Ok(())
}

/// The clauses of a statement that has been read.
pub(crate) fn cut(sql: &str) -> Clauses {
    Tokens::new(sql).map(|tokens| Clauses::cut(&tokens)).unwrap_or_default()
}

fn rehearse_rows(
    scratch: &mut Connection,
    functions: &Functions,
    written: &str,
    sql: &str,
    has_begun: bool,
) -> Result<How, Refusal> {
    db::fire_triggers(scratch, false)?;
    let (written, calls) = &super::calls::find(scratch, functions, written)?;
    let is_create = written.get(..6).is_some_and(|word| word.eq_ignore_ascii_case("create"));
    if !(is_create && has_begun) {
        check_compiles(scratch, written)?;
    }
    let mut create = None;
    if is_create && !has_begun {
        let Clauses { table, body: Body::Insert { select, create: Some(head), .. }, .. } =
            cut(written)
        else {
            return Err(Refusal("syntax error; correct the statement".to_owned()));
        };
        if db::relation(scratch, &table)?.is_some() {
            return Ok(How::Plain { effects: Effects::default(), reads: Reads::new() });
        }
        let empty = format!("{head} SELECT * FROM ({select}) LIMIT 0");
        run_to_end(scratch, &empty)?;
        create = Some(if calls.is_empty() { empty } else { without_calls(scratch, &table)? });
    }
    if let Some(batched) = analyse(scratch, functions, sql)? {
        return Ok(How::Batched { batched: Box::new(batched), create });
    }
    let effects = Effects::of(scratch, sql)?;
    Ok(How::Plain { effects, reads: reads(scratch, sql).unwrap_or_default() })
}

/// Creates a table of `CREATE TABLE .. AS` again, with columns that are named after the calls as they were written.
/// Returns the statement, which calls nothing.
fn without_calls(scratch: &Connection, table: &str) -> Result<String, Refusal> {
    let sql = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ?1 COLLATE NOCASE";
    let create = restore_names(&scratch.value::<String>("read the schema", sql, [table])?);
    scratch.execute_batch(&format!("DROP TABLE {}; {create}", ident(table)))?;
    Ok(create)
}

/// Has `SQLite` judge the statement as it is written.
fn check_compiles(scratch: &mut Connection, written: &str) -> Result<(), Refusal> {
    let Err(error) = scratch.prepare(written).map(drop) else { return Ok(()) };
    let message = db::expr::plain(&error);
    // A view is writable only while its triggers are on.
    if message.ends_with("because it is a view") {
        return Ok(Effects::of(scratch, written).map(drop)?);
    }
    // This build of SQLite has no ORDER BY and LIMIT on UPDATE and DELETE; the query that stands for them has.
    let order = match cut(written).body {
        Body::Update { filter, .. } | Body::Delete(filter) => filter.order,
        Body::Insert { .. } | Body::Values => String::new(),
    };
    match written.strip_suffix(&order).filter(|_| !order.is_empty()) {
        Some(unordered) => Ok(scratch.prepare(unordered).map(drop)?),
        None => Err(error.into()),
    }
}

/// Refuses functions whose result depends on earlier statements of the connection, and dotfill's own names.
fn check_names(statement: &Statement) -> Result<(), Refusal> {
    let Ok(tokens) = Tokens::new(&statement.text) else { return Ok(()) };
    for at in tokens.all().filter(|at| !tokens.word(*at).starts_with('\'')) {
        let name = tokens.name(at).to_ascii_lowercase();
        if name.starts_with("_dotfill") {
            return Err(Refusal(format!(
                "names such as {} are dotfill's own; use another",
                ident(&name)
            )));
        }
        let counts = ["last_insert_rowid", "changes", "total_changes"].contains(&name.as_str());
        let is_call = tokens.is(at + 1, "(") && tokens.is(at + 2, ")");
        if counts && is_call && !matches!(statement.action, Action::Schema(_)) {
            return Err(Refusal(format!(
                "{name}() depends on the order of all writes on one connection, which batches and \
                 restarts change; look the value up with a subquery"
            )));
        }
    }
    Ok(())
}

/// Refuses to drop a table that others still refer to at the end of the file: `SQLite` would delete their rows.
fn check_children(scratch: &Connection, step: &Step) -> Result<(), Refusal> {
    let Some(table) = step.dropped_table().filter(|_| step.statement.foreign_keys) else {
        return Ok(());
    };
    let sql = "SELECT t.name FROM sqlite_schema AS t, pragma_foreign_key_list(t.name) AS k \
               WHERE t.type = 'table' AND k.\"table\" = ?1 COLLATE NOCASE";
    let child = scratch.first("list foreign keys", sql, [table], |row| row.get::<_, String>(0))?;
    match child {
        Some(child) if db::relation(scratch, table)?.is_none() => Err(Refusal(format!(
            "table {} refers to {}, and DROP TABLE never cascades here; drop or rebuild that table in \
             the same file, or write PRAGMA foreign_keys = OFF first to keep its rows as they are",
            ident(&child),
            ident(table)
        ))),
        _ => Ok(()),
    }
}
