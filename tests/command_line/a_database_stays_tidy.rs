//! Finished files leave rows and no tables, and a dump of the schema can be loaded.

use crate::teams_keep_their_migration_tool::Project;

const OWN_TABLES: &str = "SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill*[0-9]'";

#[test]
fn finished_files_have_no_tables_and_can_still_be_rolled_back() {
    let project =
        Project::new(&[("1.sql", "UPDATE p SET n = n + 1"), ("2.sql", "UPDATE p SET n = n * 2")]);
    project.sql("CREATE TABLE p (n); INSERT INTO p VALUES (5)");
    project.call("run m --in-place").expect(0);
    assert_eq!(project.value(), 12);
    assert_eq!(project.read(&format!("{OWN_TABLES} AND type = 'table'")), "");
    project.call("verify m").expect(0);
    project.call("rollback m").expect(2).says(&["took effect together"]);
    for _ in 0..2 {
        project.call("rollback m --together").expect(0);
    }
    assert_eq!(project.value(), 5);
    assert_eq!(project.read(&format!("{OWN_TABLES} AND type = 'table'")), "");

    project.call("run m").expect(0);
    project.call("rollback m").expect(2).says(&["down migration"]);
    assert_eq!(project.value(), 12);
    project.call("close m").expect(0);
    assert_eq!(project.read(OWN_TABLES), "");
    project.call("forget m").expect(0);
    assert_eq!(project.read("SELECT name FROM sqlite_schema"), "p");
}

#[test]
fn a_failure_on_a_new_database_keeps_the_files_before_it() {
    let create = "CREATE TABLE p (n NOT NULL); INSERT INTO p VALUES (5)";
    let project = Project::new(&[("1.sql", create), ("2.sql", "UPDATE p SET n = NULL")]);
    project.call("run m --create").expect(1).says(&["2.sql:1", "NOT NULL"]);
    project.write("2.sql", "UPDATE p SET n = n + 1");
    project.write("3.sql", "UPDATE p SET n = n * 2");
    project.call("run m --close").expect(0);
    assert_eq!((project.value(), project.read(OWN_TABLES).as_str()), (12, ""));
}

#[test]
fn a_closed_file_still_lists_the_rows_that_it_skipped() {
    let project = Project::new(&[("a.sql", "UPDATE p SET n = json(n)")]);
    project.sql("CREATE TABLE p (n); INSERT INTO p VALUES ('{'), ('[ ]')");
    project.call("run m/a.sql --skip-errors --in-place --close").expect(0);
    project.call("verify a --left left").expect(0);
    assert_eq!(std::fs::read_to_string(project.0.path("left")).unwrap().lines().count(), 1);
    assert_eq!(project.read(OWN_TABLES), "");
}

#[test]
fn a_dump_of_the_schema_starts_a_new_database() {
    let project = Project::new(&[("a.sql", "UPDATE p SET n = n + 1")]);
    project.sql("CREATE TABLE p (n); CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT); INSERT INTO p VALUES (1), (2), (3)");
    project.call("run m.toml").expect(0);
    project.call("run m/a.sql --batch-rows-max 1 --stage 50").expect(4);
    project
        .0
        .shell("sqlite3 t.db '.schema --nosys' > dump; rm t.db*; sqlite3 t.db < dump")
        .expect(0);
    project.sql("INSERT INTO p VALUES (5); INSERT INTO t (a) VALUES ('x')");
    project.call("run m/a.sql m.toml").expect(0);
    assert_eq!((project.value(), project.read("SELECT label FROM t").as_str()), (6, "l-x"));
}
