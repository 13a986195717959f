//! Running a whole statement that calls the user's functions, in a database that nobody else uses.
//!
//! The passes of `evaluate.rs` run in a savepoint, which is rolled back after each pass that has used a placeholder.
//! Answers are kept by function, arguments and row, so a statement that runs again, on the same rows or on other ones, pays
//! only for new calls and stores the same values. The caller names the row in a last argument: see [`super::ROW_FUNCTION`].
//! A deterministic function needs none. Any other call, such as `new_id()`, is not kept: like `random()`, it has a new
//! value for each row each time.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::answers::Answers;
use super::evaluate::{Calls, Resolver, begin_query};
use super::protocol::Answer;
use super::sites::{PREFIX, restore_names};
use super::{AskOptions, FunctionError, Functions};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::sql_tokens::tokens;
use crate::db::{self, DbError, Doing, Sql};
use crate::text::name::SqlName;

/// The size at which a block of answers ends: one is stored in a short transaction.
const BLOCK_BYTES: usize = 64 << 10;
const SAVING: &str = "keep the answers of functions in a temporary file";

/// Answers by function and arguments, which may end with their row. The first answer to a call is final, also if it is a failure.
pub(super) struct Memory {
    functions: Functions,
    answers: Mutex<Answers>,
    /// The values that the caller has yet to take, if it saves them.
    unsaved: Option<Mutex<Unsaved>>,
}

/// Pairs of a key and a value in the encoding of [`db::encode`]: the last block, and the full ones in a private database.
#[derive(Default)]
struct Unsaved {
    block: Vec<u8>,
    full: Option<Connection>,
}

impl Memory {
    pub fn get(&self, function: usize, arguments: &[u8]) -> Result<Option<Answer>, DbError> {
        let key = self.key(function, arguments);
        self.answers.lock().get(&key)
    }

    pub fn keep(&self, function: usize, arguments: &[u8], answer: Answer) -> Result<(), DbError> {
        let key = self.key(function, arguments);
        if let (Some(unsaved), Ok(value)) = (&self.unsaved, &answer.0) {
            unsaved.lock().push(&key, value.as_ref()).doing(SAVING)?;
        }
        self.keep_first(&key, answer)
    }

    fn keep_first(&self, key: &[u8], answer: Answer) -> Result<(), DbError> {
        let mut answers = self.answers.lock();
        if answers.get(key)?.is_some() { Ok(()) } else { answers.store(key, answer) }
    }

    /// The same in every run.
    fn key(&self, function: usize, arguments: &[u8]) -> [u8; 32] {
        let name = &self.functions.get(function).signature.name;
        blake3::Hasher::new()
            .update(name.as_bytes())
            .update(&[0])
            .update(arguments)
            .finalize()
            .into()
    }
}

impl Unsaved {
    fn push(&mut self, key: &[u8], value: ValueRef<'_>) -> rusqlite::Result<()> {
        db::encode(ValueRef::Blob(key), &mut self.block);
        db::encode(value, &mut self.block);
        if self.block.len() < BLOCK_BYTES {
            return Ok(());
        }
        let full = match &mut self.full {
            Some(full) => full,
            none => {
                let full = none.insert(db::open_private("")?);
                full.execute_batch("PRAGMA journal_mode = OFF; CREATE TABLE blocks (data)")?;
                full
            }
        };
        full.execute("INSERT INTO blocks VALUES (?1)", [std::mem::take(&mut self.block)]).map(drop)
    }

    fn take(&mut self) -> Result<Option<Vec<u8>>, DbError> {
        let first =
            "DELETE FROM blocks WHERE rowid = (SELECT min(rowid) FROM blocks) RETURNING data";
        let full = self.full.as_ref().map(|full| full.all(SAVING, first, [], |row| row.get(0)));
        let full = full.transpose()?.and_then(|mut blocks| blocks.pop());
        Ok(full.or_else(|| Some(std::mem::take(&mut self.block)).filter(|block| !block.is_empty())))
    }
}

