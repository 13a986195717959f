//! A folder of migrations, or several files: in name order, each once, and a failure stops the rest.

use serde_json::Value;

use crate::many::many_files_are_done_side_by_side::{Tenants, summary, tells};
use crate::scene::Scene;

/// Three migrations in `steps/`, each of which reads the column of the one before.
fn write_steps(folder: &Scene) {
    std::fs::create_dir(folder.path("steps")).unwrap();
    for (file, column, value) in
        [("1", "b", "a || ''"), ("2", "c", "json(b)"), ("10", "d", "c || '!'")]
    {
        let change = format!("kind = 'column'\ntable = 't'\ncolumn = '{column}'\ntype = 'TEXT'");
        let text = format!("id = '{column}'\n[[change]]\n{change}\nvalue = \"{value}\"\n");
        folder.write(&format!("steps/{file}.toml"), text);
    }
    folder.write("steps/migration_lock.toml", "provider = \"sqlite\"\n");
}

fn ids(json: &Value) -> Vec<&str> {
    json["migrations"].as_array().unwrap().iter().map(|one| one["id"].as_str().unwrap()).collect()
}

#[test]
fn every_command_takes_the_folder() {
    let folder = Scene::with_rows(5);
    write_steps(&folder);
    let call = |command: &str| folder.shell(&format!("dotfill {command} --db t.db"));
    tells(&call("plan steps").expect(0), &["\"b\"", "c: cannot be estimated until"]);
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema"), 1, "nothing is written");
    call("run steps/1.toml --close").expect(0);
    tells(&call("status steps").expect(4), &["not started: c, d"]);
    assert_eq!(ids(&call("run steps/* --json").expect(0).json()), ["b", "c", "d"]);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE d = a || '!'"), 5);
    let again = call("run steps").expect(0).stdout;
    assert_eq!(again, "b: closed earlier\nc: finished earlier\nd: finished earlier\n");
    for verb in ["plan", "status", "wait", "verify"] {
        assert_eq!(ids(&call(&format!("{verb} steps --json")).expect(0).json()), ["b", "c", "d"]);
    }
    let back = call("rollback steps/2.toml steps/10.toml --json").expect(0).json();
    assert_eq!(ids(&back), ["d", "c"]);
    assert_eq!(folder.number("SELECT count(c) + count(d) FROM t"), 0);
    call("forget steps").expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM sqlite_schema"), 1);
}

#[test]
fn a_bad_file_is_refused_before_the_first_one_runs() {
    let folder = Scene::with_rows(5);
    write_steps(&folder);
    let run = "dotfill run steps --db t.db";
    folder.shell(&format!("cp steps/1.toml steps/11.toml; {run}")).expect(2).says(&["same id"]);
    folder.shell(&format!("echo 'id = ' > steps/11.toml; {run}")).expect(2).says(&["11.toml:1"]);
    folder.shell("mkdir none; dotfill run none --db t.db").expect(2).says(&["no migration file"]);
    assert_eq!(folder.number("SELECT count(*) FROM pragma_table_info('t')"), 2);
}

#[test]
fn a_failure_stops_the_later_migrations_of_its_database_only() {
    let tenants = Tenants::new(3, 5);
    write_steps(&tenants.0);
    let broken = || tenants.conn("tenants/2.db");
    broken().execute("UPDATE t SET a = '{' WHERE id = 4", []).unwrap();
    let said = tenants.call("run steps --db 'tenants/**/*.db'").expect(1);
    tells(&said, &["2 databases verified, 1 failed", "malformed JSON", "tenants/2.db, row (4)"]);
    assert!(
        broken().prepare("SELECT b FROM t").is_ok() && broken().prepare("SELECT d FROM t").is_err()
    );
    broken().execute("UPDATE t SET a = '4' WHERE id = 4", []).unwrap();
    let said = tenants.call("run steps --db 'tenants/**/*.db' --retry --json").expect(0);
    assert_eq!(summary(&said)["files_unchanged"], 2);
    assert_eq!(
        broken().query_row("SELECT d FROM t WHERE id = 4", [], |row| row.get(0)),
        Ok("4!".to_owned())
    );
    tells(&tenants.call("close steps --db 'tenants/**/*.db'").expect(0), &["3 databases closed"]);
}

#[test]
fn an_id_is_not_taken_for_a_folder_of_the_same_name() {
    let folder = Scene::with_rows(5);
    folder.run("run", &[]).expect(0);
    folder.shell("mkdir labels; dotfill close labels --db t.db").expect(0);
}

#[test]
#[ignore = "slow"]
fn sql_files_of_other_tools_run_once_on_each_database() {
    // With the default limit, the load of the machine decides whether the files fit one transaction.
    check_files_of_other_tools("60s", false);
    check_files_of_other_tools("0ms", true);
}

fn check_files_of_other_tools(max_lock: &str, cuts_over: bool) {
    let tenants = Tenants::new(2, 5);
    tenants.0.shell("mkdir -p steps/2_double steps/3_note").expect(0);
    for (name, text) in [
        ("1_add.up.sql", "ALTER TABLE t ADD n INTEGER; UPDATE t SET n = id;"),
        ("1_add.down.sql", "DROP TABLE t;"),
        ("2_double/up.sql", "UPDATE t SET n = n * 2;"),
        ("2_double/down.sql", "DROP TABLE t;"),
        ("3_note/migration.sql", "UPDATE t SET n = n + 1;"),
    ] {
        tenants.0.write(&format!("steps/{name}"), text);
    }
    let sums = || {
        let sum = |db| tenants.conn(db).query_row("SELECT sum(n) FROM t", [], |row| row.get(0));
        ["tenants/0.db", "tenants/more/1.db"].map(|db| sum(db).unwrap_or(-1))
    };
    assert_eq!(
        summary(&tenants.call("plan steps --db 'tenants/**/*.db' --json").expect(0))["rows"],
        30.0
    );
    tenants.call("run steps/1_add.up.sql --db tenants/0.db").expect(0);
    let run = format!("run --max-lock {max_lock}");
    for command in [&run, "run --recheck", "status", "wait", "verify"] {
        tells(
            &tenants.call(&format!("{command} steps --db 'tenants/**/*.db'")).expect(0),
            &["2 databases"],
        );
        assert_eq!(sums(), [35, 35], "{command}");
    }

    // The newest file has no down migration, and those of the others must not run.
    tenants.call("rollback steps --db 'tenants/**/*.db'").expect(2);
    assert_eq!(sums(), [35, 35]);
    if !cuts_over {
        tenants.0.write("steps/3_note/down.sql", "UPDATE t SET n = n - 1;");
        tenants.call("rollback steps --db 'tenants/**/*.db'").expect(0);
        assert_eq!(sums(), [30, 30]);
    }
}
