//! The triggers that stand while a set is between its modes, and the side tables that they write.
//!
//! # Definitions
//! - A *local* write comes from the application, a *merge* from replication. On a table of cr-sqlite
//!   `crsql_internal_sync_bit()` tells them apart: 0 is local, 1 a merge, 2 dotfill. On a plain table the
//!   application's replication inserts a row into `_dotfill_merging` first and deletes it last, in its own
//!   transaction; dotfill marks its own ([`not_ours`]).
//! - `_dotfill_oldwrite_<n>(id, written, key columns, source, counts)`: what arrived, in order. `written` is
//!   1 with the text or element that was written; 0 for an object that came or lost an element; 2 with the
//!   dot of an add that a plain replica shipped; 3 for an object that was deleted. `counts` is 1 for what
//!   this replica has reported to hold while the epoch was being closed. On cr-sqlite, `life` is the object's at that time.
//! - `_dotfill_cohort_<n>(key columns)`: the objects whose old writes are refused before the others'.
//!   `_dotfill_excohort_<n>` is a former cohort that is being deleted.
//! - `_dotfill_stood(same)`: whether the row that an insert is about to replace holds the same. Written
//!   before each such insert, read after it.
//! - `_dotfill_touched_<n>(id, key columns, dot)`: objects whose forms are to be compared again. A remove
//!   names its object only through the table of adds, so its dot is noted.
//! - `_dotfill_disagree_<n>(key columns, detail)`: objects whose forms differ, and how.
//!
//! # Operations
//! A local write of the old form aborts with a literal reason, unless it changes nothing: an UPDATE that
//! leaves the source as it is; an INSERT that inserts nothing, that gives what the replaced row held, or that gives
//! an empty list or the column's default where no list with elements existed.
//! A row of a child table may go after its object (`ON DELETE CASCADE`). An object that has a set, in either
//! form, keeps its key: dots and adds belong to it. A merge is never refused, only noted.
//!
//! A set ends with its object: see [`super::lives`] and [`super::plain`].
//!
//! After the end of a closed epoch the refusals stay (`_dotfill_kept_<id>_<position>_*`), and in a plain
//! table `_dotfill_merging`, which they read; they refuse whatever is not empty. Nothing is noted, since
//! nobody would decide it. Their names have no number of this database: numbers begin anew once our tables
//! are gone.
//!
//! # Invariants
//! - A trigger evaluates nothing of the migration file and calls no function but cr-sqlite's bit. The text of
//!   `RAISE` is a literal: with an expression there, no `SQLite` before 3.47 could read the file.
//! - What notes cannot fail: an ordinary table without constraints takes whatever comes.
//! - A refusal rolls its statement back, so no trigger can count it.

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::mode::{EpochSet, add_columns, visible_adds};
use super::notes::{note_recreated, set_note_schema};
use super::plain::{UNLESS_REPLACED, detect_replace_sql};
use super::view::ViewStage;
use super::{OldForm, SetTarget};
use crate::db::keys::{given, same};
use crate::db::quote::{ident, list, text};
use crate::db::{DbError, Doing, Sql};
use crate::derived::kind::Kind;
use crate::derived::kind::column::default_of;
use crate::derived::kind::trigger::{not_ours, of};
use crate::job::earlier::triggers::are_earlier;
use crate::job::error::Result;
use crate::job::standing::{lost, put_back};
use crate::job::state::{self, ClosedObjects, Mode, ModeRow, side_table};
use crate::job::track::{self, Triggers};
use crate::migration::{OldWrites, SetFormat};

/// The table of plain databases that tells merges from local writes.
pub const MERGING_TABLE: &str = "_dotfill_merging";
pub(super) const MERGING_SCHEMA: &str = "CREATE TABLE _dotfill_merging (token INTEGER);\n";
pub(super) const IS_NOT_MERGING: &str = "NOT EXISTS (SELECT 1 FROM _dotfill_merging)";

/// The conditions that the application, or replication, writes a table of cr-sqlite.
const IS_LOCAL: &str = "crsql_internal_sync_bit() = 0";
const IS_MERGE: &str = "crsql_internal_sync_bit() = 1";

