//! An index beside a Corrosion agent. A process with the agent's command line stands in for it, and
//! these tests do what its reload does to `__corro_schema`. The trials of `tools/fleet` use real
//! ones.

use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use super::replicas::Replicas;
use crate::common::{assert_order_is_as_recorded, corrosion_tables, dotfill};

const INDEX: &str = "CREATE INDEX t_by_n ON t (n)";
const TABLE: &str = "CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, config TEXT, n INT);";
const LEFT: &str = "SELECT count(*) || '' FROM sqlite_schema WHERE name LIKE '%t_by_n'";
const RECORD: &str = "DELETE FROM __corro_schema; INSERT INTO __corro_schema \
                      SELECT tbl_name, type, name, sql, 'api' FROM sqlite_schema \
                      WHERE tbl_name = 't' AND type IN ('table', 'index') AND sql NOT NULL";

fn node(file: &str) -> Replicas {
    let scene = Replicas::new(1, 20, file);
    corrosion_tables(&scene.replica(0));
    scene.on(0, RECORD);
    let config = "[db]\npath = '0.db'\nschema_paths = ['app.sql']\n[api]\naddr = '127.0.0.1:0'\n";
    scene.folder.write("c.toml", config);
    write_files(&scene, "");
    scene
}

/// The file is dated back, as if the operator had taken a moment until the next step.
fn write_files(scene: &Replicas, more: &str) {
    scene.folder.write("app.sql", format!("{TABLE}\n{more}"));
    let file = std::fs::File::open(scene.folder.arg("app.sql")).unwrap();
    file.set_modified(SystemTime::now() - Duration::from_secs(1)).unwrap();
}

/// Ends with its input, when it is dropped.
struct Agent(Child);

impl Agent {
    fn start(scene: &Replicas) -> Self {
        scene.folder.write("wait", "echo; read line");
        let mut command = Command::new("sh");
        command.args(["wait", "agent", "--config=c.toml"]).current_dir(scene.folder.root());
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        process.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        Self(process)
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.0.wait().unwrap();
    }
}

#[track_caller]
fn assert_next(scene: &Replicas, step: &str) {
    scene.doctor(0).expect(1).expect_words(&["t_by_n", step]);
    scene.command("schema", 0, &[]).expect(0).expect_words(&[step]);
}

fn printed_schema(scene: &Replicas) -> String {
    dotfill(&["schema", &scene.folder.arg("m.sql"), "--db", &scene.db(0)]).expect(0).stdout
}

#[test]
fn each_command_prints_the_one_next_step() {
    let scene = node(INDEX);
    let agent = Agent::start(&scene);
    scene.command("schema", 0, &[]).expect_words(&["to build it online", "next: dotfill run"]);
    assert!(printed_schema(&scene).starts_with(&format!("-- {INDEX};\n")));
    scene.command("run", 0, &[]).expect_complete().expect_words(&["next: corrosion reload"]);
    assert_next(&scene, "corrosion reload");
    assert!(printed_schema(&scene).contains(&format!("\n-- {INDEX};\n")));

    write_files(&scene, INDEX);
    assert_next(&scene, "remove index");
    write_files(&scene, "");
    scene.on(0, RECORD);
    assert_next(&scene, &format!("add to the agent's schema files: {INDEX};"));
    write_files(&scene, "CREATE INDEX t_by_n ON t (\"n\")");
    assert_next(&scene, "write exactly this");
    write_files(&scene, &printed_schema(&scene));
    assert_next(&scene, "restart the Corrosion agent");

    drop(agent);
    let _restarted = Agent::start(&scene);
    scene.doctor(0).expect(0);
}

