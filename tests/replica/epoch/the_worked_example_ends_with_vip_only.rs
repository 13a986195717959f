//! A removed tag that an old client sends again, from three replicas that meet in any order.

use crate::common::merge_both_ways;
use crate::epoch::set_migration::{REFUSAL, SetMigration, projects, remove, shown, tags};

#[test]
#[ignore = "slow"]
fn all_three_show_vip_only_whoever_meets_first() {
    let orders = [[(0, 1), (1, 2), (0, 2)], [(2, 0), (2, 1), (0, 1)], [(1, 2), (0, 1), (2, 0)]];
    for order in orders {
        let replicas = [projects(), projects(), projects()];
        let [a, b, late] = &replicas;
        let scene = SetMigration::new(&tags("reject"), &[a, b]);
        a.run("INSERT INTO projects VALUES ('P7', 'seven', '[\"urgent\",\"vip\"]')", []);
        merge_both_ways(a, b);
        merge_both_ways(a, late);
        scene.close_epoch(&[a, b]);
        remove(a, "P7", "urgent");
        late.run("UPDATE projects SET tags = '[\"urgent\"]' WHERE id = 'P7'", []);
        late.run("UPDATE projects SET tags = '[\"urgent\",\"vip\"]' WHERE id = 'P7'", []);
        scene.run(late);
        for _ in 0..2 {
            for (one, other) in order {
                merge_both_ways(&replicas[one], &replicas[other]);
            }
            for replica in &replicas {
                scene.run(replica);
            }
        }
        for replica in &replicas {
            assert_eq!(shown(replica, "P7"), ["vip"], "{order:?}");
            replica.assert_sound();
        }
        for replica in [a, b] {
            let reasons: Vec<String> = scene.quarantine(replica).into_iter().map(|r| r.0).collect();
            assert_eq!(reasons, ["removed-element"], "{order:?}");
            let status = scene.command("status", replica, &[]).json;
            assert_eq!(status["migrations"][0]["old_writes"][0]["outcome"], "rejected", "{status}");
            assert_eq!(status["migrations"][0]["old_writes_undecided"], 0, "{status}");
            let write = "UPDATE projects SET tags = '[\"vip\",\"urgent\"]' WHERE id = 'P7'";
            let error = replica.try_run(write, []).expect_err("the epoch is closed").to_string();
            assert!(error.contains(REFUSAL), "{error}");
        }
    }
}
