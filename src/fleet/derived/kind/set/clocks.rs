//! The local copy of what a set needs from cr-sqlite's clock tables.
//!
//! `crsql_as_table` drops those tables, and `SQLite` then fails every statement that reaches a view or a trigger which
//! names them. So only triggers *on* them name them, and go with them. Everything else reads three ordinary tables,
//! `crsql_set_ID_*`, which are not replicated. With that prefix, whatever tolerates cr-sqlite's tables tolerates them.
//!
//! # Definitions
//! - `lives(key columns, __crsql_life, __crsql_restored)` has the life of each object that was ever deleted.
//! - `contested(dot)` has the derived adds whose element has, or had, another add. Only these can be superseded.
//! - `state(name, value)` has what one trigger tells another, and the row `complete`.
//!
//! # Operations
//! The triggers are created first. A job then copies the existing rows in batches, and stores `complete`. Until then the
//! view reads the clock tables. dotfill's own writes fire no triggers, so they run the same statements themselves.

use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::lives::Lives;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing, Pick, Sql, has_table};
use crate::derived::kind::Kind;
use crate::job::lasting::{LIFE, RESTORED, SetNames};
use crate::job::track::{self, Triggers};

const WHAT: &str = "copy the lives of a set's objects";

/// How the names of the triggers that keep the copy continue after their prefix.
const COPY: &str = "copy_";

/// The names of those triggers that run when a row is inserted into a clock table.
pub(super) const COPIES_LIVES: &str = "copy_life_insert";
pub(super) const COPIES_RECORDS: &str = "copy_record";

/// Whether the copy of the set with this view has every row, and still follows the clock tables if there are any.
pub(crate) fn is_copy_complete(
    conn: &Connection,
    view: &str,
    is_replicated: bool,
) -> Result<bool, DbError> {
    let names = SetNames::of(view);
    for table in names.tables() {
        if !has_table(conn, &table)? {
            return Ok(false);
        }
    }
    let triggers = track::names(conn, &names.trigger(COPY))?;
    let follows =
        [COPIES_LIVES, COPIES_RECORDS].iter().all(|name| triggers.contains(&names.trigger(name)));
    let is_complete = format!("SELECT 1 FROM {} WHERE name = 'complete'", names.state());
    Ok((follows || !is_replicated) && conn.has(WHAT, &is_complete, [])?)
}

/// Drops the tables of the copy. The triggers that name them must be gone.
pub(super) fn drop_copy(conn: &Connection, view: &str) -> Result<(), DbError> {
    let drops = SetNames::of(view).tables().map(|table| format!("DROP TABLE IF EXISTS {table};"));
    conn.execute_batch(&drops.concat()).doing("drop the lives of a set's objects")
}

/// One of the two things that are copied. The rows of its source are numbered by cr-sqlite's key numbers.
pub(crate) struct Part {
    /// Selects the highest key number.
    pub last: String,
    /// Selects the key numbers above `?1` and up to `?2` that need a row in the copy.
    pub find: String,
    /// The statements that copy the key number `?1`.
    pub copy: [String; 2],
}

impl SetTarget {
    pub(crate) fn names(&self) -> SetNames {
        SetNames::of(&self.view)
    }

    /// Returns the statements that create the tables of the copy, if the set needs one.
    pub(crate) fn copy_schema(&self) -> String {
        if !self.is_replicated() {
            return String::new();
        }
        let [lives, contested, state] = self.names().tables();
        let declared = self
            .table
            .key
            .iter()
            .map(|key| format!("{} {} NOT NULL", ident(&key.name), key.affinity.declaration()));
        let create = |table: &str, columns: &str| {
            format!("CREATE TABLE IF NOT EXISTS {table} (/* dotfill */ {columns}) WITHOUT ROWID;\n")
        };
        let columns = format!(
            "{}, {LIFE} INTEGER NOT NULL, {RESTORED} INTEGER, PRIMARY KEY ({})",
            list(declared),
            list(self.keys())
        );
        create(&lives, &columns)
            + &create(&contested, "dot BLOB NOT NULL PRIMARY KEY")
            + &create(&state, "name TEXT NOT NULL PRIMARY KEY, value")
    }

