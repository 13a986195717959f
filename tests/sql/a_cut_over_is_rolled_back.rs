//! After the switch, a rollback restores what it would restore in place, and gives no value to another row.

use dotfill::internal::engine;

use crate::sql_file::{AfterCommit, Contents, SqlFile, assert_same, contents, has_low_thresholds};

/// The numbers from 1 to 120, as `i` of `n`. A table of so many rows is copied.
const N: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 120)";

/// Cuts over, and returns the former contents too.
#[track_caller]
fn switched(schema: &str, sql: &str) -> (SqlFile, Contents) {
    let mut scene = SqlFile::new(&schema.replace("$N", N), sql);
    (scene.options.sql.atomic, scene.options.tuning.batch_rows_max) = (true, 50);
    let before = contents(&scene.db);
    scene.run();
    (scene, before)
}

#[track_caller]
fn assert_restored(scene: &SqlFile, before: &Contents) {
    assert_eq!(scene.rollback().kept, [""; 0], "{}", scene.migration().text);
    assert_same(&contents(&scene.db), before, &scene.migration().text);
}

const GAP: &str = "CREATE TABLE u (id TEXT PRIMARY KEY, email TEXT);
    $N INSERT INTO u SELECT 'k' || i, 'User' || i FROM n; DELETE FROM u WHERE id = 'k5'";
const LOWER: &str = "UPDATE u SET email = lower(email);";

#[test]
fn what_a_trigger_has_deleted_or_emptied_returns() {
    let tables = "CREATE TABLE u (id INTEGER PRIMARY KEY, pos); CREATE TABLE c (id INTEGER PRIMARY KEY, u, what);
        $N INSERT INTO u SELECT i, i FROM n; INSERT INTO c SELECT id, id, 'of ' || id FROM u";
    let tidy = "CREATE TRIGGER tidy AFTER DELETE ON u BEGIN";
    let delete = format!("{tidy} DELETE FROM c WHERE u = OLD.id; END");
    let below = |action: &str| {
        format!(
            "CREATE TABLE d (c REFERENCES c ON DELETE {action}, n); INSERT INTO d SELECT id, id FROM c; {delete}"
        )
    };
    // The rollback's own triggers make these rows again, and count them again.
    let mirror = format!(
        "{delete}; CREATE TABLE total (n); INSERT INTO total VALUES (120);
         CREATE TRIGGER less AFTER DELETE ON u BEGIN UPDATE total SET n = n - 1; END;
         CREATE TRIGGER more AFTER INSERT ON u BEGIN
           UPDATE total SET n = n + 1; INSERT INTO c VALUES (NEW.id, NEW.id, 'of ' || NEW.id); END"
    );
    let unlinks = [
        "u = NULL",
        "u = nullif(u, OLD.id)",
        "u = CASE WHEN u <> OLD.id THEN u END",
        "u = (CASE u WHEN OLD.id THEN NULL ELSE u END)",
        "u = iif(u = OLD.id, CAST(NULL AS INTEGER), u)",
        "u = iif(u <> OLD.id, u)",
        "(what, u) = (what, NULL)",
        "u = -u WHERE u = OLD.id + 1000; UPDATE c SET u = NULL",
    ]
    .map(|set| format!("{tidy} UPDATE c SET {set} WHERE u = OLD.id; END"));
    // The rollback's own triggers bring these values back, so no row is listed.
    let count_down = format!(
        "{tidy} UPDATE c SET u = nullif(u - OLD.id, 0) WHERE id = OLD.id; END;
         CREATE TRIGGER more AFTER INSERT ON u BEGIN UPDATE c SET u = ifnull(u, 0) + NEW.id WHERE id = NEW.id; END"
    );
    let others = [delete.clone(), below("CASCADE"), below("SET NULL"), mirror, count_down];
    for triggers in others.into_iter().chain(unlinks) {
        let sql = "PRAGMA foreign_keys = ON; DELETE FROM u WHERE id % 2; UPDATE u SET pos = -pos";
        let (scene, before) = switched(&format!("{tables}; {triggers}"), sql);
        assert_eq!(scene.read("SELECT count(u) FROM c"), "60", "{triggers}");
        assert_restored(&scene, &before);
    }
}