/// The table that tells what an insert replaces.
const STOOD_TABLE: &str = "_dotfill_stood";

fn stood_schema() -> String {
    track::declare_log(STOOD_TABLE, "same INTEGER") + ";\n"
}

/// The side tables that one mode or another needs.
const SIDE_TABLES: [&str; 7] =
    ["dirty", "ended", "frontier", "oldwrite", "cohort", "touched", "disagree"];

/// The most rows of a cohort that are dropped in the transaction of a step.
const DROPPED_ROWS_MAX: u64 = 2000;

/// Why an object is noted, as `written` has it.
pub(crate) const TOUCHED: u8 = 0;
pub(crate) const WRITTEN: u8 = 1;
pub(crate) const SHIPPED: u8 = 2;
pub(crate) const GONE: u8 = 3;
/// A note without an object: the triggers were gone, so any object may have been written.
pub(crate) const SEARCH_DUE: u8 = 4;

/// Who writes.
#[derive(Clone, Copy)]
enum Writer {
    Local,
    Merge,
    /// Either of the two.
    Others,
}
use Writer::{Local, Merge, Others};

impl EpochSet {
    /// Returns the condition that `writer` is writing, for a table of cr-sqlite or a plain one.
    fn by(&self, writer: Writer, is_replicated: bool) -> String {
        let not_ours = not_ours(self.target.n);
        match (writer, is_replicated) {
            (Local, true) => IS_LOCAL.to_owned(),
            (Merge, true) => IS_MERGE.to_owned(),
            (Others, true) => "crsql_internal_sync_bit() <> 2".to_owned(),
            (Local, false) => format!("{not_ours} AND {IS_NOT_MERGING}"),
            (Merge, false) => format!("{not_ours} AND EXISTS (SELECT 1 FROM {MERGING_TABLE})"),
            (Others, false) => not_ours,
        }
    }
}

/// The table of the old form; names are quoted.
struct OldTable {
    table: String,
    /// The columns that hold the key of an object.
    keys: Vec<String>,
    /// The column that holds the text, or an element.
    value: String,
    /// The event in which the old form changes, without BEFORE or AFTER, and the condition that it
    /// does.
    update: String,
    changed: String,
}

/// Ends a statement with a reason, which `RAISE` takes as a literal.
fn refuse(reason: &str) -> String {
    format!("  SELECT RAISE(ABORT, {});\n", text(reason))
}

/// The condition that one of the columns has changed.
pub(super) fn moved(columns: &[String]) -> String {
    let moved = columns.iter().map(|column| format!("NEW.{column} IS NOT OLD.{column}"));
    format!("({})", moved.collect::<Vec<_>>().join(" OR "))
}

impl SetTarget {
    /// Refuses another key for an object that meets `when` and shows an element. `or` continues that last condition.
    pub(super) fn refuse_new_key(&self, triggers: &mut Triggers, when: &[&str], or: &str) {
        let (table, is_moved) = (self.table.sql(), moved(&self.keys()));
        let has_set =
            format!("(EXISTS (SELECT 1 {}){or})", visible_adds(self, &self.keys_of("OLD")));
        let event = format!("BEFORE {}", self.table.update_of_key());
        let reason = format!(
            "new key rejected: {table} keeps its {} by key; insert a new row, write its set, delete \
             the old row",
            self.name()
        );
        triggers.add(
            "key",
            &event,
            &table,
            &[when, &[&is_moved, &has_set]].concat(),
            &refuse(&reason),
        );
    }
}

