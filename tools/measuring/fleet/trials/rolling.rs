//! A rolling add, as the manual describes it, while old clients write on every node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::scene::{REST_PATIENCE, Random, ensure, rest};
use super::services::Services;
use super::steered::{names, order};
use crate::api::Api;
use crate::failed::{Outcome, fail};
use crate::fleet::Fleet;
use crate::node::Node;
use crate::options::Options;
use crate::{census, program, schema};

pub const ROWS: u64 = 2000;
const WRITE_EVERY: Duration = Duration::from_millis(80);
/// Long enough for a write to fail on an agent that has not reloaded.
const LATE: Duration = Duration::from_secs(3);
const FILE: &str = "-- dotfill: own-indexes\n\
                    ALTER TABLE machines ADD COLUMN owner TEXT;\n\
                    UPDATE machines SET owner = 'o-' || app;\n\
                    CREATE INDEX machines_by_owner ON machines (owner);\n";

/// The application. Each write takes a row of its own.
pub struct Writers {
    apis: Vec<Api>,
    /// Whether agents are stopped meanwhile, so that a write may get no answer.
    expects_outages: bool,
    /// Whether its clients write the source, and not the new column.
    pub are_old: bool,
    pub writes: u64,
    /// The `state` of each row whose write was confirmed.
    states: BTreeMap<String, String>,
}

impl Writers {
    pub fn new(fleet: &Fleet, expects_outages: bool) -> Self {
        let apis = fleet.nodes.iter().map(Node::client).collect();
        Self { apis, expects_outages, are_old: true, writes: 0, states: BTreeMap::new() }
    }

    /// Writes no more on the node with this number.
    pub fn avoid(&mut self, number: usize) {
        self.apis.remove(number);
    }

