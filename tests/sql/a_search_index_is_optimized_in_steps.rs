//! FTS5's `'optimize'`, in a file or by `shrink`, takes many transactions and ends as small as in one.

use std::sync::Arc;

use dotfill::Options;

use crate::common::watch::AfterCommit;
use crate::program::Program;
use crate::sql_file::{SqlFile, connect, seed_count};

const OPTIMIZE: &str = "INSERT INTO \"my f\" (\"my f\") VALUES ('optimize')";
const BYTES: &str = "SELECT sum(length(block)) FROM \"my f_data\"";

/// An index of 10,000 rows, of which 2,500 are not deleted.
fn sparse_index(options: &str) -> String {
    format!(
        "CREATE VIRTUAL TABLE \"my f\" USING fts5(body {options});
         INSERT INTO \"my f\" (\"my f\", rank) VALUES ('automerge', 0), ('pgsz', 500);
         WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 10000)
         INSERT INTO \"my f\" (rowid, body) SELECT x, format('all a%d b%d', x, x % 97) FROM n;
         DELETE FROM \"my f\" WHERE rowid % 4; CREATE VIEW v AS SELECT 1"
    )
}

#[test]
fn the_index_ends_small_and_right_beside_a_writer() {
    let kinds = ["", ", content = '', contentless_delete = 1", ", detail = none, prefix = 2"];
    for (seed, kind) in (0..seed_count(9)).zip(kinds.into_iter().cycle()) {
        let way = seed / 3 % 3;
        let sql = format!("{OPTIMIZE}; {}", if way == 1 { "DROP VIEW v" } else { "" });
        let scene = SqlFile::new(&sparse_index(kind), &sql);
        let (app, every) = (connect(&scene.db), 1 + seed % 4);
        let writer = Arc::new(AfterCommit::new(move |commits| {
            if commits % every == 0 {
                let insert = "INSERT INTO \"my f\" (rowid, body) VALUES (20000 + ?1, 'all')";
                app.execute(insert, [commits]).unwrap();
            }
        }));
        let options = Options::new().batch_rows_max(2 + seed % 5).monitor(writer.clone());
        let batches = if way == 2 {
            dotfill::shrink(&scene.db, &options.optimize_fts(true)).unwrap().batches
        } else {
            dotfill::run(&scene.db, &scene.migration(), &options).unwrap().batches
        };
        assert!(batches > 5, "seed {seed}: {batches}");

        let rows = 2500 + writer.commits() / every;
        assert_eq!(scene.read("SELECT count(*) FROM \"my f\"('all')"), rows.to_string());
        scene.write(&OPTIMIZE.replace("optimize", "integrity-check"));
        let bytes: u64 = scene.read(BYTES).parse().unwrap();
        scene.write(OPTIMIZE);
        let best: u64 = scene.read(BYTES).parse().unwrap();
        assert!(bytes < best + best / 10, "seed {seed}: {bytes} instead of {best}");
    }
}

#[test]
fn a_budget_loses_no_work() {
    for command in ["run m.sql --max-lock 10s", "shrink --optimize-fts"] {
        let program = Program::new(&sparse_index(""));
        program.write("m.sql", OPTIMIZE);
        assert!(!program.ends(0, "plan m.sql").text.contains("block other writers"));
        let line = format!("{command} --bytes-written-max 256KiB");
        let stops = (0..60).take_while(|_| program.call(&line).code == 7).count();
        assert!((1..60).contains(&stops), "{command}: {stops}");
        assert_eq!(program.ask("SELECT count(DISTINCT segid) FROM \"my f_idx\""), "1");
        program.ask(&OPTIMIZE.replace("optimize", "integrity-check"));
        let again = program.ends(0, "shrink --optimize-fts --json").json();
        assert_eq!(again["fts_optimized"], serde_json::json!([]));
    }
}