impl EpochSet {
    /// What has to stand in the schema for the set; with what notes touched objects if they are
    /// compared.
    pub(crate) fn schema(&self, is_compared: bool) -> String {
        let target = &self.target;
        let declared = target.side_declarations();
        let key = format!("PRIMARY KEY ({})) WITHOUT ROWID", list(target.side_keys()));
        let mut tables = Vec::new();
        let mut triggers = Triggers::of_set(format!("_dotfill_{}_epoch_", target.n));
        tables.push(if target.is_followed() {
            set_note_schema(target)
        } else {
            target.ended_schema()
        });
        if target.closed == ClosedObjects::Cohort {
            let cohort = target.cohort_table();
            tables.push(format!("CREATE TABLE {cohort} ({declared}, {key};\n"));
        }
        if target.closed != ClosedObjects::None {
            tables.push(MERGING_SCHEMA.to_owned() + &stood_schema());
            self.refuse_writes(&mut triggers, &self.by(Local, self.old_replicated), true);
            self.refuse_keys(&mut triggers);
        }
        if target.closed == ClosedObjects::All {
            let columns =
                format!("written INTEGER, {declared}, source, counts INTEGER, life INTEGER");
            tables.push(track::declare_notes(&self.side("oldwrite"), &columns) + ";\n");
            self.note_merges(&mut triggers);
            self.note_objects(&mut triggers);
        }
        if is_compared {
            tables.push(format!(
                "{};\n\
                 CREATE TABLE {} ({declared}, detail TEXT, {key};\n",
                track::declare_notes(&self.side("touched"), &format!("{declared}, dot")),
                self.side("disagree")
            ));
            triggers.append(self.note_touched());
        }
        tables.concat() + &triggers.sql()
    }

    /// Makes what belongs to a mode stand, instead of what belongs to the one in which the set is.
    /// The caller holds a write transaction.
    pub(crate) fn enter(&self, conn: &Connection, to: ModeRow, is_compared: bool) -> Result<()> {
        let mut after = self.clone();
        (after.mode, after.target.closed) = (to, to.closed_in(conn, &self.migration)?);
        after.target.mode = to.mode;
        if self.target.closed == ClosedObjects::Cohort && after.target.closed != self.target.closed
        {
            retire_cohort(conn, &self.target)?;
        }
        replace(conn, self.target.n, &after.schema(is_compared))?;
        after.index_old_writes(conn)?;
        match (self.target.is_followed(), after.target.is_followed()) {
            (true, false) => after.target.update_view(conn, ViewStage::Closed),
            (_, true) if self.mode.mode != to.mode => {
                after.target.update_view(conn, ViewStage::Following)
            }
            _ => Ok(()),
        }
    }

    /// Creates the index of [`Self::later_note_sql`], if this set needs it. It is no part of
    /// [`Self::schema`], because no write is missed without it.
    pub(crate) fn index_old_writes(&self, conn: &Connection) -> Result<(), DbError> {
        let is_list = matches!(self.target.old, OldForm::Column { .. });
        if self.target.is_followed() || is_list && self.target.is_replicated() {
            return Ok(());
        }
        let notes = self.side("oldwrite");
        let keys = list(self.target.side_keys());
        let sql = format!("CREATE INDEX IF NOT EXISTS {notes}_key ON {notes} ({keys}, written)");
        conn.execute_batch(&sql).doing("index the old writes")
    }

    /// Selects the notes of an object that have one of these `reasons`. The parameters are its key,
    /// and the note after which they come.
    pub(crate) fn later_note_sql(&self, reasons: &[u8]) -> String {
        format!(
            "SELECT 1 FROM {} WHERE {} AND written IN ({}) AND rowid > ?",
            self.side("oldwrite"),
            given(self.target.side_keys()),
            list(reasons.iter().map(ToString::to_string))
        )
    }

    /// The schema of the mode that the set is in.
    pub fn current_schema(&self) -> String {
        self.schema(self.mode.mode == Mode::ReadNewWriteBoth)
    }

    /// Adds the triggers that only a member of a fleet needs. The caller holds a write transaction.
    ///
    /// If triggers were lost, or an earlier release created them, this changes nothing: the next
    /// job must find them so, because it also has to correct their notes.
    pub(crate) fn join_fleet(&self, conn: &Connection) -> Result<(), DbError> {
        let before = self.current_schema();
        let after = Self { is_in_fleet: true, ..self.clone() }.current_schema();
        let may_add = after != before
            && ModeRow::read(conn, &self.migration)? == self.mode
            && lost(conn, &before)?.is_empty()
            && !are_earlier(conn, &before)?;
        if may_add { put_back(conn, &after) } else { Ok(()) }
    }

