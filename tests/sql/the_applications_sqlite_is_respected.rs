//! The application has another `SQLite` than dotfill: its indexes stay sound, it can read the schema, and
//! it gets the values that it would compute.

use crate::an_unknown_sqlite_is_unknown::ask_newest;
use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;

const PRICES: &str =
    "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, price REAL, note TEXT, at DATETIME);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 200)
    INSERT INTO t SELECT x, x, x * 0.01, 'a', '2024-05-06 07:08:09.999' || x FROM c;";
const RAISE: &str = "UPDATE t SET price = price * 1.5, n = n + 1, note = 'b', at = at || '1';";
const OLD: &str = "--sqlite-version 3.40.1";

fn with(schema: &str, sql: &str) -> Program {
    let program = Program::new(&format!("{PRICES} {schema}"));
    program.write("m.sql", sql);
    program
}

fn toml(change: &str) -> String {
    format!("id = \"m\"\n[[change]]\ntable = \"t\"\n{change}\n")
}

fn column(name: &str, type_name: &str, value: &str) -> String {
    toml(&format!(
        "kind = \"column\"\ncolumn = \"{name}\"\ntype = \"{type_name}\"\nvalue = \"{value}\""
    ))
}

#[test]
fn an_index_that_versions_compute_differently_is_refused_by_name() {
    for (schema, cause) in [
        ("CREATE INDEX i ON t (round(price, 2))", "round()"),
        ("CREATE INDEX i ON t (printf('%.2f', price))", "printf()"),
        ("CREATE INDEX i ON t (id) WHERE round(price, 1) > 1", "round()"),
        ("CREATE INDEX i ON t (CAST(price AS TEXT))", "a REAL as text"),
        ("CREATE INDEX i ON t (note || price)", "a REAL as text"),
        ("CREATE INDEX i ON t (unixepoch(at))", "unixepoch()"),
        ("CREATE INDEX i ON t (CAST('0.12345' || n AS REAL))", "read from text"),
        ("ALTER TABLE t ADD shown TEXT AS (price); CREATE INDEX i ON t (shown)", "a REAL as text"),
    ] {
        with(schema, RAISE).refuses("plan", &format!("m.sql {OLD}"), &["index \"i\"", cause]);
    }
}

#[test]
fn only_arguments_that_are_known_to_agree_are_indexed() {
    for (term, minor, cause) in [
        ("date(day, 'end of month')", 53, "'end of month'"),
        ("date(day, 'weekday -1')", 53, "'weekday -1'"),
        ("date(day, '+1 month', 'floor')", 45, "'floor'"),
        ("date(day, 'subsec')", 41, "'subsec'"),
        ("date(day, '+0001-00-00')", 40, "'+0001-00-00'"),
        ("date(day, 'end of ' || iif(n < 200, NULL, 'year'))", 40, "'end of year'"),
        ("strftime('%F', day)", 43, "that format"),
        ("printf('%j', note)", 53, "printf()"),
        ("concat_ws('-', note, day)", 49, "concat_ws()"),
        ("datetime(day || 'T10:00:00.9997+02:00')", 40, "10:00:00.9997"),
        ("date(day || ' 24:00')", 53, "24:00"),
        ("CAST(CAST('41.785107' || n AS REAL) * 1000 AS INTEGER)", 40, "read from text"),
        ("round(price)", 55, "round()"),
        ("log(price, 8)", 55, "log()"),
        ("printf('%#06x', n)", 55, "printf()"),
        ("substr(zeroblob(n - 7), 1)", 55, "an empty BLOB"),
        ("CAST(iif(n = 7, 'Inf', n) AS REAL)", 55, "read from text"),
        ("date(day, '+1 month', '+01:00', 'floor')", 55, "'floor'"),
    ] {
        let sql = format!(
            "ALTER TABLE t ADD day; UPDATE t SET day = date(at); CREATE INDEX i ON t ({term})"
        );
        let flags = format!("m.sql --sqlite-version 3.{minor}");
        with("", &sql).ends(2, &format!("plan {flags}")).says(&["index \"i\"", cause]);
    }
}

