//! Exit code 0 speaks of every object of the file, as it is when the call ends.

use crate::database::{Database, UNIQUE};
use crate::server::shared;

const TWO: &str = "CREATE INDEX first ON others (a); CREATE INDEX users_email ON users (email)";

/// The exit code of a call in which `ddl` runs while the second index is built.
fn disturbed_by(ddl: &str) -> (Database, i32) {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run("CREATE TABLE others (a int, b int)");
    scene.sql_file(TWO);
    let writer = scene.writer();
    let caller = scene.start(&[]);
    scene.building();
    scene.sql.run(ddl);
    writer.run("COMMIT");
    let code = caller.end().code;
    (scene, code)
}

#[test]
fn what_was_dropped_meanwhile_is_built_again() {
    for ddl in ["DROP INDEX first", "DROP TABLE others; CREATE TABLE others (a int)"] {
        let (scene, code) = disturbed_by(ddl);
        assert_eq!((code, scene.sql.cell("SELECT to_regclass('first')").as_str()), (0, "first"));
    }
}

#[test]
fn what_has_got_another_definition_is_refused() {
    let swap = "ALTER TABLE others RENAME a TO old; ALTER TABLE others RENAME b TO a";
    assert_eq!(disturbed_by(swap).1, 2);
}

#[test]
fn the_parameters_of_an_operator_class_are_compared() {
    let create = |length: u32| {
        format!(
            "CREATE INDEX words ON users USING gist (to_tsvector('simple', email) tsvector_ops (siglen = {length}))"
        )
    };
    let mut scene = Database::new(UNIQUE);
    scene.sql_file(&create(32));
    if shared().version() < 13 {
        return scene.ensure(&[]).expect(2).expect_words(&["42601"]);
    }
    scene.ensure(&[]).expect_complete();
    scene.sql_file(&create(64));
    scene.ensure(&[]).expect(2).expect_words(&["another parameter of an operator class"]);
}

#[test]
fn numbers_are_compared_with_all_their_digits() {
    let create = |limit: &str| format!("CREATE INDEX i ON users (id) WHERE id > '{limit}'::float8");
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(&format!("ALTER DATABASE {} SET extra_float_digits = -12", scene.database));
    scene.sql.run(&create("1.00001"));
    scene.sql_file(&create("1.00002"));
    scene.ensure(&[]).expect(2).expect_words(&["another definition"]);
}