    /// Leaves the triggers that refuse old writes, and those of the view. The caller holds a write
    /// transaction.
    pub(crate) fn leave(&self, conn: &Connection) -> Result<()> {
        replace(conn, self.target.n, &self.kept_schema())?;
        self.target.update_view(conn, ViewStage::Alone)
    }

    fn source(&self) -> OldTable {
        let (value, keys) = match &self.target.old {
            OldForm::Column { column, .. } => (ident(column), self.target.keys()),
            OldForm::Rows { element, key, .. } => {
                (ident(element), key.iter().map(|name| ident(name)).collect())
            }
        };
        let changed = format!("NEW.{value} COLLATE BINARY IS NOT OLD.{value}");
        let changed = match &self.target.old {
            OldForm::Column { .. } => changed,
            OldForm::Rows { .. } => format!("({} OR {changed})", moved(&keys)),
        };
        let update = self.target.old_update.clone();
        OldTable { table: ident(self.old_table()), keys, value, update, changed }
    }

    /// The condition that the epoch of an object is closed; empty if those of all are.
    fn closed(&self, row: &str, keys: &[String]) -> String {
        if self.target.closed != ClosedObjects::Cohort {
            return String::new();
        }
        let is_key = same(&self.target.side_keys(), &of(row, keys));
        format!("EXISTS (SELECT 1 FROM {} WHERE {is_key})", self.target.cohort_table())
    }

    /// What a column of the old form holds where a statement does not name it, as a literal, unless
    /// that is NULL or there is no such column.
    fn default(&self) -> Option<String> {
        let OldForm::Column { column, .. } = &self.target.old else { return None };
        default_of(&self.target.table, column).map(|value| value.to_string())
    }

