//! A private database with the application's schema and some of its rows, on which `plan` actually runs a file.

mod large_rows;
mod lookups;
mod unseen;

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};

pub(super) use self::unseen::Taken;
use self::unseen::Unseen;
use super::trial::scaled;
use crate::analyse::rehearse::{How, Step, copy_schema};
use crate::connection::Equipment;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, Datum, DbError, Doing, KeyKind, Range, Sql, Table};
use crate::job::deadline;
use crate::locked::estimate::ratio;
use crate::migration::script::ParsedSql;
use crate::statement::key::Key;
use crate::statement::ledger::AddedColumn;
use crate::text::name::SqlName;

/// How many rows of a table are copied (`ROWS`), and in how many runs of neighbouring rows (`RUNS`).
const ROWS: u64 = 4000;
const RUNS: u64 = 100;
/// A table that a statement uses for lookups is copied whole if it has at most this many rows.
const LOOKUP_ROWS: u64 = 50_000;
/// The most bytes that are copied from one table.
const BYTES_MAX: usize = 16 << 20;
/// The total time, over all tables, for finding unusually large rows, which a sample would otherwise miss.
const SEARCH_TIME: Duration = Duration::from_secs(2);
/// Upper bounds on speed, in rows per second: of the search for large rows, and of any scan.
const SEARCH_ROWS_PER_SECOND: u64 = 10_000_000;
const SCAN_ROWS_PER_SECOND: u64 = 30_000_000;
/// The time limit for a query whose table is too large to scan in the remaining time. Such a query can only finish if
/// it uses an index.
const INDEXED_TIME: Duration = Duration::from_millis(500);

const WHAT: &str = "copy a sample of rows";

/// Which rows a sample has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Runs of neighbouring rows.
    Quick,
    /// Runs of neighbouring rows, corrected by a search for unusually large rows, so that the sample's size is
    /// representative.
    Balanced,
    Whole,
}

/// The time that is left for queries which only improve an estimate.
pub(super) struct TimeLimit(pub Duration);

impl TimeLimit {
    fn suffices(&self, rows: u64, rows_per_second: u64) -> bool {
        ratio(rows, rows_per_second) <= self.0.as_secs_f64()
    }

    /// Like [`Self::run`], for a query on a table with this many `rows`. The query is abandoned early if a scan of that
    /// table could not finish in time.
    pub fn run_on_table<T>(
        &mut self,
        (conn, rows): (&Connection, u64),
        query: impl FnOnce(&Connection) -> Result<T, DbError>,
    ) -> Option<T> {
        let most = if self.suffices(rows, SCAN_ROWS_PER_SECOND) { self.0 } else { INDEXED_TIME };
        let reserved = self.0.saturating_sub(most);
        self.0 = self.0.min(most);
        let found = self.run(conn, query);
        self.0 += reserved;
        found
    }

    /// Runs `query`, and subtracts its duration from the remaining time. Returns `None` if it fails or takes too long.
    pub fn run<T>(
        &mut self,
        conn: &Connection,
        query: impl FnOnce(&Connection) -> Result<T, DbError>,
    ) -> Option<T> {
        let (began, left) = (Instant::now(), Some(self.0).filter(|left| !left.is_zero())?);
        // No cancel flag is needed here, because a plan's connections already check for cancellation.
        let (found, _) =
            deadline::within(conn, Some(left), &AtomicBool::new(false), || query(conn));
        self.0 = left.saturating_sub(began.elapsed());
        found.ok()
    }
}

pub(crate) struct Sample {
    pub conn: Connection,
    /// Whether the sample has all rows of the tables that the statements use.
    pub is_whole: bool,
    /// Whether the sampled rows hold the values that they would hold in a real run, after the statements so far.
    pub is_faithful: bool,
    /// Whether a change of the schema has failed on the sample, so that later statements may not compile.
    pub lacks_a_change: bool,
    pub added_columns: Vec<AddedColumn>,
    /// The page size of the real database.
    pub page_bytes: f64,
    pub(super) unseen: Unseen,
    /// How many real rows one sampled row represents, by the table's name in lower case.
    scales: HashMap<String, f64>,
}

