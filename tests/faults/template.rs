//! A folder as a case finds it, copied for each fault, and what must be the same after all of them.

use std::fs;
use std::path::{Path, PathBuf};

use rusqlite::types::Value;

use crate::cases::{Before, Case, Tables};
use crate::common::{Client, Output, Scene, dotfill, eventually, row_lines, start};
use crate::shim::{Ended, Fault, call_with};

const MIGRATION: &str = "id = \"m\"
[[change]]
kind = \"column\"
table = \"t\"
column = \"target\"
type = \"TEXT\"
value = \"'v-' || src\"
strategy = \"derive\"
[[change]]
kind = \"column\"
table = \"t\"
column = \"size\"
type = \"INTEGER\"
value = \"length(src)\"
strategy = \"derive\"
";
const TABLE: &str = "CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, src TEXT, target TEXT);";
const ROWS: &str = "WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 40)
    INSERT INTO t (id, src, target) SELECT i, 'src ' || i, iif(i % 9 = 0, 'user', NULL) FROM i;";
const WRITES: &str = "INSERT INTO t (id, src) VALUES (50, 'new');
    INSERT INTO t (id, src, target) VALUES (51, 'new', 'user');
    UPDATE t SET src = 'changed' WHERE id IN (3, 23, 38);
    UPDATE t SET target = 'user' WHERE id IN (4, 24);
    UPDATE t SET target = NULL WHERE id = 26;
    UPDATE t SET id = id + 100 WHERE id IN (7, 37);
    DELETE FROM t WHERE id IN (8, 28);";
const SET: &str = "id = \"m\"
[[change]]
kind = \"or_set\"
table = \"t\"
source = \"src\"
format = \"lines\"
adds = \"adds\"
removes = \"removes\"
view = \"visible\"
old_writes = \"translate\"
";
const SQL: &str = "ALTER TABLE t ADD size; UPDATE t SET size = length(src), src = src || '!';
    CREATE TABLE archive AS SELECT * FROM t WHERE id > (SELECT max(id) / 5 FROM t WHERE id < 45);
    DELETE FROM t WHERE id > (SELECT max(id) / 5 FROM t WHERE id < 45)";
const FILL: &str = "ALTER TABLE t ADD size; UPDATE t SET size = length(src)";
const PURGE: &str = "DELETE FROM t WHERE id % 4";
const REBUILD: &str =
    "CREATE TABLE n (id INTEGER NOT NULL PRIMARY KEY, src TEXT NOT NULL, target TEXT);
    INSERT INTO n SELECT id, src || '!', target FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t;
    CREATE INDEX t_src ON t (src)";
const REPLACE: &str =
    "ALTER TABLE t RENAME TO old; CREATE TABLE t (id INTEGER PRIMARY KEY, src TEXT, target TEXT);
    INSERT INTO t SELECT id, src || '!', target FROM old";
/// The modes of a set in their order.
const MODES: [&str; 3] = ["read-new-write-old", "read-new-write-both", "read-new-write-new"];
/// Writes of old clients that arrive by replication, and of new ones.
const ARRIVING: &str = "INSERT INTO _dotfill_merging VALUES (1);
    UPDATE t SET src = 'arrived' || char(10) || src WHERE id IN (3, 23);
    DELETE FROM _dotfill_merging;
    INSERT INTO removes SELECT dot FROM adds WHERE id = 5;
    INSERT INTO adds VALUES (6, 'of a user', x'00112233445566778899aabbccddeeff');";
/// Columns that tell how it was done, not what there is: another number of attempts, in another
/// folder, gives others.
const COUNTERS: [&str; 14] = [
    "_dotfill_applied.place",
    "_dotfill_fleet.place",
    "_dotfill_settings.flags",
    "_dotfill_lease.token",
    "_dotfill_lease.heartbeat",
    "_dotfill_lease.host",
    "_dotfill_lease.pid",
    "_dotfill_self.token",
    // Whether clock rows have to be looked at; a job that is resumed finds its own.
    "_dotfill_changes.null_clocks",
    "_dotfill_changes.rows_passed",
    "_dotfill_changes.rows_written",
    "_dotfill_changes.checkpoint",
    "_dotfill_changes.checkpoint_schema",
    "_dotfill_migrations.proof",
];

/// The same, of published change records: the size and the number of transactions depend on the machine's load.
const PLACES: [&str; 5] = [
    "crsql_site_id.site_id",
    "crsql_db_versions.site_id",
    "crsql_db_versions.db_version",
    "t__crsql_clock.db_version",
    "t__crsql_clock.seq",
];

