//! Runs a large `INSERT` or `DELETE` in a private database without the indexes of its table, and has `SQLite` rebuild them afterwards.
//!
//! Keeping an index on random keys current costs a read and a write for each row once it outgrows the cache; `REINDEX` sorts.
//! The result is the same if the statement never reads those indexes, and if a duplicate can only make it fail: `REINDEX`
//! then fails instead.

use rusqlite::Connection;

use super::WHAT;
use super::layout::Layout;
use super::plain::{CACHE_KIB, execute};
use super::usage::{COPIES_RECORD, Instruction};
use crate::analyse::keyless::without_keys;
use crate::db::explain::bytecode;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, KeyKind, Sql};
use crate::job::btree::schema::{Object, replace};
use crate::job::thresholds::thresholds;
use crate::migration::script::ParsedSql;

/// The threads that sort beside the one that reads and writes.
const SORTER_THREADS: u64 = 1;

/// A statement that either only inserts into one table, or only deletes from it.
#[derive(Debug)]
pub(crate) struct BulkWrite {
    table: String,
    inserts: bool,
    /// Whether it sorts in the longest runs, on one thread. That is slower, but `SQLite` then writes the entries only once.
    spares_disk: bool,
}

impl BulkWrite {
    /// The rows from which a table that is loaded into a private database gains by it. Smaller indexes stay in memory, where
    /// sorting them would write a file.
    pub fn rows_min() -> u64 {
        32 * thresholds().reindexed_rows
    }

    /// For an `INSERT` that copies the rows of another database's table into `table`, and fails for a duplicate.
    pub fn filling(table: &str) -> Self {
        Self { table: table.to_owned(), inserts: true, spares_disk: true }
    }

    /// As [`Self::of`], for a statement that uses only ordinary b-trees, and writes those of one table.
    pub fn of_statement(conn: &Connection, sql: &ParsedSql) -> Result<Option<Self>, DbError> {
        // The statement itself reports why it does not compile.
        let Ok(program) = bytecode(conn, sql) else { return Ok(None) };
        let program: Vec<Instruction> = program.into_iter().map(Instruction::from).collect();
        let name = db::relation(conn, &sql.clauses().table)?.map(|[_, name, _]| name);
        let reads_schema = sql.tokens().all().any(|at| {
            let word = sql.tokens().name(at).to_ascii_lowercase();
            ["sqlite_", "pragma_", "dbstat"].iter().any(|prefix| word.starts_with(prefix))
        });
        let Some(name) = name.filter(|_| !reads_schema) else { return Ok(None) };
        Ok(Self::of(conn, &name, &program)?.map(|bulk| Self { spares_disk: true, ..bulk }))
    }

    /// Returns `None` unless the `program` that writes `table` is known to give the same rows without its indexes.
    pub(super) fn of(
        conn: &Connection,
        table: &str,
        program: &[Instruction],
    ) -> Result<Option<Self>, DbError> {
        let objects = Object::of_table(conn, table)?;
        let Some((own, indexes)) = objects.split_first() else { return Ok(None) };
        let opens = |one: &Instruction, object: &Object| {
            one.is_any(&["OpenRead", "ReopenIdx", "OpenWrite"])
                && one.operands[1..] == [object.root_page, 0]
        };
        let uses = |object: &Object, opcodes: &[&str]| {
            program.iter().filter(|one| opens(one, object)).any(|open| {
                program.iter().any(|one| one.is_any(opcodes) && one.operands[0] == open.operands[0])
            })
        };
        let reads =
            ["OpenRead", "ReopenIdx", "SeekGE", "SeekGT", "SeekLE", "SeekLT", "Rewind", "Last"];
        let (inserts, deletes) = (uses(own, &["Insert"]), uses(own, &["Delete"]));
        let only_fails =
            |pair: &[Instruction]| !pair[0].is_any(&["NoConflict"]) || pair[1].is_any(&["Halt"]);
        let is_safe = inserts != deletes
            && !indexes.iter().any(|index| uses(index, &reads))
            && !program.iter().any(|one| one.is_any(&["Program"]))
            && program.windows(2).all(only_fails);
        // An UPDATE has no `NewRowid`, and an upsert reads a `Column`. A copy of whole records is fast as it is, and so is a DELETE that does not scan.
        let is_bulk = uses(own, &[if inserts { "NewRowid" } else { "Rewind" }])
            && !program.iter().any(|one| one.is_any(&["RowCell"]))
            && !(inserts && uses(own, &["Column"]));
        Ok((is_safe && is_bulk).then(|| Self {
            table: own.name.to_string(),
            inserts,
            spares_disk: false,
        }))
    }