#[test]
fn a_later_version_gets_the_indexes_that_its_corrections_do_not_change() {
    let terms = "lower(note), substr(note, 2), printf('%06x', n), date(substr(at, 1, 10), '+1 month'), n * 2";
    with("", &format!("CREATE INDEX i ON t ({terms})")).ends(0, "run m.sql --sqlite-version 3.55");
}

#[test]
fn columns_named_true_and_false_change_no_verdict() {
    let named = r#"ALTER TABLE t ADD "true" DEFAULT 0; ALTER TABLE t ADD "false" DEFAULT 1"#;
    let program = with(named, "CREATE INDEX i ON t (CAST(iif(n = 7, 'Inf', n) AS REAL))");
    program.ends(2, "plan m.sql --sqlite-version 3.55").says(&["index \"i\"", "read from text"]);
    program.ends(0, &format!("plan m.sql {OLD}"));
}

/// `SQLite` 3.55 stores the REAL `-0.0` here, so dotfill cannot have that version while applications have earlier ones.
#[test]
fn a_negative_zero_becomes_an_integer_as_in_the_application() {
    let program = with("", "UPDATE t SET n = (price - price) * -100");
    program.ends(0, &format!("run m.sql {OLD}"));
    assert_eq!(program.ask("SELECT count(*) FROM t WHERE typeof(n) = 'integer'"), "200");
}

#[test]
fn every_row_decides_and_also_one_that_the_file_computes() {
    let late = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 50100)
        INSERT INTO t (note) SELECT iif(x = 50100, '41.785107', '59.5') FROM c";
    with(late, "CREATE INDEX i ON t (note * 2)").ends(2, "plan m.sql").says(&["read from text"]);
    let program = with("CREATE INDEX i ON t (date(at))", "");
    for (value, cause) in
        [("'2025-02-30'", "2025-02-30"), ("(SELECT max(at) FROM t) || ''", "unknown")]
    {
        program.write("m.sql", &format!("UPDATE t SET at = {value} WHERE id = 7"));
        program.ends(2, "plan m.sql").says(&[cause]);
    }
}

#[test]
fn an_aggregate_that_chooses_a_value_stands_for_all_of_them() {
    for (value, code) in [("max(note)", 0), ("min(DISTINCT note)", 0), ("max(n * 1.1)", 2)] {
        let sql = format!(
            "CREATE TABLE names (name); INSERT INTO names SELECT {value} FROM t GROUP BY id / 2;
             CREATE INDEX by_name ON names (upper(trim(name)))"
        );
        with("", &sql).ends(code, &format!("plan m.sql {OLD}"));
    }
}

fn random_time(dice: &mut Dice) -> String {
    let mut number = |least: u64, bound: u64| least + dice.below(bound - least);
    let date = format!("{}-{:02}-{:02}", number(1000, 10_000), number(1, 13), number(1, 29));
    let clock = format!("{:02}:{:02}:{:02}", number(0, 24), number(0, 60), number(0, 60));
    let (fraction, zone) =
        (dice.pick(&["", ".5", ".999", ".001"]), dice.pick(&["", "Z", "+02:00", "-09:30"]));
    format!("('{date}{}{clock}{fraction}{zone}')", dice.pick(&[" ", "T"]))
}

/// The `sqlite3` shell is the application, and computes every entry again.
#[test]
fn random_indexes_on_times_are_sound_or_refused() {
    judge_indexes_on_times("", &|program| program.ask("PRAGMA integrity_check"));
}

#[test]
fn random_indexes_on_times_are_sound_or_refused_for_the_newest_version() {
    judge_indexes_on_times("--sqlite-version 3.55", &|program| {
        ask_newest(program, "PRAGMA integrity_check")
    });
}

