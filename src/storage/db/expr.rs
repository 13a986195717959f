//! Judging an SQL expression of a migration file before anything is written.
//!
//! `SQLite` itself is the judge: the expression must be acceptable as a generated column of the
//! table, which rules out subqueries, aggregates, window functions, parameters, unknown names and
//! non-deterministic functions. The two things that `SQLite` finds out only when a row is
//! evaluated (`date('now')` and its kin, and the text of a second statement) are checked here.

use std::collections::BTreeSet;

use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::types::Value;
use rusqlite::{Connection, Error};

use super::DbError;
use super::authorizer::{Action, list_accesses};
use super::clock::CLOCKS;
use super::quote::{ident, list};
use super::{Column, Table};

/// The longest text of a migration file, in bytes, that may become part of the schema: whoever
/// opens the database reads all of that.
pub const SCHEMA_TEXT_MAX: usize = 10_000;
/// The largest value that an expression may have in every row.
const CONSTANT_BYTES_MAX: i32 = 16 << 20;

/// Why an expression is refused.
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    /// It reads this, which is none of the other columns of its row.
    #[error("it reads {0}")]
    Reads(String),
    /// Any other cause.
    #[error("{0}")]
    Invalid(String),
}

/// What is known of an accepted expression.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Judged {
    /// The columns of the row that it reads, in declared order.
    pub sources: Vec<String>,
    /// Its value, if it reads no column.
    pub constant: Option<Value>,
    /// The functions that it calls, in lower case; operators that are functions too.
    pub functions: Vec<String>,
}

/// Judges `expression` over one row of `table`, in which `target` may not be read.
pub fn judge(table: &Table, target: &str, expression: &str) -> Result<Judged, Rejection> {
    let others = table.columns.iter().filter(|c| c.name != target);
    let others: Vec<&Column> = others.collect();
    let verdict = |error: Error| explain(&plain(&error), table, target, &others);
    let mut court = court(table, &others)
        .map_err(|e| Rejection::Invalid(format!("cannot check the expression: {e}")))?;
    // Exactly three result columns: text that closes the parenthesis early is not an expression.
    let probe = format!("SELECT 7, (\n{expression}\n), 7 FROM {}", table.sql());
    if court.prepare(&probe).map_err(verdict)?.column_count() != 3 {
        let problem = "it is more than one expression; write exactly one";
        return Err(Rejection::Invalid(problem.to_owned()));
    }
    let (mut functions, mut reads) = (BTreeSet::new(), BTreeSet::new());
    for access in list_accesses(&mut court, &probe).map_err(verdict)? {
        match access.action {
            Action::Call(name) => _ = functions.insert(name.to_ascii_lowercase()),
            Action::Read { column, .. } => _ = reads.insert(column),
            _ => {}
        }
    }
    let functions: Vec<String> = functions.into_iter().collect();
    check_clock(expression, &functions).map_err(Rejection::Invalid)?;
    let generated = format!(
        "ALTER TABLE {} ADD COLUMN {} GENERATED ALWAYS AS (\n{expression}\n) VIRTUAL",
        table.sql(),
        ident(target)
    );
    court.execute_batch(&generated).map_err(verdict)?;
    evaluate_once(&court, table, target, &others).map_err(verdict)?;
    let names = table.columns.iter().map(|column| column.name.to_string());
    let sources: Vec<String> = names.filter(|name| reads.contains(name)).collect();
    let sql = format!("SELECT (\n{expression}\n)");
    let constant = || court.query_row(&sql, [], |row| row.get(0)).map_err(verdict);
    let constant = sources.is_empty().then(constant).transpose()?;
    Ok(Judged { sources, constant, functions })
}

/// An empty table in memory that has these columns of `table`.
fn court(table: &Table, columns: &[&Column]) -> rusqlite::Result<Connection> {
    let conn = crate::db::open_in_memory()?;
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DDL, false)?;
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
    conn.set_limit(Limit::SQLITE_LIMIT_LENGTH, CONSTANT_BYTES_MAX)?;
    let columns = columns.iter().map(|column| match column.type_name.as_str() {
        "" => ident(&column.name),
        words => format!("{} {}", ident(&column.name), ident(words)),
    });
    conn.execute_batch(&format!("CREATE TABLE {} ({})", table.sql(), list(columns)))?;
    Ok(conn)
}

