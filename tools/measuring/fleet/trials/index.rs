//! The manual's way from a new column to its indexes, while clients write on every node that is up.
//! For each index, the trial does only what dotfill prints.

use std::path::Path;

use super::publication::Clients;
use super::scene::{REST_PATIENCE, ROWS, agree, ensure, no_records, rest};
use super::services::scene;
use super::steered::{names, order};
use crate::failed::{Outcome, fail};
use crate::fleet::Fleet;
use crate::node::Node;
use crate::options::Options;
use crate::{census, program, schema};

const BY_OWNER: &str = "CREATE INDEX machines_by_owner ON machines (owner DESC, lower(app)) \
                        WHERE owner NOT NULL AND state != 'gone';";
const BY_REGION: &str = "id = \"by-region\"\n[[change]]\nkind = \"index\"\n\
                         name = \"machines_by_region\"\ntable = \"machines\"\n\
                         columns = [\"region\", \"owner\"]\n";

/// The steps after a build: a reload, an edit of the schema files, and a restart.
const STEPS: usize = 3;

/// The trial.
pub fn story(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services) = scene(options, ROWS, schema::MIGRATION)?;
    let all = names(&fleet);
    (0..fleet.nodes.len()).try_for_each(|number| services.start(&fleet, number))?;
    let mut clients = Clients::new(&fleet);
    let give =
        |fleet: &Fleet, what, more: &[&str]| order(fleet, &fleet.nodes[0], what, more)?.expect(0);

    clients.beside(true, || give(&fleet, "start", &["--nodes", &all]))?;
    give(&fleet, "close", &[])?;
    clients.beside(false, || give(&fleet, "publish", &[]))?;
    let column = fleet.migration.clone();

    write_migration(&mut fleet, "unique.sql", "CREATE UNIQUE INDEX u ON machines (note);")?;
    program::run(&fleet, &fleet.nodes[0], "run", &[])?.expect(2)?;
    write_migration(&mut fleet, "by-owner.sql", BY_OWNER)?;
    clients.beside(false, || program::on_all(&fleet, "run", &["--online-indexes"]))?;
    write_migration(&mut fleet, "by-region.toml", BY_REGION)?;
    let before = fleet.records()?;
    let started = give(&fleet, "start", &["--nodes", &all])?.stdout;
    ensure(started.contains("corrosion reload"), format!("no next step in {started}"))?;
    no_records(&fleet, &before)?;

    let built = fleet.nodes.iter().map(indexes).collect::<Outcome<Vec<_>>>()?;
    for number in 0..fleet.nodes.len() {
        clients.avoid(&fleet, number);
        let file = fleet.nodes[number].dir.join("schema/fleet.sql");
        clients.beside(false, || follow_doctor(&mut fleet, number, &file))?;
    }
    give(&fleet, "close", &[])?;

    for (number, built) in built.iter().enumerate() {
        clients.avoid(&fleet, number);
        clients.beside(false, || {
            fleet.nodes[number].tell(&["reload"])?;
            restart(&mut fleet, number)?;
            fleet.nodes[number].tell(&["reload"])
        })?;
        let now = indexes(&fleet.nodes[number])?;
        ensure(now.len() == 2 && now == *built, format!("{built:?} have become {now:?}"))?;
        let left = next_steps(&fleet, number)?;
        ensure(left.is_empty(), format!("doctor still asks for {left:?}"))?;
    }

    fleet.migration = column;
    rest(&mut fleet)?;
    agree(&fleet)?;
    fleet.nodes.iter().try_for_each(|node| clients.check(node))?;
    Ok(format!("{} writes", clients.writes))
}

