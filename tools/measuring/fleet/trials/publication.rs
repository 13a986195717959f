//! A derived column from its canary to its publication, while clients write on every node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::scene::{REST_PATIENCE, ROWS, agree, ensure, rest};
use super::services::{Services, scene};
use super::steered::{names, order};
use crate::api::Api;
use crate::failed::{Outcome, fail};
use crate::fleet::Fleet;
use crate::node::Node;
use crate::options::Options;
use crate::subscriber::Subscriber;
use crate::{census, schema};

const RATE: u64 = 1000;
const WRITE_EVERY: Duration = Duration::from_millis(60);
/// The records of one write, at most: a row that is deleted and inserted again.
const WRITE_RECORDS_MAX: u64 = 7;
/// What a second publisher may send again, because it was still on its way from the first.
const REPEATED_MAX: u64 = 1000;

/// The application. Each write takes a row of its own, so the result is known.
pub struct Clients {
    apis: Vec<Api>,
    pub writes: u64,
    /// The cells that users have written, by key.
    owners: BTreeMap<String, Value>,
}

impl Clients {
    pub fn new(fleet: &Fleet) -> Self {
        let apis = fleet.nodes.iter().map(Node::client).collect();
        Self { apis, writes: 0, owners: BTreeMap::new() }
    }

    /// From now on, writes on every node but the one with this number.
    pub fn avoid(&mut self, fleet: &Fleet, number: usize) {
        let others = fleet.nodes.iter().filter(|node| node.number != number);
        self.apis = others.map(Node::client).collect();
    }

    /// Writes on each node in turn while `work` runs. A write that fails ends the trial.
    pub fn beside<T>(&mut self, has_old: bool, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| -> Outcome<()> {
                while !is_over.load(Ordering::Relaxed) && self.writes < ROWS {
                    self.write(has_old)?;
                    std::thread::sleep(WRITE_EVERY);
                }
                Ok(())
            });
            let done = work();
            is_over.store(true, Ordering::Relaxed);
            writer.join().unwrap_or_else(|_| fail("a client panicked")).and(done)
        })
    }

    fn write(&mut self, has_old: bool) -> Outcome<()> {
        self.writes += 1;
        let number = self.writes;
        // The step is coprime to the number of rows, and spreads the writes around the publisher.
        let key = schema::key(number * 7919 % ROWS);
        let fresh = format!("new{number}");
        // It sorts below every derived value, and so would lose a tie.
        let value = format!("a{number}");

        let sql = match (number % 7, has_old) {
            (0, true) => format!("INSERT INTO machines (id, app) VALUES ('{fresh}', 'old')"),
            (1, true) => format!("REPLACE INTO machines (id, app) VALUES ('{key}', 'again')"),
            (2, true) => format!("UPDATE machines SET app = 'changed' WHERE id = '{key}'"),
            (3, _) => format!("UPDATE machines SET id = '{fresh}' WHERE id = '{key}'"),
            (0, false) => {
                self.owners.insert(key.clone(), Value::Null);
                format!("UPDATE machines SET owner = NULL WHERE id = '{key}'")
            }
            (4, _) => {
                self.owners.insert(fresh.clone(), value.as_str().into());
                format!("INSERT INTO machines (id, owner) VALUES ('{fresh}', '{value}')")
            }
            (5, _) => {
                self.owners.insert(key.clone(), value.as_str().into());
                format!("REPLACE INTO machines (id, owner) VALUES ('{key}', '{value}')")
            }
            _ => {
                self.owners.insert(key.clone(), value.as_str().into());
                format!("UPDATE machines SET owner = '{value}' WHERE id = '{key}'")
            }
        };
        self.apis[usize::try_from(number)? % self.apis.len()].execute(&sql)
    }

    /// Whether a row of `id`, `app` and `owner` holds a user's write, or else the derived value.
    fn is_right(&self, row: &Value) -> bool {
        let derived = Value::from(format!("o-{}", row[1].as_str().unwrap_or_default()));
        let key = row[0].as_str().unwrap_or_default();
        row[2] == *self.owners.get(key).unwrap_or(&derived)
    }

    fn count_right(&self, subscriber: &mut Subscriber) -> Outcome<u64> {
        Ok(subscriber.rows()?.filter(|row| self.is_right(row)).count() as u64)
    }

    pub fn check(&self, node: &Node) -> Outcome<()> {
        let connection = census::open(&node.db())?;
        let mut statement =
            connection.prepare("SELECT json_array(id, app, owner) FROM machines")?;
        for row in statement.query_map([], |row| row.get::<_, String>(0))? {
            let row: Value = serde_json::from_str(&row?)?;
            ensure(self.is_right(&row), format!("{} holds {row}", node.name()))?;
        }
        Ok(())
    }
}

