//! Stores source rows in a table of a slice. Every selected row arrives there, or the slice fails.
//!
//! A table may hold rows that its own constraints would refuse, after an edit of its definition or damage to an index.
//! Those go into a twin without constraints, whose b-trees the table then gets. So do rows with `STORED` columns, which an
//! `INSERT` would compute again.
//!
//! If a column's type was edited in `sqlite_schema`, this converts the stored values to that type. A [transfer](super::transfer)
//! does not.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rusqlite::functions::FunctionFlags;
use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, params_from_iter};

use super::WHAT;
use crate::cutover::analyse::plan::Plan;
use crate::cutover::tables::storage::{Storage, Twin};
use crate::db::quote::list;
use crate::db::{self, DbError, Doing, Range};
use crate::job::btree::schema;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::SourceId;
use crate::lineage::{Source, TableShape};
use crate::proof::BulkWrite;

/// How the rows get into their table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loading {
    /// By an `INSERT`, which fails for a row that violates a constraint.
    Direct,
    ThroughTwin,
}

/// Counts the rows that queries select, and those of them that an earlier query has loaded.
#[derive(Default)]
pub(crate) struct RowTally {
    selected: Arc<AtomicU64>,
    repeated: Arc<AtomicU64>,
}

impl RowTally {
    pub fn register(conn: &Connection) -> Result<Self, DbError> {
        let (tally, flags) = (Self::default(), FunctionFlags::SQLITE_UTF8);
        let (selected, repeated) = (Arc::clone(&tally.selected), Arc::clone(&tally.repeated));
        conn.create_scalar_function("_dotfill_selected", 1, flags, move |_| {
            selected.fetch_add(1, Relaxed);
            Ok(ToSqlOutput::Arg(0))
        })
        .doing(WHAT)?;
        conn.create_scalar_function("_dotfill_repeated", 0, flags, move |_| {
            repeated.fetch_add(1, Relaxed);
            Ok(false)
        })
        .doing(WHAT)?;
        Ok(tally)
    }

    /// How many of the rows since the last call are neither among the `inserted` ones nor repeated.
    fn take_missing(&self, inserted: u64) -> u64 {
        self.selected.swap(0, Relaxed).abs_diff(inserted + self.repeated.swap(0, Relaxed))
    }
}

/// The rows that one query has selected, and those of them that the slice did not have.
struct Inserted {
    selected: u64,
    new: u64,
}

/// Some rows of a source.
pub(crate) struct Selected {
    /// The text that follows `FROM`. It has a `WHERE`, and may use the bounds of a range.
    pub sql: String,
    pub order: Order,
}

/// The order in which a query finds its rows. Beyond the cache, any b-tree with another order costs a page for each row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// That of the table.
    Stored,
    /// The same, and they are all of its rows.
    WholeTable,
    Any,
}

/// The table of one source in a slice, while it is loaded.
pub(crate) struct SliceTable<'p> {
    source: &'p Source,
    twin: Option<(String, Storage)>,
}

impl<'p> SliceTable<'p> {
    pub fn new(
        conn: &Connection,
        plan: &'p Plan,
        number: SourceId,
        loading: Loading,
    ) -> Result<Self, DbError> {
        let source = &plan.sources[number];
        let twin = match loading {
            Loading::Direct if !source.columns.iter().any(|column| column.is_stored) => None,
            _ => create_twin(conn, plan, number)?,
        };
        Ok(Self { source, twin })
    }

    /// The `INSERT` of the `rows` that follow `FROM`.
    fn insert_sql(&self, rows: &str, value: &dyn Fn(usize) -> String) -> String {
        let Self { source, twin } = self;
        let is_loaded = |at: &usize| {
            !source.columns[*at].is_generated || twin.is_some() && source.columns[*at].is_stored
        };
        let stored: Vec<usize> = (0..source.columns.len()).filter(is_loaded).collect();
        let names: Vec<String> = stored.iter().map(|at| source.column_sql(*at)).collect();
        let mut values: Vec<String> = stored.into_iter().map(value).collect();
        let terms = &source.table.scan.terms;
        let counted = names.iter().position(|name| *name == terms[0].sql).unwrap_or(0);
        values[counted] = format!("_dotfill_selected({})", values[counted]);
        let table = twin.as_ref().map_or_else(|| source.table.sql(), |(name, _)| name.clone());
        // OR FAIL overrides the table's own conflict clauses. Only a row that is there already is left out.
        format!(
            "INSERT OR FAIL INTO main.{table} ({}) SELECT {} FROM {rows} \
             ON CONFLICT ({}) DO UPDATE SET {3} = {3} WHERE _dotfill_repeated()",
            names.join(", "),
            values.join(", "),
            list(terms.iter().map(|term| format!("{}{}", term.sql, term.collate))),
            names[counted]
        )
    }

