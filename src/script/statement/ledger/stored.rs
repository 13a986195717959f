//! The JSON of a [`Ledger`], in the column `state` of `_dotfill_scripts`. This module reads every version of the
//! format, and writes the current version.
//!
//! # Format (version 13)
//! [`Stored`] defines the keys. [`super::forms`], [`cutover`] and [`way_back`] define the nested objects.
//!
//! | version | what it adds |
//! |---|---|
//! | 2 | `is_packed` |
//! | 3 | version 2 of a [`cutover`], a flag of staged proposals, `table_ends`, `added_columns`, and the likenesses in blocks |
//! | 4 | `virtual_digests` |
//! | 5, 6, 7 | [`Current::virtual_rowids`]; [`Current::picks`]; [`cutover::Pass::renumbering`] |
//! | 8 | `is_altering` and `unpublished` |
//! | 9 | `postponed` and `void_after` |
//! | 10 | version 3 of blocks and of write logs, the logs of looked-up tables, the notes of moved rows and rebuilt tables, and [`way_back::Returned`] |
//! | 11 | `own_fill`, `sharing`, `is_exact_purge`, `is_bare`, and the names of groups among the keys of a purge |
//! | 12 | the table of its [notes](super::note) |
//! | 13 | `own_fill.digest` and `own_fill.reads_clock`: the [reserved](super::reserved) columns of a fill, and the hashes of its inputs |
//!
//! The other optional keys need no new version: a ledger that lacks such a key behaves as it did in the releases before
//! that key existed. `table_ends`, `fill_attempts` and the `differences` of a patched table are no longer read.
//!
//! The crates below this one cannot call this module, so they query a few keys in SQL: see `job/sharing.rs` and
//! `job/state/tidy.rs`. Between two jobs, `db/application` stores a key `application` in the same JSON; that key is not
//! part of the ledger.

use std::collections::BTreeMap;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::bare::{self, Left, Remains, WrittenRow};
use super::digests::Digests;
use super::forms::{self, Current, WriteLog};
use super::stage::{Batches, Records, Stage};
use super::way::{Cause, Recorded, Way};
use super::{AddedColumn, Created, Ledger, Owed, Settings, UndoFacts, cutover, way_back};
use crate::db::{self, DbError, Sql, SqliteVersion};
use crate::job::report::FillMethod;

const VERSION: u32 = 13;

