//! Many statements cost in proportion, and many files do not keep a writer waiting.

use crate::program::Program;
use crate::sql_file::{HUNDRED, SqlFile};

#[test]
#[ignore = "slow"]
fn the_ledger_of_a_long_file_is_json_with_every_digest() {
    let sql = "UPDATE t SET n = n + 1 WHERE id = 10;\n".repeat(230);
    let mut scene = SqlFile::in_place(HUNDRED, &sql);
    scene.options.tuning.batch_rows_max = 1000;
    let script = scene.run().script.unwrap();
    assert!(script.statements.iter().all(|one| one.is_done && one.rows_written == 1));
    let stored = "SELECT json_array_length(state, '$.done') || ' ' || (length(state) % 512) FROM _dotfill_scripts";
    assert_eq!(scene.read(stored), "230 0");
    scene.edit(&format!("{sql} UPDATE t SET n = -n WHERE id = 10"));
    scene.run();
    assert_eq!(scene.read("SELECT n FROM t WHERE id = 10"), "-231");
}

#[test]
fn a_folder_leaves_gaps_for_a_writer_outside_wal_mode() {
    let program = Program::new("CREATE TABLE t (n)");
    for file in 0..60 {
        program.write(&format!("m/{file}.sql"), &format!("CREATE TABLE t{file} (n)"));
    }
    program.ends(0, "run m -q");
    // Each file records when it began. The first is left out: it also creates dotfill's tables.
    let gaps = "SELECT (at - lag(at) OVER (ORDER BY at)) * 86400000 AS ms FROM (
        SELECT julianday(state ->> 'now') AS at FROM _dotfill_scripts ORDER BY at LIMIT -1 OFFSET 1)";
    assert_eq!(program.ask(&format!("SELECT max(ms) > 20 FROM ({gaps})")), "1");
    assert_eq!(program.ask("SELECT count(*) FROM sqlite_schema WHERE name GLOB 't*'"), "61");
}
