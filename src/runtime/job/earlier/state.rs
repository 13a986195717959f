//! The state tables of earlier releases: how they are read in place, and how they are upgraded.
//!
//! [`STEPS`] describes each change of a table as a query over its previous form. Commands that only
//! read use these queries instead of the table ([`source`]). The first command that writes stores
//! their results ([`upgrade`]). A table that only gains a column with a default needs a step only if
//! read-only commands select that column. A new table needs no step.

use rusqlite::Connection;

use super::rows;
use crate::db::marker::{self, VERSION};
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql, definition, has_table};

/// One table that changed after a version.
struct Step {
    /// The last version with the previous form.
    after: u32,
    table: &'static str,
    /// Selects the rows in their next form; `{}` stands for the previous form, and `{objects}` for
    /// the schema.
    select: &'static str,
}

/// In order of `after`.
const STEPS: &[Step] = &[
    Step {
        after: 3,
        table: "_dotfill_migrations",
        select: "SELECT id, digest, text, iif(phase = 'open', 'following', phase) AS phase,
            sqlite_version, dotfill_version,
            replace(replace(proof, '\"rows_user\":', '\"rows_user_owned\":'),
                '\"rows_pending\":', '\"rows_dirty\":') AS proof FROM {}",
    },
    Step {
        after: 3,
        table: "_dotfill_changes",
        select: "SELECT n, migration, position, table_name, column_name,
            CASE delivery WHEN 'virtual' THEN 'generated' WHEN 'elide' THEN 'default'
                WHEN 'native' THEN 'replicate' ELSE delivery END AS strategy,
            iif(phase = 'open', 'following', phase) AS phase, column_added, seeded, filled,
            null_clocks, checkpoint, checkpoint_schema, rows_total, rows_passed, rows_written,
            rows_skipped, change_records_written FROM {}",
    },
    Step {
        after: 3,
        table: "_dotfill_modes",
        select: "SELECT *, 0 AS round, 0 AS closing, 0 AS late FROM {}",
    },
    Step {
        after: 3,
        table: "_dotfill_meta",
        select: "SELECT * FROM {} WHERE key NOT IN ('schema_version', 'next_change')",
    },
    // What a change reads was recorded only in the text of its triggers.
    Step {
        after: 6,
        table: "_dotfill_changes",
        select: "SELECT c.*,
            CASE WHEN c.n IN {_dotfill_sets} THEN 'or_set'
                WHEN c.n IN {_dotfill_indexes} THEN 'index' ELSE 'column' END AS kind,
            (SELECT json_group_array(json_array(t.tbl_name, x.name))
                FROM {objects} AS t, pragma_table_xinfo(t.tbl_name) AS x
                WHERE t.type = 'trigger'
                AND t.name IN ('_dotfill_' || c.n || '_source', '_dotfill_' || c.n || '_rows_update')
                AND instr(substr(t.sql, instr(t.sql, ' UPDATE OF '),
                        instr(t.sql, '\" ON \"') - instr(t.sql, ' UPDATE OF ') + 1),
                    '\"' || replace(x.name, '\"', '\"\"') || '\"')) AS reads,
            NOT EXISTS (SELECT 1 FROM {objects} WHERE name = c.table_name || '__crsql_clock')
                AS was_plain FROM {} AS c",
    },
];

/// Tables that may be absent. In a step, `{name}` stands for the change numbers that one holds.
const OPTIONAL: [&str; 2] = ["_dotfill_sets", "_dotfill_indexes"];

/// Work beyond the state tables, after they were upgraded from that version.
type Repair = fn(&Connection) -> Result<(), DbError>;
const REPAIRS: &[(u32, Repair)] = &[(3, rows::add_clock_rows), (3, rows::note_held_writes)];

const WHAT: &str = "upgrade dotfill's tables";