    /// Creates the tables of the copy and the triggers that keep it. The caller holds a write transaction.
    pub(crate) fn begin_copy(&self, conn: &Connection) -> Result<(), DbError> {
        if !self.is_replicated() || is_copy_complete(conn, &self.view, true)? {
            return Ok(());
        }
        let forget = format!("DELETE FROM {} WHERE name = 'complete'", self.names().state());
        conn.execute_batch(&(self.copy_schema() + &forget)).doing(WHAT)?;
        let mut triggers = Triggers::new(self.names().trigger(""));
        self.follow_clocks(&mut triggers);
        triggers.create(conn)
    }

    /// If the clock table was reset, returns the statements that give objects their lives back.
    ///
    /// They make change records, because a replica ignores the writes of a shorter causal length.
    pub(crate) fn restore_lives_sql(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let lives = self.names().lives();
        let counted = Lives { copy_of: None, ..self.lives() }.life_sql(&self.keys_of("l"));
        let is_reset = format!("SELECT 1 FROM {lives} AS l WHERE l.{LIFE} > {counted}");
        if !has_table(conn, &lives)? || !conn.has(WHAT, &is_reset, [])? {
            return Ok(None);
        }
        let CrTable { clock, pks, .. } = CrTable::named(&self.table.name);
        let keys = list(self.keys());
        let is_key = same(&self.keys_of("p"), &self.keys_of("+l"));
        let objects = format!("FROM {lives} AS l CROSS JOIN {pks} AS p ON {is_key}");
        Ok(Some(format!(
            "INSERT OR IGNORE INTO {pks} ({keys}) SELECT {keys} FROM {lives} AS l \
             WHERE NOT EXISTS (SELECT 1 FROM {pks} AS p WHERE {is_key}); \
             INSERT OR IGNORE INTO {clock} (key, col_name, col_version, db_version, site_id, seq) \
             SELECT p.__crsql_key, '-1', 1, 1, 0, 0 {objects}; \
             UPDATE {clock} SET col_version = iif(col_name = '-1', o.length, col_version), \
             db_version = crsql_next_db_version(), site_id = 0, seq = crsql_increment_and_get_seq() \
             FROM (SELECT p.__crsql_key AS number, l.{LIFE} - (NOT {}) AS length {objects} \
             WHERE l.{LIFE} > {counted}) AS o \
             WHERE key = o.number AND (db_version > 0 OR col_name = '-1');",
            self.lives().exists_sql("l")
        )))
    }

    /// Notes that every row was copied. The caller holds a write transaction.
    pub(crate) fn finish_copy(&self, conn: &Connection) -> Result<(), DbError> {
        let sql = format!("INSERT OR IGNORE INTO {} VALUES ('complete', 1)", self.names().state());
        conn.run(WHAT, &sql, []).map(drop)
    }

    /// Returns what a job has to copy.
    pub(crate) fn copy_parts(&self) -> [Part; 2] {
        let (objects, adds) = (CrTable::named(&self.table.name), CrTable::named(&self.adds));
        let last = |table: &CrTable| format!("SELECT coalesce(max(key), 0) FROM {}", table.clock);
        let lives = Part {
            last: last(&objects),
            find: format!(
                "SELECT key FROM {} WHERE key > ?1 AND key <= ?2 AND {}",
                objects.clock,
                was_deleted("")
            ),
            copy: self.copy_life_sql("?1"),
        };
        let contested = Part {
            last: last(&adds),
            find: format!(
                "SELECT DISTINCT q.__crsql_key {}",
                self.lives().rivals("__crsql_key > ?1 AND __crsql_key <= ?2")
            ),
            copy: self.copy_record_sql("?1"),
        };
        [lives, contested]
    }

