//! dotfill connects exactly where `psql` does, with the same URL, environment and files.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::common::eventually;
use crate::database::{Database, UNIQUE};
use crate::server::Server;
use crate::sql::Sql;

/// The name of each role says how it may log in.
const RULES: &str = "host all postgres 127.0.0.1/32 trust
hostssl all tls 127.0.0.1/32 trust
hostnossl all plain 127.0.0.1/32 trust
host all secret 127.0.0.1/32 scram-sha-256
hostssl all client 127.0.0.1/32 cert
local all all trust
";

/// `issue NAME SIGNER COMMON-NAME [EXTENSION]`. Without extensions, OpenSSL before 3.2 writes version 1.
const CERTIFICATES: &str = r#"set -e
key() { openssl ecparam -name prime256v1 -genkey -noout -out "$1.key"; chmod 600 "$1.key"; }
root() { key "$1"; openssl req -x509 -key "$1.key" -subj "/CN=$2" -out "$1.crt"; }
issue() {
  key "$1"; echo "${4:-}" > extension
  openssl req -new -key "$1.key" -subj "/CN=$3" | openssl x509 -req -CA "$2.crt" -CAkey "$2.key" \
    -set_serial 1 -days "${days:-2}" ${4:+-extfile extension} -out "$1.crt"
  [ "$2" = ca ] || cat "$2.crt" >> "$1.crt"
}
root ca signer; root impostor signer; root self localhost
issue old ca localhost; issue client ca client; issue forged impostor localhost
issue named ca localhost subjectAltName=DNS:db.example
issue middle ca middle basicConstraints=CA:TRUE; issue chained middle localhost
issue below_old old localhost; issue below_named named localhost
issue for_clients ca localhost extendedKeyUsage=clientAuth
issue fenced ca fenced 'basicConstraints=CA:TRUE
nameConstraints=permitted;DNS:example'
issue outside fenced localhost subjectAltName=DNS:localhost
days=-1 issue expired ca localhost
"#;

struct Setup {
    server: Server,
    scene: Database,
    home: tempfile::TempDir,
}

impl Setup {
    fn new() -> Self {
        let (server, home) = (Server::start(), tempfile::tempdir().unwrap());
        let scene = Database::on(&server, UNIQUE);
        scene.sql.run(
            "SET password_encryption = 'scram-sha-256'; CREATE USER secret SUPERUSER PASSWORD 'a:b';
             CREATE USER tls SUPERUSER; CREATE USER plain SUPERUSER; CREATE USER client SUPERUSER;
             CREATE UNIQUE INDEX users_email ON users (lower(email))",
        );
        let made =
            Command::new("sh").args(["-c", CERTIFICATES]).current_dir(&home).output().unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let setup = Self { server, scene, home };
        std::fs::write(setup.server.folder().join("data/pg_hba.conf"), RULES).unwrap();
        std::fs::copy(setup.home.path().join("ca.crt"), setup.server.folder().join("ca.crt"))
            .unwrap();
        setup.scene.sql.run("ALTER SYSTEM SET ssl_ca_file = '../ca.crt'");
        setup.serve("old");
        setup
    }

    /// Makes the server present another certificate.
    fn serve(&self, name: &str) {
        for (ours, its) in [("crt", "cert.pem"), ("key", "key.pem")] {
            let content = std::fs::read(self.home.path().join(format!("{name}.{ours}"))).unwrap();
            std::fs::write(self.server.folder().join(its), content).unwrap();
        }
        let loaded = || Sql::open(&self.scene.url).cell("SELECT pg_conf_load_time()");
        let before = loaded();
        self.scene.sql.run("SELECT pg_reload_conf()");
        eventually("the server has reloaded", || loaded() != before);
    }

    fn write(&self, name: &str, text: &str, mode: u32) {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    }