/// The keys of the JSON, in their stored order. The fields of [`Ledger`] and of its parts document their meaning.
#[derive(Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the stored form")]
struct Stored {
    version: u32,
    now: String,
    keeps_undo: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    closes: bool,
    follows: bool,
    done: Digests,
    current: Option<Current>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    postponed: Vec<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    void_after: Option<i64>,
    dropped_at: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    moved_parent: Option<String>,
    #[serde(rename = "watches")]
    write_logs: Vec<WriteLog>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    own_fill: Option<forms::OwnFill>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sharing: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    virtual_digests: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    way: Option<StoredWay>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cutover: Option<cutover::State>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_altering: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unpublished: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unrecorded: Vec<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    records_made: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_reversible: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    way_back: Option<way_back::Kept>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deploy: Option<String>,
    verified: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    foreign_keys: Option<bool>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    double_quoted_text: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    created: Vec<Created>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    added_columns: Vec<AddedColumn>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    had_parents: Vec<i64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fill_methods: Vec<(usize, FillMethod)>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    repeats: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    purged: Vec<usize>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    joined: Vec<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    relatives: Option<BTreeMap<String, u64>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_exact_purge: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    follows_lost_copy: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    missing_parents: forms::MissingParents,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    carried: Vec<forms::Carried>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    merging: Option<usize>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_blocked: bool,
    #[serde(default, skip_serializing_if = "is_zero")]
    inherited_rows: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_packed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_bare: bool,
    #[serde(default, skip_serializing_if = "StoredRemains::is_empty")]
    remains: StoredRemains,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    footprint: Option<bare::Footprint>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sqlite: Option<SqliteVersion>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    skips_triggers: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The stored form of a [`Recorded`] way. Releases up to 2026-12.6 wrote no `cause`.
#[derive(Serialize, Deserialize)]
struct StoredWay {
    way: Way,
    line: Option<usize>,
    reason: String,
    cause: Option<Cause>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct StoredRemains {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    left: Vec<Left>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<WrittenRow>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_safe_to_repeat: bool,
}

impl StoredRemains {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl From<StoredWay> for Recorded {
    fn from(StoredWay { way, line, reason, cause }: StoredWay) -> Self {
        let cause = cause.unwrap_or_else(|| match line {
            None => Cause::File,
            // Release 2026-12.6 recorded this cause only in the words of its reason.
            Some(_) if reason.ends_with("which the file converts") => Cause::MixedValues,
            Some(_) => Cause::Statement,
        });
        Self { way, line, reason, cause }
    }
}

impl From<Recorded> for StoredWay {
    fn from(Recorded { way, line, reason, cause }: Recorded) -> Self {
        Self { way, line, reason, cause: Some(cause) }
    }
}

impl Stored {
    /// Builds the ledger's stage from the JSON keys that describe it, and removes their values. A cut-over that has
    /// already taken effect stays in `cutover`. An error says which keys contradict each other.
    fn take_stage(&mut self) -> Result<Stage, &'static str> {
        let batches = Batches {
            current: self.current.take(),
            sharing: std::mem::take(&mut self.sharing),
            void_after: self.void_after,
            own_fill: self.own_fill.take(),
        };
        let mut stage = if self.is_altering {
            Stage::Altering(batches, None)
        } else {
            Stage::in_place(batches)
        };
        if let Some(state) = self.cutover.take_if(|state| state.stage != cutover::Stage::Switched) {
            stage = stage
                .with_copies(state)
                .ok_or("it cuts over as a whole, and also runs in place")?;
        }
        let left = std::mem::take(&mut self.remains.left);
        match (self.is_packed, self.is_bare) {
            (false, true) => Err("it is bare, but has tables of its own"),
            (_, false) if !left.is_empty() => Err("it has two lists of rows that were left alone"),
            (false, false) => Ok(stage),
            (true, _) if !stage.can_finish() => Err("it is finished, but has work under way"),
            (true, false) => Ok(Stage::Finished(Records::Packed)),
            (true, true) => Ok(Stage::Finished(Records::Bare(left))),
        }
    }