#[test]
fn a_vacuum_shifts_no_former_value() {
    let (scene, before) = switched(GAP, LOWER);
    scene.write("VACUUM");
    assert_restored(&scene, &before);
    let (scene, before) = switched(GAP, &format!("{LOWER} VACUUM"));
    assert_restored(&scene, &before);
}

#[test]
fn rows_with_hidden_rowids_are_found_by_their_declared_keys() {
    let update = format!("{LOWER} DELETE FROM u WHERE id = 'k70'");
    let refill =
        "CREATE TEMP TABLE x AS SELECT id, lower(email) FROM u WHERE id <> 'k70' ORDER BY email;
                  DELETE FROM u; INSERT INTO u SELECT * FROM x";
    let renumber = "CREATE TEMP TABLE y AS SELECT * FROM u ORDER BY id DESC; DELETE FROM u; INSERT INTO u SELECT * FROM y; DROP TABLE y";
    for (sql, first) in [(&*update, ""), (&update, renumber), (refill, ""), (refill, renumber)] {
        let (scene, _) = switched(GAP, sql);
        scene.write(&format!(
            "{first}; DELETE FROM u WHERE id = 'k120'; INSERT INTO u VALUES ('new', 'user120');
             REPLACE INTO u VALUES ('k1', 'user1'), ('k2', 'mine')"
        ));
        let mut kept = scene.rollback().kept;
        kept.sort();
        let wanted = [
            "u ('k120'): it has been deleted since, or has another key",
            "u ('k2'): it has changed since",
            "u ('new'): it was inserted since, and may have the new form",
        ];
        assert_eq!(kept, wanted, "{sql}; {first}");
        let restored = "SELECT count(*) FROM u WHERE email = 'User' || substr(id, 2) AND rowid > 0";
        assert_eq!(scene.read(restored), "117", "{sql}; {first}");
    }
}

#[test]
fn a_row_that_gets_its_key_back_is_restored_by_the_next_rollback() {
    for sql in [LOWER, "UPDATE u SET email = NULL"] {
        let (scene, before) = switched(&format!("{GAP}; ALTER TABLE u ADD z DEFAULT 1"), sql);
        scene.write("UPDATE u SET id = 'other' WHERE id = 'k7'");
        assert!(scene.rollback().kept.iter().any(|line| line.starts_with("u ('k7')")), "{sql}");
        scene.write("UPDATE u SET id = 'k7' WHERE id = 'other'");
        assert_restored(&scene, &before);
    }
}

#[test]
fn rows_that_may_have_been_renumbered_are_refused() {
    let keyless = GAP.replace("PRIMARY KEY", "NOT NULL");
    for (schema, drops_index, writes) in
        [(GAP, true, "VACUUM"), (&keyless, false, "VACUUM; CREATE UNIQUE INDEX u_id ON u (id)")]
    {
        let (scene, _) = switched(schema, LOWER);
        if drops_index {
            // Earlier versions have left the former rows without one.
            let index =
                "SELECT name FROM sqlite_schema WHERE type = 'index' AND tbl_name GLOB '*_old*'";
            scene.write(&format!("DROP INDEX {}", scene.read(index)));
        }
        scene.write(writes);
        let after = contents(&scene.db);
        let error = scene.try_rollback().expect_err("a refusal");
        assert!(matches!(error, engine::RunError::Blocked { .. }), "{error}");
        assert!(error.to_string().contains("may have renumbered"), "{error}");
        assert_same(&contents(&scene.db), &after, &error);
    }
}

#[test]
fn a_vacuum_during_the_rollback_does_not_stop_it() {
    let schema =
        "CREATE TABLE u (id, n); $N INSERT INTO u SELECT i, i FROM n; DELETE FROM u WHERE id = 5";
    let (scene, before) = switched(schema, "UPDATE u SET n = -1");
    let mut has_run = false;
    let monitor = AfterCommit(parking_lot::Mutex::new(|| {
        if !has_run && scene.read("SELECT max(n) > 0 FROM u") == "1" {
            scene.write("VACUUM");
            has_run = true;
        }
    }));
    engine::rollback(&scene.db, &scene.migration(), &scene.options, &monitor).unwrap();
    assert!(has_run);
    assert_same(&contents(&scene.db), &before, &schema);
}

const CELLS: &str = "CREATE TABLE u (id INTEGER PRIMARY KEY, a TEXT, b TEXT);
    $N INSERT INTO u SELECT i, 'A' || i, 'B' || i FROM n";

