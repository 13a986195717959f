//! Random histories of one derived column on three replicas, from the fill to the publication.
//!
//! The oracle knows no versions. It records what users wrote and what each writer had received. A
//! cell must end with one of its latest writes, or with the derived value if it has none. That also
//! holds for replicas without dotfill that were cut off at some moment, like a restored backup.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::types::Value;

use super::replicas::{Dice, Replicas, alter};
use crate::common::{Records, Replica, apply, is_long_run, merge};

const ROWS: usize = 12;

/// Derived values begin with `m`, and those of users with `a` or `z`: the defaults sort in between.
const DEFAULTS: [&str; 4] = ["NULL", "''", "'d'", "'p'"];

/// A key and its causal length. cr-sqlite takes the `REPLACE` of a row whose key was changed for a
/// deletion and an insert, which discard the concurrent writes of every column.
type Life = (usize, i64);

fn life(replica: &Replica, key: usize) -> Life {
    let sql = "SELECT max(cl) FROM crsql_changes WHERE pk = crsql_pack_columns(?1)";
    (key, replica.value(sql, [key]))
}

/// A write of a user to the new column.
struct Write {
    row: Life,
    value: String,
    /// The writes that its replica had received.
    past: BTreeSet<usize>,
}

struct History {
    scene: Replicas,
    dice: Dice,
    default: &'static str,
    is_corrosion: bool,
    writes: Vec<Write>,
    received: [BTreeSet<usize>; 3],
    closed: BTreeSet<usize>,
    /// Replicas that have received the writes up to some moment, and nothing since.
    backups: Vec<Replica>,
    /// Makes keys and values unique.
    count: usize,
    story: Vec<String>,
}

impl History {
    fn new(seed: usize) -> Self {
        let default = DEFAULTS[seed % DEFAULTS.len()];
        let add = format!("ALTER TABLE t ADD COLUMN owner TEXT DEFAULT {default}");
        let file =
            format!("{add}; UPDATE t SET owner = 'm' || n WHERE owner IS {default} AND n % 5;");
        let scene = Replicas::new(3, u32::try_from(ROWS).unwrap(), &file);

        let is_corrosion = seed.is_multiple_of(3);
        if is_corrosion {
            scene.on_all(&alter(&add));
            scene.imitate_corrosion();
        }
        scene.derive_everywhere();
        Self {
            scene,
            dice: Dice(seed),
            default,
            is_corrosion,
            writes: Vec::new(),
            received: Default::default(),
            closed: BTreeSet::new(),
            backups: Vec::new(),
            count: 100,
            story: vec![format!("seed {seed}: {file}")],
        }
    }

    fn steps(&mut self, count: usize) {
        for _ in 0..count {
            let on = self.dice.below(3);
            match self.dice.below(22) {
                0..=11 => self.write(on),
                12..=16 => self.sync(on),
                17 => self.change_schema(on),
                18 | 19 => self.back_up(on),
                _ => self.catch_up(on),
            }
        }
    }

    fn write(&mut self, on: usize) {
        self.count += 1;
        let fresh = self.count;
        let replica = self.scene.replica(on);
        let rows = cells(&replica);
        // Half of the writes go to the newest rows, so that they meet.
        let among = if self.dice.below(2) == 0 { 3 } else { rows.len() };
        let (&key, cell) = rows.iter().nth_back(self.dice.below(among) % rows.len()).unwrap();
        let value = format!("'{}{fresh}'", self.dice.pick(&["a", "z"]));
        let row = life(&replica, key);
        let is_users = self.received[on].iter().any(|write| self.writes[*write].row == row);
        let has_old_clients = self.closed.is_empty();
        let is_closed = self.closed.contains(&on);

        let (sql, written) = match self.dice.below(11) {
            0 | 1 if has_old_clients => {
                (format!("INSERT INTO t (id, n) VALUES ({fresh}, {fresh})"), None)
            }
            2 | 3 if has_old_clients => {
                let sql = format!("REPLACE INTO t (id, n) VALUES ({key}, {fresh})");
                (sql, is_users.then(|| (key, self.default.to_owned())))
            }
            2 if self.closed.len() == 3 => {
                let sql = format!(
                    "REPLACE INTO t (id, n, owner) VALUES ({key}, {fresh}, {})",
                    self.default
                );
                (sql, Some((key, self.default.to_owned())))
            }
            4 if has_old_clients => (format!("UPDATE t SET n = {fresh} WHERE id = {key}"), None),
            5 if has_old_clients || is_closed => {
                let sql = format!("UPDATE t SET id = {fresh} WHERE id = {key}");
                (sql, (is_users || is_closed).then(|| (fresh, cell.clone())))
            }
            6 if rows.len() > ROWS => (format!("DELETE FROM t WHERE id = {key}"), None),
            7 if cell != self.default => {
                let to = self.dice.pick(&[key, fresh]);
                let sql =
                    format!("UPDATE t SET id = {to}, owner = {} WHERE id = {key}", self.default);
                (sql, Some((to, self.default.to_owned())))
            }
            8 => {
                let to = self.dice.pick(&[key, fresh]);
                let sql = format!("REPLACE INTO t (id, n, owner) VALUES ({to}, {fresh}, {value})");
                (sql, Some((to, value)))
            }
            _ => (format!("UPDATE t SET owner = {value} WHERE id = {key}"), Some((key, value))),
        };
        self.scene.on(on, &sql);
        self.story.push(format!("{on}: {sql}"));
        if let Some((key, value)) = written {
            let row = life(&replica, key);
            self.writes.push(Write { row, value, past: self.received[on].clone() });
            self.received[on].insert(self.writes.len() - 1);
        }
    }

