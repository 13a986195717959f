//! The promise of every route: rows that belong together end as if the application's write had come before the plain
//! file or after it. Otherwise the list of left rows names one of them.
//!
//! Each row belongs to one *thread* of a forum, and no statement mixes threads. After each transaction of the job, the
//! application makes writes of every kind, each to a thread that has had none. The oracle is `SQLite` alone.
//! `DOTFILL_TEST_FILES=N` tries more seeds, from `DOTFILL_TEST_SEED` on.

mod application;
mod forms;
mod history;
mod oracle;

use self::forms::{FORMS, Route};
use self::history::{History, Sabotage};
use crate::random_files_take_effect_at_one_moment::seeds;

fn check(route: Route) {
    let mut problems = Vec::new();
    for seed in seeds(2) {
        for form in FORMS.iter().filter(|form| form.route == route) {
            let found = History::play(form, seed, None).find_wrong_threads();
            if !found.is_empty() {
                let (count, examples) = (found.len(), found[..found.len().min(4)].join("\n"));
                problems.push(format!("seed {seed}: {}\n{count} wrong:\n{examples}", form.sql));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n\n"));
}

#[test]
fn in_batches() {
    check(Route::Batches);
}

#[test]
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
fn in_a_statement_that_is_evaluated_whole() {
    check(Route::Whole);
}

#[test]
fn in_a_bulk_fill() {
    check(Route::Bulk);
}

#[test]
fn in_a_bulk_fill_that_batches_take_over() {
    check(Route::DeclinedBulk);
}

#[test]
fn with_a_postponed_index() {
    check(Route::PostponedIndex);
}

#[test]
fn in_a_purge() {
    check(Route::Purge);
}

#[test]
fn in_several_statements() {
    check(Route::Statements);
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
    let form = &FORMS[0];
    assert_eq!(History::play(form, 0, None).find_wrong_threads(), Vec::<String>::new());
    for sabotage in [Sabotage::LosesWrites, Sabotage::HidesList, Sabotage::SkipsRow] {
        let found = History::play(form, 0, Some(sabotage)).find_wrong_threads();
        assert!(!found.is_empty(), "{sabotage:?}");
    }
}
