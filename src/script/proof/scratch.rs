//! The private database in which the file runs: the application's schema, and a snapshot of the tables that the file uses.
//!
//! Rows arrive as they are stored: with their hidden rowids and stored generated values, and whether or not they satisfy
//! their constraints. The database has no name, so nothing of it survives the process.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::layout::Layout;
use super::plain::execute;
use super::usage::{COPIES_RECORD, Instruction, TableId, Usage, explain};
use super::watch::Watch;
use super::{File, Halt, WHAT};
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Sql};
use crate::migration::script::tokens::Tokens;
use crate::script::analyse::rehearse::copy_schema_to;

/// The instructions for each row and b-tree when `SQLite` copies records without decoding them.
const COPY_INSTRUCTIONS: u64 = 5;

/// A table whose rows the file needs.
pub(super) struct Source {
    name: String,
    pub rows: u64,
}

/// An empty database with the schema of `live`.
pub(super) fn create(live: &Connection, file: &File<'_>) -> Result<Connection, DbError> {
    let (conn, bare) =
        (db::open_private("").doing(WHAT)?, db::open_private(":memory:").doing(WHAT)?);
    conn.pragma_update(None, "encoding", live.setting::<String>("encoding")?).doing(WHAT)?;
    conn.execute_batch("BEGIN").doing(WHAT)?;
    copy_schema_to(live, &conn, file.equipment)?;
    conn.execute_batch("COMMIT").doing(WHAT)?;
    // What only the application has must fail here, and not give another value.
    file.equipment.equip(&bare)?;
    db::absent::remove_stand_ins(&conn, &bare).doing(WHAT)?;
    db::absent::refuse_collations(&conn).doing(WHAT)?;
    db::fire_triggers(&conn, true)?;
    Ok(conn)
}

/// Drops the indexes that cannot affect the result, attaches the application's database as `live`, and counts the rows of
/// the `wanted` tables that exist there.
pub(super) fn connect(
    conn: &mut Connection,
    live: &Path,
    usage: &Usage,
    wanted: impl Iterator<Item = TableId>,
) -> Result<BTreeMap<TableId, Source>, Halt> {
    let sql = "SELECT name FROM main.sqlite_schema WHERE type = 'index' AND sql NOT NULL";
    for name in conn.all(WHAT, sql, [], |row| row.get::<_, String>(0))? {
        if !usage.indexes.contains(&name.to_ascii_lowercase()) {
            conn.execute_batch(&format!("DROP INDEX main.{}", ident(&name))).doing(WHAT)?;
        }
    }
    db::attach_to_read(conn, live, "live")?;
    conn.execute_batch("PRAGMA live.cache_size = -1024").doing(WHAT)?;
    let mut sources = BTreeMap::new();
    for (id, table) in wanted.map(|id| (id, usage.table(id))) {
        let Some(name) = table.before.as_ref().filter(|name| !name.starts_with("sqlite_")) else {
            continue;
        };
        if table.module.is_none() {
            let rows =
                conn.value(WHAT, &format!("SELECT count(*) FROM live.{}", ident(name)), [])?;
            sources.insert(id, Source { name: name.clone(), rows });
            continue;
        }
        let sql = "SELECT 1 FROM main.sqlite_schema JOIN live.sqlite_schema USING (name, sql) WHERE name = ?1";
        if !conn.has(WHAT, sql, [name])? {
            let why = format!("table {} needs code that only the application has", ident(name));
            return Err(Halt::Undecided(why));
        }
    }
    Ok(sources)
}

/// The b-trees of the application's database that the snapshot copies.
pub(super) fn trees(conn: &Connection, source: &Source) -> Result<Vec<String>, DbError> {
    db::size::trees_of(conn, &source.name)
}

/// Begins the snapshot.
pub(super) fn begin(conn: &Connection) -> Result<(), DbError> {
    if !conn.is_autocommit() {
        conn.execute_batch("ROLLBACK").doing(WHAT)?;
    }
    conn.execute_batch("BEGIN").doing(WHAT)?;
    conn.has(WHAT, "SELECT 1 FROM live.sqlite_schema", []).map(drop)
}

