//! The triggers that record which rows the application writes while a file runs, and the tables in which they record
//! that. Those of one table are its *write log*, and that table is *tracked*.
//!
//! - `_dotfill_notes_<n>_<w>(id, verb, changed, k.., o..)`: one *note* for each write, with the row's key after the
//!   write (`k`) and before it (`o`). `changed` lists the columns whose values have changed; each name is in
//!   hexadecimal, and followed by a comma. For a deleted row whose `k` is a hidden rowid, `changed` has the declared
//!   key as SQL literals instead. A note is deleted once it has been read. The last one stays, without its verb, so
//!   that the numbers of notes only grow.
//! - `_dotfill_marks_<n>_<w>`: one *mark* for each written row, which sums up that row's notes ([`super::rules`]).
//!
//! The table of notes has no primary key, so that `SQLite`'s session extension ignores it: a session fails once a table
//! that it has recorded is dropped. `VACUUM` may therefore renumber the notes. So the note without a verb stores its
//! number in `id`, and the later notes are counted from there. Release 30d5802 made `id` the primary key, which gives
//! the same numbers.
//!
//! The triggers only compare values, and evaluate none of the file's expressions, so they cannot make a write fail.

use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Reads, Verb};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, KeyKind, Sql, Table};
use crate::job::track::{self, Triggers};
use crate::migration::script::Ddl;
use crate::statement::ledger::Ledger;
pub(crate) use crate::statement::ledger::forms::WriteLog;
use crate::text::name::SqlName;

const EVENTS: [&str; 3] = ["insert", "update", "delete"];

/// The name of a column as notes and marks store it: in lower case, and in hexadecimal.
pub(crate) fn label(column: &str) -> String {
    db::hex(column.to_ascii_lowercase().as_bytes())
}

/// Keeps this file's triggers from recording the writes of `conn` itself. The triggers of other migrations still record
/// them.
pub(crate) fn hide_own_writes(conn: &mut Connection, ledger: &Ledger) -> Result<(), DbError> {
    let notes = format!("_dotfill_notes_{}_", ledger.n);
    conn.authorizer(Some(move |context: AuthContext<'_>| match context.action {
        AuthAction::Insert { table_name }
            if context.accessor.is_some() && table_name.starts_with(&notes) =>
        {
            Authorization::Ignore
        }
        _ => Authorization::Allow,
    }))
    .doing("configure the connection")
}

/// Why a table is tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The file only takes values from the table's rows, as a join does. The application's writes to this table never
    /// make a statement skip a row; they are only reported.
    LookedUp,
    Read,
    Written,
}

/// The tables that must be tracked from the first of `steps` on, by the names that they have at that point.
pub(crate) fn wanted(steps: &[Step]) -> Vec<(String, Role)> {
    let (mut wanted, mut dropped): (Vec<(String, Role)>, Vec<SqlName>) = (Vec::new(), Vec::new());
    for step in steps.iter().rev() {
        if let Some(part) = &step.rebuild {
            // A rebuild (statements that copy a table into a new one, which replaces it) records the application's
            // writes itself, and the new table ends up with the original name.
            let looked_up =
                step.batched().into_iter().flat_map(|batched| batched.other_reads.keys());
            let is_dropped = |name: &&String| dropped.iter().any(|table| table == *name);
            wanted.extend(looked_up.filter(is_dropped).map(|name| (name.clone(), Role::Written)));
            dropped.push(part.table.clone());
            continue;
        }
        match step.ddl() {
            Some(Ddl::RenameTable { from, to }) => {
                let names = wanted.iter_mut().map(|(name, _)| name);
                names.filter(|name| **name == to).for_each(|name| *name = from.to_string());
                dropped
                    .iter_mut()
                    .filter(|name| **name == to)
                    .for_each(|name| name.clone_from(from));
            }
            Some(Ddl::DropColumn { table, .. }) => dropped.push(table.clone()),
            _ => dropped.extend(step.dropped_table().cloned()),
        }
        let is_dropped = |name: &&String| dropped.iter().any(|table| table == *name);
        if let crate::analyse::rehearse::How::Plain { reads, .. } = &step.how {
            wanted
                .extend(reads.keys().filter(is_dropped).map(|name| (name.clone(), Role::Written)));
        }
        let Some(batched) = step.batched() else { continue };
        wanted.extend(batched.effects.direct.keys().map(|name| (name.clone(), Role::Written)));
        // A trigger can delete a row that the application has written, or remove its reference to a deleted one.
        let by_triggers = batched.effects.triggers.values().flatten();
        let may_lose = by_triggers.filter(|(_, writes)| {
            writes.deletes || batched.verb == Verb::Delete && !writes.updates.is_empty()
        });
        wanted.extend(may_lose.map(|(name, _)| (name.clone(), Role::Read)));
        wanted.extend(
            batched.reads().keys().filter(is_dropped).map(|name| (name.clone(), Role::Written)),
        );
        wanted.extend(batched.sources.iter().map(|name| (name.clone(), Role::Read)));
        let role = if batched.verb == Verb::Delete { Role::Read } else { Role::LookedUp };
        wanted.extend(batched.other_reads.keys().map(|name| (name.clone(), role)));
    }
    wanted
}

