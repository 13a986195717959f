//! `ensure` as a guard in a sequence of migrations, under the migrators' advisory lock.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::common::eventually;
use crate::database::{Database, UNIQUE};
use crate::server::{binaries, shared};
use crate::sql::Sql;

const PAGE: &str = include_str!("../../src/guide/reference/postgres.md");

/// Notes, in the transaction that records a version, whether the index of that step is valid.
const WITNESS: &str = "CREATE TABLE seen (step text, is_valid bool);
  CREATE FUNCTION witness() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO seen SELECT NEW.step, (SELECT indisvalid FROM pg_index
      WHERE indexrelid = to_regclass('i' || substring(NEW.step FROM '[0-9]')));
    RETURN NEW; END $$;
  CREATE TRIGGER witness AFTER INSERT ON versions FOR EACH ROW EXECUTE FUNCTION witness();";

/// The block of the page that begins with these words.
fn block(start: &str) -> &'static str {
    let mut bodies = PAGE.split("```").filter_map(|block| Some(block.split_once('\n')?.1));
    bodies.find(|body| body.starts_with(start)).unwrap()
}

/// Runs eight migrators of the first recipe at once, and returns whether each has succeeded.
fn migrate(scene: &Database, folder: &Path) -> Vec<bool> {
    migrate_with(block("for step in"), scene, folder)
}

fn migrate_with(script: &str, scene: &Database, folder: &Path) -> Vec<bool> {
    let program = Path::new(env!("CARGO_BIN_EXE_dotfill")).parent().unwrap();
    let path = std::env::var("PATH").unwrap();
    let path = format!("{}:{}:{path}", program.display(), binaries().display());
    let start = |_| {
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(folder).stdin(Stdio::null());
        command.env("PATH", &path).env("DATABASE_URL", &scene.url).spawn().unwrap()
    };
    let migrators: Vec<_> = (0..8).map(start).collect();
    migrators.into_iter().map(|mut one| one.wait().unwrap().success()).collect()
}

#[test]
#[ignore = "slow"]
fn the_recipe_of_the_manual_stops_eight_migrators_at_the_step_that_fails() {
    let (scene, folder) = (Database::new(UNIQUE), tempfile::tempdir().unwrap());
    fs::create_dir(folder.path().join("migrations")).unwrap();
    fs::write(folder.path().join("migrate.psql"), block("-- migrate.psql")).unwrap();
    for n in 0..10 {
        // Each step needs the column of the one before it.
        let source = if n == 0 { "id".to_owned() } else { format!("c{}", n - 1) };
        let key = if n == 6 { "lower(email)".to_owned() } else { format!("c{n}") };
        let step = format!(
            "{} ALTER TABLE users ADD COLUMN IF NOT EXISTS c{n} int; UPDATE users SET c{n} = {source};
             CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS i{n} ON users ({key});",
            if n == 0 { WITNESS } else { "" }
        );
        fs::write(folder.path().join(format!("migrations/{n}.sql")), step).unwrap();
    }
    scene.sql.run("DELETE FROM users WHERE id > 50; INSERT INTO users VALUES (0, 'USER7@example')");
    let recorded = "SELECT string_agg(substring(step FROM '[0-9]'), '' ORDER BY step),
      bool_and(is_valid IS TRUE) FROM versions FULL JOIN seen USING (step)";

    assert_eq!(migrate(&scene, folder.path()), [false; 8]);
    assert_eq!(scene.sql.run(recorded), [["012345", "t"]]);
    assert!(scene.sql.try_run("SELECT c7 FROM users").is_err(), "nobody has gone further");
    assert!(shared().statements(&scene.database, "CONCURRENTLY \"i6\"") > 0, "ensure has tried it");

    scene.sql.run("DELETE FROM users WHERE id = 0");
    assert_eq!(migrate(&scene, folder.path()), [true; 8]);
    assert_eq!(scene.sql.run(recorded), [["0123456789", "t"]]);
    assert_eq!(shared().statements(&scene.database, "deadlock detected"), 0);
}

