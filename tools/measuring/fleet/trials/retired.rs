//! A column's whole life, as the manual describes it, under writes: a rolling add, an index, the
//! publication, and the retirement of its source. One node is away for that, and one is restored.

use std::path::PathBuf;
use std::time::Duration;

use super::rolling::{self, Writers, check_merges, restart, wait_until_done};
use super::scene::{REST_PATIENCE, Random, agree_on_rows, ensure, rest};
use super::services::Services;
use super::steered::{names, order};
use crate::census;
use crate::failed::Outcome;
use crate::fleet::Fleet;
use crate::node::Node;
use crate::options::Options;
use crate::program::{self, argument};

const INDEX: &str =
    "-- dotfill: own-indexes\nCREATE INDEX machines_by_owner ON machines (owner);\n";
pub const DROP: &str = "ALTER TABLE machines DROP COLUMN app;\n";
const LEFT: &str = "SELECT (SELECT count(*) FROM machines WHERE app <> '') + count(*) \
                    FROM machines__crsql_clock WHERE col_name = 'app'";
/// Longer than the nodes need to agree.
const AGREEMENT: Duration = Duration::from_secs(8);

pub fn count(node: &Node, sql: &str) -> Outcome<u64> {
    Ok(census::open(&node.db())?.query_row(sql, [], |row| row.get(0))?)
}

pub fn choose_file(fleet: &mut Fleet, name: &str, text: &str) -> Outcome<()> {
    fleet.migration = fleet.migration.with_file_name(name);
    Ok(std::fs::write(&fleet.migration, text)?)
}

/// Takes the new column to its publication. Returns a backup in which its migration is open.
pub fn publish(fleet: &mut Fleet, files: &str, clients: &mut Writers) -> Outcome<PathBuf> {
    clients.beside(|| {
        rolling::start(fleet)?;
        for node in &fleet.nodes {
            node.write_schema(files)?;
            node.tell(&["reload"])?;
        }
        wait_until_done(fleet)
    })?;
    let backup = fleet.migration.with_file_name("open.db");
    fleet.nodes[0].tell(&["backup", argument(&backup)])?;

    clients.are_old = false;
    clients.beside(|| {
        order(fleet, &fleet.nodes[0], "close", &[])?.expect(0)?;
        order(fleet, &fleet.nodes[0], "publish", &[])?.expect(0)?;
        choose_file(fleet, "drop-app.sql", DROP)?;
        let said = retire(fleet, &[])?.expect(2)?.stderr;
        ensure(said.contains("new nodes need it for index"), said)?;
        choose_file(fleet, "index.sql", INDEX)?;
        order(fleet, &fleet.nodes[0], "start", &["--nodes", &names(fleet), "--no-wait"])?
            .expect(0)?;
        choose_file(fleet, "drop-app.sql", DROP)
    })?;
    Ok(backup)
}

fn retire(fleet: &Fleet, more: &[&str]) -> Outcome<program::Ended> {
    let nodes = names(fleet);
    order(fleet, &fleet.nodes[0], "start", &[&["--nodes", &nodes, "--retire"], more].concat())
}

/// Replaces a node's database by the backup, which has neither the publication nor the retirement.
fn restore(fleet: &mut Fleet, services: &mut Services, number: usize, backup: &str) -> Outcome<()> {
    services.kill(number)?;
    fleet.nodes[number].stop()?;
    fleet.nodes[number].tell(&["restore", backup])?;
    restart(fleet, number, false)?;
    // It is not muted yet, so this sends the retired column to all others.
    fleet.nodes[number].api.execute("INSERT INTO machines (id, owner) VALUES ('restored', 'r')")?;
    services.start(fleet, number)
}