impl Sample {
    /// Takes a sample of the tables that `steps` read and write.
    pub fn take(
        source: &Connection,
        db: &Path,
        steps: &[&Step],
        equipment: &Equipment,
        extent: Extent,
    ) -> Result<Self, DbError> {
        let (is_exact, mut limit) = (extent == Extent::Whole, TimeLimit(SEARCH_TIME));
        let mut sample = Self {
            conn: copy_schema(source, equipment)?,
            is_whole: is_exact,
            is_faithful: true,
            lacks_a_change: false,
            added_columns: Vec::new(),
            page_bytes: source.setting("page_size")?,
            unseen: Unseen::default(),
            scales: HashMap::new(),
        };
        crate::connection::enforce_foreign_keys(&sample.conn, false)?;
        db::fire_triggers(&sample.conn, false)?;
        let (mut changed, mut looked_up): (Vec<SqlName>, Vec<SqlName>) = Default::default();
        for step in steps {
            changed.extend(
                step.effects()
                    .into_iter()
                    .flat_map(|effects| effects.direct.keys().map(|name| name.as_str().into())),
            );
            let by_triggers =
                step.effects().into_iter().flat_map(|effects| effects.triggers.values().flatten());
            changed.extend(
                by_triggers
                    .filter(|_| extent != Extent::Quick)
                    .map(|(name, _)| name.as_str().into()),
            );
            changed.extend(step.ddl().and_then(|ddl| ddl.changed_table()).cloned());
            changed.extend(step.indexed_table());
            changed.extend(step.statement.control_calls().into_iter().map(|call| call.table));
            changed.extend(step.sql.content_table().map(SqlName::from));
            if step.sql.is_search_command() {
                let definition = db::definition(source, "table", &step.sql.clauses().table)?;
                changed.extend(
                    definition
                        .and_then(|sql| ParsedSql::new(sql).content_table())
                        .map(SqlName::from),
                );
            }
            match &step.how {
                How::Batched { batched, .. } => {
                    changed.extend(batched.driver().map(|driver| driver.name.clone()));
                    looked_up.extend(batched.other_reads.keys().map(|name| name.as_str().into()));
                }
                How::Plain { reads, .. } => {
                    looked_up.extend(reads.keys().map(|name| name.as_str().into()));
                }
                How::Afterwards => {}
            }
        }

        let mut is_attached = false;
        for name in changed.iter().chain(&looked_up).filter(|name| !name.starts_with("sqlite_")) {
            let table = Table::read_to_index(source, name)
                .ok()
                .filter(|_| !sample.scales.contains_key(&name.to_ascii_lowercase()));
            let Some(table) = table else { continue };
            let rows = table.count_rows(source)?;
            let is_lookup = looked_up.contains(name);
            let wanted =
                if is_exact || is_lookup && rows <= LOOKUP_ROWS { rows } else { rows.min(ROWS) };
            let mut read_in_place = |sample: &Self| {
                let is_possible = is_lookup
                    && !changed.contains(name)
                    && lookups::needs_no_copy(source, &table.name, steps)?;
                is_attached = is_attached || is_possible && sample.attach(db);
                if is_possible && is_attached {
                    // Once the empty copy is dropped, the name refers to the real table in the attached database.
                    let drop = format!("DROP TABLE main.{}", table.sql());
                    sample.conn.execute_batch(&drop).doing(WHAT)?;
                }
                Ok::<_, DbError>(is_possible && is_attached)
            };
            if wanted < rows && read_in_place(&sample)? {
                sample.set_scale(name, 1.0);
                continue;
            }
            let bytes_max = if is_exact { usize::MAX } else { BYTES_MAX };
            let runs = if wanted < rows {
                Range::for_sample(source, &table, ROWS / RUNS, RUNS)?
            } else {
                vec![Range::beyond(None)]
            };
            let copied = sample.copy(source, &table, (&runs, wanted), bytes_max)?;
            // The table has few rows, but they are too large to copy.
            if copied < rows && wanted == rows && !is_exact && read_in_place(&sample)? {
                sample.set_scale(name, 1.0);
                continue;
            }
            if copied < rows
                && extent == Extent::Balanced
                && limit.suffices(rows, SEARCH_ROWS_PER_SECOND)
            {
                large_rows::balance((source, &mut sample), &table, rows, &mut limit)?;
            }
            let copied = table.count_rows(&sample.conn)?;
            sample.set_scale(name, ratio(rows.max(1), copied.max(1)));
        }
        sample.fill_search_indexes()?;
        db::fire_triggers(&sample.conn, true)?;
        Ok(sample)
    }

    /// Adds the sampled rows to the full-text indexes that take their content from another table.
    fn fill_search_indexes(&self) -> Result<(), DbError> {
        let indexes = Objects::virtual_tables(&self.conn).mentioning("using fts");
        for name in indexes.mentioning("content").names()? {
            // A contentless index cannot be rebuilt, and stays empty.
            let _ = self
                .conn
                .execute(&format!("INSERT INTO {0} ({0}) VALUES ('rebuild')", ident(&name)), []);
        }
        Ok(())
    }

    /// Attaches the real database read-only. Returns whether that has succeeded.
    fn attach(&self, db: &Path) -> bool {
        self.conn.execute("ATTACH ?1 AS _dotfill_source", [db::file_uri(db, "mode=ro")]).is_ok()
    }

    /// Copies about `wanted` rows of a table, an equal share from the beginning of each range in `runs`. Returns the
    /// number of rows copied.
    fn copy(
        &self,
        source: &Connection,
        table: &Table,
        (runs, wanted): (&[Range], u64),
        bytes_max: usize,
    ) -> Result<u64, DbError> {
        let (copying, mut copied) = (self.conn.unchecked_transaction().doing(WHAT)?, 0);
        for run in runs {
            let (within, rows) = (table.scan.within(run), wanted / runs.len() as u64);
            let clauses = format!("NOT INDEXED WHERE {within} LIMIT {rows}");
            let ends = run.after.iter().chain([&run.through]);
            let values = &ends.flat_map(|end| end.0.clone()).collect::<Vec<_>>();
            copied += self.copy_selected(
                source,
                table,
                (&clauses, values),
                &mut (bytes_max / runs.len()),
            )?;
        }
        copying.commit().doing(WHAT).map(|()| copied)
    }

