//! Jobs of `CockroachDB` in states that only the stand-in can hold still.

use crate::common::eventually;
use crate::constraints_are_validated::{CHECK, ORDERS};
use crate::database::{Database, UNIQUE};
use crate::standin::standin;

fn add_job(scene: &Database, id: u32, description: &str) {
    let description = description.replace("OURS", &scene.database);
    scene.sql.run(&format!("INSERT INTO jobs VALUES ({id}, '{description}')"));
}

/// A scene whose index blocks, for as long as the scene lives, in statements that contain `words`.
fn blocked_in(words: &str) -> Database {
    let scene = standin(243, &UNIQUE.replace("lower", "gate"));
    scene.sql.run(&format!(
        "CREATE FUNCTION gate(a text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
           IF current_query() ~ '{words}' THEN PERFORM pg_advisory_xact_lock_shared(1); END IF;
           RETURN lower(a); END $$;
         SELECT pg_advisory_lock(1)"
    ));
    scene
}

fn await_block(scene: &Database) {
    let waiting = "SELECT count(*) FROM pg_stat_activity
      WHERE datname = current_database() AND wait_event = 'advisory'";
    eventually("the statement blocks", || scene.sql.cell(waiting) == "1");
}

const JOB: &str =
    "CREATE UNIQUE INDEX CONCURRENTLY users_email ON OURS.public.users (lower(email) ASC)";

#[test]
#[ignore = "slow"]
fn only_the_job_of_this_database_is_waited_for_however_long_its_description() {
    let scene = standin(243, UNIQUE);
    add_job(&scene, 7, &JOB.replace("OURS", "tenant2"));
    scene.status().expect(4);
    add_job(&scene, 8, JOB);
    assert_eq!(
        scene.status().expect(5).json["migrations"][0]["indexes"][0]["builder"],
        "job 8 builds it"
    );
    scene.sql.run("UPDATE jobs SET status = 'failed' WHERE job_id = 8");
    scene.start(&["--no-wait"]).end().expect_complete();
}

#[test]
#[ignore = "slow"]
fn a_constraint_is_not_verified_while_its_job_runs() {
    let scene = standin(262, CHECK);
    scene.sql.run(ORDERS);
    scene.ensure(&[]).expect_complete();
    add_job(
        &scene,
        7,
        "ALTER TABLE OURS.public.orders ADD CONSTRAINT orders_rule CHECK (total >= 0)",
    );
    scene.ensure(&["--no-wait"]).expect(5);
}

#[test]
#[ignore = "slow"]
fn ctrl_c_cancels_our_job_and_no_other() {
    let scene = blocked_in("CREATE");
    let caller = scene.start(&[]);
    await_block(&scene);
    add_job(&scene, 7, &JOB.replace("OURS", "tenant2"));
    add_job(&scene, 8, JOB);
    caller.interrupt().expect(4);
    assert_eq!(scene.sql.run("SELECT job_id FROM jobs WHERE status = 'canceled'"), [["8"]]);
}

#[test]
fn the_lease_is_released_while_the_build_still_runs() {
    let scene = blocked_in("CREATE");
    scene.time_out(3000, "the server continues").expect(5);
    assert_eq!(scene.sql.cell("SELECT owner FROM _dotfill_lease"), "NULL");
}

#[test]
#[ignore = "slow"]
fn the_lease_is_kept_alive_during_the_search_for_duplicates() {
    let scene = blocked_in("duplicate keys");
    scene.sql.run("INSERT INTO users VALUES (0, 'user7@example')");
    let caller = scene.start(&[]);
    await_block(&scene);
    let beat = || scene.sql.cell("SELECT beat FROM _dotfill_lease");
    let before = beat();
    eventually("the counter moves", || beat() != before);
    scene.sql.run("SELECT pg_advisory_unlock(1)");
    caller.end().expect(1).expect_words(&["2 rows have (user7@example)"]);
}

#[test]
fn a_verdict_belongs_to_the_index_of_one_table() {
    let mut scene = standin(243, UNIQUE);
    scene.sql.run("CREATE TABLE teams (email text); INSERT INTO users VALUES (0, 'user7@example')");
    scene.start(&[]).end().expect(1);
    // Earlier releases used the name alone as the key.
    for key in ["index_name", "'users_email'"] {
        scene.sql.run(&format!("UPDATE _dotfill_ensure SET index_name = {key}"));
        scene.migration(&UNIQUE.replace("\"users\"", "\"teams\""));
        scene.start(&[]).end().expect_complete();
        scene.sql.run("DROP INDEX users_email");
        scene.migration(UNIQUE);
        assert_eq!(scene.start(&[]).end().expect(1).json["earlier"], true);
    }
}

#[test]
fn a_copy_that_was_committed_earlier_is_dropped() {
    let scene = standin(252, UNIQUE);
    scene.sql.run("CREATE TABLE copies._dotfill_copy (id int)");
    scene.start(&[]).end().expect_complete();
    assert_eq!(scene.sql.cell("SELECT to_regclass('copies._dotfill_copy')"), "NULL");
}
