//! A real `PostgreSQL` of our own: made in a temporary folder, run by an unprivileged user on a
//! free port, and gone when the test process is.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::common::eventually;
use crate::sql::Sql;

/// Commit timestamps say when an index became valid; the log says which statements were run where.
const SETTINGS: &[&str] = &[
    "fsync=off",
    "listen_addresses=127.0.0.1",
    "max_connections=120",
    "track_commit_timestamp=on",
    "log_statement=ddl",
    "log_line_prefix=%d|",
    "autovacuum=off",
    "jit=off",
    "ssl=on",
    "ssl_cert_file=../cert.pem",
    "ssl_key_file=../key.pem",
];

/// Runs until standard input ends, which it does with whoever has the other end, however that one
/// ends; then stops the server and removes its folder.
const SUPERVISOR: &str = r#"
folder=$1; shift
"$@" </dev/null >>"$folder/log" 2>&1 &
server=$!
echo "$server"
read -r _
kill -INT "$server" 2>/dev/null
wait "$server"
rm -rf "$folder"
"#;

/// A server.
pub struct Server {
    pub port: u16,
    folder: PathBuf,
    /// The supervisor; `None` while it is stopped.
    child: Option<Child>,
    /// What overrides [`SETTINGS`].
    settings: &'static [&'static str],
}

static SHARED: OnceLock<Server> = OnceLock::new();
static DATABASES: AtomicU32 = AtomicU32::new(0);

/// The server that the tests of one process share; each has databases of its own.
pub fn shared() -> &'static Server {
    SHARED.get_or_init(Server::start)
}

impl Server {
    /// Makes and starts one.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// The same with other settings, such as `autovacuum=on`.
    pub fn start_with(settings: &'static [&'static str]) -> Self {
        Self::start_on(free_port(), settings)
    }

    /// Another test process may take `port` before the server has bound it. The server then gets another one.
    fn start_on(port: u16, settings: &'static [&'static str]) -> Self {
        let mut folder = tempfile::Builder::new();
        let folder = folder.prefix("dotfill-postgres-").tempdir_in(open_folder()).unwrap().keep();
        fs::set_permissions(&folder, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        own(&folder);
        create_cluster(&folder);
        certificate(&folder);
        let mut server = Self { port, folder, child: None, settings };
        while !server.try_to_listen() {
            server.port = free_port();
        }
        server
    }

    /// Starts it again after [`Server::stop`], on the same port.
    pub fn go_on(&mut self) {
        eventually("the server gets its port again", || self.try_to_listen());
    }

    /// Starts the server, and returns false if its port is taken.
    fn try_to_listen(&mut self) -> bool {
        assert!(self.child.is_none(), "it is running");
        let mut settings = vec![format!("port={}", self.port)];
        settings.push(format!("unix_socket_directories={}", self.folder.display()));
        settings.extend(SETTINGS.iter().chain(self.settings).map(|&setting| setting.to_owned()));
        let server = program("postgres", &self.folder);
        let mut command = Command::new("sh");
        command.args(["-c", SUPERVISOR, "sh"]).arg(&self.folder).arg(server.get_program());
        command.args(server.get_args()).arg("-D").arg(self.folder.join("data"));
        for setting in &settings {
            command.args(["-c", setting]);
        }
        // The supervisor outlives the test process, whose runner waits for the end of its output.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        command.current_dir(&self.folder);
        let log = self.folder.join("log");
        let read_log = || String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).into_owned();
        let logged_before = read_log().len();
        self.child = Some(command.spawn().expect("sh starts"));
        let mut is_taken = false;
        eventually("the server answers", || {
            let running = self.child.as_mut().unwrap().try_wait().unwrap().is_none();
            assert!(running, "{}", read_log());
            is_taken = read_log()[logged_before..].contains("could not create any TCP/IP sockets");
            is_taken || self.answers_on_its_port()
        });
        if let Some(mut supervisor) = self.child.take_if(|_| is_taken) {
            // The end of its input would have it remove the folder.
            supervisor.kill().unwrap();
            supervisor.wait().unwrap();
            eventually("the server is gone", || !self.folder.join("data/postmaster.pid").exists());
        }
        !is_taken
    }

    fn answers_on_its_port(&self) -> bool {
        let own = [[self.folder.display().to_string()]];
        Sql::try_open(&self.url("postgres")).is_some_and(|sql| {
            sql.try_run("SHOW unix_socket_directories").is_ok_and(|rows| rows == own)
        })
    }

    /// Ends it at once, as a crash does: no shutdown, no checkpoint.
    pub fn crash(&mut self) {
        let mut child = self.child.take().expect("it is running");
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        // SIGQUIT to the server we started, by its number.
        let killed = Command::new("kill").args(["-QUIT", line.trim()]).status().unwrap();
        assert!(killed.success());
        // The supervisor would remove the folder; it is ended first, then the server's end awaited.
        child.kill().unwrap();
        child.wait().unwrap();
        let pid_file = self.folder.join("data/postmaster.pid");
        eventually("the server is gone", || {
            !Path::new(&format!("/proc/{}", line.trim())).exists() || !pid_file.exists()
        });
    }

    /// Has it begin as a standby when it goes on.
    pub fn stand_by(&self) {
        let file = self.folder.join("data/standby.signal");
        fs::write(&file, "").unwrap();
        own(&file);
    }

    /// Its major version. Some tests use features that the oldest supported version lacks.
    pub fn version(&self) -> u32 {
        fs::read_to_string(self.folder.join("data/PG_VERSION")).unwrap().trim().parse().unwrap()
    }

    /// Where it keeps its files.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The URL of a database.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@127.0.0.1:{}/{database}?sslmode=disable", self.port)
    }

    /// A new database: its URL, and its name.
    pub fn database(&self) -> (String, String) {
        let name = format!("d{}", DATABASES.fetch_add(1, Ordering::Relaxed));
        // Databases are copied from a template that nobody may be connected to.
        eventually("the database is made", || {
            Sql::open(&self.url("postgres")).try_run(&format!("CREATE DATABASE {name}")).is_ok()
        });
        (self.url(&name), name)
    }

    /// How many statements with `word` in them a database was given, by the server's log, which
    /// says those that failed a second time.
    pub fn statements(&self, database: &str, word: &str) -> usize {
        let log = fs::read_to_string(self.folder.join("log")).unwrap();
        let prefix = format!("{database}|");
        let given = |line: &&str| line.starts_with(&prefix) && !line.contains("STATEMENT:");
        log.lines().filter(given).filter(|line| line.contains(word)).count()
    }

    /// The certificate that the server shows; it is its own authority.
    pub fn certificate(&self) -> String {
        self.folder.join("cert.pem").display().to_string()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.stdin.take());
            let _ = child.wait();
        }
    }
}