/// `SQLite` calls `date('now')` deterministic until it meets it in a row.
fn check_clock(expression: &str, functions: &[String]) -> Result<(), String> {
    let calls = |(name, ..): &&(&str, usize, usize)| functions.iter().any(|called| called == name);
    let Some((clock, ..)) = CLOCKS.iter().find(calls) else { return Ok(()) };
    let squeezed: String =
        expression.to_ascii_lowercase().chars().filter(|c| !c.is_whitespace()).collect();
    let reads = ["'now'", "'localtime'", "'utc'", "'subsec", &format!("{clock}()")];
    if !reads.into_iter().any(|word| squeezed.contains(word)) {
        return Ok(());
    }
    Err(format!(
        "it is not deterministic: {clock}() reads the clock or the time zone, so each run or \
         replica would derive a different value; use only columns and constants"
    ))
}

fn evaluate_once(
    conn: &Connection,
    table: &Table,
    target: &str,
    others: &[&Column],
) -> rusqlite::Result<()> {
    let names = list(others.iter().map(|column| ident(&column.name)));
    let values = list(others.iter().map(|_| "'2020-01-01'".to_owned()));
    // An insert computes generated columns too.
    let insert = format!("INSERT INTO {} ({names}) VALUES ({values})", table.sql());
    let select = format!("SELECT {} FROM {}", ident(target), table.sql());
    let result = conn.execute(&insert, []);
    match result.and_then(|_| conn.query_row(&select, [], |row| row.get::<_, Value>(0))) {
        // Any other failure depends on the row's values, which are not the real ones here.
        Err(error) if plain(&error).contains("non-deterministic") => Err(error),
        _ => Ok(()),
    }
}

/// The message of `SQLite`, without the statement that it belongs to.
pub fn plain(error: &Error) -> String {
    match error {
        Error::SqliteFailure(_, Some(message)) => message.clone(),
        Error::SqlInputError { msg, .. } => msg.clone(),
        Error::MultipleStatement => "it is more than one statement".to_owned(),
        other => other.to_string(),
    }
}

fn explain(message: &str, table: &Table, target: &str, others: &[&Column]) -> Rejection {
    if let Some(name) = message.strip_prefix("no such column: ") {
        let bare = name.split(" - ").next().unwrap_or(name);
        if bare.trim_matches('"').eq_ignore_ascii_case(target) {
            return Rejection::Reads(format!("{}, the column that it fills", ident(target)));
        }
        let known = list(others.iter().map(|column| column.name.to_string()));
        let problem = format!("no such column: {bare}; table {} has {known}", table.sql());
        return Rejection::Invalid(problem);
    }
    if let Some(name) = message.strip_prefix("no such table: ") {
        return Rejection::Reads(format!("another table ({name})"));
    }
    if ["subqueries", "aggregate", "window function"].iter().any(|word| message.contains(word)) {
        return Rejection::Reads(format!("more than its own row ({message})"));
    }
    let remedies = [
        (
            "non-deterministic",
            "; each run or replica would derive a different value: use only columns and constants",
        ),
        ("no such function", "; only functions built into SQLite can be used"),
        ("too big", "; a value that is the same for every row may have 16 MiB at most"),
    ];
    let remedy = remedies.iter().find(|(says, _)| message.contains(says));
    Rejection::Invalid(format!("{message}{}", remedy.map_or("", |(_, remedy)| remedy)))
}

/// Functions that never fail, whatever they are given, in every `SQLite` of the last ten years: what an
/// index of a replicated table may call, and a generated column.
pub const NEVER_FAIL: [&str; 20] = [
    "coalesce",
    "hex",
    "ifnull",
    "instr",
    "length",
    "likelihood",
    "likely",
    "lower",
    "ltrim",
    "max",
    "min",
    "nullif",
    "round",
    "rtrim",
    "substr",
    "trim",
    "typeof",
    "unicode",
    "unlikely",
    "upper",
];

pub fn never_fails(function: &str) -> bool {
    NEVER_FAIL.contains(&function)
}

/// What `SQLite` says of a row that has failed; any other failure is returned as it is.
pub fn row_error(error: DbError) -> Result<String, DbError> {
    match &error {
        DbError::Sql { source, .. } if error.is_row_error() => Ok(plain(source)),
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_may_fail_on_a_row_that_is_not_a_real_one() {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch("CREATE TABLE t(id INTEGER PRIMARY KEY, note TEXT)").expect("table");
        let table = Table::read(&conn, "t").expect("table");
        let judged = judge(&table, "owner", "json_extract(note, '$.x')").expect("accepted");
        assert_eq!(judged.sources, ["note"]);
        let refused = judge(&table, "owner", "date('now') || note").expect_err("refused");
        assert!(refused.to_string().contains("not deterministic"), "{refused}");
    }
}
