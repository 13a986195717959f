//! What the server, or the file, does not allow is refused before anything is built.

use crate::database::{Database, UNIQUE};
use crate::sql::Sql;

/// What `ensure` says to a migration: exit code 2, these words, and no build.
fn refused(migration: &str, ddl: &str, words: &[&str]) {
    let scene = Database::new(migration);
    scene.sql.run(ddl);
    scene.ensure(&[]).expect(2).expect_words(words);
    assert_eq!(scene.builds(), 0);
    assert_eq!(scene.valid(), "");
}

#[test]
#[ignore = "slow"]
fn what_the_definition_names_must_be_there() {
    let of = |from: &str, to: &str| UNIQUE.replace(from, to);
    refused(&of("\"users\"", "\"Users\""), "", &["no table", "public.users", "case-sensitive"]);
    refused(&of("lower(email)", "lower(mail)"), "", &["column", "mail", "does not exist", "42703"]);
    refused(&of("lower(email)", "lower(email"), "", &["syntax error", "42601"]);
    refused(&of("lower(email)", "email || now()"), "", &["IMMUTABLE", "42P17"]);
    refused(&of("lower(email)", "1), (2"), "", &["more than one"]);
    refused(&of("lower(email)", "1)); DROP TABLE users; --"), "", &["syntax error"]);
    refused(&of("users_email", &"x".repeat(64)), "", &["64 bytes", "63"]);
    refused(
        &of("users\"\n", "people\"\n"),
        "CREATE VIEW people AS SELECT * FROM users",
        &["a view"],
    );
    refused(
        &of("\"users\"", "\"parts\""),
        "CREATE TABLE parts (id int, email text) PARTITION BY RANGE (id);
         CREATE FOREIGN DATA WRAPPER w; CREATE SERVER s FOREIGN DATA WRAPPER w;
         CREATE FOREIGN TABLE far PARTITION OF parts FOR VALUES FROM (0) TO (10) SERVER s",
        &["\"far\" is a foreign table"],
    );
}

#[test]
fn other_kinds_belong_to_sqlite() {
    let migration = "id = \"m\"\n[[change]]\nkind = \"column\"\ntable = \"users\"\n\
                     column = \"region\"\ntype = \"TEXT\"\n";
    refused(migration, "", &["its kind is not", "dotfill run MIGRATION --db FILE"]);
}

#[test]
fn what_only_the_tables_below_reveal_is_no_fault_of_the_rows() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(
        "CREATE TABLE parts (id int, year int, a int) PARTITION BY LIST (id);
         CREATE TABLE p1 PARTITION OF parts DEFAULT PARTITION BY LIST (year);
         CREATE TABLE p2 PARTITION OF p1 DEFAULT;
         ALTER TABLE p2 ADD CONSTRAINT taken CHECK (a > 1); ALTER TABLE users ADD UNIQUE (gone) DEFERRABLE",
    );
    for (statement, words) in [
        ("CREATE UNIQUE INDEX i ON parts (id)", "0A000"),
        ("CREATE INDEX i ON parts (id) TABLESPACE pg_default", "0A000"),
        ("ALTER TABLE parts ADD CONSTRAINT taken CHECK (a > 2)", "42710"),
        ("ALTER TABLE ONLY parts ADD CONSTRAINT c CHECK (a > 2)", "remove ONLY"),
        ("ALTER TABLE users ADD CONSTRAINT k FOREIGN KEY (gone) REFERENCES users (gone)", "55000"),
    ] {
        scene.sql_file(statement);
        scene.ensure(&[]).expect(2).expect_words(&[words]);
    }
    assert!(!scene.has_verdicts());
    assert_eq!(
        scene.sql.cell("SELECT count(*) FROM pg_index WHERE indrelid = 'p2'::regclass"),
        "0"
    );
}

#[test]
fn a_function_that_the_role_may_not_call_is_no_fault_of_the_rows() {
    let mut scene = Database::new(&UNIQUE.replace("lower", "outer_one"));
    let role = format!("owner_{}", scene.database);
    scene.sql.run(&format!(
        "CREATE ROLE {role} LOGIN; ALTER TABLE users OWNER TO {role}; GRANT CREATE ON SCHEMA public TO {role};
         CREATE FUNCTION secret(a text) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN a; END';
         REVOKE ALL ON FUNCTION secret FROM PUBLIC;
         CREATE FUNCTION outer_one(a text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS
           'BEGIN RETURN public.secret(a); END'"
    ));
    scene.url = scene.url.replace("postgres@", &format!("{role}@"));
    scene.ensure(&[]).expect(2).expect_words(&["42501", "the unfinished index was removed"]);
    assert_eq!((scene.valid().as_str(), scene.has_verdicts()), ("", false));
}

#[test]
fn a_role_that_may_not_is_told_what_it_lacks() {
    let scene = Database::new(UNIQUE);
    let (role, database) = (format!("role_{}", scene.database), &scene.database);
    scene.sql.run(&format!(
        "CREATE ROLE {role} LOGIN; GRANT SELECT ON users TO {role};
         REVOKE TEMPORARY ON DATABASE {database} FROM PUBLIC"
    ));
    let mut as_role = Database::new(UNIQUE);
    as_role.url = scene.url.replace("postgres@", &format!("{role}@"));
    let without = as_role.ensure(&[]).expect(2);
    without.expect_words(&["GRANT TEMPORARY ON DATABASE", "42501"]);
    scene.sql.run(&format!("GRANT TEMPORARY ON DATABASE {database} TO {role}"));
    as_role.ensure(&[]).expect(2).expect_words(&["must be owner of table users"]);
    assert_eq!(Sql::open(&scene.url).cell("SELECT to_regclass('users_email')"), "NULL");
}