/// Creates `folder/data`. `initdb` takes a second, so its result is kept below `target` for other processes to copy.
fn create_cluster(folder: &Path) {
    let succeed = |command: &mut Command| {
        let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        assert!(output.status.success(), "{command:?}: {output:?}");
        output.stdout
    };
    let copy = |from: &Path, to: &Path| succeed(Command::new("cp").arg("-pR").args([from, to]));
    let version = crc32fast::hash(&succeed(program("postgres", folder).arg("--version")));
    let user = rustix::process::geteuid().as_raw();
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let kept = cache.join(format!("postgres-{version:08x}-{user}"));
    let data = folder.join("data");
    if kept.exists() {
        copy(&kept, &data);
        return;
    }
    let flags = ["-A", "trust", "-U", "postgres", "--no-sync", "-E", "UTF8", "--locale=C", "-D"];
    succeed(program("initdb", folder).args(flags).arg(&data));
    let partial = tempfile::tempdir_in(cache).unwrap();
    copy(&data, &partial.path().join("data"));
    let renamed = fs::rename(partial.path().join("data"), &kept);
    assert!(renamed.is_ok() || kept.exists(), "{renamed:?}");
}

/// One of the server's programs.
fn program(name: &str, folder: &Path) -> Command {
    Server::unprivileged(&binaries().join(name), folder)
}

impl Server {
    /// A program, to be run by somebody who is not root: servers refuse to serve root.
    pub fn unprivileged(path: &Path, folder: &Path) -> Command {
        let mut command = if rustix::process::geteuid().is_root() {
            let mut command = Command::new("setpriv");
            let (uid, gid) = nobody();
            command.args([format!("--reuid={uid}"), format!("--regid={gid}")]);
            command.arg("--clear-groups").arg(path);
            command
        } else {
            Command::new(path)
        };
        command.current_dir(folder);
        command
    }
}

/// The folder of the server's programs; a missing server fails with what helps.
pub fn binaries() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let found = Command::new(root.join("tools/postgres")).output().expect("tools/postgres starts");
    assert!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));
    String::from_utf8(found.stdout).unwrap().trim().into()
}

/// An unprivileged user: user and group.
fn nobody() -> (u32, u32) {
    let users = fs::read_to_string("/etc/passwd").unwrap();
    let ids = |name: &str| {
        let line = users.lines().find(|line| line.starts_with(&format!("{name}:")))?;
        let mut fields = line.split(':').skip(2);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    };
    ids("nobody").or_else(|| ids("postgres")).expect("a user who is not root")
}

/// A folder for temporary files that whoever runs the server can enter.
fn open_folder() -> PathBuf {
    use std::os::unix::fs::PermissionsExt;
    let is_open = |folder: &PathBuf| {
        let enters =
            |f: &Path| fs::metadata(f).is_ok_and(|meta| meta.permissions().mode() & 1 == 1);
        !rustix::process::geteuid().is_root() || folder.ancestors().all(enters)
    };
    let folders = [std::env::temp_dir(), "/tmp".into(), "/var/tmp".into(), "/dev/shm".into()];
    folders.into_iter().find(is_open).expect("a folder for temporary files that others can enter")
}

/// Gives a file or folder to whoever runs the server.
fn own(path: &Path) {
    if rustix::process::geteuid().is_root() {
        let (uid, gid) = nobody();
        chown(path, Some(uid), Some(gid)).unwrap();
    }
}

/// A certificate for `localhost` that it has signed itself.
fn certificate(folder: &Path) {
    let made = Command::new("openssl")
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "2",
            "-subj",
            "/CN=localhost",
        ])
        .args(["-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE"])
        .args(["-keyout", "key.pem", "-out", "cert.pem"])
        .current_dir(folder)
        .output()
        .expect("openssl, which Debian's postgresql brings along, starts");
    assert!(made.status.success(), "openssl: {}", String::from_utf8_lossy(&made.stderr));
    for file in ["key.pem", "cert.pem"] {
        own(&folder.join(file));
    }
}

pub fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

#[test]
fn a_server_whose_port_is_taken_gets_another_one_and_has_its_own_databases() {
    let (_, name) = shared().database();
    let second = Server::start_on(shared().port, &[]);
    assert_ne!(second.port, shared().port);
    let found = format!("SELECT count(*) FROM pg_database WHERE datname = '{name}'");
    assert_eq!(Sql::open(&second.url("postgres")).cell(&found), "0");
}
