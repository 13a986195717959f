//! The clock rows that a connection writes under the former name of a column.
//!
//! The extension reads a table's columns once, and again only after that connection's next commit
//! or rollback. One that has read `crsql_changes` since therefore records its next write under the
//! names from before an alter. `crsql_changes` then fails at that clock row, on every connection.

use rusqlite::Connection;

use super::column::trigger_name;
use super::{CrTable, follow, stamp};
use crate::db::crdt::environment;
use crate::db::marker::COMMENT;
use crate::db::quote::{ident, list, text};
use crate::db::{DbError, Doing, Sql, Table, spelled_column};

const WHAT: &str = "handle the former name of a column";

/// The name under which cr-sqlite records that a row exists.
const EXISTENCE: &str = "-1";

/// What the operator must know after `table` has got other columns beside an application.
pub fn describe_stale_connections(table: &str) -> String {
    format!(
        "table {} has other columns now, but a connection that has read crsql_changes since its last \
         commit keeps the former ones; commit once on each such connection, or restart the \
         application. Until then its reads and writes may fail, or go unrecorded; `dotfill doctor` \
         checks the clock rows",
        ident(table)
    )
}

/// Creates the trigger `name`, which gives each new clock row of the column `former` the name
/// `now`, or deletes it if the column was dropped. It does nothing while a column has the former
/// name again.
pub fn create_redirect(
    conn: &Connection,
    name: &str,
    table: &str,
    (former, now): (&str, Option<&str>),
) -> Result<(), DbError> {
    let (table, clock) = (Table::read(conn, table)?, CrTable::named(table).clock);
    let own = "key = NEW.key AND col_name = NEW.col_name";
    let record = match now {
        Some(now) => {
            let now = spelled_column(conn, &table.name, now)?.unwrap_or_else(|| now.to_owned());
            rewrite_sql(conn, &clock, (own, &now), ["db_version", "seq"])? + ";\n"
        }
        None if stamp::column_names(&table) == [EXISTENCE] => format!(
            "UPDATE {clock} SET col_name = '{EXISTENCE}', col_version = 1 WHERE {own} AND NOT EXISTS \
             (SELECT 1 FROM {clock} WHERE key = NEW.key AND col_name = '{EXISTENCE}');\n"
        ),
        None => String::new(),
    };
    let is_gone = format!(
        "EXISTS (SELECT 1 FROM sqlite_master WHERE name = {} COLLATE NOCASE \
         AND NOT instr(sql, 'NEW.\"' || replace(NEW.col_name, '\"', '\"\"') || '\"'))",
        text(&trigger_name(&table.name, "utrig"))
    );
    let sql = format!(
        "CREATE TRIGGER {} {COMMENT} AFTER INSERT ON {clock} WHEN NEW.col_name = {} COLLATE NOCASE \
         AND {is_gone} BEGIN\n{record}DELETE FROM {clock} WHERE {own};\nEND",
        ident(name),
        text(former)
    );
    conn.execute_batch(&sql).doing(WHAT)
}

/// The statement that records a local write of `column` for each clock row that meets `condition`.
fn rewrite_sql(
    conn: &Connection,
    clock: &str,
    (condition, column): (&str, &str),
    [db_version, seq]: [&str; 2],
) -> Result<String, DbError> {
    let has_time = environment(conn)?.site_versions;
    let (time, set_time) = if has_time { (", ts", ", ts = excluded.ts") } else { ("", "") };
    Ok(format!(
        "INSERT INTO {clock} (key, col_name, col_version, db_version, site_id, seq{time}) \
         SELECT key, {}, 1, {db_version}, 0, {seq}{time} FROM {clock} WHERE {condition} \
         ON CONFLICT (key, col_name) DO UPDATE SET col_version = col_version + 1, \
         db_version = excluded.db_version, site_id = 0, seq = excluded.seq{set_time}",
        text(column)
    ))
}

/// What became of a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    Renamed(String),
    Dropped,
    Unknown,
}

/// The statements that replace the clock rows of `former`, on a connection with the extension. If
/// its fate is unknown, they record every column of those rows again, except derived values.
pub(super) fn repair_sql(
    conn: &Connection,
    table: &Table,
    former: &str,
    fate: &Fate,
) -> Result<String, DbError> {
    let clock = CrTable::named(&table.name).clock;
    let own = format!("col_name = {}", text(former));
    let numbers = ["crsql_next_db_version()", "crsql_increment_and_get_seq()"];
    let mut statements = vec!["BEGIN".to_owned()];
    match fate {
        Fate::Renamed(now) => statements.push(rewrite_sql(conn, &clock, (&own, now), numbers)?),
        Fate::Dropped => {}
        Fate::Unknown => {
            for column in stamp::column_names(table).into_iter().filter(|it| *it != EXISTENCE) {
                let rewrite = rewrite_sql(conn, &clock, (&own, column), numbers)?;
                statements.push(rewrite + " WHERE db_version > 0");
            }
        }
    }
    // After a change of case alone, the former name must not match the present one.
    if !matches!(fate, Fate::Renamed(_)) && table.column(former).is_none() {
        statements.push(follow::keep_last_records_sql(&table.name, former));
    }
    statements.push(format!("DELETE FROM {clock} WHERE {own}; COMMIT"));
    Ok(statements.join("; "))
}

/// Whether the clock rows of `former` are those of a whole column that was renamed without an
/// alter: most rows have one, and some present column has none.
pub(super) fn is_whole_column(
    conn: &Connection,
    table: &Table,
    former: &str,
) -> Result<bool, DbError> {
    let CrTable { clock, pks, .. } = CrTable::named(&table.name);
    let names = stamp::column_names(table);
    let sql = format!(
        "SELECT count(DISTINCT col_name) FILTER (WHERE col_name IN ({})) < ?2 \
         AND 2 * total(col_name = ?1) > (SELECT count(*) FROM {pks}) FROM {clock}",
        list(names.iter().map(|name| text(name)))
    );
    conn.value(WHAT, &sql, (former, names.len()))
}
