//! Databases of a random format and schema, with free pages or with partly empty ones.

use std::path::Path;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64;

use crate::common::row_lines;

const SHAPES: [&str; 6] = [
    "CREATE TABLE @ (k, v)",
    "CREATE TABLE @ (k PRIMARY KEY, v) WITHOUT ROWID",
    "CREATE TABLE @ (k UNIQUE, v); CREATE INDEX @_v ON @ (v DESC)",
    "CREATE TABLE @ (id INTEGER PRIMARY KEY AUTOINCREMENT, k, v)",
    "CREATE TABLE @ (k, v); INSERT INTO @ (rowid) VALUES (-1), (1 << 62)",
    "CREATE VIRTUAL TABLE @ USING fts5(k, v UNINDEXED)",
];

/// Makes the statements of an application from a seed.
pub struct Author {
    state: u64,
    tables: usize,
    page_bytes: usize,
}

impl Author {
    pub fn new(seed: u64) -> Self {
        let page_bytes = [512, 4096, 1024, 512, 65536][usize::try_from(seed % 5).unwrap()];
        Self { state: seed, tables: 0, page_bytes }
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.state = xxh3_64(&self.state.to_le_bytes());
        usize::try_from(self.state).unwrap() % bound
    }

    /// Creates the database, with `rows` rows on the smallest pages and fewer on larger ones.
    pub fn create(&mut self, db: &Path, rows: usize, auto_vacuum: &str) {
        let (encoding, page_bytes) =
            (["UTF-8", "UTF-8", "UTF-16be"][self.below(3)], self.page_bytes);
        let conn = connect(db);
        let run = |sql: &str| conn.execute_batch(sql).expect(sql);
        run(&format!(
            "PRAGMA page_size = {page_bytes}; PRAGMA encoding = '{encoding}'; PRAGMA auto_vacuum = {auto_vacuum};
             BEGIN; CREATE TABLE ballast (k PRIMARY KEY, v) WITHOUT ROWID"
        ));

        let rows = rows * 22 / page_bytes.isqrt();
        for row in 0..rows {
            if row % rows.div_ceil(8) == 0 {
                run(&self.create_table());
            }
            run(&self.insert());
            let key = self.below(1 << 30);
            run(&format!("REPLACE INTO ballast VALUES ({key}, zeroblob({}))", 3 * page_bytes));
        }
        run("ANALYZE; DROP TABLE ballast; COMMIT; PRAGMA journal_mode = WAL");
    }

    /// Creates a database with deep b-trees, from which rows and values have been removed.
    pub fn create_sparse(&mut self, db: &Path, auto_vacuum: &str) {
        self.create(db, 40, auto_vacuum);
        let conn = connect(db);
        let run = |sql: &str| conn.execute_batch(sql).expect(sql);
        run("BEGIN; CREATE TABLE fired (name); CREATE VIRTUAL TABLE boxes USING rtree(id, x, y);
             CREATE TABLE tiny (k PRIMARY KEY) WITHOUT ROWID; CREATE INDEX tiny_k ON tiny (k % 2)");
        let numbers = "WITH RECURSIVE n(x) AS (SELECT 0 UNION ALL SELECT x + 1 FROM n LIMIT 700)";
        run(&format!(
            "{numbers} INSERT INTO boxes SELECT x, x % 31, x % 31 + x % 7 FROM n;
             {numbers} INSERT INTO tiny SELECT x - 300 FROM n;
             DELETE FROM boxes WHERE id % 3; DELETE FROM tiny WHERE k % 2 AND k > 1"
        ));

        for table in 1..=self.tables {
            let step = 1 + self.below(2) * self.below(100_000);
            let most = self.page_bytes.min(4096) / [2, 4, 12][self.below(3)];
            run(&format!(
                "{numbers} REPLACE INTO t{table} (k, v) SELECT x * {step} % 100003,
                 printf('%0*d', x * x % {most} * iif(x % 47, 1, 9), x * {step}) FROM n"
            ));
            run(&match self.below(5) {
                0 => format!("UPDATE t{table} SET v = NULL"),
                1 => format!("DELETE FROM t{table} WHERE k % 10"),
                2 => format!("UPDATE t{table} SET v = k WHERE k / 100 % 2"),
                _ => format!("DELETE FROM t{table} WHERE k % 7 < 3"),
            });
        }
        run("CREATE TRIGGER added AFTER INSERT ON tiny BEGIN INSERT INTO fired VALUES (1); END;
             CREATE TRIGGER gone AFTER DELETE ON tiny BEGIN INSERT INTO fired VALUES (2); END;
             COMMIT");
    }

    fn create_table(&mut self) -> String {
        self.tables += 1;
        // A long definition gives the schema overflow pages.
        let padding = format!("({}", " ".repeat(self.below(2) * 900));
        SHAPES[self.below(SHAPES.len())]
            .replace('@', &format!("t{}", self.tables))
            .replacen('(', &padding, 1)
    }

    fn insert(&mut self) -> String {
        let (table, key) = (1 + self.below(self.tables), self.below(100_000));
        let most = match self.below(40) {
            0 => self.page_bytes.min(4096) * 60,
            1..12 => self.page_bytes * 2,
            _ => self.page_bytes / 4,
        };
        let length = self.below(most);
        let text = format!("replace(printf('%.{}c', 'x'), 'x', 'value {key}')", length / 7);
        format!("REPLACE INTO t{table} (k, v) VALUES ({key}, substr({text}, 1, {length}))")
    }

    pub fn write(&mut self) -> String {
        let (table, part) = (1 + self.below(self.tables), self.below(20));
        match self.below(30) {
            0 => self.create_table(),
            1 => format!("DROP INDEX IF EXISTS t{table}_v"),
            2..8 => format!("DELETE FROM t{table} WHERE k % 20 = {part}"),
            8..14 => format!("UPDATE t{table} SET v = 'u' || v WHERE k % 20 = {part}"),
            _ => self.insert(),
        }
    }
}

pub fn connect(db: &Path) -> Connection {
    let conn = Connection::open(db).unwrap();
    conn.execute_batch("PRAGMA synchronous = OFF").unwrap();
    conn
}

pub fn pragma(conn: &Connection, name: &str) -> u64 {
    conn.pragma_query_value(None, name, |row| row.get(0)).unwrap()
}

/// The definition of each table, and a hash of its rows with their rowids.
pub fn contents(conn: &Connection) -> Vec<(String, u64)> {
    let mut list = conn
        .prepare("SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND rootpage")
        .unwrap();
    let tables = list.query_map([], |row| <(String, String)>::try_from(row)).unwrap();
    let hash = |(name, sql): (String, String)| {
        let rowid = if sql.contains("WITHOUT ROWID") { "" } else { "rowid, " };
        let rows = row_lines(conn, &format!("SELECT {rowid}* FROM {name}"));
        (sql, xxh3_64(rows.join("\n").as_bytes()))
    };
    tables.map(Result::unwrap).map(hash).collect()
}