#[test]
fn an_emptied_cell_is_restored_after_a_column_was_added() {
    let (scene, _) = switched(CELLS, "UPDATE u SET a = NULL WHERE id % 2");
    scene.write("ALTER TABLE u ADD z DEFAULT 1; UPDATE u SET z = 2 WHERE id = 3");
    assert_eq!(scene.rollback().kept, [""; 0]);
    assert_eq!(scene.read("SELECT count(*) FROM u WHERE a = 'A' || id"), "120");
}

#[test]
fn each_rollback_judges_a_row_with_an_emptied_cell_again() {
    for sql in ["UPDATE u SET a = NULL", "ALTER TABLE u RENAME b TO c; UPDATE u SET a = NULL"] {
        let (scene, before) = switched(CELLS, sql);
        scene.write("REPLACE INTO u VALUES (1, NULL, 'x'); DELETE FROM u WHERE id = 2");
        assert_eq!(scene.rollback().kept.len(), 2);
        scene.write("INSERT INTO u VALUES (2, NULL, 'new')");
        assert_eq!(scene.rollback().kept.len(), 2);
        assert_eq!(scene.read("SELECT id FROM u WHERE a IS NULL"), "1,2");
        scene.write("UPDATE u SET b = 'B' || id");
        assert_restored(&scene, &before);
    }
}

const REVERSE: &str = "UPDATE u SET pos = pos + 200; UPDATE u SET pos = 321 - pos";

#[test]
fn exchanged_unique_values_are_restored() {
    let rows = "$N INSERT INTO u (id, pos) SELECT i, i FROM n";
    for (table, sql) in [
        ("(id INTEGER PRIMARY KEY, pos INT UNIQUE)", REVERSE),
        (
            "(id INT PRIMARY KEY, list INT DEFAULT 1, pos INT CHECK (pos BETWEEN 1 AND 400), UNIQUE (list, pos)) STRICT, WITHOUT ROWID",
            "UPDATE u SET pos = pos + 200; UPDATE u SET pos = (pos - 200) * 7 % 121",
        ),
        (
            "(id INTEGER PRIMARY KEY, pos TEXT); CREATE UNIQUE INDEX u_pos ON u (lower(pos)) WHERE id > 2;
             CREATE TABLE sums (n); INSERT INTO sums VALUES (0);
             CREATE TRIGGER sums AFTER UPDATE ON u BEGIN UPDATE sums SET n = n + NEW.id * (NEW.pos - OLD.pos); END",
            REVERSE,
        ),
        (
            "(id INTEGER PRIMARY KEY, pos INT UNIQUE, up INT DEFAULT 1 REFERENCES u (pos) ON UPDATE CASCADE);
             CREATE TABLE c (pos REFERENCES u (pos) ON UPDATE CASCADE);
             CREATE TRIGGER c AFTER INSERT ON u BEGIN INSERT INTO c VALUES (NEW.pos); END",
            REVERSE,
        ),
        ("(id INTEGER PRIMARY KEY, pos INT UNIQUE)", "UPDATE u SET id = id + 200; UPDATE u SET id = 321 - id"),
    ] {
        let (scene, before) = switched(&format!("CREATE TABLE u {table}; {rows}"), sql);
        assert_restored(&scene, &before);
    }
}

#[test]
fn a_cycle_that_cannot_be_restored_gets_no_placeholder() {
    let schema = "CREATE TABLE u (id INTEGER PRIMARY KEY, pos INT UNIQUE); $N INSERT INTO u SELECT i, i FROM n";
    let (scene, before) = switched(schema, REVERSE);
    scene.write(
        "CREATE TRIGGER x AFTER UPDATE ON u WHEN NEW.id = 1 AND NEW.pos = 1 BEGIN SELECT RAISE(ABORT, 'no'); END;
         CREATE TRIGGER y AFTER UPDATE ON u WHEN NEW.id = 2 BEGIN SELECT RAISE(ROLLBACK, 'no'); END",
    );
    assert_eq!(scene.rollback().kept.len(), 4);
    assert_eq!(
        scene.read("SELECT id || ':' || pos FROM u WHERE id <> pos ORDER BY id"),
        "1:120,2:119,119:2,120:1"
    );
    scene.write("DROP TRIGGER x; DROP TRIGGER y");
    assert_restored(&scene, &before);
}