/// The most operations of a command that the ordinary run tries with each fault.
pub const TRIES: usize = 16;

/// The operations that are tried, of `count`: all, or some of them from `first` on.
pub fn points(count: usize, first: usize) -> Vec<usize> {
    let all = crate::common::is_long_run()
        || std::env::var("DOTFILL_FAULTS").is_ok_and(|which| which == "all");
    let stride = if all { 1 } else { count.div_ceil(TRIES) };
    let first = if all { 1 } else { 1 + first * stride / 8 };
    (first..=count).step_by(stride.max(1)).collect()
}

impl Case {
    fn is_sql(self) -> bool {
        !matches!(self.tables, Tables::Plain | Tables::Replicated | Tables::Replicate | Tables::Set)
    }

    /// The flag of the run that prepares the scene.
    fn way(self) -> &'static str {
        match self.tables {
            Tables::Sql => "--in-place",
            Tables::Reversible | Tables::Replace => "--reversible",
            _ => "",
        }
    }

    fn replicated(self) -> bool {
        matches!(self.tables, Tables::Replicated | Tables::Replicate)
    }

    /// True where a column is the same however often the command was disturbed.
    fn is_told(self, column: &str) -> bool {
        let replicate = self.tables == Tables::Replicate;
        !(COUNTERS.contains(&column) || replicate && PLACES.contains(&column))
    }

    /// The change records.
    fn records(self) -> &'static str {
        match self.tables {
            Tables::Replicate => {
                "SELECT \"table\", pk, cid, val, col_version, cl FROM crsql_changes ORDER BY 1, 2, 3"
            }
            _ => "SELECT * FROM crsql_changes ORDER BY 1, 2, 3",
        }
    }
}

/// The folders of one case.
pub struct Template {
    pub case: Case,
    /// Further environment variables of its command.
    pub env: Vec<(&'static str, &'static str)>,
    folder: Scene,
}

impl Template {
    /// The template of a case.
    pub fn new(case: Case) -> Self {
        let scene = Self { case, env: Vec::new(), folder: Scene::new() };
        let template = scene.folder.canonical_path("template");
        fs::create_dir(&template).unwrap();
        let migration = match case.tables {
            Tables::Plain | Tables::Replicated => MIGRATION.to_owned(),
            Tables::Replicate => MIGRATION.replace("derive", "replicate"),
            Tables::Set => SET.to_owned(),
            Tables::Sql | Tables::CutOver | Tables::Reversible => SQL.to_owned(),
            Tables::Fill => FILL.to_owned(),
            Tables::Purge => PURGE.to_owned(),
            Tables::Rebuild => REBUILD.to_owned(),
            Tables::Replace => REPLACE.to_owned(),
        };
        let file = if case.is_sql() { "m.sql" } else { "m.toml" };
        fs::write(template.join(file), migration).unwrap();
        let path = template.join("t.db");
        let client = database(&path, case.replicated());
        let way = case.way();
        match case.before {
            Before::Rows => {}
            Before::HalfRun => {
                let stage = if case.is_sql() { 20 } else { 60 };
                expect(
                    &template,
                    &format!("run @{file} --db @t.db --batch-rows-max 7 --stage {stage} {way}"),
                    4,
                );
                client.execute_batch(WRITES).unwrap();
            }
            Before::Run => {
                // With larger batches the table would count as small, and need no copy.
                let batches = if way.is_empty() { "" } else { "--batch-rows-max 7" };
                expect(&template, &format!("run @{file} --db @t.db {way} {batches}"), 0);
                // A write to a table that replaces another would prevent the rollback.
                if case.tables != Tables::Replace {
                    client.execute_batch(WRITES).unwrap();
                }
            }
            Before::Deltas | Before::Again => client.execute_batch(WRITES).unwrap(),
            Before::Modes(modes) => {
                expect(&template, "run @m.toml --db @t.db", 0);
                for mode in &MODES[..modes] {
                    let advance = "advance @m.toml --db @t.db --alone --to";
                    expect(&template, &format!("{advance} {mode}"), 0);
                }
                if modes == MODES.len() {
                    client.execute_batch(ARRIVING).unwrap();
                    expect(&template, "run @m.toml --db @t.db", 0);
                    acknowledge(&template, &client);
                } else {
                    client.execute_batch(WRITES).unwrap();
                }
            }
        }
        drop(client);
        settle(&path);
        if matches!(case.before, Before::Deltas | Before::Again) {
            ship(case, &template);
        }
        scene
    }

