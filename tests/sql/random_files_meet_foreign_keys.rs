//! Random files of which many violate a foreign key in a few rows. A cut-over fails exactly if the file does in one go.

use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::{check_file, seeds};

const ACTIONS: [&str; 7] = [
    "",
    "",
    "ON DELETE CASCADE",
    "ON DELETE CASCADE ON UPDATE CASCADE",
    "ON DELETE SET NULL",
    "ON DELETE SET DEFAULT ON UPDATE SET DEFAULT",
    "DEFERRABLE INITIALLY DEFERRED",
];

/// `?` is a small number, and `#` a number that no other statement of the file has.
const STATEMENTS: [&str; 19] = [
    "DELETE FROM p WHERE id = ?",
    "DELETE FROM p WHERE id % 37 = ?",
    "DELETE FROM p WHERE id > 100 + ?",
    "DELETE FROM p WHERE id IN (SELECT one FROM c WHERE id % 31 = ?)",
    "DELETE FROM c WHERE id % 37 = ?",
    "DELETE FROM c WHERE other % 37 = ?",
    "UPDATE c SET one = (SELECT min(b.id) FROM p AS a JOIN p AS b USING (n) WHERE a.id = one) WHERE id > ? * 2 - 8;
     UPDATE c SET other = coalesce((SELECT min(b.id) FROM p AS a JOIN p AS b USING (n) WHERE a.id = other), other);
     DELETE FROM p WHERE id NOT IN (SELECT min(id) FROM p GROUP BY n)",
    "UPDATE c SET one = (SELECT n FROM p WHERE p.id = other) WHERE w = ?; DELETE FROM p WHERE id > 104",
    "UPDATE g SET c = CASE WHEN id % 9 = ? THEN (SELECT other FROM c WHERE c.id = g.c) ELSE c END; DELETE FROM c WHERE id < ? * 9",
    "UPDATE p SET id = id + 200 WHERE id % 37 = ?",
    "UPDATE c SET one = one - ? WHERE id < 9",
    "UPDATE c SET other = one WHERE w < ?",
    "UPDATE c SET other = other + ?, one = one + 1 WHERE id > 85",
    "UPDATE c SET id = id + 200 WHERE id % 37 = ?",
    "UPDATE g SET c = (SELECT other + ? FROM c WHERE c.id = g.c)",
    "INSERT INTO c SELECT id + 300 + # * 200, id + ?, NULL, 0 FROM p",
    "INSERT OR REPLACE INTO g SELECT id, one + ? FROM c",
    "INSERT INTO p SELECT id + 110, 0 FROM p WHERE id < ? ON CONFLICT DO NOTHING",
    "CREATE TABLE n# (id INTEGER PRIMARY KEY, p INT REFERENCES p); INSERT INTO n# SELECT id, other + ? FROM c",
];

/// Most children refer to one parent by both keys. The last parents have no child.
fn schema(dice: &mut Dice) -> String {
    format!(
        "CREATE TABLE p (id INTEGER PRIMARY KEY, n INT);
         CREATE TABLE c (id INTEGER PRIMARY KEY, one INT DEFAULT 2 REFERENCES p {}, other INT DEFAULT 999 REFERENCES p {}, w INT);
         CREATE TABLE g (id INTEGER PRIMARY KEY, c INT REFERENCES c {});
         WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < 110) INSERT INTO p SELECT x, x % 106 + x % 2 FROM n;
         INSERT INTO c SELECT id, id, CASE id % 4 WHEN 0 THEN 105 - id WHEN 1 THEN NULL ELSE id END, id % 9 FROM p WHERE id < 105;
         INSERT INTO g SELECT id, nullif(id, id / 3 * 3) FROM c WHERE id > {}",
        dice.pick(&ACTIONS),
        dice.pick(&ACTIONS),
        dice.pick(&ACTIONS),
        dice.pick(&["0", "50"]),
    )
}

fn random_write(dice: &mut Dice) -> String {
    let (id, other) = (dice.below(112), dice.below(112));
    match dice.below(6) {
        0 => format!("UPDATE c SET one = {other} WHERE id = {id}"),
        1 => format!("UPDATE c SET other = {other} WHERE id = {id}"),
        2 => format!("DELETE FROM p WHERE id = {id}"),
        3 => format!("DELETE FROM c WHERE id = {id}"),
        4 => format!("UPDATE g SET c = {other} WHERE id = {id}"),
        _ => format!("DELETE FROM g WHERE id = {id}"),
    }
}

#[test]
#[ignore = "slow"]
fn beside_a_random_application() {
    let mut failed = 0;
    let count = seeds(30).inspect(|&seed| {
        let mut dice = Dice(seed);
        let schema = schema(&mut dice);
        let statements: Vec<String> = (0..=dice.below(2))
            .map(|number| {
                let sql = dice.pick(&STATEMENTS).replace('#', &number.to_string());
                sql.replace('?', &dice.below(9).to_string())
            })
            .collect();
        let sql = format!(
            "PRAGMA foreign_keys = ON;\nBEGIN;\n{};\nCREATE TABLE switched (x);\nCOMMIT;",
            statements.join(";\n")
        );
        let writes = if seed % 2 == 0 { 0 } else { 20 };
        failed += usize::from(!check_file(seed, (&schema, &sql), dice, (random_write, writes)));
    });
    let count = count.count();
    assert!(count < 20 || (count / 8..count * 7 / 8).contains(&failed), "premise: {failed} failed");
}
