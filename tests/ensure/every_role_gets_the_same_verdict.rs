//! Instances with roles of their own, in the group that owns the table; and rows that fail with a
//! code which otherwise means a wrong definition.

use crate::database::{Database, INDEX, UNIQUE, ends};

#[test]
#[ignore = "slow"]
fn what_one_role_has_written_down_another_reads_and_removes() {
    let scene = Database::new(UNIQUE);
    let group = format!("group_{}", scene.database);
    let roles = ["a", "b"].map(|name| format!("{name}_{}", scene.database));
    scene.sql.run(&format!(
        "CREATE ROLE {group}; CREATE ROLE {} LOGIN IN ROLE {group};
         CREATE ROLE {} LOGIN IN ROLE {group}; GRANT CREATE ON SCHEMA public TO {group};
         ALTER TABLE users OWNER TO {group}; INSERT INTO users VALUES (-1, 'USER7@example')",
        roles[0], roles[1]
    ));
    let of = |role: &String| {
        let url = scene.url.replace("postgres@", &format!("{role}@"));
        crate::common::dotfill(&["ensure", &scene.file, "--url", &url, "--json"])
    };
    let first = of(&roles[0]).expect(1);
    let second = of(&roles[1]).expect(1);
    assert_eq!(second.json["verdict"], first.json["verdict"]);
    assert_eq!(scene.builds(), 1);

    scene.sql.run(&format!(
        "DELETE FROM users WHERE id < 0; SET ROLE {group};
         CREATE UNIQUE INDEX {INDEX} ON users (lower(email))"
    ));
    of(&roles[1]).expect_complete();
    assert!(!scene.has_verdicts());
}

#[test]
fn an_index_that_is_valid_counts_more_than_a_verdict_that_cannot_be_read() {
    let scene = Database::new(UNIQUE);
    scene.sql.run(&format!(
        "CREATE UNIQUE INDEX {INDEX} ON users (lower(email));
         CREATE TABLE _dotfill_ensure (index_name text, round text, definition text, cause text,
           code text, message text, examples text); CREATE ROLE r_{0} LOGIN;
         ALTER TABLE users OWNER TO r_{0}",
        scene.database
    ));
    let url = scene.url.replace("postgres@", &format!("r_{}@", scene.database));
    crate::common::dotfill(&["ensure", &scene.file, "--url", &url, "--json"]).expect_complete();
}

#[test]
#[ignore = "slow"]
fn a_row_that_fails_with_a_code_of_the_definition_is_a_failure_of_the_data() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(
        "CREATE FUNCTION norm(t text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS
           $$ BEGIN RETURN norm2(t); END $$",
    );
    scene.migration(&UNIQUE.replace("lower(email)", "norm(email)"));
    let writer = scene.writer();
    let callers = scene.callers(4, &[]);
    scene.building();
    writer.run("COMMIT");
    for output in ends(callers) {
        let output = output.expect(1);
        assert_eq!(
            (&output.json["cause"], &output.json["sqlstate"]),
            (&"data".into(), &"42883".into())
        );
    }
    assert_eq!(scene.builds(), 1);
}

#[test]
fn a_role_that_cannot_read_a_table_cannot_read_its_rows_in_a_verdict() {
    let mut scene = Database::new(UNIQUE);
    let [reader, other] = ["reader", "other"].map(|name| format!("{name}_{}", scene.database));
    scene.sql.run(&format!(
        "CREATE ROLE {reader}; CREATE ROLE {other}; INSERT INTO users VALUES (-1, 'USER7@example');
         CREATE TABLE notes AS SELECT 1 AS n FROM generate_series(1, 2); ALTER TABLE notes OWNER TO {other};
         ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {reader}, PUBLIC"
    ));
    scene.ensure(&[]).expect(1).expect_words(&["user7@example"]);
    let may_read = format!("SELECT has_table_privilege('{reader}', '_dotfill_ensure', 'SELECT')");
    assert_eq!(scene.sql.cell(&may_read), "f");

    // The table of verdicts goes to the owner of the next table that fails.
    scene.sql_file("CREATE UNIQUE INDEX by_n ON notes (n)");
    scene.ensure(&[]).expect(1);
    let seen = scene.sql.cell(&format!(
        "SET ROLE {other}; SELECT string_agg(verdict::text, '') FROM _dotfill_ensure"
    ));
    assert!(seen.contains("by_n") && !seen.contains("user7"), "{seen}");
}
