//! The database, as signals ask it: on a connection that cannot write.

use rusqlite::Connection;

use crate::db::crdt::corrosion::Backlog;
use crate::db::{self, Datum, DbError, Sql};
use crate::job::readers::Readers;
use crate::job::throttle::{Ask, TuningError};

/// Refuses a query of `--pause-when` that could never be asked: it would pause the job for ever.
pub fn check(conn: &Connection, sql: &str) -> Result<(), TuningError> {
    let problem = match conn.prepare(sql) {
        Err(rusqlite::Error::MultipleStatement) => "is not one query".to_owned(),
        Err(error) => format!("failed: {}", db::expr::plain(&error)),
        Ok(query) if query.expanded_sql().is_none_or(|sql| sql.trim().is_empty()) => {
            "is not one query".to_owned()
        }
        Ok(query) if query.column_count() == 0 || !query.readonly() => "gives no value".to_owned(),
        Ok(query) if query.parameter_count() > 0 => {
            format!("has parameters, such as {}", query.parameter_name(1).unwrap_or("?"))
        }
        Ok(_) => return Ok(()),
    };
    let problem = format!("{problem}; give one query, such as \"SELECT count(*) > 9 FROM jobs\"");
    Err(TuningError::Flag { flag: "pause-when", problem })
}

impl Ask for &Readers {
    fn truth(&mut self, sql: &str) -> Result<Option<String>, String> {
        self.read_long(|conn| Ok(truth(conn, sql)?)).map_err(|error| error.to_string())
    }

    fn backlog(&mut self) -> Result<Backlog, String> {
        self.read_long(|conn| Ok(Backlog::read(conn)?)).map_err(|error| error.to_string())
    }
}

fn truth(conn: &Connection, sql: &str) -> Result<Option<String>, DbError> {
    let what = "ask --pause-when";
    let value: Option<Datum> = conn.first(what, sql, [], |row| row.get(0))?;
    let Some(value) = value else { return Ok(None) };
    Ok(conn.has(what, "SELECT 1 WHERE ?1", [&value])?.then(|| value.to_string()))
}
