//! Statements whose rows depend on more than they seem to. Each must end as in one go, although its slices are small and the
//! application writes before the switch.

use crate::a_file_cuts_over::prepare;
use crate::sql_file::SqlFile;

/// In `t`, each row has the one before it as `up`, and three share a `g`. The ids of `u` are not those of `t`.
const SCHEMA: &str = "
    CREATE TABLE t (id INTEGER PRIMARY KEY, g INT NOT NULL, up INT, n INT, s TEXT);
    CREATE TABLE u (id INTEGER PRIMARY KEY, k INT, word TEXT);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 120)
    INSERT INTO t SELECT i, i / 3, nullif(i - 1, 0), 0, 's' || i FROM c;
    INSERT INTO u SELECT id + 1000, id, 'w' || id FROM t;";

/// Each case has further schema, a file, and the application's writes.
fn assert_as_in_one_go(cases: &[[&str; 3]]) {
    let differs = |[schema, sql, writes]: &&[&str; 3]| {
        std::panic::catch_unwind(|| {
            let mut scene = SqlFile::new(&format!("{SCHEMA} {schema}"), sql);
            scene.options.tuning.batch_rows_max = 16;
            scene.switches_after(writes);
        })
        .is_err()
    };
    let wrong: Vec<_> = cases.iter().filter(differs).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

const TOUCH: &str = "UPDATE t SET n = 0 WHERE id = 50";

#[test]
fn names_mean_what_they_mean_to_sqlite() {
    let cases = [
        ("", "SELECT max(word) FROM (SELECT DISTINCT(id) FROM u WHERE k = t.id) JOIN w ON i = id"),
        ("", "SELECT word AS s FROM u WHERE k = t.id AND word = s"),
        ("", "SELECT word FROM json_each(json_array(t.id)), u WHERE '[' || k || ']' = json"),
        (
            "CREATE VIEW v AS SELECT rowid, k FROM u",
            "SELECT word FROM v, w WHERE k = t.id AND i = id",
        ),
        (
            "",
            "WITH u AS (SELECT k + 50 AS k, word FROM main.u) SELECT word FROM outer_u WHERE k = t.id",
        ),
    ];
    let cases = cases.map(|(schema, query)| {
        let schema = format!("ALTER TABLE t ADD json TEXT DEFAULT 'none'; CREATE TABLE w AS SELECT id AS i, word FROM u; {schema}");
        (schema, format!("WITH outer_u AS (SELECT k, word FROM u) UPDATE t SET n = ({query})"))
    });
    assert_as_in_one_go(&cases.each_ref().map(|(schema, sql)| [schema, sql, TOUCH]));
}

#[test]
fn windows_and_truth_values_mean_what_they_mean_to_sqlite() {
    assert_as_in_one_go(&[
        [
            "",
            "CREATE TABLE r AS SELECT g, rank() OVER (PARTITION BY 1 ORDER BY sum(n), g) FROM t GROUP BY g",
            "UPDATE t SET n = 9 WHERE id = 50",
        ],
        [
            "",
            "CREATE TABLE r AS SELECT id, count(*) OVER w FROM t WINDOW w AS (PARTITION BY up), w AS (PARTITION BY g)",
            TOUCH,
        ],
        [
            "",
            "CREATE TABLE r AS SELECT id FROM (SELECT id, g, true AS yes FROM t) WHERE g IS NOT yes",
            TOUCH,
        ],
    ]);
}

#[test]
fn a_join_by_names_reads_its_columns() {
    let copy = "CREATE TABLE v AS SELECT id, word FROM u; CREATE TABLE known AS SELECT s FROM t";
    assert_as_in_one_go(&[
        [copy, "UPDATE t SET s = v.word FROM u JOIN v USING (id) WHERE k = t.id", TOUCH],
        [
            copy,
            "CREATE TABLE r AS SELECT t.id FROM t JOIN known USING (s) FULL JOIN u ON k = t.id",
            TOUCH,
        ],
        [
            &format!("{copy}; CREATE VIEW w AS SELECT id FROM t NATURAL JOIN known"),
            "CREATE TABLE r AS SELECT w.id FROM w FULL JOIN u ON k = w.id",
            TOUCH,
        ],
        [
            "",
            "UPDATE t SET n = coalesce((SELECT k FROM t AS p JOIN (SELECT k - 1 AS n, k FROM u) USING (n) WHERE p.id = t.up), 0)",
            TOUCH,
        ],
        [
            "",
            "CREATE TABLE r AS SELECT g FROM (SELECT g, min(id) FROM t GROUP BY g) NATURAL JOIN (SELECT k AS g, max(id) FROM u GROUP BY k)",
            "DELETE FROM u WHERE k = 5",
        ],
    ]);
}

#[test]
fn a_new_value_sees_the_rows_that_are_written_before_it() {
    let seen = "CREATE TABLE seen (id INTEGER PRIMARY KEY, g INT);
        CREATE TRIGGER note AFTER UPDATE OF n ON t WHEN NEW.n BEGIN REPLACE INTO seen VALUES (NEW.id, NEW.g); END";
    let children = "CREATE UNIQUE INDEX t_s ON t (s); CREATE TABLE c (id INTEGER PRIMARY KEY, s TEXT REFERENCES t (s) ON UPDATE CASCADE);
        INSERT INTO c SELECT id, s FROM t";
    assert_as_in_one_go(&[
        [
            "CREATE VIEW v AS SELECT id, n FROM t",
            "UPDATE t SET n = coalesce((SELECT n + 1 FROM v WHERE v.id = up), 0)",
            TOUCH,
        ],
        [
            "ALTER TABLE t ADD next AS (n + 1)",
            "UPDATE t SET n = coalesce((SELECT next FROM t AS p WHERE p.id = t.up), 0)",
            TOUCH,
        ],
        [
            "",
            "UPDATE t SET n = (SELECT length(word) FROM u WHERE k = t.id) + (SELECT total(n) FROM t AS p WHERE p.g = t.g)",
            "UPDATE u SET word = 'longer' WHERE k = 51",
        ],
        [
            "UPDATE t SET s = 'same' WHERE id < 3",
            "UPDATE t SET s = s || iif(EXISTS (SELECT 1 FROM t AS p WHERE p.s = t.s AND p.id < t.id), '!', '')",
            "UPDATE t SET s = 'same!' WHERE id = 99",
        ],
        [seen, "UPDATE t SET n = 1 + (SELECT count(*) FROM seen WHERE seen.g = t.g)", TOUCH],
        [children, "UPDATE t SET s = upper(s), n = (SELECT s FROM c WHERE c.id = up)", TOUCH],
    ]);
}

#[test]
fn a_trigger_sees_what_it_has_done_for_earlier_rows() {
    let on_update = |commands: &str| {
        format!(
            "CREATE TABLE last (id INTEGER PRIMARY KEY, g INT UNIQUE);
             CREATE TRIGGER x AFTER UPDATE OF s ON t BEGIN {commands}; END"
        )
    };
    let (sql, keep) = ("UPDATE t SET s = upper(s)", "INSERT INTO last VALUES (NEW.id, NEW.g)");
    let touch = "UPDATE t SET n = 0 WHERE id = 49; UPDATE u SET word = word WHERE k = 50";
    assert_as_in_one_go(&[
        [&on_update(&format!("DELETE FROM last WHERE g = NEW.g; {keep}")), sql, touch],
        [&on_update(keep), "UPDATE OR REPLACE t SET s = upper(s)", "DELETE FROM t WHERE id = 50"],
        [&on_update("UPDATE u SET k = k + 1 WHERE k = NEW.id"), sql, touch],
        [
            &on_update(
                "UPDATE u SET word = word || '!' WHERE k = NEW.id; UPDATE u SET k = k + 9 WHERE id = NEW.id + 1000",
            ),
            sql,
            touch,
        ],
        [&on_update("UPDATE t SET n = NEW.n + 1 WHERE up = NEW.id"), sql, touch],
    ]);
}

#[test]
fn a_whole_number_differs_from_the_same_real() {
    let mixed = "CREATE TABLE m (id INTEGER PRIMARY KEY, v, r REAL); INSERT INTO m SELECT id, iif(id % 2, id / 2, id / 2 * 1.0), id + 0.5 FROM t";
    let keyed = "CREATE TABLE r (k TEXT PRIMARY KEY, n) WITHOUT ROWID; INSERT INTO r";
    assert_as_in_one_go(&[
        [
            mixed,
            &format!("{keyed} SELECT CAST(v AS TEXT), count(*) FROM m GROUP BY 1"),
            "UPDATE m SET v = 5.0 WHERE id = 11",
        ],
        [
            mixed,
            &format!("{keyed} SELECT '#' || r, 0 FROM (SELECT r FROM m UNION ALL SELECT k FROM u)"),
            "UPDATE u SET k = 500 WHERE k = 5",
        ],
        [
            &format!("{mixed}; UPDATE u SET word = (SELECT v FROM m WHERE m.id = k)"),
            "UPDATE m SET r = (SELECT count(*) FROM u WHERE word IS v + 0)",
            "UPDATE m SET r = 0 WHERE id < 9",
        ],
    ]);
}

#[test]
fn a_row_of_a_group_or_a_conflict_has_all_of_its_causes() {
    assert_as_in_one_go(&[
        [
            "",
            "CREATE TABLE r (top INT NOT NULL, g INT NOT NULL, low, PRIMARY KEY (top, g)) WITHOUT ROWID;
             INSERT INTO r SELECT max(id), id, min(id) FILTER (WHERE id > 0) FROM t GROUP BY g",
            "DELETE FROM t WHERE id = 50",
        ],
        [
            "UPDATE t SET n = id IN (1, 50); UPDATE u SET k = NULL WHERE k % 7 = 0",
            "DELETE FROM u WHERE k NOT IN (SELECT id FROM (SELECT id, n, max(up) FROM t GROUP BY g) WHERE n)",
            TOUCH,
        ],
        [
            "UPDATE t SET g = id / 2, s = 's' || ((id + 1) / 2)",
            "CREATE TABLE r (id INTEGER PRIMARY KEY, g INT UNIQUE, s TEXT UNIQUE, n);
             INSERT OR IGNORE INTO r SELECT id, g, s, (SELECT count(*) FROM t AS p WHERE p.s = t.s) FROM t ORDER BY id",
            "DELETE FROM t WHERE id = 1",
        ],
        [
            "",
            "CREATE TEMP TABLE m (id INTEGER PRIMARY KEY, old INT); INSERT INTO m SELECT k, id FROM u;
             UPDATE u SET k = (SELECT m.id FROM m WHERE old = u.id)",
            "INSERT INTO u VALUES (2000, NULL, '')",
        ],
    ]);
}

#[test]
#[ignore = "slow"]
fn no_result_has_the_id_that_a_slice_assigns() {
    let new = |columns: &str, more: &str| {
        format!(
            "CREATE TABLE r (id INTEGER PRIMARY KEY, s TEXT {columns}); INSERT INTO r (s) SELECT s FROM t ORDER BY id; {more}"
        )
    };
    let (roles, member) = (
        "CREATE TABLE role (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT)",
        "INSERT INTO role (name) VALUES ('member'); UPDATE t SET n = (SELECT id FROM role WHERE name = 'member')",
    );
    let touch = "UPDATE t SET s = s WHERE id = 110";
    assert_as_in_one_go(&[
        ["", &new(", code AS ('R' || id)", "UPDATE t SET n = (SELECT code FROM r WHERE r.s = t.s)"), touch],
        ["", &new("", "UPDATE r SET id = 0 WHERE s = 's1'"), touch],
        ["", &new("", "INSERT OR IGNORE INTO r SELECT id - 1000, word FROM u"), "UPDATE u SET word = '' WHERE k = 50"],
        ["", &new("CHECK (id < 100)", "").replace("INSERT", "INSERT OR IGNORE"), touch],
        [
            "",
            "CREATE TABLE r (id INTEGER PRIMARY KEY, g INT UNIQUE, tag);
             INSERT INTO r (g) SELECT g FROM t WHERE true ORDER BY id ON CONFLICT (g) DO UPDATE SET tag = id",
            touch,
        ],
        [
            "DELETE FROM u WHERE k > 100",
            "CREATE TABLE r (id INTEGER PRIMARY KEY, s TEXT); INSERT INTO r SELECT u.id, s FROM t LEFT JOIN u ON k = t.id ORDER BY t.id",
            touch,
        ],
                [
            &format!("{roles}; INSERT INTO role (name) SELECT s FROM t; DELETE FROM role WHERE id > 110"),
            "INSERT INTO role (name) SELECT s FROM t WHERE n",
            "UPDATE t SET n = 1 WHERE id = 5",
        ],
        [
            roles,
 &format!("DELETE FROM role; {member}"), "INSERT INTO role (name) VALUES ('new')"],
    ]);
}

#[test]
fn a_default_that_replaces_a_key_needs_its_parent() {
    let child = |column: &str| {
        format!(
            "CREATE TABLE c (id INTEGER PRIMARY KEY, t INT {column}, other INT); INSERT INTO c SELECT id, id, NULL FROM t"
        )
    };
    assert_as_in_one_go(&[[
        &child("NOT NULL DEFAULT 7 REFERENCES t ON DELETE CASCADE"),
        "UPDATE OR REPLACE c SET t = other WHERE id > 50; DELETE FROM t WHERE n",
        "UPDATE t SET n = 1 WHERE id = 7",
    ]]);
    let schema = format!("{SCHEMA} {}", child("DEFAULT 7 REFERENCES t ON DELETE SET DEFAULT"));
    let mut scene = SqlFile::new(&schema, "DELETE FROM t WHERE id / 10 = 5");
    prepare(&mut scene);
    scene.write("DELETE FROM c WHERE t = 7; DELETE FROM t WHERE id = 7");
    scene.fails(&["FOREIGN KEY"]);
}

#[test]
fn an_index_orders_rows_by_columns_that_no_statement_names() {
    let tags =
        "CREATE TABLE tag (t INT, place INT, name TEXT); CREATE INDEX tag_place ON tag (t, place);
        INSERT INTO tag SELECT t.id, -u.k, word FROM t, u WHERE k < 20";
    let kinds = "CREATE TABLE kind (id INTEGER PRIMARY KEY, code TEXT UNIQUE, note); INSERT INTO kind VALUES (1, 'z', 0), (2, 'a', 0)";
    assert_as_in_one_go(&[
        [tags, "UPDATE t SET s = (SELECT group_concat(name) FROM tag WHERE tag.t = t.id)", TOUCH],
        [kinds, "UPDATE t SET n = (SELECT id FROM kind LIMIT 1)", TOUCH],
    ]);
}

#[test]
fn a_small_table_that_copies_refer_to_is_numbered_once() {
    let schema = format!(
        "{SCHEMA} CREATE TABLE role (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL)"
    );
    let sql = "INSERT INTO role (name) VALUES ('member'); UPDATE t SET n = (SELECT id FROM role WHERE name = 'member')";
    let mut scene = SqlFile::new(&schema, sql);
    prepare(&mut scene);
    scene.write("INSERT OR IGNORE INTO role (name) VALUES (NULL)");
    scene.run();
    assert_eq!(scene.read("SELECT count(*) FROM t JOIN role ON role.id = n"), "120");
}

#[test]
fn duplicates_fail_an_insert_although_no_copy_keeps_them() {
    let sql = "CREATE TEMP TABLE m (s TEXT PRIMARY KEY, id INT); INSERT INTO m SELECT s, id FROM t;
        UPDATE t SET n = (SELECT id FROM m WHERE m.id = t.id)";
    let mut scene = SqlFile::new(&format!("{SCHEMA} UPDATE t SET s = 's1' WHERE id = 120"), sql);
    scene.options.tuning.batch_rows_max = 16;
    scene.fails(&["UNIQUE"]);
}

#[test]
fn what_a_statement_reads_unseen_is_not_empty_in_the_switch() {
    let counter = "CREATE TABLE r (id INTEGER PRIMARY KEY AUTOINCREMENT, s TEXT);
        INSERT INTO sqlite_sequence SELECT 'r', max(id) FROM u; INSERT INTO r (s) SELECT s FROM t";
    let search = "CREATE VIRTUAL TABLE f USING fts4(content='t', s); UPDATE t SET s = 'new'; INSERT INTO f (f) VALUES ('rebuild')";
    for (sql, query, wanted) in [
        (counter, "SELECT min(id) FROM r", "1121"),
        (search, "SELECT count(*) FROM f WHERE f MATCH 'new'", "120"),
    ] {
        let scene = SqlFile::new(SCHEMA, &format!("{sql}; ALTER TABLE t DROP COLUMN up"));
        scene.run();
        assert_eq!(scene.read(query), wanted, "{sql}");
    }
}
