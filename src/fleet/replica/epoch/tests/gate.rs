//! Every condition holding, and failing with evidence and remedy.

use crate::db::Datum;
use crate::exchange::digest::dot::DotDeriver;
use crate::job::state::{Mode, Phase};
use crate::replica::epoch::fleet::RequiredReplica;
use crate::replica::epoch::forms::Agreement;
use crate::replica::epoch::gate::{Facts, Others, forward, version};
use crate::replica::epoch::{Ack, Condition, Readiness};

const STEPS: [Mode; 4] =
    [Mode::ReadNewWriteOld, Mode::ReadNewWriteBoth, Mode::ReadNewWriteNew, Mode::CompactOld];

/// The mode before `to`.
fn before(to: Mode) -> Mode {
    Mode::ALL.into_iter().find(|mode| mode.next() == Some(to)).expect("a step")
}

fn holds(conditions: &[Condition]) -> bool {
    conditions.iter().all(|condition| condition.holds)
}

/// As [`forward`], of a database in the mode before.
fn evaluate(to: Mode, facts: &Facts, others: &Others) -> Vec<Condition> {
    let mut facts = facts.clone();
    facts.own.mode = before(to);
    forward(to, &facts, others).0
}

const READY: Readiness = Readiness {
    writers_on_new_form: true,
    old_clients_blocked: true,
    repair_tools_moved: true,
    snapshots_moved: true,
    dashboards_moved: true,
};

fn agreement(differs: bool) -> Agreement {
    let mut found = Agreement::default();
    let dots = || DotDeriver::new("m", "projects", "tags");
    let [a, b] = ["a", "b"].map(|e| Datum::Text(e.as_bytes().to_vec()));
    let only_a = std::slice::from_ref(&a);
    found.add("projects", dots(), &[Datum::Integer(1)], only_a, only_a);
    if differs {
        found.add("projects", dots(), &[Datum::Integer(7)], &[a.clone(), b], only_a);
    }
    found
}

/// What a replica that is ready for anything says of itself.
fn ack(id: &str, mode: Mode) -> Ack {
    let [sources_digest, view_digest] = agreement(false).digests();
    Ack {
        format: 2,
        replica: id.to_owned(),
        migration: "m".to_owned(),
        migration_digest: "aa".to_owned(),
        mode,
        round: 0,
        is_closing: false,
        verified: true,
        objects: 3,
        sources_digest,
        view_digest,
        disagreements: 0,
        undecided: 0,
        oldest_client: Some("4.8.0".to_owned()),
        readiness: READY,
        dotfill_version: "0".to_owned(),
        at: "2026-11-21T00:00:00Z".to_owned(),
    }
}

fn facts() -> Facts {
    Facts {
        own: ack("a", Mode::default()),
        minimum_client: Some("4.8.0".to_owned()),
        db: "r.db".to_owned(),
        others_seen: true,
        phase: Phase::Following,
        waiting: 0,
        pending: 0,
        quarantined: 0,
        agreement: agreement(false),
        view_is_moving: false,
        has_accepted_writes: false,
    }
}

/// The facts of a database that holds something else.
fn holding(agreement: Agreement) -> Facts {
    let mut facts = Facts { agreement, ..facts() };
    [facts.own.sources_digest, facts.own.view_digest] = facts.agreement.digests();
    facts
}

/// The facts of a database with that name.
fn called(replica: &str) -> Facts {
    Facts { own: ack(replica, Mode::default()), ..facts() }
}

/// Two replicas that are ready for anything, changed by `change` of the second one.
fn fleet_of(mode: Mode, change: impl Fn(&mut Ack)) -> Others {
    let mut second = ack("b", mode);
    change(&mut second);
    let mut edge = replica("b");
    edge.name = Some("edge-3".to_owned());
    Others::Fleet(vec![(replica("a"), Some(ack("a", mode))), (edge, Some(second))])
}

fn replica(id: &str) -> RequiredReplica {
    RequiredReplica::new(id.to_owned())
}

fn failing(conditions: &[Condition]) -> Vec<&'static str> {
    conditions.iter().filter(|c| !c.holds).map(|c| c.name).collect()
}

