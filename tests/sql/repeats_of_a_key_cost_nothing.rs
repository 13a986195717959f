//! An `INSERT` that keeps the first row of each key catches up without reading the others. Plain `SQLite` gives the rows.

use crate::nothing_grows_faster_than_its_table::{
    assert_plain_result, cost_with, prepare, series, twins, write_both,
};
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;

/// Each name has 300 rows in two spellings, and their notes differ.
fn schema(rows: u64) -> String {
    format!(
        "CREATE TABLE files (id INTEGER PRIMARY KEY, name TEXT, note TEXT, out);
         {} INSERT INTO files SELECT 2 * x, iif(x % 3, 'n', 'N') || nullif(x % 8, 7), printf('%d%.500c', x, 'x'), NULL FROM c",
        series(rows)
    )
}

/// Most writes concern the first rows, which decide the result.
fn random_write(dice: &mut Dice) -> String {
    let id = if dice.below(4) == 0 { dice.below(5000) } else { dice.below(40) };
    let name = dice.pick(&["'n1'", "'N1'", "'n2'", "'N3'", "'new'", "'NEW'", "NULL"]).to_owned();
    match dice.below(6) {
        0 | 1 => format!("DELETE FROM files WHERE id = {id}"),
        2 => format!("UPDATE files SET name = {name} WHERE id = {id}"),
        3 => format!("UPDATE files SET note = nullif({}, 0) WHERE id = {id}", dice.below(3)),
        4 => format!("UPDATE OR REPLACE files SET id = {} WHERE id = {id}", dice.below(40)),
        _ => format!("REPLACE INTO files VALUES ({id}, {name}, 'note {id}', NULL)"),
    }
}

fn file(definition: &str, key: &str, rest: &str) -> String {
    format!(
        "CREATE TABLE kept ({definition});
         INSERT OR IGNORE INTO kept (k, note) SELECT {key}, note FROM files {rest};
         UPDATE files SET out = (SELECT substr(note, 1, 9) FROM kept WHERE k = {key})"
    )
}

#[test]
#[ignore = "slow"]
fn the_first_row_of_each_key_follows_the_writes() {
    let files = [
        file("k TEXT PRIMARY KEY, note", "name", ""),
        file("k TEXT PRIMARY KEY, note", "substr(name, 1, 3)", "WHERE note IS NOT NULL"),
        file("k TEXT COLLATE NOCASE UNIQUE, note", "substr(name, 1, 3)", ""),
        file("k TEXT, note, UNIQUE (k COLLATE NOCASE)", "trim(name)", "WHERE name IS NOT NULL"),
        file("k TEXT, note, kind INT DEFAULT 5, UNIQUE (kind, k)", "substr(name, 1, 3)", ""),
        // In these, another row than the first can win.
        file("k TEXT PRIMARY KEY, note NOT NULL", "name", ""),
        file("k TEXT PRIMARY KEY, note CHECK (length(note) > 1)", "name", ""),
        file("k TEXT PRIMARY KEY, note", "name", "ORDER BY id DESC"),
    ];
    for (seed, sql) in seeds(files.len() as u64).zip(files.iter().cycle()) {
        let (program, mut dice) = (twins(&schema(2400), sql), Dice(seed));
        prepare(&program);
        for flags in ["--prepare", "--prepare", "--max-lock 1m"] {
            let writes: Vec<String> = (0..12).map(|_| random_write(&mut dice)).collect();
            write_both(&program, &writes.join("; "));
            // The proof would correct what catching up has missed.
            let mut run = program.command(&format!("run m.sql --no-proof {flags}"));
            let output = run.env_remove("DOTFILL_TEST_THRESHOLDS").output().unwrap();
            assert!(matches!(output.status.code(), Some(0 | 4)), "{sql}\n{output:?}");
        }
        assert_plain_result(&program, &format!("seed {seed}"));
    }
}

#[test]
fn a_further_repeat_reads_none_of_the_others() {
    let add = "INSERT INTO files (name, note) SELECT name, 'late' FROM files WHERE id < 14";
    let [without, with] = ["", add].map(|write| {
        let program = twins(&schema(8000), &file("k TEXT PRIMARY KEY, note", "name", ""));
        prepare(&program);
        write_both(&program, write);
        let cost = cost_with(&program, "usual", "run m.sql --no-proof");
        assert_plain_result(&program, write);
        cost.read
    });
    // The table has 4.5 MiB.
    assert!(with < without + 2000, "{without} and {with} KiB");
}

#[test]
fn a_repeat_for_which_the_statement_fails_is_noticed() {
    for (definition, value, note) in
        [("note NOT NULL", "note", "NULL"), ("note", "json(substr(note, 1, 1))", "'{'")]
    {
        let sql = format!(
            "CREATE TABLE kept (k TEXT PRIMARY KEY, {definition});
             INSERT INTO kept SELECT name, {value} FROM files WHERE name > '' ON CONFLICT DO NOTHING"
        );
        let program = twins(&schema(2400), &sql);
        prepare(&program);
        program.ask(&format!("INSERT INTO files (name, note) VALUES ('n1', {note})"));
        program.ends(1, "run m.sql --no-proof");
    }
}
