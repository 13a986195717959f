//! `--atomic-if-cheaper` takes the cut-over where batches would write far more, and only there.

use rusqlite::Connection;
use serde_json::Value;

use super::program::Program;
use super::scene::{assert_same, connect, contents, seed_count};

/// The indexed `email` is in another order than the rows.
const USERS: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT, visits INTEGER, note TEXT);
    INSERT INTO users SELECT value, printf('%08X@Example.com', value * 2654435761 % 4294967296), 0, 'a'
      FROM generate_series(1, 20000);
    CREATE INDEX by_email ON users (email);";
const LOWER: &str = "UPDATE users SET email = lower(email);";
const FLAG: &str = "--atomic-if-cheaper";

/// A database that the application has open.
struct Site {
    program: Program,
    application: Connection,
}

impl Site {
    fn new(more_schema: &str, sql: &str) -> Self {
        let program = Program::new(&format!("{USERS} {more_schema}"));
        program.write("m.sql", sql);
        let application = connect(&program.path("a.db"));
        application.execute_batch("SELECT 1 FROM users WHERE 0").unwrap();
        Self { program, application }
    }

    #[track_caller]
    fn json(&self, code: i32, command: &str) -> Value {
        self.program.ends(code, &format!("{command} --json")).json()
    }

    fn count_unconverted(&self) -> String {
        self.program.ask("SELECT count(*) FROM users WHERE email <> lower(email)")
    }
}

#[test]
fn an_indexed_column_is_written_about_once() {
    let site = Site::new("", LOWER);
    let before = contents(&site.program.path("a.db"));
    let size = std::fs::metadata(site.program.path("a.db")).unwrap().len();
    let result = site.json(0, &format!("run m.sql {FLAG}"));
    assert_eq!(result["way"], "cut-over", "{result}");
    assert!(result["bytes_written"].as_u64().unwrap() < 6 * size, "{size}: {result}");
    assert_eq!(site.count_unconverted(), "0");
    site.program.ends(0, "rollback m.sql --hold-ms 200");
    assert_same(&contents(&site.program.path("a.db")), &before, &LOWER);
}

#[test]
fn only_a_copy_that_is_allowed_safe_and_far_cheaper_is_planned() {
    let tags = "CREATE TABLE tags (email TEXT PRIMARY KEY)";
    let ranking = "UPDATE users SET email = (SELECT max(email) FROM (SELECT email FROM users LIMIT 3)) || lower(email)";
    for (schema, sql, flags, way, warning) in [
        ("", LOWER, "", "in place", "with --atomic"),
        ("", LOWER, FLAG, "cut-over", ""),
        (tags, "INSERT INTO tags SELECT email FROM users", FLAG, "cut-over", ""),
        ("", "UPDATE users SET note = 'b'", FLAG, "in place", ""),
        ("", "UPDATE users SET email = lower(email) WHERE id % 1000 = 1", FLAG, "in place", ""),
        ("", LOWER, "--atomic-if-cheaper --drop-anyway", "in place", "with --atomic"),
        ("ALTER TABLE users ADD photo BLOB", LOWER, FLAG, "in place", "BLOB handle"),
        ("", ranking, FLAG, "in place", "could not catch up"),
    ] {
        let plan = Site::new(schema, sql).json(0, &format!("plan m.sql {flags}"));
        assert_eq!(plan["way"], way, "{sql} {flags}");
        let warnings = plan["warnings"].as_array().unwrap().iter();
        let found: Vec<_> = warnings.filter(|one| one["name"] == "write-amplification").collect();
        assert_eq!(found.len(), usize::from(!warning.is_empty()), "{sql} {flags}: {found:?}");
        assert!(found.iter().all(|one| one.to_string().contains(warning)), "{found:?}");
    }
    Site::new("", LOWER).program.refuses("plan", &format!("m.sql {FLAG} --in-place"), &[FLAG]);
}

#[test]
fn a_stopped_job_continues_in_the_way_in_which_it_began() {
    for (first, second, way, unconverted) in
        [(FLAG, "", "cut-over", "0"), ("", FLAG, "in place", "1")]
    {
        let site = Site::new("", LOWER);
        assert_eq!(site.json(4, &format!("run m.sql --stage 5 {first}"))["way"], way);
        site.application.execute_batch("UPDATE users SET email = 'LATE' WHERE id = 19000").unwrap();
        assert_eq!(site.json(0, &format!("plan m.sql {second}"))["way"], way);
        assert_eq!(site.json(0, &format!("run m.sql --hold-ms 200 {second}"))["way"], way);
        assert_eq!(site.count_unconverted(), unconverted, "{first}");
    }
}

#[test]
fn each_file_of_a_folder_gets_the_way_that_its_plan_names() {
    let site = Site::new("CREATE TABLE settings (name TEXT)", "");
    site.program.write("all/1.sql", "ALTER TABLE settings ADD COLUMN value TEXT;");
    site.program.write("all/2.sql", LOWER);
    site.program.write("all/3.sql", "CREATE TABLE more (n);");
    for command in ["plan", "run"] {
        let result = site.json(0, &format!("{command} all {FLAG}"));
        let ways = result["migrations"].as_array().unwrap().iter().map(|file| &file["way"]);
        assert_eq!(ways.collect::<Vec<_>>(), ["in place", "cut-over", "in place"], "{result}");
    }
}

#[test]
fn the_library_has_the_option() {
    let site = Site::new("", LOWER);
    let migration = dotfill::Migration::load(&site.program.path("m.sql")).unwrap();
    let options = dotfill::Options::new().atomic_if_cheaper(true).batch_rows_max(30);
    let reports = dotfill::run_all(site.program.path("a.db"), &[migration], &options).unwrap();
    assert_eq!(reports[0].script.as_ref().unwrap().way.as_deref(), Some("cut-over"));
    assert_eq!(site.count_unconverted(), "0");
}

/// A cut-over gives the result of the plain file after the application's writes.
#[test]
fn random_files_end_as_with_atomic() {
    for seed in 0..seed_count(3) {
        let drawn = blake3::hash(&seed.to_le_bytes());
        let draw = |at: usize, count: usize| usize::from(drawn.as_bytes()[at]) % count;
        let before = ["", "ALTER TABLE users ADD day; UPDATE users SET day = id % 7;"][draw(0, 2)];
        let value = ["lower(email)", "substr(email, 3) || visits", "NULL"][draw(1, 3)];
        let condition = ["1", "id % 3 > 0", "email > '4'"][draw(2, 3)];
        let sql = format!("{before} UPDATE users SET email = {value} WHERE {condition};");
        let writes = format!(
            "UPDATE users SET visits = 5, email = 'X' || id WHERE id % 256 = {};
            DELETE FROM users WHERE id % 256 = {}; INSERT INTO users VALUES (30001, 'NEW', 1, '')",
            draw(3, 256),
            draw(4, 256)
        );
        let [ours, plain] = [(); 2].map(|()| Site::new("", &sql));
        ours.json(4, &format!("run m.sql {FLAG} --stage {}", 5 + draw(5, 50)));
        ours.application.execute_batch(&writes).unwrap();
        let result = ours.json(0, &format!("run m.sql {}", ["", FLAG][draw(6, 2)]));
        assert_eq!(result["way"], "cut-over", "seed {seed}: {sql}");
        plain.application.execute_batch(&format!("{writes}; {sql}")).unwrap();
        let [ours, plain] = [&ours, &plain].map(|site| contents(&site.program.path("a.db")));
        assert_same(&ours, &plain, &format!("seed {seed}: {sql}"));
    }
}
