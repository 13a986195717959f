//! A cell that holds NULL or the column's declared default is empty: it is filled, and holds that
//! again when the value is taken back. Every other value is kept, unless the file says otherwise.

use dotfill::internal::engine;

use crate::common::{PlainDb, plain_db};
use crate::job::{Job, assert_none, assert_sound, objects, one_column};

/// Three rows, then a column with this definition; a user writes the third cell.
fn added(definition: &str, user: &str) -> PlainDb {
    plain_db(&format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, src TEXT);
         INSERT INTO t (src) VALUES ('a'), ('b'), ('c');
         ALTER TABLE t ADD COLUMN target {definition};
         UPDATE t SET target = {user} WHERE id = 3"
    ))
}

fn job(db: &PlainDb, rest: &str) -> Job {
    Job::new(db.db(), one_column("t", "target", "TEXT", "'v-' || src", rest))
}

#[track_caller]
fn assert_cells(db: &PlainDb, want: &[Option<&str>]) {
    let found = db.texts("SELECT target FROM t ORDER BY id");
    let found: Vec<_> = found.iter().map(Option::as_deref).collect();
    assert_eq!(found, want);
}

const FILLED: [Option<&str>; 3] = [Some("v-a"), Some("v-b"), Some("mine")];

#[test]
fn the_default_of_an_added_column() {
    for definition in ["TEXT NOT NULL DEFAULT ''", "TEXT DEFAULT 'none'"] {
        let db = added(definition, "'mine'");
        let report = job(&db, "").run();
        assert_cells(&db, &FILLED);
        assert_eq!((report.rows_written, report.rows_user_owned), (2, 1));
        assert_eq!((report.rows_overwritable, report.reason), (1, None));
    }
}

#[test]
#[ignore = "slow"]
fn in_every_type_and_kind_of_table() {
    let types = [
        ("TEXT", "('a' || 1)"),
        ("TEXT", "0"),
        ("INTEGER", "'0'"),
        ("REAL", "0"),
        ("BLOB", "x''"),
        ("ANY", "-1.5"),
    ];
    let tables = ["k INTEGER PRIMARY KEY, {})", "{}, k TEXT PRIMARY KEY)"]
        .map(str::to_owned)
        .into_iter()
        .chain(
            ["", " STRICT", " WITHOUT ROWID"]
                .map(|and| format!("k INT, {{}}, PRIMARY KEY (k)){and}")),
        );
    for table in tables {
        for (type_name, default) in types {
            if type_name == "ANY" && !table.ends_with("STRICT") {
                continue;
            }
            let target = format!("target {type_name} NOT NULL DEFAULT {default}");
            let db = plain_db(&format!(
                "CREATE TABLE t ({};
                 INSERT INTO t (k) VALUES (1), (2), (3);
                 INSERT INTO t (k, target) VALUES (4, CAST('7' AS {type_name}))",
                table.replace("{}", &target)
            ));
            let value = format!("CAST(k + 10 AS {type_name})");
            let job = Job::new(db.db(), one_column("t", "target", type_name, &value, ""));
            job.run();
            db.execute_batch("INSERT INTO t (k) VALUES (5)").unwrap();
            job.close();
            let wrong = "SELECT count(*) FROM t
                         WHERE CAST(target AS INT) <> iif(k = 4, 7, k + 10)";
            assert_none(&db, wrong);
        }
    }
}

#[test]
fn while_a_user_who_writes_it_is_obeyed() {
    let db = added("TEXT DEFAULT ''", "'mine'");
    let job = job(&db, "");
    job.run();
    db.execute_batch(
        "UPDATE t SET target = '' WHERE id = 1; UPDATE t SET target = NULL WHERE id = 2;
         UPDATE t SET src = 'new' WHERE id < 3;
         INSERT INTO t (src) VALUES ('d'); INSERT INTO t (src, target) VALUES ('e', 'theirs');
         REPLACE INTO t (id, src) VALUES (3, 'c')",
    )
    .unwrap();
    job.run();
    assert_cells(&db, &[Some(""), None, Some("v-c"), Some("v-d"), Some("theirs")]);
}

#[test]
fn unless_it_has_a_meaning() {
    let cells = |rest: &str, want: &[Option<&str>]| {
        let db = added("TEXT DEFAULT ''", "NULL");
        let job = job(&db, rest);
        job.run();
        assert_cells(&db, want);
        db.execute_batch("INSERT INTO t (src) VALUES ('d')").unwrap();
        job.close();
        let inserted = if rest.contains("fill_default") { "" } else { "v-d" };
        assert_cells(&db, &[want, &[Some(inserted)]].concat());
    };
    cells("fill_default = false", &[Some(""), Some(""), Some("v-c")]);
    cells("fill_null = false", &[Some("v-a"), Some("v-b"), None]);
    cells("fill_default = false\nfill_null = false", &[Some(""), Some(""), None]);
}

