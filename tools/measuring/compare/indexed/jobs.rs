//! A table as applications have them, with a random text key and three more indexes, and everyday migrations of it.
//! The benches include this file, and run all of those.

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

/// One migration file.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    pub id: &'static str,
    /// In parts, which are joined.
    sql: &'static [&'static str],
    #[allow(dead_code, reason = "only the benches read it")]
    pub flag: Option<&'static str>,
}

impl Job {
    pub fn sql(&self) -> String {
        self.sql.join("\n")
    }
}

const INDEXES: &str = "CREATE INDEX events_account ON events(account);
    CREATE INDEX events_email ON events(email);
    CREATE INDEX events_created ON events(created);";

const NEW_EVENTS: &str =
    "CREATE TABLE new_events(id TEXT PRIMARY KEY NOT NULL, account INTEGER NOT NULL, email TEXT,
      status TEXT, created INTEGER, cents INTEGER NOT NULL, body TEXT);
    INSERT INTO new_events SELECT * FROM events;";

const CONVERTED_EVENTS: &str =
    "CREATE TABLE new_events(id TEXT PRIMARY KEY NOT NULL, account INTEGER NOT NULL, email TEXT,
      status TEXT, created INTEGER, euros REAL, body TEXT);
    INSERT INTO new_events SELECT id, account, email, status, created, cents / 100.0, body FROM events;";

const REPLACE_EVENTS: &str = "DROP TABLE events; ALTER TABLE new_events RENAME TO events;";

const ATOMIC: Option<&str> = Some("--atomic");