#[test]
fn only_what_the_agent_is_known_to_accept_runs() {
    let scene = node("");
    scene.on(0, &format!("CREATE INDEX known ON t (config); {RECORD}"));
    write_files(&scene, &format!("CREATE INDEX known ON t (config); {INDEX}"));
    let (before, _agent) = (scene.replica(0).schema(), Agent::start(&scene));
    for (file, reason) in [
        ("CREATE UNIQUE INDEX i ON t (config)", "unique index"),
        ("CREATE INDEX i ON T (n)", "does not spell its table"),
        ("CREATE INDEX i ON [t] (n)", "square brackets"),
        ("CREATE INDEX \"by n\" ON t (n)", "needs quotes"),
        ("CREATE INDEX i ON t (concat(n, config))", "may not know concat"),
        ("CREATE INDEX i ON t (n) WHERE n > 1_000", "may not know 1_000"),
        ("CREATE INDEX i ON t (CAST(n AS))", "CAST without a type"),
        ("CREATE INDEX \"plan\" ON t (n)", "keyword in quotes"),
        ("CREATE INDEX known ON t (n)", "already exists"),
        (INDEX, "have index \\\"t_by_n\\\" already"),
        ("DROP INDEX known", "restart the agent"),
        ("DROP TABLE __corro_members", "belongs to the Corrosion agent"),
        ("CREATE INDEX i ON __corro_members (address)", "belongs to the Corrosion agent"),
        ("DELETE FROM __corro_schema", "owns the schema"),
        ("ALTER TABLE t DROP n", "cannot drop or rename"),
    ] {
        scene.write_file(file);
        scene.command("run", 0, &[]).expect(2).expect_words(&[reason]);
        assert_eq!(scene.replica(0).schema(), before, "{file}");
    }
    for file in ["CREATE UNIQUE INDEX i ON t (n)", "ALTER TABLE t ADD c REFERENCES t"] {
        scene.write_file(file);
        scene.command("schema", 0, &[]).expect(2).expect_words(&["would reject"]);
    }
}

#[test]
fn a_rollback_leaves_a_recorded_index_to_the_agent() {
    let scene = node(INDEX);
    for verb in ["run", "rollback", "run"] {
        scene.command(verb, 0, &[]).expect_complete();
    }
    scene.on(0, RECORD);
    scene.command("rollback", 0, &[]).expect(2).expect_words(&["restart the agent"]);
    scene.on(0, &format!("DROP INDEX t_by_n; {RECORD}"));
    scene.command("rollback", 0, &[]).expect_complete();
    scene.doctor(0).expect(0);
}

#[test]
fn the_repairs_that_doctor_prints_work() {
    for damage in [
        format!("CREATE UNIQUE INDEX u ON t (config); {RECORD}"),
        format!("{INDEX}; {RECORD}; DROP INDEX t_by_n"),
    ] {
        let scene = node("");
        scene.on(0, &damage);
        let found = scene.doctor(0).expect(1);
        let repair = found.json["findings"][0]["next"].as_str().unwrap();
        assert!(Command::new("sh").args(["-c", repair]).status().unwrap().success(), "{repair}");
        scene.doctor(0).expect(0);
    }
}

#[test]
fn a_printed_table_brings_its_indexes() {
    let scene = node("-- dotfill: derive\nALTER TABLE t ADD c INT; UPDATE t SET c = n;");
    let (known, new) = ("CREATE INDEX known ON t (config)", "CREATE INDEX new ON t (n, id)");
    scene.on(0, &format!("{known}; {RECORD}; {INDEX}"));
    write_files(&scene, &format!("{known}; {new}"));
    let _agent = Agent::start(&scene);
    let printed = printed_schema(&scene);
    assert!(printed.contains(&format!("c INT);\n{known};\n-- {INDEX};\n{new};\n")), "{printed}");
    assert!(printed.contains("app.sql, or save this under a later name"), "{printed}");
}

#[test]
fn a_table_whose_name_is_a_keyword_is_the_agents_too() {
    let index = "CREATE INDEX by_key ON groups (key)";
    let (scene, table) =
        (node(index), "CREATE TABLE groups (id INT NOT NULL PRIMARY KEY, key TEXT)");
    scene.on(0, &format!("{}; SELECT crsql_as_crr('GROUPS')", table.to_uppercase()));
    write_files(&scene, table);
    let _agent = Agent::start(&scene);
    assert!(printed_schema(&scene).starts_with(&format!("-- {index};\n")));
    scene.command("run", 0, &[]).expect_complete().expect_words(&["next: corrosion reload"]);
}

