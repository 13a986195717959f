//! Lists the application's triggers that a statement fires, and what each of them writes.
//!
//! The statement is only compiled. `SQLite`'s authorizer names the trigger behind each access, so
//! triggers that other triggers or foreign keys fire are included. A trigger's WHEN clause is not
//! evaluated: the list says what can happen.

mod schema_copy;

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::authorizer::{Access, Action, list_accesses};
use super::{DbError, Doing, Sql, absent, fire_triggers};
use crate::text::name::SqlName;
use crate::text::parsed::ParsedSql;
use crate::text::trigger::CreateTrigger;

pub use schema_copy::SchemaCopy;

/// What is done to one table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableWrites {
    pub inserts: bool,
    pub deletes: bool,
    /// The columns that are updated.
    pub updates: BTreeSet<String>,
}

impl TableWrites {
    pub fn add(&mut self, other: &Self) {
        self.inserts |= other.inserts;
        self.deletes |= other.deletes;
        self.updates.extend(other.updates.iter().cloned());
    }
}

/// Writes by the name of their table.
pub type Writes = BTreeMap<String, TableWrites>;

/// What a statement can write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The writes of the statement itself and of foreign key actions.
    pub direct: Writes,
    /// The application's triggers by name. dotfill's and cr-sqlite's are left out.
    pub triggers: BTreeMap<String, Writes>,
}

impl Effects {
    /// Compiles `sql` with triggers enabled, and leaves the connection's settings as they were.
    /// Fails with `SQLite`'s error if the statement or one of its triggers does not compile.
    pub fn of(conn: &mut Connection, sql: &str) -> Result<Self, DbError> {
        let what = "list the triggers that a statement fires";
        let names = "SELECT name FROM sqlite_schema WHERE type = 'trigger' \
                     UNION ALL SELECT name FROM sqlite_temp_schema WHERE type = 'trigger'";
        let mut names: Vec<String> = conn.all(what, names, [], |row| row.get(0))?;
        names.retain(|name| is_application_trigger(name));
        let were_enabled = conn.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER).doing(what)?;
        let accesses = fire_triggers(conn, true).and_then(|()| {
            absent::naming_functions(conn, || conn.prepare(sql).map(drop)).doing(what)?;
            list_accesses(conn, sql).doing(what)
        });
        fire_triggers(conn, were_enabled)?;
        let mut effects = Self::default();
        for Access { action, through } in accesses? {
            let writes = match through {
                None => &mut effects.direct,
                Some(name) if names.contains(&name) => effects.triggers.entry(name).or_default(),
                // A view, a common table expression, or a trigger that is not the application's.
                Some(_) => continue,
            };
            match action {
                Action::Insert(table) => writes.entry(table).or_default().inserts = true,
                Action::Delete(table) => writes.entry(table).or_default().deletes = true,
                Action::Update { table, column } => {
                    writes.entry(table).or_default().updates.insert(column);
                }
                _ => {}
            }
        }
        Ok(effects)
    }

    /// As [`Self::of`], for a caller that shares its connection, as inside a transaction.
    #[expect(unsafe_code, reason = "rusqlite sets an authorizer only through a unique reference")]
    pub fn of_shared(conn: &Connection, sql: &str) -> Result<Self, DbError> {
        // SAFETY: `conn` keeps the handle open and on this thread, and the second `Connection` does not close it.
        // No authorizer is running, because one gets no reference to its connection.
        let same = unsafe { Connection::from_handle(conn.handle()) };
        Self::of(&mut same.doing("list the triggers that a statement fires")?, sql)
    }
}

/// A trigger as the schema stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trigger {
    pub name: SqlName,
    pub table: SqlName,
    pub sql: String,
}

/// Lists all triggers of the application.
pub fn application_triggers(conn: &Connection) -> Result<Vec<Trigger>, DbError> {
    let sql = "SELECT name, tbl_name, sql FROM sqlite_schema WHERE type = 'trigger'";
    let mut all = conn.all("list the triggers", sql, [], |row| {
        Ok(Trigger { name: row.get(0)?, table: row.get(1)?, sql: row.get(2)? })
    })?;
    all.retain(|trigger| is_application_trigger(&trigger.name));
    Ok(all)
}

/// Whether a trigger belongs to the application, and not to dotfill or cr-sqlite.
pub fn is_application_trigger(name: &str) -> bool {
    !name.starts_with("_dotfill_") && !name.contains("__crsql_")
}

/// Whether a trigger inserts into `table`. A rollback lets that trigger make the rows again.
pub fn is_filled_by_triggers(conn: &Connection, table: &str) -> Result<bool, DbError> {
    let inserts = |trigger: CreateTrigger| trigger.writes_to(table).any(ParsedSql::is_insert);
    Ok(application_triggers(conn)?
        .iter()
        .any(|trigger| CreateTrigger::parse(&trigger.sql).is_some_and(inserts)))
}

/// Describes writes for people: `updates users.updated_at, inserts into log`.
pub fn describe_writes(writes: &Writes) -> String {
    let mut parts = Vec::new();
    for (table, TableWrites { inserts, deletes, updates }) in writes {
        parts.extend(updates.iter().map(|column| format!("updates {table}.{column}")));
        parts.extend(inserts.then(|| format!("inserts into {table}")));
        parts.extend(deletes.then(|| format!("deletes from {table}")));
    }
    if parts.is_empty() { "writes nothing".to_owned() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn triggers_are_listed_through_other_triggers_and_foreign_keys() {
        let mut conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(
            "PRAGMA foreign_keys = ON;
             CREATE TABLE t (id INTEGER PRIMARY KEY, a, at); CREATE TABLE log (what);
             CREATE TABLE child (t REFERENCES t ON DELETE CASCADE);
             CREATE VIEW v AS SELECT a FROM t;
             CREATE TRIGGER touch AFTER UPDATE OF a ON t BEGIN UPDATE t SET at = 1; END;
             CREATE TRIGGER audit AFTER UPDATE OF at ON t BEGIN INSERT INTO log SELECT a FROM v; END;
             CREATE TRIGGER guard BEFORE DELETE ON child BEGIN SELECT RAISE(ABORT, 'no'); END;
             CREATE TRIGGER _dotfill_1_x AFTER UPDATE ON t BEGIN DELETE FROM log; END",
        )
        .expect("a schema");
        fire_triggers(&conn, false).expect("triggers off");
        let mut listed = |sql| {
            let Effects { direct, triggers } = Effects::of(&mut conn, sql).expect(sql);
            let triggers =
                triggers.iter().map(|(name, w)| format!("{name} {}", describe_writes(w)));
            [describe_writes(&direct)].into_iter().chain(triggers).collect::<Vec<_>>()
        };
        assert_eq!(
            listed("UPDATE t SET a = 1"),
            ["updates t.a", "audit inserts into log", "touch updates t.at"]
        );
        assert_eq!(
            listed("DELETE FROM t"),
            ["deletes from child, deletes from t", "guard writes nothing"]
        );
        assert_eq!(conn.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER), Ok(false));
    }
}
