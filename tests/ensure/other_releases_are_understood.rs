//! Verdicts that other releases have recorded.

use crate::database::{Database, UNIQUE};

const DUPLICATE: &str = "INSERT INTO users VALUES (0, 'user7@example')";

#[test]
fn a_table_with_a_column_for_each_member_is_read_and_written() {
    let scene = Database::new(UNIQUE);
    scene.sql.run(DUPLICATE);
    let definition = scene.ensure(&[]).expect(1).json["definition"].clone();
    scene.sql.run(&format!(
        "DROP TABLE _dotfill_ensure;
         CREATE TABLE _dotfill_ensure (index_name text PRIMARY KEY, round text NOT NULL,
           definition text NOT NULL, cause text NOT NULL, code text NOT NULL, message text NOT NULL,
           examples text NOT NULL, failed_at timestamptz NOT NULL DEFAULT clock_timestamp());
         INSERT INTO _dotfill_ensure VALUES ('users_email', '1', '{}', 'data', '23505', 'long ago', '[]')",
        definition.as_str().unwrap()
    ));
    scene.ensure(&[]).expect(1).expect_words(&["long ago"]);
    scene.ensure(&["--retry"]).expect(1);
    scene.sql.run("DELETE FROM users WHERE id = 0");
    assert_eq!(scene.ensure(&[]).expect(1).json["examples"][0]["rows"], 2);
    scene.ensure(&["--retry"]).expect_complete();
    assert!(!scene.has_verdicts());
}

#[test]
fn a_verdict_without_a_version_counts_and_a_later_one_is_refused() {
    let scene = Database::new(UNIQUE);
    scene.sql.run(DUPLICATE);
    scene.ensure(&[]).expect(1);
    assert_eq!(scene.sql.cell("SELECT verdict -> 'version' FROM _dotfill_ensure"), "1");
    scene.sql.run("UPDATE _dotfill_ensure SET verdict = verdict - 'version'");
    scene.ensure(&[]).expect(1).expect_words(&["an earlier call"]);
    scene.sql.run("UPDATE _dotfill_ensure SET verdict = '{\"version\": 2}'");
    scene.ensure(&["--retry"]).expect(2).expect_words(&["a later release", "upgrade"]);
    assert_eq!(scene.builds(), 1);
}
