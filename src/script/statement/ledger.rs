//! The state that a database stores for a SQL file.
//!
//! A [`Ledger`] has the file's [`Settings`], its [`Stage`], and its [`UndoFacts`]. [`stage`] shows the stages of a
//! file, and [`stored`] defines the JSON and its versions. A *position* is a statement's index in the file, from 0. A
//! *digest* is a hash.
//!
//! # Tables
//! - `_dotfill_scripts(n, migration, state)`: one row for each file; `state` is a [`Ledger`] as JSON, and `n` names the
//!   tables below. A statement that runs in batches also has a row in `_dotfill_changes`, with its checkpoint.
//! - `_dotfill_undo_<n>(id, position, kind, foreign_keys, undone, hash, data)`: the undo log. It records what each
//!   transaction did, numbered from 1 without gaps. `data` is a [`crate::runner::log::block`] if `kind` is `rows`, and
//!   otherwise a [`crate::runner::log::schema_undo::Inverse`] as JSON. `hash` is the BLAKE3 hash of `data`. `undone`
//!   counts the entries at the end of a record that a rollback has processed. The rollback stores the entries that it
//!   does not restore under negative ids ([`crate::runner::log::kept`]).
//! - `_dotfill_pins_<n>`: the rows that a `DELETE` may delete ([`crate::in_place::pins`]). It exists only while it is
//!   needed.
//! - `_dotfill_staged_<n>(first, data)`: the new values of the current statement, if that is evaluated whole; or the
//!   keys of a purge; or the hashes of the rows of an own fill ([`crate::in_place::own_fill::hashes`]).
//! - `_dotfill_answers_<n>(position, data)`: what the user's functions have returned while a statement is being
//!   evaluated whole, as zstd frames of the blocks of a [`crate::function::Journal`].
//! - `_dotfill_left_<n>`: the rows that were left alone ([`crate::runner::conflicts::left`]).
//! - `_dotfill_rollback_notes_<n>`: one row for each [`note::Note`]. It exists only if the file has a note.
//! - `_dotfill_notes_<n>_<w>`, `_dotfill_marks_<n>_<w>`: the application's writes ([`crate::runner::conflicts::write_log`]).
//! - `_dotfill_rowids_<n>` and `_dotfill_indexed_rowids_<n>`: they show whether a `VACUUM` has renumbered rowids
//!   ([`crate::db::witness`]). [`anchors`] prevent that for the file's tables.
//!
//! These tables are dropped once the file is closed, or once it has finished as one of a folder's migrations. In the
//! second case the file is *packed*: its records move into tables that all files share ([`super::ledger::packed`]).

pub(crate) mod anchors;
pub(crate) mod bare;
pub(crate) mod cutover;
mod digests;
pub(crate) mod forms;
pub(crate) mod note;
pub(crate) mod packed;
pub mod phase;
pub mod proof;
pub(crate) mod reserved;
mod stage;
pub mod stored;
pub mod way;
pub mod way_back;

use std::collections::BTreeMap;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use self::digests::Digests;
pub(crate) use self::forms::Current;
use self::forms::WriteLog;
pub(crate) use self::stage::{Records, Stage};
use self::way::{Recorded, Way};
use crate::analyse::rehearse::{Start, Step, statements};
use crate::connection::Equipment;
use crate::db::witness;
use crate::db::{self, DbError, Doing, KeyKind, Sql, SqliteVersion, Table};
use crate::job::application::sqlite_version;
use crate::job::options::RunOptions;
use crate::job::report::FillMethod;
use crate::job::triggers;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::text::name::SqlName;

/// The tables that every file has. Each is named `_dotfill_<name>_<n>`, where `n` is the file's number.
const TABLES: [&str; 6] = ["undo", "staged", "answers", "left", "rowids", "indexed_rowids"];

const UNDO_COLUMNS: &str = "id INTEGER PRIMARY KEY, position INTEGER, kind TEXT, \
    foreign_keys INTEGER, undone INTEGER DEFAULT 0, hash BLOB, data BLOB";