    /// Copies the rows that `clauses` select, until they have used up `room` bytes. Returns how many of them were new
    /// to the sample.
    fn copy_selected(
        &self,
        source: &Connection,
        table: &Table,
        (clauses, values): (&str, &[Datum]),
        room: &mut usize,
    ) -> Result<u64, DbError> {
        let stored = table.stored_columns().map(|column| ident(&column.name));
        let hidden = (table.key_kind == KeyKind::Rowid).then(|| table.scan.terms[0].sql.clone());
        let names: Vec<String> = stored.chain(hidden).take(db::COLUMNS_MAX).collect();
        let (columns, name) = (list(names.iter().cloned()), table.sql());
        let insert = format!(
            "INSERT OR IGNORE INTO {name} ({columns}) VALUES ({})",
            parameters(names.len())
        );
        let (select, mut copied) = (format!("SELECT {columns} FROM {name} {clauses}"), 0);
        db::each_row(source, (WHAT, &select), params_from_iter(values), &mut |row| {
            let cells = db::cells(row)?;
            *room = room.saturating_sub(db::encoded(&cells).len());
            // A row that only the application's own functions accept is left out.
            copied += self.conn.run(WHAT, &insert, params_from_iter(cells)).unwrap_or(0);
            Ok(*room > 0)
        })?;
        Ok(copied)
    }

    /// Copies the rows with these `keys`. Returns the keys that were new to the sample.
    fn add<'k>(
        &self,
        source: &Connection,
        table: &Table,
        keys: impl Iterator<Item = &'k Key>,
    ) -> Result<Vec<&'k Key>, DbError> {
        let (clause, mut room, mut added) =
            (format!("WHERE {}", table.scan.is_at()), BYTES_MAX, Vec::new());
        for key in keys {
            if room > 0
                && self.copy_selected(source, table, (&clause, &key.position().0), &mut room)? > 0
            {
                added.push(key);
            }
        }
        Ok(added)
    }

    fn remove<'k>(
        &self,
        table: &Table,
        mut keys: impl Iterator<Item = &'k Key>,
    ) -> Result<(), DbError> {
        let sql = format!("DELETE FROM {} WHERE {}", table.sql(), table.scan.is_at());
        keys.try_for_each(|key| {
            self.conn.run(WHAT, &sql, params_from_iter(key.position().0)).map(drop)
        })
    }

    /// Runs `work` while the sample also has the rows of table `name` with these `keys`. They are removed afterwards,
    /// because each would count for many real rows.
    pub fn with_rows<T>(
        &mut self,
        source: &Connection,
        (name, keys): (&str, &[Key]),
        work: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, DbError> {
        let (table, scale) = (Table::read_to_index(source, name)?, self.scale(name));
        let rows = table.count_rows(&self.conn)?;
        db::fire_triggers(&self.conn, false)?;
        let added = self.add(source, &table, keys.iter())?;
        db::fire_triggers(&self.conn, true)?;
        self.set_scale(name, scale * ratio(rows, rows + added.len() as u64));

        let done = work(self);

        self.set_scale(name, scale);
        db::fire_triggers(&self.conn, false)?;
        self.remove(&table, added.into_iter())?;
        db::fire_triggers(&self.conn, true)?;
        Ok(done)
    }

    /// How many real rows one sampled row of `table` represents.
    pub fn scale(&self, table: &str) -> f64 {
        self.scales.get(&table.to_ascii_lowercase()).copied().unwrap_or(1.0)
    }

    /// About how many rows the real table has.
    pub fn real_rows(&self, table: &Table) -> Result<u64, DbError> {
        Ok(scaled(table.count_rows(&self.conn)?, self.scale(&table.name)))
    }

    pub fn set_scale(&mut self, table: &str, scale: f64) {
        self.scales.insert(table.to_ascii_lowercase(), scale);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_that_cannot_end_in_time_leaves_that_time_to_others() {
        let conn = Connection::open_in_memory().expect("a database");
        let endless =
            "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
        for (rows, left) in [(1000, Duration::ZERO), (100_000_000, INDEXED_TIME)] {
            let mut limit = TimeLimit(2 * INDEXED_TIME);
            let found = limit.run_on_table((&conn, rows), |conn| conn.value(WHAT, endless, []));
            assert_eq!((found, limit.0), (None::<i64>, left), "{rows}");
        }
        let by_index = |conn: &Connection| conn.value(WHAT, "SELECT 7", []);
        assert_eq!(TimeLimit(SEARCH_TIME).run_on_table((&conn, u64::MAX), by_index), Some(7_i64));
    }
}