#[test]
fn no_child_is_restored_without_its_parent() {
    let delete =
        "INSERT INTO p VALUES (500, 'more'); DELETE FROM p WHERE id = 7; UPDATE c SET what = what";
    let renumber = "UPDATE p SET id = id + 1000";
    let reuse = ("INSERT INTO p VALUES (7, 'new')", "DELETE FROM p WHERE name = 'new'");
    for (name, key, sql, (write, revert)) in [
        ("", "id", delete, reuse),
        ("UNIQUE", "id", delete, reuse),
        ("", "id", renumber, reuse),
        ("UNIQUE", "id", renumber, reuse),
        (
            "UNIQUE",
            "id",
            delete,
            ("INSERT INTO p VALUES (600, 'p7')", "DELETE FROM p WHERE id = 600"),
        ),
        (
            "UNIQUE",
            "id",
            renumber,
            ("INSERT INTO c VALUES (1007, 'p7', 0)", "DELETE FROM c WHERE what = 0"),
        ),
        (
            "UNIQUE",
            "name",
            "UPDATE p SET name = upper(name)",
            ("INSERT INTO p VALUES (600, 'p7')", "DELETE FROM p WHERE id = 600"),
        ),
        (
            "",
            "id",
            "DELETE FROM p WHERE id = 7; INSERT INTO p VALUES (7, 'other')",
            ("UPDATE p SET name = 'new' WHERE id = 7", "UPDATE p SET name = 'other' WHERE id = 7"),
        ),
    ] {
        let schema = format!(
            "CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT {name});
             CREATE TABLE c (p REFERENCES p ({key}) ON DELETE CASCADE ON UPDATE CASCADE, of_name, what);
             $N INSERT INTO p SELECT i, 'p' || i FROM n; INSERT INTO c SELECT {key}, name, 1 FROM p"
        );
        let (scene, before) = switched(&schema, &format!("PRAGMA foreign_keys = ON; {sql}"));
        scene.write(write);
        assert!(!scene.rollback().kept.is_empty(), "{sql}; {write}");
        let strays = format!(
            "SELECT count(*) FROM c LEFT JOIN p ON c.p = p.{key} WHERE lower(name) IS NOT of_name OR id = 600"
        );
        assert_eq!(scene.read(&strays), "0", "{name}: {sql}; {write}");
        scene.write(revert);
        assert_restored(&scene, &before);
    }
}

const SHIFT: &str = "PRAGMA foreign_keys = ON; UPDATE p SET id = id - 1";
const ADD_CHILD: &str = "INSERT INTO c VALUES (50, 'new')";

/// 120 parents, of which the last `children` have a child.
fn family(columns: &str, children: u32) -> String {
    format!(
        "CREATE TABLE p (id INTEGER PRIMARY KEY, name TEXT {columns});
         CREATE TABLE c (p REFERENCES p ON UPDATE CASCADE, what);
         $N INSERT INTO p (id, name) SELECT i, 'p' || i FROM n;
         INSERT INTO c SELECT id, name FROM p WHERE id > 120 - {children}"
    )
}

#[track_caller]
fn assert_refused(scene: &SqlFile) {
    let before = contents(&scene.db);
    let error = scene.try_rollback().expect_err("a refusal").to_string();
    assert!(error.contains("keys that other rows had before"), "{error}");
    assert_same(&contents(&scene.db), &before, &error);
}

#[test]
fn overlapping_keys_are_restored_only_without_later_writes() {
    let add = (ADD_CHILD, "DELETE FROM c WHERE what = 'new'");
    let rename =
        ("UPDATE p SET name = 'x' WHERE id = 50", "UPDATE p SET name = 'p51' WHERE id = 50");
    let adopt = ("UPDATE c SET p = 9 WHERE what = 'p51'", "UPDATE c SET p = 50 WHERE what = 'p51'");
    let by_hand = "PRAGMA foreign_keys = OFF; UPDATE p SET id = id - 1; UPDATE c SET p = p - 1";
    for (columns, children, sql, (write, revert)) in [
        ("", 120, SHIFT, add),
        ("", 120, SHIFT, rename),
        ("UNIQUE", 120, SHIFT, adopt),
        ("", 0, SHIFT, add),
        ("", 120, by_hand, add),
        ("", 5, by_hand, add),
    ] {
        let (scene, before) = switched(&family(columns, children), sql);
        scene.write(write);
        assert_refused(&scene);
        assert_refused(&scene);
        scene.write(revert);
        assert_restored(&scene, &before);
        assert_eq!(
            scene.read("SELECT count(*) FROM sqlite_schema WHERE name GLOB '_dotfill_cut*'"),
            "0"
        );
    }
}

