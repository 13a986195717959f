//! The promise of every route. With default flags, there is one moment before which all of the application's writes count
//! as made before the plain file, and after which all count as made after it. A purge has such a moment for each thread.
//! With `--in-place`, each thread has its own moment, or the list of left rows names one of its rows.
//!
//! Each row belongs to one *thread* of a forum, and no statement mixes threads. After each transaction of the job, the
//! application makes writes of every kind, each to a thread that has had none. The oracle is `SQLite` alone.
//! `DOTFILL_TEST_FILES=N` tries more seeds, from `DOTFILL_TEST_SEED` on.

mod application;
mod forms;
mod history;
mod oracle;

use self::forms::{FORMS, Route};
use self::history::{Flags, History, Sabotage};
use crate::random_files_take_effect_at_one_moment::seeds;

/// Runs the forms of `route` with the flags that ask for it, and with none.
fn check(route: Route) {
    let mut problems = Vec::new();
    for seed in seeds(2) {
        let forms = FORMS.iter().zip(0..).filter(|(form, _)| form.route == route);
        for (form, number) in forms {
            // Most forms cut over by default, so each takes only every second seed for that.
            let both = [Flags::OfRoute, Flags::Default];
            let is_twice = !route.is_default() && (seed + number) % 2 == 0;
            for &flags in &both[..=usize::from(is_twice)] {
                let found = History::play((form, flags), seed, None).find_wrong_threads();
                if !found.is_empty() {
                    let (count, examples) = (found.len(), found[..found.len().min(4)].join("\n"));
                    let sql = form.sql;
                    problems
                        .push(format!("seed {seed}, {flags:?}: {sql}\n{count} wrong:\n{examples}"));
                }
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n\n"));
}

#[test]
#[ignore = "slow"]
fn in_batches() {
    check(Route::Batches);
}

#[test]
#[ignore = "slow"]
fn with_lookups_in_other_rows() {
    check(Route::Lookups);
}

#[test]
fn in_a_virtual_table() {
    check(Route::VirtualRows);
}

#[test]
fn in_a_rebuild_in_place() {
    check(Route::Rebuild);
}

#[test]
fn in_edits_of_pages() {
    check(Route::Edits);
}

#[test]
#[ignore = "slow"]
fn in_a_statement_that_is_evaluated_whole() {
    check(Route::Whole);
}

#[test]
#[ignore = "slow"]
fn in_a_new_table() {
    check(Route::NewTable);
}

#[test]
#[ignore = "slow"]
fn in_a_spatial_index() {
    check(Route::Spatial);
}

#[test]
fn with_a_postponed_index() {
    check(Route::PostponedIndex);
}

#[test]
#[ignore = "slow"]
fn in_a_purge() {
    check(Route::Purge);
}

#[test]
#[ignore = "slow"]
fn in_several_statements() {
    check(Route::Statements);
}

#[test]
fn in_a_fill_of_own_columns() {
    check(Route::OwnFill);
}

#[test]
fn in_a_cut_over() {
    check(Route::CutOver);
}

#[test]
fn in_a_cut_over_that_dotfill_chooses() {
    check(Route::ChosenCutOver);
}

#[test]
fn in_a_shortcut() {
    check(Route::Shortcut);
}

#[test]
fn the_oracle_notices_a_sabotage() {
    let form = (&FORMS[0], Flags::OfRoute);
    assert_eq!(History::play(form, 0, None).find_wrong_threads(), Vec::<String>::new());
    for sabotage in [Sabotage::LosesWrites, Sabotage::HidesList, Sabotage::SkipsRow] {
        let found = History::play(form, 0, Some(sabotage)).find_wrong_threads();
        assert!(!found.is_empty(), "{sabotage:?}");
    }
}

#[test]
fn the_oracle_notices_a_file_without_one_moment() {
    let form = FORMS.iter().find(|form| form.route == Route::OwnFill).unwrap();
    let found = History::play((form, Flags::Default), 0, Some(Sabotage::RunsInPlace));
    assert!(found.find_wrong_threads().iter().any(|it| it.contains("no moment")));
}
