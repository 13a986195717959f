//! CHECK constraints and foreign keys on `PostgreSQL`: added without a long lock, validated, and removed
//! again if rows violate them.

use crate::common::{Running, dotfill, eventually, plain_db};
use crate::database::Database;
use crate::server::shared;
use crate::sql::Sql;

pub const ORDERS: &str = "
  CREATE TABLE orders (id int PRIMARY KEY, user_id int, total int, state varchar(9));
  INSERT INTO orders SELECT g, g, g, 'new' FROM generate_series(1, 100) g";
/// The server prints `IN` on a `varchar` differently each time that it parses its own text.
pub const CHECK: &str = "id = 'c'\n[[change]]\nkind = 'constraint'\nname = 'orders_rule'\n\
    table = 'orders'\ncheck = \"total >= 0 AND state IN ('new', 'a\\\\b') -- why\"\n";
pub const FOREIGN_KEY: &str = "id = 'f'\n[[change]]\nkind = 'constraint'\nname = 'orders_user'\n\
    table = 'orders'\ncolumns = ['user_id']\nreferences = 'users'\non_delete = 'cascade'\n";

const ADD_CHECK: &str =
    "ALTER TABLE orders ADD CONSTRAINT orders_rule CHECK (total>=0 and state in ('new','a\\b'))";

fn scene(migration: &str) -> Database {
    let scene = Database::new(migration);
    scene.sql.run(ORDERS);
    scene
}

/// Each check and foreign key: its table, whether it is validated, and its comment.
fn constraints(scene: &Database) -> Vec<String> {
    let sql = "SELECT concat_ws(' ', conrelid::regclass, convalidated, obj_description(oid))
      FROM pg_constraint WHERE contype IN ('c', 'f') AND conname ~ '^orders' ORDER BY 1";
    scene.sql.run(sql).concat()
}

#[test]
#[ignore = "slow"]
fn callers_share_one_validation() {
    for migration in [CHECK, FOREIGN_KEY] {
        let scene = scene(migration);
        scene.status().expect(4);
        let callers: Vec<_> = (0..4).map(|_| scene.start(&[])).collect();
        for output in callers.into_iter().map(Running::end) {
            assert_eq!(output.expect_complete().json["constraints"][0]["state"], "verified");
        }
        assert_eq!(constraints(&scene), ["orders t"]);
        scene.status().expect(0);
    }
}

#[test]
#[ignore = "slow"]
fn violating_rows_are_one_verdict_and_the_constraint_is_removed() {
    let missing = "2 rows refer to the missing key (9999)";
    for (migration, words) in [(CHECK, "row (-1) violates it"), (FOREIGN_KEY, missing)] {
        let scene = scene(migration);
        scene.sql.run("INSERT INTO orders VALUES (0, 9999, 1), (-1, 9999, -1), (-2, NULL, NULL)");
        let callers: Vec<_> = (0..3).map(|_| scene.start(&[])).collect();
        let outputs = callers.into_iter().map(|caller| caller.end().expect(1));
        let outputs: Vec<_> = outputs.collect();
        for output in &outputs {
            output.expect_words(&[words, "the unfinished constraint was removed", "--retry"]);
            assert_eq!(output.json["round"], outputs[0].json["round"]);
            assert_eq!(output.json["examples"].as_array().unwrap().len(), 1);
        }
        assert_eq!(constraints(&scene), [""; 0]);
        scene.sql.run("DELETE FROM orders WHERE user_id = 9999");
        scene.ensure(&[]).expect(1);
        scene.ensure(&["--retry"]).expect_complete();
        assert!(!scene.has_verdicts());
    }
}

#[test]
fn rows_without_a_primary_key_are_shown_whole() {
    let scene = scene(CHECK);
    scene.sql.run("ALTER TABLE orders DROP id; INSERT INTO orders VALUES (1, -5)");
    scene.ensure(&[]).expect(1).expect_words(&["total", ":-5", "violates it"]);
}

#[test]
#[ignore = "slow"]
fn an_operators_unvalidated_constraint_is_validated_and_never_removed() {
    let scene = scene(CHECK);
    scene.sql.run(&format!("INSERT INTO orders VALUES (0, 1, -1); {ADD_CHECK} NOT VALID"));
    assert_eq!(scene.status().expect(4).json["migrations"][0]["phase"], "invalid");
    scene.ensure(&[]).expect(1).expect_words(&["not added by dotfill, and is kept"]);
    assert_eq!(constraints(&scene), ["orders f"]);
    scene.sql.run("DELETE FROM orders WHERE id = 0");
    scene.ensure(&["--retry"]).expect_complete();
    assert_eq!(constraints(&scene), ["orders t"]);
}

#[test]
#[ignore = "slow"]
fn another_rule_of_the_same_name_is_refused() {
    let key = "ALTER TABLE orders ADD CONSTRAINT orders_user FOREIGN KEY (user_id) REFERENCES";
    for (migration, existing) in [
        (CHECK, ADD_CHECK.replace(">=", ">")),
        (FOREIGN_KEY, format!("{key} users")),
        (FOREIGN_KEY, format!("{key} orders ON DELETE CASCADE")),
        (FOREIGN_KEY, format!("{key} users ON DELETE CASCADE DEFERRABLE NOT VALID")),
    ] {
        let scene = scene(migration);
        scene.sql.run(&existing);
        scene.ensure(&[]).expect(2).expect_words(&["another definition", "DROP CONSTRAINT"]);
    }
}