    /// Fetches from another replica; half of the time also what has arrived before.
    fn sync(&mut self, on: usize) {
        let from = (on + 1 + self.dice.below(2)) % 3;
        self.fetch(on, from);
        if self.dice.below(2) == 0 {
            let replica = self.scene.replica(on);
            for record in Records::of(&self.scene.replica(from)).changes {
                apply(&replica, &record);
            }
            self.story.push("and again".to_owned());
        }
    }

    fn fetch(&mut self, on: usize, from: usize) {
        merge(&self.scene.replica(from), &self.scene.replica(on));
        let theirs = self.received[from].clone();
        self.received[on].extend(theirs);
        self.story.push(format!("{on} fetches from {from}"));
    }

    fn back_up(&mut self, on: usize) {
        let replica = self.scene.replica(on);
        let sql: String = replica.value("SELECT sql FROM sqlite_schema WHERE name = 't'", []);
        let backup = Replica::with_tables(&sql, &["t"]);
        merge(&replica, &backup);
        self.story.push(format!("backup {} of {on}", self.backups.len()));
        self.backups.push(backup);
    }

    fn fetch_everywhere(&mut self) {
        for (on, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            self.fetch(on, from);
        }
    }

    /// cr-sqlite's alter makes its triggers fire before dotfill's, and a rebuild drops dotfill's.
    fn change_schema(&mut self, on: usize) {
        if self.is_corrosion {
            return;
        }
        if self.dice.below(2) == 0 {
            self.story.push(format!("{on} alters"));
            return self.scene.on(on, &alter("SELECT 1"));
        }
        self.story.push(format!("{on} rebuilds"));
        self.scene.rebuild(on);
        self.command(if self.closed.contains(&on) { "close" } else { "run" }, on);
    }

    fn catch_up(&mut self, on: usize) {
        if !self.closed.contains(&on) {
            self.command("run", on);
        }
    }

    /// Runs a command that must send nothing.
    fn command(&mut self, verb: &str, on: usize) {
        self.story.push(format!("{on}: dotfill {verb}"));
        let before = Records::of(&self.scene.replica(on));
        self.scene.command(verb, on, &[]).expect_complete();
        before.assert_none_created(&self.scene.replica(on));
    }

    fn close_one_by_one(&mut self) {
        self.fetch_everywhere();
        (0..3).for_each(|on| self.catch_up(on));
        self.judge();
        for on in 0..3 {
            self.command("close", on);
            self.closed.insert(on);
            self.steps(6);
        }
    }

    /// One replica publishes a part, and any one the rest, while users write.
    fn publish(&mut self) {
        if self.is_corrosion {
            // The extension stands in for the agent.
            self.scene.on_all("DROP TABLE __corro_schema");
        }
        for flags in [&["--stage", "40", "--records-per-transaction", "1"][..], &[]] {
            let on = self.dice.below(3);
            self.story.push(format!("{on}: dotfill publish {flags:?}"));
            let defaults = format!(
                "SELECT pk, db_version FROM crsql_changes WHERE cid = 'owner' AND quote(val) = quote({})",
                self.default
            );
            let before = self.scene.replica(on).rows(&defaults, []);
            let output = self.scene.with_extension("publish", on, flags);
            assert!(output.code == 0 || output.code == 4 && !flags.is_empty(), "{output:?}");
            assert_eq!(
                self.scene.replica(on).rows(&defaults, []),
                before,
                "a default was published"
            );
            self.steps(8);
        }
    }

    /// Compares every replica with the oracle. All writes must have arrived.
    fn judge(&self) {
        let story = self.story.join("\n");
        let replica = self.scene.replica(0);
        for (key, cell) in cells(&replica) {
            let row = life(&replica, key);
            let of_row = || self.writes.iter().enumerate().filter(move |(_, one)| one.row == row);
            let latest = of_row().filter(|(at, _)| of_row().all(|(_, one)| !one.past.contains(at)));
            let mut allowed: Vec<String> = latest.map(|(_, write)| write.value.clone()).collect();
            if allowed.is_empty() {
                let source: Option<usize> = replica.value("SELECT n FROM t WHERE id = ?1", [key]);
                let source = source.filter(|n| !n.is_multiple_of(5));
                allowed.push(source.map_or(self.default.to_owned(), |n| format!("'m{n}'")));
            }
            assert!(allowed.contains(&cell), "row {key} has {cell}, not {allowed:?}:\n{story}");
        }
        for on in 1..3 {
            assert_eq!(self.scene.rows(on), self.scene.rows(0), "replica {on}:\n{story}");
        }
    }
}

/// The new column's cells as literals, by key.
fn cells(replica: &Replica) -> BTreeMap<usize, String> {
    let cell = |row: Vec<Value>| match &row[..] {
        [Value::Integer(key), Value::Text(cell)] => (usize::try_from(*key).unwrap(), cell.clone()),
        other => panic!("{other:?}"),
    };
    replica.rows("SELECT id, quote(owner) FROM t", []).into_iter().map(cell).collect()
}

#[test]
#[ignore = "slow"]
fn through_closes_schema_changes_and_a_publication() {
    let first = std::env::var("DOTFILL_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    for seed in (first..).take(if is_long_run() { 300 } else { 6 }) {
        let mut history = History::new(seed);
        history.steps(50);
        history.close_one_by_one();
        history.publish();
        history.fetch_everywhere();
        history.judge();

        history.back_up(1);
        let story = history.story.join("\n");
        for (number, backup) in history.backups.iter().enumerate() {
            merge(&history.scene.replica(1), backup);
            assert_eq!(
                cells(backup),
                cells(&history.scene.replica(0)),
                "backup {number}:\n{story}"
            );
        }
    }
}
