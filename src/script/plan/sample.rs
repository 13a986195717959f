//! A private database with the application's schema and some of its rows, on which `plan` really runs a file.

use std::collections::HashMap;
use std::path::Path;

use rusqlite::{Connection, params_from_iter};

use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, KeyKind, Sql, Table};
use crate::migration::script::ParsedSql;
use crate::script::analyse::rehearse::{How, Step, copy_schema};
use crate::script::connection::Equipment;
use crate::script::ledger::AddedColumn;
use crate::script::locked::estimate::ratio;

/// The rows that are copied of a table, in so many runs of neighbours.
const ROWS: u64 = 4000;
const RUNS: u64 = 100;
/// A table in which rows are looked up is copied whole up to this size.
const LOOKUP_ROWS: u64 = 50_000;
/// The most that is copied of one table, in bytes.
const BYTES_MAX: usize = 16 << 20;

const WHAT: &str = "copy a sample of rows";

pub(crate) struct Sample {
    pub conn: Connection,
    /// Whether it has all rows of the tables that are used.
    pub is_whole: bool,
    /// Whether its rows hold what they would hold in a run, after the statements so far.
    pub is_faithful: bool,
    pub added_columns: Vec<AddedColumn>,
    /// The size of a page of the real database.
    pub page_bytes: f64,
    /// By the name of a table in lower case: how many real rows one of its rows stands for.
    scales: HashMap<String, f64>,
}

impl Sample {
    /// Copies what `steps` read and write; all rows if `is_exact`.
    pub fn take(
        source: &Connection,
        db: &Path,
        steps: &[&Step],
        equipment: &Equipment,
        is_exact: bool,
    ) -> Result<Self, DbError> {
        let mut sample = Self {
            conn: copy_schema(source, equipment)?,
            is_whole: is_exact,
            is_faithful: true,
            added_columns: Vec::new(),
            page_bytes: source.setting("page_size")?,
            scales: HashMap::new(),
        };
        crate::script::connection::enforce_foreign_keys(&sample.conn, false)?;
        db::fire_triggers(&sample.conn, false)?;
        let (mut changed, mut looked_up): (Vec<String>, Vec<String>) = Default::default();
        for step in steps {
            changed.extend(
                step.effects().into_iter().flat_map(|effects| effects.direct.keys().cloned()),
            );
            changed.extend(step.ddl().and_then(|ddl| ddl.changed_table()).map(str::to_owned));
            changed.extend(step.indexed_table());
            changed.extend(step.sql.content_table());
            if step.sql.is_search_command() {
                let definition = db::definition(source, "table", &step.sql.clauses().table)?;
                changed.extend(definition.and_then(|sql| ParsedSql::new(sql).content_table()));
            }
            match &step.how {
                How::Batched { batched, .. } => {
                    changed.extend(batched.driver().map(|driver| driver.name.clone()));
                    looked_up.extend(batched.other_reads.keys().cloned());
                }
                How::Plain { reads, .. } => looked_up.extend(reads.keys().cloned()),
                How::Afterwards => {}
            }
        }
        let has = |names: &[String], name: &str| {
            names.iter().any(|other| other.eq_ignore_ascii_case(name))
        };
        let mut is_attached = false;
        for name in changed.iter().chain(&looked_up).filter(|name| !name.starts_with("sqlite_")) {
            let table = Table::read_to_index(source, name)
                .ok()
                .filter(|_| !sample.scales.contains_key(&name.to_ascii_lowercase()));
            let Some(table) = table else { continue };
            let rows = table.count_rows(source)?;
            let is_lookup = has(&looked_up, name);
            let wanted =
                if is_exact || is_lookup && rows <= LOOKUP_ROWS { rows } else { rows.min(ROWS) };
            let is_read_in_place = wanted < rows && is_lookup && !has(&changed, name);
            is_attached = is_attached || is_read_in_place && sample.attach(db);
            let copied = if is_read_in_place && is_attached {
                // Its name then means the real table.
                sample
                    .conn
                    .execute_batch(&format!("DROP TABLE main.{}", table.sql()))
                    .doing(WHAT)
                    .map(|()| rows)?
            } else {
                sample.copy(
                    source,
                    &table,
                    (wanted, rows),
                    if is_exact { usize::MAX } else { BYTES_MAX },
                )?
            };
            sample.set_scale(name, ratio(rows.max(1), copied.max(1)));
        }
        sample.fill_search_indexes()?;
        db::fire_triggers(&sample.conn, true)?;
        Ok(sample)
    }

    /// Indexes the sampled rows in the full-text tables that take their content from another table.
    fn fill_search_indexes(&self) -> Result<(), DbError> {
        let indexes = Objects::virtual_tables(&self.conn).mentioning("using fts");
        for name in indexes.mentioning("content").names()? {
            // A table without content cannot be rebuilt, and stays empty.
            let _ = self
                .conn
                .execute(&format!("INSERT INTO {0} ({0}) VALUES ('rebuild')", ident(&name)), []);
        }
        Ok(())
    }

    /// Makes the real tables readable, and nothing more.
    fn attach(&self, db: &Path) -> bool {
        self.conn.execute("ATTACH ?1 AS _dotfill_source", [db::file_uri(db, "mode=ro")]).is_ok()
    }

    /// Copies about `wanted` of a table's `rows`; returns how many.
    fn copy(
        &self,
        source: &Connection,
        table: &Table,
        (wanted, rows): (u64, u64),
        bytes_max: usize,
    ) -> Result<u64, DbError> {
        let stored = table.stored_columns().map(|column| ident(&column.name));
        let rowid = &table.scan.terms[0].sql;
        let hidden = (table.key_kind == KeyKind::Rowid).then(|| rowid.clone());
        let names: Vec<String> = stored.chain(hidden).take(db::COLUMNS_MAX).collect();
        let (columns, name) = (list(names.iter().cloned()), table.sql());
        let insert = format!(
            "INSERT OR IGNORE INTO {name} ({columns}) VALUES ({})",
            parameters(names.len())
        );
        let runs = if wanted < rows && table.key_kind != KeyKind::WithoutRowid { RUNS } else { 1 };
        let (first, last) = (
            format!("(SELECT min({rowid}) FROM {name})"),
            format!("(SELECT max({rowid}) FROM {name})"),
        );
        let (copying, mut copied) = (self.conn.unchecked_transaction().doing(WHAT)?, 0);
        for run in 0..runs {
            let from = if runs > 1 {
                format!("WHERE {rowid} >= {first} + ({last} * 1.0 - {first}) * {run} / {runs}")
            } else {
                String::new()
            };
            let select =
                format!("SELECT {columns} FROM {name} NOT INDEXED {from} LIMIT {}", wanted / runs);
            let mut bytes = 0;
            db::each_row(source, (WHAT, &select), [], &mut |row| {
                let cells = db::cells(row)?;
                bytes += db::encoded(&cells).len();
                // A row that only the application's own functions accept is left out.
                copied += copying.run(WHAT, &insert, params_from_iter(cells)).unwrap_or(0);
                Ok(bytes < bytes_max / usize::try_from(runs).unwrap_or(1))
            })?;
        }
        copying.commit().doing(WHAT).map(|()| copied)
    }

    /// How many real rows one row of a table stands for.
    pub fn scale(&self, table: &str) -> f64 {
        self.scales.get(&table.to_ascii_lowercase()).copied().unwrap_or(1.0)
    }

    pub fn set_scale(&mut self, table: &str, scale: f64) {
        self.scales.insert(table.to_ascii_lowercase(), scale);
    }
}
