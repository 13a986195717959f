//! The row of `_dotfill_rebuilds`, and the removal of what a rebuild has in the database.

use rusqlite::Connection;

use crate::db::quote::list;
use crate::db::{self, DbError, Doing, Position, Sql, Table};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::wal::checkpointing;

const WHAT: &str = "remove the copy of a table";

/// The tables of a rebuild, without their number.
const TABLES: [&str; 7] =
    ["retired", "shadow", "mapped", "ignored", "parents", "changed", "witness"];

words! {
    /// How far a rebuild is.
    pub enum Stage {
        /// Rows up to the checkpoint are in the shadow, or are noted.
        Copying = "copying",
        /// All rows are in the shadow, or are noted.
        Copied = "copied",
        /// It is swapped or given up, and only our own tables are left to be emptied.
        Ending = "ending",
    }
}

/// One row of `_dotfill_rebuilds`.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub n: i64,
    pub digest: String,
    pub checkpoint: Option<Position>,
    pub rows_passed: u64,
    pub stage: Stage,
}

impl Progress {
    pub fn read(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        if !db::has_table(conn, "_dotfill_rebuilds")? {
            return Ok(None);
        }
        let sql = "SELECT n, digest, checkpoint, rows_passed, stage FROM _dotfill_rebuilds WHERE migration = ?1";
        conn.first("read the state of a rebuild", sql, [id], |row| {
            let (n, digest, checkpoint, rows_passed, stage): (_, _, Option<String>, _, _) =
                row.try_into()?;
            Ok(Self {
                n,
                digest,
                checkpoint: checkpoint.as_deref().and_then(Position::from_text),
                rows_passed,
                stage,
            })
        })
    }

    pub fn create(
        conn: &Connection,
        id: &str,
        source: &str,
        digest: &str,
    ) -> Result<Self, DbError> {
        let what = "record a rebuild";
        let table = "CREATE TABLE IF NOT EXISTS _dotfill_rebuilds (/* version 1 */ n INTEGER PRIMARY KEY, migration TEXT, \
                     source TEXT, digest TEXT, checkpoint TEXT, rows_passed INTEGER, stage TEXT)";
        conn.execute_batch(table).doing(what)?;
        let insert =
            "INSERT INTO _dotfill_rebuilds VALUES (NULL, ?1, ?2, ?3, NULL, 0, ?4) RETURNING n";
        let n = conn.value(what, insert, (id, source, digest, Stage::Copying))?;
        Ok(Self {
            n,
            digest: digest.to_owned(),
            checkpoint: None,
            rows_passed: 0,
            stage: Stage::Copying,
        })
    }

    pub fn save(&self, conn: &Connection) -> Result<(), DbError> {
        let sql = "UPDATE _dotfill_rebuilds SET checkpoint = ?2, rows_passed = ?3, stage = ?4 WHERE n = ?1";
        let checkpoint = self.checkpoint.as_ref().map(Position::to_text);
        conn.run("write the checkpoint", sql, (self.n, checkpoint, self.rows_passed, self.stage))
            .map(drop)
    }

    pub fn table(&self, what: &str) -> String {
        format!("_dotfill_{what}_{}", self.n)
    }

    /// The names of its triggers.
    pub fn triggers(&self, conn: &Connection) -> Result<Vec<String>, DbError> {
        let sql = "SELECT name FROM sqlite_schema WHERE type = 'trigger' AND name GLOB ?1";
        conn.all("list triggers", sql, [format!("_dotfill_rebuild_{}_*", self.n)], |row| row.get(0))
    }

    /// Stops noting the application's writes, which ends the rebuild.
    pub fn end(&self, conn: &Connection) -> Result<(), DbError> {
        for name in self.triggers(conn)? {
            conn.execute_batch(&format!("DROP TRIGGER {name}")).doing(WHAT)?;
        }
        Self { stage: Stage::Ending, ..self.clone() }.save(conn)
    }

    fn remove(&self, conn: &Connection) -> Result<(), DbError> {
        self.end(conn)?;
        conn.execute_batch(
            &TABLES.map(|name| format!("DROP TABLE IF EXISTS {};", self.table(name))).concat(),
        )
        .doing(WHAT)?;
        conn.run(WHAT, "DELETE FROM _dotfill_rebuilds WHERE n = ?1", [self.n]).map(drop)
    }
}

/// Another migration that is rebuilding `table`.
pub(crate) fn rebuilt_by_other(
    conn: &Connection,
    id: &str,
    table: &str,
) -> Result<Option<String>, DbError> {
    if !db::has_table(conn, "_dotfill_rebuilds")? {
        return Ok(None);
    }
    let sql = "SELECT migration FROM _dotfill_rebuilds WHERE migration <> ?1 AND source = ?2 COLLATE NOCASE AND stage <> 'ending'";
    conn.first("read the state of a rebuild", sql, [id, table], |row| row.get(0))
}

/// Drops whatever the migration `id` has of a rebuild, inside the caller's transaction.
pub(crate) fn forget(conn: &Connection, id: &str) -> Result<(), DbError> {
    Progress::read(conn, id)?.map_or(Ok(()), |progress| progress.remove(conn))
}

/// Removes the old rows of a rebuild that is swapped; with `gives_up`, also the copy of one that is not.
pub(crate) fn clean_up(job: &mut Job<'_>, gives_up: bool) -> Result<()> {
    let progress = Progress::read(job.conn(), job.id())?;
    let Some(progress) = progress.filter(|progress| gives_up || progress.stage == Stage::Ending)
    else {
        return Ok(());
    };
    if progress.stage != Stage::Ending {
        job.session.transact_again(|conn| Ok(progress.end(conn)?))?;
    }
    let (db, kicked) = (job.db.clone(), job.pace.wal.kicked());
    checkpointing(&db, &kicked, || {
        TABLES.into_iter().try_for_each(|name| empty(job, &progress.table(name)))
    })?;
    job.session.transact_again(|conn| Ok(progress.remove(conn)?))?;
    Ok(())
}

/// Deletes the rows of one of our tables in batches, for as long as anybody else uses the database. Dropping a table
/// takes a fraction of that time, but holds the lock throughout.
fn empty(job: &mut Job<'_>, name: &str) -> Result<()> {
    if !db::has_table(job.conn(), name)? {
        return Ok(());
    }
    let table = Table::read_to_index(job.conn(), name)?;
    let key = list(table.scan.terms.iter().map(|term| term.sql.clone()));
    let sql = format!(
        "DELETE FROM {name} WHERE ({key}) IN (SELECT {key} FROM {name} ORDER BY {} LIMIT ?1)",
        table.scan.order()
    );
    while job.pace.has_company() && job.conn().has(WHAT, &format!("SELECT 1 FROM {name}"), [])? {
        job.turn()?;
        let share = job.pace.share();
        let done = job.session.transact_again(|conn| {
            let share = crate::job::share::Share { rows: u64::MAX, time: share.time / 2, ..share };
            Ok(share.spend(|rows| {
                conn.run(WHAT, &sql, [rows.saturating_mul(8)]).map(|deleted| deleted.div_ceil(8))
            })?)
        })?;
        job.pace.after_share(done, 0);
    }
    Ok(())
}