    /// A fresh copy of the template.
    pub fn copy(&self, name: &str) -> PathBuf {
        let place = self.folder.canonical_path(name);
        copy(&self.folder.canonical_path("template"), &place);
        place
    }

    /// The command in a copy, to its end. Deltas lack the last writes of the scene, so an
    /// `export` or an `apply` that reports only those has ended as it should.
    #[track_caller]
    pub fn call(&self, place: &Path, fault: Option<Fault>) -> Ended {
        let mut ended = call_with(&self.env, &words(place, self.case.command), place, fault);
        let lacks = ["the deltas are applied, but", "rows that wait to be derived again"];
        if ended.code == Some(4) && lacks.iter().any(|words| ended.stdout.contains(words)) {
            ended.code = Some(0);
        }
        ended
    }

    /// The command again, after a fault: what is wrong where it does not complete.
    #[track_caller]
    pub fn again(&self, place: &Path) -> Option<String> {
        let ended = self.call(place, None);
        let done = self.case.done.is_some_and(|done| ended.stderr.contains(done));
        (ended.code != Some(0) && !done).then(|| {
            format!("the same command: exit {:?}, {}{}", ended.code, ended.stdout, ended.stderr)
        })
    }

    /// What a copy holds besides `want`, or lacks.
    #[track_caller]
    pub fn compare(&self, place: &Path, want: &[String]) -> Option<String> {
        let got = self.dump(place);
        let only = |a: &[String], b: &[String]| -> Vec<String> {
            a.iter().filter(|line| !b.contains(line)).cloned().collect()
        };
        let (more, less) = (only(&got, want), only(want, &got));
        (got != want).then(|| format!("it holds {more:#?} and not {less:#?}"))
    }

    /// What is the same however often the command was disturbed: all tables, the schema, the change
    /// records, the deltas; and that no file is left over.
    #[track_caller]
    pub fn dump(&self, place: &Path) -> Vec<String> {
        let mut dump = self.contents(place);
        // An undo log depends on where its batches ended, so it is judged by what it restores.
        if matches!(self.case.tables, Tables::Sql | Tables::Reversible)
            && self.case.command.starts_with("run")
        {
            expect(place, "rollback @m.sql --db @t.db", 0);
            dump.extend(self.contents(place).iter().map(|line| format!("rolled back: {line}")));
        }
        dump
    }

    #[track_caller]
    fn contents(&self, place: &Path) -> Vec<String> {
        let client = Client::open(&place.join("t.db"));
        let verdict: String = client.value("PRAGMA integrity_check", []);
        assert_eq!(verdict, "ok", "{}", place.display());
        let mut dump =
            row_lines(&client, "SELECT type, name, sql FROM sqlite_schema ORDER BY 1, 2");
        let tables = client.rows(
            "SELECT name FROM sqlite_schema WHERE type = 'table' AND sql NOT LIKE 'CREATE VIRTUAL%'
               AND name NOT LIKE 'sqlite%'
               AND name NOT IN ('_dotfill_events', '_dotfill_runner', '_dotfill_samples') ORDER BY 1",
            [],
        );
        for table in tables {
            let Value::Text(name) = &table[0] else { panic!("a table's name") };
            let is_compared = !self.case.is_sql()
                || !name.starts_with("_dotfill_")
                || name == "_dotfill_migrations";
            if is_compared {
                dump.extend(row_lines(&client, &self.select(&client, name)));
            }
        }
        if self.case.replicated() {
            dump.extend(row_lines(&client, self.case.records()));
            let doubled = "SELECT 'doubled', site_id, db_version, seq FROM t__crsql_clock
                           WHERE db_version > 0 GROUP BY site_id, db_version, seq HAVING count(*) > 1";
            dump.extend(row_lines(&client, doubled));
        }
        dump.extend(files(place));
        // The record of a closed file has its path.
        dump.iter().map(|line| line.replace(place.to_str().unwrap(), "")).collect()
    }

    /// All columns of a table that are told, in order of all.
    fn select(&self, client: &Client, table: &str) -> String {
        let columns: Vec<String> = client
            .rows("SELECT name FROM pragma_table_info(?1)", [table])
            .into_iter()
            .filter_map(|row| match &row[0] {
                Value::Text(name) => Some(name.clone()),
                _ => None,
            })
            .filter(|name| self.case.is_told(&format!("{table}.{name}")))
            .map(|name| format!("\"{name}\""))
            .collect();
        let columns = if columns.is_empty() { "count(*)".to_owned() } else { columns.join(", ") };
        format!("SELECT '{table}', {columns} FROM \"{table}\" ORDER BY {columns}")
    }
}