/// The one condition that fails must be `name`, with these words in evidence and remedy.
#[track_caller]
fn fails(step: Mode, facts: &Facts, others: &Others, name: &str, words: [&str; 2]) {
    let conditions = evaluate(step, facts, others);
    assert_eq!(failing(&conditions), [name], "{conditions:#?}");
    let failed = conditions.iter().find(|c| !c.holds).expect("one");
    assert!(failed.evidence.contains(words[0]), "{}", failed.evidence);
    let remedy = failed.remedy.as_deref().expect("a remedy");
    assert!(remedy.contains(words[1]), "{remedy}");
}

#[test]
fn every_step_is_open_when_all_holds() {
    for step in STEPS {
        let conditions = evaluate(step, &facts(), &fleet_of(before(step), |_| {}));
        assert!(holds(&conditions), "{step:?} {conditions:#?}");
        assert!(conditions.iter().all(|c| c.remedy.is_none() && !c.evidence.is_empty()));
    }
}

#[test]
fn a_replica_that_is_further_counts() {
    for step in STEPS {
        let conditions = evaluate(step, &facts(), &fleet_of(step, |_| {}));
        assert!(holds(&conditions), "{step:?} {conditions:#?}");
    }
}

#[test]
fn each_local_condition_fails_with_its_evidence() {
    for step in STEPS {
        let all = fleet_of(before(step), |_| {});
        let unverified = Facts { phase: Phase::Filling, ..facts() };
        fails(step, &unverified, &all, "verified", ["it is filling", "dotfill run m --db r.db"]);
        let closed = Facts { phase: Phase::Closed, ..facts() };
        fails(step, &closed, &all, "verified", ["it is closed", "forget"]);
        let noted = Facts { waiting: 3, ..facts() };
        fails(step, &noted, &all, "no-dirty-rows", ["3 objects are dirty", "dotfill run m"]);
    }
    let all = fleet_of(Mode::ReadNewWriteBoth, |_| {});
    let open = evaluate(Mode::ReadNewWriteNew, &holding(agreement(true)), &all);
    let open = open.iter().find(|condition| condition.name == "no-disagreements").expect("one");
    assert!(open.evidence.starts_with("1 object disagrees; projects (7): "), "{}", open.evidence);
    assert!(open.remedy.as_ref().is_some_and(|one| one.starts_with("add the missing elements")));
    for step in [Mode::ReadNewWriteNew, Mode::CompactOld] {
        let all = fleet_of(before(step), |_| {});
        let pending = Facts { pending: 2, quarantined: 1, ..facts() };
        fails(
            step,
            &pending,
            &all,
            "nothing-undecided",
            ["2 old writes undecided, 1 in quarantine", "dotfill run m"],
        );
        let quarantined = Facts { quarantined: 1, ..facts() };
        fails(
            step,
            &quarantined,
            &all,
            "nothing-undecided",
            ["1 in quarantine", "quarantine list"],
        );
    }
}

#[test]
fn views_that_differ_are_shown_by_their_first_objects() {
    for step in [Mode::ReadNewWriteOld, Mode::ReadNewWriteBoth, Mode::ReadNewWriteNew] {
        let differing = holding(agreement(true));
        let all = fleet_of(before(step), |ack| {
            ack.sources_digest = "in flight".to_owned();
        });
        let conditions = evaluate(step, &differing, &all);
        let views = conditions.iter().find(|c| c.name == "views-agree").expect("a condition");
        assert!(!views.holds);
        assert_eq!(
            views.evidence,
            "1 of 2 objects differ; projects (7): only the old form has 'b'"
        );
    }
}

