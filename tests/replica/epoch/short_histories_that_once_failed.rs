//! Random histories that once failed, reduced to the steps on the one plain replica that went wrong.

use dotfill::internal::engine::AdvanceOptions;
use dotfill::internal::monitor::Quiet;
use dotfill::internal::state::Mode;

use crate::common::{PlainDb, dotfill, plain_db};
use crate::epoch::plain::{Plain, STEPS};
use crate::epoch::set_migration::tags;

const JSON: &str = "source = \"tags\"\nformat = \"json\"";
const CSV: &str = "source = \"tags\"\nformat = \"csv\"";
const LINES: &str = "source = \"tags\"\nformat = \"lines\"";
const ROWS: &str = "source_table = \"tags\"\nelement = \"tag\"";

/// Returns a replica in `read-new-write-both`, whose twenty objects have the list `list`.
fn begin(source: &str, list: &str) -> (PlainDb, Plain) {
    let db = plain_db(&format!(
        "CREATE TABLE projects (id INTEGER PRIMARY KEY, tags TEXT);
         CREATE TABLE tags (id INTEGER NOT NULL, tag TEXT NOT NULL, PRIMARY KEY (id, tag));
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
         INSERT INTO projects SELECT i, {list} FROM n;
         INSERT INTO tags SELECT id, 'b' FROM projects"
    ));
    let job = Plain::new(db.db(), &tags("reject").replace(JSON, source));
    job.run();
    STEPS[..2].iter().for_each(|mode| drop(job.advance(*mode)));
    (db, job)
}

fn go_back(db: &PlainDb) {
    let back = ["rollback", "tags-or-set", "--db", db.db(), "--to", "read-old-write-old"];
    dotfill(&back).expect(0);
}

#[test]
fn a_replace_with_an_empty_list_is_refused() {
    for (source, list, empty) in [(JSON, r#"'["b"]'"#, "[]"), (CSV, "'b'", ""), (LINES, "'b'", "")]
    {
        let (db, job) = begin(source, list);
        job.advance(Mode::ReadNewWriteNew);
        let refusal = db.execute("REPLACE INTO projects VALUES (1, ?1)", [empty]).unwrap_err();
        assert!(refusal.to_string().contains("old tags write rejected"), "{refusal}");
    }
}

#[test]
fn the_way_back_from_a_share_first_derives_what_old_clients_wrote() {
    let (db, job) = begin(ROWS, "NULL");
    let share = AdvanceOptions { percent: Some(60), ..Plain::asked(Mode::ReadNewWriteNew) };
    assert!(job.try_advance(&share, &Quiet).unwrap().gate);
    let accepts = |id: &u32| db.execute("UPDATE tags SET tag = 'a' WHERE id = ?1", [id]).is_ok();
    let id = (1..=20).find(accepts).unwrap();
    go_back(&db);
    let shown = db.texts(&format!("SELECT element FROM project_tags_visible WHERE id = {id}"));
    assert_eq!(shown, [Some("a".to_owned())]);
}

#[test]
fn the_way_back_ends_although_an_object_is_dirty() {
    let (db, _) = begin(CSV, "'b'");
    let remove = "UPDATE projects SET tags = '' WHERE id = 1;
        INSERT INTO project_tag_removes SELECT dot FROM project_tag_adds WHERE id = 1";
    db.execute_batch(remove).unwrap();
    go_back(&db);
    assert_eq!(db.texts("SELECT element FROM project_tags_visible").len(), 19);
}

#[test]
fn a_deleted_object_is_no_disagreement() {
    let (db, job) = begin(JSON, r#"'["b"]'"#);
    db.execute_batch("INSERT INTO project_tag_adds VALUES (1, 'd', x'01')").unwrap();
    job.run();
    assert!(!job.try_advance(&Plain::asked(Mode::ReadNewWriteNew), &Quiet).unwrap().gate);
    db.execute_batch("DELETE FROM projects WHERE id = 1").unwrap();
    job.advance(Mode::ReadNewWriteNew);
}

#[test]
fn a_late_replica_hides_a_row_that_its_object_did_not_count() {
    let (row, object) =
        ("INSERT INTO tags VALUES (21, 'c')", "INSERT INTO projects VALUES (21, NULL)");
    let (db, job) = begin(ROWS, "NULL");
    job.advance(Mode::ReadNewWriteNew);
    let merge =
        format!("INSERT INTO _dotfill_merging VALUES (1); {row}; DELETE FROM _dotfill_merging");
    for sql in [&merge, object] {
        db.execute_batch(sql).unwrap();
        job.run();
    }
    let (late, late_job) = begin(ROWS, "NULL");
    late.execute_batch(&format!("{row}; {object}")).unwrap();
    late_job.run();
    for dot in db.texts("SELECT hex(dot) FROM project_tag_removes") {
        late.execute("INSERT INTO project_tag_removes VALUES (unhex(?1))", [dot]).unwrap();
    }
    for replica in [db, late] {
        assert_eq!(replica.texts("SELECT element FROM project_tags_visible WHERE id = 21"), []);
    }
}
