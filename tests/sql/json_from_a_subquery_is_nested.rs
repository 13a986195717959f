//! `SQLite` before 3.54 nests the JSON that a subquery passes to a JSON function, and so does a file for such an application.

use dotfill::internal::engine;

use crate::sql_file::{HUNDRED, SqlFile};

const NESTING: &str = "json_array((SELECT json_array(1)))";

fn for_old_application(schema: &str, sql: &str) -> SqlFile {
    let mut scene = SqlFile::new(&format!("{HUNDRED} {schema}"), sql);
    scene.options.sql.sqlite_version = "3.45.1".parse().ok();
    scene
}

#[test]
fn a_statement_stores_what_the_applications_sqlite_would() {
    let cases = [
        ("json_object('a', (SELECT json_group_array(n) FROM t WHERE n < 3))", r#"{"a":[1,2]}"#),
        (
            "json_array((SELECT json_group_array(u.n) FILTER (WHERE u.n = t.n) AS x FROM t AS u))",
            "[[1]]",
        ),
        ("json_set('{}', '$.a', coalesce((SELECT json_object('n', t.n)), 0))", r#"{"a":{"n":1}}"#),
        ("json_array((SELECT json_array((SELECT json_array(t.n)))))", "[[[1]]]"),
        (
            "json_array((SELECT json_extract('[[1]]', '$[0]')), (SELECT json_extract('[\"[1]\"]', '$[0]')))",
            r#"[[1],"[1]"]"#,
        ),
        (
            "json_array((SELECT '[[1]]' -> 0), (SELECT '[[1]]' ->> 0), (SELECT json('1') WHERE 0))",
            r#"[[1],"[1]",null]"#,
        ),
        (
            "json_object((SELECT json_extract('[\"a\"]', '$[0]')), (SELECT json_array(1) || ''))",
            r#"{"a":"[1]"}"#,
        ),
        ("json_array((SELECT json_array(1) WHERE 0 UNION ALL SELECT json_array(2)))", "[[2]]"),
        ("json_array((SELECT json_array(1) AS j UNION ALL SELECT NULL LIMIT 1))", "[[1]]"),
        ("json_array((SELECT json_array(1) WHERE 0 UNION ALL SELECT '[2]'))", r#"["[2]"]"#),
        ("json_array((SELECT t.note UNION ALL VALUES (json_array(1))))", r#"["a"]"#),
        ("json_array((VALUES (json_array(1))))", "[[1]]"),
        ("json_array('1' IN (SELECT json(1)), EXISTS (SELECT json(1)))", "[1,1]"),
    ];
    let values = cases.map(|(value, _)| value).join(" || ' ' || ");
    for is_atomic in [false, true] {
        let mut scene = for_old_application("", &format!("UPDATE t SET note = {values}"));
        scene.options.sql.atomic = is_atomic;
        scene.run();
        let stored = scene.read("SELECT note FROM t WHERE n = 1");
        assert_eq!(stored, cases.map(|(_, json)| json).join(" "));
    }
}

#[test]
fn a_view_or_a_trigger_that_would_quote_it_is_refused() {
    let schema = format!(
        "CREATE VIEW v AS SELECT {NESTING} AS j; CREATE TABLE log (j);
         CREATE TRIGGER audit AFTER DELETE ON t BEGIN INSERT INTO log VALUES ({NESTING}); END;
         CREATE TRIGGER sound AFTER UPDATE ON t BEGIN INSERT INTO log VALUES (json_array(json((SELECT json_array(1))))); END"
    );
    let scene = for_old_application(&schema, "DELETE FROM t");
    scene.fails(&["trigger \"audit\"", "json((SELECT ..))"]);
    scene.edit("INSERT INTO log SELECT j FROM v");
    scene.fails(&["view \"v\"", "--ignore-sqlite-version"]);
    scene.edit("UPDATE t SET note = 'b' WHERE n = 1");
    scene.run();
    assert_eq!(scene.read("SELECT j FROM log"), "[[1]]");
}

#[test]
fn an_unknown_version_gets_a_warning() {
    let scene = SqlFile::new(HUNDRED, &format!("UPDATE t SET note = {NESTING}"));
    let plan = engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
    assert!(plan.expect("a plan").warnings.iter().any(|one| one.message.contains("quoted string")));
}

#[test]
fn a_subquery_that_only_some_query_plans_nest_gets_a_warning() {
    for query in [
        "SELECT json_array(1) UNION SELECT json_array(2)",
        "SELECT json_array(2) UNION ALL SELECT json_array(1) ORDER BY 1",
        "SELECT json_array(n) FROM t GROUP BY 1",
        "VALUES (json_array(1)), (json_array(2))",
    ] {
        for (value, warns) in [(format!("({query})"), true), (format!("json(({query}))"), false)] {
            let scene =
                for_old_application("", &format!("UPDATE t SET note = json_array({value})"));
            let plan = engine::plan_script(&scene.db, &scene.migration(), &scene.options, false);
            let warnings = plan.expect(query).warnings;
            assert_eq!(
                warnings.iter().any(|one| one.message.contains("quoted string")),
                warns,
                "{value}"
            );
        }
    }
}
