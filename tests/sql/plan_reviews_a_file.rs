//! `plan` warns of what a file breaks or loses, by the schema alone.

use dotfill::internal::engine::{self, ScriptPlan};

use crate::sql_file::{HUNDRED, SqlFile};

const SCHEMA: &str = "
    CREATE TABLE p (id INTEGER PRIMARY KEY, code TEXT NOT NULL UNIQUE, n CHECK (n > 0), o REFERENCES other);
    CREATE INDEX p_n ON p (n);
    CREATE TABLE other (id INTEGER PRIMARY KEY, x);
    CREATE TABLE log (what);
    CREATE TRIGGER g AFTER DELETE ON p BEGIN INSERT INTO log VALUES (old.id); END;
    CREATE TABLE c (p REFERENCES p ON DELETE CASCADE);
    CREATE TABLE lone (a);
    CREATE VIEW v AS SELECT a FROM lone;";

const COLUMNS: &str = "id INTEGER PRIMARY KEY, code TEXT NOT NULL UNIQUE, \"n\" CHECK ((\"n\" > 0)), o REFERENCES other";
const AGAIN: &str =
    "CREATE INDEX p_n ON p (n); CREATE TRIGGER g AFTER DELETE ON p BEGIN SELECT 1; END;";

fn plan(schema: &str, sql: &str) -> ScriptPlan {
    let scene = SqlFile::new(schema, sql);
    engine::plan_script(&scene.db, &scene.migration(), &scene.options, false).expect(sql)
}

fn rebuild(columns: &str, select: &str, more: &str) -> String {
    format!(
        "PRAGMA foreign_keys = OFF; CREATE TABLE new ({columns}); INSERT INTO new SELECT {select};
         DROP TABLE p; ALTER TABLE new RENAME TO p; {more}"
    )
}

#[test]
fn each_warning_has_its_name() {
    let faithful = rebuild(COLUMNS, "* FROM p", AGAIN);
    let there_and_back = |there: &str, back: &str| {
        format!(
            "PRAGMA foreign_keys = OFF; CREATE TEMP TABLE held (id, code, n, o); INSERT INTO held SELECT * FROM p {there};
             DROP TABLE p; CREATE TABLE p ({COLUMNS}); INSERT INTO p SELECT * FROM held {back}; DROP TABLE held; {AGAIN}"
        )
    };
    for (sql, expected) in [
        (
            "ALTER TABLE p ADD z NOT NULL DEFAULT 0; ALTER TABLE p ADD y; CREATE UNIQUE INDEX i ON p (y); UPDATE p SET z = 1",
            "",
        ),
        (
            "CREATE TABLE k (a NOT NULL, b); ALTER TABLE k DROP b; DROP TABLE k; DROP INDEX p_n; DROP TRIGGER g",
            "",
        ),
        ("ALTER TABLE other DROP x", "dropped-column"),
        ("-- dotfill: allow lost-index, dropped-column\nALTER TABLE other DROP x", ""),
        ("ALTER TABLE p RENAME n TO m", "renamed-column"),
        ("ALTER TABLE c RENAME TO d", "renamed-table"),
        ("ALTER TABLE c RENAME TO d; CREATE VIEW c AS SELECT * FROM d", ""),
        ("DROP VIEW v", "dropped-table"),
        ("DROP TABLE lone", "broken-dependent dropped-table"),
        ("DROP TABLE log", "broken-dependent dropped-table"),
        ("DROP TABLE other", "dropped-table lost-children"),
        ("ALTER TABLE other ADD z NOT NULL", "fails-with-rows not-null-without-default"),
        ("ALTER TABLE other ADD z DEFAULT CURRENT_TIMESTAMP", "fails-with-rows"),
        ("CREATE UNIQUE INDEX i ON other (x)", "new-constraint"),
        ("CREATE UNIQUE INDEX i ON other (x, id)", ""),
        ("REINDEX; PRAGMA foreign_key = off", "blocks-writers ignored-pragma"),
        ("UPDATE p SET n = 1; /* to do", "unclosed-comment"),
        (&faithful, ""),
        (&there_and_back("", ""), ""),
        (&there_and_back("WHERE n > 5", ""), "lost-children"),
        (&there_and_back("", "WHERE n > 5"), "lost-children"),
        (&faithful.replace("OFF", "ON"), "drop-would-cascade"),
        (&rebuild(COLUMNS, "* FROM p", ""), "lost-index lost-trigger"),
        (&format!("DROP INDEX p_n; DROP TRIGGER g; {}", rebuild(COLUMNS, "* FROM p", "")), ""),
        (&rebuild(COLUMNS, "* FROM p WHERE n > 5", AGAIN), "lost-children"),
        (&rebuild(COLUMNS, "NULL, code, n, o FROM p", AGAIN), "lost-children"),
        (
            &rebuild("id INTEGER PRIMARY KEY, code, n, o", "* FROM p", AGAIN),
            "lost-foreign-key lost-index",
        ),
        (&rebuild(&COLUMNS.replace("> 0", "> 1"), "* FROM p", AGAIN), "new-constraint"),
        (&rebuild(&format!("{COLUMNS} NOT NULL"), "* FROM p", AGAIN), "not-null-without-default"),
        (
            &format!(
                "ALTER TABLE p RENAME TO old; CREATE TABLE p ({COLUMNS}); INSERT INTO p SELECT * FROM old; DROP TABLE old; {AGAIN}"
            ),
            "lost-children",
        ),
    ] {
        let plan = plan(SCHEMA, sql);
        let mut names: Vec<&str> = plan.warnings.iter().map(|one| one.name.as_str()).collect();
        names.sort_unstable();
        assert_eq!(names.join(" "), expected, "{sql}\n{:#?}", plan.warnings);
    }
}

