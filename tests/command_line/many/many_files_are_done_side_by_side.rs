//! One command over many databases: every one verified, failures grouped by cause, and what is done is
//! not opened again.

use std::fs;

use rusqlite::Connection;
use serde_json::Value;

use crate::common::eventually;
use crate::scene::{Output, Scene};

/// A folder with a migration of `t.label` and databases of `rows` rows in `tenants/`.
pub struct Tenants(pub Scene);

impl Tenants {
    pub fn new(files: usize, rows: u32) -> Self {
        let tenants = Self(Scene::with_rows(rows));
        fs::create_dir_all(tenants.0.path("tenants/more")).unwrap();
        for i in 0..files {
            let folder = if i % 2 == 0 { "tenants" } else { "tenants/more" };
            fs::copy(tenants.0.path("t.db"), tenants.0.path(&format!("{folder}/{i}.db"))).unwrap();
        }
        tenants
    }

    pub fn conn(&self, name: &str) -> Connection {
        Connection::open(self.0.path(name)).unwrap()
    }

    /// Runs a command in the folder, as people do.
    pub fn call(&self, command: &str) -> Output {
        self.0.shell(&format!("dotfill {command}"))
    }

    pub fn run(&self, flags: &str) -> Output {
        self.call(&format!("run m.toml --db 'tenants/**/*.db' {flags}"))
    }

    #[track_caller]
    pub fn assert_filled(&self, name: &str) {
        let wrong = "SELECT count(*) FROM t WHERE label IS NOT 'l-' || a";
        let wrong: i64 = self.conn(name).query_row(wrong, [], |row| row.get(0)).unwrap();
        assert_eq!(wrong, 0, "{name}");
    }
}

/// Panics unless standard output has every one of `words`.
#[track_caller]
pub fn tells(output: &Output, words: &[&str]) {
    for word in words {
        assert!(output.stdout.contains(word), "no {word:?} in {output:#?}");
    }
}

/// The summary that `--json` ends with.
pub fn summary(output: &Output) -> Value {
    serde_json::from_str(output.stdout.lines().last().unwrap()).unwrap()
}

#[test]
fn all_are_verified_and_not_opened_again() {
    let tenants = Tenants::new(12, 50);
    let said = tenants.run("").expect(0);
    tells(&said, &["labels: 12 databases verified", "labels.files"]);
    (0..12).step_by(2).for_each(|i| tenants.assert_filled(&format!("tenants/{i}.db")));
    let again = tenants.run("--json").expect(0);
    assert_eq!(again.stdout.lines().count(), 1, "no file has a line of its own");
    assert_eq!(summary(&again)["files_unchanged"], 12);
    // Written since: looked at, and its new row derived.
    tenants.conn("tenants/4.db").execute("INSERT INTO t (a) VALUES ('new')", []).unwrap();
    let again = tenants.run("--json").expect(0);
    assert_eq!(
        (&summary(&again)["files_unchanged"], again.stdout.lines().count()),
        (&11.into(), 2)
    );
    tenants.assert_filled("tenants/4.db");
    let all = tenants.run("--json --recheck").expect(0);
    assert_eq!(all.stdout.lines().count(), 13);
    for (command, word) in [("status", "done"), ("verify", "verified"), ("close", "closed")] {
        let said = tenants.call(&format!("{command} m.toml --db 'tenants/**/*.db'")).expect(0);
        tells(&said, &["12 databases", word]);
    }
    let said = tenants.call("forget labels --db 'tenants/**/*.db'").expect(0);
    tells(&said, &["12 databases forgotten"]);
}

#[test]
fn status_tells_how_far_a_rollout_has_come() {
    let tenants = Tenants::new(3, 1);
    tenants.call("run m.toml --db tenants/0.db").expect(0);
    let said = tenants.call("status m.toml --db 'tenants/**/*.db'").expect(2);
    tells(&said, &["1 database done, 2 not started\n"]);
}