/// The state that a database stores for one SQL file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Ledger {
    pub n: i64,
    pub settings: Settings,
    /// The way in which the file runs, and the reason for it.
    pub way: Option<Recorded>,
    /// The work that the file has under way. Only the methods in [`stage`] change this field and `switched`.
    stage: Stage,
    /// The state of the file's last completed cut-over. It is kept from that cut-over's switch until another one
    /// begins.
    switched: Option<cutover::State>,
    /// The hashes of the text of the statements that are done and verified, in order.
    pub done: Digests,
    /// The id of the last record in the undo log whose rows were read back from their table and found correct.
    pub verified: i64,
    pub owed: Owed,
    pub undo: UndoFacts,
    /// One entry for each table on which the file has triggers that record the application's writes.
    pub write_logs: Vec<WriteLog>,
    /// Whether the file is an *exact purge*: one that deletes rows in batches, and treats the rows that the application
    /// writes meanwhile as plain SQL would. It neither spares nor reports a row merely because the application has
    /// written it.
    pub is_exact_purge: bool,
    /// A hash of the rows of each virtual table that the file copies, by table name. Such a table cannot have triggers,
    /// so [`crate::runner::conflicts::virtual_tables`] notices writes to it by that hash.
    pub virtual_digests: BTreeMap<String, String>,
    /// The position of the last statement that has begun to run the command `'optimize'` on a full-text index.
    pub merging: Option<usize>,
    /// For the most recent statements that update large tables: the statement's position, and whether it stores its
    /// rows by SQL or by editing pages. Only reports use this.
    pub fill_methods: Vec<(usize, FillMethod)>,
    pub remains: bare::Remains,
}

/// The choices that the options of a run have made for a file. Later commands keep them.
#[derive(Clone, Debug, Default, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "independent choices")]
pub(crate) struct Settings {
    /// The instant that `'now'` means in all of the file's statements.
    pub now: String,
    /// Whether the file keeps an undo log.
    pub keeps_undo: bool,
    /// Whether the file *closes* when it finishes, which drops its undo log and its triggers.
    pub closes: bool,
    /// Whether the file's updates are applied again to rows that the application writes (`--follow`).
    pub follows: bool,
    /// Whether each command runs the file anew, as with a nightly deletion of old rows, so that this run is one of
    /// many.
    pub repeats: bool,
    /// For a file that each command runs anew: whether its previous run ended during a cut-over, so that the rows
    /// copied by then were discarded.
    pub follows_lost_copy: bool,
    /// Whether the file runs with `--reversible`, so that its cut-over keeps the replaced tables for a rollback.
    pub is_reversible: bool,
    /// The `--foreign-keys` and `--double-quoted-text` that a run was given; later runs keep them.
    pub foreign_keys: Option<bool>,
    pub double_quoted_text: bool,
    /// The version of `SQLite` whose results the statements must give, if it differs from dotfill's own.
    sqlite: Option<SqliteVersion>,
    /// Whether the application's triggers are kept from firing, unless the options say otherwise.
    skips_triggers: bool,
    /// If the file has run together with other migrations as one *group*: that group's id. The group holds the file's
    /// undo log.
    pub group: Option<String>,
    /// A hash of all files of the command that began this file. That command has run files that depend on each other as
    /// one group, so none of its later files depends on this one.
    pub deploy: Option<String>,
}

/// The work that finished statements have left for later.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Owed {
    /// The positions of the statements in `done` whose indexes are not built yet: see [`crate::in_place::postponed`].
    pub postponed: Vec<usize>,
    /// The tables that the file has made replicated with cr-sqlite, and in which some existing rows do not yet have the
    /// change records that send them to other nodes.
    pub unpublished: Vec<String>,
    /// For `status`: how many change records the first table in `unpublished` has so far, and how many it needs.
    pub records_made: Option<(u64, u64)>,
    /// The derived columns of other migrations that are on tables which this file's cut-over replaces. Each is listed
    /// until the rows whose values the cut-over has outdated are flagged for recomputation.
    pub carried: Vec<forms::Carried>,
}