/// The five statements that compaction needs, of a fleet of one replica.
fn acknowledge(template: &Path, client: &Client) {
    let site: String =
        client.value("SELECT lower(hex(site_id)) FROM crsql_site_id WHERE ordinal = 0", []);
    fs::create_dir(template.join("fleet")).unwrap();
    fs::write(template.join("fleet/fleet.toml"), format!("[[replica]]\nid = \"{site}\"\n"))
        .unwrap();
    let stated = "--writers-on-new-form --old-clients-blocked --repair-tools-moved \
                  --snapshots-moved --dashboards-moved";
    expect(template, &format!("ack @m.toml --db @t.db --fleet @fleet {stated}"), 0);
}

/// Writes the chain of another replica, which is gone afterwards.
fn ship(case: Case, template: &Path) {
    let path = template.join("other.db");
    let other = database(&path, case.replicated());
    let chain = if case.before == Before::Again {
        let run = "run @m.toml --db @other.db --deltas @deltas";
        let following = words(template, &format!("{run} --follow"));
        let following = start(&following.iter().map(String::as_str).collect::<Vec<_>>());
        let last = template.join("deltas/0000000002-rows.dotfill");
        eventually("both columns are exported", || last.exists());
        following.interrupt().expect(4);
        other.execute_batch(WRITES).unwrap();
        expect(template, run, 0)
    } else {
        expect(template, "run @m.toml --db @other.db", 0);
        expect(template, "export @m.toml --db @other.db --deltas @deltas", 0)
    };
    drop(other);
    settle(&path);
    fs::remove_file(&path).unwrap();
    let told = expect(template, "inspect @deltas --json", 0);
    let premise =
        case.before != Before::Again || told.json["changes"][0]["rows_again"].as_u64() > Some(2);
    assert!(premise, "premise: {} {}", told.stdout, chain.stderr);
}

/// A database with the table and its rows.
fn database(path: &Path, crsqlite: bool) -> Client {
    let client = Client::open(path);
    client.execute_batch(TABLE).unwrap();
    if crsqlite {
        client.run("SELECT crsql_as_crr('t')", []);
    }
    client.execute_batch(ROWS).unwrap();
    client
}

/// Brings everything into the one file.
fn settle(path: &Path) {
    let client = Client::open(path);
    client.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    drop(client);
    for suffix in ["-wal", "-shm"] {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        // Gone where the last connection removed it.
        let _ = fs::remove_file(PathBuf::from(name));
    }
}

/// The arguments of a command; words with `@` are files of `place`.
pub fn words(place: &Path, command: &str) -> Vec<String> {
    let word = |word: &str| match word.strip_prefix('@') {
        Some(name) => place.join(name).to_str().unwrap().to_owned(),
        None => word.to_owned(),
    };
    command.split_whitespace().map(word).collect()
}

#[track_caller]
pub fn expect(place: &Path, command: &str, code: i32) -> Output {
    let words = words(place, command);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    dotfill(&words).expect(code)
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// The files of a copy: those of the database by name, the others with their content.
fn files(place: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(place).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_dir() {
            for name_in in files(&entry.path()) {
                found.push(format!("{name}/{name_in}"));
            }
        } else if name == "old.jsonl" {
            // What was kept before a fault is kept again after it; a line may have been torn.
            let kept = fs::read_to_string(entry.path()).unwrap();
            let is_whole = |line: &&str| serde_json::from_str::<serde_json::Value>(line).is_ok();
            found.extend(kept.lines().filter(is_whole).map(|line| format!("{name}: {line}")));
        } else if name.starts_with(".dotfill-")
            && place.parent().is_some_and(|p| p.ends_with("fleet"))
        {
            // Another host might be writing it, so nobody removes it, and nobody reads it.
        } else if !name.starts_with("t.db") {
            let mut content = fs::read(entry.path()).unwrap();
            if place.parent().is_some_and(|p| p.ends_with("fleet")) {
                // An acknowledgement says when it was written.
                let text = String::from_utf8(content).unwrap();
                content = text
                    .lines()
                    .filter(|line| !line.contains("\"at\":"))
                    .collect::<String>()
                    .into();
            }
            let digest: u64 = content.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
                (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
            });
            found.push(format!("{name}: {} bytes, {digest:x}", content.len()));
        } else if !["t.db", "t.db-wal", "t.db-shm"].contains(&name.as_str()) {
            found.push(format!("{name} is left over"));
        }
    }
    found.sort();
    found.dedup();
    found
}