/// Files after the first one with a schema repeat its statements, without the checks.
#[test]
fn files_with_the_same_schema_end_alike_and_keep_their_own_values() {
    let tenants = Tenants::new(0, 1);
    let change = |column: &str, value: &str, rest: &str| {
        format!(
            "[[change]]\nkind = 'column'\ntable = 'k'\ncolumn = '{column}'\ntype = 'TEXT'\n\
             value = '{value}'\n{rest}\n"
        )
    };
    let changes = [
        change("added", "upper(a)", "on_error = 'skip'"),
        change("there", "added || id", ""),
        change("constant", "7", ""),
    ];
    fs::write(tenants.0.path("m.toml"), format!("id = 'labels'\n{}", changes.concat())).unwrap();
    for i in 0..3 {
        let sql = format!(
            "CREATE TABLE k (id TEXT PRIMARY KEY, a, there TEXT) WITHOUT ROWID;
             INSERT INTO k VALUES ('x', 'a{i}', NULL), ('y', 'b', iif({i} = 1, 'mine', NULL))"
        );
        tenants.conn(&format!("tenants/{i}.db")).execute_batch(&sql).unwrap();
    }
    tells(&tenants.run("--threads 1").expect(0), &["3 databases verified"]);
    let of_all = |sql: &str| {
        let read = |conn: Connection| conn.query_row(sql, [], |row| row.get::<_, String>(0));
        [0, 1, 2].map(|i| read(tenants.conn(&format!("tenants/{i}.db"))).unwrap())
    };
    let values = of_all("SELECT group_concat(there || constant) FROM k");
    assert_eq!(values, ["A0x7,By7", "A1x7,mine7", "A2x7,By7"]);
    for sql in [
        "SELECT group_concat(sql) FROM sqlite_schema",
        "SELECT group_concat(json_array(n, column_name, strategy, column_added, reads)) FROM _dotfill_changes",
    ] {
        let [first, second, third] = of_all(sql);
        assert_eq!([&second, &third], [&first; 2]);
    }
    tells(&tenants.call("verify m.toml --db 'tenants/**/*.db'").expect(0), &["3 databases"]);
}

#[test]
fn an_estimate_for_all_looks_at_some() {
    let tenants = Tenants::new(30, 50);
    let said = tenants.call("plan m.toml --db 'tenants/**/*.db' --json").expect(0);
    let summary = summary(&said);
    assert_eq!((&summary["files"], &summary["files_sampled"]), (&30.into(), &20.into()));
    assert_eq!(summary["rows"], 1500.0);
    tells(&tenants.call("plan m.toml --db 'tenants/**/*.db'").expect(0), &["30 in all", "1,500"]);
    tenants.call("init t.a --kind index --db t.db").expect(0);
    tells(&tenants.call("plan t-a-index.toml --db 'tenants/**/*.db'").expect(0), &["1,500"]);
}

#[test]
fn the_summary_of_a_plan_has_the_warnings() {
    let tenants = Tenants::new(3, 5);
    fs::write(tenants.0.path("drop.sql"), "ALTER TABLE t DROP COLUMN a;").unwrap();
    let said = tenants.call("plan drop.sql --db 'tenants/**/*.db' --json").expect(0);
    let summary = summary(&said);
    let mut warnings = summary["warnings"].as_array().unwrap().iter();
    let dropped = warnings.find(|warning| warning["name"] == "dropped-column").unwrap();
    assert_eq!((&dropped["id"], &dropped["files"]), (&"drop".into(), &3.into()));
}

#[test]
fn failures_are_grouped_by_cause_and_stop_nobody_else() {
    let tenants = Tenants::new(10, 20);
    for i in [0, 2, 4] {
        let sql = "DROP TABLE t; CREATE TABLE other (id INTEGER PRIMARY KEY)";
        tenants.conn(&format!("tenants/{i}.db")).execute_batch(sql).unwrap();
    }
    fs::write(tenants.0.path("tenants/6.db"), "no database").unwrap();
    fs::write(tenants.0.path("tenants/empty.db"), "").unwrap();
    let said = tenants.run("--json").expect(2);
    let summary = summary(&said);
    assert_eq!((&summary["files_done"], &summary["files_failed"]), (&6.into(), &4.into()));
    assert_eq!((&summary["files_empty"], &summary["outcome"]), (&1.into(), &"refused".into()));
    let causes = summary["causes"].as_array().unwrap();
    assert_eq!(causes.len(), 2, "{causes:?}");
    assert_eq!((&causes[0]["files"], &causes[0]["cause"]), (&3.into(), &"no table \"t\"".into()));
    tenants.assert_filled("tenants/8.db");
    let said = tenants.run("").expect(2);
    tells(&said, &["6 databases verified, 4 failed, 1 empty", "3  no table \"t\"", "--retry"]);
}

#[test]
fn the_first_ones_decide_whether_the_others_follow() {
    let tenants = Tenants::new(10, 20);
    for i in 0..10 {
        let folder = if i % 2 == 0 { "tenants" } else { "tenants/more" };
        tenants.conn(&format!("{folder}/{i}.db")).execute_batch("DROP TABLE t").unwrap();
    }
    let said = tenants.run("--first 2 --json").expect(2);
    assert_eq!(
        (&summary(&said)["files_failed"], &summary(&said)["files_not_begun"]),
        (&2.into(), &8.into())
    );
    let said = tenants.run("--max-failures 10% --json").expect(2);
    assert!(summary(&said)["files_not_begun"].as_u64().unwrap() > 0);
}