    /// Loads `rows`, and returns how many of them are new. `value` gives the SQL for the column with a number.
    pub fn load(
        &self,
        conn: &Connection,
        rows: &Selected,
        value: &dyn Fn(usize) -> String,
        range: Option<&Range>,
        tally: &RowTally,
    ) -> Result<u64, DbError> {
        let sql = |clause: &str| self.insert_sql(&format!("{} {clause}", rows.sql), value);
        let insert = |sql: &str| self.insert(conn, sql, range, tally);
        let (table, unsorted_max) = (&self.source.table, 2 * thresholds().slice_rows);
        match rows.order {
            Order::WholeTable
                if self.twin.is_none() && self.source.rows >= BulkWrite::rows_min() =>
            {
                let sql = sql("");
                BulkWrite::filling(&table.name).run_by(conn, &sql, &|| Ok(insert(&sql)?.new))
            }
            Order::Any if self.source.is_large() => {
                // A few rows fit into the cache, and are not worth sorting.
                let first = insert(&sql(&format!("LIMIT {unsorted_max}")))?;
                if first.selected < unsorted_max {
                    return Ok(first.new);
                }
                // The plus signs keep SQLite from scanning the table for its order.
                let sorted = sql(&format!("ORDER BY {}", table.scan.sorted("+", false)));
                Ok(first.new + insert(&sorted)?.new)
            }
            _ => Ok(insert(&sql(""))?.new),
        }
    }

    fn insert(
        &self,
        conn: &Connection,
        sql: &str,
        range: Option<&Range>,
        tally: &RowTally,
    ) -> Result<Inserted, DbError> {
        let mut insert = conn.prepare(sql).doing(WHAT)?;
        let bounds = range.into_iter().flat_map(Range::parameters).take(insert.parameter_count());
        let new = insert.execute(params_from_iter(bounds)).doing(WHAT)? as u64;
        let selected = tally.selected.load(Relaxed);
        match tally.take_missing(new) {
            0 => Ok(Inserted { selected, new }),
            missing => Err(DbError::unusable(
                conn.path().unwrap_or_default(),
                format!(
                    "{missing} rows of table {} have not arrived in a slice; the application's tables are unchanged",
                    self.source.table.sql()
                ),
                "run the file with --in-place, and report this",
            )),
        }
    }

    /// Gives the table the rows of its twin.
    pub fn finish(self, conn: &Connection) -> Result<(), DbError> {
        let Some((twin, storage)) = self.twin else { return Ok(()) };
        schema::write(conn, &storage.exchanged(conn, &self.source.table.name, &twin)?)?;
        conn.execute_batch(&format!("DROP TABLE main.{twin}")).doing(WHAT)
    }
}

/// Creates the twin of source number `number`, if it can have one. The table gets its unique indexes now, while it is empty.
fn create_twin(
    conn: &Connection,
    plan: &Plan,
    number: SourceId,
) -> Result<Option<(String, Storage)>, DbError> {
    let table = &plan.sources[number].table.name;
    let own = plan.definitions.iter().filter(|one| one.table == table);
    for index in own.filter(|one| one.is_unique_index()) {
        db::absent::naming_functions(conn, || conn.execute_batch(&index.sql)).doing(WHAT)?;
    }
    let (shape, twin) = (TableShape::read(conn, table)?, format!("_dotfill_twin{number}"));
    let storage = Storage::read_verbatim(conn, &shape)?;
    if !storage.has_twin(&shape) {
        return Ok(None);
    }
    storage.create(conn, &twin, Twin::WithIndexes).map(|()| Some((twin, storage)))
}
