//! The first part of `dotfill demo`: a shop's database, a SQL file that changes a table's shape, and an application that keeps
//! writing and records how long each of its writes waits.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;
use serde::Serialize;

use super::{refuse_existing, write_new};
use crate::db::schema::Objects;
use crate::db::threads;
use crate::db::{DbError, Doing, Sql};
use crate::job::error::{Result, RunError};

/// The migration. `SQLite` cannot add a required column without a default, so it rebuilds the table.
pub const BACKFILL: &str = "\
CREATE TABLE new_orders (
  id INTEGER PRIMARY KEY, customer TEXT NOT NULL, views INTEGER NOT NULL,
  total_cents INTEGER NOT NULL CHECK (total_cents > 0)
);

INSERT INTO new_orders
SELECT id, lower(customer), views,
  (SELECT sum(quantity * price_cents) FROM order_items WHERE order_id = orders.id)
FROM orders;

DROP TABLE orders;
ALTER TABLE new_orders RENAME TO orders;
";

/// The table before the migration, and the customer of the order with the number `id`.
const ORDERS: &str =
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, customer TEXT, views INTEGER NOT NULL)";
const CUSTOMER: &str = "printf('Customer-%06d@Example.com', id * 7919 % 200000)";

/// What the application does to an order.
const VIEW: &str = "UPDATE orders SET views = views + 1 WHERE id = ?1";

/// The backfill's file, the database that gets it as one transaction, and the one that gets it from dotfill.
pub const FILES: [&str; 3] = ["order-totals.sql", "shop-plain.db", "shop.db"];

/// The application starts a write at this interval.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(10);

const ORDERS_PER_TRANSACTION: u64 = 50_000;
/// Long enough that the application outlasts any plain statement of the demo, instead of failing.
const BUSY_TIMEOUT: Duration = Duration::from_mins(10);

/// The files of the demo.
#[derive(Debug)]
pub struct Shop {
    pub backfill: PathBuf,
    pub plain: PathBuf,
    pub online: PathBuf,
    orders: u64,
}

/// What the application experienced during one backfill.
#[derive(Debug, Serialize)]
pub struct Trial {
    /// The duration of the backfill.
    pub seconds: f64,
    /// For each write: when it was due, in seconds from the start, and how many seconds later it was committed.
    pub waits: Vec<(f64, f64)>,
}

impl Trial {
    /// The wait, in seconds, that `percent` of the writes did not exceed.
    pub fn percentile(&self, percent: usize) -> f64 {
        let mut waits: Vec<f64> = self.waits.iter().map(|(_, wait)| *wait).collect();
        waits.sort_by(f64::total_cmp);
        let rank = (waits.len() * percent).div_ceil(100);
        waits.get(rank.saturating_sub(1)).copied().unwrap_or_default()
    }
}

impl Shop {
    /// Creates the SQL file and two equal databases in `folder`, with two items for each order.
    pub fn create(folder: &Path, orders: u64, cancel: &AtomicBool) -> Result<Self> {
        refuse_existing(folder, &FILES)?;
        let [backfill, plain, online] = FILES.map(|name| folder.join(name));
        write_new(&backfill, BACKFILL)?;
        let what = "create the demo's orders";
        let conn = connect(&plain)?;
        conn.execute_batch(&format!(
            "PRAGMA synchronous = OFF;
             {ORDERS};
             CREATE TABLE order_items (
               order_id INTEGER, line INTEGER, quantity INTEGER, price_cents INTEGER,
               PRIMARY KEY (order_id, line)) WITHOUT ROWID;"
        ))
        .doing(what)?;
        for done in (0..orders.div_ceil(ORDERS_PER_TRANSACTION)).map(|n| n * ORDERS_PER_TRANSACTION)
        {
            if cancel.load(Ordering::Relaxed) {
                return Err(RunError::Interrupted { doing: "creating the demo's databases" });
            }
            let last = orders.min(done + ORDERS_PER_TRANSACTION);
            let sql = format!(
                "BEGIN;
                 WITH RECURSIVE n(id) AS (VALUES ({done} + 1) UNION ALL SELECT id + 1 FROM n WHERE id < {last})
                 INSERT INTO orders SELECT id, {CUSTOMER}, 0 FROM n;
                 INSERT INTO order_items
                 SELECT id, column1, 1 + id % 3, 99 + (id * 31 + column1) % 5000
                 FROM orders CROSS JOIN (VALUES (1), (2)) WHERE id > {done};
                 COMMIT;"
            );
            conn.execute_batch(&sql).doing(what)?;
        }
        conn.pragma_update(None, "journal_mode", "WAL").doing(what)?;
        drop(conn);
        std::fs::copy(&plain, &online).map_err(DbError::io(&online, "write it"))?;
        // Otherwise the first sync of each trial would also pay for writing the whole file.
        for path in [&plain, &online] {
            let synced = std::fs::File::open(path).and_then(|file| file.sync_all());
            synced.map_err(DbError::io(path, "sync it"))?;
        }
        Ok(Self { backfill, plain, online, orders })
    }

