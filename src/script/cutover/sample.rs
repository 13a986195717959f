//! A small private database with the application's schema and some of its rows, on which the file runs as it is written.
//!
//! Nothing here relies on the analysis of the file. That only adds rows, so that more of them find their partners, and
//! excuses a failing check.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, params_from_iter};

use super::flow::Selection;
use super::lineage::{Anchor, Role, Shape};
use super::plan::Plan;
use super::slice::{Limit, Workshop};
use super::slice_load::copy_bookkeeping;
use crate::db::application::Definition;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, Range, Splitter, Sql};
use crate::job::error::Result;
use crate::migration::script::Action;
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::rehearse::{copy_schema_to, run_to_end};
use crate::script::analyse::settings;

const WHAT: &str = "run the file on a sample";

/// For how long partners are searched. Without an index, that reads a whole table.
const SEARCH_TIME: Duration = Duration::from_millis(200);
/// The size of a sample before the file, and while it runs.
const BYTES_BEFORE: u64 = 12 << 20;
const BYTES_MAX: u64 = 32 << 20;

pub(super) struct Sample {
    pub conn: Connection,
    /// The URI of a copy that other connections can read, and the connection that keeps it in memory.
    pub uri: String,
    _keeper: Connection,
}

impl Sample {
    /// Takes the first `count` rows of each table from `live`. Its statements end at `limit`.
    pub fn take(shop: &Workshop<'_>, live: &Connection, count: u64, limit: &Limit) -> Result<Self> {
        static TAKEN: AtomicU64 = AtomicU64::new(0);
        let mut conn = db::open_private(":memory:").doing(WHAT)?;
        conn.pragma_update(None, "encoding", &shop.encoding).doing(WHAT)?;
        copy_schema_to(live, &conn, shop.equipment)?;
        limit_size(&conn, BYTES_BEFORE)?;
        db::fire_triggers(&conn, false)?;
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false).doing(WHAT)?;
        conn.pragma_update(None, "ignore_check_constraints", true).doing(WHAT)?;
        let (tables, keys) = (named_tables(shop, &conn)?, ForeignKey::all(&conn)?);
        db::attach_to_read(&mut conn, Path::new(live.path().unwrap_or_default()), "live")?;
        let mut firsts = Vec::new();
        for shape in &tables {
            let table = &shape.table;
            let first = Splitter::new(table, count, None).weighing(1).next_range(live)?;
            let Some(first) = first else { continue };
            let rows = format!("live.{} WHERE {}", table.sql(), table.scan.within(&first));
            add_rows(&conn, shape, &rows, &first).doing(WHAT)?;
            firsts.push((shape, first));
        }
        let search = Limit::strict(SEARCH_TIME);
        shop.limit(&mut conn, &search)?;
        add_partners(shop, &conn, &firsts, count);
        add_parents(&conn, &keys, &firsts, count);
        shop.limit(&mut conn, limit)?;
        copy_bookkeeping(&conn, false)?;
        conn.execute_batch("DETACH live; PRAGMA ignore_check_constraints = OFF").doing(WHAT)?;
        let uri = format!("file:/dotfill-sample-{}?vfs=memdb", TAKEN.fetch_add(1, Relaxed));
        let keeper = Connection::open(&uri).doing(WHAT)?;
        conn.execute("VACUUM INTO ?1", [&uri]).doing(WHAT)?;
        limit_size(&conn, BYTES_MAX)?;
        Ok(Self { conn, uri, _keeper: keeper })
    }

    /// Runs the file in one go, lets `read` see the result, and rolls that back.
    pub fn after<T>(
        &self,
        shop: &Workshop<'_>,
        read: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<T> {
        let conn = &self.conn;
        db::fire_triggers(conn, true)?;
        conn.execute_batch("BEGIN").doing(WHAT)?;
        defer_keys(conn)?;
        for (at, step) in shop.steps.iter().enumerate() {
            if matches!(step.statement.action, Action::Rows | Action::Schema(_)) {
                let sql = step.whole_sql();
                match settings::with(conn, &step.statement, || run_to_end(conn, &sql).doing(WHAT)) {
                    // A check that the file makes is about all rows.
                    Err(error)
                        if error.is_row_error()
                            && !conn.is_autocommit()
                            && is_check(shop.plan, at) => {}
                    done => done?,
                }
            }
        }
        let result = read(conn)?;
        conn.execute_batch("ROLLBACK").doing(WHAT)?;
        Ok(result)
    }
}

/// Whether step number `at` writes rows that no copy needs.
fn is_check(plan: &Plan, at: usize) -> bool {
    let mut own = plan.operations.iter().enumerate().filter(|(_, one)| one.step == at).peekable();
    own.peek().is_some()
        && own.all(|(at, one)| matches!(one.role, Role::Rows(_)) && !plan.is_needed(at))
}

