//! `run FOLDER` in place of another tool's `migrate`: that tool's order, history rows and refusals.
//!
//! dbmate and Drizzle run for real. The rows of the other tools are those that their sources write, and the checksums
//! were computed with Python's `hashlib` and `zlib`.

use std::process::Command;

use crate::scene::{Output, Scene};

const CREATE: &str = "CREATE TABLE p (n INTEGER);\nINSERT INTO p VALUES (5);\n";
const ADD: &str = "UPDATE p SET n = n + 1;\n";
const SCALE: &str = "UPDATE p SET n = n * 10;\n";

/// A folder `m` of migrations, and a database `t.db` that does not exist yet.
pub struct Project(pub Scene);

impl Project {
    pub fn new(files: &[(&str, &str)]) -> Self {
        let project = Self(Scene::with_rows(1));
        std::fs::remove_file(project.0.path("t.db")).unwrap();
        for (name, text) in files {
            project.write(name, text);
        }
        project
    }

    pub fn write(&self, name: &str, text: &str) {
        let path = self.0.path("m").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    pub fn call(&self, command: &str) -> Output {
        self.0.shell(&format!("dotfill {command} --db t.db"))
    }

    pub fn sql(&self, sql: &str) {
        self.0.conn().execute_batch(sql).unwrap();
    }

    /// A column of text, with commas between its rows.
    pub fn read(&self, sql: &str) -> String {
        let sql = format!("WITH q(x) AS ({sql}) SELECT coalesce(group_concat(x), '') FROM q");
        self.0.conn().query_row(&sql, [], |row| row.get(0)).unwrap()
    }

    pub fn value(&self) -> i64 {
        self.0.number("SELECT n FROM p")
    }

    /// Runs a shell command with the real tools.
    fn tool(&self, command: &str) -> Output {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/migrators");
        let root = Output::new(&Command::new(script).output().unwrap()).expect(0).stdout;
        let (root, path) = (root.trim(), std::env::var("PATH").unwrap());
        self.0.shell(&format!(
            "export NODE_PATH='{root}/node_modules' PATH='{root}/node_modules/.bin:{path}'; {command}"
        ))
    }
}

fn dbmate_file(up: &str, down: &str) -> String {
    format!("-- migrate:up\n{up}\n-- migrate:down\n{down}\n")
}

#[test]
#[ignore = "slow"]
fn dbmate_and_dotfill_are_used_in_turn() {
    let project = Project::new(&[("1_p.sql", &dbmate_file(CREATE, "DROP TABLE p;"))]);
    let dbmate =
        |command| project.tool(&format!("dbmate -u sqlite:t.db -d m --no-dump-schema {command}"));
    dbmate("up").expect(0);
    project.write("2_scale.sql", &dbmate_file(SCALE, "UPDATE p SET n = n / 10;"));
    project.call("status m").expect(4);
    project.call("run m").expect(0);
    project.call("status m").expect(0);
    dbmate("status --exit-code").expect(0);
    assert_eq!(project.value(), 50);
    dbmate("rollback").expect(0);
    project.call("rollback 2-scale").expect(2).says(&["already reverted"]);
    project.call("run m").expect(0);
    assert_eq!(project.value(), 50, "it runs again after the tool has reverted it");
    project.call("rollback 2-scale").expect(0);
    dbmate("status --exit-code").expect(1);
    dbmate("up").expect(0);
    project.call("run m").expect(0);
    assert_eq!(project.value(), 50);
}

#[test]
#[ignore = "slow"]
fn drizzle_and_dotfill_are_used_in_turn() {
    let journal = |tags: &[&str]| {
        let entries =
            tags.iter().zip(1..).map(|(tag, n)| serde_json::json!({ "tag": tag, "when": n }));
        serde_json::json!({ "entries": entries.collect::<Vec<_>>() }).to_string()
    };
    let create = CREATE.replacen(';', ";--> statement-breakpoint", 1);
    let project = Project::new(&[("c.sql", &create), ("b.sql", ADD), ("a.sql", SCALE)]);
    let migrate = "node -e \"require('drizzle-orm/libsql/migrator').migrate(\
                   require('drizzle-orm/libsql').drizzle('file:t.db'), { migrationsFolder: 'm' })\"";
    project.write("meta/_journal.json", &journal(&["c", "b"]));
    project.call("run m --create").expect(0);
    project.write("meta/_journal.json", &journal(&["c", "b", "a"]));
    project.tool(migrate).expect(0);
    project.call("run m").expect(0);
    assert_eq!(project.value(), 60);
    project.call("rollback m").expect(2).says(&["migration a", "applied without dotfill"]);
    project.write("a.sql", ADD);
    project.call("run m").expect(2).says(&["a.sql", "edited"]);
}

/// Runs three files on a new database, and rolls the last one back. `history` shows the tool's rows.
fn runs_in_order(files: &[(&str, &str)], history: &str, [all, rolled_back]: [&str; 2]) -> Project {
    let project = Project::new(files);
    project.call("run m").expect(2).says(&["--create"]);
    for _ in 0..2 {
        project.call("run m --create --reversible").expect(0);
        assert_eq!((project.value(), project.read(history).as_str()), (60, all));
    }
    project.call(&format!("rollback m/{}", files[2].0)).expect(0);
    assert_eq!((project.value(), project.read(history).as_str()), (6, rolled_back));
    project
}

#[test]
fn goose_stops_at_code_and_at_a_missed_version() {
    let [create, add, scale] = [CREATE, ADD, SCALE].map(|up| format!("-- +goose Up\n{up}"));
    let files = [("1_a.sql", &*create), ("9_b.sql", &add), ("10_c.sql", &scale)];
    let history = "SELECT version_id FROM goose_db_version WHERE is_applied";
    let project = runs_in_order(&files, history, ["0,1,9,10", "0,1,9"]);
    project.write("11_code.go", "package migrations");
    project.write("12_d.sql", &add);
    project.call("run m").expect(2).says(&["11_code.go", "not SQL"]);
    assert_eq!(project.value(), 60);
    project.sql("INSERT INTO goose_db_version (version_id, is_applied) VALUES (11, 1)");
    project.call("run m").expect(0);
    project.write("5_late.sql", &scale);
    project.call("run m").expect(2).says(&["5_late.sql", "later version 12"]);
    assert_eq!(project.value(), 61);
}

#[test]
fn golang_migrate_has_one_row() {
    let files = [("1_a.up.sql", CREATE), ("9_b.up.sql", ADD), ("10_c.up.sql", SCALE)];
    let project = runs_in_order(&files, "SELECT version FROM schema_migrations", ["10", "9"]);
    project.call("rollback m/1_a.up.sql").expect(2).says(&["later migration"]);
    project.sql("UPDATE schema_migrations SET dirty = 1");
    project.call("run m").expect(2).says(&["dirty", "migrate force"]);
    assert_eq!(project.value(), 6);
}

#[test]
fn sqlx_has_checksums() {
    let files = [
        ("1_a.sql", CREATE),
        ("9_b.sql", ADD),
        ("10_c_d.sql", SCALE),
        ("../Cargo.toml", "sqlx = '1'"),
    ];
    let history = "SELECT description || ' ' || substr(hex(checksum), 1, 8) FROM _sqlx_migrations WHERE version > 1";
    let project = runs_in_order(&files, history, ["b 1E952C5F,c d 293E982C", "b 1E952C5F"]);
    project.write("9_b.sql", &ADD.replace('\n', "\r\n"));
    project.call("plan m").expect(0);
    project.write("9_b.sql", SCALE);
    project.call("run m").expect(2).says(&["9_b.sql", "edited"]);
}

#[test]
fn diesel_ignores_dashes_and_foreign_keys() {
    let orphan = format!(
        "CREATE TABLE c (k REFERENCES c2 (k)); CREATE TABLE c2 (k PRIMARY KEY); INSERT INTO c VALUES (1); {ADD}"
    );
    let files = [
        ("00000_a/up.sql", CREATE),
        ("20250101_b/up.sql", &orphan),
        ("2025-02-01_c/up.sql", SCALE),
    ];
    let history = "SELECT version FROM __diesel_schema_migrations";
    runs_in_order(&files, history, ["00000,20250101,20250201", "00000,20250101"]);
}

#[test]
fn a_pragma_that_the_tool_ignores_deletes_no_child() {
    let schema =
        "CREATE TABLE p (n INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p ON DELETE CASCADE);
        INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)";
    for (option, flag, code, children) in
        [("", "", 2, "1"), ("", "--foreign-keys on", 0, "0"), ("transaction:false", "", 0, "0")]
    {
        let file = format!(
            "-- migrate:up {option}\nPRAGMA foreign_keys = ON; DELETE FROM p;\n-- migrate:down\n"
        );
        let project = Project::new(&[("1_a.sql", &file)]);
        project.sql(schema);
        project.call(&format!("run m {flag}")).expect(code);
        assert_eq!(project.read("SELECT count(*) FROM c"), children, "{option}{flag}");
    }
}