/// The parent tables of the rows that `steps` delete. They are tracked because a rollback must not restore a row under
/// a new parent that has the old one's key.
pub(crate) fn list_parents(conn: &Connection, steps: &[Step]) -> Result<Vec<String>, DbError> {
    let writes = steps.iter().filter(|step| step.rebuild.is_none()).filter_map(Step::batched);
    let writes = writes.flat_map(Batched::writes).filter(|(_, writes)| writes.deletes);
    let deleted: Vec<_> = writes.map(|(table, _)| table).collect();
    let mut parents = Vec::new();
    let keys = if deleted.is_empty() { Vec::new() } else { ForeignKey::all(conn)? };
    for key in keys {
        let is_altered = |step: &Step| {
            let altered = step.ddl().and_then(|ddl| ddl.removes_from().or(ddl.changed_table()));
            altered.is_some_and(|table| table == key.parent)
        };
        if deleted.iter().any(|table| *table == key.child)
            && !CrTable::exists(conn, &key.child)?
            && steps.iter().all(|step| step.rebuild.is_none() && !is_altered(step))
        {
            parents.push(key.parent.into());
        }
    }
    Ok(parents)
}

impl Ledger {
    /// Tracks the ordinary tables among `wanted`, and renews the triggers of all write logs for the columns that their
    /// tables have now. The caller holds a write transaction.
    pub fn track_writes(
        &mut self,
        conn: &Connection,
        wanted: &[(String, Role)],
    ) -> Result<(), DbError> {
        for (name, role) in wanted {
            if self.write_log(name).is_none() {
                self.begin_write_log(conn, name, *role)?;
            }
            let mut write_logs = self.write_logs.iter_mut();
            let Some(write_log) = write_logs.find(|write_log| write_log.table == name) else {
                continue;
            };
            write_log.is_written |= *role == Role::Written;
            write_log.is_only_looked_up &= *role == Role::LookedUp;
        }
        let deciding = wanted.iter().filter(|(_, role)| *role != Role::LookedUp);
        self.anchor_keyless(conn, deciding.map(|(name, _)| name.as_str()))?;
        self.write_logs.iter().try_for_each(|write_log| write_log.create_triggers(conn))
    }