    /// Writes on each node in turn while `work` runs. A refused write ends the trial.
    pub fn beside<T>(&mut self, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| -> Outcome<()> {
                while !is_over.load(Ordering::Relaxed) && self.writes < ROWS - 1 {
                    self.write()?;
                    std::thread::sleep(WRITE_EVERY);
                }
                Ok(())
            });
            let done = work();
            is_over.store(true, Ordering::Relaxed);
            writer.join().unwrap_or_else(|_| fail("a client panicked")).and(done)
        })
    }

    fn write(&mut self) -> Outcome<()> {
        self.writes += 1;
        let n = self.writes;
        let (old, new, state) = (schema::key(n), format!("new{n}"), format!("s{n}"));
        let set = format!("UPDATE machines SET state = '{state}'");
        let column = if self.are_old { "app" } else { "owner" };
        let into = format!("INTO machines (id, {column}, state) VALUES");
        let (key, sql) = match n % 4 {
            0 => (&new, format!("INSERT {into} ('{new}', 'a', '{state}'), ('x{n}', 'b', '')")),
            1 => (&old, format!("REPLACE {into} ('{old}', 'again', '{state}')")),
            2 => (&old, format!("{set}, {column} = 'changed' WHERE id = '{old}'")),
            // No key may change while the fleet closes.
            _ if !self.are_old => (&old, format!("{set} WHERE id = '{old}'")),
            _ => (&new, format!("{set}, id = '{new}' WHERE id = '{old}'")),
        };
        match self.apis[usize::try_from(n)? % self.apis.len()].execute(&sql) {
            Ok(()) => drop(self.states.insert(key.clone(), state)),
            Err(error) if self.expects_outages && !error.0.contains("the agent refused") => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Fails unless every node has every confirmed write.
    pub fn check(&self, fleet: &Fleet) -> Outcome<()> {
        for node in &fleet.nodes {
            let db = census::open(&node.db())?;
            for (key, state) in &self.states {
                let sql = "SELECT count(*) FROM machines WHERE id = ?1 AND state = ?2";
                let found: u64 = db.query_row(sql, [key, state], |row| row.get(0))?;
                ensure(found == 1, format!("{} has lost the write of {key}", node.name()))?;
            }
        }
        Ok(())
    }
}

/// A fleet with its services and without the column, and the schema file that has the column.
pub fn scene(options: &Options) -> Outcome<(Fleet, Services, String)> {
    let mut fleet = Fleet::loaded(options, ROWS)?;
    fleet.migration = fleet.migration.with_file_name("owner.sql");
    std::fs::write(&fleet.migration, FILE)?;
    let printed = program::run(&fleet, &fleet.nodes[0], "schema", &[])?.expect(0)?.stdout;
    let tables: String = printed
        .split_inclusive(";\n")
        .filter(|statement| statement.contains("CREATE TABLE dotfill_"))
        .collect();
    for node in &fleet.nodes {
        node.write_schema(&(schema::schema(false, &[]) + &tables))?;
        node.tell(&["reload"])?;
    }
    fleet.wait_until_joined()?;
    let services = Services::start_all(&fleet)?;
    Ok((fleet, services, schema::schema(true, &[]) + &tables))
}

pub fn start(fleet: &Fleet) -> Outcome<()> {
    let flags = ["--nodes", &names(fleet), "--rolling"];
    let said = order(fleet, &fleet.nodes[0], "start", &flags)?.expect(0)?.stdout;
    ensure(said.contains("add machines.owner to the schema files"), said)
}

pub fn wait_until_done(fleet: &mut Fleet) -> Outcome<()> {
    let mut said = String::new();
    let waited = fleet.wait_for(REST_PATIENCE, "the order to be carried out", |fleet| {
        std::thread::sleep(Duration::from_millis(500));
        let status = order(fleet, &fleet.nodes[0], "status", &[])?;
        said = status.stdout;
        Ok(status.code == Some(0))
    });
    waited.map(drop).or_else(|error| fail(format!("{}\n{said}", error.0)))
}

/// Fails unless writes of the column are refused with their cause.
fn check_refuses(node: &Node) -> Outcome<()> {
    for sql in [
        "UPDATE machines SET owner = 'early' WHERE id = 'm0000000'",
        "INSERT INTO machines (id, owner) VALUES ('early', 'early')",
    ] {
        let said = node.api.execute(sql).err().map_or_default(|error| error.0);
        ensure(said.contains("until every node has it"), format!("{sql}: {said:?}"))?;
    }
    Ok(())
}

/// Stops or kills an agent, and starts it again.
pub fn restart(fleet: &mut Fleet, number: usize, kills: bool) -> Outcome<()> {
    let node = &mut fleet.nodes[number];
    if kills { node.kill() } else { node.stop() }?;
    node.start()?;
    let listens = |fleet: &mut Fleet| Ok(fleet.nodes[number].api.query("SELECT 1").is_ok());
    fleet.wait_for(REST_PATIENCE, "the agent to listen", listens).map(drop)
}

/// Fails if an agent has logged a change that it could not merge.
pub fn check_merges(fleet: &Fleet) -> Outcome<()> {
    const SIGNS: [&str; 4] =
        ["error processing single version", "could not process", "could not apply", "SQL logic"];
    for node in &fleet.nodes {
        let log = std::fs::read_to_string(node.dir.join("agent.log"))?;
        if let Some(line) = log.lines().find(|line| SIGNS.iter().any(|it| line.contains(it))) {
            return fail(format!("{} logged {line}", node.name()));
        }
    }
    Ok(())
}

/// A user writes the column, the fleet closes, and all nodes must be equal and complete.
fn finish(fleet: &mut Fleet, clients: &Writers) -> Outcome<String> {
    fleet.nodes[1].api.execute("UPDATE machines SET owner = 'ann' WHERE id = 'm0000000'")?;
    fleet.wait_until_joined()?;
    rest(fleet)?;
    order(fleet, &fleet.nodes[0], "close", &[])?.expect(0)?;
    rest(fleet)?;
    super::scene::agree(fleet)?;
    super::scene::owners(fleet, &[(0, "ann".to_owned())])?;
    clients.check(fleet)?;
    for node in &fleet.nodes {
        let others = census::unfilled(&node.db())?;
        ensure(others == 1, format!("{}: {others} cells are not derived", node.name()))?;
        node.tell(&["reload"])?;
    }
    check_merges(fleet)?;
    Ok(format!("{} writes, {} of them confirmed", clients.writes, clients.states.len()))
}

/// The trial: the agents reload one after the other, and none is restarted.
pub fn story(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services, files) = scene(options)?;
    let mut clients = Writers::new(&fleet, false);
    clients.beside(|| {
        start(&fleet)?;
        // The first node must refuse writes without its service, too.
        services.kill(0)?;
        for node in &fleet.nodes {
            order(&fleet, node, "status", &[])?.expect(5)?;
            node.write_schema(&files)?;
            node.tell(&["reload"])?;
            check_refuses(node)?;
            std::thread::sleep(LATE);
            check_refuses(node)?;
        }
        services.start(&fleet, 0)?;
        wait_until_done(&mut fleet)
    })?;
    finish(&mut fleet, &clients)
}

/// The trial: each node gets the files by a reload or a start, between kills of agents and services.
pub fn shuffled(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services, files) = scene(options)?;
    let (mut clients, mut random) = (Writers::new(&fleet, true), Random(options.seed));
    let mut steps: Vec<(usize, u64)> = Vec::new();
    for step in (0..fleet.nodes.len()).flat_map(|number| [0, 1, 2].map(|kind| (number, kind))) {
        steps.insert(usize::try_from(random.below(steps.len() as u64 + 1))?, step);
    }
    clients.beside(|| {
        start(&fleet)?;
        for (number, kind) in steps {
            if kind == 0 {
                fleet.nodes[number].write_schema(&files)?;
            }
            match (kind, random.below(2) == 0) {
                (0, true) => drop(fleet.nodes[number].tell(&["reload"])?),
                (0 | 1, kills) => restart(&mut fleet, number, kills)?,
                _ => {
                    services.kill(number)?;
                    services.start(&fleet, number)?;
                }
            }
            std::thread::sleep(Duration::from_millis(random.below(1500)));
        }
        wait_until_done(&mut fleet)
    })?;
    finish(&mut fleet, &clients)
}
