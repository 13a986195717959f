//! An `UPDATE` that sets a unique key under a conflict clause catches up, whatever computes the key. It is computed whole only
//! while one row takes the key that another one gives up. Plain `SQLite` gives the rows.

use crate::nothing_grows_faster_than_its_table::{
    assert_plain_result, cost_with, prepare, series, twins, write_both,
};
use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;

const UNIQUE: &str = "(id INTEGER PRIMARY KEY, g INT, s TEXT UNIQUE, other TEXT, body)";
const NOCASE: &str =
    "(id INTEGER PRIMARY KEY, g INT, s TEXT COLLATE NOCASE UNIQUE, other TEXT, body)";
const COMPOSITE: &str = "(id INTEGER PRIMARY KEY, g INT, s TEXT, other TEXT, body, UNIQUE (g, s))";
const PRIMARY: &str = "(id INT, g INT, s TEXT PRIMARY KEY, other TEXT, body) WITHOUT ROWID";

fn schema(definition: &str, rows: u64) -> String {
    format!(
        "CREATE TABLE t {definition};
         {} INSERT INTO t SELECT x, x % 2, 'K' || x, 'o' || (x / 3), printf('%.500c', 'x') FROM c",
        series(rows)
    )
}

fn catches_up(program: &Program) -> bool {
    let mut plan = program.command("plan m.sql --json");
    let output = plan.env_remove("DOTFILL_TEST_THRESHOLDS").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    !text.contains("concurrent-write") && !text.contains("costly-write")
}

/// The proof would correct what catching up has missed.
fn run_unproven(program: &Program, flags: &str) {
    let mut run = program.command(&format!("run m.sql --no-proof {flags}"));
    let output = run.env_remove("DOTFILL_TEST_THRESHOLDS").output().unwrap();
    assert!(matches!(output.status.code(), Some(0 | 4)), "{output:?}");
}

#[test]
fn only_a_chain_of_rows_is_computed_whole() {
    for (definition, set, wanted) in [
        (UNIQUE, "s = lower(s)", true),
        (UNIQUE, "s = hex(s)", true),
        (UNIQUE, "s = unhex(s, 'K')", true),
        (UNIQUE, "s = s || '!'", true),
        (UNIQUE, "s = other", true),
        (UNIQUE, "s = 'K' || (id + 1)", false),
        (UNIQUE, "s = s || '0'", false),
        // The column that stays still narrows the groups.
        (COMPOSITE, "s = s || '0'", true),
    ] {
        let program = twins(&schema(definition, 2400), &format!("UPDATE OR IGNORE t SET {set}"));
        assert_eq!(catches_up(&program), wanted, "{set}");
    }
}

#[test]
fn a_write_reads_only_the_rows_with_its_new_key() {
    let write = "UPDATE t SET s = 'K-7' WHERE id = 9; DELETE FROM t WHERE id = 4000";
    for definition in [UNIQUE, COMPOSITE] {
        let [without, with] = ["", write].map(|write| {
            let program = twins(
                &schema(definition, 8000),
                "UPDATE OR REPLACE t SET s = lower(replace(s, '-', ''))",
            );
            prepare(&program);
            write_both(&program, write);
            let cost = cost_with(&program, "usual", "run m.sql --no-proof");
            assert_plain_result(&program, write);
            cost.written
        });
        // The table has 4.5 MiB.
        assert!(with < without + 1500, "{without} and {with} KiB");
    }
}

/// The few keys make chains come and go.
fn random_write(dice: &mut Dice) -> String {
    let keys = ["'a'", "'A'", "'a!'", "'A!'", "'a!!'", "' a'", "'a-'", "'o1'", "'K3!'", "'K3'"];
    let (id, key, other) =
        (1 + dice.below(8), dice.pick(&keys).to_owned(), dice.pick(&keys).to_owned());
    match dice.below(5) {
        0 => format!("DELETE FROM t WHERE id = {id}"),
        1 => format!("UPDATE t SET other = {other} WHERE id = {id}"),
        2 => format!("UPDATE OR IGNORE t SET s = 'K{id}', other = 'o9' WHERE id = {id}"),
        3 => format!("UPDATE OR REPLACE t SET s = {key} WHERE id = {id}"),
        _ => format!("REPLACE INTO t VALUES ({id}, 1, {key}, {other}, NULL)"),
    }
}

#[test]
#[ignore = "slow"]
fn chains_may_come_and_go() {
    let files = [
        (UNIQUE, "UPDATE OR IGNORE t SET s = s || '!'"),
        (UNIQUE, "UPDATE OR REPLACE t SET s = other WHERE id % 5"),
        (NOCASE, "UPDATE OR REPLACE t SET s = replace(s, 'A', 'a!')"),
        (COMPOSITE, "UPDATE OR REPLACE t SET s = printf('%s!', s)"),
        (PRIMARY, "UPDATE OR REPLACE t SET s = trim(s, ' -')"),
        (PRIMARY, "UPDATE OR REPLACE t SET s = s || substr('!', 1, id % 2)"),
        (UNIQUE, "INSERT INTO t (id, s) VALUES (0, 'a!!!'); UPDATE OR REPLACE t SET s = s || '!'"),
    ];
    for (seed, (definition, sql)) in seeds(files.len() as u64).zip(files.iter().cycle()) {
        let (program, mut dice) = (twins(&schema(definition, 2400), sql), Dice(seed));
        prepare(&program);
        for flags in ["--prepare", "--prepare", "--max-lock 1m"] {
            let writes: Vec<String> = (0..8).map(|_| random_write(&mut dice)).collect();
            write_both(&program, &writes.join("; "));
            run_unproven(&program, flags);
        }
        assert_plain_result(&program, &format!("seed {seed}"));
    }
}

#[test]
fn either_row_may_begin_and_end_a_chain() {
    let (takes, holds) =
        ("UPDATE t SET other = 'K9' WHERE id = 1", "UPDATE t SET s = 'o0' WHERE id = 9");
    for writes in [
        [takes, ""],
        [holds, ""],
        [takes, "UPDATE t SET other = 'free' WHERE id = 1"],
        [takes, "DELETE FROM t WHERE id = 9"],
        [takes, "DELETE FROM t WHERE id IN (1, 9)"],
        [takes, "UPDATE t SET body = 1, other = 'free' WHERE id = 9"],
    ] {
        let program =
            twins(&schema(UNIQUE, 2400), "UPDATE OR REPLACE t SET s = other WHERE id < 10");
        prepare(&program);
        for (write, flags) in writes.into_iter().zip(["--prepare", "--max-lock 1m"]) {
            write_both(&program, write);
            run_unproven(&program, flags);
        }
        assert_plain_result(&program, &writes.join("; "));
    }
}
