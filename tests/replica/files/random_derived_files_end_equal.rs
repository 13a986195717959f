//! Random derivable files on three replicas, with writes in flight and kills: all end equal, users'
//! values stay, and the migration sends no change record.

use std::time::Duration;

use rusqlite::types::Value;

use super::replicas::{Dice, Replicas};
use crate::common::{eventually, is_long_run, merge};

const ROWS: u32 = 60;

/// A column's definition, and its default.
const COLUMNS: [(&str, &str); 5] = [
    ("TEXT", "NULL"),
    ("", "NULL"),
    ("REAL DEFAULT 1.5", "1.5"),
    ("INTEGER NOT NULL DEFAULT 0", "0"),
    ("TEXT NOT NULL DEFAULT '' COLLATE NOCASE", "''"),
];
const VALUES: [&str; 5] = ["config ->> 'app'", "n * 2", "n % 3", "nullif(n % 2, 0)", "7"];
const FILTERS: [&str; 4] = ["", "WHERE n % 2", "WHERE t.n BETWEEN 9 AND 40", "WHERE id > 20"];

/// The statements for each of the columns `c0`, `c1`, .., and its default.
fn random_columns(dice: &mut Dice) -> Vec<(String, &'static str)> {
    let mut columns = Vec::new();
    for at in 0..=dice.below(3) {
        let (definition, default) = dice.pick(&COLUMNS);
        let mut statements = vec![format!("ALTER TABLE t ADD c{at} {definition};")];
        for _ in 0..=dice.below(2) {
            let value = if at > 0 && dice.below(3) == 0 { "c0 || 1" } else { dice.pick(&VALUES) };
            let fallback = if definition.contains("NOT NULL") { "9" } else { "NULL" };
            let filter = dice.pick(&FILTERS);
            statements.push(format!("UPDATE t SET c{at} = ifnull({value}, {fallback}) {filter};"));
        }
        columns.push((statements.join("\n"), default));
    }
    columns
}

struct History {
    scene: Replicas,
    dice: Dice,
    columns: Vec<(String, &'static str)>,
    /// The column and the statement of each write of a user to a new column.
    claims: Vec<(usize, String)>,
}

impl History {
    fn columns_on(&self, on: usize) -> usize {
        self.scene.replica(on).value("SELECT count(*) - 3 FROM pragma_table_info('t')", [])
    }

    fn step(&mut self, number: usize) {
        let (on, to) = (self.dice.below(3), self.dice.below(3));
        let (id, n) = (1 + self.dice.below(ROWS as usize), self.dice.below(50));
        let write = |sql: String| self.scene.on(on, &sql);

        match self.dice.below(10) {
            0 | 1 => write(format!("UPDATE t SET n = {n} WHERE id % 7 = {id} % 7")),
            2 => {
                write(format!(
                    "INSERT INTO t (id, config, n) VALUES (100 + {number}, '{{}}', {n})"
                ));
            }
            3 => write(format!("DELETE FROM t WHERE id = {id}")),
            4..=6 => self.claim(on, number),
            7 => self.run_and_kill(on),
            // cr-sqlite cannot merge a column that the receiver lacks.
            _ if on != to && self.columns_on(on) <= self.columns_on(to) => {
                merge(&self.scene.replica(on), &self.scene.replica(to));
            }
            _ => {}
        }
    }

    fn claim(&mut self, on: usize, id: usize) {
        let column = self.dice.below(self.columns.len());
        if column >= self.columns_on(on) {
            return self.run_and_kill(on);
        }

        let value = self.dice.pick(&["'mine'", self.columns[column].1]);
        let sql = format!("UPDATE t SET c{column} = {value} WHERE id = {id}");
        // Writing the value that a cell holds is no write.
        if self.scene.replica(on).run(&format!("{sql} AND c{column} IS NOT {value}"), []) > 0 {
            self.claims.push((column, sql));
        }
    }

    fn run_and_kill(&mut self, on: usize) {
        let flags = ["--derive", "--batch-rows-max", "5", "--rows-per-second", "600"];
        let running = self.scene.start("run", on, &flags);
        eventually("the first column exists", || self.columns_on(on) > 0);
        std::thread::sleep(Duration::from_millis(self.dice.below(250) as u64));
        running.kill();
    }

    /// What plain SQL makes of the final sources of the first rows, with the users' writes.
    fn model(&self) -> Vec<Vec<Value>> {
        let replica = self.scene.replica(0);
        let copy =
            format!("CREATE TEMP TABLE t AS SELECT id, config, n FROM main.t WHERE id <= {ROWS}");
        replica.run(&copy, []);
        for (at, (statements, _)) in self.columns.iter().enumerate() {
            replica.execute_batch(statements).unwrap();
            for (_, sql) in self.claims.iter().filter(|(column, _)| *column == at) {
                replica.run(sql, []);
            }
        }
        replica.rows("SELECT * FROM temp.t ORDER BY id", [])
    }
}

#[test]
#[ignore = "slow"]
fn with_writes_in_flight_and_kills() {
    for seed in 1..=if is_long_run() { 300 } else { 5 } {
        let mut dice = Dice(seed);
        let columns = random_columns(&mut dice);
        let file: String = columns.iter().map(|(sql, _)| format!("{sql}\n")).collect();
        let file = format!("-- dotfill: keep-defaults\n{file}");
        let mut history =
            History { scene: Replicas::new(3, ROWS, &file), dice, columns, claims: Vec::new() };
        (1..=40).for_each(|number| history.step(number));

        let (scene, case) = (&history.scene, format!("seed {seed}:\n{file}"));
        scene.derive_everywhere();
        scene.replicate();
        scene.derive_everywhere();
        assert_eq!(scene.replicate(), 0, "{case}");

        let model = history.model();
        assert_eq!(scene.rows(0)[..model.len()], model, "{case}");
        let records = format!(
            "SELECT count(*) FROM t__crsql_clock JOIN t__crsql_pks ON key = __crsql_key \
             WHERE col_name GLOB 'c[0-9]' AND db_version > 0 AND id <= {ROWS}"
        );
        for on in 0..3 {
            assert_eq!(scene.rows(on), scene.rows(0), "{case}");
            assert!(
                scene.replica(on).value::<usize>(&records, []) <= history.claims.len(),
                "{case}"
            );
        }
    }
}