fn judge_indexes_on_times(flags: &str, check: &dyn Fn(&Program) -> String) {
    const CALLS: [&str; 6] =
        ["date(", "time(", "datetime(", "unixepoch(", "julianday(", "strftime('%j %W %w %f', "];
    const MODIFIERS: [&str; 7] = [
        "",
        ", '+1 month'",
        ", '-399 years'",
        ", 'weekday 3'",
        ", 'start of month', '-1 day'",
        ", '+90 seconds'",
        ", '-02:30'",
    ];
    const ODD: [&str; 9] = [
        "NULL",
        "'2024-01-31 23:59:59.9997'",
        "'2024-01-01 10:00:00.9997+02:00'",
        "'2025-02-30'",
        "'2025-03-01 24:00'",
        "'0001-01-01 00:00:00+00:00'",
        "'0200-03-01'",
        "2460000.123456",
        "'yesterday'",
    ];
    let dice = &mut Dice(1);
    for odd in ODD {
        let rows: Vec<_> = (0..200).map(|_| random_time(dice)).collect();
        let program = Program::new(&format!(
            "CREATE TABLE t (at); INSERT INTO t VALUES {}, ({odd})",
            rows.join(", ")
        ));
        let term = |_| format!("{}at{})", dice.pick(&CALLS), dice.pick(&MODIFIERS));
        let terms: Vec<_> = (0..if odd == "NULL" { 30 } else { 1 }).map(term).collect();
        program.write("m.sql", &format!("CREATE INDEX i ON t ({})", terms.join(", ")));
        let ended = program.call(&format!("run m.sql {flags}"));
        assert!(ended.code == 0 || ended.code == 2 && odd != "NULL", "{terms:?}: {ended:?}");
        assert_eq!(check(&program), "ok", "{terms:?} of {odd}");
    }
}

#[test]
fn a_version_that_is_only_remembered_is_told_where_it_matters() {
    let program = with("", "ALTER TABLE t ADD label TEXT");
    program.ends(0, &format!("run m.sql {OLD}"));
    program.write("next.sql", "UPDATE t SET label = n * 1.1");
    program.ends(0, "plan next.sql").says(&["recorded", "--sqlite-version"]);
    assert!(!program.ends(0, &format!("plan next.sql {OLD}")).text.contains("recorded"));
}

#[test]
fn a_rule_of_our_own_version_is_named() {
    with("", "ALTER TABLE t ADD oid").refuses("plan", "m.sql", &["SQLite 3.54"]);
}

#[test]
fn every_way_to_write_such_an_index_is_refused() {
    let schema =
        "CREATE INDEX i ON t (round(price, 2)); CREATE TABLE o (x); INSERT INTO o VALUES (1);
        CREATE TRIGGER raises AFTER UPDATE ON o BEGIN UPDATE t SET price = price * 1.5; END";
    let program = with(schema, "");
    for sql in [
        "DELETE FROM t WHERE id > 100",
        "INSERT INTO t (price) SELECT price * 1.5 FROM t",
        "UPDATE o SET x = 2",
        "UPDATE t SET id = id + 1000",
        "UPDATE t SET price = 1; ALTER TABLE t RENAME price TO cost; ALTER TABLE t RENAME TO u",
        "CREATE INDEX j ON o (round(x, 1))",
        "REINDEX",
        "CREATE TABLE u (x, y UNIQUE AS (round(x, 2))); INSERT INTO u SELECT price FROM t",
        "DROP TRIGGER raises; CREATE TABLE new_t (id INTEGER PRIMARY KEY, price REAL);
         INSERT INTO new_t SELECT id, price FROM t; DROP TABLE t; ALTER TABLE new_t RENAME TO t;
         CREATE INDEX i ON t (round(price, 2))",
    ] {
        program.write("m.sql", sql);
        program.refuses("plan", &format!("m.sql {OLD}"), &["round()", "--ignore-sqlite-version"]);
    }
    let index = toml("kind = \"index\"\nname = \"j\"\nexpressions = [\"round(n, 1)\"]");
    for file in [column("price", "REAL", "n * 0.015") + "overwrite = true", index] {
        program.write("m.toml", &file);
        program.refuses("plan", &format!("m.toml {OLD}"), &["round()"]);
    }
}