const fn job(id: &'static str, sql: &'static [&'static str], flag: Option<&'static str>) -> Job {
    Job { id, sql, flag }
}

pub const JOBS: [Job; 17] = [
    job(
        "column",
        &["ALTER TABLE events ADD COLUMN day TEXT;", "UPDATE events SET day = date(created, 'unixepoch');"],
        None,
    ),
    job(
        "append",
        &[
            "CREATE TABLE sums(id INTEGER PRIMARY KEY, cents INTEGER);",
            "INSERT INTO sums SELECT rowid, cents FROM events;",
        ],
        None,
    ),
    job(
        "column-at-once",
        &["ALTER TABLE events ADD COLUMN day TEXT;", "UPDATE events SET day = date(created, 'unixepoch');"],
        ATOMIC,
    ),
    job(
        "expire",
        &["DELETE FROM events WHERE rowid <= (SELECT max(rowid) / 50 FROM events);"],
        None,
    ),
    job(
        "indexed-column",
        &["UPDATE events SET email = lower(email);"],
        ATOMIC,
    ),
    job(
        "purge",
        &["DELETE FROM events WHERE status <> 'paid';"],
        ATOMIC,
    ),
    job(
        "copy",
        &[
            "CREATE TABLE mails(event TEXT PRIMARY KEY NOT NULL, email TEXT);",
            "CREATE INDEX mails_email ON mails(email);",
            "INSERT INTO mails SELECT id, email FROM events;",
        ],
        ATOMIC,
    ),
    job("rebuild", &[NEW_EVENTS, REPLACE_EVENTS, INDEXES], None),
    job("convert", &[CONVERTED_EVENTS, REPLACE_EVENTS, INDEXES], None),
    job(
        "index",
        &["CREATE INDEX events_status ON events(status, email);"],
        Some("--online-indexes"),
    ),
    job("drop-column", &["ALTER TABLE events DROP COLUMN cents;"], None),
    job(
        "few-rows",
        &["UPDATE events SET status = 'held' WHERE cents < 100;", "ALTER TABLE events RENAME COLUMN status TO state;"],
        None,
    ),
    job(
        "duplicates",
        &[
            "DELETE FROM events WHERE rowid NOT IN (SELECT min(rowid) FROM events GROUP BY email);",
            "CREATE UNIQUE INDEX events_one_email ON events(email);",
        ],
        None,
    ),
    job(
        "add-fill-drop",
        &[
            "ALTER TABLE events ADD COLUMN amount REAL;",
            "UPDATE events SET amount = cents / 100.0;",
            "ALTER TABLE events DROP COLUMN cents;",
        ],
        None,
    ),
    job(
        "counter",
        &[
            "ALTER TABLE accounts ADD COLUMN events INTEGER NOT NULL DEFAULT 0;",
            "UPDATE accounts SET events = (SELECT count(*) FROM events WHERE account = accounts.id);",
            "CREATE TRIGGER count_insert AFTER INSERT ON events BEGIN
               UPDATE accounts SET events = events + 1 WHERE id = NEW.account; END;",
            "CREATE TRIGGER count_delete AFTER DELETE ON events BEGIN
               UPDATE accounts SET events = events - 1 WHERE id = OLD.account; END;",
            "CREATE TRIGGER count_update AFTER UPDATE OF account ON events BEGIN
               UPDATE accounts SET events = events - 1 WHERE id = OLD.account;
               UPDATE accounts SET events = events + 1 WHERE id = NEW.account; END;",
        ],
        None,
    ),
    job(
        "fts5",
        &[
            "CREATE VIRTUAL TABLE search USING fts5(email, body, content = 'events');",
            "INSERT INTO search(rowid, email, body) SELECT rowid, email, body FROM events;",
            "CREATE TRIGGER search_insert AFTER INSERT ON events BEGIN
               INSERT INTO search(rowid, email, body) VALUES (NEW.rowid, NEW.email, NEW.body); END;",
            "CREATE TRIGGER search_delete AFTER DELETE ON events BEGIN
               INSERT INTO search(search, rowid, email, body) VALUES ('delete', OLD.rowid, OLD.email, OLD.body); END;",
            "CREATE TRIGGER search_update AFTER UPDATE ON events BEGIN
               INSERT INTO search(search, rowid, email, body) VALUES ('delete', OLD.rowid, OLD.email, OLD.body);
               INSERT INTO search(rowid, email, body) VALUES (NEW.rowid, NEW.email, NEW.body); END;",
        ],
        None,
    ),
    job(
        "two-tables",
        &[
            "CREATE TABLE new_accounts(id INTEGER PRIMARY KEY, name TEXT NOT NULL);",
            "INSERT INTO new_accounts SELECT id, upper(name) FROM accounts;",
            NEW_EVENTS,
            "DROP TABLE accounts; ALTER TABLE new_accounts RENAME TO accounts;",
            REPLACE_EVENTS,
            INDEXES,
        ],
        None,
    ),
];

/// 63 bits that look random, and are the same everywhere (the mixer of splitmix64).
pub fn noise(n: u64, salt: u64) -> i64 {
    let mut z = (n * 16 + salt + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((z ^ (z >> 31)) >> 1).cast_signed()
}

/// The key of row number `n`, as long as a UUID.
pub fn event_id(n: u64) -> String {
    format!("evt-{:016x}{:016x}", noise(n, 0), noise(n, 1))
}

/// Fills an empty database with `rows` events of about 280 bytes, indexes included, and an account for every twenty.
pub fn create(conn: &Connection, rows: u64) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8;
    conn.create_scalar_function("noise", 2, flags, |call| Ok(noise(call.get(0)?, call.get(1)?)))?;
    conn.create_scalar_function("event_id", 1, flags, |call| Ok(event_id(call.get(0)?)))?;
    let accounts = rows / 20;
    conn.execute_batch(&format!(
        "PRAGMA cache_size = -500000;
         CREATE TABLE accounts(id INTEGER PRIMARY KEY, name TEXT);
         CREATE TABLE events(id TEXT PRIMARY KEY NOT NULL, account INTEGER NOT NULL, email TEXT, status TEXT,
           created INTEGER, cents INTEGER, body TEXT);
         WITH RECURSIVE n(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM n LIMIT {rows})
         INSERT INTO events SELECT event_id(n), noise(n, 2) % {accounts},
           printf('User%x@Example.com', noise(n, 3) >> 31), substr('openseensentpaid', noise(n, 4) % 4 * 4 + 1, 4),
           1700000000 + 7 * n, noise(n, 5) % 100000,
           printf('%016x%016x%016x%016x%016x', noise(n, 6), noise(n, 7), noise(n, 8), noise(n, 9), noise(n, 10))
         FROM n;
         INSERT INTO accounts SELECT rowid - 1, 'account ' || rowid FROM events WHERE rowid <= {accounts};
         {INDEXES}
         PRAGMA journal_mode = WAL;"
    ))
}
