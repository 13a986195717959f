//! Closing the epoch gives every replica the same list, which nothing changes or hides afterwards.

use crate::common::{Replica, merge};
use crate::epoch::set_migration::{
    REFUSAL, SetMigration, add, feed, remove, shown, tags, with_one_project,
};

const NEW: &str = "read-new-write-new";
const APPEND_X: &str = r#"UPDATE projects SET tags = '["p","q","x"]'"#;

fn writing_both(a: &Replica, b: &Replica) -> SetMigration {
    let scene = SetMigration::new(&tags("reject"), &[a, b]);
    scene.write_both(&[a, b]);
    scene.ack(a);
    scene.ack(b);
    scene
}

#[test]
#[ignore = "slow"]
fn an_accepted_write_to_a_canary_counts() {
    let [a, b] = &with_one_project();
    let scene = writing_both(a, b);
    b.run(APPEND_X, []);
    for replica in [a, b] {
        scene.advance(replica, NEW, &["--object", "P1"]).expect(0);
    }
    scene.advance_all(&[a, b], NEW);
    scene.run(a);
    scene.settle(a, b);
    assert_eq!([shown(a, "P1"), shown(b, "P1")], [["p", "q", "x"]; 2]);
}

#[test]
#[ignore = "slow"]
fn one_remove_covers_a_write_of_both_forms() {
    let [a, b] = &with_one_project();
    let scene = writing_both(a, b);
    scene.advance(a, NEW, &[]).expect(0);
    b.run(APPEND_X, []);
    add(b, "P1", "x");
    merge(b, a);
    remove(a, "P1", "x");
    scene.advance(b, NEW, &[]).expect(0);
    scene.settle(a, b);
    assert_eq!([shown(a, "P1"), shown(b, "P1")], [["p", "q"]; 2]);
}

#[test]
#[ignore = "slow"]
fn compaction_does_not_hide_a_translated_element() {
    let [a, b, laptop] = &with_one_project();
    let scene = SetMigration::new(&tags("translate"), &[a, b]);
    scene.close_epoch(&[a, b]);
    laptop.run(APPEND_X, []);
    merge(laptop, a);
    scene.run(a);
    scene.compact(&[a, b]);
    merge(a, b);
    assert_eq!(shown(b, "P1"), ["p", "q", "x"]);
}

#[test]
fn a_replace_may_keep_a_guarded_list_but_not_clear_it() {
    let check = |replica: &Replica| {
        let clear = "REPLACE INTO projects (id, name) VALUES ('P1', 'cleared')";
        assert!(replica.try_run(clear, []).unwrap_err().to_string().contains(REFUSAL));
        replica.run("REPLACE INTO projects SELECT id, 'kept', tags FROM projects", []);
        replica.run(
            "INSERT INTO projects (id) VALUES ('P1') ON CONFLICT DO UPDATE SET name = 'n'",
            [],
        );
        assert_eq!(shown(replica, "P1"), ["p", "q"]);
    };
    let [a, fed] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    scene.write_both(&[a]);
    scene.advance(a, NEW, &["--object", "P1"]).expect(0);
    check(a);
    scene.advance_all(&[a], NEW);
    check(a);
    feed(fed, &scene.export(a, "deltas"));
    check(fed);
}

#[test]
#[ignore = "slow"]
fn the_epoch_closes_again_after_one_replica_went_back() {
    let [a, b] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a, b]);
    scene.close_epoch(&[a, b]);
    scene.command("rollback", a, &["--to", "read-new-write-both"]).expect(0);
    assert_eq!(scene.advance(a, NEW, &[]).expect(0).json["is_closing"], true);
    scene.settle(a, b);
    scene.compact(&[a, b]);
}

#[test]
#[ignore = "slow"]
fn after_a_step_back_an_old_client_can_remove_a_translated_element() {
    for (lists, want) in [
        (&[r#"["p","q"]"#][..], &["p", "q"][..]),
        (&[r#"["p"]"#, r#"["p","x"]"#], &["p", "x"]),
        (&[], &["p", "q", "x"]),
    ] {
        let [a, b, laptop] = &with_one_project();
        let scene = SetMigration::new(&tags("translate"), &[a, b]);
        scene.close_epoch(&[a, b]);
        laptop.run(APPEND_X, []);
        merge(laptop, a);
        scene.run(a);
        scene.settle(a, b);
        scene.command("rollback", b, &["--to", "read-new-write-both"]).expect(0);
        for list in lists {
            b.run("UPDATE projects SET tags = ?1", [list]);
            scene.run(b);
        }
        scene.settle(a, b);
        scene.ack(a);
        scene.ack(b);
        scene.advance(b, NEW, &[]).expect(0);
        scene.settle(a, b);
        scene.settle(a, b);
        assert_eq!([shown(a, "P1"), shown(b, "P1")], [want; 2]);
    }
}