#[test]
fn a_denied_warning_fails_the_command() {
    let scene = SqlFile::new(SCHEMA, "UPDATE other SET x = 1;\nALTER TABLE other DROP x");
    let plan = |denied: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_dotfill"));
        command
            .arg("plan")
            .arg(&scene.file)
            .arg("--db")
            .arg(&scene.db)
            .args(["--json", "--deny", denied]);
        let output = command.output().expect("dotfill");
        (
            output.status.code(),
            serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap_or_default(),
        )
    };
    let (code, json) = plan("lost-index,dropped-column");
    assert_eq!((code, &json["warnings"][0]["line"]), (Some(6), &2.into()), "{json}");
    assert_eq!(json["warnings"][0]["name"], "dropped-column");
    assert_eq!(
        [plan("all").0, plan("lost-index").0, plan("droped-column").0],
        [Some(6), Some(0), Some(2)]
    );
}

#[test]
fn a_search_index_is_not_rebuilt_in_an_instant() {
    let schema = format!("{HUNDRED} UPDATE t SET note = hex(zeroblob(5000));");
    let sql = "CREATE VIRTUAL TABLE f USING fts5(note, content='t', content_rowid='id'); INSERT INTO f (f) VALUES ('rebuild')";
    assert!(plan(&schema, sql).statements[1].seconds > 0.01);
}

#[test]
fn temporary_tables_and_pragmas_are_tried() {
    let sql = "PRAGMA user_version = 2; CREATE TEMP TABLE x AS SELECT id FROM t WHERE n < 4;
               DELETE FROM t WHERE id IN (SELECT id FROM x); PRAGMA optimize";
    let plan = plan(HUNDRED, sql);
    assert!(plan.statements.iter().all(|one| one.failure.is_none()), "{plan:?}");
    assert_eq!(plan.statements[2].rows_matching, 3);
}

#[test]
fn the_way_is_named_with_its_statement() {
    let rows = "INSERT INTO t SELECT id + 1, n, note FROM t;";
    let mut scene = SqlFile::new(
        &format!("{HUNDRED} {rows}"),
        "ALTER TABLE t ADD m;\nUPDATE t SET m = n;\nALTER TABLE t DROP n",
    );
    let plan =
        |scene: &SqlFile| engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
    let cut = plan(&scene).expect("a plan");
    assert_eq!(
        (cut.way.as_str(), cut.way_line, &cut.copies[..]),
        ("cut-over", Some(3), &["t".to_owned()][..])
    );
    assert!(cut.disk_bytes > 0 && cut.switch_seconds.is_some(), "{cut:?}");
    scene.options.sql.in_place = true;
    let in_place = plan(&scene).expect("a plan");
    assert_eq!((in_place.way.as_str(), in_place.switch_seconds), ("in place", None));
    assert!(in_place.warnings.iter().any(|one| one.name == "intermediate-state" && one.line == 3));
    scene.options.sql.in_place = false;
    scene.edit("PRAGMA writable_schema = 1; UPDATE sqlite_schema SET sql = sql WHERE name = 't'");
    assert_eq!(plan(&scene).expect("a plan").way, "locked");
    scene.options.sql.max_lock = Some(std::time::Duration::ZERO);
    assert!(matches!(plan(&scene), Err(engine::RunError::Blocked { .. })));
    assert!(matches!(scene.try_run(), Err(engine::RunError::Blocked { .. })));
}
