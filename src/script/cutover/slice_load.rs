//! Gives a slice its source rows, and the indexes, views and triggers that its statements need.

use std::collections::BTreeSet;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, params_from_iter};

use super::flow::{Selection, VALUES};
use super::lineage::{Reach, Use};
use super::plan::{Copy, Definition};
use super::rows::{self, Rows};
use super::slice::{Input, Origin, Slice, WHAT, Workshop};
use super::unused::filler;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::Result;
use crate::migration::script::tokens::Tokens;

impl Workshop<'_> {
    /// Copies the source rows, from one snapshot of the application's database.
    pub fn load(&self, slice: &mut Slice, input: Input<'_>, searches: bool) -> Result<()> {
        match &self.origin {
            Origin::File(path) => db::attach_to_read(&mut slice.conn, path, "live")?,
            Origin::Sample(uri) => _ = slice.conn.run(WHAT, "ATTACH ?1 AS live", [uri])?,
        }
        let (conn, sources) = (&slice.conn, &self.plan.sources);
        conn.execute_batch(
            "PRAGMA live.cache_size = -1024; PRAGMA ignore_check_constraints = ON; BEGIN",
        )
        .doing(WHAT)?;
        let load = |source: usize, rows: &str, range: Option<&db::Range>| {
            let is_unused = |at: usize| !self.loads_all && self.plan.unused[source].contains(&at);
            let source = &sources[source];
            let stored = (0..source.columns.len()).filter(|at| !source.columns[*at].is_generated);
            let columns = list(stored.clone().map(|at| source.column_sql(at)));
            let value = |at| {
                if is_unused(at) { filler(source, at).to_owned() } else { source.column_sql(at) }
            };
            let sql = format!(
                "INSERT OR IGNORE INTO main.{} ({columns}) SELECT {} FROM {rows}",
                source.table.sql(),
                list(stored.map(value))
            );
            let mut insert = conn.prepare(&sql)?;
            let bounds =
                range.into_iter().flat_map(db::Range::parameters).take(insert.parameter_count());
            insert.execute(params_from_iter(bounds)).map(drop)
        };
        let loaded = match input {
            Input::All(copies, has_assertions) => {
                let asserted =
                    self.plan.assertions().filter(|_| has_assertions).flat_map(|rows| &rows.writes);
                let nodes = asserted
                    .flat_map(|at| &self.plan.objects[*at].parts)
                    .flat_map(|part| &part.nodes);
                let all: BTreeSet<usize> = copies
                    .iter()
                    .flat_map(|copy| &copy.flow.nodes)
                    .chain(nodes)
                    .map(|node| node.source)
                    .collect();
                all.into_iter().try_for_each(|at| {
                    load(at, &format!("live.{} NOT INDEXED", sources[at].table.sql()), None)
                })
            }
            Input::Part(copy, selection, values) => {
                fill_values(conn, copy, values).and_then(|()| {
                    let range =
                        if let Selection::Range(_, range) = selection { Some(range) } else { None };
                    copy.flow.nodes.iter().enumerate().try_for_each(|(at, node)| {
                        let Some(rows) = copy.flow.rows(sources, "live", at, selection) else {
                            return Ok(());
                        };
                        load(
                            node.source,
                            &if node.reach == Reach::Any {
                                format!("{rows} LIMIT 1")
                            } else {
                                rows
                            },
                            range,
                        )
                    })
                })
            }
        };
        loaded.doing(WHAT).map_err(|error| self.failure(0, error.into()))?;
        slice.inherited = self.inherited_entries(conn, input, false)?;
        copy_bookkeeping(conn, searches)?;
        conn.execute_batch("COMMIT; PRAGMA ignore_check_constraints = OFF; DETACH live; BEGIN")
            .doing(WHAT)?;
        if let Origin::Sample(_) = self.origin {
            super::sample::defer_keys(conn)?;
        }
        Ok(())
    }

    /// Creates the indexes, views and triggers that the statements need.
    pub fn complete_schema(
        &self,
        conn: &Connection,
        uses: &BTreeSet<&Use>,
        searches: bool,
    ) -> Result<(), DbError> {
        for one in &self.plan.definitions {
            let name = one.name.to_ascii_lowercase();
            let is_needed = match one.kind.as_str() {
                "view" => uses.contains(&Use::View(name)),
                "trigger" => uses.contains(&Use::Trigger(name)),
                "index" if one.sql.starts_with("CREATE UNIQUE") => true,
                // An index that needs a function or a collation of the application only makes a search faster.
                "index" if searches && !self.is_on_unused_column(one) => {
                    if conn.execute_batch(&one.sql).is_ok() && db::absent::has_compared() {
                        conn.execute_batch(&format!("DROP INDEX {}", ident(&one.name)))
                            .doing(WHAT)?;
                    }
                    false
                }
                _ => false,
            };
            if is_needed {
                db::absent::naming_functions(conn, || conn.execute_batch(&one.sql)).doing(WHAT)?;
            }
        }
        if searches && db::has_table(conn, "sqlite_stat1")? {
            conn.execute_batch("ANALYZE sqlite_schema").doing(WHAT)?;
        }
        db::fire_triggers(conn, true)?;
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, true).doing(WHAT).map(drop)
    }

    /// Whether an index begins with a column that no statement can search by.
    fn is_on_unused_column(&self, index: &Definition) -> bool {
        let Ok(tokens) = Tokens::new(&index.sql) else { return false };
        let first = tokens.name(tokens.find(tokens.all(), "(").map_or(0, |open| open + 1));
        let mut sources = self.plan.sources.iter().zip(&self.plan.unused);
        !self.loads_all
            && sources.any(|(source, unused)| {
                source.table.name.eq_ignore_ascii_case(&index.table)
                    && unused.iter().any(|at| source.columns[*at].name.eq_ignore_ascii_case(&first))
            })
    }
}