#[test]
fn each_replica_that_is_not_ready_is_named() {
    for step in STEPS {
        let from = before(step);
        let with = |change: &dyn Fn(&mut Ack)| fleet_of(from, change);
        let digest = with(&|ack| ack.migration_digest = "bb".to_owned());
        fails(
            step,
            &facts(),
            &digest,
            "same-migration",
            ["replica b (edge-3) follows", "same file"],
        );
        let view = with(&|ack| ack.view_digest = "other".to_owned());
        fails(
            step,
            &facts(),
            &view,
            "same-data",
            ["b (edge-3) has the same old form", "dotfill ack m"],
        );
        let unverified = with(&|ack| ack.verified = false);
        fails(
            step,
            &facts(),
            &unverified,
            "replicas-ready",
            ["b (edge-3) is not verified", "dotfill ack"],
        );
        let undecided = with(&|ack| ack.undecided = 4);
        fails(
            step,
            &facts(),
            &undecided,
            "replicas-ready",
            ["has 4 old writes undecided", "correct what"],
        );
        let missing = match with(&|_| {}) {
            Others::Fleet(mut acks) => {
                acks[1].1 = None;
                Others::Fleet(acks)
            }
            other => other,
        };
        fails(
            step,
            &facts(),
            &missing,
            "acknowledged",
            ["replica b (edge-3) has not acknowledged", "dotfill ack m --db FILE --fleet DIR"],
        );
    }
    for (step, stale) in [
        (Mode::ReadNewWriteBoth, Mode::ReadOldWriteOld),
        (Mode::ReadNewWriteNew, Mode::ReadNewWriteOld),
        (Mode::CompactOld, Mode::ReadNewWriteBoth),
    ] {
        let others = fleet_of(before(step), |ack| ack.mode = stale);
        let evidence = format!("replica b (edge-3) has acknowledged {stale} only");
        fails(step, &facts(), &others, "acknowledged", [&evidence, "dotfill ack"]);
    }
    for step in STEPS[..3].iter().copied() {
        let differ = fleet_of(before(step), |ack| ack.disagreements = 1);
        fails(
            step,
            &facts(),
            &differ,
            "replicas-ready",
            ["1 object whose forms differ", "correct what"],
        );
    }
}

#[test]
fn what_is_on_its_way_is_waited_for_unless_somebody_refuses_it_already() {
    for step in STEPS {
        let others = fleet_of(before(step), |ack| ack.sources_digest = "in flight".to_owned());
        let conditions = evaluate(step, &facts(), &others);
        assert!(holds(&conditions), "{conditions:#?}");
        let data = conditions.iter().find(|c| c.name == "same-data").expect("a condition");
        assert!(data.evidence.contains("the old form of 1 is in flight"), "{}", data.evidence);
    }
    let step = Mode::ReadNewWriteNew;
    let others = fleet_of(step, |ack| ack.sources_digest = "other".to_owned());
    let words = ["b (edge-3) has closed the epoch with another", "let the replicas merge"];
    fails(step, &facts(), &others, "same-data", words);
    let others = fleet_of(step, |ack| {
        (ack.sources_digest, ack.is_closing) = ("other".to_owned(), true);
    });
    assert!(holds(&evaluate(step, &facts(), &others)), "it waits for us");
}

#[test]
fn who_joins_others_that_close_the_epoch_need_not_agree_with_them() {
    let step = Mode::ReadNewWriteNew;
    let others = fleet_of(step, |ack| ack.view_digest = "other".to_owned());
    let late = Facts { pending: 1, ..holding(agreement(true)) };
    let [old, _] = late.agreement.digests();
    assert_eq!(failing(&evaluate(step, &late, &others)), ["same-data"]);
    let others = fleet_of(step, |ack| ack.sources_digest.clone_from(&old));
    let Others::Fleet(mut acks) = others else { panic!("a fleet") };
    acks[0].1 = acks[1].1.clone().map(|ack| Ack { replica: "a".to_owned(), ..ack });
    assert!(holds(&evaluate(step, &late, &Others::Fleet(acks))));
    let gone = fleet_of(Mode::CompactOld, |_| {});
    let words = ["has removed the old form", "dotfill apply DIR --db r.db"];
    fails(step, &facts(), &gone, "same-data", words);
}

#[test]
fn a_new_form_that_is_being_written_blocks_compaction_only_if_it_lacks_an_old_element() {
    let step = Mode::CompactOld;
    let others = fleet_of(before(step), |ack| ack.view_digest = "a moment earlier".to_owned());
    let mut moving = Facts { view_is_moving: true, ..facts() };
    assert!(holds(&evaluate(step, &moving, &others)));
    moving.agreement.unaccounted = 1;
    fails(step, &moving, &others, "same-data", ["b (edge-3) has the same old form", "dotfill ack"]);
}