#[test]
fn a_copy_of_a_table_writes_all_of_its_indexes() {
    // Without the function the locked way is left, which `--max-lock` rules out.
    for (term, code, cause, remedy) in [
        ("round(price, 2)", 2, "round()", "--in-place"),
        ("sha3(note)", 6, "sha3", "with --max-lock"),
    ] {
        let program = with(&format!("CREATE INDEX i ON t ({term})"), "UPDATE t SET n = 0");
        program.ends(code, &format!("plan m.sql --atomic --max-lock 0s {OLD}")).says(&[cause]);
        program.ends(code, "run m.sql --max-lock 0s").says(&[cause, remedy]);
        program.ends(0, "run m.sql --in-place");
        assert_eq!(program.ask("SELECT sum(n) FROM t; PRAGMA integrity_check"), "0\nok");
    }
}

#[test]
fn other_indexes_are_no_obstacle_and_stay_sound() {
    let schema = "ALTER TABLE t ADD other REAL; CREATE INDEX untouched ON t (round(other, 2));
        CREATE INDEX a ON t (lower(note), price * 2, round(price), n || ':' || note, date(at));
        CREATE INDEX b ON t (log10(price), asinh(price), printf('%05d', n)) WHERE price > 0.5 AND note LIKE 'b%'";
    let program = with(schema, RAISE);
    assert!(!program.ends(0, "run m.sql --in-place").text.contains("WARN"));
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok");
}

#[test]
fn a_default_that_is_no_json_is_no_obstacle() {
    for term in ["json_extract(doc, '$.a')", "doc ->> 'a'"] {
        for (number, code) in [("1.5", 0), ("41.785107", 2)] {
            let schema = format!(
                "ALTER TABLE t ADD doc TEXT NOT NULL DEFAULT ''; UPDATE t SET doc = '{{\"a\":{number}}}';
                CREATE INDEX i ON t ({term})"
            );
            let sql = "UPDATE t SET doc = json_set(doc, '$.b', 1)";
            with(&schema, sql).ends(code, &format!("plan m.sql {OLD}"));
        }
    }
}

#[test]
fn the_flags_state_the_version_or_proceed() {
    let program = with("CREATE INDEX i ON t (round(price, 2))", RAISE);
    let version = program.ask("SELECT sqlite_version()");
    program.refuses("plan", "m.sql", &[&format!("has SQLite {version}")]);
    program.refuses("plan", "m.sql --sqlite-version 4", &["such as 3.40.1"]);
    let same = program.ends(0, &format!("plan m.sql --sqlite-version {}", rusqlite::version()));
    assert!(!same.text.contains("round()"), "{same:?}");
    program.ends(0, "run m.sql --ignore-sqlite-version").says(&["index \"i\"", "REINDEX"]);
    assert_eq!(program.ask("REINDEX; PRAGMA integrity_check"), "ok");
}

#[test]
fn the_version_outlasts_our_own_writes() {
    let view = "CREATE VIEW v AS SELECT group_concat(note ORDER BY id) FROM t";
    for first in ["m.sql", "m.toml"] {
        let program = with("", "UPDATE t SET n = 0");
        program.write("m.toml", &column("c", "TEXT", "note"));
        program.write("view.sql", view);
        for command in ["run", "rollback", "run", "close"] {
            let flag = if (command, first) == ("run", "m.sql") { "--in-place" } else { "" };
            program.ends(0, &format!("{command} {first} {flag}"));
        }
        program.refuses("plan", "view.sql", &["view \"v\"", "3.44"]);
        for command in ["forget m", "shrink"] {
            program.ends(0, command);
            program.refuses("plan", "view.sql", &["3.44", "The application has SQLite"]);
        }
    }
}

