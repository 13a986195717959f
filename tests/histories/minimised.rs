//! Short histories that once failed. Each runs with a list in a column, and with a child table.

use crate::form::Form;
use crate::history::Client::{Careless, New, Old};
use crate::history::Edit::{Add, Clear, Delete, Remove, Rename};
use crate::history::Save::{Replace, Update};
use crate::history::Step::{
    Admit, Advance, Back, Canary, Close, Forget, JoinByDeltas, JoinByRun, Percent, Run, Send,
    Settle, Write,
};
use crate::history::{LAPTOP, Setup, Steering, Step, Storage};
use crate::world::play;

const WRITE_BOTH: &[Step] = &[Advance(0); 4];
const WRITE_NEW: &[Step] = &[Advance(0); 6];
const COMPACT: &[Step] = &[Advance(0); 8];

#[track_caller]
fn check(storage: Storage, start: &[Step], steps: &[Step]) {
    for form in [Form::Json, Form::ChildTable] {
        let setup = Setup { storage, steering: Steering::Commands, form, policy: "translate" };
        if let Err(failure) = play(setup, &[start, &[Settle], steps].concat()) {
            panic!("{form:?}: {}: {}", failure.kind, failure.details);
        }
    }
}

#[test]
fn a_replace_cannot_clear_the_list_of_a_canary() {
    check(Storage::Plain, WRITE_BOTH, &[Canary(1), Write(0, 1, Clear(Replace))]);
}

#[test]
fn a_partial_rollout_goes_back_after_old_and_new_writes() {
    let steps = [Percent(60), Write(0, 6, Add(Old(Replace))), Write(0, 1, Remove(New, 1)), Back];
    check(Storage::Plain, WRITE_BOTH, &steps);
}

#[test]
fn a_deleted_object_whose_forms_differed_blocks_no_gate() {
    let steps = [Write(0, 1, Add(Careless)), Run(0), Write(0, 1, Delete), Advance(0), Advance(1)];
    check(Storage::Plain, WRITE_BOTH, &steps);
}

#[test]
fn a_recreated_object_has_only_its_own_adds_after_forget() {
    let [add, concurrent] = [0, 1].map(|at| Write(at, 1, Add(New)));
    let steps = [Close, Forget, Write(0, 1, Delete), add, concurrent, Write(0, 1, Rename(Replace))];
    check(Storage::CrSqlite, COMPACT, &steps);
}

#[test]
fn a_replica_that_was_fed_accepts_an_unchanged_list() {
    check(Storage::CrSqlite, WRITE_NEW, &[JoinByDeltas, Write(LAPTOP, 1, Rename(Replace))]);
}

#[test]
#[ignore = "slow"]
fn admit_adds_a_new_element_and_no_removed_one() {
    let steps = [
        Write(0, 1, Add(New)),
        Send(0, LAPTOP),
        Write(0, 1, Remove(New, 0)),
        Advance(0),
        Advance(1),
        Settle,
        Write(LAPTOP, 1, Add(Old(Update))),
        Admit(0, 1),
    ];
    check(Storage::CrSqlite, WRITE_BOTH, &steps);
}

#[test]
#[ignore = "slow"]
fn after_a_step_back_a_list_removes_a_translated_element() {
    let late = Write(LAPTOP, 1, Add(Old(Update)));
    let steps = [late, Send(LAPTOP, 0), Settle, Back, Write(0, 1, Clear(Update)), Settle];
    let close_epoch = [Advance(0), Advance(1), Settle];
    check(Storage::Plain, WRITE_NEW, &[&steps[..], &close_epoch].concat());
}

#[test]
fn a_replay_adds_nothing_to_a_later_object_with_the_same_key() {
    let setup = Setup {
        storage: Storage::Plain,
        steering: Steering::Commands,
        form: Form::Json,
        policy: "quarantine",
    };
    let held =
        [Settle, Write(LAPTOP, 1, Add(Old(Update))), Send(LAPTOP, 0), Settle, Write(0, 1, Delete)];
    let create = Write(0, 1, Add(New));
    for end in [[Step::Decide(0), create], [create, Step::Decide(0)]] {
        play(setup, &[WRITE_NEW, &held, &end].concat()).unwrap();
    }
}

#[test]
fn a_late_replica_hides_a_child_row_of_a_former_life() {
    let [delete, create, replace] =
        [Delete, Add(Old(Update)), Rename(Replace)].map(|edit| Write(LAPTOP, 1, edit));
    check(
        Storage::CrSqlite,
        WRITE_NEW,
        &[delete, create, Send(LAPTOP, 0), Settle, replace, JoinByRun],
    );
}