#[test]
#[ignore = "slow"]
fn every_option_of_a_foreign_key_is_created_and_recognised() {
    let options = "referenced_columns = ['id']\non_update = 'set null'\ndeferrable = 'deferred'\n\
                   match = 'full'";
    let scene = scene(&format!("{FOREIGN_KEY}{options}"));
    let definition = &scene.ensure(&[]).expect_complete().json["constraints"][0]["definition"];
    let end = "MATCH FULL ON UPDATE SET NULL ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED";
    assert!(definition.as_str().unwrap().ends_with(end), "{definition}");
}

#[test]
fn a_wrong_definition_is_refused_and_adds_nothing() {
    let mut scene = scene(CHECK);
    for (migration, words) in [
        (CHECK.replace("total >= 0", "sum >= 0"), "42703"),
        (CHECK.replace("total >= 0", "true), DROP total, ADD CHECK (true"), "parenthesis"),
        (format!("{CHECK}references = 'users'"), "belongs to a foreign key"),
        (FOREIGN_KEY.replace("['user_id']", "['state']"), "42804"),
        (format!("{FOREIGN_KEY}referenced_columns = ['email']"), "42830"),
        (FOREIGN_KEY.replace("'users'", "'people'"), "no table"),
    ] {
        scene.migration(&migration);
        scene.ensure(&["--no-wait"]).expect(2).expect_words(&[words]);
    }
    assert!(constraints(&scene).is_empty() && !scene.has_verdicts());
}

#[test]
#[ignore = "slow"]
fn no_lock_is_requested_behind_a_long_transaction() {
    let scene = scene(CHECK);
    let reader = Sql::open(&scene.url);
    reader.run("BEGIN; SELECT count(*) FROM orders");
    let mut caller = scene.start(&["-v"]);
    caller.wait_for("SELECT count(*) FROM orders) has a lock on the table");
    assert_eq!(shared().statements(&scene.database, "NOT VALID"), 0);
    reader.run("COMMIT");
    caller.end().expect_complete();
}

#[test]
fn writers_continue_during_validation_and_ctrl_c_removes_the_constraint() {
    let scene = scene(&CHECK.replace("total >= 0", "gate(id)"));
    scene.sql.run(
        "CREATE FUNCTION gate(id int) RETURNS bool LANGUAGE sql
           AS 'SELECT true FROM pg_advisory_xact_lock_shared(id)';
         SELECT pg_advisory_lock(50)",
    );
    let caller = scene.start(&[]);
    let waiting = "SELECT count(*) FROM pg_stat_activity
      WHERE datname = current_database() AND wait_event = 'advisory'";
    eventually("validation has started", || scene.sql.cell(waiting) == "1");
    scene.sql.run("INSERT INTO orders VALUES (0, 1, 1, 'new')");
    scene.status().expect(5);
    caller.interrupt().expect(4).expect_words(&["the unfinished constraint was removed"]);
    assert_eq!(constraints(&scene), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn a_partitioned_table_gets_both_kinds() {
    for migration in [CHECK, FOREIGN_KEY] {
        let scene = Database::new(migration);
        scene.sql.run(
            "CREATE TABLE orders (id int, user_id int, total int, state varchar(9)) PARTITION BY LIST (id);
             CREATE TABLE a PARTITION OF orders FOR VALUES IN (1);
             CREATE TABLE b PARTITION OF orders FOR VALUES IN (2) PARTITION BY LIST (total);
             CREATE TABLE c PARTITION OF b DEFAULT;
             INSERT INTO orders VALUES (1, 1, 1, 'new'), (2, 9999, -1, 'new')",
        );
        scene.ensure(&[]).expect(1);
        assert_eq!(constraints(&scene), [""; 0]);
        scene.ensure(&["--retry", "--keep-partitions"]).expect(1);
        // A check belongs to the whole table, and a foreign key to each partition until the end.
        let finished = ["a t added by dotfill ensure; not finished yet"];
        assert_eq!(constraints(&scene), finished[..usize::from(migration == FOREIGN_KEY)]);
        scene.sql.run("UPDATE orders SET user_id = 1, total = 1");
        scene.ensure(&["--retry"]).expect_complete();
        assert_eq!(constraints(&scene), ["a t", "b t", "c t", "orders t"]);
    }
}

#[test]
fn the_foreign_keys_that_partitions_have_are_adopted_or_avoided() {
    let scene = Database::new(FOREIGN_KEY);
    scene.sql.run(
        "CREATE TABLE orders (id int, user_id int) PARTITION BY LIST (id);
         CREATE TABLE a PARTITION OF orders (CONSTRAINT orders_user CHECK (id = 1)) FOR VALUES IN (1);
         CREATE TABLE b PARTITION OF orders DEFAULT PARTITION BY LIST (id);
         CREATE TABLE c PARTITION OF b DEFAULT;
         ALTER TABLE b ADD CONSTRAINT orders_b FOREIGN KEY (user_id) REFERENCES users ON DELETE CASCADE",
    );
    scene.ensure(&[]).expect_complete();
    assert_eq!(constraints(&scene), ["a t", "a t", "b t", "c t", "orders t"]);
}

#[test]
fn sqlite_commands_refuse_a_constraint() {
    let (scene, db) =
        (Database::new(CHECK), plain_db("CREATE TABLE orders (id INTEGER PRIMARY KEY)"));
    for command in ["run", "plan"] {
        let output = dotfill(&[command, &scene.file, "--db", db.db()]);
        output.expect(2).expect_words(&["dotfill ensure"]);
    }
    assert_eq!(db.texts("SELECT name FROM sqlite_schema"), [Some("orders".to_owned())]);
}