/// What a rollback needs to know in addition to the undo log.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct UndoFacts {
    /// The line of the first statement that has dropped a column, or a table that the file has not created.
    pub dropped_at: Option<usize>,
    /// Set if an earlier release's switch had kept the former rows of a table, and those could not be matched with the
    /// table's current rows when further statements ran. It is the name of that table.
    pub doubtful_table: Option<String>,
    /// The tables that the file has created, by their latest names.
    pub created: Vec<Created>,
    /// The columns that the file has added. The list is empty in a cut-over, whose copies and switch treat new columns
    /// like any other.
    pub added_columns: Vec<AddedColumn>,
    /// The positions of the statements that are known to have changed no orphans, which are rows whose parent row is
    /// missing ([`crate::runner::log::orphans`]).
    pub had_parents: Vec<i64>,
    pub missing_parents: forms::MissingParents,
    /// The positions of the statements that have written rows while the schema of a cr-sqlite table was being changed,
    /// so that cr-sqlite has not recorded those writes for other nodes.
    pub unrecorded: Vec<usize>,
    /// For a file that each command runs anew: the positions of the finished statements that have run in the same
    /// transactions as a `DELETE`, batch by batch.
    pub purged: Vec<usize>,
    /// The positions of the finished statements that have run in the same transactions as the next statement, batch by
    /// batch.
    pub joined: Vec<usize>,
    /// For a file that deletes rows: a hash, by table, of the rows that its rollback relies on
    /// ([relatives](crate::rollback::relatives)), such as the parents of the deleted rows. The hashes are stored when
    /// the file drops its triggers, so that a rollback can tell whether those rows have changed since.
    pub relatives: Option<BTreeMap<String, u64>>,
    /// The effects of the file's statements that their text does not show. It is `None` if they were not recorded.
    pub footprint: Option<bare::Footprint>,
    /// What the cut-over of a `--reversible` file has kept for its rollback: the replaced tables, and the logs of later
    /// writes.
    pub way_back: Option<way_back::Kept>,
    /// Whether the file's last rollback has stopped because something in the database prevents it. The user may then
    /// end the file with `dotfill forget`.
    pub is_blocked: bool,
    /// The number of rows in the undo log that come from an earlier run, whose rollback did not restore them.
    pub inherited_rows: u64,
}

/// A table that the file has created. Dropping such a table destroys nothing that a rollback would have to restore. A
/// rollback also adds such an entry when it drops a whole table or that table's new columns, so that it can skip their
/// records in the undo log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Created {
    pub table: SqlName,
    /// Two positions in the undo log: `since` is the id of the last record before the table got its name, and `until`
    /// is that of the last record before the table was dropped.
    pub since: i64,
    pub until: Option<i64>,
}

/// A column that the file has added, by the latest names of the table and the column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AddedColumn {
    table: SqlName,
    column: SqlName,
}

impl AddedColumn {
    pub fn is(&self, table: &str, column: &str) -> bool {
        self.table == table && self.column == column
    }

    /// Updates the list `all` for `ddl`, which may add a column, or rename a column or its table.
    pub fn follow(all: &mut Vec<Self>, ddl: &Ddl) {
        if let Ddl::AddColumn { table, column } = ddl {
            all.push(Self { table: table.clone(), column: column.clone() });
        }
        for added in all {
            match ddl {
                Ddl::RenameTable { from, to } if added.table == from => {
                    added.table.clone_from(to);
                }
                Ddl::RenameColumn { table, from, to } if added.is(table, from) => {
                    added.column.clone_from(to);
                }
                _ => {}
            }
        }
    }
}

/// A row of the undo log.
#[derive(Debug)]
pub(crate) struct Record {
    pub id: i64,
    /// The position of the statement that has written the record.
    pub position: i64,
    pub is_rows: bool,
    pub foreign_keys: bool,
    pub undone: usize,
    /// The record's content, or `None` if that does not match its hash.
    pub data: Option<Vec<u8>>,
}

impl Ledger {
    /// How the statement at `position` stores its rows. The result is empty unless that statement has begun to update a
    /// large table.
    pub fn fill_method(&self, position: usize) -> FillMethod {
        let found = self.fill_methods.iter().find(|(statement, _)| *statement == position);
        found.map_or_default(|(_, method)| method.clone())
    }

