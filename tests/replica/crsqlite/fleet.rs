//! Two replicas of cr-sqlite with a dotfill service each. The test carries their change records.

use std::cell::RefCell;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::common::{Output, Replica, Scene, dotfill, extension, merge, start};

pub const COLUMN: &str = "id = \"owner\"\n[[change]]\nkind = \"column\"\ntable = \"machines\"\ncolumn = \"owner\"\n\
                      type = \"TEXT\"\nvalue = \"'o-' || app\"\n";
pub const SET: &str = "id = \"tags\"\nepoch = \"tags-v2\"\nminimum_client = \"2.0\"\n[[change]]\nkind = \"or_set\"\n\
                   table = \"projects\"\nsource = \"tags\"\nformat = \"json\"\nadds = \"adds\"\n\
                   removes = \"removes\"\nview = \"shown\"\nold_writes = \"translate\"\n";
pub const SCHEMA: &str = "CREATE TABLE machines(id INTEGER NOT NULL PRIMARY KEY, app TEXT);
    CREATE TABLE projects(id TEXT NOT NULL PRIMARY KEY, tags TEXT);";

/// `dotfill run --follow --node NAME`, killed at the end.
pub struct Service(Child);

impl Service {
    pub fn of(node: &str, replica: &Replica) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
        command.args(["run", "--follow", "--quiet", "--node", node, "--db", replica.db()]);
        command.args(["--lease-seconds", "1", "--crsqlite"]).arg(extension());
        let service = Self(command.stdout(Stdio::null()).spawn().unwrap());
        // Nothing may be sent to a node before it has the tables.
        let tables = "SELECT count(*) FROM sqlite_schema WHERE name LIKE 'dotfill\\_%\\_\\_crsql\\_clock' ESCAPE '\\'";
        let began = Instant::now();
        while replica.value::<i64>(tables, []) < 2 {
            assert!(began.elapsed() < Duration::from_secs(30), "node {node} does not begin");
            std::thread::sleep(Duration::from_millis(10));
        }
        // A connection of cr-sqlite that has read its changes learns of new tables once it commits.
        replica.run("PRAGMA user_version = 1", []);
        service
    }

    #[cfg(target_os = "linux")]
    pub fn bytes_written(&self) -> i64 {
        let counts = std::fs::read_to_string(format!("/proc/{}/io", self.0.id())).unwrap();
        counts.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

pub struct Fleet {
    pub nodes: [Replica; 2],
    pub folder: Scene,
}

impl Fleet {
    pub fn new() -> Self {
        let node = || Replica::with_tables(SCHEMA, &["machines", "projects"]);
        let nodes = [node(), node()];
        nodes[0].run("INSERT INTO machines VALUES (1, 'web'), (2, 'db')", []);
        nodes[0].run("INSERT INTO projects VALUES ('P1', '[\"a\",\"b\"]')", []);
        let scene = Self { nodes, folder: Scene::new() };
        scene.replicate();
        scene
    }

    pub fn replicate(&self) {
        let [a, b] = &self.nodes;
        merge(a, b);
        merge(b, a);
    }

    /// Replicates until something holds.
    #[track_caller]
    pub fn until(&self, what: &str, holds: impl Fn() -> bool) {
        let began = Instant::now();
        while !holds() {
            assert!(began.elapsed() < Duration::from_mins(1), "{what}: {}", self.orders());
            self.replicate();
            std::thread::sleep(Duration::from_millis(150));
        }
    }

    pub fn order(&self, node: usize, words: &[&str]) -> Output {
        let extension = extension().display().to_string();
        let more = ["--db", self.nodes[node].db(), "--crsqlite", &extension, "--no-wait", "--json"];
        let ordered = dotfill(&[&["fleet"], words, &more].concat()).expect(0);
        // Of two orders that know nothing of each other one would be lost.
        self.replicate();
        ordered
    }

    /// `dotfill fleet ..` on a node, which waits for the others.
    pub fn command(&self, node: usize, words: &[&str]) -> Output {
        let extension = extension().display().to_string();
        let more = ["--db", self.nodes[node].db(), "--crsqlite", &extension];
        self.run(&[&["fleet"], words, &more].concat())
    }

    /// Runs dotfill, and replicates until it ends.
    pub fn run(&self, words: &[&str]) -> Output {
        let running = RefCell::new(start(words));
        self.until("the command", || !running.borrow_mut().is_alive());
        self.replicate();
        running.into_inner().end()
    }

    /// Runs the command that a status suggests.
    pub fn paste_hint(&self, id: &str) -> Output {
        let text = dotfill(&["fleet", "status", id, "--db", self.nodes[0].db()]).stdout;
        let hint = text.lines().find_map(|line| {
            line.split_once("dotfill fleet ").filter(|(name, _)| name.trim() == "next")
        });
        self.run(&[vec!["fleet"], hint.expect(&text).1.split(' ').collect()].concat())
    }

    /// Starts both services and a migration.
    pub fn start(&self, migration: &str) -> [Service; 2] {
        let services = [Service::of("a", &self.nodes[0]), Service::of("b", &self.nodes[1])];
        let file = self.folder.migration_file(migration);
        self.command(0, &["start", &file, "--nodes", "a,b"]).expect(0);
        services
    }

    /// The result of a query on both nodes.
    pub fn on_both(&self, sql: &str) -> [String; 2] {
        self.nodes.each_ref().map(|node| node.value(sql, []))
    }

    fn orders(&self) -> String {
        let all = |id| [0, 1].map(|node| self.status(node, id).json.to_string()).join("\n");
        format!("{}\n{}", all("owner"), all("tags"))
    }

    pub fn status(&self, node: usize, id: &str) -> Output {
        dotfill(&["fleet", "status", id, "--db", self.nodes[node].db(), "--json"])
    }

    #[track_caller]
    pub fn until_done(&self, id: &str) {
        self.until(id, || (0..2).all(|node| self.status(node, id).json["outcome"] == "done"));
    }
}