    /// Runs the statement `sql`. After an error, the caller must roll back.
    pub fn run(&self, conn: &Connection, sql: &str) -> Result<(), DbError> {
        self.run_by(conn, sql, &|| execute(conn, sql).map(|()| conn.changes())).map(drop)
    }

    /// As [`Self::run`], with a function that runs `sql` and returns how many rows that has written.
    pub fn run_by(
        &self,
        conn: &Connection,
        sql: &str,
        write: &dyn Fn() -> Result<u64, DbError>,
    ) -> Result<u64, DbError> {
        let (objects, table) =
            (Object::of_table(conn, &self.table)?, format!("main.{}", ident(&self.table)));
        let key = Layout::of_table(conn, &self.table)?.key_kind;
        let appends = self.inserts && conn.has(WHAT, &format!("SELECT 1 FROM {table}"), [])?;
        let bare = if appends { None } else { self.split(&objects, key) };
        let Some((bare, rebuilt)) = bare else { return write() };
        let columns = self.columns(conn)?;
        replace(conn, &objects, &bare)?;
        // The key of a STRICT table also refuses NULL.
        if self.columns(conn)? != columns || !checks_each_row(conn, sql) {
            replace(conn, &objects, &objects)?;
            return write();
        }
        let written = write()?;
        let count = format!("SELECT count(*) FROM {table}");
        let rows = if self.inserts { written } else { conn.value(WHAT, &count, [])? };
        replace(conn, &objects, &objects)?;
        // Only this thread notices the use of a collation that the application alone has.
        let may_collate = objects
            .iter()
            .flat_map(|one| &one.sql)
            .any(|sql| sql.to_ascii_lowercase().contains("collate"));
        let threads = if may_collate || self.spares_disk { 0 } else { SORTER_THREADS };
        for object in rebuilt {
            let name = format!("main.{}", ident(&object.name));
            reindex(conn, &name, (!self.spares_disk).then_some(rows), threads)?;
        }
        Ok(written)
    }

    /// Of a table and its indexes: the schema during the statement, and what `REINDEX` gets afterwards.
    /// `None` if no index can be left out.
    fn split(&self, objects: &[Object], key: KeyKind) -> Option<(Vec<Object>, Vec<Object>)> {
        let [own, _, ..] = objects else { return None };
        if key != KeyKind::WithoutRowid {
            let sql = without_keys(own.sql.as_deref()?, key)?;
            return Some((vec![Object { sql: Some(sql), ..own.clone() }], vec![own.clone()]));
        }
        // The definition stays, because a UNIQUE constraint can decide the order of the primary key's b-tree.
        let is_declared = |one: &Object| one.kind == "table" || one.sql.is_none();
        let (bare, rebuilt): (Vec<_>, Vec<_>) = objects.iter().cloned().partition(is_declared);
        (self.inserts && !rebuilt.is_empty()).then_some((bare, rebuilt))
    }

    fn columns(&self, conn: &Connection) -> Result<Vec<Vec<db::Datum>>, DbError> {
        let sql = "SELECT name, type, \"notnull\", dflt_value FROM pragma_table_xinfo(?1, 'main')";
        conn.all(WHAT, sql, [&self.table], db::cells)
    }
}

/// `SQLite` sorts runs as large as its cache, and small ones take about a third less time. It merges sixteen in one pass.
/// Without the number of `rows`, the runs are as large as the memory allows.
fn reindex(conn: &Connection, name: &str, rows: Option<u64>, threads: u64) -> Result<(), DbError> {
    const ENTRY_BYTES: u64 = 96;
    let (before, all): (i64, u64) = (conn.setting("cache_size")?, CACHE_KIB.into());
    let run = rows.map_or(u64::MAX, |rows| rows * ENTRY_BYTES / 16 / 1024);
    let run = run.clamp(2 << 10, all / 2 / (threads + 1));
    // Changed pages may use the rest of the memory.
    let sizes = format!(
        "PRAGMA cache_size = -{run}; PRAGMA cache_spill = -{}; PRAGMA threads = {threads}",
        all - run * (threads + 1)
    );
    conn.execute_batch(&sizes).doing(WHAT)?;
    let done = execute(conn, &format!("REINDEX {name}"));
    done.and(
        conn.execute_batch(&format!(
            "PRAGMA cache_size = {before}; PRAGMA cache_spill = 1; PRAGMA threads = 0"
        ))
        .doing(WHAT),
    )
}