/// Functions with the answers that they have given, for any number of threads and connections.
pub struct Remembered {
    functions: Functions,
    options: AskOptions,
    memory: Arc<Memory>,
    /// Statements with their calls renamed, by their original text.
    statements: Mutex<HashMap<String, (Arc<str>, Calls)>>,
}

impl Remembered {
    pub(super) fn new(functions: Functions, options: AskOptions) -> Self {
        let answers = Mutex::new(Answers::lasting());
        let memory = Arc::new(Memory { functions: functions.clone(), answers, unsaved: None });
        Self { functions, options, memory, statements: Mutex::default() }
    }

    /// Has it keep each new value for [`Self::take_unsaved`]. Call it before the first statement.
    pub fn start_saving(&mut self) {
        if let Some(memory) = Arc::get_mut(&mut self.memory) {
            memory.unsaved = Some(Mutex::default());
        }
    }

    /// The oldest block of values that it has not returned yet.
    pub fn take_unsaved(&self) -> Result<Option<Vec<u8>>, DbError> {
        self.memory.unsaved.as_ref().map_or(Ok(None), |unsaved| unsaved.lock().take())
    }

    /// Learns the values in a block of an earlier run, up to the first that is damaged.
    pub fn restore(&self, mut block: &[u8]) -> Result<(), DbError> {
        while let Some((ValueRef::Blob(key), rest)) = db::decode(block)
            && let Some((value, rest)) = db::decode(rest)
        {
            self.memory.keep_first(key, Answer(Ok(value.into())))?;
            block = rest;
        }
        Ok(())
    }

    /// Begins an evaluation that shares these answers, also among rows with equal arguments.
    pub fn resolver(&self, calls: &Calls) -> Resolver {
        let mut resolver = self.resolver_by_rows(calls);
        resolver.0.iter_mut().for_each(|state| state.is_remembered = |site| !site.is_constant);
        resolver
    }

    fn resolver_by_rows(&self, calls: &Calls) -> Resolver {
        let mut resolver = calls.resolver(self.options.clone());
        resolver.0.iter_mut().for_each(|state| state.memory = Some(Arc::clone(&self.memory)));
        resolver
    }

    /// Has `work` run one statement, `sql`, on `conn`. `work` gets the text to run, and is repeated until every call
    /// has had its answer; only its last changes stay. Without calls it runs once, with `sql` itself.
    ///
    /// A function's failure is an error of the statement. `conn` must have a journal, so that it can roll back.
    pub fn run<T, E: From<FunctionError>>(
        &self,
        conn: &Connection,
        sql: &str,
        mut work: impl FnMut(&str) -> Result<T, E>,
    ) -> Result<T, E> {
        let Some((sql, calls)) = self.find_calls(sql)? else { return work(sql) };
        let execute = |sql| conn.execute_batch(sql).doing("repeat a statement with functions");
        let mut resolver = self.resolver_by_rows(&calls);
        if let Some(state) = &mut resolver.0 {
            state.calls_directly = may_end_transaction(conn, &sql).map_err(FunctionError::Db)?;
        }
        let mut has_savepoint = false;
        let result = resolver.resolve(|| {
            let begin = if has_savepoint { "ROLLBACK TO calls" } else { "SAVEPOINT calls" };
            execute(begin).map_err(FunctionError::Db)?;
            // A statement that does not compile fails again in `work`, with the caller's own error.
            let _ = begin_query(conn, &sql);
            let result = work(&sql);
            has_savepoint = !conn.is_autocommit();
            result
        });
        let result = result.and_then(|value| {
            restore_column_names(conn, &sql).map_err(FunctionError::Db)?;
            execute("RELEASE calls").map_err(FunctionError::Db)?;
            Ok(value)
        });
        if result.is_err() && has_savepoint && !conn.is_autocommit() {
            execute("ROLLBACK TO calls; RELEASE calls").map_err(FunctionError::Db)?;
        }
        result
    }

