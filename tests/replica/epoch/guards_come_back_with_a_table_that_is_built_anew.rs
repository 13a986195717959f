//! An application builds a table anew, which takes the triggers of a closed epoch along: the next command
//! puts them back, and decides what was written to the old form meanwhile.

use dotfill::internal::monitor::Quiet;
use dotfill::internal::state::Mode;

use crate::common::{dotfill, plain_db};
use crate::epoch::plain::Plain;
use crate::epoch::set_migration::{PROJECTS, REFUSAL, tags};

const ROWS: &str = "WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 9)
    INSERT INTO projects SELECT 'P' || i, 'n', '[\"a\"]' FROM i;";
const VISIBLE: &str = "SELECT group_concat(element) FROM
    (SELECT element FROM project_tags_visible WHERE id = 'P1' ORDER BY 1)";

/// Builds the table anew as the documentation says: a view that reads it is made again.
fn rebuild(db: &rusqlite::Connection) {
    let sql = |name: &str| -> String {
        let sql = "SELECT sql FROM sqlite_schema WHERE name = ?1";
        db.query_row(sql, [name], |row| row.get(0)).unwrap()
    };
    let (table, view) = (sql("projects"), sql("project_tags_visible"));
    db.execute_batch(&format!(
        "BEGIN; DROP VIEW project_tags_visible; {}; INSERT INTO new_t SELECT * FROM projects;
         DROP TABLE projects; ALTER TABLE new_t RENAME TO projects; {view}; COMMIT",
        table.replacen("projects", "new_t", 1)
    ))
    .unwrap();
}

#[test]
fn in_every_mode() {
    let db = plain_db(&format!("{PROJECTS}; {ROWS}"));
    let job = Plain::new(db.db(), &tags("translate"));
    job.run();
    for mode in [Mode::ReadNewWriteOld, Mode::ReadNewWriteBoth] {
        job.advance(mode);
        rebuild(&db);
        let add = format!("UPDATE projects SET tags = '[\"a\",\"{mode}\"]' WHERE id = 'P1'");
        db.execute_batch(&add).unwrap();
        dotfill(&["wait", "tags-or-set", "--db", db.db(), "--json"]).expect(3);
        job.run();
        let seen: String = db.query_row(VISIBLE, [], |row| row.get(0)).unwrap();
        assert_eq!(seen, format!("a,{mode}"));
    }
    job.advance(Mode::ReadNewWriteNew);
    rebuild(&db);
    db.execute_batch("UPDATE projects SET tags = '[\"a\",\"unseen\"]' WHERE id = 'P1'").unwrap();
    job.run();
    let seen: String = db.query_row(VISIBLE, [], |row| row.get(0)).unwrap();
    assert_eq!(seen, "a,read-new-write-both,unseen");
    let write = "UPDATE projects SET tags = '[]' WHERE id = 'P1'";
    let refusal = db.execute_batch(write).expect_err("a refusal").to_string();
    assert!(refusal.contains(REFUSAL), "{refusal}");
}

#[test]
fn while_a_share_refuses_old_writes() {
    let db = plain_db(&format!("{PROJECTS}; {ROWS}"));
    let job = Plain::new(db.db(), &tags("translate"));
    job.run();
    job.advance(Mode::ReadNewWriteOld);
    job.advance(Mode::ReadNewWriteBoth);
    let mut half = Plain::asked(Mode::ReadNewWriteNew);
    half.percent = Some(50);
    assert!(job.try_advance(&half, &Quiet).unwrap().gate);
    rebuild(&db);
    db.execute_batch("UPDATE projects SET tags = '[\"a\",\"unseen\"]' WHERE id < 'P3'").unwrap();
    job.run();
    for id in ["P1", "P2"] {
        let seen: String = db.query_row(&VISIBLE.replace("P1", id), [], |row| row.get(0)).unwrap();
        assert_eq!(seen, "a,unseen", "{id}");
    }
    let refused = |id: &str| {
        let write = "UPDATE projects SET tags = '[\"x\"]' WHERE id = ?1";
        db.execute(write, [id]).is_err_and(|e| e.to_string().contains(REFUSAL))
    };
    assert_eq!((refused("P1"), refused("P2")), (true, false), "one is in the share");
}
