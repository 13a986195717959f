//! The rows of `_dotfill_migrations` and `_dotfill_changes`, typed.

use rusqlite::types::Type;
use rusqlite::{Connection, Row};
use serde::{Deserialize, Serialize};

use crate::db::marker::{check_proof, mark_proof};
use crate::db::{DbError, Doing, Position, Sql};
use crate::job::earlier::state::source;
use crate::text::name::SqlName;

words! {
    /// Where a migration or one of its changes stands.
    pub enum Phase {
        /// Rows are being filled, or were when the job stopped: resumable.
        Filling = "filling",
        /// Every row was filled and verified; writes by others are noted and derived again.
        Following = "following",
        /// Drained, verified, no longer followed.
        Closed = "closed",
        /// Deltas that another replica exported are being written, or were when the job stopped:
        /// resumable. Nothing is derived here.
        Applying = "applying",
        /// Every row of the deltas was written and found in the data, is a user's, or waits for its row
        /// to arrive. Sources are not followed; a later `apply` or `run` continues from here.
        Applied = "applied",
        /// Our cells are being set back to NULL: resumable.
        RollingBack = "rolling-back",
        /// Our cells are NULL again and nothing is followed.
        RolledBack = "rolled-back",
        /// A row could not be derived; the reason is in the events. Repeating the command retries.
        Failed = "failed",
    }
}

/// One row of `_dotfill_migrations`.
#[derive(Clone, Debug)]
pub struct MigrationRow {
    /// The migration's id.
    pub id: String,
    /// The digest of the file's meaning when it was first run.
    pub digest: Vec<u8>,
    /// The file's text when it was first run.
    pub text: String,
    /// Its phase.
    pub phase: Phase,
    /// The last proof, as JSON, if there was one.
    pub proof: Option<String>,
}

impl MigrationRow {
    /// The row of one migration.
    pub fn read(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        let Some(table) = source(conn, "_dotfill_migrations")? else { return Ok(None) };
        let sql = format!("SELECT id, digest, text, phase, proof FROM {table} WHERE id = ?1");
        let what = format!("read the state of migration {id}");
        let row = conn.first(&what, &sql, [id], Self::from_row)?;
        check_proof(conn, row.as_ref().and_then(|row| row.proof.as_deref()))?;
        Ok(row)
    }

    /// The text of one migration; empty if it has not run.
    #[doc(hidden, alias = "internal")]
    pub fn read_text(conn: &Connection, id: &str) -> Result<String, DbError> {
        Ok(Self::read(conn, id)?.map_or_default(|row| row.text))
    }

    /// The ids of all migrations, sorted.
    #[doc(hidden, alias = "internal")]
    pub fn ids(conn: &Connection) -> Result<Vec<String>, DbError> {
        let Some(table) = source(conn, "_dotfill_migrations")? else { return Ok(Vec::new()) };
        let sql = format!("SELECT id FROM {table}");
        let mut ids: Vec<String> = conn.all("read the migrations", &sql, [], |row| row.get(0))?;
        // In a UTF-16 database, `ORDER BY` has another order.
        ids.sort_unstable();
        Ok(ids)
    }

    /// The rows of all migrations, by id.
    pub fn all(conn: &Connection) -> Result<Vec<Self>, DbError> {
        let Some(table) = source(conn, "_dotfill_migrations")? else { return Ok(Vec::new()) };
        let sql = format!(
            "SELECT id, digest, text, phase, proof FROM {table} WHERE id <> '' ORDER BY id"
        );
        let rows = conn.all("read the migrations", &sql, [], Self::from_row)?;
        rows.iter().try_for_each(|row| check_proof(conn, row.proof.as_deref()))?;
        Ok(rows)
    }

    /// The migrations with this digest that are not rolled back.
    #[doc(hidden, alias = "internal")]
    pub fn ids_with_digest(conn: &Connection, digest: &[u8]) -> Result<Vec<String>, DbError> {
        let Some(table) = source(conn, "_dotfill_migrations")? else { return Ok(Vec::new()) };
        let sql = format!("SELECT id FROM {table} WHERE digest = ?1 AND phase <> ?2 ORDER BY id");
        conn.all("read the migrations", &sql, (digest, Phase::RolledBack), |row| row.get(0))
    }

    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            id: row.get(0)?,
            digest: row.get(1)?,
            text: row.get(2)?,
            phase: row.get(3)?,
            proof: row.get(4)?,
        })
    }

    /// Adds the row, at the beginning of `phase`.
    pub fn insert(
        conn: &Connection,
        id: &str,
        digest: &[u8],
        text: &str,
        phase: Phase,
    ) -> Result<(), DbError> {
        conn.execute(
            "INSERT INTO _dotfill_migrations (id, digest, text, phase, sqlite_version, \
             dotfill_version) VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
            (id, digest, text, phase, rusqlite::version(), env!("CARGO_PKG_VERSION")),
        )
        .doing(format!("record migration {id}"))?;
        Ok(())
    }

    /// Moves the migration to `phase`, and keeps a proof where there is a new one.
    pub fn set_phase(
        conn: &Connection,
        id: &str,
        phase: Phase,
        proof: Option<&str>,
    ) -> Result<(), DbError> {
        conn.execute(
            "UPDATE _dotfill_migrations SET phase = ?2, proof = coalesce(?3, proof) WHERE id = ?1",
            (id, phase, proof.map(mark_proof)),
        )
        .doing(format!("record the phase of migration {id}"))?;
        Ok(())
    }
}

