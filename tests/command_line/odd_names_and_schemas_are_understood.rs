//! Names, files and schemas that look like something else.

use crate::teams_keep_their_migration_tool::Project;

const TABLE: &str = "CREATE TABLE p (n, note);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 200) INSERT INTO p SELECT i, 'a' FROM c";
const OURS: &str = "SELECT name FROM sqlite_schema WHERE name GLOB '_dotfill*' ORDER BY name";

fn project(sql: &str) -> Project {
    let project = Project::new(&[("a.sql", sql)]);
    project.sql(TABLE);
    project
}

#[test]
fn doctor_finds_the_triggers_of_a_sql_file_whose_tables_are_gone() {
    for flags in ["--prepare", "--in-place --stage 50"] {
        let project = project("UPDATE p SET n = n + 1");
        project.call(&format!("run m/a.sql {flags} --batch-rows-max 20")).expect(4);
        assert!(!project.call("doctor").stdout.contains("FAILS"));
        let tables =
            "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB '_dotfill*'";
        project.read(tables).split(',').for_each(|name| project.sql(&format!("DROP TABLE {name}")));
        assert!(project.0.conn().execute("UPDATE p SET n = 0", []).is_err());
        let found = project.call("doctor --json").json();
        assert_eq!(found["findings"][0]["what"], "triggers of dotfill");
        project.0.shell(found["findings"][0]["next"].as_str().unwrap()).expect(0);
        project.sql("UPDATE p SET n = 0");
    }
}

#[test]
fn what_the_user_has_named_with_the_prefix_stays() {
    let project = project("UPDATE p SET n = n + 1");
    project.sql(
        "CREATE TABLE _dotfill_backup AS SELECT * FROM p; CREATE TABLE _dotfill_undo_1_copy (n);
         CREATE TABLE _dotfill_2026 (n); CREATE VIEW _dotfill_view AS SELECT 1;
         CREATE TRIGGER _dotfill_audit AFTER DELETE ON p BEGIN SELECT 1; END",
    );
    let before = project.read(OURS);
    project.call("run m/a.sql --close").expect(0);
    project.call("forget a").expect(0);
    assert_eq!(project.read(OURS), before);
    assert_eq!(project.0.number("SELECT count(*) FROM _dotfill_backup"), 200);
}

#[test]
#[ignore = "slow"]
fn a_file_of_functions_loads_whatever_its_comments_and_letter_case() {
    let twice = "function twice(n) { return n * 2; }";
    for (name, source) in [
        ("F.PY", "def twice(n):\n    return n * 2\n".to_owned()),
        ("F.JS", format!("{twice}\nmodule.exports = {{ twice }};")),
        ("F.MJS", format!("export {twice}")),
        ("f.js", format!("// no module.exports\n/*\nexport {{ twice }}\nlet in be\n*/\n{twice}")),
        ("f.mjs", format!("/*\nexport default 1\n*/\nconst hint = 'exports.a = 1';\n{twice}")),
    ] {
        let project = project("UPDATE p SET n = twice(n)");
        project.write(name, &source);
        project.call(&format!("run m/a.sql --functions m/{name}")).expect(0);
        assert_eq!(project.0.number("SELECT max(n) FROM p"), 400, "{name}");
    }
}

#[test]
fn the_next_command_names_an_odd_file() {
    for name in ["-x.sql", "-a\u{1b}%s\\'\n.sql"] {
        let project = project("");
        project.0.write(name, "UPDATE p SET n = n + 1");
        let said = project.0.shell("dotfill run --db t.db --prepare -q -- *.sql").expect(4).stdout;
        let next = said.lines().find_map(|line| line.trim().strip_prefix("next")).unwrap();
        project.0.shell(next).expect(0);
        assert_eq!(project.0.number("SELECT max(n) FROM p"), 201);
    }
}

#[test]
fn a_trigger_or_a_view_that_needs_an_extension_says_so() {
    for user in [
        "CREATE TRIGGER gone AFTER DELETE ON p BEGIN DELETE FROM shapes; END",
        "CREATE VIEW v AS SELECT * FROM shapes",
    ] {
        let project = project("ALTER TABLE p RENAME COLUMN note TO remark");
        project.sql(&format!(
            "{user}; PRAGMA writable_schema = ON; INSERT INTO sqlite_schema \
             VALUES ('table', 'shapes', 'shapes', 0, 'CREATE VIRTUAL TABLE shapes USING vec0(a)')"
        ));
        project.call("run m/a.sql").expect(2).says(&["vec0", "--load-extension"]);
    }
}

#[test]
fn generate_series_counts_in_every_way() {
    let sql = "CREATE TABLE s (v); INSERT INTO s SELECT value FROM generate_series(1, 5000);
        INSERT INTO s SELECT value FROM p, generate_series(1, n, 100);
        UPDATE p SET note = (SELECT sum(value) FROM generate_series(1, n))";
    for flags in ["", "--in-place", "--atomic --max-lock 0s"] {
        let project = project(sql);
        project.call(&format!("plan m/a.sql {flags}")).expect(0);
        project.call(&format!("run m/a.sql {flags}")).expect(0);
        assert_eq!(project.read("SELECT count(*) || ' ' || sum(v) FROM s"), "5300 12512800");
        assert_eq!(project.0.number("SELECT count(*) FROM p WHERE note = n * (n + 1) / 2"), 200);
    }
    let series =
        |arguments| format!("(SELECT group_concat(value) FROM generate_series({arguments}))");
    let all =
        ["5, 1, -2", "'1', 2.7, 0", "1, NULL", "2, 1", "9223372036854775807, 9223372036854775807"];
    let project =
        project(&format!("UPDATE p SET note = json_array({})", all.map(series).join(", ")));
    project.call("run m/a.sql").expect(0);
    let wanted = r#"["5,3,1","1,2",null,null,"9223372036854775807"]"#;
    assert_eq!(project.read("SELECT DISTINCT note FROM p"), wanted);
    project.write("b.sql", &format!("UPDATE p SET note = {}", series("1")));
    project.call("run m/b.sql").expect(2).says(&["needs a start and a stop"]);
    project.write("b.sql", &format!("UPDATE p SET note = {}", series("1, 5, -1")));
    assert!(project.call("run m/b.sql").stderr.contains("negative step"));
}
