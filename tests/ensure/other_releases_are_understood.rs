//! Verdicts that other releases have recorded, and the library functions of release 2026-11.

use dotfill::ensure::{EnsureError, EnsureOptions, How, State, Target, ensure, survey};
use dotfill::migration::Migration;
use dotfill::monitor::Quiet;

use crate::scene::{Scene, UNIQUE};

const DUPLICATE: &str = "INSERT INTO users VALUES (0, 'user7@example')";

#[test]
fn a_table_with_a_column_for_each_member_is_read_and_written() {
    let scene = Scene::new(UNIQUE);
    scene.sql.run(DUPLICATE);
    let definition = scene.ensure(&[]).expect_code(1).json["definition"].clone();
    scene.sql.run(&format!(
        "DROP TABLE _dotfill_ensure;
         CREATE TABLE _dotfill_ensure (index_name text PRIMARY KEY, round text NOT NULL,
           definition text NOT NULL, cause text NOT NULL, code text NOT NULL, message text NOT NULL,
           examples text NOT NULL, failed_at timestamptz NOT NULL DEFAULT clock_timestamp());
         INSERT INTO _dotfill_ensure VALUES ('users_email', '1', '{}', 'data', '23505', 'long ago', '[]')",
        definition.as_str().unwrap()
    ));
    scene.ensure(&[]).expect_code(1).expect_words(&["long ago"]);
    scene.ensure(&["--retry"]).expect_code(1);
    scene.sql.run("DELETE FROM users WHERE id = 0");
    assert_eq!(scene.ensure(&[]).expect_code(1).json["examples"][0]["rows"], 2);
    scene.ensure(&["--retry"]).expect_complete();
    assert!(!scene.has_verdicts());
}

#[test]
fn a_verdict_without_a_version_counts_and_a_later_one_is_refused() {
    let scene = Scene::new(UNIQUE);
    scene.sql.run(DUPLICATE);
    scene.ensure(&[]).expect_code(1);
    assert_eq!(scene.sql.cell("SELECT verdict -> 'version' FROM _dotfill_ensure"), "1");
    scene.sql.run("UPDATE _dotfill_ensure SET verdict = verdict - 'version'");
    scene.ensure(&[]).expect_code(1).expect_words(&["an earlier call"]);
    scene.sql.run("UPDATE _dotfill_ensure SET verdict = '{\"version\": 2}'");
    scene.ensure(&["--retry"]).expect_code(2).expect_words(&["a later release", "upgrade"]);
    assert_eq!(scene.builds(), 1);
}

#[test]
fn the_library_functions_keep_their_results() {
    let scene = Scene::new(UNIQUE);
    let target = Target::parse(&scene.url).unwrap();
    let migration = |text: &str| Migration::parse(text, "m.toml".as_ref()).unwrap();
    let options = EnsureOptions { retry: true, ..EnsureOptions::default() };
    let run = |text: &str| ensure(&migration(text), &target, &options, &Quiet);
    scene.sql.run(DUPLICATE);
    let Err(EnsureError::Failed { verdict, earlier: false, .. }) = run(UNIQUE) else { panic!() };
    assert_eq!((verdict.code.as_str(), verdict.examples[0].rows), ("23505", 2));
    scene.sql.run("DELETE FROM users WHERE id = 0");
    assert_eq!(run(UNIQUE).unwrap().indexes[0].how, How::Built);
    assert_eq!(survey(&migration(UNIQUE), &target, &options, &Quiet).unwrap().phase, State::Proven);
    let Err(EnsureError::Different(other)) = run(&UNIQUE.replace("lower", "upper")) else {
        panic!()
    };
    assert_eq!((&*other.at, &*other.drop), ("m.toml:4", "\"public\".\"users_email\""));
    assert!(matches!(run(&UNIQUE.replace("lower", "x")), Err(EnsureError::Refused { .. })));
}