/// What was done for one change, summed over all runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counters {
    /// Rows that the fill has passed, written or not.
    pub rows_passed: u64,
    /// Cells that we wrote.
    pub rows_written: u64,
    /// Rows left as they were because their expression failed (`on_error = "skip"`).
    pub rows_skipped: u64,
    /// Change records that we published.
    pub change_records_written: u64,
}

impl std::ops::AddAssign for Counters {
    fn add_assign(&mut self, other: Self) {
        self.rows_passed += other.rows_passed;
        self.rows_written += other.rows_written;
        self.rows_skipped += other.rows_skipped;
        self.change_records_written += other.change_records_written;
    }
}

words! {
    /// The kind of a change. It is recorded when the change begins.
    #[non_exhaustive]
    pub enum ChangeKind {
        /// Every row gets a derived value in one column.
        Column = "column",
        /// A list or a child table becomes a set that supports removal.
        Set = "or_set",
        /// An index is built.
        Index = "index",
        /// A statement of a `.sql` file is run once.
        Statement = "statement",
    }
}

/// A column that a change derives its values from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(String, String)", into = "(String, String)")]
pub struct Dependency {
    /// The table, unquoted.
    pub table: SqlName,
    /// The column, unquoted.
    pub column: SqlName,
}

impl Dependency {
    /// One dependency for each of the `columns` of `table`.
    pub fn on(table: &str, columns: &[String]) -> Vec<Self> {
        columns.iter().map(|column| (table.to_owned(), column.clone()).into()).collect()
    }

    /// Whether this is the given column. Names are compared as `SQLite` compares them.
    pub fn is(&self, table: &str, column: &str) -> bool {
        self.table == table && self.column == column
    }
}

impl From<(String, String)> for Dependency {
    fn from((table, column): (String, String)) -> Self {
        Self { table: table.into(), column: column.into() }
    }
}

impl From<Dependency> for (String, String) {
    fn from(Dependency { table, column }: Dependency) -> Self {
        (table.into(), column.into())
    }
}

/// One row of `_dotfill_changes`.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts, each a column")]
pub struct ChangeRow {
    /// Its number in this database.
    pub n: i64,
    /// Its migration.
    pub migration: String,
    /// Its position in the file, from 0.
    pub position: usize,
    /// Its kind.
    pub kind: ChangeKind,
    /// The columns whose writes its triggers track; empty if it derives nothing on this replica.
    pub reads: Vec<Dependency>,
    /// The table.
    pub table: String,
    /// The target column.
    pub column: String,
    /// The strategy that was chosen when it was first run.
    pub strategy: Strategy,
    /// Its phase.
    pub phase: Phase,
    /// Whether we added the column.
    pub column_added: bool,
    /// Whether its values were written to a plain table. If that is a CRR now, the operator has to decide.
    pub was_plain: bool,
    /// True once the cells that users wrote before us are known.
    pub seeded: bool,
    /// True once the fill has passed the last row.
    pub filled: bool,
    /// Whether NULLs with a clock row were found, whose clock rows the fill has to look at.
    pub null_clocks: bool,
    /// The last key passed, in [`crate::db::Position`]'s text form.
    pub checkpoint: Option<String>,
    /// `PRAGMA schema_version` when the checkpoint was written.
    pub checkpoint_schema: Option<i64>,
    /// Rows of the table when the fill began.
    pub rows_total: u64,
    /// What was done so far.
    pub counters: Counters,
}

const CHANGE_COLUMNS: &str = "n, migration, position, table_name, column_name, strategy, phase, \
    column_added, seeded, filled, null_clocks, checkpoint, checkpoint_schema, rows_total, \
    rows_passed, rows_written, rows_skipped, change_records_written, kind, reads, was_plain";

impl ChangeRow {
    /// The position in the table that the checkpoint names, if it names one.
    #[doc(hidden, alias = "internal")]
    pub fn checkpoint_position(&self) -> Option<Position> {
        self.checkpoint.as_deref().and_then(Position::from_text)
    }