#[test]
fn overlapping_keys_that_cannot_return_are_refused() {
    let tree = family("UNIQUE, up REFERENCES p ON UPDATE CASCADE", 120)
        + "; UPDATE p SET up = id / 2 WHERE id > 1";
    let (scene, _) = switched(&tree, SHIFT);
    assert!(!scene.run().script.expect("a script").can_roll_back);
    assert_refused(&scene);
}

#[test]
fn overlapping_keys_are_refused_after_more_statements() {
    let (scene, _) = switched(&family("", 120), SHIFT);
    scene.write(ADD_CHILD);
    scene.edit(&format!("{SHIFT}; CREATE TABLE more (x)"));
    scene.run();
    assert_refused(&scene);
}

#[test]
fn changed_keys_allow_other_writes() {
    let apart = "PRAGMA foreign_keys = ON; UPDATE p SET id = id + 1000";
    for (sql, write) in [
        (apart, "INSERT INTO p VALUES (5000, 'new'); INSERT INTO c VALUES (5000, 'new')"),
        (apart, "INSERT INTO c VALUES (1050, 'x')"),
        (SHIFT, "INSERT INTO p VALUES (5000, 'new'); INSERT INTO c VALUES (5000, 'new')"),
        (SHIFT, "UPDATE c SET what = 'x' WHERE p = 50"),
    ] {
        let (scene, _) = switched(&family("", 120), sql);
        scene.write(write);
        let before = contents(&scene.db);
        if let Err(error) = scene.try_rollback_accepting() {
            // With larger tables, overlapping keys may be refused.
            let is_refused = error.to_string().contains("could end up under another parent");
            assert!(is_refused && sql == SHIFT && crate::sql_file::has_low_thresholds(), "{error}");
            assert_same(&contents(&scene.db), &before, &write);
            continue;
        }
        let right =
            "SELECT count(*) >= 119 FROM c JOIN p ON p = id WHERE what = name AND name = 'p' || id";
        assert_eq!(scene.read(right), "1", "{sql}; {write}");
    }
}

const USERS: &str = "CREATE TABLE u (id INTEGER PRIMARY KEY, name, role, country, plan);
    $N INSERT INTO u SELECT i, 'u' || i, iif(i % 10, 'member', 'admin'), 'fr', 'free' FROM n";

#[test]
fn a_new_row_under_a_reused_key_gets_no_former_value() {
    let (scene, _) = switched(USERS, "UPDATE u SET role = 'member'");
    scene.write(
        "DELETE FROM u WHERE id > 118; UPDATE u SET name = 'renamed' WHERE id = 10;
         INSERT INTO u VALUES (NULL, 'a', 'member', 'fr', 'free'), (NULL, 'b', 'member', 'fr', 'free');
         REPLACE INTO u VALUES (50, 'c', 'member', 'de', 'free')",
    );
    assert_eq!(scene.rollback().kept.len(), 2);
    assert_eq!(scene.read("SELECT id FROM u WHERE id % 10 = 0 AND role = 'member'"), "50,120");
}

#[test]
fn rows_that_were_inserted_since_are_listed() {
    let (scene, _) = switched(CELLS, "ALTER TABLE u RENAME a TO c; UPDATE u SET c = lower(c)");
    scene.write("INSERT INTO u VALUES (500, 'a500', 'B500')");
    assert_eq!(
        scene.rollback().kept,
        ["u (500): it was inserted since, and may have the new form"]
    );
}