/// Copies the rows of the snapshot, and ends it.
pub(super) fn load<'s>(
    conn: &mut Connection,
    sources: impl Iterator<Item = &'s Source>,
    watch: &Watch,
) -> Result<(), Halt> {
    conn.execute_batch(&format!("PRAGMA main.cache_size = -{}", super::plain::CACHE_KIB / 2))
        .doing(WHAT)?;
    db::fire_triggers(conn, false)?;
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false).doing(WHAT)?;
    conn.execute_batch("PRAGMA ignore_check_constraints = ON").doing(WHAT)?;
    for source in sources {
        let trees = trees(conn, source)?.len() as u64;
        watch.begin(source.rows, COPY_INSTRUCTIONS * trees);
        // The inner tables of a virtual table begin with rows.
        conn.execute_batch(&format!("DELETE FROM main.{}", ident(&source.name))).doing(WHAT)?;
        copy_table(conn, &source.name, trees > 1)?;
    }
    // Dropping an index has also deleted its statistics, which tell the size of its table.
    for table in ["sqlite_sequence", "sqlite_stat1"] {
        let has = |schema| {
            conn.has(
                WHAT,
                &format!("SELECT 1 FROM {schema}.sqlite_schema WHERE name = ?1"),
                [table],
            )
        };
        if has("main")? && has("live")? {
            let sql = format!(
                "DELETE FROM main.{table}; INSERT INTO main.{table} SELECT * FROM live.{table}"
            );
            conn.execute_batch(&sql).doing(WHAT)?;
        }
    }
    conn.execute_batch("COMMIT; DETACH live").doing(WHAT)?;
    // Virtual tables read their inner tables again when the schema is reloaded.
    conn.execute_batch("PRAGMA ignore_check_constraints = OFF; PRAGMA writable_schema = RESET")
        .doing(WHAT)?;
    Ok(db::fire_triggers(conn, true)?)
}

fn copy_table(conn: &mut Connection, name: &str, has_indexes: bool) -> Result<(), DbError> {
    let (layout, quoted) = (Layout::of_table(conn, name)?, ident(name));
    let is_keyed = has_indexes || layout.key_kind != KeyKind::Rowid;
    // SQLite can copy the records themselves, but gives them new rowids unless a key or an index refers to those.
    let records = format!("INSERT OR ABORT INTO main.{quoted} SELECT * FROM live.{quoted}");
    let copies_record = |one: &Instruction| one.is_any(COPIES_RECORD);
    let is_generated = "SELECT 1 FROM pragma_table_xinfo(?1, 'main') WHERE hidden > 1";
    if is_keyed
        && !conn.has(WHAT, is_generated, [name])?
        && explain(conn, &records)?.0.iter().any(copies_record)
    {
        return conn.execute_batch(&records).doing(WHAT);
    }
    // For a moment the table gets a definition that stores the same records, and computes none of their values.
    let real = db::definition(conn, "table", name)?.unwrap_or_default();
    let plain = if is_keyed {
        without_stored_expressions(&real)
    } else {
        let declared = &layout.columns[..layout.columns.len() - 1];
        format!("CREATE TABLE {quoted} ({})", list(declared.iter().map(|column| ident(column))))
    };
    let columns = list(layout.columns.iter().map(|column| ident(column)));
    let values = format!(
        "INSERT OR ABORT INTO main.{quoted} ({columns}) SELECT {columns} FROM live.{quoted} NOT INDEXED"
    );
    redefine(conn, name, &plain)?;
    execute(conn, &values)?;
    redefine(conn, name, &real)
}

/// A `CREATE TABLE` in which the `STORED` columns are ordinary ones.
fn without_stored_expressions(sql: &str) -> String {
    let Ok(tokens) = Tokens::new(sql) else { return sql.to_owned() };
    let columns = tokens.items(tokens.inside(tokens.find(tokens.all(), "(").unwrap_or(0)));
    let clause = |column| {
        let at = tokens.find(column, "as")?;
        let (first, last) =
            (at - 2 * usize::from(tokens.is(at - 1, "always")), tokens.close(at + 1) + 1);
        tokens.is(last, "stored").then(|| (tokens.bytes(&(first..last + 1)), " ".to_owned()))
    };
    tokens.replaced(columns.into_iter().filter_map(clause).collect())
}

fn redefine(conn: &Connection, table: &str, sql: &str) -> Result<(), DbError> {
    conn.execute_batch("PRAGMA writable_schema = ON").doing(WHAT)?;
    let update = "UPDATE main.sqlite_schema SET sql = ?2 WHERE type = 'table' AND name = ?1";
    conn.execute(update, (table, sql)).doing(WHAT)?;
    conn.execute_batch("PRAGMA writable_schema = RESET").doing(WHAT)
}
