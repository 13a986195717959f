//! A step that may change its search path unseen. The server shows what each one really does.

use crate::database::{Database, UNIQUE};
use crate::sql::Sql;

const SCHEMA: &str = "CREATE SCHEMA tenant; CREATE TABLE tenant.users (id int); CREATE TABLE alone (id int);
  CREATE TABLE tenant.hidden (id int); CREATE TABLE commands AS SELECT 'SET SCHEMA ''tenant''' AS command;
  CREATE PROCEDURE enter() LANGUAGE sql AS $$ SELECT set_config('search_path', 'tenant', false) $$;
  CREATE FUNCTION enter_later() RETURNS void LANGUAGE plpgsql AS $$ BEGIN CALL enter(); END $$;
  CREATE FUNCTION calm(n int) RETURNS int LANGUAGE plpgsql SET search_path = public
    AS $$ BEGIN RETURN CASE WHEN n > 0 THEN calm(n - 1) END; END $$";
const INDEX: &str = "CREATE INDEX i ON users (id)";

/// The schema of `users` after these statements.
fn meant(scene: &Database, statements: &str) -> String {
    let session = Sql::open(&scene.url);
    session.run(statements);
    session.cell("SELECT relnamespace::regnamespace FROM pg_class WHERE oid = 'users'::regclass")
}

#[test]
fn a_change_that_cannot_be_followed_is_refused() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(SCHEMA);
    for statements in [
        "DO $$ BEGIN EXECUTE format('SET search_path = %I', 'tenant'); END $$",
        "DO $$ BEGIN SET SCHEMA 'tenant'; END $$",
        "DO $$ BEGIN EXECUTE 'SET ' || 'SCHEMA ''tenant'''; END $$",
        "DO $$ BEGIN EXECUTE (SELECT command FROM commands); END $$",
        "CALL enter()",
        "SELECT enter_later()",
        "CREATE FUNCTION f() RETURNS void LANGUAGE sql AS 'SET search_path = tenant'; SELECT f(); DROP FUNCTION public.f",
        "WITH x AS (SELECT set_config('search_path', 'tenant', false)) SELECT * FROM x",
        "SELECT set_config('search' || '_path', 'tenant', false)",
        "UPDATE pg_settings SET setting = 'tenant' WHERE name = 'search_path'",
        "SET search_path = tenant; SELECT set_config('search_path', 'public', false) WHERE false",
        "BEGIN; SET search_path = tenant; COMMIT; BEGIN; SET search_path = public; ROLLBACK",
    ] {
        assert_eq!(meant(&scene, statements), "tenant", "{statements}");
        scene.sql_file(&format!("{statements};\n{INDEX}"));
        scene.ensure(&["--mixed"]).expect(2).expect_words(&["m.sql:1: ", "search path", "users"]);
    }
    for file in [
        "CALL enter(); CREATE INDEX i ON hidden (id)",
        "CALL enter(); ALTER TABLE public.alone ADD CONSTRAINT k FOREIGN KEY (id) REFERENCES users",
        "SET LOCAL search_path = tenant; CREATE INDEX CONCURRENTLY i ON users (id)",
        "CREATE INDEX i ON users (id); ALTER ROLE app SET search_path = tenant",
    ] {
        scene.sql_file(file);
        scene.ensure(&["--mixed"]).expect(2).expect_words(&["cannot follow"]);
    }
    assert_eq!(scene.sql.cell("SELECT count(*) FROM pg_class WHERE relname = 'i'"), "0");
}

#[test]
fn code_is_no_obstacle_where_the_table_is_certain() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(SCHEMA);
    for statements in [
        "SELECT calm(2)",
        "DO $$ BEGIN EXECUTE format('ALTER TABLE %I ADD role text', 'alone'); UPDATE alone SET role = 'a'; END $$",
        "DO $$ BEGIN PERFORM set_config('app.user', '1', false); END $$",
        "CREATE FUNCTION unused() RETURNS void LANGUAGE sql AS 'SET search_path = tenant'",
        "CALL enter(); SET search_path = public",
    ] {
        assert_eq!(meant(&scene, statements), "public", "{statements}");
        scene.sql_file(&format!("{statements}; {INDEX}"));
        scene.ensure(&["--mixed"]).expect_complete();
        scene.sql.run("DROP INDEX public.i");
    }
    scene.sql_file(
        "CALL enter(); CREATE INDEX i ON tenant.users (id); CREATE INDEX j ON alone (id)",
    );
    scene.ensure(&["--mixed"]).expect_complete();
    scene.sql.run("DROP INDEX tenant.i, public.j");
}