    /// Creates the tables of a write log for `name`, if that is an ordinary table.
    fn begin_write_log(
        &mut self,
        conn: &Connection,
        name: &str,
        role: Role,
    ) -> Result<(), DbError> {
        let Some([kind, name, _]) = db::relation(conn, name)? else { return Ok(()) };
        let is_only_looked_up = role == Role::LookedUp;
        if kind != "table"
            || name.starts_with("sqlite_")
            || is_only_looked_up && name.starts_with("_dotfill_")
        {
            return Ok(());
        }
        let table = match Table::read_to_index(conn, &name) {
            // Do not track the table, because it has no key by which a trigger could name its rows.
            Err(DbError::Unusable { .. }) if is_only_looked_up => return Ok(()),
            table => table?,
        };
        let last_id = (role != Role::Written && table.key_kind == KeyKind::Integer).then(|| {
            let sql = format!("SELECT max({}) FROM main.{}", table.scan.columns(), table.sql());
            conn.value("read the last id", &sql, [])
        });
        let suffixes = (1..).map(|number| format!("{}_{number}", self.n));
        let mut free = suffixes
            .filter(|suffix| self.write_logs.iter().all(|write_log| write_log.suffix != *suffix));
        let write_log = WriteLog {
            suffix: free.next().unwrap_or_default(),
            table: name.into(),
            is_written: false,
            read: None,
            is_only_looked_up,
            last_id: last_id.transpose()?.flatten(),
            notes_deleted_keys: table.key_kind == KeyKind::Rowid && !table.is_keyless(),
        };
        write_log.create_tables(conn, &table)?;
        self.write_logs.push(write_log);
        Ok(())
    }

    /// Removes the write logs of the tables that the file only looks values up in, if the application has dropped,
    /// renamed or replaced such a table. Returns the names of those tables.
    pub fn forget_broken_lookups(&mut self, conn: &Connection) -> Result<Vec<SqlName>, DbError> {
        let mut broken = Vec::new();
        for write_log in self.write_logs.iter().filter(|write_log| write_log.is_only_looked_up) {
            if !write_log.is_intact(conn)? {
                write_log.remove(conn)?;
                broken.push(write_log.table.clone());
            }
        }
        self.write_logs.retain(|write_log| !broken.contains(&write_log.table));
        Ok(broken)
    }

    /// Keeps a `VACUUM` from renumbering the rows of the tables that `steps` write, for as long as the file tracks any
    /// table.
    pub fn anchor_written(&self, conn: &Connection, steps: &[Step]) -> Result<(), DbError> {
        let steps = steps.iter().filter(|_| !self.write_logs.is_empty());
        self.anchor_keyless(conn, steps.clone().flat_map(Step::written_tables))?;
        self.move_anchors(conn, |table| {
            let writes = steps.clone().flat_map(Step::writes);
            let own = writes.filter(|(name, _)| *name == table);
            own.flat_map(|(_, writes)| &writes.updates).collect()
        })
    }

    /// Removes all write logs, which ends an own fill.
    pub fn stop_tracking(&mut self, conn: &Connection) -> Result<(), DbError> {
        self.end_own_fill();
        self.write_logs.drain(..).try_for_each(|write_log| write_log.remove(conn))
    }

    /// Records that the file reads the columns in `reads` from now on.
    pub fn note_reads(&mut self, reads: &Reads) {
        for write_log in &mut self.write_logs {
            if let Some(columns) = reads.get(write_log.table.as_str()) {
                write_log
                    .read
                    .get_or_insert_default()
                    .extend(columns.iter().map(|name| label(name)));
            }
        }
    }
}

impl WriteLog {
    pub fn notes(&self) -> String {
        format!("_dotfill_notes_{}", self.suffix)
    }

    /// The SQL expression for the number of a note.
    pub fn note_number(&self) -> String {
        format!(
            "rowid + coalesce((SELECT id - rowid FROM {} ORDER BY rowid LIMIT 1), 0)",
            self.notes()
        )
    }

    pub fn marks(&self) -> String {
        format!("_dotfill_marks_{}", self.suffix)
    }

    fn trigger(&self, event: &str) -> String {
        format!("_dotfill_watch_{}_{event}", self.suffix)
    }

    fn create_tables(&self, conn: &Connection, table: &Table) -> Result<(), DbError> {
        let declarations = |prefix| table.scan_declarations(prefix);
        let (notes, marks, keys, former) =
            (self.notes(), self.marks(), declarations('k'), declarations('o'));
        let order = table.scan.over('k').order();
        let columns = format!("id INTEGER, verb TEXT, changed TEXT, {keys}, {former}");
        let log = track::declare_log(&notes, &columns);
        conn.execute_batch(&format!(
            "{log};
             CREATE TABLE {marks} ({keys}, mark TEXT, is_behind INTEGER, todo INTEGER, follow INTEGER, \
                                   PRIMARY KEY ({order})) WITHOUT ROWID;
             CREATE INDEX {marks}_todo ON {marks} (todo) WHERE todo IS NOT NULL;"
        ))
        .doing("create dotfill's tables")
    }

