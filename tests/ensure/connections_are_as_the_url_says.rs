//! Encryption as the URL asks for it, passwords that are never shown, servers that do not answer.

use crate::common::Output;
use crate::database::{Database, UNIQUE};
use crate::server::shared;

/// What `ensure` says with other parameters of the URL, and another host.
fn with(host: &str, query: &str) -> Output {
    let mut scene = Database::new(UNIQUE);
    scene.url =
        format!("postgres://postgres:hunter2@{host}:{}/{}{query}", shared().port, scene.database);
    let watched = scene.status();
    assert!(!format!("{watched:?}").contains("hunter2"), "{watched:?}");
    watched
}

#[test]
#[ignore = "slow"]
fn certificates_are_checked_where_that_is_asked_for() {
    let root = format!("&sslrootcert={}", shared().certificate());
    for query in ["", "?sslmode=disable", "?sslmode=prefer", "?sslmode=require"] {
        with("localhost", query).expect(4);
    }
    with("localhost", &format!("?sslmode=verify-full{root}")).expect(4);
    with("localhost", &format!("?sslmode=require{root}")).expect(4);
    // A name that the certificate does not have; a signer that nobody knows.
    let stranger = with("127.0.0.1", &format!("?sslmode=verify-full{root}&connect_timeout=1"));
    stranger.expect(1).expect_words(&["certificate"]);
    with("localhost", "?sslmode=verify-full&sslrootcert=/nonexistent.pem")
        .expect(2)
        .expect_words(&["/nonexistent.pem"]);
}

#[test]
fn a_connection_that_wants_encryption_has_it() {
    let mut scene = Database::new(UNIQUE);
    let writer = scene.writer();
    scene.url = scene.url.replace("sslmode=disable", "sslmode=require");
    let caller = scene.start(&[]);
    let pid = scene.building();
    assert_eq!(scene.sql.cell(&format!("SELECT ssl FROM pg_stat_ssl WHERE pid = {pid}")), "t");
    writer.run("COMMIT");
    caller.end().expect_complete();
}

#[test]
fn what_does_not_answer_or_lets_nobody_in_is_told() {
    let mut scene = Database::new(UNIQUE);
    let url = scene.url.clone();
    scene.url = url.replace(&scene.database, "nowhere");
    scene.ensure(&[]).expect(1).expect_words(&["database \"nowhere\" does not exist", "3D000"]);
    scene.url = url.replace("postgres@", "nobody_at_all:hunter2@");
    let stranger = scene.ensure(&[]).expect(1);
    stranger.expect_words(&["nobody_at_all"]);
    assert!(!format!("{stranger:?}").contains("hunter2"));
    // A port that is ours, and on which nothing listens.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = closed.local_addr().unwrap();
    scene.url = format!("postgres://u:hunter2@{address}/d");
    let refused = scene.ensure(&["--timeout", "500ms"]).expect(1);
    refused.expect_words(&["refused", &format!("postgres://u@{address}/d")]);
    assert!(!format!("{refused:?}").contains("hunter2"));
    for url in
        ["mysql://u:hunter2@h/d", "postgres://u:hunter2@h/d?x=1", "env:DOTFILL_NO_SUCH_THING"]
    {
        scene.url = url.to_owned();
        let output = scene.ensure(&[]).expect(2);
        assert!(!format!("{output:?}").contains("hunter2"));
    }
}

#[test]
fn a_url_of_prisma_names_the_schema() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run("CREATE SCHEMA \"My shop\"; CREATE TABLE \"My shop\".users (id int, email text)");
    scene.url += "&schema=My%20shop&connection_limit=1&pool_timeout=0&pgbouncer=true";
    scene.start(&[]).end().expect_complete();
    let schemas =
        "SELECT string_agg(schemaname, ', ') FROM pg_indexes WHERE indexname = 'users_email'";
    assert_eq!(scene.sql.cell(schemas), "My shop");
}
