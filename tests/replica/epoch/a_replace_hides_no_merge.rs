//! A REPLACE keeps the causal length of a set's object, also in the extension's cache.

use crate::common::{Client, Replica, dotfill, extension};
use crate::epoch::set_migration::{SetMigration, add, shown, tags, with_one_project};

const LENGTHS: &str =
    "SELECT group_concat(DISTINCT cl) FROM crsql_changes WHERE \"table\" = 'projects'";

/// Logs the causal lengths that the extension writes, of which newer builds cache the last.
const LOG_LENGTHS: &str = "CREATE TEMP TABLE written (length);
    CREATE TEMP TRIGGER inserted AFTER INSERT ON projects__crsql_clock
    WHEN NEW.col_name = '-1' BEGIN INSERT INTO written VALUES (NEW.col_version); END;
    CREATE TEMP TRIGGER updated AFTER UPDATE OF db_version ON projects__crsql_clock
    WHEN NEW.col_name = '-1' BEGIN INSERT INTO written VALUES (NEW.col_version); END;";

fn merge_record(client: &Client, column: &str, version: i64, length: i64) {
    let sql = "INSERT INTO crsql_changes VALUES
        ('projects', crsql_pack_columns('P1'), ?1, 'merged', ?2, 1, randomblob(16), ?3, 0, '1')";
    client.execute(sql, (column, version, length)).unwrap();
}

/// Follows each pair of `writes` by merges in the same transaction, in two lives of the object.
fn check(replica: &Replica, writes: &[&str], has_name: bool) {
    for (is_recursive, length) in [(false, 1), (true, 1), (false, 3), (true, 3)] {
        let client = Replica::at(replica.path());
        client.pragma_update(None, "recursive_triggers", is_recursive).unwrap();
        client.execute_batch(LOG_LENGTHS).unwrap();
        for pair in writes.iter().flat_map(|a| writes.iter().map(move |b| format!("{a}; {b}"))) {
            let case = format!("recursive: {is_recursive}, length {length}: {pair}");
            client.execute_batch("BEGIN").unwrap();
            if length == 3 {
                let recreate = "DELETE FROM projects; INSERT INTO projects (id) VALUES ('P1');
                    INSERT INTO project_tag_adds VALUES ('P1', 'x', x'03')";
                client.execute_batch(recreate).unwrap();
            }
            client.execute_batch(&pair).unwrap();
            assert_eq!(client.value::<String>(LENGTHS, []), length.to_string(), "{case}");
            assert!(shown(&client, "P1").contains(&"x".to_owned()), "{case}");
            let cached = "SELECT coalesce((SELECT length FROM written ORDER BY rowid DESC), 1)";
            assert_eq!(client.count(cached), length, "{case}");
            assert_eq!(client.count("SELECT count(*) FROM crsql_changes WHERE seq < 0"), 0);

            if has_name {
                merge_record(&client, "name", 100, length);
                let name: String = client.value("SELECT name FROM projects", []);
                assert_eq!(name, "merged", "{case}");
            }
            merge_record(&client, "-1", length + 1, length + 1);
            assert_eq!(client.count("SELECT count(*) FROM projects"), 0, "{case}");
            client.execute_batch("ROLLBACK").unwrap();
        }
    }
}

#[test]
fn beside_a_derived_column_and_in_either_order_of_the_triggers() {
    let [a] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    scene.run(a);
    add(a, "P1", "x");
    let file = scene.folder.path("loud.sql");
    let derive = "-- dotfill: derive\nALTER TABLE projects ADD COLUMN loud TEXT;
        UPDATE projects SET loud = upper(name);";
    std::fs::write(&file, derive).unwrap();
    let extension = extension().display().to_string();
    dotfill(&["run", file.to_str().unwrap(), "--db", a.db(), "--crsqlite", &extension]).expect(0);
    let writes = [
        "REPLACE INTO projects (id, name) VALUES ('P1', 'new')",
        "REPLACE INTO projects (id, loud) VALUES ('P1', 'own')",
        "INSERT OR IGNORE INTO projects (id) VALUES ('P1')",
        "INSERT INTO projects (id) VALUES ('P1') ON CONFLICT DO UPDATE SET loud = 'upsert'",
        "UPDATE OR IGNORE projects SET loud = 'update'",
    ];
    check(a, &writes, true);
    Replica::at(a.path()).alter("projects", "ALTER TABLE projects ADD COLUMN more TEXT");
    check(a, &writes, true);
}

#[test]
fn in_a_table_that_has_only_its_key_left() {
    let [a] = &with_one_project();
    let scene = SetMigration::new(&tags("reject"), &[a]);
    scene.run(a);
    add(a, "P1", "x");
    for command in ["close", "forget"] {
        scene.command(command, a, &[]).expect(0);
    }
    for column in ["name", "tags"] {
        a.alter("projects", &format!("ALTER TABLE projects DROP COLUMN {column}"));
    }
    let writes =
        ["REPLACE INTO projects VALUES ('P1')", "REPLACE INTO projects SELECT * FROM projects"];
    check(a, &writes, false);
}
