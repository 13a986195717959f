//! What may change between `--prepare` and the switch: the file, the options, the schema, and rows that were skipped.

use crate::a_file_cuts_over::prepare;
use crate::scene::{HUNDRED, Scene, contents};

#[test]
fn other_settings_give_other_copies() {
    let child = "CREATE TABLE k (id INTEGER PRIMARY KEY, up REFERENCES k ON DELETE SET NULL);
        INSERT INTO k SELECT id, nullif(id - 10, 0) FROM t;";
    let logged = "CREATE TRIGGER up AFTER UPDATE ON t WHEN NEW.n < 103 BEGIN UPDATE t SET n = n + 1 WHERE id = NEW.id; END";
    for (schema, pragma, sql) in [
        ("", "case_sensitive_like = ON", "UPDATE t SET n = 0 WHERE note LIKE 'A'"),
        (child, "foreign_keys = OFF", "DELETE FROM k WHERE id % 20 = 0"),
        (logged, "recursive_triggers = ON", "UPDATE t SET n = 100"),
    ] {
        let edited = format!("PRAGMA {pragma}; {sql}");
        for [first, second] in [[sql, &edited], [&edited, sql]] {
            let mut scene = Scene::new(&format!("{HUNDRED} {schema}"), second);
            let expected = scene.in_one_go();
            scene.edit(first);
            prepare(&mut scene);
            scene.edit(second);
            scene.run();
            assert!(Some(contents(&scene.db)) == expected, "{second}");
        }
    }
    let mut scene = Scene::new(&format!("{HUNDRED} {child}"), "DELETE FROM k WHERE id % 20 = 0");
    prepare(&mut scene);
    scene.options.sql.foreign_keys = Some(false);
    scene.run();
    assert_eq!(scene.read("SELECT count(up) FROM k"), "49");
}