    /// The ledger of a file that has not begun. It saves the present time, which the file's statements get for
    /// `'now'`.
    pub fn new(conn: &Connection) -> Result<Self, DbError> {
        let now = conn.value("read the time", "SELECT strftime('%Y-%m-%d %H:%M:%f')", [])?;
        let settings = Settings { now, keeps_undo: true, ..Settings::default() };
        Ok(Self { settings, ..Self::default() })
    }

    /// Creates the ledger's row and the file's tables. The caller holds a write transaction.
    pub fn create(&mut self, conn: &Connection, id: &str) -> Result<(), DbError> {
        self.create_row(conn, id)?;
        self.create_tables(conn)?;
        self.save(conn)
    }

    /// Creates the ledger's row, which [`Self::save`] fills.
    pub fn create_row(&mut self, conn: &Connection, id: &str) -> Result<(), DbError> {
        let what = "create dotfill's tables";
        let scripts = "CREATE TABLE IF NOT EXISTS _dotfill_scripts \
                       (n INTEGER PRIMARY KEY, migration TEXT NOT NULL, state TEXT NOT NULL)";
        conn.execute_batch(scripts).doing(what)?;
        let insert =
            "INSERT INTO _dotfill_scripts (migration, state) VALUES (?1, '{}') RETURNING n";
        self.n = conn.value(what, insert, [id])?;
        Ok(())
    }

    pub fn create_tables(&self, conn: &Connection) -> Result<(), DbError> {
        self.create_tables_in(conn, "main")
    }

    pub fn create_tables_in(&self, conn: &Connection, schema: &str) -> Result<(), DbError> {
        let [undo, staged, answers, left, rowids, indexed] =
            TABLES.map(|name| format!("{schema}.{}", self.table(name)));
        conn.execute_batch(&format!(
            "CREATE TABLE {undo} ({UNDO_COLUMNS});
             CREATE TABLE {staged} (first INTEGER PRIMARY KEY, data BLOB);
             CREATE TABLE {answers} (position INTEGER, data BLOB);
             CREATE TABLE {left} (position INTEGER, line INTEGER, table_name TEXT, key TEXT, reason TEXT, \
                                  matches INTEGER, PRIMARY KEY (position, table_name, key)) WITHOUT ROWID;"
        ))
        .doing("create dotfill's tables")?;
        witness::create(conn, &rowids, false)?;
        witness::create(conn, &indexed, true)
    }

    pub fn drop_pins(&self, conn: &Connection) -> Result<(), DbError> {
        conn.execute_batch(&format!("DROP TABLE IF EXISTS {}", self.table("pins")))
            .doing("drop dotfill's tables")
    }

    /// Deletes the ledger's row, and drops whichever of the file's tables still exist.
    pub fn remove(&self, conn: &Connection) -> Result<(), DbError> {
        self.drop_records(conn)?;
        self.drop_notes(conn)?;
        self.drop_index_date(conn)?;
        let sql = "DELETE FROM _dotfill_scripts WHERE n = ?1";
        conn.run("drop dotfill's tables", sql, [self.n]).map(drop)
    }

    /// Drops the file's own tables. If the file is packed, deletes its rows in the tables that all files share instead.
    fn drop_records(&self, conn: &Connection) -> Result<(), DbError> {
        match self.stage {
            Stage::Finished(Records::Bare(_)) => Ok(()),
            Stage::Finished(Records::Packed) => packed::remove(conn, self.n),
            _ => self.drop_tables(conn),
        }
    }

    pub fn drop_tables(&self, conn: &Connection) -> Result<(), DbError> {
        self.drop_pins(conn)?;
        let drops = TABLES.map(|name| format!("DROP TABLE IF EXISTS {};", self.table(name)));
        conn.execute_batch(&drops.concat()).doing("drop dotfill's tables")
    }

    /// Records that `step` has taken effect. It is either the next statement, or one that was postponed.
    pub fn note_done(&mut self, step: &Step) {
        match self.owed.postponed.iter().position(|position| *position == step.position) {
            Some(at) => _ = self.owed.postponed.remove(at),
            None => self.push_done(step.statement.digest.clone()),
        }
    }

    /// Records the next statement as done, by its `digest`. During an own fill it records nothing, because the new
    /// columns still have temporary names, and no statement takes effect until they get their final ones.
    pub fn push_done(&mut self, digest: String) {
        if !self.has_reserved_columns() {
            self.done.push(digest);
        }
    }

