//! Random schemas, statements, batch sizes and kills, against `SQLite` running the same file in one go.
//! `DOTFILL_TEST_FILES=N` tries more seeds.

use std::sync::atomic::{AtomicU64, Ordering};

use dotfill::internal::engine::{self, RunOptions};
use dotfill::internal::monitor::{Monitor, Progress};
use dotfill::migration::Migration;

use crate::common::kill;
use crate::sql_file::{SqlFile, contents, contents_without_way_back, seed_count};

/// A seeded source of choices.
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb).rotate_right(31) % bound
    }

    pub fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[usize::try_from(self.below(choices.len() as u64)).expect("small")]
    }
}

/// Tables with the columns `k`, `a` and `b`, by every kind of key.
pub const TABLES: [&str; 5] = [
    "(k INTEGER PRIMARY KEY, a @, b @)",
    "(k TEXT PRIMARY KEY, a @, b @)",
    "(k @, a @, b @)",
    "(k TEXT COLLATE NOCASE, a @, b @, PRIMARY KEY (k DESC)) WITHOUT ROWID",
    "(k INT, a @, b @, z DEFAULT 'z', PRIMARY KEY (z, k)) WITHOUT ROWID",
];

fn schema(dice: &mut Dice) -> String {
    let mut sql = Vec::new();
    for table in ["t", "u"] {
        let mut definition = dice.pick(&TABLES).to_owned();
        while definition.contains('@') {
            definition =
                definition.replacen('@', dice.pick(&["INTEGER", "TEXT", "REAL", "NUMERIC", ""]), 1);
        }
        sql.push(format!("CREATE TABLE {table} {definition}"));
        for _ in 0..dice.below(30) {
            let values = [
                "1",
                "2",
                "3",
                "7",
                "2.5",
                "-4.0",
                "'5'",
                "'x'",
                "''",
                "NULL",
                "x'00'",
                "9007199254740993",
            ];
            let (k, a, b) = (dice.below(40), dice.pick(&values), dice.pick(&values));
            sql.push(format!("INSERT OR IGNORE INTO {table} (k, a, b) VALUES ({k}, {a}, {b})"));
        }
    }
    sql.join(";\n")
}

fn statement(dice: &mut Dice) -> String {
    let (own, other) = if dice.below(2) == 0 { ("t", "u") } else { ("u", "t") };
    let value = dice.pick(&[
        "a * 2",
        "a || 'y'",
        "b",
        "k / 2.0",
        "NULL",
        "(SELECT max(o.k) FROM OTHER o WHERE o.a = OWN.a)",
        "(SELECT count(*) FROM OWN WHERE a > 1)",
        "coalesce((SELECT min(a) FROM OTHER), 0)",
    ]);
    let condition = dice.pick(&[
        "true",
        "k % 3 = 0",
        "a > 2",
        "b IS NULL OR a = b",
        "k IN (SELECT k FROM OTHER)",
        "a = (SELECT min(b) FROM OTHER)",
        "EXISTS (SELECT 1 FROM OTHER o WHERE o.a = OWN.b)",
        "EXISTS (SELECT 1 FROM OWN o WHERE o.k = OWN.k + 1 AND o.a > 1)",
    ]);
    let form = dice.pick(&[
        "UPDATE OWN SET a = VALUE WHERE CONDITION",
        "UPDATE OWN SET b = a, a = VALUE WHERE CONDITION",
        "UPDATE OWN SET k = k + 100 WHERE CONDITION",
        "UPDATE OWN SET b = s.n FROM (SELECT a AS g, count(*) AS n FROM OTHER GROUP BY a) s WHERE s.g = k",
        "DELETE FROM OWN WHERE CONDITION",
        "INSERT OR IGNORE INTO OTHER (k, a, b) SELECT k, VALUE, b FROM OWN WHERE CONDITION",
        "REPLACE INTO OTHER (k, a, b) SELECT k, VALUE, a FROM OWN WHERE CONDITION",
        "INSERT INTO OWN (k, a) SELECT k + 1000, VALUE FROM OWN WHERE CONDITION ON CONFLICT DO UPDATE SET b = excluded.a",
        "INSERT OR IGNORE INTO OTHER (k, b) SELECT 500 + row_number() OVER (ORDER BY k), k FROM OWN WHERE CONDITION",
    ]);
    form.replace("VALUE", value)
        .replace("CONDITION", condition)
        .replace("OWN", own)
        .replace("OTHER", other)
}

struct AbortAt(AtomicU64);

impl Monitor for AbortAt {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn commit(&self, _: bool) {
        if self.0.fetch_sub(1, Ordering::Relaxed) == 1 {
            std::process::abort();
        }
    }
}

#[test]
#[ignore = "slow"]
fn random_files_end_as_in_one_go() {
    // This file tells a process that is to be killed which way to take.
    const IN_PLACE: &str = "in-place";
    // This one asks it to keep a way back.
    const REVERSIBLE: &str = "reversible";
    if let Some((_, point, folder)) = kill::orders() {
        let mut options = RunOptions::default();
        options.tuning.batch_rows_max = 1 + point % 5;
        options.sql.in_place = folder.join(IN_PLACE).exists();
        options.sql.reversible = folder.join(REVERSIBLE).exists();
        let migration = Migration::load(&folder.join("m.sql")).expect("a file");
        engine::run(&folder.join("a.db"), &migration, &options, &AbortAt(point.into()))
            .expect("a run");
        return;
    }
    let seeds = seed_count(80);
    let (mut compared, mut kills) = (0, 0);
    for seed in 0..seeds {
        let dice = &mut Dice(seed);
        let schema = schema(dice);
        let sql = (0..=dice.below(3)).map(|_| statement(dice)).collect::<Vec<_>>().join(";\n");
        let mut scene = SqlFile::new(&schema, &sql);
        let (in_place, reversible) = (seed % 2 == 1, seed % 4 == 2);
        (scene.options.sql.in_place, scene.options.sql.reversible) = (in_place, reversible);
        for (name, is_set) in [(IN_PLACE, in_place), (REVERSIBLE, reversible)] {
            if is_set {
                std::fs::write(scene.folder.path(name), "").expect("a file");
            }
        }
        let before = contents(&scene.db);
        let Some(wanted) = scene.in_one_go() else { continue };
        for _ in 0..dice.below(3) {
            let (cores, point) = (crate::common::cores(seed), 1 + dice.below(24));
            kills += u64::from(kill::killed_with(&cores, point, scene.folder.root()));
        }
        scene.options.tuning.batch_rows_max =
            [1, 3, 20_000][usize::try_from(dice.below(3)).expect("small")];
        scene.options.tuning.threads = 1 + usize::try_from(dice.below(4)).expect("small");
        scene.run();
        assert_eq!(contents_without_way_back(&scene.db), wanted, "seed {seed}:\n{schema};\n{sql}");
        compared += 1;
        if !in_place && !reversible {
            continue;
        }
        let kept = scene.rollback().kept;
        assert_eq!(
            contents(&scene.db),
            before,
            "seed {seed}, rolled back but for {kept:?}:\n{schema};\n{sql}"
        );
    }
    assert!(
        compared > seeds * 3 / 4 && kills > seeds / 4,
        "premise: {compared} files, {kills} kills"
    );
}