#[test]
fn a_definition_is_refused_below_the_version_that_it_needs() {
    let trigger = |body| format!("CREATE TRIGGER x AFTER DELETE ON t BEGIN {body}; END");
    let view = |query| format!("CREATE VIEW v AS SELECT {query}");
    let program = with("", "");
    for (minor, sql) in [
        (24, trigger("INSERT INTO t (id) VALUES (1) ON CONFLICT DO NOTHING")),
        (25, view("sum(n) OVER (ORDER BY id) FROM t")),
        (30, view("n FROM t ORDER BY n NULLS LAST")),
        (31, "ALTER TABLE t ADD g AS (n + 1)".to_owned()),
        (33, trigger("UPDATE t SET n = o.x FROM (SELECT 1 AS x) AS o")),
        (37, "CREATE TABLE u (a TEXT) STRICT".to_owned()),
        (38, "CREATE TABLE u (a CHECK (a ->> 'b'))".to_owned()),
        (39, view("1 FROM t RIGHT JOIN t AS u USING (id)")),
        (39, view("count(*) FROM t HAVING count(*) > 1")),
        (
            43,
            "CREATE VIRTUAL TABLE f USING fts5 (a, content = '', contentless_delete = 1)"
                .to_owned(),
        ),
        (44, view("group_concat(note ORDER BY id) FROM t")),
        (44, "CREATE INDEX i ON t (concat(note, 'x'))".to_owned()),
        (46, "ALTER TABLE t ADD big DEFAULT 1_000".to_owned()),
        (47, trigger("SELECT RAISE(ABORT, 'row ' || OLD.id)")),
        (48, view("iif(n, 1) FROM t")),
    ] {
        program.write("m.sql", &sql);
        let too_old = format!("m.sql --sqlite-version 3.{}.9", minor - 1);
        program.ends(2, &format!("plan {too_old}")).says(&[&format!("needs SQLite 3.{minor}.0")]);
        program.ends(0, &format!("plan m.sql --sqlite-version 3.{minor}"));
    }
    let old = "CREATE TABLE concat (strict TEXT, \"over\" REFERENCES concat (strict));
        CREATE VIEW v AS SELECT (SELECT n FROM t ORDER BY id), count(*) FROM t GROUP BY n HAVING n;
        CREATE TRIGGER x AFTER DELETE ON t BEGIN
          UPDATE t SET n = (SELECT max(n) FROM t); SELECT RAISE(ABORT, 'no') FROM t; END";
    program.write("m.sql", old);
    program.ends(0, "plan m.sql --sqlite-version 3.22");
    let index = "kind = \"index\"\nname = \"j\"\nexpressions = [\"concat(note, n)\"]";
    program.write("m.toml", &toml(index));
    program.refuses("plan", &format!("m.toml {OLD}"), &["concat()", "3.44"]);
}

#[test]
fn values_are_those_that_the_application_computes() {
    let text = "(n * 1.1) || ' EUR'";
    let program = with("ALTER TABLE t ADD a; ALTER TABLE t ADD b; ALTER TABLE t ADD c", "");
    let math = "a = asinh(n / 4.0) + acosh(n), b = atanh(n / 256.0), c = log10(n) + log2(n)";
    program.write("m.sql", &format!("UPDATE t SET note = {text}, {math}"));
    program.ends(4, "run m.sql --stage 50 --batch-rows-max 20");
    program.ends(0, "run m.sql");
    let same =
        format!("SELECT count(*) FROM t WHERE note = {text} AND {}", math.replace(", ", " AND "));
    assert_eq!(program.ask(&same), "200");
    for flags in ["", "--batch-rows-max 50"] {
        let program = with("", "");
        program.write("m.toml", &column("shown", "TEXT", text));
        program.ends(0, &format!("run m.toml {flags}"));
        assert_eq!(program.ask(&format!("SELECT count(*) FROM t WHERE shown = {text}")), "200");
        // Derived values stay as they are when the application is upgraded.
        let again =
            program.ends(0, "run m.toml --sqlite-version 3.53 --threads 2 --hold-ms 2 --json");
        assert_eq!(again.json()["rows_written"], 0);
        program.ends(0, "verify m.toml");
    }
}

#[test]
fn what_needs_a_function_of_the_application_is_refused_before_the_first_write() {
    let sql = "ALTER TABLE t ADD old TEXT; UPDATE t SET old = note, note = upper(note);";
    for (schema, name) in [
        ("CREATE INDEX i ON t (sha3(note))", "sha3"),
        ("ALTER TABLE t ADD c CHECK (sha3(note) <> '')", "sha3"),
        ("CREATE INDEX i ON t (note COLLATE uint)", "uint"),
    ] {
        let program = with(schema, sql);
        program.refuses("plan", "m.sql", &[name]);
        program.write("m.sql", "UPDATE t SET n = 0");
        program.ends(0, "run m.sql --in-place");
        assert_eq!(program.ask("SELECT sum(n) FROM t; PRAGMA integrity_check"), "0\nok");
    }
}