    /// Whether the file, which has this number of `statements`, has taken effect completely.
    pub fn has_done_all(&self, statements: usize) -> bool {
        self.done.len() == statements && self.owed.postponed.is_empty() && self.own_fill().is_none()
    }

    /// If the running statement begins a purge: the state of the list of keys that the purge has selected for deletion
    /// ([`Current::picks`]).
    pub fn picks(&self) -> Option<&forms::Picks> {
        self.current()?.picks.as_ref()
    }

    /// The digests of the statements that have begun to take effect, and are not done.
    pub fn running(&self) -> &[String] {
        match self.current().filter(|_| !self.has_reserved_columns()) {
            Some(Current { picks: Some(picks), .. }) => &picks.digests,
            Some(_) if !self.sharing().is_empty() => self.sharing(),
            Some(current) => std::slice::from_ref(&current.digest),
            None => &[],
        }
    }

    /// If the running statement goes through a virtual table: the first and the last rowid that it has yet to visit
    /// ([`Current::virtual_rowids`]).
    pub fn virtual_rowids(&self) -> Option<(i64, i64)> {
        self.current()?.virtual_rowids
    }

    /// Whether the file keeps an undo log, and has not passed its point of no return by dropping a column or a table
    /// that it did not create.
    pub fn can_roll_back(&self) -> bool {
        self.settings.keeps_undo && self.undo.dropped_at.is_none()
    }

    /// Whether the file closes when it finishes, and has taken effect without keeping anything for a rollback.
    pub(crate) fn is_past_undo(&self) -> bool {
        self.settings.closes && !self.settings.keeps_undo && !self.done.is_empty()
    }

    /// Whether a run with these `options` closes the file.
    pub(crate) fn will_close(&self, options: &RunOptions) -> bool {
        self.settings.closes || options.close
    }

    /// Whether the file would take effect entirely in one transaction, and then drop its undo data. That transaction is
    /// a cut-over's switch, or the whole file under the lock.
    pub(crate) fn closes_in_one_step(&self) -> bool {
        self.settings.closes && self.done.is_empty() && self.current().is_none()
    }

    /// Whether the remaining statements of `file` only check or maintain the database.
    pub(crate) fn has_only_maintenance(&self, file: &Migration) -> bool {
        let mut rest = statements(file).iter().skip(self.done.len());
        rest.all(|statement| matches!(statement.action, Action::Afterwards(_)))
            && self.owed.postponed.is_empty()
            && self.own_fill().is_none()
    }

    /// Whether the unfinished file can be rolled back, so that a message may advise that.
    pub(crate) fn accepts_rollback(&self) -> bool {
        self.can_roll_back() || self.has_only_copies() || self.has_only_reserved_columns()
    }

    /// The part of an error message that tells the user how to undo the file `id`: by a rollback, or from a backup.
    pub(crate) fn advise_undo(&self, id: &str) -> String {
        if self.accepts_rollback() {
            format!("`dotfill rollback {id} --db FILE`")
        } else {
            "restore a backup".to_owned()
        }
    }

    /// Whether the file has triggers on the application's tables.
    pub(crate) fn holds_tables(&self) -> bool {
        !self.write_logs.is_empty() || matches!(self.stage, Stage::CuttingOver(_))
    }

    /// Whether the file runs with `--reversible` and has not taken effect yet, so that its cut-over must keep the
    /// replaced tables for a rollback.
    pub fn needs_way_back(&self) -> bool {
        self.settings.is_reversible && self.done.is_empty()
    }

    /// The entry for `table`, if the file has created that table and has not dropped it.
    pub fn created_mut(&mut self, table: &str) -> Option<&mut Created> {
        self.undo
            .created
            .iter_mut()
            .find(|created| created.until.is_none() && created.table == table)
    }

    /// Whether record `id` of the undo log is about a `table` that the file has created and dropped.
    pub fn is_discarded(&self, table: &str, id: i64) -> bool {
        self.undo.created.iter().any(|created| {
            created.table == table
                && created.since < id
                && created.until.is_some_and(|until| id <= until)
        })
    }

