//! A command that is killed before, after or in the middle of any of its file operations: the same
//! command then completes, and leaves what an undisturbed one leaves.

use std::fs;

use crate::cases::{Before, Case, Tables};
use crate::shim::Fault;
use crate::template::{TRIES, Template, expect, points};

#[track_caller]
fn check(case: Case) {
    let scene = Template::new(case);
    let whole = scene.copy("whole");
    let ended = scene.call(&whole, None);
    assert_eq!(ended.code, Some(0), "{ended:#?}");
    let count = ended.operations.len();
    assert!(count > 15, "premise: {ended:#?}");
    let want = scene.dump(&whole);
    let (mut killed, mut problems) = (0, Vec::new());
    for (first, action) in ["before", "after", "torn"].into_iter().enumerate() {
        for at in points(count, first * 3) {
            let place = scene.copy("copy");
            let ended = scene.call(&place, Some(Fault { at, action }));
            killed += usize::from(ended.code.is_none());
            // Threads may share fewer operations among them than the undisturbed ones had.
            let found = match ended.code {
                None => scene.again(&place).or_else(|| scene.compare(&place, &want)),
                Some(0) => scene.compare(&place, &want),
                Some(_) => Some(ended.stderr),
            };
            let last = ended.operations.last().cloned().unwrap_or_default();
            problems.extend(found.map(|found| format!("killed {action} {last}: {found}")));
            fs::remove_dir_all(&place).unwrap();
        }
    }
    assert!(problems.is_empty(), "{} problems: {}", problems.len(), problems.join("\n"));
    assert!(killed > TRIES, "premise: killed {killed} times");
}

each_case!(check, others slow);
each_case! { check;
    run_of_a_cut_over: CutOver, HalfRun, "run @m.sql --db @t.db --batch-rows-max 7";
    run_of_a_fill: Fill, HalfRun, "run @m.sql --db @t.db --batch-rows-max 7";
}
each_case! { slow check;
    run_of_a_purge: Purge, HalfRun, "run @m.sql --db @t.db --batch-rows-max 7";
    run_of_a_reversible_file: Reversible, HalfRun,
        "run @m.sql --db @t.db --batch-rows-max 7 --reversible";
    rollback_after_a_switch: Reversible, Run,
        "rollback @m.sql --db @t.db --batch-rows-max 7 --drop-anyway";
}

/// The last commit gives the lease back, and drops the tables of the job.
#[test]
fn between_the_close_and_the_last_commit() {
    let command = "run @m.sql --db @t.db";
    let scene =
        Template::new(Case { tables: Tables::Fill, before: Before::Rows, command, done: None });
    let whole = scene.copy("whole");
    let operations = scene.call(&whole, None).operations;
    let want = scene.dump(&whole);
    let is_commit = |one: &String| one.contains("pwrite") && one.ends_with("t.db-wal");
    let last = operations.iter().rposition(is_commit).unwrap();
    for next in [command, "run @. --db @t.db", "close @m.sql --db @t.db", "close m --db @t.db"] {
        // Threads may change the number of operations, so this looks for the moment.
        let is_tested = (1..=last + 4).rev().any(|at| {
            let place = scene.copy("copy");
            scene.call(&place, Some(Fault { at, action: "before" }));
            let is_between = scene.compare(&place, &want).is_some();
            if is_between {
                expect(&place, next, 0);
                assert_eq!(scene.compare(&place, &want), None, "{next}");
            }
            fs::remove_dir_all(&place).unwrap();
            is_between
        });
        assert!(is_tested, "premise: {operations:#?}");
    }
}