#[test]
#[ignore = "slow"]
fn double_quoted_text_in_the_schema_stops_nothing() {
    let schema = r#"ALTER TABLE t ADD state DEFAULT "new" CHECK (state IN ("new", "old"));
        CREATE TABLE o (s CHECK (s <> "x")); CREATE INDEX p ON t (n) WHERE state = "new";
        CREATE VIEW v AS SELECT id FROM t WHERE note = "a" AND id <= 50;
        CREATE TRIGGER logs AFTER UPDATE OF n ON t BEGIN INSERT INTO o VALUES ("changed"); END"#;
    let rebuild = r#"DROP VIEW v; CREATE TABLE new_t (id INTEGER PRIMARY KEY, n, state CHECK (state <> "lost"));
        INSERT INTO new_t SELECT id, n, state FROM t; DROP TABLE t; ALTER TABLE new_t RENAME TO t"#;
    let through_view = r#"UPDATE t SET n = 0 WHERE id IN (SELECT "id" FROM v WHERE "id" <= "n")"#;
    for (sql, flags, query, wanted) in [
        ("ALTER TABLE t RENAME note TO remark", "", "SELECT count(remark) FROM t", "200"),
        ("ALTER TABLE t DROP price", "", "SELECT count(*) FROM v", "50"),
        ("ALTER TABLE o RENAME TO u", "--user-triggers skip", "SELECT count(*) FROM u", "0"),
        (
            "CREATE INDEX i ON t (state)",
            "--online-indexes",
            "SELECT count(*) FROM t INDEXED BY i",
            "200",
        ),
        (through_view, "", "SELECT sum(n = 0), (SELECT count(*) FROM o) FROM t", "50|50"),
        ("INSERT INTO o SELECT id FROM v", "", "SELECT count(*) FROM o", "50"),
        (rebuild, "", "SELECT count(state) FROM t", "200"),
    ] {
        let program = with(schema, sql);
        program.ends(0, &format!("plan m.sql {flags}"));
        program.ends(0, &format!("run m.sql --batch-rows-max 70 {flags}"));
        assert_eq!(
            program.ask(&format!("{query}; PRAGMA integrity_check")),
            format!("{wanted}\nok")
        );
    }
    let program = with(schema, "");
    for misspelt in [r#"UPDATE t SET note = "nite""#, r#"CREATE INDEX i ON t ("nite")"#] {
        program.write("m.sql", misspelt);
        program.refuses("plan", "m.sql", &["no such column", "nite"]);
    }
    program.write("m.toml", &column("c", "TEXT", "upper(note)"));
    for command in ["plan", "run", "rollback"] {
        program.ends(0, &format!("{command} m.toml"));
    }
}

#[test]
fn skipped_triggers_stay_skipped_and_other_migrations_see_the_writes() {
    let schema = "CREATE TABLE log (id); CREATE TRIGGER logs AFTER UPDATE OF n ON t BEGIN INSERT INTO log VALUES (1); END";
    let program = with(schema, "UPDATE t SET n = n * 100");
    program.write("d.toml", &column("twice", "INTEGER", "n * 2").replace("\"m\"", "\"d\""));
    program.ends(0, "run d.toml");
    program.ends(4, "run m.sql --in-place --user-triggers skip --stage 50 --batch-rows-max 20");
    for (command, sum) in [("run", "4020000"), ("rollback", "40200")] {
        program.ends(0, &format!("{command} m.sql"));
        program.ends(0, "run d.toml");
        assert_eq!(
            program.ask("SELECT sum(twice) FROM t; SELECT count(*) FROM log"),
            format!("{sum}\n0")
        );
    }
}

#[test]
fn litestream_is_warned_of() {
    let program = with("CREATE TABLE _litestream_seq (id INTEGER PRIMARY KEY, seq INTEGER)", RAISE);
    program.write("d.toml", &column("c", "TEXT", "note").replace("\"m\"", "\"d\""));
    for line in ["plan d.toml", "run d.toml", "plan m.sql", "run m.sql"] {
        program.ends(0, line).says(&["Litestream", "0.5.22"]);
    }
}