#[test]
fn a_written_row_whose_former_key_is_unknown_stops_the_rollback() {
    let refill =
        "CREATE TEMP TABLE x AS SELECT k, v FROM u; DELETE FROM u; INSERT INTO u SELECT * FROM x";
    for (table, sql) in [
        ("(k TEXT PRIMARY KEY, v) WITHOUT ROWID", "UPDATE u SET k = k || 'x'"),
        ("(k INTEGER PRIMARY KEY, v)", "UPDATE u SET k = k - 1"),
        ("(k INTEGER PRIMARY KEY, v)", &refill.replace("SELECT k,", "SELECT k + 500,")),
        ("(k, v)", &refill.replace("SELECT k,", "SELECT DISTINCT k,")),
    ] {
        let schema = format!(
            "CREATE TABLE u {table}; $N INSERT INTO u SELECT i, i FROM n; DELETE FROM u WHERE v = 2"
        );
        for write in ["DELETE FROM u WHERE v = 50", "UPDATE u SET v = -1 WHERE v = 50"] {
            let (scene, _) = switched(&schema, sql);
            scene.write(write);
            let written = contents(&scene.db);
            let error = scene.try_rollback().expect_err(sql);
            assert!(matches!(error, engine::RunError::Blocked { .. }), "{error}");
            assert_same(&contents(&scene.db), &written, &sql);
        }
        let (scene, before) = switched(&schema, sql);
        assert_restored(&scene, &before);
    }
}

#[test]
fn rows_that_were_copied_out_and_back_are_restored() {
    let sql = "CREATE TEMP TABLE x AS SELECT id, lower(a), b FROM u; DELETE FROM u; INSERT INTO u SELECT * FROM x";
    let (scene, before) = switched(CELLS, sql);
    assert_restored(&scene, &before);
}

#[test]
fn a_dropped_index_returns_with_its_statistics() {
    let (scene, _) =
        switched(&format!("{CELLS}; CREATE INDEX i ON u (a); ANALYZE"), "DROP INDEX i");
    scene.rollback();
    assert_eq!(scene.read("SELECT stat FROM sqlite_stat1 WHERE idx = 'i'"), "120 1");
}

/// Users 10, 20 and the last one were admins. The switch updates a table of 50 or 5,000 rows itself, and copies one of 500.
fn demoted(key: &str, rows: u32) -> SqlFile {
    let schema = format!(
        "CREATE TABLE u (id {key}, role, name, mail, seen); {}
         INSERT INTO u SELECT i, iif(i IN (10, 20, {rows}), 'admin', 'user'), 'n' || i, 'm' || i, 0 FROM n",
        N.replace("120", &rows.to_string())
    );
    switched(
        &schema,
        "UPDATE u SET role = 'user' WHERE role = 'admin'; ALTER TABLE u RENAME role TO kind; ALTER TABLE u RENAME TO v",
    )
    .0
}

#[test]
fn new_rows_stay_and_are_listed_with_and_without_a_copy() {
    let admins = "SELECT name FROM u WHERE role = 'admin' ORDER BY rowid";
    for key in ["INTEGER PRIMARY KEY", "TEXT PRIMARY KEY", "INT"] {
        for rows in [50, 500, 5000] {
            let scene = demoted(key, rows);
            scene.write(&format!(
                "UPDATE v SET seen = 1 WHERE id = 20; DELETE FROM v WHERE id = {rows};
                 INSERT INTO v VALUES ({rows}, 'user', 'new', 'new', 0), (9000, 'user', 'x', 'x', 0)"
            ));
            let kept = scene.rollback().kept;
            assert_eq!(scene.read(admins), "n10,n20", "{key}, {rows}");
            let inserted = kept.iter().filter(|line| line.contains("inserted since")).count();
            assert_eq!((kept.len(), inserted), (2, 1), "{key}, {rows}: {kept:?}");
            scene.rollback();
            assert_eq!(scene.read(admins), "n10,n20", "{key}, {rows}");
            scene.write("UPDATE u SET name = 'n' || id, mail = 'm' || id WHERE name = 'new'");
            scene.rollback();
            assert_eq!(scene.read(admins), format!("n10,n20,n{rows}"), "{key}, {rows}");
        }
    }
}

#[test]
fn renumbered_rows_are_found_with_a_copy_and_block_the_rollback_without_one() {
    for (rows, is_copied) in [(50, has_low_thresholds()), (500, true), (5000, false)] {
        let scene = demoted("INT", rows);
        scene.write("DELETE FROM v WHERE id = 1; VACUUM");
        let before = contents(&scene.db);
        if is_copied {
            scene.rollback();
            let admins = scene.read("SELECT id FROM u WHERE role = 'admin'");
            assert_eq!(admins, format!("10,20,{rows}"));
            continue;
        }
        assert!(matches!(scene.try_rollback(), Err(engine::RunError::Blocked { .. })), "{rows}");
        assert_same(&contents(&scene.db), &before, &rows);
    }
}