/// All nodes must be empty, equal and complete, and their agents must reload and restart.
pub fn finish(fleet: &mut Fleet, clients: &Writers) -> Outcome<String> {
    fleet.wait_until_joined()?;
    fleet.wait_for(REST_PATIENCE, "every node to be emptied", |fleet| {
        let left = fleet.nodes.iter().map(|node| count(node, LEFT));
        Ok(left.sum::<Outcome<u64>>()? == 0)
    })?;
    wait_until_done(fleet)?;
    choose_file(fleet, "index.sql", INDEX)?;
    order(fleet, &fleet.nodes[0], "start", &["--nodes", &names(fleet), "--no-wait"])?.expect(0)?;
    wait_until_done(fleet)?;
    rest(fleet)?;
    agree_on_rows(fleet)?;
    clients.check(fleet)?;
    for number in 0..fleet.nodes.len() {
        let node = &fleet.nodes[number];
        let empty =
            count(node, "SELECT count(*) FROM machines WHERE owner IS NULL OR owner = 'o-'")?;
        ensure(empty == 0, format!("{}: {empty} rows lack their value", node.name()))?;
        node.tell(&["reload"])?;
        restart(fleet, number, false)?;
        let index = "SELECT count(*) FROM sqlite_schema WHERE name = 'machines_by_owner'";
        ensure(count(&fleet.nodes[number], index)? == 1, "a node lacks the index")?;
    }
    fleet.wait_until_joined()?;
    check_merges(fleet)?;
    Ok(format!("{} writes on {} nodes", clients.writes, fleet.nodes.len()))
}

/// The trial.
pub fn story(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services, files) = rolling::scene(options)?;
    let mut clients = Writers::new(&fleet, false);
    let backup = publish(&mut fleet, &files, &mut clients)?;
    rest(&mut fleet)?;

    let last = fleet.nodes.len() - 1;
    fleet.nodes[last].stop()?;
    clients.avoid(last);
    let records = fleet.nodes[0].api.local_records("machines")?;
    retire(&fleet, &["--no-wait"])?.expect(0)?;
    std::thread::sleep(AGREEMENT);
    ensure(count(&fleet.nodes[0], LEFT)? >= rolling::ROWS, "a node has begun without the last")?;
    order(&fleet, &fleet.nodes[0], "status", &[])?.expect(5)?;
    order(&fleet, &fleet.nodes[0], "drop", &[&fleet.nodes[last].name()])?.expect(0)?;
    let is_empty = |fleet: &mut Fleet| Ok(count(&fleet.nodes[0], LEFT)? == 0);
    let took = fleet.wait_for(REST_PATIENCE, "the first node to be emptied", is_empty)?;
    let made = fleet.nodes[0].api.local_records("machines")? - records;
    ensure(made == 0, format!("the retirement made {made} change records"))?;
    clients.beside(|| {
        restart(&mut fleet, last, false)?;
        wait_until_done(&mut fleet)?;
        restore(&mut fleet, &mut services, last, argument(&backup))?;
        fleet.join_another(options)?;
        fleet.wait_until_joined()?;
        services.start(&fleet, last + 1)
    })?;
    Ok(format!("{}; the first was empty after {took:.1?}", finish(&mut fleet, &clients)?))
}

/// The trial: agents and services are killed, and agents reload, while the column is emptied.
pub fn shuffled(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services, files) = rolling::scene(options)?;
    let (mut clients, mut random) = (Writers::new(&fleet, true), Random(options.seed));
    publish(&mut fleet, &files, &mut clients)?;
    clients.beside(|| {
        retire(&fleet, &["--no-wait"])?.expect(0)?;
        order(&fleet, &fleet.nodes[0], "tune", &["--rows-per-second", "150"])?.expect(0)?;
        for _ in 0..8 {
            let number = usize::try_from(random.below(fleet.nodes.len() as u64))?;
            match random.below(4) {
                0 => drop(fleet.nodes[number].tell(&["reload"])?),
                1 => {
                    services.kill(number)?;
                    services.start(&fleet, number)?;
                }
                kind => restart(&mut fleet, number, kind == 2)?,
            }
            std::thread::sleep(Duration::from_millis(random.below(1000)));
        }
        wait_until_done(&mut fleet)
    })?;
    finish(&mut fleet, &clients)
}
