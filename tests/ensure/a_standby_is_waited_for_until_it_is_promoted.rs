//! A failover: for some seconds there is a server, and it can only read.

use std::io::{Read, Write};
use std::net::TcpListener;

use crate::database::{Database, UNIQUE};
use crate::server::Server;
use crate::sql::Sql;

#[test]
fn whoever_finds_a_standby_asks_again() {
    let mut server = Server::start();
    let scene = Database::on(&server, UNIQUE);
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

#[test]
fn a_timeout_while_the_server_recovers_is_no_failure() {
    let (mut scene, listener) = (Database::new(UNIQUE), TcpListener::bind("127.0.0.1:0").unwrap());
    scene.url = format!("postgres://postgres@{}/d?sslmode=disable", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let fields = b"SFATAL\0C57P03\0Mthe database system is starting up\0\0";
        let answer = [&b"E"[..], &(fields.len() as u32 + 4).to_be_bytes(), fields].concat();
        for mut client in listener.incoming().flatten() {
            let _ = client.read(&mut [0; 1024]).and_then(|_| client.write_all(&answer));
        }
    });
    scene.time_out(100, "starting up").expect(4).expect_words(&["the same command continues"]);
}
