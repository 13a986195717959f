//! The progress line, `status` and the page count a row once, however many statements it passes.

use crate::scene::Scene;

#[test]
#[ignore = "slow"]
fn in_place_and_in_a_cut_over() {
    for (way, word) in [("--in-place", "filling"), ("--atomic", "copying")] {
        let folder = Scene::with_rows(1000);
        folder.write("m.sql", "ALTER TABLE t ADD b; UPDATE t SET b = a; UPDATE t SET a = -id;");
        let run =
            format!("dotfill run m.sql --db t.db {way} --rows-per-second 100 --batch-rows-max 10");
        let seen = folder.shell(&format!(
            "{run} 2> progress & until grep -q ' of ' progress; do sleep 0.1; done
             dotfill status --db t.db --json > running.json || dotfill stop m --db t.db; wait
             dotfill status --db t.db || dotfill report m --db t.db"
        ));

        let read = |name: &str| std::fs::read_to_string(folder.path(name)).unwrap();
        let progress = read("progress");
        assert!(progress.contains(word) && progress.contains("of 1,000 rows"), "{progress}");
        seen.prints(" of 1,000  ").prints("<small>of 1,000 rows");
        let status: serde_json::Value = serde_json::from_str(&read("running.json")).unwrap();
        let rate = status["migrations"][0]["rows_per_second"].as_f64().unwrap_or_default();
        assert!(rate < 160.0, "{status}");
    }
}

#[test]
fn a_purge_counts_the_rows_that_it_deletes() {
    let folder = Scene::with_rows(3000);
    folder.write("m.sql", "DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY id LIMIT 416);");
    let seen = folder.shell(
        "dotfill run m.sql --db t.db --rows-per-second 120 --batch-rows-max 10 2>&1
         dotfill close m.sql --db t.db",
    );
    assert!(!seen.stdout.contains("filling") && !seen.stdout.contains("forget"), "{}", seen.stdout);
    seen.prints("deleting ").prints(" of 416 rows").prints(" in place\n");
}
