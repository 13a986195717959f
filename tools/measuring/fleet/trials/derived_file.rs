//! A SQL file adds and fills a column on every node, and is derived without a flag.

use super::scene::{ROWS, agree, drain, ensure, no_records, owners, rest};
use crate::failed::Outcome;
use crate::fleet::Fleet;
use crate::foreground::touch;
use crate::options::Options;
use crate::{census, program, schema};

const BEATS: &str = "CREATE TABLE beats (\n    id INTEGER NOT NULL PRIMARY KEY\n);\n";

/// The trial.
pub fn file(options: &Options) -> Outcome<String> {
    let mut fleet = Fleet::loaded(options, ROWS)?;
    fleet.migration = fleet.migration.with_file_name("owner.sql");
    let fill = format!("UPDATE machines SET owner = {};", schema::VALUE);
    std::fs::write(&fleet.migration, format!("ALTER TABLE machines ADD owner TEXT;\n{fill}"))?;

    program::run(&fleet, &fleet.nodes[0], "run", &[])?.expect(2)?;
    let printed = program::run(&fleet, &fleet.nodes[0], "schema", &[])?.expect(0)?.stdout;
    for node in &fleet.nodes {
        node.write_schema(&format!("{printed}{BEATS}"))?;
        node.tell(&["reload"])?;
    }

    touch(&fleet.nodes[1].api, 1, "owner", "mine")?;
    let before = fleet.records()?;
    program::on_all(&fleet, "run", &[])?;
    no_records(&fleet, &before)?;

    let emptied = schema::key(3);
    touch(&fleet.nodes[0].api, 2, "app", "moved")?;
    fleet.nodes[1]
        .api
        .execute(&format!("UPDATE machines SET owner = NULL WHERE id = '{emptied}'"))?;
    rest(&mut fleet)?;
    drain(&fleet)?;

    owners(&fleet, &[(1, "mine".to_owned()), (2, "o-moved".to_owned())])?;
    for node in &fleet.nodes {
        let found = census::owner(&node.db(), &emptied)?;
        ensure(found.as_deref() == Some("NULL"), format!("a user's NULL became {found:?}"))?;
    }
    agree(&fleet)?;
    convert_once(&mut fleet)?;
    Ok(String::new())
}

/// A file that cannot be derived is run on each node in turn, and only the first one writes.
fn convert_once(fleet: &mut Fleet) -> Outcome<()> {
    fleet.migration = fleet.migration.with_file_name("marks.sql");
    std::fs::write(
        &fleet.migration,
        "UPDATE machines SET note = note || '!' WHERE id < 'm0000010'",
    )?;

    program::run(fleet, &fleet.nodes[0], "run", &[])?.expect(2)?;

    let (mut written, flags) = (0, ["--replicate", "--json"]);
    for number in 0..fleet.nodes.len() {
        let report = program::run(fleet, &fleet.nodes[number], "run", &flags)?.expect(0)?;
        written += report.json()?["rows_written"].as_u64().unwrap_or_default();
        rest(fleet)?;
    }
    ensure(written == 10, format!("{written} rows were converted, not 10"))
}