#[test]
fn a_late_replica_that_has_every_accepted_write_joins_with_any_old_form() {
    let step = Mode::ReadNewWriteNew;
    let others = fleet_of(step, |ack| ack.sources_digest = "other".to_owned());
    assert!(holds(&evaluate(step, &Facts { has_accepted_writes: true, ..facts() }, &others)));
}

#[test]
fn clients_below_the_minimum_close_no_epoch() {
    for step in [Mode::ReadNewWriteNew, Mode::CompactOld] {
        let old = fleet_of(before(step), |ack| ack.oldest_client = Some("4.7.9".to_owned()));
        fails(
            step,
            &facts(),
            &old,
            "clients",
            ["b (edge-3) still has clients at 4.7.9, below 4.8.0", "--oldest-client VERSION"],
        );
        let unsaid = fleet_of(before(step), |ack| ack.oldest_client = None);
        fails(step, &facts(), &unsaid, "clients", ["does not say", "--oldest-client"]);
        let any = Facts { minimum_client: None, ..facts() };
        assert!(holds(&evaluate(step, &any, &unsaid)));
    }
    let old = fleet_of(Mode::ReadNewWriteOld, |ack| ack.oldest_client = None);
    assert!(
        holds(&evaluate(Mode::ReadNewWriteBoth, &facts(), &old)),
        "old clients may write till then"
    );
}

#[test]
fn compaction_needs_all_five_statements_of_each_replica() {
    let others = fleet_of(Mode::ReadNewWriteNew, |ack| ack.readiness.dashboards_moved = false);
    fails(
        Mode::CompactOld,
        &facts(),
        &others,
        "ready-for-compaction",
        ["b (edge-3) does not state --dashboards-moved", "once they are true"],
    );
}

#[test]
fn who_is_alone_is_not_taken_on_trust() {
    for step in STEPS {
        fails(step, &facts(), &Others::Unsaid, "fleet-acknowledged", ["are not named", "--alone"]);
        fails(
            step,
            &facts(),
            &Others::Alone,
            "fleet-acknowledged",
            ["another site", "--fleet DIR"],
        );
        let alone = Facts { others_seen: false, ..facts() };
        let conditions = evaluate(step, &alone, &Others::Alone);
        assert_eq!(holds(&conditions), step != Mode::CompactOld, "{conditions:#?}");
    }
}

#[test]
fn a_replica_that_nobody_lists_does_not_advance() {
    let stranger = called("zz");
    let all = fleet_of(Mode::ReadOldWriteOld, |_| {});
    fails(
        Mode::ReadNewWriteOld,
        &stranger,
        &all,
        "listed",
        ["zz, is not in the fleet's list", "fleet.toml"],
    );
    let plain = called("");
    fails(Mode::ReadNewWriteOld, &plain, &all, "listed", ["no id of its own", "--replica"]);
}

#[test]
fn a_long_list_of_replicas_is_cut() {
    let all = (0..8).map(|i| (replica(&format!("r{i}")), None)).collect();
    let conditions = evaluate(Mode::ReadNewWriteOld, &called("r0"), &Others::Fleet(all));
    let failed = conditions.iter().find(|c| !c.holds).expect("one");
    assert!(failed.evidence.ends_with("replica r4 has not acknowledged; and 3 more"));
}

#[test]
fn versions_are_compared_as_numbers_from_the_left() {
    let of = |text: &str| version(text).expect(text);
    let ascending = ["0", "0.1", "4.7.99", "4.8", "4.9", "4.10", "4.10.0.1", "10"];
    for pair in ascending.windows(2) {
        assert!(of(pair[0]) < of(pair[1]), "{pair:?}");
    }
    assert_eq!((of("4.8"), of("4.0")), (of(" v4.8.0 "), of("4")));
    for text in
        ["", ".", "4.", "4..8", "4.8-rc1", "+4", "four", "v", "4 .8", "99999999999999999999"]
    {
        let problem = version(text).expect_err(text);
        assert!(problem.contains("4.8.0"), "{problem}");
    }
}