    fn into_ledger(mut self, n: i64) -> Result<Ledger, &'static str> {
        let stage = self.take_stage()?;
        let StoredRemains { history, is_safe_to_repeat, .. } = self.remains;
        Ok(Ledger {
            n,
            settings: Settings {
                now: self.now,
                keeps_undo: self.keeps_undo,
                closes: self.closes,
                follows: self.follows,
                repeats: self.repeats,
                follows_lost_copy: self.follows_lost_copy,
                is_reversible: self.is_reversible,
                foreign_keys: self.foreign_keys,
                double_quoted_text: self.double_quoted_text,
                sqlite: self.sqlite,
                skips_triggers: self.skips_triggers,
                group: self.group,
                deploy: self.deploy,
            },
            way: self.way.map(Recorded::from),
            stage,
            switched: self.cutover,
            owed: Owed {
                postponed: self.postponed,
                unpublished: self.unpublished,
                records_made: self.records_made,
                carried: self.carried,
            },
            undo: UndoFacts {
                dropped_at: self.dropped_at,
                doubtful_table: self.moved_parent,
                created: self.created,
                added_columns: self.added_columns,
                had_parents: self.had_parents,
                missing_parents: self.missing_parents,
                unrecorded: self.unrecorded,
                purged: self.purged,
                joined: self.joined,
                relatives: self.relatives,
                footprint: self.footprint,
                way_back: self.way_back,
                is_blocked: self.is_blocked,
                inherited_rows: self.inherited_rows,
            },
            done: self.done,
            verified: self.verified,
            write_logs: self.write_logs,
            is_exact_purge: self.is_exact_purge,
            virtual_digests: self.virtual_digests,
            merging: self.merging,
            fill_methods: self.fill_methods,
            remains: Remains { history, is_safe_to_repeat },
        })
    }
}

impl From<Ledger> for Stored {
    fn from(ledger: Ledger) -> Self {
        let (is_altering, is_packed, is_bare) =
            (ledger.is_altering(), ledger.is_packed(), ledger.is_bare());
        let Ledger { settings, owed, undo, remains, .. } = ledger;
        let (batches, copies, left) = match ledger.stage {
            Stage::Idle | Stage::Finished(Records::Packed) => (None, None, Vec::new()),
            Stage::InPlace(batches) => (Some(batches), None, Vec::new()),
            Stage::Rebuilding(batches, state) => (Some(batches), Some(state), Vec::new()),
            Stage::Altering(batches, state) => (Some(batches), state, Vec::new()),
            Stage::CuttingOver(state) | Stage::Discarding(state) => (None, Some(state), Vec::new()),
            Stage::Finished(Records::Bare(left)) => (None, None, left),
        };
        let Batches { current, sharing, void_after, own_fill } = batches.unwrap_or_default();
        let Remains { history, is_safe_to_repeat } = remains;
        Self {
            version: VERSION,
            current,
            sharing,
            void_after,
            own_fill,
            is_altering,
            is_packed,
            is_bare,
            cutover: copies.map(|state| *state).or(ledger.switched),
            way: ledger.way.map(StoredWay::from),
            remains: StoredRemains { left, history, is_safe_to_repeat },
            done: ledger.done,
            verified: ledger.verified,
            write_logs: ledger.write_logs,
            is_exact_purge: ledger.is_exact_purge,
            virtual_digests: ledger.virtual_digests,
            merging: ledger.merging,
            fill_methods: ledger.fill_methods,
            now: settings.now,
            keeps_undo: settings.keeps_undo,
            closes: settings.closes,
            follows: settings.follows,
            repeats: settings.repeats,
            follows_lost_copy: settings.follows_lost_copy,
            is_reversible: settings.is_reversible,
            foreign_keys: settings.foreign_keys,
            double_quoted_text: settings.double_quoted_text,
            sqlite: settings.sqlite,
            skips_triggers: settings.skips_triggers,
            group: settings.group,
            deploy: settings.deploy,
            dropped_at: undo.dropped_at,
            moved_parent: undo.doubtful_table,
            created: undo.created,
            added_columns: undo.added_columns,
            had_parents: undo.had_parents,
            missing_parents: undo.missing_parents,
            unrecorded: undo.unrecorded,
            purged: undo.purged,
            joined: undo.joined,
            relatives: undo.relatives,
            footprint: undo.footprint,
            way_back: undo.way_back,
            is_blocked: undo.is_blocked,
            inherited_rows: undo.inherited_rows,
            postponed: owed.postponed,
            unpublished: owed.unpublished,
            records_made: owed.records_made,
            carried: owed.carried,
        }
    }
}

impl Ledger {
    /// The ledgers of all files, with their ids.
    pub fn all(conn: &Connection) -> Result<Vec<(String, Self)>, DbError> {
        Self::select(conn, "?1 IS NULL", None)
    }

