//! A failure names statement, row and cause; after a correction the same command continues.

use crate::sql_file::{HUNDRED, SqlFile};

const BAD_JSON: &str =
    "UPDATE t SET n = n + 1000;\nUPDATE t SET n = -n, note = json(iif(note = 'bad', '{', '1'))";

#[test]
fn a_corrected_row_is_written_and_no_other_twice() {
    let scene = SqlFile::in_place(
        &format!(
            "{HUNDRED} ALTER TABLE t ADD doc DEFAULT '1'; UPDATE t SET doc = '{{' WHERE id = 900"
        ),
        "\nUPDATE t SET n = -n * json(doc)",
    );
    scene.fails(&["m.sql:2", "row (900)", "malformed JSON"]);
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE n < 0"), "89");
    scene.write("UPDATE t SET doc = '1' WHERE id = 900");
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE n = -id / 10"), "100");
}

#[test]
fn a_corrected_statement_continues_at_the_row_that_failed() {
    let scene =
        SqlFile::new(&format!("{HUNDRED} UPDATE t SET note = 'bad' WHERE id = 900"), BAD_JSON);
    scene.fails(&["m.sql:2", "row (900)"]);
    scene.edit(&BAD_JSON.replace("'{'", "'2'"));
    scene.run();
    assert_eq!(scene.read("SELECT count(*) || max(note) FROM t WHERE n = -id / 10 - 1000"), "1002");
    scene.edit(&BAD_JSON.replace("1000", "2000"));
    scene.fails(&["m.sql:1", "a new file"]);
}

#[test]
fn every_kind_of_refusal_names_its_row_and_can_be_skipped() {
    for (schema, sql) in [
        ("CREATE TABLE c (n CHECK (n <> 90))", "INSERT INTO c SELECT n FROM t"),
        (
            "CREATE TABLE c (n UNIQUE); INSERT INTO c VALUES (90)",
            "INSERT OR ROLLBACK INTO c SELECT n FROM t ORDER BY n",
        ),
        ("CREATE TABLE c (n)", "INSERT INTO c SELECT json(iif(n = 90, '{', n)) FROM t ORDER BY n"),
        (
            "CREATE TABLE c (t REFERENCES t DEFERRABLE INITIALLY DEFERRED); INSERT INTO c VALUES (900)",
            "DELETE FROM t",
        ),
        (
            "CREATE UNIQUE INDEX u ON t (n); INSERT INTO t VALUES (5, -90, 'b')",
            "UPDATE t SET n = -n WHERE note = 'a'",
        ),
        (
            "CREATE TRIGGER g AFTER UPDATE ON t WHEN old.n = 90 BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
            "UPDATE t SET n = 0",
        ),
    ] {
        let mut scene = SqlFile::in_place(&format!("{HUNDRED} {schema}"), sql);
        scene.fails(&["row (900)", "--skip-errors"]);
        scene.options.sql.skip_errors = true;
        let report = scene.run().script.expect("a report");
        assert_eq!(
            (report.statements[0].rows_written, report.statements[0].rows_skipped),
            (99, 1),
            "{sql}"
        );
    }
}

#[test]
fn a_skipped_row_is_not_deleted_by_a_later_statement() {
    let mut scene = SqlFile::new(
        &format!("{HUNDRED} CREATE TABLE c (n CHECK (n <> 90))"),
        "INSERT INTO c SELECT n FROM t; DELETE FROM t",
    );
    scene.options.sql.skip_errors = true;
    scene.run();
    assert_eq!(scene.read("SELECT id FROM t"), "900");
}
