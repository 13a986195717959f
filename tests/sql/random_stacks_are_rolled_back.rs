//! Stacks of two and three jobs, on every kind of key, that are rolled back newest first. The oracle is a database that gets
//! the application's writes, and no job. `DOTFILL_TEST_FILES=N` tries more seeds.

use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::sql_file::seed_count;

/// The declaration of `id`, and the options of its table.
const KEYS: [(&str, &str); 6] = [
    ("INTEGER PRIMARY KEY", ""),
    ("TEXT PRIMARY KEY NOT NULL", ""),
    ("TEXT PRIMARY KEY", ""),
    ("INTEGER NOT NULL UNIQUE", ""),
    ("TEXT PRIMARY KEY", "WITHOUT ROWID"),
    ("INTEGER", ""),
];

fn definition(name: &str, (key, options): (&str, &str)) -> String {
    format!("CREATE TABLE {name} (id {key}, n INTEGER, price INTEGER, state TEXT) {options}")
}

/// The rowids have gaps. `n` is the number of a row, which no job changes.
fn schema(key: (&str, &str), rows: u32) -> String {
    format!(
        "PRAGMA journal_mode = WAL; {};
         INSERT INTO orders SELECT value, value, value % 7, 's' || value FROM generate_series(1, {rows});
         DELETE FROM orders WHERE n % 30 = 9",
        definition("orders", key)
    )
}

/// The text, the flag and the down file of job number `n`. A purge also takes the newest rows, whose rowids are used again.
fn invent(dice: &mut Dice, n: u32, key: (&str, &str), is_last: bool) -> [String; 3] {
    let way = if is_last && dice.below(3) > 0 { "--reversible" } else { "--in-place" };
    let (text, down) = match dice.below(if way == "--reversible" { 6 } else { 5 }) {
        0 => (format!("UPDATE orders SET price = price + 10 WHERE n > -{n}"), "UPDATE orders SET price = price - 10"),
        1 if way != "--reversible" => (format!("UPDATE orders SET state = 'done{n}'"), ""),
        2 if way != "--reversible" => (
            format!("INSERT INTO orders SELECT n + {n}00000, n + {n}00000, price, state FROM orders WHERE n % 9 = 2 AND n < 9000"),
            "",
        ),
        5 => (
            format!(
                "{}; INSERT INTO new_orders SELECT id, n, price, state || '' FROM orders; DROP TABLE orders;
                 ALTER TABLE new_orders RENAME TO orders",
                definition("new_orders", key)
            ),
            "",
        ),
        _ => (format!("DELETE FROM orders WHERE n % 11 = {n} OR n >= {}", 55 - 5 * n), ""),
    };
    [text, way.to_owned(), down.to_owned()]
}

fn check_stack(seed: u64) {
    let mut dice = Dice(seed);
    let key = KEYS[usize::try_from(seed).unwrap() % KEYS.len()];
    // Small tables take shorter ways.
    let schema = schema(key, [60, 400, 400, 4400][usize::try_from(dice.below(4)).unwrap()]);
    let (program, mirror) = (Program::new(&schema), Program::new(&schema));
    let count = 2 + u32::try_from(dice.below(2)).unwrap();
    let jobs: Vec<_> = (1..=count).map(|n| invent(&mut dice, n, key, n == count)).collect();
    // A rebuild closes the gaps, after which a new row has the rowid of a former one.
    let has_writes = dice.below(2) == 0 && !jobs[jobs.len() - 1][0].starts_with("CREATE");
    let about = format!("seed {seed}: {key:?}, {jobs:?}");

    for (n, [text, way, _]) in jobs.iter().enumerate() {
        program.write(&format!("m{n}.sql"), &format!("{text};"));
        program.ends(0, &format!("run m{n}.sql {way}"));
    }
    for (n, [_, way, down]) in jobs.iter().enumerate().rev() {
        for db in [&program, &mirror].into_iter().filter(|_| has_writes) {
            db.ask(&format!("INSERT INTO orders VALUES (900{n}, 900{n}, NULL, NULL), (950{n}, 950{n}, NULL, NULL)"));
        }
        program.write("down.sql", &format!("{down};"));
        let flag = if way == "--reversible" && !down.is_empty() { "--down down.sql" } else { "" };
        let ended = program.call(&format!("rollback m{n}.sql {flag} --left left"));
        assert_eq!(ended.code, 0, "{about}\n{}", ended.text);
        let left = std::fs::read_to_string(program.path("left")).unwrap_or_default();
        assert_eq!(left, "", "{about}");
    }
    let rowid = if has_writes || !key.1.is_empty() { "" } else { "rowid," };
    let rows = format!("SELECT {rowid} * FROM orders ORDER BY n");
    // Only the declared key of a rebuilt table lasts.
    let is_rebuilt = jobs[jobs.len() - 1][0].starts_with("CREATE") && key != KEYS[5];
    let rows = if is_rebuilt { rows.replace("rowid,", "") } else { rows };
    let (got, wanted) = (program.ask(&rows), mirror.ask(&rows));
    let difference = got.lines().zip(wanted.lines()).find(|(got, wanted)| got != wanted);
    assert!(got == wanted, "{about}: {difference:?}");
    assert_eq!(program.ask("PRAGMA integrity_check"), "ok", "{about}");
}

#[test]
#[ignore = "slow"]
fn to_the_original_rows_and_rowids() {
    (0..seed_count(18)).for_each(check_stack);
}
