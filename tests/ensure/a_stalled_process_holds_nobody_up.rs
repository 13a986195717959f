//! A caller or one of its backends is suspended, or the server does not answer.

use rustix::process::{Pid, Signal, kill_process};

use crate::common::eventually;
use crate::constraints_are_validated::{CHECK, ORDERS};
use crate::database::{Database, UNIQUE};

fn signal(pid: impl ToString, signal: Signal) {
    kill_process(Pid::from_raw(pid.to_string().parse().unwrap()).unwrap(), signal).unwrap();
}

#[test]
fn the_timeout_and_a_signal_end_the_wait_for_an_answer() {
    let mut scene = Database::new(UNIQUE);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    scene.url =
        format!("postgres://postgres@{}/d?connect_timeout=3600", silent.local_addr().unwrap());
    let caller = scene.start(&[]);
    let _accepted = silent.accept().unwrap();
    let timed = scene.start(&["--timeout", "100ms"]);
    caller.interrupt().expect(4).expect_words(&["no answer within 2s"]);
    timed.end().expect(1).expect_words(&["no answer within 2s"]);
}

#[test]
fn the_server_ends_the_trial_of_a_suspended_caller() {
    let scene = Database::new(CHECK);
    scene.sql.run(ORDERS);
    scene.sql.run(
        "CREATE FUNCTION gate() RETURNS event_trigger LANGUAGE plpgsql AS
           'BEGIN PERFORM pg_advisory_xact_lock_shared(1); END';
         CREATE EVENT TRIGGER gate ON ddl_command_end EXECUTE FUNCTION gate();
         SELECT pg_advisory_lock(1)",
    );
    let suspended = scene.start(&[]);
    let waits = "SELECT count(*) FROM pg_stat_activity
      WHERE datname = current_database() AND wait_event = 'advisory'";
    eventually("the trial has begun", || scene.sql.cell(waits) == "1");
    signal(suspended.id(), Signal::STOP);
    scene.sql.run("SELECT pg_advisory_unlock(1)");
    scene.ensure(&["--timeout", "2m"]).expect_complete();
    signal(suspended.id(), Signal::CONT);
    suspended.end().expect_complete();
}

#[test]
fn notices_do_not_end_the_build_of_a_killed_caller() {
    let scene = Database::new(&UNIQUE.replace("lower", "noisy"));
    scene.sql.run(
        "CREATE FUNCTION noisy(a text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS
           $$ BEGIN RAISE WARNING '%', a; RETURN a; END $$",
    );
    let writer = scene.writer();
    let caller = scene.start(&[]);
    scene.building();
    caller.kill();
    writer.run("COMMIT");
    eventually("the server has built it", || scene.valid() == "t");
}
