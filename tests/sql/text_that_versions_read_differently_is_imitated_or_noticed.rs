//! The oracle is the `sqlite3` shell on the `PATH`, which is older than 3.42.

use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;

/// Every text of up to four of these bytes, as `a` of table `t`: ASCII, zero, first bytes and continuation bytes.
const ALL_TEXTS: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, a, found, old);
    WITH RECURSIVE byte(b) AS (VALUES (x'61'), (x'00'), (x'c3'), (x'e2'), (x'a7'), (x'80')),
    text(a, n) AS (SELECT '', 0 UNION ALL SELECT a || b, n + 1 FROM text, byte WHERE n < 4)
    INSERT INTO t (a) SELECT a FROM text;
    INSERT INTO t (a) VALUES (NULL), (-12), (1.5), (0.1 + 0.2), (x''), (x'00a7a3'), (zeroblob(3));";

#[test]
fn a_sql_file_counts_characters_as_the_application_does() {
    let mut parts = vec!["length(a)".to_owned(), "length(lower(a))".to_owned()];
    for start in ["-9", "-2", "-1", "0", "1", "2", "9", "NULL", "'2'", "1.9"] {
        parts.push(format!("substring(a, {start})"));
        parts.extend(["-9", "-1", "0", "2", "NULL"].map(|n| format!("substr(a, {start}, {n})")));
    }
    let shown = parts.iter().map(|part| format!("typeof({part}) || hex({part})"));
    let value = shown.collect::<Vec<_>>().join(" || ");
    for flag in ["--in-place", "--atomic"] {
        let program = Program::new(ALL_TEXTS);
        program.write("m.sql", &format!("UPDATE t SET found = {value}"));
        let ended = program.ends(0, &format!("run m.sql {flag}"));
        assert!(!ended.text.contains("UTF-8"), "{ended:?}");
        let counts = format!("SELECT count(*), sum(found IS NOT {value}) FROM t");
        assert_eq!(program.ask(&counts), "1562|0", "{flag}");
    }
}

#[test]
#[ignore = "slow"]
fn an_index_over_malformed_text_is_sound() {
    let index = "CREATE INDEX i ON t (length(a), substr(a, 2, 1));";
    for (before, sql, flag) in [
        ("", index, "--in-place"),
        ("", index, "--online-indexes"),
        (index, "UPDATE t SET a = 'x' || a", "--in-place"),
        (index, "UPDATE t SET a = 'x' || a", "--reversible --prove"),
        (index, "DELETE FROM t WHERE length(a) = 3", "--in-place"),
        (index, "ALTER TABLE t DROP old", "--reversible"),
    ] {
        let program =
            Program::new(&format!("{ALL_TEXTS} DELETE FROM t WHERE typeof(a) = 'real'; {before}"));
        program.write("m.sql", sql);
        for command in [&format!("run m.sql {flag}"), "rollback m.sql"] {
            program.ends(0, command);
            assert_eq!(program.ask("PRAGMA integrity_check"), "ok", "{sql} {command}");
        }
    }
}

#[test]
fn a_toml_file_refuses_an_index_that_counts_stray_bytes() {
    let toml = "id = 'm'\n[[change]]\nkind = 'index'\ntable = 't'\nname = 'i'\ncolumns = ['id']\nwhere = 'length(a) > 2'";
    for (value, code) in
        [("CAST(x'36a7a3' AS TEXT)", 2), ("x'36a7a3'", 0), ("CAST(x'e936a7' AS TEXT)", 0)]
    {
        let program = with_value("", value);
        program.write("m.toml", toml);
        assert_eq!(program.ends(code, "run m.toml").text.contains("UTF-8"), code == 2);
        assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
    }
}

fn with_value(pragma: &str, value: &str) -> Program {
    Program::new(&format!(
        "{pragma} CREATE TABLE t (id INTEGER PRIMARY KEY, a, found); INSERT INTO t (a) VALUES ('1'), ({value})"
    ))
}

