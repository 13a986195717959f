//! An application that records its changes with the session extension gets its changeset after a migration has ended.

use crate::older::Older;
use crate::program::Program;
use crate::sql_file::{HUNDRED, SqlFile};

const COLUMN: &str = "id = 'm'\n[[change]]\nkind = 'column'\ntable = 't'\ncolumn = 'twice'\ntype = 'INTEGER'\nvalue = 'n * 2'";
const SET: &str = "id = 'm'\n[[change]]\nkind = 'or_set'\ntable = 't'\nadds = 'adds'\nremoves = 'removes'\nview = 'tags'\nsource = 'tags'\nformat = 'json'";
const TABLE: &str = "PRAGMA journal_mode = WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, note TEXT UNIQUE, twice INTEGER, tags TEXT, old);
    INSERT INTO t SELECT value, value, value, NULL, '[1]', zeroblob(300) FROM generate_series(1, 600)";
/// The second statement also removes row 2, for which no delete trigger fires.
const WRITES: &str = "UPDATE t SET note = 'walrus', n = 0 WHERE id = 590; REPLACE INTO t (id, n, note, tags) VALUES (595, 7, '2', '[2]')";

#[test]
#[ignore = "slow"]
fn a_session_records_no_log_and_each_log_notices_a_replace() {
    let (fill, half) = ("UPDATE t SET twice = n * 2", "--batch-rows-max 50 --stage 50");
    let (filled, delete) = ("t WHERE twice = n * 2", "DELETE FROM t WHERE id = 300");
    for (file, text, starts, end, rows) in [
        (
            "m.sql",
            fill,
            &[format!("run --in-place {half}")][..],
            "run --close",
            "t WHERE twice = n * 2 OR id = 595",
        ),
        ("m.sql", fill, &["run --prepare".to_owned()], "run --close", filled),
        (
            "m.sql",
            "CREATE INDEX i ON t (n, old)",
            &[format!("run --online-indexes {half}")],
            "run",
            "t INDEXED BY i WHERE n >= 0",
        ),
        ("m.sql", delete, &["run --reversible".to_owned()], "rollback", "t"),
        (
            "m.sql",
            delete,
            &["run --reversible".to_owned(), "rollback --prepare".to_owned()],
            "rollback",
            "t",
        ),
        ("m.toml", COLUMN, &[format!("run {half}")], "run --close", filled),
        ("m.toml", SET, &[format!("run {half}")], "run", "tags"),
    ] {
        let program = Program::new(TABLE);
        program.write(file, text);
        for start in starts {
            program.ends(
                if start.ends_with("reversible") { 0 } else { 4 },
                &format!("{start} {file}"),
            );
        }
        let mut application = Older::open(&program.path("a.db"));
        application.ask(&format!(".session open main s\n.session s attach *\n{WRITES}; SELECT 1"));
        program.ends(0, &format!("{end} {file}"));
        assert_eq!(application.ask(&format!("SELECT count(*) FROM {rows}")), "599", "{starts:?}");
        application.assert_sound();

        let changes = program.path("changes");
        application.ask(&format!(".session s changeset {}\nSELECT 1", changes.display()));
        let changes = String::from_utf8_lossy(&std::fs::read(changes).unwrap()).into_owned();
        assert!(
            changes.contains("walrus") && !changes.contains("_dotfill"),
            "{starts:?}: {changes:?}"
        );
    }
}

#[test]
fn notes_keep_their_numbers_when_a_vacuum_renumbers_their_rows() {
    let scene = SqlFile::new(HUNDRED, "UPDATE t SET note = n");
    scene.run_part(20.0);
    scene.write("UPDATE t SET n = -n WHERE id > 900");
    scene.run_part(50.0);
    scene.write("UPDATE t SET n = 0 WHERE id = 800; VACUUM; UPDATE t SET n = 1 WHERE id = 810");
    assert_eq!(scene.run().script.unwrap().rows_left, 0);
    assert_eq!(scene.read("SELECT count(*) FROM t WHERE note = n"), "100");
}