    /// Updates the list of tables that the file has created, and the line from which it can no longer be rolled back,
    /// just before `ddl` changes the schema. `line` is the line of that statement, and `record` is the last id in the
    /// undo log. Returns whether `ddl` drops a table that the file has created.
    pub fn note_schema_change(&mut self, ddl: &Ddl, line: usize, record: i64) -> bool {
        if self.way() != Some(Way::CutOver) {
            AddedColumn::follow(&mut self.undo.added_columns, ddl);
        }
        match (ddl, ddl.removes_from().and_then(|table| self.created_mut(table))) {
            (Ddl::Create { kind, name }, _) if kind == "table" => {
                self.undo.created.push(Created { table: name.clone(), since: record, until: None });
            }
            (Ddl::RenameTable { to, .. }, Some(created)) => {
                (created.table, created.since) = (to.clone(), record);
            }
            (Ddl::Drop { .. }, Some(created)) => {
                created.until = Some(record);
                return true;
            }
            (Ddl::Drop { kind, .. }, None) if kind != "table" => {}
            (Ddl::Drop { .. } | Ddl::DropColumn { .. }, _) => {
                self.undo.dropped_at = self.undo.dropped_at.or(Some(line));
            }
            _ => {}
        }
        false
    }

    /// The name of one of the file's own tables. For a packed file, returns a subquery that can be read in its place.
    pub fn table(&self, what: &str) -> String {
        match self.stage {
            Stage::Finished(Records::Bare(_)) => bare::source(what, self.n),
            Stage::Finished(Records::Packed) => packed::source(what, self.n),
            _ => format!("_dotfill_{what}_{}", self.n),
        }
    }

    /// The first of the file's own tables that no longer exists.
    pub fn missing_table(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        if self.is_bare() {
            return Ok(None);
        }
        let (shared, own) =
            (packed::TABLES.map(str::to_owned), TABLES.map(|name| self.table(name)));
        for table in if self.is_packed() { shared.to_vec() } else { own.to_vec() } {
            let temporary = db::schema::Objects::temporary(conn).named(&table);
            if !db::has_table(conn, &table)? && !temporary.exists()? {
                return Ok(Some(table));
            }
        }
        Ok(None)
    }

    /// Stores the choices in `options` that later commands must keep. The version of `SQLite` is fixed when the ledger
    /// is created, so that all rows get the same results.
    pub fn adopt(
        &mut self,
        conn: &Connection,
        id: &str,
        options: &RunOptions,
    ) -> Result<(), DbError> {
        if self.n == 0 {
            let version = db::application::imitated(sqlite_version(conn, options)?);
            self.settings.sqlite = Some(version).filter(|version| *version != SqliteVersion::own());
            self.settings.skips_triggers = triggers::are_skipped(conn, id, options)?;
            self.settings.deploy =
                options.sql.engine.deploy.clone().filter(|_| !options.sql.drop_anyway);
            self.settings.now =
                options.sql.engine.now.clone().unwrap_or(std::mem::take(&mut self.settings.now));
            self.settings.closes = true;
            self.undo.footprint.get_or_insert_default();
        }
        // An option can keep the file open only as long as the file still has its undo data.
        self.settings.closes &= !options.keep_file_open() || self.is_past_undo();
        self.settings.is_reversible |= options.sql.reversible && self.done.is_empty();
        self.settings.foreign_keys = options.sql.foreign_keys.or(self.settings.foreign_keys);
        self.settings.double_quoted_text |= options.sql.double_quoted_text;
        self.settings.skips_triggers = self.equipment(options).skips_triggers;
        Ok(())
    }

    pub fn equipment(&self, options: &RunOptions) -> Equipment {
        Equipment {
            now: self.settings.now.clone(),
            functions: options.functions.clone(),
            sqlite: self.settings.sqlite,
            has_clock_tables: self.is_altering(),
            skips_triggers: options.user_triggers_skipped
                || self.settings.skips_triggers && !options.user_triggers_allowed,
        }
    }

    /// Where the analysis of the file's remaining statements begins: the first one's position, and the connection
    /// settings that the run has chosen.
    pub fn start(&self) -> Start {
        Start {
            position: self.done.len(),
            has_begun: self.current().is_some(),
            foreign_keys: self.settings.foreign_keys,
            double_quoted_text: self.settings.double_quoted_text,
            sqlite: self.settings.sqlite,
        }
    }