#[test]
fn if_the_file_chooses_its_row() {
    for rest in ["", "overwrite = true"] {
        let db = added("TEXT DEFAULT ''", "'mine'");
        db.execute_batch("INSERT INTO t (src, target) VALUES ('d', NULL)").unwrap();
        job(&db, &format!("where = \"src = 'a'\"\n{rest}")).run();
        assert_cells(&db, &[Some("v-a"), Some(""), Some("mine"), None]);
    }
}

#[test]
fn and_holds_the_default_again_after_a_rollback() {
    for definition in ["TEXT NOT NULL DEFAULT ''", "TEXT DEFAULT ''"] {
        let db = added(definition, "'mine'");
        let job = job(&db, "");
        job.run();
        db.execute_batch("UPDATE t SET src = 'noted' WHERE id = 2").unwrap();
        job.rollback();
        assert_cells(&db, &[Some(""), Some(""), Some("mine")]);
        engine::forget(&job.db, "m").unwrap();
        assert!(objects(&db, "\\_dotfill%").is_empty());
        job.run();
        assert_cells(&db, &[Some("v-a"), Some("v-noted"), Some("mine")]);
    }
}

#[test]
fn and_holds_the_default_again_after_a_failure() {
    let db = added("TEXT NOT NULL DEFAULT ''", "'mine'");
    db.execute_batch("INSERT INTO t (src) VALUES (NULL)").unwrap();
    let mut failing = job(&db, "");
    failing.options.tuning.batch_rows_max = 1;
    failing.expect_error(&["4", "NOT NULL"]);
    assert_cells(&db, &[Some(""), Some(""), Some("mine"), Some("")]);
    assert!(objects(&db, "\\_dotfill\\_1%").is_empty(), "no trigger stays");
}

#[test]
fn a_default_that_differs_from_row_to_row_is_a_value() {
    let db = plain_db(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, src TEXT,
           target TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP);
         INSERT INTO t (src) VALUES ('a'), ('b')",
    );
    let report = job(&db, "").run();
    assert_eq!((report.rows_written, report.rows_user_owned), (0, 2));
    assert!(report.reason.is_some_and(|why| why.contains("2 cells")));
}

#[test]
fn every_row_is_recomputed_if_the_file_says_so() {
    for definition in ["TEXT", "TEXT NOT NULL DEFAULT ''"] {
        let db = added(definition, "'mine'");
        let job = job(&db, "overwrite = true");
        let report = job.run();
        assert_cells(&db, &[Some("v-a"), Some("v-b"), Some("v-c")]);
        assert_eq!((report.rows_written, report.rows_overwritable), (3, 0));
        db.execute_batch("UPDATE t SET target = 'later' WHERE id = 1").unwrap();
        job.close();
        assert_cells(&db, &[Some("later"), Some("v-b"), Some("v-c")]);
        assert_sound(&db);
    }
}

/// Nobody knows any more what the cells held, and those that were not reached hold it still.
#[test]
fn what_was_recomputed_is_not_taken_back() {
    let db = added("TEXT", "'mine'");
    let rest = "overwrite = true\nwhere = \"json_extract(src, '$') IS NOT 0\"";
    db.execute_batch("UPDATE t SET src = id; UPDATE t SET src = 'bad' WHERE id = 2").unwrap();
    let mut job = job(&db, rest);
    job.options.tuning.batch_rows_max = 1;
    job.expect_error(&["malformed JSON", "keeps its values"]);
    assert_cells(&db, &[Some("v-1"), None, Some("mine")]);
    engine::forget(&job.db, "m").unwrap();
    db.execute_batch("UPDATE t SET src = 2 WHERE id = 2").unwrap();
    job.run();
    let report = job.rollback();
    assert_eq!((report.rows_cleared, report.kept.len()), (0, 1));
    assert_cells(&db, &[Some("v-1"), Some("v-2"), Some("v-3")]);
}

#[test]
fn what_is_kept_is_counted_if_no_row_is_written() {
    let db = added("TEXT NOT NULL DEFAULT 'd'", "'mine'");
    let report = Job::new(db.db(), one_column("t", "target", "TEXT", "'d'", "")).run();
    assert_cells(&db, &[Some("d"), Some("d"), Some("mine")]);
    assert_eq!(report.changes[0].strategy, "default");
    assert_eq!((report.rows_user_owned, report.rows_unchanged), (1, 2));
}

#[test]
fn a_constant_fills_the_nulls_beside_the_default() {
    let db = added("TEXT DEFAULT 'd'", "NULL");
    Job::new(db.db(), one_column("t", "target", "TEXT", "'d'", "")).run();
    assert_cells(&db, &[Some("d"); 3]);
}