    /// The functions of the calls in `sql` that are not remembered, and so may store other values each time.
    pub fn volatile_calls(&self, sql: &str) -> Result<Vec<SqlName>, FunctionError> {
        let Some((_, calls)) = self.find_calls(sql)? else { return Ok(Vec::new()) };
        let all = &calls.0.sites;
        let sites = all.iter().filter(|site| !all[site.twin_of].is_recognisable());
        Ok(sites
            .map(|site| self.functions.get(site.function).signature.name.as_str().into())
            .collect())
    }

    /// The offsets in `sql` of the calls that are remembered only if they name their row.
    pub fn calls_without_row(&self, sql: &str) -> Result<Vec<usize>, FunctionError> {
        let Some((_, calls)) = self.find_calls(sql)? else { return Ok(Vec::new()) };
        let sites =
            calls.0.sites.iter().filter(|site| !site.is_constant && !site.is_recognisable());
        Ok(sites.map(|site| site.offset).collect())
    }

    fn find_calls(&self, sql: &str) -> Result<Option<(Arc<str>, Calls)>, FunctionError> {
        if self.functions.names().next().is_none() {
            return Ok(None);
        }
        let mut statements = self.statements.lock();
        if !statements.contains_key(sql) {
            let (renamed, calls) = if reads_rows(sql) {
                Calls::find(&self.functions, sql)?
            } else {
                Default::default()
            };
            statements.insert(sql.to_owned(), (renamed.into(), calls));
        }
        Ok(statements.get(sql).filter(|(_, calls)| !calls.is_empty()).cloned())
    }
}

/// Whether a statement evaluates its expressions now. Others store them in the schema, where no function is called.
fn reads_rows(sql: &str) -> bool {
    let tokens = tokens(sql);
    let head: Vec<&str> =
        tokens.iter().map(|(t, _)| t.as_str()).take_while(|t| *t != "(").collect();
    match head[..] {
        ["with" | "select" | "values" | "insert" | "replace" | "update" | "delete", ..] => true,
        ["create", "table", ..] | ["create", "temp" | "temporary", "table", ..] => {
            head.contains(&"as")
        }
        _ => false,
    }
}

/// Whether a placeholder could roll back the caller's transaction, by `OR ROLLBACK` or `RAISE(ROLLBACK)`.
fn may_end_transaction(conn: &Connection, sql: &str) -> Result<bool, DbError> {
    Ok(!conn.is_autocommit()
        && (sql.to_ascii_lowercase().contains("rollback")
            || Objects::of(conn).mentioning("rollback").exists()?
            || Objects::temporary(conn).mentioning("rollback").exists()?))
}

/// `CREATE TABLE .. AS` names a column without an alias after the text of its expression.
fn restore_column_names(conn: &Connection, sql: &str) -> Result<(), DbError> {
    if tokens(sql).first().is_none_or(|(token, _)| token != "create") {
        return Ok(());
    }
    let select = "SELECT t.schema, t.name, c.name FROM pragma_table_list AS t, pragma_table_info(t.name, t.schema) AS c \
                  WHERE t.type IN ('table', 'shadow') AND instr(c.name, ?)";
    let rename = || {
        let columns: Vec<(String, String, String)> = conn
            .prepare(select)?
            .query_map([PREFIX], |row| row.try_into())?
            .collect::<Result<_, _>>()?;
        columns.iter().try_for_each(|(schema, table, old)| {
            let (table, new) = (format!("{}.{}", ident(schema), ident(table)), restore_names(old));
            conn.execute_batch(&format!(
                "ALTER TABLE {table} RENAME {} TO {}",
                ident(old),
                ident(&new)
            ))
        })
    };
    rename().doing("name the columns of a new table")
}