    fn create_triggers(&self, conn: &Connection) -> Result<(), DbError> {
        let table = Table::read_to_index(conn, &self.table)?;
        let differs = |name: &str| {
            format!(
                "OLD.{name} IS NOT NEW.{name} COLLATE BINARY OR typeof(OLD.{name}) <> typeof(NEW.{name})"
            )
        };
        let stored = table.stored_columns();
        let labels: Vec<String> = stored
            .map(|column| {
                format!(
                    "CASE WHEN {} THEN '{},' ELSE '' END",
                    differs(&ident(&column.name)),
                    label(&column.name)
                )
            })
            .collect();
        // The terms are joined in groups, because `SQLite` limits the depth of an expression.
        let changed = labels
            .chunks(32)
            .map(|group| format!("({})", group.join(" || ")))
            .collect::<Vec<_>>()
            .join(" || ");
        let key =
            |row: &str| list(table.scan.terms.iter().map(|term| format!("{row}.{}", term.sql)));
        let (new, old, first) = (key("NEW"), key("OLD"), &table.scan.terms[0].sql);
        let deleted_key = if self.notes_deleted_keys {
            let literals = table.keys().into_iter().map(|name| format!("quote(OLD.{name})"));
            literals.collect::<Vec<_>>().join(" || ', ' || ")
        } else {
            "''".to_owned()
        };
        let rows = [
            format!("VALUES (NULL, 'insert', '', {new}, {new})"),
            format!(
                "SELECT NULL, 'update', changed, {new}, {old} FROM (SELECT {changed} AS changed) \
                 WHERE changed <> '' OR OLD.{first} <> NEW.{first}"
            ),
            format!("VALUES (NULL, 'delete', {deleted_key}, {old}, {old})"),
        ];
        let mut triggers = Triggers::new(self.trigger(""));
        for (event, row) in EVENTS.into_iter().zip(rows) {
            let body = format!("INSERT INTO {} {row};", self.notes());
            triggers.add(event, &format!("AFTER {event}"), &table.sql(), &[], &body);
        }
        triggers.create(conn)
    }

    pub fn drop_triggers(&self, conn: &Connection) -> Result<(), DbError> {
        track::drop_named(conn, EVENTS.map(|event| self.trigger(event)))
    }

    /// Drops the write log's triggers and tables.
    pub fn remove(&self, conn: &Connection) -> Result<(), DbError> {
        self.drop_triggers(conn)?;
        let drops =
            format!("DROP TABLE IF EXISTS {}; DROP TABLE IF EXISTS {}", self.notes(), self.marks());
        conn.execute_batch(&drops).doing("drop dotfill's tables")
    }

    /// Whether all of the write log's triggers and tables still exist, so that no write has gone unnoticed.
    pub fn is_intact(&self, conn: &Connection) -> Result<bool, DbError> {
        let triggers = Objects::triggers(conn).on_table(&self.table).names()?;
        let exists = |name: &str| Objects::of(conn).named(name).exists();
        Ok(EVENTS.map(|event| self.trigger(event)).iter().all(|name| triggers.contains(name))
            && exists(&self.notes())?
            && exists(&self.marks())?)
    }

    /// Returns the number of the last note, and the number of the last note that has been turned into a mark.
    pub fn last_notes(&self, conn: &Connection) -> Result<(i64, i64), DbError> {
        let (notes, number) = (self.notes(), self.note_number());
        let sql = format!(
            "SELECT coalesce((SELECT {number} FROM {notes} ORDER BY rowid DESC LIMIT 1), 0), \
             coalesce((SELECT {number} - (verb IS NOT NULL) FROM {notes} ORDER BY rowid LIMIT 1), 0)"
        );
        Ok(conn
            .first("read the application's writes", &sql, [], |row| row.try_into())?
            .unwrap_or_default())
    }
}