#[test]
fn plan_reviews_every_file_of_a_new_database() {
    let project = Project::new(&[
        ("1_a.sql", "CREATE TABLE p (n, fax); CREATE TABLE audit (n);"),
        ("2_b.sql", "ALTER TABLE p DROP COLUMN fax;"),
        ("3_c.sql", "DROP TABLE audit;"),
    ]);
    project.call("plan m --create").expect(0).prints("on t.db");
    assert!(!project.0.path("t.db").exists());

    project.call("run m/1_a.sql --create").expect(0);
    project.0.shell("mkdir all; cp t.db all/1.db; cp t.db all/2.db").expect(0);
    for db in ["t.db", "all"] {
        let said = project.0.shell(&format!("dotfill plan m --deny all --db {db}")).expect(6);
        assert!(
            ["dropped-column", "dropped-table"].iter().all(|name| said.stdout.contains(name)),
            "{said:?}"
        );
    }
}

#[test]
fn prisma_sorts_as_text_and_stops_at_a_failure() {
    let files = [
        ("0_init/migration.sql", CREATE),
        ("20240105093000_b/migration.sql", ADD),
        ("20240301_c/migration.sql", SCALE),
        ("migration_lock.toml", "provider = 'sqlite'"),
    ];
    let history = "SELECT substr(checksum, 1, 8) FROM _prisma_migrations \
                   WHERE migration_name > '1' AND finished_at > 1e12 AND length(id) = 36";
    let project = runs_in_order(&files, history, ["d67db8f7,b1e74745", "d67db8f7"]);
    project.sql("INSERT INTO _prisma_migrations (id, checksum, migration_name) VALUES (1, '', '20240301_c')");
    project.call("run m").expect(2).says(&["20240301_c", "prisma migrate resolve"]);
    project.sql("UPDATE _prisma_migrations SET rolled_back_at = 1 WHERE id = '1'");
    project.call("run m").expect(0);
    assert_eq!(project.value(), 60);
}