    /// Adds the triggers that keep the copy.
    pub(super) fn follow_clocks(&self, triggers: &mut Triggers) {
        let body = |statements: [String; 2]| statements.map(|sql| format!("  {sql};\n")).concat();
        let clock = CrTable::named(&self.table.name).clock;
        for (name, event, row) in [
            (COPIES_LIVES, "AFTER INSERT", "NEW."),
            ("copy_life_update", "AFTER UPDATE OF col_version", "NEW."),
            ("copy_life_delete", "AFTER DELETE", "OLD."),
        ] {
            let copy = body(self.copy_life_sql(&format!("{row}key")));
            triggers.add(name, event, &clock, &[&was_deleted(row)], &copy);
        }
        let (clock, copy) = (CrTable::named(&self.adds).clock, self.copy_record_sql("NEW.key"));
        triggers.add(COPIES_RECORDS, "AFTER INSERT", &clock, &[], &body(copy));
    }

    /// Returns the statements that copy the life of the object with a key number. They read the clock table, because
    /// another trigger may have changed the row again.
    fn copy_life_sql(&self, number: &str) -> [String; 2] {
        let CrTable { clock, pks, .. } = CrTable::named(&self.table.name);
        let (lives, keys) = (self.names().lives(), list(self.keys()));
        let is_row = format!("key = {number} AND {}", was_deleted(""));
        let key = list(self.keys_of("+p"));
        let of_object = format!("FROM {pks} AS p WHERE p.__crsql_key = {number}");
        let life = format!("(SELECT col_version | 1 FROM {clock} WHERE {is_row})");
        [
            format!(
                "DELETE FROM {lives} WHERE ({keys}) = (SELECT {key} {of_object}) AND {LIFE} IS NOT {life}"
            ),
            format!(
                "INSERT INTO {lives} ({keys}, {LIFE}) SELECT {key}, {life} {of_object} \
                 AND {life} NOT NULL ON CONFLICT DO NOTHING"
            ),
        ]
    }

    /// Returns the statements that note that the add with a key number has a record.
    fn copy_record_sql(&self, number: &str) -> [String; 2] {
        let (pks, is_add) = (CrTable::named(&self.adds).pks, format!("__crsql_key = {number}"));
        let contested = self.names().contested();
        [
            format!("DELETE FROM {contested} WHERE dot = (SELECT dot FROM {pks} WHERE {is_add})"),
            self.contest_sql(&is_add),
        ]
    }

    /// Returns the statement that notes the derived adds which share an element with the recorded adds that meet `condition`.
    fn contest_sql(&self, condition: &str) -> String {
        let (contested, rivals) = (self.names().contested(), self.lives().rivals(condition));
        format!("INSERT INTO {contested} SELECT a.dot {rivals} ON CONFLICT DO NOTHING")
    }

    /// Updates the copy after dotfill has derived adds for some objects.
    pub(super) fn note_derived(&self, conn: &Connection, objects: Pick<'_>) -> Result<(), DbError> {
        if self.is_replicated() && self.has_clock_copy {
            let sql = self.contest_sql(&self.table.is_picked(objects));
            conn.run(WHAT, &sql, params_from_iter(objects.parameters()))?;
        }
        Ok(())
    }

    /// Updates the copy after dotfill has published the add with a key number.
    pub(crate) fn note_published(&self, conn: &Connection, number: i64) -> Result<(), DbError> {
        if has_table(conn, &self.names().contested())? {
            for sql in self.copy_record_sql("?1") {
                conn.run(WHAT, &sql, [number])?;
            }
        }
        Ok(())
    }
}

impl Lives<'_> {
    /// Returns what follows SELECT for the derived adds `a` that share an element with another add `q`, which cr-sqlite
    /// knows and which meets `condition`.
    fn rivals(self, condition: &str) -> String {
        format!(
            "FROM (SELECT * FROM {} WHERE {condition}) AS q CROSS JOIN {} AS a ON {} \
             AND a.element = +q.element WHERE a.dot <> q.dot AND NOT {}",
            CrTable::named(self.adds).pks,
            ident(self.adds),
            same(&self.objects.keys_of("a"), &self.objects.keys_of("+q")),
            self.has_record()
        )
    }
}

/// Returns the condition that a clock row has the causal length of an object that was ever deleted.
fn was_deleted(row: &str) -> String {
    format!("{row}col_name = '-1' AND {row}col_version > 1")
}