/// An index that belongs to its order survives reloads and starts, and a new node builds it too.
pub fn owned(options: &Options) -> Outcome<String> {
    let (mut fleet, mut services) = scene(options, ROWS, schema::MIGRATION)?;
    let file = "-- dotfill: own-indexes\nCREATE INDEX machines_by_app ON machines (app);";
    write_migration(&mut fleet, "by-app.sql", file)?;
    (0..fleet.nodes.len()).try_for_each(|number| services.start(&fleet, number))?;
    let mut clients = Clients::new(&fleet);
    let give =
        |fleet: &Fleet, what, more: &[&str]| order(fleet, &fleet.nodes[0], what, more)?.expect(0);

    clients.beside(false, || give(&fleet, "start", &["--nodes", &names(&fleet)]))?;
    for number in 0..fleet.nodes.len() {
        let built = indexes(&fleet.nodes[number])?;
        fleet.nodes[number].tell(&["reload"])?;
        restart(&mut fleet, number)?;
        fleet.nodes[number].tell(&["reload"])?;
        let (now, left) = (indexes(&fleet.nodes[number])?, next_steps(&fleet, number)?);
        ensure(now.len() == 1 && now == built, format!("{built:?} have become {now:?}"))?;
        ensure(left.is_empty(), format!("doctor asks for {left:?}"))?;
    }

    fleet.join_another(options)?;
    fleet.wait_until_joined()?;
    let last = fleet.nodes.len() - 1;
    services.start(&fleet, last)?;
    give(&fleet, "start", &["--nodes", &names(&fleet)])?;
    ensure(indexes(&fleet.nodes[last])?.len() == 1, "the new node has not built the index")?;

    give(&fleet, "remove", &[])?;
    for node in &fleet.nodes {
        ensure(indexes(node)?.is_empty(), format!("{} has kept the index", node.name()))?;
        node.tell(&["reload"])?;
    }
    Ok(format!("{} nodes", fleet.nodes.len()))
}

pub fn write_migration(fleet: &mut Fleet, name: &str, text: &str) -> Outcome<()> {
    fleet.migration = fleet.migration.with_file_name(name);
    Ok(std::fs::write(&fleet.migration, text)?)
}

/// The text and the root page of each index. One that the agent has built again has another text.
pub fn indexes(node: &Node) -> Outcome<Vec<(String, u64)>> {
    let connection = census::open(&node.db())?;
    let sql = "SELECT sql, rootpage FROM sqlite_schema \
               WHERE type = 'index' AND name GLOB '[^_]*_by_*' ORDER BY name";
    let mut statement = connection.prepare(sql)?;
    let found = statement.query_map([], |row| row.try_into())?.collect::<Result<_, _>>();
    Ok(found?)
}

/// What `doctor` asks for because of indexes.
pub fn next_steps(fleet: &Fleet, number: usize) -> Outcome<Vec<String>> {
    let db = fleet.nodes[number].db();
    let report = program::run_plain(fleet, &["doctor", "--json", "--db", program::argument(&db)])?;
    let report = report.json()?;
    let findings = report["findings"].as_array().into_iter().flatten();
    let of_indexes =
        findings.filter(|one| one["what"].as_str().is_some_and(|it| it.starts_with("index ")));
    let mut steps: Vec<_> =
        of_indexes.filter_map(|one| Some(one["next"].as_str()?.to_owned())).collect();
    steps.dedup();
    Ok(steps)
}

/// Takes the steps after a build, in which the index is added to the schema `file`.
pub fn follow_doctor(fleet: &mut Fleet, number: usize, file: &Path) -> Outcome<()> {
    for _ in 0..STEPS {
        let steps = next_steps(fleet, number)?;
        ensure(!steps.is_empty(), "doctor has left out a step")?;
        for step in steps {
            let node = &fleet.nodes[number];
            if let Some(statement) = step.strip_prefix("add to the agent's schema files: ") {
                let files = std::fs::read_to_string(file)?;
                std::fs::write(file, format!("{files}{statement}\n"))?;
            } else if step == "corrosion reload" {
                node.tell(&["reload"])?;
            } else if step == "restart the Corrosion agent" {
                restart(fleet, number)?;
            } else {
                return fail(format!("doctor asks for: {step}"));
            }
        }
    }
    Ok(())
}

pub fn restart(fleet: &mut Fleet, number: usize) -> Outcome<()> {
    fleet.nodes[number].stop()?;
    fleet.nodes[number].start()?;
    let listens = |fleet: &mut Fleet| Ok(fleet.nodes[number].api.query("SELECT 1").is_ok());
    fleet.wait_for(REST_PATIENCE, "the agent to start", listens).map(drop)
}