#[test]
fn the_recipe_for_psql_runs_no_step_with_a_down_section() {
    let (scene, folder) = (Database::new(UNIQUE), tempfile::tempdir().unwrap());
    fs::create_dir(folder.path().join("migrations")).unwrap();
    fs::write(folder.path().join("migrate.psql"), block("-- migrate.psql")).unwrap();
    for marker in [
        "-- migrate:down",
        "-- +goose Down",
        "-- !Downs",
        "--//@UNDO",
        "---- create above / drop below ----",
    ] {
        let step = format!("SELECT 1;\n{marker}\nALTER TABLE users DROP gone;");
        fs::write(folder.path().join("migrations/1.sql"), step).unwrap();
        assert_eq!(migrate(&scene, folder.path()), [false; 8]);
        assert_eq!(
            scene.sql.cell("SELECT count(gone) + (SELECT count(*) FROM versions) FROM users"),
            "0"
        );
    }
}

#[test]
#[ignore = "slow"]
fn the_recipe_for_dbmate_starts_no_instance_without_the_index() {
    let (scene, folder) = (Database::new(UNIQUE), tempfile::tempdir().unwrap());
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    let step = |name: &str, up: &str| {
        let text =
            format!("-- migrate:up transaction:false\n{up};\n-- migrate:down\nDROP TABLE users;\n");
        write(&format!("db/migrations/{name}.sql"), &text);
    };
    fs::create_dir_all(folder.path().join("db/migrations")).unwrap();
    write("dbmate.psql", block("-- dbmate.psql"));
    write("steps.sh", block("# steps.sh"));
    step("10_check", "ALTER TABLE users ADD CONSTRAINT late CHECK (id > 5) NOT VALID");
    step(
        "20_index",
        "CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS users_email ON users (lower(email))",
    );
    step("30_name", "ALTER TABLE users ADD name text");
    scene.sql.run("INSERT INTO users VALUES (0, 'USER7@example')");
    let tools =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/migrators")).output().unwrap();
    assert!(tools.status.success(), "{tools:?}");
    let script = format!(
        "PATH='{}/node_modules/.bin':$PATH PGSSLMODE=disable psql \"$DATABASE_URL\" -Xq -f dbmate.psql",
        str::from_utf8(&tools.stdout).unwrap().trim()
    );
    let recorded = || {
        scene.sql.cell("SELECT string_agg(version, ' ' ORDER BY version) FROM schema_migrations")
    };

    assert_eq!(migrate_with(&script, &scene, folder.path()), [false; 8]);
    assert_eq!(recorded(), "10 20", "dbmate has recorded the step whose index failed");
    scene.sql.run("DELETE FROM users WHERE id = 0");
    assert_eq!(migrate_with(&script, &scene, folder.path()), [true; 8]);
    assert_eq!([recorded(), scene.valid()], ["10 20 30", "t"]);

    step("15_merged_late", "SELECT 1");
    assert_eq!(migrate_with(&script, &scene, folder.path()), [false; 8]);
    assert_eq!(recorded(), "10 20 30", "only the newest step may be unchecked");
}

#[test]
fn a_wait_for_a_migrator_that_waits_for_the_lock_is_named_with_its_remedy() {
    for (statement, before) in [
        ("CREATE INDEX i ON users (email)", ""),
        ("ALTER TABLE users ADD CONSTRAINT c CHECK (id > 0)", "SELECT FROM users;"),
        ("CREATE INDEX i ON users (email)", "LOCK users IN SHARE MODE;"),
    ] {
        let mut scene = Database::new(UNIQUE);
        scene.sql_file(statement);
        scene.sql.run("SELECT pg_advisory_lock(42)");
        let second = Sql::open(&scene.url);
        let pid = second.cell("SELECT pg_backend_pid()");
        let second = second.start(&format!("BEGIN; {before} SELECT pg_advisory_lock(42); COMMIT"));
        let waits = format!("SELECT count(*) FROM pg_locks WHERE pid = {pid} AND NOT granted");
        eventually("the second migrator waits", || scene.sql.cell(&waits) == "1");
        // The second caller may find the first one's build.
        let callers = [(); 2].map(|()| {
            let mut caller = scene.start(&["--timeout", "1m"]);
            caller.wait_for(&format!("waits for pid {pid}, which waits for an advisory lock"));
            caller.wait_for("pg_try_advisory_lock");
            caller
        });
        scene.sql.run("SELECT pg_advisory_unlock(42)");
        assert_eq!(second.join().unwrap(), Ok(()));
        callers.into_iter().for_each(|caller| drop(caller.end().expect_complete()));
    }
}

#[test]
fn an_advisory_lock_that_holds_no_build_up_is_not_mentioned() {
    let scene = Database::new(UNIQUE);
    let writer = scene.writer();
    writer.run("SELECT pg_advisory_lock(42)");
    assert!(!scene.time_out(1500, "waits for pid").stderr.contains("deadlock"));
}
