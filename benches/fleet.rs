//! The processor time and memory of an idle service, alone and among 1,000 simulated nodes.
//!
//! `CRSQLITE=$(tools/crsqlite) cargo bench --bench fleet`, on Linux. `DOTFILL` names another
//! build of the program. Each simulated node has a site, and a copy of the real node's report.
//! With `-- triggers` it measures what the triggers of a derived column cost instead.

#[path = "fleet/triggers.rs"]
mod triggers;

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

const SETTLING: Duration = Duration::from_secs(8);
const MEASURED: Duration = Duration::from_secs(20);
/// The unit of the times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, tags TEXT);
    SELECT crsql_as_crr('t');
    INSERT INTO t SELECT value, '[1,2]' FROM generate_series(1, 1000)";
const COLUMN: &str = "kind = 'column'\ncolumn = 'n'\ntype = 'INTEGER'\nvalue = 'length(tags)'";
const SET: &str = "kind = 'or_set'\nsource = 'tags'\nformat = 'json'\nadds = 'adds'\n\
                   removes = 'removes'\nview = 'shown'\nold_writes = 'reject'";
const SIMULATE: &str = "BEGIN IMMEDIATE;
    CREATE TEMP TABLE nodes AS
        SELECT 'edge-' || value AS name, randomblob(16) AS site FROM generate_series(2, 1000);
    INSERT INTO crsql_site_id (site_id) SELECT site FROM nodes;
    INSERT INTO crsql_db_versions SELECT site, 1000 FROM nodes;
    INSERT INTO dotfill_replicas
        SELECT migration, name, lower(hex(site)) || substr(node_site, 33), mode, phase, percent,
               digest, replace(ack, 'edge-1', name), says, updated_at FROM dotfill_replicas, nodes;
    UPDATE dotfill_migrations SET wanted =
        json_set(wanted, '$.nodes', json((SELECT json_group_array(node) FROM dotfill_replicas)));
    COMMIT";

fn extension() -> String {
    std::env::var("CRSQLITE").expect("CRSQLITE names the extension; tools/crsqlite prints its path")
}

fn dotfill(folder: &Path, words: &str) -> Command {
    let program = std::env::var("DOTFILL");
    let mut command = Command::new(program.as_deref().unwrap_or(env!("CARGO_BIN_EXE_dotfill")));
    command.args(words.split(' ')).args(["-q", "--db", "node.db", "--crsqlite", &extension()]);
    command.current_dir(folder).stdout(Stdio::null());
    command
}

fn execute(folder: &Path, sql: &str) {
    let load = format!(".load '{}' sqlite3_crsqlite_init", extension());
    let words = ["node.db", ".timeout 10000", &load, sql, "SELECT crsql_finalize()"];
    let done = Command::new("sqlite3").args(words).current_dir(folder).output().expect("sqlite3");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

/// A running service, which is killed at the end.
struct Service(Child);

impl Service {
    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{file}", self.0.id())).expect("the service runs")
    }

    fn processor_seconds(&self) -> f64 {
        let stat = self.read("stat");
        let ticks = stat.split(' ').skip(13).take(2).map(|it| it.parse::<f64>().expect("ticks"));
        ticks.sum::<f64>() / TICKS_PER_SECOND
    }

    fn measure(&self, name: &str, nodes: u32) {
        sleep(SETTLING);
        let before = self.processor_seconds();
        sleep(MEASURED);
        let percent = 100.0 * (self.processor_seconds() - before) / MEASURED.as_secs_f64();

        let status = self.read("status");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a peak");
        println!("{name}, {nodes} reports: {percent:.1} % of a core, at most {}", peak.trim());
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).expect("the service ends");
    }
}

fn measure(name: &str, change: &str, order: Option<&str>) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    execute(folder, SCHEMA);
    let file = format!("id = 'm'\n[[change]]\ntable = 't'\n{change}");
    std::fs::write(folder.join("m.toml"), file).expect("a migration file");

    let service = Service(dotfill(folder, "run --follow --node edge-1").spawn().expect("dotfill"));
    for words in ["fleet start m.toml --nodes edge-1"].into_iter().chain(order) {
        assert!(dotfill(folder, words).status().expect("dotfill").success(), "{words}");
    }

    service.measure(name, 1);
    execute(folder, SIMULATE);
    service.measure(name, 1000);
}

fn main() {
    if std::env::args().any(|word| word == "triggers") {
        return triggers::measure();
    }
    std::thread::scope(|scope| {
        scope.spawn(|| measure("open column", COLUMN, None));
        scope.spawn(|| measure("closed column", COLUMN, Some("fleet close m")));
        scope.spawn(|| measure("set in a new epoch", SET, Some("fleet mode m read-new-write-new")));
    });
}