#[test]
fn the_index_of_a_toml_file_spells_a_keyword_as_its_table_does() {
    let (scene, table) = (node(""), "CREATE TABLE groups (id INT NOT NULL PRIMARY KEY, n INT)");
    scene.on(0, &format!("{table}; SELECT crsql_as_crr('groups')"));
    write_files(&scene, table);
    let _agent = Agent::start(&scene);
    let toml =
        "id = 'm'\n[[change]]\nkind = 'index'\nname = 'by_n'\ntable = 'groups'\ncolumns = ['n']";
    let file = scene.folder.migration_file(toml);
    dotfill(&["run", &file, "--db", &scene.db(0)]).expect(0);
    let stored = "SELECT sql FROM sqlite_schema WHERE name = 'by_n'";
    let stored: String = scene.replica(0).value(stored, []);
    assert_eq!(stored, r#"CREATE INDEX "by_n" ON groups ("n")"#);
}

#[test]
fn schema_files_are_read_in_the_order_of_their_names() {
    let scene = node("");
    scene.on(0, &format!("{INDEX}; {RECORD}"));
    let config = "[db]\npath = '0.db'\nschema_paths = ['s']\n[api]\naddr = '127.0.0.1:0'\n";
    scene.folder.write("c.toml", config);
    std::fs::create_dir(scene.folder.arg("s")).unwrap();
    let _agent = Agent::start(&scene);
    let (commented, marked) = (format!("{TABLE} -- the table"), format!("\u{feff}{INDEX}"));
    for (texts, problem) in [
        (["", TABLE, INDEX], None),
        ([TABLE, TABLE, INDEX], None),
        ([INDEX, TABLE, ""], Some("a.sql to below its table in ")),
        ([TABLE, INDEX, TABLE], Some("a later definition of its table hides it")),
        (["", &commented, INDEX], Some("drops it at its next start")),
        (["", TABLE, &marked], Some("without a byte order mark")),
        (["SELECT 1", TABLE, INDEX], Some("neither a table nor an index")),
    ] {
        for (name, text) in ["s/a.sql", "s/b.sql", "s/c.sql"].into_iter().zip(texts) {
            scene.folder.write(name, text);
        }
        let found = scene.doctor(0).expect(problem.is_some().into());
        found.expect_words(problem.as_slice());
    }
}

#[test]
fn a_derived_index_is_stored_as_its_file_has_it() {
    let index = "CREATE INDEX t_by_n ON t (n DESC, lower(config)) WHERE n > 1";
    let scene = node(index);
    scene.command("run", 0, &["--derive"]).expect_complete();
    let stored = "SELECT sql FROM sqlite_schema WHERE name = 't_by_n'";
    scene.assert_everywhere(stored, index);
}

#[test]
fn an_index_that_has_gone_is_noticed_and_built_again() {
    let scene = node(INDEX);
    scene.command("run", 0, &[]).expect_complete();
    scene.on(0, "DROP INDEX t_by_n");
    scene.doctor(0).expect(1).expect_words(&["t_by_n", "gone"]);
    scene.command("verify", 0, &[]).expect(3).expect_words(&["t_by_n", "is gone"]);
    scene.command("run", 0, &[]).expect_complete();
    scene.assert_everywhere("SELECT sql FROM sqlite_schema WHERE name = 't_by_n'", INDEX);
    scene.command("verify", 0, &[]).expect(0);

    scene.other_file("run", "drop.sql", "DROP INDEX t_by_n", &[]).expect_complete();
    scene.command("verify", 0, &[]).expect(0);
    scene.command("run", 0, &[]).expect_complete();
    scene.assert_everywhere(LEFT, "0");
}

#[test]
fn an_owned_index_stays_hidden_from_the_agent() {
    let scene = node(&format!("-- dotfill: own-indexes\n{INDEX}"));
    let _agent = Agent::start(&scene);
    let recorded = "SELECT group_concat(name) FROM __corro_schema";
    scene.command("run", 0, &[]).expect_complete();
    assert_order_is_as_recorded(&scene.replica(0), "2027-01.3/index-owned.txt");
    scene.on(0, RECORD);
    scene.assert_everywhere(recorded, "t");
    scene.doctor(0).expect(0);

    write_files(&scene, INDEX);
    scene.doctor(0).expect(1).expect_words(&["belongs to its migration", "remove index"]);
    write_files(&scene, "");
    scene.on(0, &format!("DROP TRIGGER dotfill_owns_1_t_by_n; {RECORD}"));
    let found = scene.doctor(0).expect(1);
    found.expect_words(&["upgrade of Corrosion"]);
    let repair = found.json["findings"][0]["next"].as_str().unwrap();
    assert!(Command::new("sh").args(["-c", repair]).status().unwrap().success(), "{repair}");
    scene.on(0, RECORD);
    scene.assert_everywhere(recorded, "t");
    scene.doctor(0).expect(0);

    scene.command("rollback", 0, &[]).expect_complete();
    scene.assert_everywhere(LEFT, "0");
}

#[test]
fn plan_says_that_subscriptions_stay_stale() {
    let scene = node("-- dotfill: derive\nALTER TABLE t ADD c INT; UPDATE t SET c = n;");
    scene.command("plan", 0, &[]).expect_words(&["subscriptions do not show the derived values"]);
}