#[test]
fn flyway_repeats_an_edited_repeatable_file() {
    let files = [
        ("V2__a.sql", CREATE),
        ("V2_1__b_c.sql", ADD),
        ("R__d.sql", SCALE),
        ("U2__a.sql", "DROP TABLE p"),
    ];
    let history = "SELECT concat_ws(' ', version, description, checksum) FROM flyway_schema_history WHERE installed_rank > 1";
    let project =
        runs_in_order(&files, history, ["2.1 b c -1110960716,d 1898727762", "2.1 b c -1110960716"]);
    project.call("run m").expect(0);
    project.write("R__d.sql", ADD);
    project.call("run m").expect(0);
    assert_eq!(project.value(), 61);
    project.write("V3__e.sql", "UPDATE p SET n = '${start}';");
    project.call("run m").expect(2).says(&["${start}"]);
}

#[test]
fn a_file_that_ran_alone_gets_its_row_and_an_old_file_is_not_read() {
    let old = dbmate_file(".load unsupported", "");
    let project = Project::new(&[("1_old.sql", &old), ("2_scale.sql", &dbmate_file(SCALE, ""))]);
    project.sql(&format!("{CREATE} CREATE TABLE schema_migrations (version); INSERT INTO schema_migrations VALUES ('1')"));
    project.call("run m/2_scale.sql --close").expect(0);
    project.call("run m/*").expect(0);
    assert_eq!(
        (project.value(), project.read("SELECT * FROM schema_migrations").as_str()),
        (50, "1,2")
    );
}

#[test]
fn an_unknown_history_is_not_replayed() {
    for head in ["", "-- migrate:up\n"] {
        let [create, scale, add] = ["DROP TABLE IF EXISTS p; CREATE TABLE p (n);", SCALE, ADD]
            .map(|up| format!("{head}{up}"));
        let project = Project::new(&[
            ("1_a.sql", &create),
            ("2_b.sql", &scale),
            ("3_c.sql", &add),
            ("4_d.sql", &add),
        ]);
        project.sql(CREATE);
        project.call("run m").expect(2).says(&["1_a.sql", "--baseline"]);
        project.call("run m --baseline 7").expect(2);
        project.call("run m --baseline 2_b.sql").expect(0);
        assert_eq!(project.value(), 5);
        project.call("run m").expect(0);
        project.call("verify m").expect(0);
        assert_eq!(project.value(), 7, "identical files both run");
    }
}

#[test]
fn a_given_statement_records_the_file() {
    let project = Project::new(&[("a.sql", SCALE)]);
    project.sql(&format!("{CREATE} CREATE TABLE h (name)"));
    let run = "run m/a.sql --record 'INSERT INTO h VALUES (1)' --unrecord 'DELETE FROM h'";
    for _ in 0..2 {
        project.call(run).expect(0);
        assert_eq!((project.value(), project.read("SELECT * FROM h").as_str()), (50, "1"));
    }
    project.write("a.down.sql", "UPDATE p SET n = n / 10;");
    project.call("rollback a").expect(0);
    assert_eq!((project.value(), project.read("SELECT * FROM h").as_str()), (5, ""));
}
