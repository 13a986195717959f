//! A BLOB handle fires no trigger, and cannot write an indexed column. A fill leaves it working, and a copy warns of it.

use std::process::Command;

use crate::program::Program;

const DELAYS: &str = "during the copy can prevent the switch";
const FILL: &str = "ALTER TABLE files ADD size INTEGER; UPDATE files SET size = length(data);";

/// `files` has these `columns`. In each of its `rows`, `data` has this `value`.
fn create(columns: &str, value: &str, rows: u32, sql: &str) -> Program {
    let program = Program::new(&format!(
        "PRAGMA journal_mode = WAL; CREATE TABLE files {columns};
         INSERT INTO files (name, data) SELECT 'f' || value, {value} FROM generate_series(1, {rows});
         DELETE FROM files WHERE name IN ('f2', 'f3')"
    ));
    program.write("m.sql", sql);
    program
}

#[track_caller]
fn write_by_handle(program: &Program) {
    let script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).blobopen('files', 'data', 1).write(b'x')";
    let done = Command::new("python3").args(["-c", script]).arg(program.path("a.db")).output();
    assert!(done.as_ref().unwrap().status.success(), "{done:?}");
}

#[test]
#[ignore = "slow"]
fn a_handle_writes_a_table_without_a_key_during_a_fill_and_its_rollback() {
    let upper = "UPDATE files SET name = upper(name) || '!';";
    let tables = ["(name TEXT, data BLOB)", "(data, name)", "(data TEXT, name TEXT)"];
    for (columns, sql) in tables.into_iter().flat_map(|columns| [(columns, FILL), (columns, upper)])
    {
        let program = create(columns, "zeroblob(20)", 6000, sql);
        let names = || program.ask("SELECT hex(sha3_query('SELECT name FROM files'))");
        let before = names();
        program.ends(4, "run m.sql --in-place --stage 50");
        write_by_handle(&program);
        // The rowids must survive this.
        program.ask("VACUUM");
        assert_eq!(program.ask("SELECT max(rowid) FROM files"), "6000", "{columns} {sql}");
        program.ends(0, "run m.sql --in-place");
        program.ends(0, "rollback m.sql");
        assert_eq!(names(), before, "{columns} {sql}");
        let left = "PRAGMA integrity_check; SELECT hex(substr(data, 1, 2)) FROM files LIMIT 1;
            SELECT count(*) FROM pragma_table_info('files'); PRAGMA index_list(files)";
        assert_eq!(program.ask(left), "ok\n7800\n2", "{columns} {sql}");
    }
}

#[test]
fn the_column_that_keeps_the_rowids_can_be_dropped() {
    let sql = "ALTER TABLE files ADD title TEXT; UPDATE files SET title = upper(name);
               ALTER TABLE files DROP COLUMN name;";
    let program = create("(name TEXT, data BLOB)", "zeroblob(20)", 6000, sql);
    program.ends(4, "run m.sql --in-place --stage 50");
    write_by_handle(&program);
    program.ends(0, "run m.sql --in-place");
    assert_eq!(program.ask("PRAGMA integrity_check; SELECT max(title) FROM files"), "ok\nF999");

    // Only the new column holds no blobs.
    let program = create("(name BLOB, data BLOB)", "zeroblob(20)", 6000, FILL);
    program.ends(4, "run m.sql --stage 50").says(&["only BLOB columns"]);
    write_by_handle(&program);
    program.ends(0, "rollback m.sql");
    assert_eq!(program.ask("SELECT count(*) FROM pragma_table_info('files')"), "2");
}

#[test]
fn a_handle_writes_a_table_without_a_key_while_its_way_back_is_kept() {
    let program = create("(name TEXT, data BLOB)", "zeroblob(20)", 6000, FILL);
    program.ends(0, "run m.sql --reversible");
    write_by_handle(&program);
    program.ends(0, "rollback m.sql");
    let left = "PRAGMA integrity_check; SELECT count(*) FROM pragma_table_info('files')";
    assert_eq!(program.ask(left), "ok\n2");
}

#[test]
#[ignore = "slow"]
fn every_copy_of_a_table_that_may_hold_blobs_is_warned_of() {
    let files = [
        "ALTER TABLE files DROP COLUMN old;",
        "UPDATE files SET old = 1; UPDATE files SET name = name || old;",
        "CREATE TABLE new (id INTEGER PRIMARY KEY, name TEXT, data); INSERT INTO new SELECT id, name, data FROM files;
         DROP TABLE files; ALTER TABLE new RENAME TO files;",
    ];
    for (declared, value, rows, warns) in [
        ("BLOB", "NULL", 6000, true),
        ("", "iif(value = 3000, x'00', value)", 6000, true),
        ("TEXT", "iif(value = 6000, x'00', value)", 6000, true),
        ("", "iif(value = 11000, x'00', value)", 22_000, true),
        ("", "value", 22_000, false),
        ("TEXT", "value", 22_000, false),
    ] {
        let columns = format!("(id INTEGER PRIMARY KEY, name TEXT, data {declared}, old INTEGER)");
        let program = create(&columns, value, rows, "");
        for sql in files {
            program.write("m.sql", sql);
            let said = program.ends(0, "plan m.sql --atomic").text;
            assert_eq!(said.matches(DELAYS).count(), usize::from(warns), "{columns} {sql}\n{said}");
        }
        program.write("m.sql", FILL);
        assert!(!program.ends(0, "plan m.sql").text.contains(DELAYS), "a fill copies nothing");
        program.write("m.sql", &format!("-- dotfill: allow dropped-column\n{}", files[0]));
        program.ends(0, "plan m.sql --deny all");
        program.ends(if warns { 6 } else { 0 }, "plan m.sql --deny blob-handle");
        let said = program.ends(0, "run m.sql").text;
        assert_eq!(said.matches(DELAYS).count(), usize::from(warns), "{columns}\n{said}");
    }
}