fn fill_values(conn: &Connection, copy: &Copy, values: &Rows) -> rusqlite::Result<()> {
    if values.is_empty() {
        return Ok(());
    }
    let count = copy.flow.facet.len();
    conn.execute_batch(&format!(
        "CREATE TABLE {VALUES} ({})",
        list((1..=count).map(|n| format!("v{n}")))
    ))?;
    let mut insert =
        conn.prepare(&format!("INSERT INTO {VALUES} VALUES ({})", parameters(count)))?;
    values.iter().try_for_each(|row| {
        rows::bind(&mut insert, row).and_then(|()| insert.raw_execute()).map(drop)
    })
}

/// Copies the counters of `AUTOINCREMENT`, and with `has_statistics` those by which `SQLite` orders its loops.
pub(super) fn copy_bookkeeping(conn: &Connection, has_statistics: bool) -> Result<(), DbError> {
    let has = |schema: &str, name: &str| {
        conn.has(WHAT, &format!("SELECT 1 FROM {schema}.sqlite_schema WHERE name = ?1"), [name])
    };
    let own = "IN (SELECT name FROM main.sqlite_schema)";
    if has("main", "sqlite_sequence")? && has("live", "sqlite_sequence")? {
        let sql = format!(
            "DELETE FROM main.sqlite_sequence; INSERT INTO main.sqlite_sequence SELECT * FROM live.sqlite_sequence WHERE name {own}"
        );
        conn.execute_batch(&sql).doing(WHAT)?;
    }
    if has_statistics && has("live", "sqlite_stat1")? {
        let sql = format!(
            "ANALYZE main.sqlite_schema; INSERT INTO main.sqlite_stat1 SELECT tbl, idx, stat FROM live.sqlite_stat1 WHERE tbl {own}"
        );
        conn.execute_batch(&sql).doing(WHAT)?;
    }
    Ok(())
}