    /// Both programs must connect, or both must not. The variables always lead to this test's server, and
    /// only the scene's database has the index that `status` looks for.
    #[track_caller]
    fn expect(&self, connects: bool, url: &str, variables: &str) {
        let run = |program: &str, args: &[&str]| {
            let mut command = Command::new(program);
            command.args(args).current_dir(&self.home).env_clear();
            command.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.home.path());
            command.env("PGHOST", "localhost").env("PGPORT", self.server.port.to_string());
            command.env("PGUSER", "tls").env("PGDATABASE", &self.scene.database);
            command.envs(variables.split(' ').filter_map(|pair| pair.split_once('=')));
            command.output().unwrap()
        };
        let psql = run("psql", &["-Xw", url, "-c", "SELECT 'users_email'::regclass"]);
        let ours = run(env!("CARGO_BIN_EXE_dotfill"), &["status", &self.scene.file, "--url", url]);
        for output in [psql, ours] {
            assert_eq!(output.status.success(), connects, "{url} {variables}: {output:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn certificates_are_judged_alike() {
    let setup = Setup::new();
    for (certificate, root, is_signed, is_named) in [
        ("old", "ca", true, true),
        ("named", "ca", true, false),
        ("self", "self", true, true),
        ("self", "ca", false, false),
        ("chained", "ca", true, true),
        ("forged", "ca", false, false),
        ("below_old", "ca", false, false),
        ("below_named", "ca", false, false),
        ("for_clients", "ca", false, false),
        ("outside", "ca", false, false),
        ("expired", "ca", false, false),
    ] {
        setup.serve(certificate);
        let variables = format!("PGSSLROOTCERT={root}.crt SERVED={certificate}");
        setup.expect(is_signed, "postgres://?sslmode=verify-ca", &variables);
        setup.expect(is_named, "postgres://?sslmode=verify-full", &variables);
    }
    setup.expect(true, "postgres://?sslmode=require", "");
    setup.serve("old");
    let full = "PGSSLMODE=verify-full PGSSLROOTCERT=ca.crt";
    setup.expect(true, "postgres://?ssl_max_protocol_version=TLSv1.2", full);
    setup.expect(false, "postgres://127.0.0.1", full);
    setup.expect(true, "postgres://localhost?hostaddr=127.0.0.1", full);
    let impostor = std::fs::read_to_string(setup.home.path().join("impostor.crt")).unwrap();
    setup.write(".postgresql/root.crt", &impostor, 0o644);
    setup.expect(false, "postgres://?sslmode=require", "");
    setup.expect(true, "postgres://?sslmode=require&sslrootcert=ca.crt", "");
}

#[test]
#[ignore = "slow"]
fn modes_passwords_and_services_are_read_alike() {
    let setup = Setup::new();
    for (mode, tls, plain) in [
        ("disable", false, true),
        ("allow", true, true),
        ("prefer", true, true),
        ("require", true, false),
    ] {
        setup.expect(tls, "postgres://tls@", &format!("PGSSLMODE={mode}"));
        setup.expect(plain, "postgres://plain@", &format!("PGSSLMODE={mode}"));
    }
    setup.expect(false, "postgres://plain@", "PGREQUIRESSL=1");
    setup.expect(true, "user=plain sslmode=disable", "PGSSLMODE=require");
    setup.expect(true, &format!("host={} sslmode=require", setup.server.folder().display()), "");
    setup.expect(true, "user=client sslcert=client.crt sslkey=client.key", "");
    setup.expect(false, "user=client", "");
    setup.expect(true, "target_session_attrs=primary", "");
    setup.expect(true, "target_session_attrs=prefer-standby", "");

    setup.expect(false, "user=secret", "");
    setup.expect(true, "user=secret channel_binding=require", "PGPASSWORD=a:b");
    setup.expect(false, "user=tls", "PGCHANNELBINDING=require");
    let passwords =
        format!("localhost:1:*:*:wrong\nlocalhost:{}:*:secret:a\\:b\n", setup.server.port);
    setup.write(".pgpass", &passwords, 0o600);
    setup.expect(true, "user=secret", "");
    setup.expect(false, "user=secret", "PGPASSWORD=wrong");
    setup.write(".pgpass", &passwords, 0o644);
    setup.expect(false, "user=secret", "");

    setup.write(
        ".pg_service.conf",
        "[a]\nuser=nobody\n[b]\n# ours\nuser=plain\n[c]\nport=x",
        0o644,
    );
    setup.expect(true, "service=b", "PGUSER=nobody");
    setup.expect(false, "postgres://", "PGSERVICE=a");
    setup.expect(true, "user=tls", "PGSERVICE=a");
    setup.expect(false, "service=missing", "PGSYSCONFDIR=.");
}