    /// Runs the backfill as a migration tool would: in one transaction.
    pub fn run_plainly(&self) -> Result<(), DbError> {
        let sql = format!("BEGIN IMMEDIATE; {BACKFILL} COMMIT;");
        connect(&self.plain)?.execute_batch(&sql).doing("run the backfill in one transaction")
    }

    /// Calls `backfill` while an application writes to `db`.
    pub fn beside_application<E: From<DbError>>(
        &self,
        db: &Path,
        backfill: impl FnOnce() -> Result<(), E>,
    ) -> Result<Trial, E> {
        let (conn, done) = (connect(db)?, AtomicBool::new(false));
        let began = Instant::now();
        std::thread::scope(|scope| {
            let done = &done;
            let application =
                threads::spawn(scope, move || write_until(&conn, self.orders, began, done))?;
            // The application must end after a panic too.
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(backfill));
            let seconds = began.elapsed().as_secs_f64();
            done.store(true, Ordering::Relaxed);
            let waits = application.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            Ok(Trial { seconds, waits: waits? })
        })
    }

    /// Whether every order has a total, and the same one in both databases.
    pub fn totals_are_equal(&self) -> Result<bool, DbError> {
        let what = "compare the demo's databases";
        let conn = connect(&self.online)?;
        conn.run(what, "ATTACH ?1 AS plain", [self.plain.to_string_lossy()])?;
        let sql = "SELECT count(*) FROM main.orders AS a JOIN plain.orders AS b USING (id) \
                   WHERE a.total_cents = b.total_cents";
        Ok(conn.value::<u64>(what, sql, [])? == self.orders)
    }

    /// Whether dotfill has left the definition and the rows that the plain file leaves after the same number of `writes`.
    pub fn equals_plain_file(&self, writes: usize) -> Result<bool, DbError> {
        let what = "compare the demo's databases";
        let conn = connect(&self.plain)?;
        conn.run(what, "ATTACH ?1 AS online", [self.online.to_string_lossy()])?;
        // The two trials took different times. This transaction evens out their writes, and is rolled back.
        let conn = conn.unchecked_transaction().doing(what)?;
        conn.run(what, "UPDATE main.orders SET views = 0 WHERE views > 0", [])?;
        viewed(self.orders).take(writes).try_for_each(|id| conn.run(what, VIEW, [id]).map(drop))?;
        let orders = |database| Objects::in_database(&conn, database).named("orders").definitions();
        let has_same_definition = orders("main")? == orders("online")?;
        let sql = "SELECT (SELECT count(*) FROM online.orders) = ?1 \
                   AND (SELECT count(*) FROM main.orders AS a JOIN online.orders AS b \
                        USING (id, customer, views, total_cents)) = ?1";
        Ok(has_same_definition && conn.value::<bool>(what, sql, [self.orders])?)
    }

    /// Whether the database that dotfill migrated has the former table again, with every customer as it was spelled.
    pub fn has_former_orders(&self) -> Result<bool, DbError> {
        let conn = connect(&self.online)?;
        let sql = format!("SELECT count(*) = ?1 FROM orders WHERE customer = {CUSTOMER}");
        Ok(Objects::tables(&conn).named("orders").definitions()? == [ORDERS]
            && conn.value::<bool>("compare the demo's orders", &sql, [self.orders])?)
    }

    /// How many of the application's writes the database that dotfill migrated contains.
    pub fn writes_stored(&self) -> Result<usize, DbError> {
        connect(&self.online)?.value("count the demo's writes", "SELECT sum(views) FROM orders", [])
    }
}

fn connect(db: &Path) -> Result<Connection, DbError> {
    let what = "open a database of the demo";
    let conn = Connection::open(db).doing(what)?;
    conn.busy_timeout(BUSY_TIMEOUT).doing(what)?;
    conn.pragma_update(None, "synchronous", "NORMAL").doing(what)?;
    Ok(conn)
}

/// The orders that the application writes, one after another.
fn viewed(orders: u64) -> impl Iterator<Item = u64> {
    (1..).map(move |n| n * 7919 * 101 % orders + 1)
}

/// Writes one row at each interval. A wait counts from the moment at which the write was due, so a long lock
/// shows in every request that queued behind it, not just in the first.
fn write_until(
    conn: &Connection,
    orders: u64,
    began: Instant,
    done: &AtomicBool,
) -> Result<Vec<(f64, f64)>, DbError> {
    let (mut waits, mut due, mut end) = (Vec::new(), Duration::ZERO, None);
    for id in viewed(orders) {
        if end.is_some_and(|end| due > end) {
            break;
        }
        std::thread::sleep(due.saturating_sub(began.elapsed()));
        conn.run("write as the demo's application", VIEW, [id])?;
        waits.push((due.as_secs_f64(), began.elapsed().saturating_sub(due).as_secs_f64()));
        due += WRITE_INTERVAL;
        end = end.or_else(|| done.load(Ordering::Relaxed).then(|| began.elapsed()));
    }
    Ok(waits)
}