    /// The texts of the empty set.
    fn empties(&self) -> &'static str {
        match &self.target.old {
            OldForm::Column { format: SetFormat::Json, .. } => "'', '[]'",
            OldForm::Column { format: SetFormat::Csv | SetFormat::Lines, .. } => "''",
            OldForm::Rows { .. } => "",
        }
    }

    /// Refuses writes of the old form that are `local`. Unless it `compares`, whatever says something
    /// is refused, also if it is there already.
    fn refuse_writes(&self, triggers: &mut Triggers, local: &str, compares: bool) {
        let OldTable { table, keys, value, update, changed } = &self.source();
        let refuse = refuse(&self.reason);
        let (old, new) = (self.closed("OLD", keys), self.closed("NEW", keys));
        let default = self.default().map(|it| format!("NEW.{value} COLLATE BINARY IS NOT {it}"));
        let default = default.unwrap_or_default();
        let is_empty = format!("NEW.{value} COLLATE BINARY IN ({})", self.empties());
        let says = format!("NEW.{value} IS NOT NULL");
        if compares {
            let is_blank =
                |row| format!("coalesce({row}.{value}, '') COLLATE BINARY IN ({})", self.empties());
            let is_default =
                if default.is_empty() { String::new() } else { format!(" OR NOT ({default})") };
            let is_silent = format!("(NEW.{value} IS NULL OR {is_empty}{is_default})");
            let loses_nothing = match &self.target.old {
                OldForm::Column { .. } => format!("{is_silent} AND {}", is_blank("t")),
                OldForm::Rows { .. } => is_silent.clone(),
            };
            // An object has one text, and many rows of a child table: one of them may be the same.
            let look = format!(
                "  DELETE FROM {STOOD_TABLE};\n  INSERT INTO {STOOD_TABLE} (same) \
                 SELECT max(t.{value} COLLATE BINARY IS NEW.{value} OR {loses_nothing}) \
                 FROM {table} AS t WHERE {};\n",
                same(&of("t", keys), &of("NEW", keys))
            );
            triggers.add("stood", "BEFORE INSERT", table, &[local], &look);
            let differs = format!("NOT coalesce((SELECT same FROM {STOOD_TABLE}), {is_silent})");
            triggers.add("insert", "AFTER INSERT", table, &[local, &new, &differs], &refuse);
        } else {
            let when = [local, &says, &default, &new, &format!("NOT {is_empty}")];
            triggers.add("insert", "AFTER INSERT", table, &when, &refuse);
        }
        let either = if old.is_empty() { String::new() } else { format!("({old} OR {new})") };
        let when = [local, changed, &either];
        triggers.add("update", &format!("BEFORE {update}"), table, &when, &refuse);
        if let OldForm::Rows { .. } = &self.target.old {
            let object = format!(
                "EXISTS (SELECT 1 FROM {} AS t WHERE {})",
                self.target.table.sql(),
                same(&self.target.keys_of("t"), &of("OLD", keys))
            );
            triggers.add("delete", "BEFORE DELETE", table, &[local, &old, &object], &refuse);
        }
    }

    /// Refuses another key for an object that has a set.
    fn refuse_keys(&self, triggers: &mut Triggers) {
        let target = &self.target;
        let mut or_has_list = String::new();
        if let OldForm::Column { column, .. } = &target.old {
            // Under the new key others would take it for a new write.
            let silent = [self.empties().to_owned()].into_iter().chain(self.default());
            or_has_list =
                format!(" OR OLD.{} COLLATE BINARY NOT IN ({})", ident(column), list(silent));
        }
        let local = &*self.by(Local, target.is_replicated());
        target.refuse_new_key(
            triggers,
            &[local, &self.closed("OLD", &target.keys())],
            &or_has_list,
        );
    }

    /// Notes an object, why, and what was written to its old form, if anything.
    fn note(&self, row: &str, keys: &[String], why: u8, source: &str) -> String {
        self.note_from(&of(row, keys), why, source, "")
    }

    /// As [`Self::note`], once for each row of the clause `from`.
    fn note_from(&self, key: &[String], why: u8, source: &str, from: &str) -> String {
        let target = &self.target;
        let life =
            if target.is_replicated() { target.lives().life_sql(key) } else { "NULL".to_owned() };
        format!(
            "  INSERT INTO {} (written, {}, source, life) SELECT {why}, {}, {source}, {life}{from};\n",
            self.side("oldwrite"),
            list(target.side_keys()),
            list(key.iter().cloned())
        )
    }

    /// Notes what arrives of the old form in a closed epoch.
    fn note_merges(&self, triggers: &mut Triggers) {
        let OldTable { table, keys, value, update, changed } = &self.source();
        let merge = &*self.by(Merge, self.old_replicated);
        let mut arrived = self.note("NEW", keys, WRITTEN, &format!("NEW.{value}"));
        triggers.add("arrived_insert", "AFTER INSERT", table, &[merge], &arrived);
        if let OldForm::Rows { .. } = &self.target.old {
            let lost = self.note("OLD", keys, TOUCHED, "NULL");
            triggers.add("arrived_delete", "AFTER DELETE", table, &[merge], &lost);
            arrived = lost + &arrived;
        }
        // An application that replicates plain tables may write whole rows.
        let changed = if self.old_replicated { "" } else { changed };
        let update = format!("AFTER {update}");
        triggers.add("arrived_update", &update, table, &[merge, changed], &arrived);
        let target = &self.target;
        if self.is_in_fleet
            && !target.is_replicated()
            && !self.mode.is_late
            && self.old_writes != OldWrites::Translate
        {
            let (adds, all) = (ident(&target.adds), add_columns(target));
            let is_add = same(&of("a", &all), &of("NEW", &all));
            let is_new = format!("NOT EXISTS (SELECT 1 FROM {adds} AS a WHERE {is_add})");
            let shipped = self.note("NEW", &target.keys(), SHIPPED, "NEW.dot");
            let when = [&*self.by(Merge, false), &is_new];
            triggers.add("shipped", "BEFORE INSERT", &adds, &when, &shipped);
        }
    }

    /// Notes the objects that come and go in a closed epoch. In a plain table, this also ends their sets.
    fn note_objects(&self, triggers: &mut Triggers) {
        let target = &self.target;
        let (objects, keys) = (target.table.sql(), target.keys());
        let others = &*self.by(Others, target.is_replicated());
        let made = self.note("NEW", &keys, TOUCHED, "NULL");
        let (came, rekeyed) = match &target.old {
            // Of an object that was merged the text was noted.
            OldForm::Column { column, .. } => (
                &*self.by(Local, target.is_replicated()),
                self.note("NEW", &keys, WRITTEN, &format!("NEW.{}", ident(column))),
            ),
            OldForm::Rows { .. } => (others, made.clone()),
        };
        let end = |and| match (target.is_replicated(), self.mode.is_closing) {
            (true, _) => String::new(),
            (false, true) => target.hide_adds_sql(and),
            (false, false) => target.remove_adds_sql(and),
        };
        let mut gone = self.note("OLD", &keys, GONE, "NULL");
        let update = format!("AFTER {}", target.table.update_of_key());
        triggers.add("made", "AFTER INSERT", &objects, &[came], &made);
        let body = end("") + &gone + &rekeyed;
        triggers.add("rekeyed", &update, &objects, &[others, &moved(&keys)], &body);
        if !target.is_replicated() {
            let columns = format!("written, {}", list(target.side_keys()));
            let touched = format!("{TOUCHED}, {}", list(target.keys_of("OLD")));
            gone += &detect_replace_sql(&self.side("oldwrite"), &columns, &touched);
        }
        triggers.add("gone", "AFTER DELETE", &objects, &[others], &(gone + &end(UNLESS_REPLACED)));
        if target.is_replicated() {
            note_recreated(target, triggers, &made);
        }
        if let OldForm::Rows { .. } = &target.old {
            self.note_early_rows(triggers);
        }
    }

    /// Notes the rows of a child table that have arrived before their object. Those of a recreated object may be left
    /// from its former life, and are not noted.
    fn note_early_rows(&self, triggers: &mut Triggers) {
        let (target, OldTable { table, keys, value, .. }) = (&self.target, self.source());
        let (key, merge) = (target.keys_of("NEW"), self.by(Merge, target.is_replicated()));
        let is_first = if target.is_replicated() {
            format!("{} = 1", target.lives().life_sql(&key))
        } else {
            let (adds, is_key) = (ident(&target.adds), same(&target.keys_of("a"), &key));
            format!("NOT EXISTS (SELECT 1 FROM {adds} AS a WHERE {is_key})")
        };
        let from =
            format!(" FROM {table} AS o WHERE {}", same(&of("o", &keys), &target.keys_of("+NEW")));
        let note = self.note_from(&key, WRITTEN, &format!("o.{value}"), &from);
        triggers.add(
            "early_rows",
            "AFTER INSERT",
            &target.table.sql(),
            &[&merge, &is_first],
            &note,
        );
    }

    /// The triggers that stay once a closed epoch has ended, and the table that they look at.
    pub(crate) fn kept_schema(&self) -> String {
        MERGING_SCHEMA.to_owned() + &self.kept_triggers()
    }

    /// Those triggers alone.
    pub fn kept_triggers(&self) -> String {
        self.refusals(false)
    }

    /// The same for a replica that was fed by deltas. It still has its lists, so the triggers compare them.
    pub(super) fn fed_schema(&self) -> String {
        stood_schema() + &self.refusals(true)
    }

    fn refusals(&self, compares: bool) -> String {
        let local = if self.old_replicated { IS_LOCAL } else { IS_NOT_MERGING };
        let mut triggers = Triggers::new(format!("{}{}_", kept(&self.migration), self.position));
        self.refuse_writes(&mut triggers, local, compares);
        triggers.sql()
    }

    /// The triggers that note objects whenever others write one of their forms. What is written to the old
    /// one is noted already, to be derived or decided.
    fn note_touched(&self) -> Triggers {
        let (target, touched) = (&self.target, self.side("touched"));
        let noted = self.side(if target.is_followed() { "dirty" } else { "oldwrite" });
        let others = &*self.by(Others, target.is_replicated());
        let (adds, removes) = (ident(&target.adds), ident(&target.removes));
        let (sides, keys, dot) = (target.side_keys(), target.keys(), vec!["dot".to_owned()]);
        let note = |row: &str, into: &[String], columns: &[String]| {
            let (into, values) = (list(into.iter().cloned()), list(of(row, columns)));
            format!("  INSERT INTO {touched} ({into}) VALUES ({values});\n")
        };
        let mut triggers = Triggers::of_set(format!("_dotfill_{}_touched_", target.n));
        triggers.add("object", "AFTER INSERT", &noted, &["1"], &note("NEW", &sides, &sides));
        for (what, table, into, columns) in
            [("add", &adds, &sides, &keys), ("remove", &removes, &dot, &dot)]
        {
            let (old, new) = (note("OLD", into, columns), note("NEW", into, columns));
            let mut add = |event: &str, notes: &str| {
                let name = format!("{what}_{}", event.to_lowercase());
                let event = format!("AFTER {event}");
                triggers.add(&name, &event, table, &[others], notes);
            };
            add("INSERT", &new);
            add("DELETE", &old);
            add("UPDATE", &(old + &new));
        }
        triggers
    }
}