#[test]
#[ignore = "slow"]
fn a_value_that_versions_read_differently_is_noticed_and_no_other() {
    let utf16 = "PRAGMA encoding = 'UTF-16le';";
    for (pragma, expression, disputed, plain) in [
        ("", "unicode(a)", "char(65535)", "char(65533)"),
        ("", "a LIKE '\u{fffd}'", "char(65534)", "'b'"),
        (utf16, "trim(a)", "CAST(x'ffff' AS TEXT)", "char(233)"),
        ("", "a ->> 'k'", r#"'{"k":"a\u0000b"}'"#, r#"'{"k":"a\\u0000b"}'"#),
        ("", "json_extract(a, '$.k')", r#"'{"\u006b":1}'"#, r#"'{"k":"\u006b","\u00e9":1}'"#),
        ("", "a ->> 'k'", r#"'{"x":"\ud83d","\u006b":1}'"#, r#"'{"x":"\ud83d","k":1}'"#),
        ("", "coalesce(json_valid(a), 1)", "NULL", "'{'"),
        ("", "NOT json_valid(a)", "NULL", "'{'"),
    ] {
        let index = format!("CREATE INDEX i ON t ({expression})");
        let update = format!("UPDATE t SET found = {expression}");
        let program = with_value(pragma, disputed);
        program.write("m.sql", &index);
        program.refuses("plan", "m.sql", &["index \"i\"", "reads differently"]);
        program.write("m.sql", &update);
        program.ends(0, "run m.sql").says(&["WARN", "reads differently"]);
        let is_different = format!("SELECT sum(found IS NOT ({expression})) FROM t");
        assert_eq!(program.ask(&is_different), "1", "premise: {expression}");

        let program = with_value(pragma, plain);
        program.write("m.sql", &format!("{update}; {index}"));
        assert!(!program.ends(0, "run m.sql").text.contains("reads differently"), "{expression}");
        assert_eq!(program.ask(&format!("PRAGMA integrity_check; {is_different}")), "ok\n0");
    }
}

#[test]
fn json_that_the_application_cannot_read_gets_no_index() {
    let program = with_value("", r#"'{"k":NaN}'"#);
    program.ask("INSERT INTO t (a) VALUES (NULL)");
    program.write("m.sql", "CREATE INDEX i ON t (a ->> 'k')");
    program.refuses("plan", "m.sql", &["JSON5"]);
    program.ends(0, "plan m.sql --sqlite-version 3.42");
    program.write(
        "m.sql",
        "CREATE INDEX i ON t (iif(json_valid(a), a ->> 'k', 0)) WHERE id > 0 AND json_valid(a)",
    );
    program.ends(0, "run m.sql");
    assert_eq!(program.ask("PRAGMA integrity_check; DELETE FROM t WHERE id"), "ok");
}

#[test]
fn an_abbreviated_path_is_noticed_until_the_version_that_reads_it_alike() {
    let program = with_value("", r#"'{"k":{"l":1}}'"#);
    program.ask("INSERT INTO t (a) VALUES ('[5]')");
    for (path, agreeing) in [("'k.l'", "3.45"), ("'0'", "3.47"), ("-1", "3.47")] {
        program.write("m.sql", &format!("CREATE INDEX i ON t (a ->> {path})"));
        program.refuses("plan", "m.sql", &["write the whole path"]);
        program.ends(0, &format!("plan m.sql --sqlite-version {agreeing}"));
    }
    program.write("m.sql", "CREATE INDEX i ON t (a ->> '$.k.l', a -> 'k' ->> 0, a ->> '[0]')");
    program.ends(0, "run m.sql");
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
}

/// Whether `sql` is refused, and whether it harms the application if it runs anyway.
fn judge(program: &Program, sql: &str) -> (bool, bool) {
    program.write("m.sql", sql);
    let first = program.call("run m.sql");
    if first.code != 0 {
        first.says(&["reads differently"]);
        program.ends(0, "run m.sql --ignore-sqlite-version");
    }
    let mut shell = std::process::Command::new("sqlite3");
    let check = shell.arg(program.path("a.db")).arg("PRAGMA integrity_check").output().unwrap();
    (first.code != 0, check.stdout != b"ok\n")
}

#[test]
#[ignore = "slow"]
fn a_random_index_is_refused_exactly_if_it_would_be_unsound() {
    let values = [
        r#"'{"k":"a\u0000b"}'"#,
        r#"'{"k":"a","x":"a\u0000b"}'"#,
        r#"'{"k":{"l":"a\u0000"}}'"#,
        r#"'{"\u006b":1}'"#,
        r#"'{"x":{"\u006b":1},"k":2}'"#,
        r#"'{"k":NaN}'"#,
        "'{\"k\":\"\u{ffff}\"}'",
        "'[5]'",
        "NULL",
    ];
    let calls = [
        "a ->> 'k'",
        "a -> 'k'",
        "a -> 'k' ->> 'l'",
        "json_extract(a, '$.k')",
        "json_type(a, '$.k')",
        "json_array_length(a)",
        "a ->> 'k.l'",
        "a ->> '0'",
        "a ->> -1",
        "json_valid(a)",
        "unicode(a)",
        "unicode(a ->> 'k')",
        "a LIKE '%\u{e9}%'",
        "a GLOB '*\u{fffd}*'",
    ];
    let uses = ["@", "@", "@ IS NULL", "typeof(@)", "iif(json_valid(a), @, 0)", "@ OR a IS NULL"];
    let indexes = ["(@)", "(id, @ DESC)", "(@) WHERE id <> 2", "(id) WHERE @"];
    let mut harms = Vec::new();
    for seed in seeds(60) {
        let dice = &mut Dice(seed);
        let rows = [(); 2].map(|()| dice.pick(&values)).join("), (");
        let expression = dice.pick(&uses).replace('@', dice.pick(&calls));
        let sql = format!("CREATE INDEX i ON t {}", dice.pick(&indexes).replace('@', &expression));
        let (is_refused, is_harmful) = judge(&with_value("", &rows), &sql);
        assert_eq!(is_refused, is_harmful, "seed {seed}: {sql} on ({rows})");
        harms.push(is_harmful);
    }
    assert!(harms.contains(&true) && harms.contains(&false));
}

#[test]
fn an_index_is_judged_by_the_values_that_the_file_leaves() {
    for (index, sql, is_harmful) in [
        ("(a ->> 'k')", "DELETE FROM t WHERE id = 1", false),
        ("(a ->> 'k')", "UPDATE t SET a = json_set(a, '$.y', 1)", false),
        ("(a ->> 'k')", "UPDATE t SET a = a -> 'x'", true),
        ("(found ->> 'k')", "UPDATE t SET found = a -> 'x'", true),
        ("(a ->> '$.x.k') WHERE found", "DELETE FROM t WHERE id = 1", false),
        ("(a ->> '$.x.k') WHERE found", "UPDATE t SET found = 1", true),
        ("(id) WHERE a ->> '$.x.k' > ''", "DELETE FROM t WHERE id = 1", false),
        ("(a ->> '0')", "UPDATE t SET a = '[5]'", true),
    ] {
        let program = with_value("", r#"'{"k":1,"x":{"k":"a\u0000b"}}'"#);
        program.ask(&format!("CREATE INDEX i ON t {index}"));
        assert_eq!(judge(&program, sql), (is_harmful, is_harmful), "{index}: {sql}");
    }
}

#[test]
fn a_check_that_every_version_passes_gets_no_warning() {
    let program = Program::new(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a CHECK ((JSON_VALID(\"a\") OR \"a\" IS NULL)));
         INSERT INTO t (a) VALUES (NULL)",
    );
    program.write("m.sql", "UPDATE t SET a = json(a)");
    assert!(!program.ends(0, "run m.sql").text.contains("json_valid"));
}
