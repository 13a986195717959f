//! A refused file and `--forget` leave none of dotfill's tables, unless something still needs them.

use crate::common::scene::Scene;
use crate::program::Program;
use crate::sql_file::HUNDRED;

const SCHEMA: &str = "SELECT sql FROM sqlite_schema ORDER BY name";
/// A temporary table hides `k`, so the file has no online way.
const LOCKED: &str = "CREATE TEMP TABLE k (a); UPDATE t SET n = 0";

#[test]
fn a_file_that_is_refused_under_its_lease_leaves_the_schema_as_it_was() {
    let program = Program::new(&format!("{HUNDRED} CREATE TABLE k (a)"));
    program.write("m.sql", LOCKED);
    program.write("other.sql", "DELETE FROM t WHERE n > 50");
    for _ in ["alone", "beside another migration"] {
        let before = program.ask(SCHEMA);
        program.ends(6, "run m.sql --max-lock 0s").says(&["nothing has changed"]);
        assert_eq!(program.ask(SCHEMA), before);
        program.ends(0, "run other.sql --in-place");
    }
    program.ends(0, "rollback other.sql");
    assert_eq!(program.ask("SELECT sum(n) FROM t"), "5050");
}

#[test]
fn only_success_is_forgotten() {
    let program = Program::new(HUNDRED);
    let before = program.ask(SCHEMA);
    program.write("1.sql", "UPDATE t SET n = n + 1");
    program.write("2.sql", "UPDATE t SET n = n * 2");
    program.ends(4, "run 1.sql 2.sql --forget --stage 50 --batch-rows-max 10");
    program.ends(0, "run 1.sql 2.sql --forget --shrink").says(&["tables are removed"]);
    assert_eq!(program.ask("SELECT sum(n) FROM t"), "10300");
    assert_eq!(program.ask(SCHEMA), before);

    program.ends(0, "run 1.sql");
    let report = program.ends(0, "run 2.sql --forget --json").json();
    assert_eq!(report["migrations_kept"], serde_json::json!(["1"]));
}

#[test]
fn many_databases_keep_the_record_of_a_file_that_must_run_once() {
    let folder = Scene::with_rows(10);
    folder.write("m.sql", "DELETE FROM t");
    folder.shell("dotfill run m.sql --db '*.db' --forget").expect(2).says(&["--repeat"]);
    assert_eq!(folder.number("SELECT count(*) FROM t"), 10);
}

#[test]
fn a_refused_file_is_unknown_afterwards() {
    let folder = Scene::with_rows(100);
    folder.conn().execute_batch("CREATE TABLE k (a); ALTER TABLE t ADD n").unwrap();
    folder.write("m.sql", LOCKED);
    for (command, code) in [
        ("rollback m.sql", 2),
        ("run m.sql --max-lock 0s", 6),
        ("rollback m.sql", 2),
        ("rollback m", 2),
        ("forget m", 2),
        ("run m.sql --max-lock 0s", 6),
    ] {
        folder.shell(&format!("dotfill {command} --db t.db")).expect(code);
        assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema"), 2, "{command}");
    }
    folder.shell("dotfill run m.sql --db t.db --max-lock 1m").expect(0);
    assert_eq!(folder.number("SELECT count(n) FROM t"), 100);
}