/// Whether `sql` still compiles, which a foreign key may not without the key of its parent, and still checks each row.
/// `SQLite` copies whole records between tables that have become alike, and then skips their `CHECK` constraints.
fn checks_each_row(conn: &Connection, sql: &str) -> bool {
    let opcodes = conn.all(WHAT, &format!("EXPLAIN {sql}"), [], |row| row.get::<_, String>(1));
    opcodes.is_ok_and(|all| all.iter().all(|opcode| !COPIES_RECORD.contains(&opcode.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proof::usage::explain;

    const SCHEMA: &str = "PRAGMA foreign_keys = ON;
        CREATE TABLE s (k TEXT PRIMARY KEY, v INT); INSERT INTO s VALUES ('c', 1), ('a', 2), ('b', 2);
        CREATE TABLE t (k TEXT CONSTRAINT own PRIMARY KEY DESC, \"unique\" INT DEFAULT 'unique', UNIQUE (k, \"unique\"));
        CREATE TABLE n (id INTEGER PRIMARY KEY AUTOINCREMENT, k UNIQUE);
        CREATE TABLE strict (k TEXT PRIMARY KEY, v INT) STRICT;
        CREATE TABLE parent (k TEXT PRIMARY KEY, v INT); INSERT INTO parent VALUES ('a', 1);
        CREATE TABLE child (k REFERENCES parent); INSERT INTO child VALUES ('a');
        CREATE TABLE former (v CHECK (v > 0)); CREATE TABLE alike (v CHECK (v > 0)); CREATE UNIQUE INDEX i ON alike (v);
        PRAGMA ignore_check_constraints = ON; INSERT INTO former VALUES (0); PRAGMA ignore_check_constraints = OFF; BEGIN";

    /// Whether the statement is a bulk write, and its error or all that it leaves.
    fn outcome(table: &str, sql: &str, may_leave_out: bool) -> (bool, String) {
        let mut conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch(SCHEMA).expect("a schema");
        let program = explain(&mut conn, sql).expect(sql).0;
        let bulk = BulkWrite::of(&conn, table, &program).expect(sql).filter(|_| may_leave_out);
        let ran = bulk.as_ref().map_or_else(|| execute(&conn, sql), |bulk| bulk.run(&conn, sql));
        let queries = [
            &format!("SELECT rowid, * FROM {table} ORDER BY 1"),
            "SELECT * FROM sqlite_schema",
            "PRAGMA integrity_check",
        ];
        let left = ran.map(|()| queries.map(|sql| conn.all("", sql, [], db::cells).expect(sql)));
        (bulk.is_some(), format!("{:?}", left.map_err(|error| error.to_string())))
    }

    #[test]
    fn a_statement_ends_as_it_does_with_its_indexes() {
        for (table, sql, is_bulk) in [
            ("t", "INSERT INTO t (k) SELECT k || v FROM s", true),
            ("t", "INSERT INTO t SELECT v, k FROM s", true),
            ("n", "INSERT INTO n SELECT rowid * 5, k FROM s", true),
            ("strict", "INSERT INTO strict SELECT NULL, v FROM s", true),
            ("s", "INSERT INTO s VALUES ('a', 3)", true),
            ("s", "DELETE FROM s WHERE v = 2", true),
            ("alike", "INSERT INTO alike SELECT * FROM former", true),
            ("parent", "DELETE FROM parent WHERE v = 1", true),
            ("t", "INSERT OR IGNORE INTO t SELECT v, k FROM s", false),
            ("t", "REPLACE INTO t SELECT v, k FROM s", false),
            ("n", "REPLACE INTO n SELECT v, k FROM s", false),
            (
                "n",
                "INSERT INTO n SELECT v, k FROM s WHERE 1 ON CONFLICT (id) DO UPDATE SET k = 7",
                false,
            ),
            ("s", "DELETE FROM s WHERE k > 'a'", false),
            ("s", "DELETE FROM s WHERE v = unicode((SELECT k FROM s LIMIT 1)) - 95", false),
            ("s", "UPDATE s SET k = k || v", false),
        ] {
            assert_eq!(outcome(table, sql, true), (is_bulk, outcome(table, sql, false).1), "{sql}");
        }
    }
}