    /// A new change of kind [`ChangeKind::Column`], without dependencies.
    pub fn new(n: i64, migration: &str, position: usize, table: &str, column: &str) -> Self {
        Self {
            n,
            migration: migration.to_owned(),
            position,
            kind: ChangeKind::Column,
            reads: Vec::new(),
            table: table.to_owned(),
            column: column.to_owned(),
            strategy: Strategy::Derive,
            phase: Phase::Filling,
            column_added: false,
            was_plain: false,
            seeded: true,
            filled: false,
            null_clocks: false,
            checkpoint: None,
            checkpoint_schema: None,
            rows_total: 0,
            counters: Counters::default(),
        }
    }

    /// The counters of a statement that runs in batches. It has no column and no strategy; the stored row keeps its
    /// verb in `column_name`.
    #[doc(hidden, alias = "internal")]
    pub fn for_statement(migration: &str, position: usize, table: &str, verb: &str) -> Self {
        Self { kind: ChangeKind::Statement, ..Self::new(0, migration, position, table, verb) }
    }

    /// What a statement does to its table; `None` for the changes of a TOML file.
    #[doc(hidden, alias = "internal")]
    pub fn verb(&self) -> Option<&str> {
        (self.kind == ChangeKind::Statement).then_some(&self.column)
    }

    /// The changes of a migration that are columns, sets or indexes, in order.
    #[doc(hidden, alias = "internal")]
    pub fn derived(conn: &Connection, migration: &str) -> Result<Vec<Self>, DbError> {
        let mut changes = Self::of(conn, migration)?;
        changes.retain(|change| change.verb().is_none());
        Ok(changes)
    }

    /// The derived columns of all migrations that are not rolled back.
    #[doc(hidden, alias = "internal")]
    pub fn all_columns(conn: &Connection) -> Result<Vec<Self>, DbError> {
        Self::all_of_kind(conn, ChangeKind::Column)
    }

    /// The same for the changes of any `kind`.
    #[doc(hidden, alias = "internal")]
    pub fn all_of_kind(conn: &Connection, kind: ChangeKind) -> Result<Vec<Self>, DbError> {
        let Some(table) = source(conn, "_dotfill_changes")? else { return Ok(Vec::new()) };
        let sql = format!(
            "SELECT {CHANGE_COLUMNS} FROM {table} WHERE kind = ?1 AND phase <> ?2 ORDER BY n"
        );
        conn.all("read the changes", &sql, (kind, Phase::RolledBack), Self::from_row)
    }

    /// The changes of a migration, in order.
    pub fn of(conn: &Connection, migration: &str) -> Result<Vec<Self>, DbError> {
        let Some(table) = source(conn, "_dotfill_changes")? else { return Ok(Vec::new()) };
        let sql =
            format!("SELECT {CHANGE_COLUMNS} FROM {table} WHERE migration = ?1 ORDER BY position");
        conn.all(
            &format!("read the changes of migration {migration}"),
            &sql,
            [migration],
            Self::from_row,
        )
    }

    /// The change of a migration at `position`.
    #[doc(hidden, alias = "internal")]
    pub fn at(
        conn: &Connection,
        migration: &str,
        position: usize,
    ) -> Result<Option<Self>, DbError> {
        let Some(table) = source(conn, "_dotfill_changes")? else { return Ok(None) };
        let sql =
            format!("SELECT {CHANGE_COLUMNS} FROM {table} WHERE migration = ?1 AND position = ?2");
        Ok(conn.all("read a change", &sql, (migration, position), Self::from_row)?.pop())
    }

    /// The change with the number `n`.
    #[doc(hidden, alias = "internal")]
    pub fn numbered(conn: &Connection, n: i64) -> Result<Option<Self>, DbError> {
        let sql = format!("SELECT {CHANGE_COLUMNS} FROM _dotfill_changes WHERE n = ?1");
        conn.first("read a change", &sql, [n], Self::from_row)
    }

