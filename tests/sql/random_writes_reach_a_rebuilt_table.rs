//! An application with an older `SQLite` writes at random after every commit of a rebuild, before and after the swap. The
//! model is a second database that gets the same writes, and the file in one go at the moment of the swap.
//! `DOTFILL_TEST_FILES=N` tries more seeds.

use dotfill::internal::engine;

use crate::older::Older;
use crate::random_files_end_as_in_one_go::{Dice, TABLES};
use crate::sql_file::{AfterCommit, SqlFile, connect, contents, seed_count};

/// The copy, and the columns of the unique indexes that the new table has besides that on `a`.
const COPIES: [(&str, &[&str]); 4] = [
    ("INSERT INTO n (k, a, b) SELECT k, a, b * 2 FROM t WHERE b % 5", &[]),
    ("INSERT INTO n (k, a, b) SELECT k, a, p.twice FROM t LEFT JOIN p ON p.id = t.b", &[]),
    ("INSERT OR IGNORE INTO n (k, a, b) SELECT k, a, b FROM t NOT INDEXED", &["b % 23", "a % 31"]),
    (
        "INSERT INTO n (k, a, b) SELECT k, a, b FROM t NOT INDEXED WHERE b % 5 ON CONFLICT DO NOTHING",
        &["b % 17"],
    ),
];

fn random_write(dice: &mut Dice) -> String {
    let (k, a) = (dice.below(130), dice.below(70));
    match dice.below(6) {
        0 => format!("UPDATE OR REPLACE t SET a = {a} WHERE k = {k}"),
        1 => format!(
            "UPDATE t SET k = {k} WHERE a = {a} AND NOT EXISTS (SELECT 1 FROM t WHERE k = {k})"
        ),
        2 => {
            format!("DELETE FROM t WHERE k = {k}; REPLACE INTO t (k, a, b) VALUES ({k}, {a}, {k})")
        }
        3 => format!("UPDATE OR IGNORE t SET b = b + 1 WHERE k IN ({k}, {a})"),
        4 => format!("DELETE FROM p WHERE id = 1000 + {a}"),
        _ => format!("DELETE FROM t WHERE a = {a}"),
    }
}

fn check(seed: u64) {
    let mut dice = Dice(seed);
    let [old, new] = [seed % 5, seed / 5 % 5]
        .map(|at| TABLES[usize::try_from(at).expect("small")].replace('@', "INTEGER"));
    let (copy, unique) = COPIES[usize::try_from(seed % 4).expect("small")];
    let new = new.replace("b INTEGER", "b INTEGER REFERENCES p");
    let indexes: Vec<String> = unique
        .iter()
        .zip(1..)
        .map(|(terms, n)| format!("CREATE UNIQUE INDEX u{n} ON n ({terms});"))
        .collect();
    let sql = format!(
        "CREATE TABLE n {new}; {} {copy}; DROP TABLE t; ALTER TABLE n RENAME TO t; CREATE UNIQUE INDEX a ON t (a)",
        indexes.concat()
    );
    let schema = format!(
        "CREATE TABLE t {old}; CREATE UNIQUE INDEX a ON t (a); CREATE TABLE p (id INTEGER PRIMARY KEY, twice);
         WITH RECURSIVE c(x) AS (SELECT 0 UNION ALL SELECT x + 1 FROM c WHERE x < 1100) INSERT INTO p SELECT x, 2 * x FROM c;
         INSERT INTO t (k, a, b) SELECT 2 * id, id, id FROM p WHERE id BETWEEN 1 AND 60"
    );
    let scene = SqlFile::new(&schema, &sql);
    let plain = scene.folder.path("plain.db");
    std::fs::copy(&scene.db, &plain).expect("a copy");
    let (mut application, model) = (Older::open(&scene.db), connect(&plain));
    let (mut left, mut file, db) = (60_u32, Some(sql.as_str()), &scene.db);
    let writes = AfterCommit(parking_lot::Mutex::new(move || {
        application.assert_sound();
        let is_swapped =
            application.ask("SELECT count(*) FROM pragma_foreign_key_list('t')") != "0";
        if let Some(file) = file.take_if(|_| is_swapped) {
            model.execute_batch(file).expect(file);
            assert_eq!(
                contents(db),
                contents(model.path().expect("a path").as_ref()),
                "seed {seed}: {file}"
            );
            left = 4;
        }
        for _ in 0..left.min(4) {
            let write = random_write(&mut dice);
            application.ask(&format!("{write}; SELECT 1"));
            model.execute_batch(&write).expect(&write);
            left -= 1;
        }
    }));
    engine::run(&scene.db, &scene.migration(), &scene.options, &writes)
        .unwrap_or_else(|error| panic!("seed {seed}: {sql}: {error}"));
    assert_eq!(contents(&scene.db), contents(&plain), "seed {seed}: {old} to {sql}");
}

#[test]
#[ignore = "slow"]
fn whatever_its_key_and_its_copy() {
    let seeds = seed_count(40);
    (0..seeds).for_each(check);
}
