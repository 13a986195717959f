//! Another migration is about to create the table, or its schema.

use crate::database::{Database, UNIQUE};

#[test]
fn the_index_is_built_when_the_table_is_there() {
    let scene = Database::new(&UNIQUE.replace("\"users\"", "\"shop.users\""));
    let mut caller = scene.start(&["--timeout", "1m"]);
    caller.wait_for("there is no table \"shop.users\"");
    caller.wait_for("waiting until it is created");
    scene.sql.run("CREATE SCHEMA shop; CREATE TABLE shop.users (id int, email text)");
    assert_eq!(caller.end().expect_complete().json["indexes"][0]["how"], "built");
}

#[test]
#[ignore = "slow"]
fn the_waiting_ends_with_the_time_or_at_once() {
    let scene = Database::new(&UNIQUE.replace("\"users\"", "\"other.users\""));
    let words = ["there is no table \"other.users\"", "there is public.users"];
    scene.time_out(1000, words[0]).expect(4).expect_words(&words);
    scene.ensure(&["--no-wait"]).expect(2).expect_words(&words);
    let seen = scene.status().expect(4);
    assert_eq!(seen.json["migrations"][0]["phase"], "missing");
    let reason = seen.json["migrations"][0]["indexes"][0]["reason"].as_str().unwrap();
    assert!(reason.starts_with(words[0]), "{reason}");
}