/// The version of this database's state tables, or `None` if it has none.
pub(crate) fn version(conn: &Connection) -> Result<Option<u32>, DbError> {
    let text = crate::db::schema::own_definition(conn, "_dotfill_migrations")?;
    let Some(text) = text else { return Ok(None) };
    let version = match marker::of_table(&text) {
        None if has_table(conn, "_dotfill_meta")? => {
            let sql = "SELECT value FROM _dotfill_meta WHERE key = 'schema_version'";
            conn.first("read the version of dotfill's tables", sql, [], |row| row.get(0))?
        }
        version => version,
    };
    marker::check(conn, "its _dotfill_* tables", version)?;
    match version {
        // Versions 1 and 2 are version 3 with fewer tables, and 2026-11 read them as such.
        Some(1..=3) => Ok(Some(3)),
        Some(6 | VERSION) => Ok(version),
        _ => Err(DbError::unusable(
            conn.path().unwrap_or_default(),
            "its _dotfill_* tables have a version that no release of dotfill wrote",
            "end its migrations with the program that wrote them, or restore a backup",
        )),
    }
}

/// What follows `FROM` to read `table` in today's form, or `None` if there are no state tables.
pub(crate) fn source(conn: &Connection, table: &str) -> Result<Option<String>, DbError> {
    version(conn)?.map(|version| converted(conn, table, version)).transpose()
}

fn converted(conn: &Connection, table: &str, version: u32) -> Result<String, DbError> {
    let mut source = table.to_owned();
    for step in STEPS.iter().filter(|step| step.table == table && step.after >= version) {
        source = format!("({})", step.select.replace("{}", &source));
    }
    if version < VERSION {
        source = source.replace("{objects}", &Objects::of(conn).subquery());
        for name in OPTIONAL {
            let numbers = if has_table(conn, name)? {
                format!("(SELECT n FROM {name})")
            } else {
                "()".into()
            };
            source = source.replace(&format!("{{{name}}}"), &numbers);
        }
    }
    Ok(source)
}

/// Upgrades state tables of `version` inside the caller's write transaction. `schemas` are today's
/// statements, in groups that are created together.
pub(crate) fn upgrade(conn: &Connection, version: u32, schemas: &[&str]) -> Result<(), DbError> {
    for schema in schemas {
        let creates = schema.split(';').map(str::trim).filter(|sql| sql.starts_with("CREATE"));
        let tables: Vec<(&str, &str)> = creates
            .filter(|sql| sql.starts_with("CREATE TABLE"))
            .filter_map(|sql| Some((sql.split(' ').find(|w| w.starts_with("_dotfill_"))?, sql)))
            .collect();
        let mut absent = Vec::new();
        for (table, sql) in &tables {
            let source = converted(conn, table, version)?;
            match definition(conn, "table", table)? {
                None => absent.push(sql),
                Some(found)
                    if found == sql.replacen("IF NOT EXISTS ", "", 1) && source == *table => {}
                Some(_) => rebuild(conn, table, &source, sql)?,
            }
        }
        if absent.len() < tables.len() {
            absent.into_iter().try_for_each(|sql| conn.execute_batch(sql).doing(WHAT))?;
        }
    }
    super::self_view::upgrade(conn)?;
    REPAIRS.iter().filter(|(after, _)| *after >= version).try_for_each(|(_, repair)| repair(conn))
}

/// Creates `table` again with the statement `create`, keeping its indexes and the rows that `source`
/// selects. It avoids `ALTER TABLE`, which fails if any view or trigger of the application is broken.
pub(super) fn rebuild(
    conn: &Connection,
    table: &str,
    source: &str,
    create: &str,
) -> Result<(), DbError> {
    let texts = |sql: &str| conn.all(WHAT, sql, [table], |row| row.get::<_, String>(0));
    let indexes = Objects::indexes(conn).on_table(table).definitions()?;
    conn.execute_batch(&format!(
        "CREATE TABLE _dotfill_upgrading AS SELECT * FROM {source}; DROP TABLE {table}; {create}"
    ))
    .doing(WHAT)?;
    let shared = texts(
        "SELECT name FROM pragma_table_info(?1) \
         INTERSECT SELECT name FROM pragma_table_info('_dotfill_upgrading')",
    )?;
    let columns = list(shared.iter().map(|name| ident(name)));
    conn.execute_batch(&format!(
        "INSERT INTO {table} ({columns}) SELECT {columns} FROM _dotfill_upgrading; \
         DROP TABLE _dotfill_upgrading; {}",
        indexes.join(";")
    ))
    .doing(WHAT)
}
