//! A SQL file runs on one node, through its agent, while users write on all of them.

use std::time::Duration;

use super::scene::{ROWS, ensure, fleet, rest};
use crate::census;
use crate::failed::Outcome;
use crate::fleet::Fleet;
use crate::foreground::touch;
use crate::options::Options;
use crate::program;

/// Not idempotent: a row that is written twice shows it.
const FILE: &str = "UPDATE machines SET app = app || '!' WHERE region = 'ams';
                    DELETE FROM machines WHERE id >= 'm0019900';
                    INSERT INTO beats SELECT -rowid FROM machines WHERE id < 'm0000100';
                    INSERT INTO beats VALUES (-1000000);";

/// Rows whose `app` ends in one mark, in two, and is a user's; all rows; and the rows that the file inserts.
fn counts(fleet: &Fleet) -> Outcome<Vec<[u64; 5]>> {
    let sql = "SELECT sum(app LIKE '%!'), sum(app LIKE '%!!'), sum(app = 'mine'), count(*), \
               (SELECT count(*) FROM beats WHERE id < 0) FROM machines";
    let of = |node: &crate::node::Node| -> Outcome<[u64; 5]> {
        let counts: (u64, u64, u64, u64, u64) =
            census::open(&node.db())?.query_row(sql, [], |row| row.try_into())?;
        Ok(counts.into())
    };
    fleet.nodes.iter().map(of).collect()
}

/// The trial.
pub fn file(options: &Options) -> Outcome<String> {
    let mut fleet = fleet(options)?;
    fleet.migration = fleet.migration.with_file_name("marks.sql");
    std::fs::write(&fleet.migration, FILE)?;
    let slowly = ["--in-place", "--rows-per-second", "1000", "--json"];
    program::run(&fleet, &fleet.nodes[0], "run", &["--replicate", "--in-place", "--stage", "2"])?
        .expect(4)?;
    // Users take rows over that the walk has passed, and rows that it has not reached.
    let mut mine = 0;
    for (node, row) in fleet.nodes.iter().cycle().zip((0..16_000).step_by(800)) {
        touch(&node.api, row, "app", "mine")?;
        mine += 1;
    }
    rest(&mut fleet)?;
    let mut killed = program::spawn(&fleet, &fleet.nodes[0], "run", &slowly)?;
    std::thread::sleep(Duration::from_millis(900));
    killed.kill()?;
    killed.wait()?;
    let mut running = program::spawn(&fleet, &fleet.nodes[0], "run", &slowly)?;
    let mut row = 0;
    while running.try_wait()?.is_none() {
        row = (row + 8 * 37) % 18_400;
        touch(&fleet.nodes[0].api, row + 800, "note", &format!("written {row}"))?;
        std::thread::sleep(Duration::from_millis(10));
    }
    let records = program::wait(running)?.expect(0)?.json()?["change_records_written"].clone();
    rest(&mut fleet)?;
    let found = counts(&fleet)?;
    // The deleted rows are the last hundred, of which 12 are in the region.
    let marked = ROWS / 8 - 12 - mine;
    let is_right = |counts: &[u64; 5]| {
        counts[..3] == [marked, 0, mine] && counts[3] == ROWS - 100 && counts[4] > 90
    };
    ensure(
        found.iter().all(|counts| is_right(counts) && *counts == found[0]),
        format!("after the run: {found:?}"),
    )?;
    program::run(&fleet, &fleet.nodes[0], "rollback", &[])?.expect(0)?;
    rest(&mut fleet)?;
    let found = counts(&fleet)?;
    ensure(
        found.iter().all(|counts| *counts == [0, 0, mine, ROWS, 0]),
        format!("after the rollback: {found:?}"),
    )?;
    Ok(format!("{records} change records"))
}
