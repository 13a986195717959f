//! After the switch, the application's writes do not merge the large segments that dotfill has written.

use crate::a_file_cuts_over::prepare;
use crate::sql_file::{HUNDRED, SqlFile};

/// A row with 30,000 different words, which take about 150 pages of the index.
fn long_row(id: u32) -> String {
    format!(
        "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 30000)
         INSERT INTO t SELECT {id}, 0, group_concat(x || 'isawordofrow{id}', ' ') FROM c;"
    )
}

#[test]
#[ignore = "slow"]
fn small_writes_leave_the_built_and_the_caught_up_segments_alone() {
    for options in ["", ", content = t, content_rowid = id", ", content = ''"] {
        let sql = format!(
            "CREATE VIRTUAL TABLE f USING fts5(note{options});
             INSERT INTO f (rowid, note) SELECT id, note FROM t;
             CREATE TRIGGER f_in AFTER INSERT ON t BEGIN INSERT INTO f (rowid, note) VALUES (NEW.id, NEW.note); END"
        );
        let mut scene = SqlFile::new(&format!("{HUNDRED} {} {}", long_row(1), long_row(5)), &sql);
        for id in 2..=4 {
            prepare(&mut scene);
            scene.write(&long_row(id));
        }
        prepare(&mut scene);
        scene.run();
        // The bits of an id from 37 on are the segment's.
        let large = "SELECT (id >> 37) || ':' || count(*) FROM f_data GROUP BY id >> 37 HAVING count(*) > 64";
        let before = scene.read(large);
        assert_eq!(before.split(',').count(), 4, "{options}: {before}");
        let insert = |id| format!("INSERT INTO t VALUES ({id}, 0, 'walrus');");
        let inserts: String = (2000..2300).map(insert).collect();
        scene.write(&format!("PRAGMA synchronous = OFF; {inserts}"));
        assert_eq!(scene.read(large), before, "{options}");
        scene.write("INSERT INTO f (f, rank) VALUES ('integrity-check', 1)");
        let found = "SELECT count(*) FROM f('walrus OR 7isawordofrow1 OR 30000isawordofrow4')";
        assert_eq!(scene.read(found), "302", "{options}");
    }
}