/// The trial.
pub fn story(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services) = scene(options, ROWS, schema::MIGRATION)?;
    (0..fleet.nodes.len()).try_for_each(|number| services.start(&fleet, number))?;
    let last = fleet.nodes.len() - 1;
    let mut subscriber = fleet.nodes[last].subscribe("SELECT id, app, owner FROM machines");
    let mut clients = Clients::new(&fleet);

    clients.beside(true, || {
        let first = &fleet.nodes[0];
        order(&fleet, first, "start", &["--nodes", &first.name()])?.expect(0)?;
        order(&fleet, first, "start", &["--nodes", &names(&fleet)])?.expect(0).map(drop)
    })?;
    // A key may change only on a closed node, or before all have agreed to close.
    order(&fleet, &fleet.nodes[0], "close", &[])?.expect(0)?;
    let seen_before = clients.count_right(&mut subscriber)?;
    ensure(seen_before < ROWS / 2, format!("the subscriber saw {seen_before} derived values"))?;

    let records_before: u64 = fleet.records()?.iter().sum();
    let writes_before = clients.writes;
    let took = clients.beside(false, || publish(&mut fleet, &mut services))?;
    rest(&mut fleet)?;
    let records = fleet.records()?.iter().sum::<u64>() - records_before;
    let most = ROWS + REPEATED_MAX + WRITE_RECORDS_MAX * (clients.writes - writes_before);
    ensure(records <= most, format!("{records} change records for {ROWS} rows"))?;
    agree(&fleet)?;

    let rows = census::rows(&fleet.nodes[0].db())?;
    fleet.wait_for(REST_PATIENCE, "the subscriber to hold every value", |_| {
        Ok(clients.count_right(&mut subscriber)? == rows)
    })?;
    fleet.join_another(options)?;
    fleet.wait_until_joined()?;
    rest(&mut fleet)?;
    fleet.nodes.iter().try_for_each(|node| clients.check(node))?;
    Ok(format!(
        "{} writes; {records} records in {} s; the subscriber went from {seen_before} to all {rows} rows",
        clients.writes,
        took.as_secs()
    ))
}

/// The first node publishes until it is killed, and the second one continues.
fn publish(fleet: &mut Fleet, services: &mut Services) -> Outcome<Duration> {
    let began = Instant::now();
    let limits = ["--rows-per-second", &RATE.to_string(), "--no-wait"];
    order(fleet, &fleet.nodes[0], "publish", &limits)?.expect(0)?;
    fleet.wait_for(REST_PATIENCE, "a part of the publication", |fleet| {
        Ok(census::owner_clocks(&fleet.nodes[1].db())? > ROWS / 4)
    })?;
    services.kill(0)?;
    let sent = census::owner_clocks(&fleet.nodes[0].db())?;
    ensure(sent < ROWS, "the publication was over before the kill")?;

    order(fleet, &fleet.nodes[1], "publish", &["--no-wait"])?.expect(0)?;
    fleet.wait_until_joined()?;
    services.start(fleet, 0)?;
    order(fleet, &fleet.nodes[1], "publish", &[])?.expect(0)?;
    let took = began.elapsed();
    ensure(took.as_secs() >= ROWS / RATE * 3 / 4, format!("{ROWS} records took only {took:?}"))?;
    Ok(took)
}