    /// Like [`Self::all`], but without the finished files that no longer have tables or triggers of their own (*packed*
    /// files).
    pub fn unpacked(conn: &Connection) -> Result<Vec<(String, Self)>, DbError> {
        Self::select(conn, "NOT instr(state, ?1)", Some(r#""is_packed":true"#))
    }

    pub fn read(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        // The table has no index, and the file that is asked for is usually among the newest.
        Ok(Self::select(conn, "migration = ?1 ORDER BY n DESC LIMIT 1", Some(id))?
            .pop()
            .map(|(_, ledger)| ledger))
    }

    fn select(
        conn: &Connection,
        condition: &str,
        value: Option<&str>,
    ) -> Result<Vec<(String, Self)>, DbError> {
        if !db::has_table(conn, "_dotfill_scripts")? {
            return Ok(Vec::new());
        }
        let (what, path) = ("read the state of SQL files", conn.path().unwrap_or_default());
        let is_later = format!(
            "state ->> 'version' > {VERSION} OR state ->> '$.cutover.version' > {} \
             OR state ->> '$.way_back.version' > {}",
            cutover::VERSION,
            way_back::VERSION
        );
        let sql = format!(
            "SELECT n, migration, state, ({is_later}) IS TRUE FROM _dotfill_scripts WHERE {condition}"
        );
        let rows = conn.all(what, &sql, [value], |row| {
            let stored = if row.get(3)? { None } else { Some(db::json_column(row, 2)?) };
            let (number, id) = (row.get(0)?, row.get(1)?);
            Ok(stored.map(|stored| (number, id, stored)))
        })?;
        let Some(rows) = rows.into_iter().collect::<Option<Vec<(i64, String, Stored)>>>() else {
            let problem = "a later release of dotfill has run a SQL file on it";
            return Err(DbError::unusable(path, problem, "upgrade dotfill"));
        };
        let convert = |(number, id, stored): (i64, String, Stored)| match stored.into_ledger(number)
        {
            Ok(ledger) => Ok((id, ledger)),
            Err(why) => Err(DbError::unusable(
                path,
                format!("table _dotfill_scripts contradicts itself about migration {id}: {why}"),
                "restore that row from a backup; if nobody has edited it, please report this with the row",
            )),
        };
        rows.into_iter().map(convert).collect()
    }

    pub fn save(&self, conn: &Connection) -> Result<(), DbError> {
        let rest = Stored { done: Digests::default(), ..self.clone().into() };
        let state = self.done.inserted_into(serde_json::to_string(&rest).unwrap_or_default());
        let sql = "UPDATE _dotfill_scripts SET state = ?2 WHERE n = ?1";
        conn.run("write the checkpoint", sql, (self.n, state)).map(drop)
    }
}

/// Reads every file's ledger, and writes it back in the current version of the format. Tests check that this changes no
/// fact.
pub fn rewrite_ledgers(conn: &Connection) -> Result<(), DbError> {
    Ledger::all(conn)?.iter().try_for_each(|(_, ledger)| ledger.save(conn))
}

/// Raises the stored version of file `n`'s ledger, so that earlier releases refuse it. The file is about to get a table
/// that those releases do not know.
pub(super) fn raise_version(conn: &Connection, n: i64) -> Result<(), DbError> {
    let sql = "UPDATE _dotfill_scripts SET state = json_set(state, '$.version', ?2) \
               WHERE n = ?1 AND state ->> 'version' < ?2";
    conn.run("upgrade the state of a SQL file", sql, (n, VERSION)).map(drop)
}

/// The SQL of a table-valued function that gives one JSON array for each row that file number `n` has skipped and
/// reported. The file must be *bare*, which means that it keeps that list in its row of `_dotfill_scripts`.
pub(super) fn left_rows_sql(n: i64) -> String {
    format!("json_each((SELECT state FROM _dotfill_scripts WHERE n = {n}), '$.remains.left')")
}

/// The statement that makes the ledger of file `id` forget the row that the file has written to a migration tool's
/// history table ([`Remains::history`]).
pub(crate) fn forget_history_sql(id: &str) -> String {
    format!(
        "UPDATE _dotfill_scripts SET state = json_remove(state, '$.remains.history') WHERE migration = {}",
        db::quote::text(id)
    )
}
