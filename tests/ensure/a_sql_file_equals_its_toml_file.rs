//! `ensure FILE.sql`: the statements that people write, with the results of the equal TOML file.

use crate::constraints_are_validated::{CHECK, FOREIGN_KEY, ORDERS};
use crate::database::{Database, UNIQUE};
use crate::sql::Sql;
use crate::standin::standin;

const TABLES: &str = "CREATE SCHEMA \"S.x\";
  CREATE TABLE \"S.x\".\"T;\" (id int UNIQUE, \"Na\"\"me\" varchar(9), tags jsonb, owner int)";

const STATEMENTS: &str = "-- a comment; with a semicolon
create unique index if not exists \"One\" on \"S.x\".\"T;\" using BTREE
  (lower(\"Na\"\"me\"::text) /* why; */ text_pattern_ops DESC, (id::int8 + 1)) INCLUDE (owner)
  WITH (fillfactor = 70) TABLESPACE pg_default WHERE \"Na\"\"me\" IN ($$a;'$$, $x$b
c$x$, E'\\';');
CREATE INDEX Two ON ONLY \"S.x\".\"T;\" USING gin (tags jsonb_path_ops);
ALTER TABLE IF EXISTS ONLY \"S.x\".\"T;\" ADD CONSTRAINT three CHECK (\"Na\"\"me\" IN ('a\\', ')')) NO INHERIT,
  add constraint four foreign key (OWNER) references public.users match simple
    on delete set null on update no action initially deferred";

fn objects(sql: &Sql) -> Vec<Vec<String>> {
    sql.run(
        "SELECT pg_get_indexdef(indexrelid) || indisvalid FROM pg_index WHERE indrelid::regclass::text ~ 'T;'
         UNION ALL SELECT conname || pg_get_constraintdef(oid) FROM pg_constraint
         WHERE conrelid::regclass::text ~ 'T;' ORDER BY 1",
    )
}

#[test]
fn the_result_is_that_of_running_the_statements() {
    let (mut scene, plain) = (Database::new(UNIQUE), Database::new(UNIQUE));
    scene.sql.run(TABLES);
    // One line end is inside a literal.
    let statements = STATEMENTS.replace('\n', "\r\n");
    plain.sql.run(&format!("{TABLES}; {statements}"));
    let saved = statements.replace("index if", "index concurrently if");
    scene.sql_file(&format!("\u{feff}{saved} NOT VALID -- the end"));
    scene.status().expect(4);
    let built = scene.ensure(&[]).expect_complete();
    assert_eq!(built.json["indexes"][1]["table"], "S.x.T;");
    assert_eq!(objects(&scene.sql), objects(&plain.sql));
    scene.status().expect(0);

    // What a dump prints names the same objects.
    let dump = "SELECT pg_get_indexdef('\"S.x\".\"One\"'::regclass) || ';' || (
      SELECT format('ALTER TABLE ONLY %s ADD CONSTRAINT three %s', conrelid::regclass,
        pg_get_constraintdef(oid)) FROM pg_constraint WHERE conname = 'three')";
    scene.sql_file(&plain.sql.cell(dump));
    scene.status().expect(0);
}

#[test]
fn callers_with_either_file_share_the_verdict_and_the_result() {
    let alter = "ALTER TABLE public.orders ADD CONSTRAINT";
    for (toml, statement) in [
        (UNIQUE, "CREATE UNIQUE INDEX users_email ON public.users (LOWER(email) ASC)".to_owned()),
        (CHECK, format!("{alter} orders_rule CHECK (total>=0 and state in ('new','a\\b'))")),
        (
            FOREIGN_KEY,
            format!(
                "{alter} orders_user FOREIGN KEY (user_id) REFERENCES users (id) on delete cascade"
            ),
        ),
    ] {
        let mut scene = Database::new(toml);
        scene.sql.run(ORDERS);
        scene.sql.run(
            "INSERT INTO users VALUES (-1, 'USER7@example'); INSERT INTO orders VALUES (-1, 0, -1)",
        );
        scene.sql_file(&statement);
        let first = scene.ensure(&[]).expect(1);
        scene.migration(toml);
        assert_eq!(scene.ensure(&[]).expect(1).json["round"], first.json["round"]);
        let own = scene.ensure(&["--retry"]).expect(1);
        assert_eq!(own.json["examples"], first.json["examples"]);
        scene.sql.run("DELETE FROM users WHERE id < 0; DELETE FROM orders WHERE id < 0");
        scene.ensure(&["--retry"]).expect_complete();
        scene.sql_file(&statement);
        scene.status().expect(0);
    }
}

#[test]
fn a_mistake_in_a_later_statement_is_refused_before_the_first_is_built() {
    let mut scene = Database::new(UNIQUE);
    for (statement, words) in [
        ("UPDATE users SET email = id::text", "TOML"),
        ("CREATE INDEX i ON to_come (a) WHERE", "42601"),
        ("CREATE INDEX i ON users (id) CREATE INDEX j ON users (id)", "42601"),
        ("CREATE INDEX i ON users (mail)", "42703"),
        ("ALTER TABLE users ADD CONSTRAINT c CHECK (id > 1 / 0)", "22012"),
    ] {
        scene.sql_file(&format!("CREATE INDEX users_email ON users (email);\n\n{statement};"));
        let output = scene.ensure(&[]).expect(2);
        output.expect_words(&["m.sql:3: ", words]);
        assert_eq!((output.json["id"].as_str(), scene.builds()), (Some("m"), 0));
    }
}

#[test]
fn the_stand_in_for_cockroachdb_takes_it_too() {
    let mut scene = standin(243, UNIQUE);
    scene.sql_file(
        "CREATE INDEX IF NOT EXISTS i ON users (lower(email));
         ALTER TABLE users ADD CONSTRAINT c CHECK (id > 0) NOT VALID",
    );
    scene.ensure(&[]).expect_complete();
    scene.status().expect(0);
}

/// Definitions are tried on a temporary copy that has the table's name.
#[test]
fn a_definition_may_name_its_own_table() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(
        "CREATE TABLE t (a int); CREATE TABLE text (a int);
         CREATE FUNCTION f(t) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'",
    );
    scene.sql_file(
        "ALTER TABLE t ADD CONSTRAINT own CHECK (tableoid = 'public.t'::regclass),
           ADD CONSTRAINT whole CHECK (t::text <> '(t.*)::t' AND f(t) > public.t.a);
         CREATE INDEX qualified ON t ((public.t.a + f(t)));
         CREATE INDEX typed ON text ((a::text))",
    );
    scene.ensure(&[]).expect_complete();
}
