//! `plan` and `run` say how many cells were empty and how many are kept, and what recomputes those.

use crate::scene::{MIGRATION, Scene};

fn folder(update: &str) -> Scene {
    let folder = Scene::with_rows(20);
    let column = "ALTER TABLE t ADD COLUMN label TEXT NOT NULL DEFAULT ''";
    folder.conn().execute_batch(&format!("{column}; {update}")).unwrap();
    folder
}

#[test]
fn and_how_many_cells_held_the_default() {
    let folder = folder("UPDATE t SET label = 'mine' WHERE id < 4");
    for exact in [&[][..], &["--exact"]] {
        let plan = folder.run("plan", exact).expect(0);
        for words in ["holding the declared default: 17", "user-owned, kept: 3"] {
            assert!(plan.stdout.contains(words), "{words}: {}", plan.stdout);
        }
    }
    let run = folder.run("run", &[]).expect(0);
    for words in ["17 of 20 written, which held the default ''", "3 user-owned, kept"] {
        assert!(run.stdout.contains(words), "{words}: {}", run.stdout);
    }
    assert!(run.stdout.contains("`overwrite = true`"), "{}", run.stdout);
}

#[test]
fn and_first_of_all_that_it_wrote_nothing() {
    let folder = folder("UPDATE t SET label = 'mine'");
    let run = folder.run("run", &["--close"]).expect(0);
    let begin = "labels: nothing written, each of the 20 cells counts as user-owned";
    assert!(run.stdout.starts_with(begin), "{}", run.stdout);
    folder.run("forget", &[]).expect(0);

    folder.write("m.toml", format!("{MIGRATION}overwrite = true\n"));
    let run = folder.run("run", &[]).expect(0);
    assert!(!run.stdout.contains("kept"), "{}", run.stdout);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE label = 'l-' || a"), 20);
}
