//! Adds to a plan the scans that a missing index causes for each batch or each deleted row, and names that index.

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::connection::Equipment;
use crate::db::DbError;
use crate::in_place::purge;
use crate::in_place::unindexed::ChildScan;
use crate::job::options::RunOptions;
use crate::job::report::planned::ScriptPlan;
use crate::locked::estimate::ratio;
use crate::way::Way;

/// A batch of a purge may take about so many scans: see `Floor`.
const SCANS_PER_BATCH: f64 = 5.0;

/// `conn` is the real database, since the sample enforces no foreign keys.
pub(super) fn add(
    conn: &Connection,
    (steps, way): (&[Step], Way),
    (equipment, options): (&Equipment, &RunOptions),
    plan: &mut ScriptPlan,
) -> Result<(), DbError> {
    for scan in ChildScan::all(conn, steps)? {
        let planned = &mut plan.statements[scan.at];
        let parents = scan.count_parents(conn, (steps, planned.rows_matching), options)?;
        let Some(time) = scan.measure(conn, parents.all)? else { continue };
        let (one, rows) = (time.as_secs_f64(), ratio(parents.all, 1));
        planned.indexes_advised.push(scan.index);
        planned.seconds += one * rows;
        plan.seconds += one * rows;
        if way == Way::InPlace {
            let scans = rows.min(SCANS_PER_BATCH).max(ratio(parents.by_one_row, 1));
            planned.lock_seconds = planned.lock_seconds.max(one * scans);
            plan.lock_seconds = plan.lock_seconds.max(planned.lock_seconds);
        }
    }
    if way != Way::InPlace {
        return Ok(());
    }
    for (at, index) in purge::advise_indexes(conn, steps, equipment) {
        let on = |sql: &str| sql.split_once(" ON ").map(|(_, on)| on.replace(' ', ""));
        let mut advised = plan.statements.iter().flat_map(|one| &one.indexes_advised);
        if !advised.any(|other| on(other) == on(&index)) {
            plan.statements[at].indexes_advised.push(index);
        }
    }
    Ok(())
}
