//! The application's URL leads through `PgBouncer` in transaction mode: the index is built by way of
//! the server itself, and nothing of ours reaches the connections that the application shares.

use std::process::{Child, Stdio};

use crate::common::{dotfill, eventually};
use crate::database::{Database, UNIQUE};
use crate::server::{Server, free_port, shared};
use crate::sql::Sql;

/// A pooler that ends with the test.
struct Pooler {
    child: Child,
    port: u16,
}

impl Pooler {
    fn before(server: &str) -> Self {
        let port = free_port();
        let folder = shared().folder();
        let file = folder.join(format!("pooler-{port}.ini"));
        let text = format!(
            "[databases]\n* = {server}\n[pgbouncer]\nlisten_addr=127.0.0.1\nlisten_port={port}\n\
             unix_socket_dir={}\nauth_type=any\npool_mode=transaction\ndefault_pool_size=3\n",
            folder.display()
        );
        std::fs::write(&file, text).unwrap();
        let mut command = Server::unprivileged("/usr/sbin/pgbouncer".as_ref(), folder);
        command.arg("-q").arg(&file).stderr(Stdio::null());
        let child = command.spawn().expect("PgBouncer starts: apt-get install pgbouncer");
        eventually("the pooler answers", || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        Self { child, port }
    }

    fn url(&self, scene: &Database) -> String {
        scene.url.replace(&format!(":{}/", shared().port), &format!(":{}/", self.port))
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn the_index_is_built_and_shared_connections_keep_their_settings() {
    let scene = Database::new(UNIQUE);
    let pooler = Pooler::before(&format!("host=127.0.0.1 port={} user=postgres", shared().port));
    let url = pooler.url(&scene);
    let setting = "SELECT current_setting('statement_timeout') || current_setting('lock_timeout')";
    let before = Sql::open(&url).cell(setting);
    dotfill(&["ensure", &scene.file, "--url", &url, "--json"]).expect_complete();
    assert_eq!(scene.valid(), "t");
    assert_eq!(Sql::open(&url).cell(setting), before);
    let locks = "SELECT count(*) FROM pg_locks l JOIN pg_database d ON d.oid = l.database
      WHERE locktype = 'advisory' AND datname = current_database()";
    eventually("no lock is left", || scene.sql.cell(locks) == "0");
}

#[test]
fn the_table_is_the_one_that_the_pooler_leads_to() {
    let scene = Database::new(UNIQUE);
    let role = format!("tenant_{}", scene.database);
    scene.sql.run(&format!(
        "CREATE ROLE {role} LOGIN; CREATE SCHEMA AUTHORIZATION {role} CREATE TABLE users (email text);
         CREATE SCHEMA \"Shop\" CREATE TABLE users (email text)"
    ));
    for keys in
        [format!("user={role}"), "user=postgres connect_query='SET search_path = \"Shop\"'".into()]
    {
        let pooler = Pooler::before(&format!("host=127.0.0.1 port={} {keys}", shared().port));
        dotfill(&["ensure", &scene.file, "--url", &pooler.url(&scene), "--json"]).expect_complete();
    }
    let schemas = "SELECT schemaname FROM pg_indexes WHERE indexname = 'users_email' ORDER BY 1";
    assert_eq!(scene.sql.run(schemas).concat(), ["Shop", &role]);
}

#[test]
fn without_another_way_it_is_refused() {
    let scene = Database::new(UNIQUE);
    // By a socket, which has no address that could be told.
    let folder = shared().folder().display().to_string();
    let place = format!("host={folder} port={} user=postgres", shared().port);
    let pooler = Pooler::before(&place);
    let output = dotfill(&["ensure", &scene.file, "--url", &pooler.url(&scene), "--json"]);
    output.expect(2).expect_words(&["pool_mode = transaction", "the server itself"]);
    assert_eq!(scene.builds(), 0);
}

#[test]
fn a_server_on_a_host_that_the_url_does_not_name_is_not_contacted() {
    let scene = Database::new(UNIQUE);
    let pooler = Pooler::before(&format!("host=127.0.0.1 port={} user=postgres", shared().port));
    let by_socket = format!(
        "host={} port={} dbname={}",
        shared().folder().display(),
        pooler.port,
        scene.database
    );
    dotfill(&["ensure", &scene.file, "--url", &by_socket, "--json"])
        .expect(2)
        .expect_words(&["the same host"]);
    assert_eq!(scene.builds(), 0);

    let by_name = pooler.url(&scene).replace("127.0.0.1", "localhost");
    dotfill(&["ensure", &scene.file, "--url", &by_name, "--json"]).expect_complete();
}