/// Renames a large cohort that has ended, so that a job can delete its rows in batches.
fn retire_cohort(conn: &Connection, target: &SetTarget) -> Result<(), DbError> {
    let what = "end the cohort";
    let cohort = target.cohort_table();
    let is_large = format!("SELECT 1 FROM {cohort} LIMIT 1 OFFSET {DROPPED_ROWS_MAX}");
    if !conn.has(what, &is_large, [])? {
        return Ok(());
    }
    let retired = side_table("excohort", target.n);
    let rename =
        format!("DROP TABLE IF EXISTS {retired}; ALTER TABLE {cohort} RENAME TO {retired}");
    // Otherwise any broken view of the application would make the rename fail.
    let legacy = DbConfig::SQLITE_DBCONFIG_LEGACY_ALTER_TABLE;
    conn.set_db_config(legacy, true).doing(what)?;
    let renamed = conn.execute_batch(&rename);
    conn.set_db_config(legacy, false).and(renamed).doing(what)
}

/// Makes `schema` stand for change `n`, and no other trigger or side table of a mode.
fn replace(conn: &Connection, n: i64, schema: &str) -> Result<(), DbError> {
    let triggers = track::names(conn, &format!("_dotfill_{n}_"))?;
    let triggers = triggers.into_iter().map(|name| ("TRIGGER", name));
    let tables = SIDE_TABLES.map(|what| ("TABLE", side_table(what, n)));
    for (kind, name) in triggers.chain(tables) {
        if !schema.contains(&format!(" {name} ")) && !schema.contains(&ident(&name)) {
            let drop = format!("DROP {kind} IF EXISTS {name}");
            conn.execute_batch(&drop).doing("drop the triggers of another mode")?;
        }
    }
    put_back(conn, schema)
}

/// Removes what modes have made for change `n`. The caller holds a write transaction.
pub(crate) fn forget(conn: &Connection, n: i64) -> Result<(), DbError> {
    replace(conn, n, "")?;
    if state::knows_quarantine(conn)? {
        let sql = "DELETE FROM _dotfill_outcomes WHERE change_n = ?1";
        conn.run("forget the epochs of a set", sql, [n])?;
    }
    Ok(())
}

/// How the names of triggers begin that have stayed of a migration.
fn kept(migration: &str) -> String {
    format!("_dotfill_kept_{migration}_")
}

/// The triggers that refuse old writes here although the epoch of a migration has ended.
pub fn standing(conn: &Connection, migration: &str) -> Result<Vec<String>, DbError> {
    track::names(conn, &kept(migration))
}

/// Has a replica accept old writes again that was fed, and is rolled back.
pub(crate) fn accept_again(conn: &Connection, migration: &str) -> Result<(), DbError> {
    track::drop_all(conn, &kept(migration))
}
