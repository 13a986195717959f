//! Random tables and indexes in several schema files. The agent's own reloads and starts show
//! whether dotfill reads those files, and prints additions to them, as the agent does.

use std::path::Path;

use super::index::{follow_doctor, indexes, next_steps, restart, write_migration};
use super::scene::{Random, ensure, fleet};
use crate::failed::{Failed, Outcome};
use crate::fleet::Fleet;
use crate::options::Options;
use crate::program;

/// One for each round. The agent writes those that are keywords in capitals.
const TABLES: [&str; 6] = ["groups", "things", "plan", "Mixed", "action", "left_over"];
const COLUMNS: [&str; 5] = ["name", "key", "Rank", "offset", "first"];
const TERMS: [&str; 7] = [
    "{}",
    "\"{}\"",
    "{} DESC",
    "({})",
    "lower({}) COLLATE NOCASE",
    "cast({} AS int) + 1",
    "{} || 'x', id",
];
const FILTERS: [&str; 5] = [
    "",
    "",
    " WHERE {} IS NOT DISTINCT FROM 'a'",
    " WHERE {} NOTNULL",
    " where {} != 'a' and id > 0",
];

fn pick<'a>(random: &mut Random, all: &[&'a str]) -> &'a str {
    all[usize::try_from(random.below(all.len() as u64)).unwrap_or_default()]
}

fn random_index(random: &mut Random, name: &str, table: &str, column: &str) -> String {
    let (term, filter) = (pick(random, &TERMS), pick(random, &FILTERS));
    format!("CREATE INDEX {table}_by_{name} ON {table} ({term}){filter};\n").replace("{}", column)
}

/// The trial.
pub fn random(options: &Options) -> Outcome<String> {
    let (mut fleet, mut random) = (fleet(options)?, Random(options.seed));
    for table in TABLES {
        play(&mut fleet, &mut random, table)
            .map_err(|Failed(why)| Failed(format!("--seed {}, {table}: {why}", options.seed)))?;
    }
    Ok(format!("{} tables", TABLES.len()))
}

fn play(fleet: &mut Fleet, random: &mut Random, table: &str) -> Outcome<()> {
    let folder = fleet.nodes[0].dir.join("schema");
    let column = pick(random, &COLUMNS);
    let mut schema =
        format!("CREATE TABLE {table} (id INTEGER NOT NULL PRIMARY KEY, {column} TEXT);\n");
    for number in 0..random.below(3) {
        schema += &random_index(random, &number.to_string(), table, column);
    }
    std::fs::write(folder.join(format!("m-{table}.sql")), schema)?;
    fleet.nodes[0].tell(&["reload"])?;
    let before = indexes(&fleet.nodes[0])?;

    let is_owned = random.below(3) == 0;
    let file = format!(
        "-- dotfill: {}\nALTER TABLE {table} ADD COLUMN added TEXT;\n\
         UPDATE {table} SET added = 'a' || id;\n{}",
        if is_owned { "own-indexes" } else { "derive" },
        random_index(random, "added", table, "added")
    );
    write_migration(fleet, &format!("{}.sql", table.to_lowercase()), &file)?;
    // The output replaces the table's file, or follows it.
    let saved = folder.join(format!("{}-{table}.sql", pick(random, &["m", "n"])));
    save_schema(fleet, &saved)?;
    fleet.nodes[0].tell(&["reload"])?;
    let kept = indexes(&fleet.nodes[0])?;
    ensure(kept == before, format!("with the printed schema, {before:?} have become {kept:?}"))?;

    program::run(fleet, &fleet.nodes[0], "run", &[])?.expect(0)?;
    let built = indexes(&fleet.nodes[0])?;
    ensure(built.len() == before.len() + 1, "no index was built")?;
    if !is_owned {
        follow_doctor(fleet, 0, &saved)?;
        program::run(fleet, &fleet.nodes[0], "close", &["--anyway"])?.expect(0)?;
    }
    // With `auto_vacuum`, the tables that `close` drops give their root pages to the newest index.
    let closed = indexes(&fleet.nodes[0])?;
    let has_same_texts = closed.iter().map(|it| &it.0).eq(built.iter().map(|it| &it.0));
    ensure(has_same_texts, format!("with doctor's steps, {built:?} have become {closed:?}"))?;
    save_schema(fleet, &saved)?;
    fleet.nodes[0].tell(&["reload"])?;
    restart(fleet, 0)?;
    fleet.nodes[0].tell(&["reload"])?;
    let (now, left) = (indexes(&fleet.nodes[0])?, next_steps(fleet, 0)?);
    ensure(now == closed, format!("{closed:?} have become {now:?}"))?;
    ensure(left.is_empty(), format!("doctor still asks for {left:?}"))
}

fn save_schema(fleet: &Fleet, file: &Path) -> Outcome<()> {
    let printed = program::run(fleet, &fleet.nodes[0], "schema", &[])?.expect(0)?.stdout;
    Ok(std::fs::write(file, printed)?)
}