    /// The rows that the other changes of its migration have passed, and have in all.
    #[doc(hidden, alias = "internal")]
    pub fn rows_of_others(&self, conn: &Connection) -> Result<(u64, u64), DbError> {
        let sql = "SELECT coalesce(sum(iif(filled, rows_total, rows_passed)), 0), coalesce(sum(rows_total), 0) \
                   FROM _dotfill_changes WHERE migration = ?1 AND n <> ?2";
        conn.query_row(sql, (&self.migration, self.n), |row| row.try_into()).doing("count rows")
    }

    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        let reads = serde_json::from_str(&row.get::<_, String>(19)?);
        let invalid =
            |why| rusqlite::Error::FromSqlConversionFailure(19, Type::Text, Box::new(why));
        Ok(Self {
            n: row.get(0)?,
            kind: row.get(18)?,
            reads: reads.map_err(invalid)?,
            migration: row.get(1)?,
            position: row.get(2)?,
            table: row.get(3)?,
            column: row.get(4)?,
            strategy: row.get(5)?,
            phase: row.get(6)?,
            column_added: row.get(7)?,
            was_plain: row.get(20)?,
            seeded: row.get(8)?,
            filled: row.get(9)?,
            null_clocks: row.get(10)?,
            checkpoint: row.get(11)?,
            checkpoint_schema: row.get(12)?,
            rows_total: row.get(13)?,
            counters: Counters {
                rows_passed: row.get(14)?,
                rows_written: row.get(15)?,
                rows_skipped: row.get(16)?,
                change_records_written: row.get(17)?,
            },
        })
    }

    /// Adds the row.
    pub fn insert(&self, conn: &Connection) -> Result<(), DbError> {
        conn.execute(
            "INSERT INTO _dotfill_changes (n, migration, position, table_name, column_name, \
             strategy, phase, column_added, seeded, filled, rows_total, kind, reads, was_plain) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14)",
            rusqlite::params![
                self.n,
                self.migration,
                self.position,
                self.table,
                self.column,
                self.strategy,
                self.phase,
                self.column_added,
                self.seeded,
                self.filled,
                self.rows_total,
                self.kind,
                self.reads_json(),
                self.was_plain,
            ],
        )
        .doing("record the change")?;
        Ok(())
    }

    /// Records new dependencies, when a replica that applied deltas begins to derive.
    #[doc(hidden, alias = "internal")]
    pub fn save_reads(&self, conn: &Connection) -> Result<(), DbError> {
        let sql = "UPDATE _dotfill_changes SET reads = ?2 WHERE n = ?1";
        conn.run("record what the change reads", sql, (self.n, self.reads_json())).map(drop)
    }

    fn reads_json(&self) -> String {
        serde_json::to_string(&self.reads).unwrap_or_default()
    }

    /// Removes the row of a change of which nothing is left.
    pub fn remove(&self, conn: &Connection) -> Result<(), DbError> {
        conn.execute("DELETE FROM _dotfill_changes WHERE n = ?1", [self.n])
            .doing("forget the change")?;
        Ok(())
    }

    /// Cells that were written for a migration, over all runs.
    pub fn rows_written(conn: &Connection, migration: &str) -> Result<u64, DbError> {
        Ok(Self::of(conn, migration)?.iter().map(|change| change.counters.rows_written).sum())
    }

    /// Writes back everything that may change while the job runs.
    pub fn save(&self, conn: &Connection) -> Result<(), DbError> {
        let counters = self.counters;
        conn.run(
            "write the checkpoint",
            "UPDATE _dotfill_changes SET phase = ?2, seeded = ?3, filled = ?4, null_clocks = ?5, \
             checkpoint = ?6, checkpoint_schema = ?7, rows_passed = ?8, rows_written = ?9, \
             rows_skipped = ?10, change_records_written = ?11, rows_total = ?12, was_plain = ?13 \
             WHERE n = ?1",
            rusqlite::params![
                self.n,
                self.phase,
                self.seeded,
                self.filled,
                self.null_clocks,
                self.checkpoint,
                self.checkpoint_schema,
                counters.rows_passed,
                counters.rows_written,
                counters.rows_skipped,
                counters.change_records_written,
                self.rows_total,
                self.was_plain,
            ],
        )?;
        Ok(())
    }
}

words! {
    /// How values reach the cells.
    pub enum Strategy {
        /// A generated column: nothing is written.
        Generated = "generated",
        /// The value is NULL or the declared default: nothing is written.
        Default = "default",
        /// Each replica writes the cells that it derives, without change records.
        Derive = "derive",
        /// Cells are written with change records of a publisher site at version 0.
        Replicate = "replicate",
    }
}

impl Strategy {
    /// Whether cells are written, and therefore noted and followed.
    pub const fn writes_cells(self) -> bool {
        matches!(self, Self::Derive | Self::Replicate)
    }
}

/// How far the fill of some changes is, from 0 to 100.
#[expect(clippy::cast_precision_loss, reason = "a percentage for people")]
pub fn percent(changes: &[ChangeRow]) -> f64 {
    let (mut done, mut total) = (0_u64, 0_u64);
    for change in changes {
        let rows = change.rows_total.max(1);
        total += rows;
        done += if change.filled { rows } else { change.counters.rows_passed.min(rows - 1) };
    }
    if total == 0 { 0.0 } else { 100.0 * done as f64 / total as f64 }
}

impl Phase {
    /// Where a migration stands; `None` if the database has never run it.
    pub fn of(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        Ok(MigrationRow::read(conn, id)?.map(|row| row.phase))
    }
}