    /// The record of the triggers and tables that log the application's writes to `table`, if the file has any.
    pub fn write_log(&self, table: &str) -> Option<&WriteLog> {
        self.write_logs.iter().find(|write_log| write_log.table == table)
    }

    /// Whether the rowids of `table` may have changed since the file began.
    pub fn was_renumbered(&self, conn: &Connection, table: &Table) -> Result<bool, DbError> {
        if table.key_kind != KeyKind::Rowid {
            return Ok(false);
        }
        let has_index = !table.is_keyless() || self.keeps_rowids(conn, &table.name)?;
        self.were_rowids_renumbered(conn, has_index)
    }

    /// Whether hidden rowids may have changed since the file began, in tables with an index or in those without one.
    pub fn were_rowids_renumbered(
        &self,
        conn: &Connection,
        has_index: bool,
    ) -> Result<bool, DbError> {
        witness::was_renumbered(
            conn,
            &self.table(if has_index { "indexed_rowids" } else { "rowids" }),
        )
    }

    /// Resets the *witness* tables: small tables of dotfill whose own rowids show whether a `VACUUM` has renumbered
    /// rowids. Does nothing if the file logs the application's writes or has undo records, because those may name the
    /// former rowids.
    pub fn renew_witnesses(&self, conn: &Connection) -> Result<(), DbError> {
        if self.write_logs.is_empty() && self.last_record(conn)? == 0 {
            witness::renew(conn, &self.table("rowids"))?;
            witness::renew(conn, &self.table("indexed_rowids"))?;
        }
        Ok(())
    }

    /// Appends a record to the undo log, and returns its id.
    pub fn append(
        &self,
        conn: &Connection,
        (position, foreign_keys): (usize, bool),
        kind: &str,
        data: &[u8],
    ) -> Result<i64, DbError> {
        let table = self.table("undo");
        let sql = format!("INSERT INTO {table} VALUES (NULL, ?1, ?2, ?3, 0, ?4, ?5)");
        let hash = blake3::hash(data);
        conn.run(
            "write the undo log",
            &sql,
            (position, kind, foreign_keys, hash.as_bytes(), data),
        )?;
        Ok(conn.last_insert_rowid())
    }

    /// The id of the last record in the undo log, or 0 if there is none.
    pub fn last_record(&self, conn: &Connection) -> Result<i64, DbError> {
        let sql = format!("SELECT coalesce(max(id), 0) FROM {}", self.table("undo"));
        conn.value("read the undo log", &sql, [])
    }

    pub fn record(&self, conn: &Connection, id: i64) -> Result<Option<Record>, DbError> {
        let sql = format!(
            "SELECT kind = 'rows', foreign_keys, undone, hash, data, position FROM {} WHERE id = ?1",
            self.table("undo")
        );
        conn.first("read the undo log", &sql, [id], |row| {
            let (hash, data) = (row.get_ref(3)?.as_blob().ok(), row.get_ref(4)?.as_blob().ok());
            let data =
                data.filter(|data| hash == Some(blake3::hash(data).as_bytes())).map(<[u8]>::to_vec);
            Ok(Record {
                id,
                position: row.get(5)?,
                is_rows: row.get(0)?,
                foreign_keys: row.get(1)?,
                undone: row.get(2)?,
                data,
            })
        })
    }

    /// A digest of the whole undo log, and its size in bytes.
    pub fn summarise_log(&self, conn: &Connection) -> Result<(String, u64), DbError> {
        let (mut hasher, mut bytes) = (blake3::Hasher::new(), 0);
        let sql =
            format!("SELECT hash, octet_length(data) FROM {} ORDER BY id", self.table("undo"));
        db::each_row(conn, ("read the undo log", &sql), [], &mut |row| {
            hasher.update(row.get_ref(0)?.as_bytes().unwrap_or_default());
            bytes += row.get::<_, Option<u64>>(1)?.unwrap_or_default();
            Ok(true)
        })?;
        Ok((hasher.finalize().to_hex().to_string(), bytes))
    }
}