/// Keeps foreign keys from failing in the open transaction: a sample may lack the parents of its rows.
pub(super) fn defer_keys(conn: &Connection) -> Result<(), DbError> {
    conn.pragma_update(None, "defer_foreign_keys", true).doing(WHAT)
}

fn limit_size(conn: &Connection, bytes: u64) -> Result<(), DbError> {
    let pages = bytes / conn.setting::<u64>("page_size")?;
    conn.pragma_update(Some("main"), "max_page_count", pages).doing(WHAT)
}

/// The ordinary tables that the file names, also through views, triggers and virtual tables; and the plan's sources.
fn named_tables(shop: &Workshop<'_>, schema: &Connection) -> Result<Vec<Shape>, DbError> {
    let words = |sql: &str| -> Vec<String> {
        let Ok(tokens) = Tokens::new(sql) else { return Vec::new() };
        tokens.all().map(|at| tokens.name(at).to_ascii_lowercase()).collect()
    };
    let mut names: BTreeSet<String> = shop.steps.iter().flat_map(|step| words(&step.sql)).collect();
    names.extend(shop.plan.sources.iter().map(|source| source.table.name.to_ascii_lowercase()));
    let (mut waiting, mut shapes) = (Definition::all(schema)?, Vec::new());
    while let Some(at) =
        waiting.iter().position(|one| names.contains(&one.table.to_ascii_lowercase()))
    {
        let one = waiting.swap_remove(at);
        match one.kind.as_str() {
            "table" if !one.name.starts_with("sqlite_") => match Shape::read(schema, &one.name) {
                Err(DbError::Unusable { .. }) => names.extend(words(&one.sql)),
                shape => shapes.push(shape?),
            },
            "view" | "trigger" => names.extend(words(&one.sql)),
            _ => {}
        }
    }
    Ok(shapes)
}

/// Copies rows with their rowids. `rows` follows `FROM`, and its parameters are the bounds of `range`.
fn add_rows(
    conn: &Connection,
    shape: &Shape,
    rows: &str,
    range: &Range,
) -> rusqlite::Result<usize> {
    let stored = (0..shape.columns.len()).filter(|at| !shape.columns[*at].is_generated);
    let (table, columns) = (shape.table.sql(), list(stored.map(|at| shape.column_sql(at))));
    let sql =
        format!("INSERT OR IGNORE INTO main.{table} ({columns}) SELECT {columns} FROM {rows}");
    let mut insert = conn.prepare(&sql)?;
    let bounds = range.parameters().take(insert.parameter_count());
    insert.execute(params_from_iter(bounds))
}

/// Adds the rows that the first rows look up, as far as time and room allow. Any set of rows is a valid sample.
fn add_partners(shop: &Workshop<'_>, conn: &Connection, firsts: &[(&Shape, Range)], count: u64) {
    let sources = &shop.plan.sources;
    let first_of = |source: usize| {
        firsts.iter().find(|(shape, _)| shape.table.name == sources[source].table.name)
    };
    for flow in shop.plan.copies.iter().map(|copy| &copy.flow) {
        for root in flow.roots() {
            let Some((_, range)) = first_of(flow.nodes[root].source) else { continue };
            for (at, node) in flow.nodes.iter().enumerate() {
                if node.anchor != Anchor::Root
                    && sources[node.source].rows > count
                    && let Some((shape, _)) = first_of(node.source)
                    && let Some(rows) =
                        flow.rows(sources, "live", at, Selection::Range(root, range))
                {
                    let _ = add_rows(conn, shape, &format!("{rows} LIMIT {}", 2 * count), range);
                }
            }
        }
    }
}

/// Adds the rows to which those of the sample refer, in the same way.
fn add_parents(conn: &Connection, keys: &[ForeignKey], firsts: &[(&Shape, Range)], count: u64) {
    let named =
        |name: &str| firsts.iter().find(|(shape, _)| shape.table.name.eq_ignore_ascii_case(name));
    for key in keys {
        let (Some((child, _)), Some((parent, range))) = (named(&key.child), named(&key.parent))
        else {
            continue;
        };
        let from = list(key.columns.iter().map(|(from, _)| ident(from)));
        let to = list(key.columns.iter().map(|(_, to)| ident(to)));
        let rows = format!(
            "live.{} WHERE ({to}) IN (SELECT {from} FROM main.{}) LIMIT {count}",
            parent.table.sql(),
            child.table.sql()
        );
        let _ = add_rows(conn, parent, &rows, range);
    }
}