#[test]
fn files_are_named_by_lists_too() {
    let tenants = Tenants::new(4, 20);
    fs::write(tenants.0.path("list"), "tenants/0.db\ntenants/2.db\ntenants/gone.db\n").unwrap();
    let said = tenants.call("run m.toml --db @list --json").expect(2);
    tells(&said, &["tenants/gone.db", "not found"]);
    assert_eq!(
        (&summary(&said)["files_done"], &summary(&said)["files_vanished"]),
        (&2.into(), &1.into())
    );
    tenants.assert_filled("tenants/2.db");
    let none = tenants.call("run m.toml --db 'nowhere/*.db'").expect(2);
    none.says(&["nowhere/*.db", "no database is there"]);
    let one = tenants.call("run m.toml --db t.db --first 3").expect(2);
    one.says(&["--first", "several databases"]);
    tenants.0.shell("mkfifo pipe; head -2 list >pipe & dotfill status --db @pipe").expect(0);
    tenants.0.shell("echo gone.db | dotfill run m.toml --db -").expect(2).says(&["none of its"]);
}

#[test]
fn what_would_reach_only_some_files_is_refused() {
    let tenants = Tenants::new(2, 1);
    tenants.run("--deltas out").expect(2).says(&["--deltas", "one database"]);
}

#[test]
fn a_file_that_others_use_gets_its_turn_later() {
    check_others_go_first("m.toml");
    check_others_go_first("m.sql");
}

#[test]
fn a_small_database_that_is_open_takes_one_transaction_and_rolls_back() {
    let tenants = Tenants::new(2, 300);
    tenants.0.write("m.sql", "ALTER TABLE t ADD label TEXT; UPDATE t SET label = 'l-' || a;");
    let names = ["tenants/0.db", "tenants/more/1.db"];
    let applications = names.map(|name| tenants.conn(name));
    let write = |sql: &str| applications.iter().for_each(|conn| conn.execute_batch(sql).unwrap());
    write("PRAGMA journal_mode = WAL; INSERT INTO t (a) VALUES ('early')");
    let batches = |flags: &str| -> Vec<u64> {
        let ran =
            tenants.call(&format!("run m.sql --db 'tenants/**/*.db' --json {flags}")).expect(0);
        for name in &names {
            tenants.assert_filled(name);
        }
        let lines =
            ran.stdout.lines().take(2).map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.map(|json| json["batches"].as_u64().unwrap()).collect()
    };
    assert_eq!(batches("--max-lock 1m"), [1, 1]);

    write("INSERT INTO t (a, label) VALUES ('late', 'l-late')");
    tenants.call("rollback m.sql --db 'tenants/**/*.db'").expect(0);
    assert!(!names.iter().any(|name| is_filled(&tenants, name)));
    // A file that exceeds the limit is rolled back, and takes the usual way.
    write(
        "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT 20000) INSERT INTO t (a) SELECT x FROM c",
    );
    assert!(batches("--max-lock 1ms").iter().all(|count| *count > 1));
}

fn check_others_go_first(migration: &str) {
    let tenants = Tenants::new(6, 20);
    tenants.0.write("m.sql", "ALTER TABLE t ADD label TEXT; UPDATE t SET label = 'l-' || a;");
    // Somebody is in a transaction, in both journal modes, while the command runs.
    let locked = tenants.conn("tenants/0.db");
    locked.execute_batch("BEGIN IMMEDIATE; INSERT INTO t (a) VALUES ('late')").unwrap();
    let wal = tenants.conn("tenants/2.db");
    wal.execute_batch("PRAGMA journal_mode = WAL; INSERT INTO t (a) VALUES ('early')").unwrap();
    let said = std::thread::scope(|scope| {
        let running = scope
            .spawn(|| tenants.call(&format!("run {migration} --db 'tenants/**/*.db' --threads 1")));
        // A connection would make the last database one that is in use too.
        eventually("the others are done", || {
            let bytes = fs::read(tenants.0.path("tenants/more/5.db")).unwrap();
            String::from_utf8_lossy(&bytes).contains("label")
        });
        locked.execute_batch("COMMIT").unwrap();
        drop(locked);
        running.join().unwrap()
    });
    tells(&said.expect(0), &["6 databases verified"]);
    drop(wal);
    tenants.assert_filled("tenants/0.db");
    tenants.assert_filled("tenants/2.db");
}

pub fn is_filled(tenants: &Tenants, name: &str) -> bool {
    let columns = "SELECT count(*) FROM pragma_table_info('t') WHERE name = 'label'";
    let there: rusqlite::Result<i64> = tenants.conn(name).query_row(columns, [], |row| row.get(0));
    there.is_ok_and(|there| there == 1)
}
