//! `CockroachDB` 22.1 and later, where a job of the server builds an index or validates a constraint.
//!
//! This code has never run against a real `CockroachDB`. It follows the documentation and the source of the
//! oldest and the newest version. `tests/ensure/standin.rs` lists each behaviour that it relies on, with its
//! source.
//!
//! A job belongs to the server: it continues when our connection ends, and rolls itself back when it fails.
//! So there is never anything to remove. `pg_indexes` lists an index only once its backfill has finished;
//! until then only its job shows it (`jobs`).
//!
//! Advisory locks do nothing on most versions, so a row with a heartbeat decides who builds ([`lease`]). If
//! two callers build all the same, the server refuses the name to the second, which then waits.

pub(super) mod heartbeat;
pub(super) mod jobs;
pub mod lease;

use super::table::Table;
use super::{Fault, Nature, Session};
use crate::db::quote;

/// What every session sets. Follower reads would show an old catalog, and weaker isolation allows no
/// schema change inside a transaction.
const SETTINGS: [(&str, &str); 6] = [
    ("statement_timeout", "10s"),
    ("transaction_timeout", "0"),
    ("idle_in_session_timeout", "0"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_use_follower_reads", "off"),
    ("default_transaction_isolation", "serializable"),
];

/// Turned off during a trial on the copy: the first would commit the copy (on by default from 25.1), and
/// the second would forbid changing it inside a transaction (on by default from 26.1).
const OFF_FOR_TRIALS: [&str; 2] = ["autocommit_before_ddl", "create_table_with_schema_locked"];

/// The table `$1`. `to_regclass` exists only from 23.1; the cast fails if there is no such table.
const TABLE: &str = "/* look for the table */ SELECT c.oid::text AS oid,
    current_database() AS database, n.nspname AS schema, c.relname AS name, true AS has_verdicts,
    CASE WHEN c.relkind::text NOT IN ('r', 'm') THEN c.relname || ' is not a table' END AS problem
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE c.oid = $1::regclass::oid";

/// The finished index `$2` of table `$1`. `crdb_internal` is closed from 26.1.
pub(super) const INDEX: &str = "/* read the index */ SELECT x.indexname AS name, true AS whole,
    x.indexdef AS statement
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
    JOIN pg_catalog.pg_indexes x ON x.schemaname = n.nspname AND x.tablename = c.relname
    JOIN pg_catalog.pg_index i ON i.indrelid = c.oid
    JOIN pg_catalog.pg_class r ON r.oid = i.indexrelid AND r.relname = x.indexname
  WHERE c.oid = $1::regclass::oid AND x.indexname = $2 AND i.indisvalid";

pub(super) fn configure(session: &Session) -> Result<(), Fault> {
    SETTINGS.iter().try_for_each(|(name, value)| set(session, &format!("SET {name} = '{value}'")))
}

/// Runs `SET` or `RESET` of a variable that older versions may not have.
fn set(session: &Session, sql: &str) -> Result<(), Fault> {
    match session.run(sql, &[]) {
        Err(fault) if !fault.is("42704") => Err(fault),
        _ => Ok(()),
    }
}

/// The first of these quoted names that exists.
pub(super) fn find(
    session: &Session,
    names: impl Iterator<Item = String>,
) -> Result<Option<Table>, Fault> {
    for name in names {
        match session.ask(TABLE, &[&name]) {
            // There is no such table, schema or database.
            Err(fault) if ["42P01", "3F000", "3D000"].iter().any(|code| fault.is(code)) => {}
            tables => return Ok(tables?.pop()),
        }
    }
    Ok(None)
}

/// Runs `trial`, a transaction that calls [`copy`], with the settings that let it roll back.
pub(super) fn with_trial<T>(
    session: &Session,
    table: &Table,
    trial: impl Fn() -> Result<T, Fault>,
) -> Result<T, Fault> {
    OFF_FOR_TRIALS.iter().try_for_each(|name| set(session, &format!("SET {name} = off")))?;
    let result = match trial() {
        // A client that did not turn `autocommit_before_ddl` off has left its copy behind.
        Err(fault) if fault.is("42P07") => {
            let drop = format!("DROP TABLE IF EXISTS {}", copy_name(table));
            session.run(&drop, &[]).and_then(|_| trial())
        }
        result => result,
    };
    OFF_FOR_TRIALS.iter().try_for_each(|name| set(session, &format!("RESET {name}")))?;
    result
}

/// Creates an empty copy of a table, and returns its name. Temporary tables are experimental there.
pub(super) fn copy(session: &Session, table: &Table) -> Result<String, Fault> {
    let copy = copy_name(table);
    let why = "dotfill tries the definition on an empty copy of the table, which needs CREATE on \
               the schema";
    let created = session.run(&format!("CREATE TABLE {copy} (LIKE {})", table.quoted()), &[]);
    created.map(|_| copy).map_err(|fault| if fault.is("42501") { fault.and(&why) } else { fault })
}

fn copy_name(table: &Table) -> String {
    format!("{}.\"_dotfill_copy\"", quote::ident(&table.schema))
}

/// The parts of an index that are compared, from the statement that the server prints for it.
pub(super) fn parts(statement: &str) -> Vec<String> {
    let (head, tail) = statement.split_once(" USING ").unwrap_or(("", statement));
    let unique = if head.starts_with("CREATE UNIQUE ") { "unique" } else { "not unique" };
    [unique, "", tail].map(str::to_owned).to_vec()
}

/// What the failure of a schema change means. `name_taken` is the SQLSTATE for a duplicate of its kind.
pub(super) fn judge(fault: Fault, name_taken: &str) -> Fault {
    let nature = match fault.nature {
        // A job that this role may not see is adding or dropping an object of that name.
        _ if fault.is(name_taken) || fault.is("55000") => Nature::Queued,
        // The table is `schema_locked`; the server's hint says how to unlock it.
        _ if fault.is("57000") => Nature::Refused,
        Nature::Definition => Nature::Refused,
        nature => nature,
    };
    Fault { nature, ..fault }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_compared_by_what_they_say_and_not_by_their_table() {
        let of = |table: &str, rest: &str| {
            format!("CREATE UNIQUE INDEX i ON d.public.{table} USING btree {rest}")
        };
        let wanted = of("_dotfill_copy", "(lower(email) ASC) WHERE (gone IS NULL)");
        let same = of("users", "(lower(email) ASC) WHERE (gone IS NULL)");
        assert_eq!(parts(&wanted), parts(&same));
        let other = of("users", "(email DESC)");
        assert_eq!(parts(&other), ["unique", "", "btree (email DESC)"]);
        let plain = "CREATE INDEX i ON d.public.users USING btree (email DESC)";
        assert_eq!(parts(plain), ["not unique", "", "btree (email DESC)"]);
    }
}
