//! `--as-written`, which `--mixed` implies: `NOT VALID` and `ON ONLY` end as the plain statements do.

use crate::common::dotfill;
use crate::database::{Database, UNIQUE};

const FLAGS: [&str; 1] = ["--mixed"];
const CHECK: &str = "ALTER TABLE users ADD CONSTRAINT late CHECK (id > 5) NOT VALID;";
const EVENTS: &str = "CREATE TABLE events (k int) PARTITION BY LIST (k);
  CREATE TABLE one PARTITION OF events FOR VALUES IN (1); CREATE TABLE rest PARTITION OF events DEFAULT";
const CATALOG: &str = "SELECT conname::text, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint')
    FROM pg_constraint WHERE connamespace = 'public'::regnamespace AND conrelid::regclass::text !~ 'dotfill'
  UNION ALL SELECT indexrelid::regclass::text, pg_get_indexdef(indexrelid), indisvalid::text
    FROM pg_index WHERE indrelid::regclass::text IN ('users', 'events', 'one', 'rest') ORDER BY 1, 2";

#[test]
#[ignore = "slow"]
fn the_catalog_is_that_of_the_plain_file() {
    let only = "CREATE INDEX whole ON ONLY events (k); CREATE INDEX part ON one (k);";
    for file in [
        CHECK,
        "ALTER TABLE events ADD CONSTRAINT c CHECK (k > 0) NOT VALID",
        "ALTER TABLE one ADD CONSTRAINT k FOREIGN KEY (k) REFERENCES users NOT VALID",
        "ALTER TABLE users ADD CONSTRAINT c CHECK (id > 0) NOT VALID; ALTER TABLE users VALIDATE CONSTRAINT c",
        "CREATE INDEX plain ON ONLY users (email); ALTER TABLE users ADD CONSTRAINT c CHECK (id > 0)",
        only,
        &format!(
            "{only} CREATE INDEX other ON rest (k);
             ALTER INDEX whole ATTACH PARTITION part; ALTER INDEX whole ATTACH PARTITION other"
        ),
    ] {
        let [mut guarded, mut built] = [(); 2].map(|()| Database::new(UNIQUE));
        guarded.sql.run(&format!("{EVENTS}; {file}"));
        built.sql.run(EVENTS);
        let plain = guarded.sql.run(CATALOG);
        for scene in [&mut guarded, &mut built] {
            scene.sql_file(file);
            scene.ensure(&FLAGS).expect_complete();
            assert_eq!(scene.sql.run(CATALOG), plain, "{file}");
        }
    }
}

#[test]
fn a_step_may_attach_only_some_partitions() {
    let mut scene = Database::new(UNIQUE);
    let file = "CREATE INDEX whole ON ONLY events (k); CREATE INDEX part ON one (k);
                ALTER INDEX whole ATTACH PARTITION part";
    scene.sql.run(&format!("{EVENTS}; {file}"));
    scene.sql_file(file);
    let plain = scene.sql.run(CATALOG);
    assert_eq!(scene.ensure(&FLAGS).expect_complete().json["indexes"][0]["unfinished"], true);
    assert_eq!(scene.sql.run(CATALOG), plain);
    scene.sql_file("CREATE INDEX whole ON ONLY events (k)");
    assert!(scene.ensure(&[]).expect_complete().json["indexes"][0]["unfinished"].is_null());
    assert_eq!(
        scene.sql.cell("SELECT indisvalid FROM pg_index WHERE indexrelid = 'whole'::regclass"),
        "t"
    );
}

#[test]
fn a_failed_validation_names_the_flag_and_does_not_stop_it() {
    let mut scene = Database::new(UNIQUE);
    scene.sql_file(CHECK);
    scene.ensure(&[]).expect(1).expect_words(&["--as-written"]);
    assert_eq!(
        scene.ensure(&["--as-written"]).expect_complete().json["constraints"][0]["how"],
        "built"
    );
    assert!(scene.sql.try_run("INSERT INTO users VALUES (0)").is_err());
    let status = dotfill(&["status", &scene.file, "--url", &scene.url, "--as-written"]).expect(0);
    assert!(
        status.stdout.contains("late on users: NOT VALID, as the file says"),
        "{}",
        status.stdout
    );
    scene.status().expect(4);

    scene.sql_file(&CHECK.replace('5', "6"));
    scene.ensure(&FLAGS).expect(2).expect_words(&["another definition"]);
}

#[test]
fn a_constraint_that_another_call_has_begun_is_no_longer_its_to_remove() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(CHECK);
    let plain = scene.sql.run(CATALOG);
    scene
        .sql
        .run("COMMENT ON CONSTRAINT late ON users IS 'added by dotfill ensure; not finished yet'");
    scene.sql_file(CHECK);
    scene.ensure(&FLAGS).expect_complete();
    scene.ensure(&[]).expect(1);
    assert_eq!(scene.sql.run(CATALOG), plain);
}
