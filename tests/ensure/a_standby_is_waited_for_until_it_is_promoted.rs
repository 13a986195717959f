//! A failover: for some seconds there is a server, and it can only read.

use crate::scene::{Scene, UNIQUE};
use crate::server::Server;
use crate::sql::Sql;

#[test]
fn whoever_finds_a_standby_asks_again() {
    let mut server = Server::start();
    let scene = Scene::on(&server, UNIQUE);
    server.crash();
    server.stand_by();
    server.go_on();
    let mut caller = scene.start(&["--timeout", "1m", "-v"]);
    // More often than a build is attempted.
    for _ in 0..5 {
        caller.wait_for("is a standby");
    }
    Sql::open(&server.url("postgres")).run("SELECT pg_promote()");
    caller.end().expect_complete();

    server.crash();
    server.stand_by();
    server.go_on();
    scene.time_out(1000, "is a standby").expect_words(&["target_session_attrs"]);
}
