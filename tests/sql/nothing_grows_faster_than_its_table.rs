//! Groups, chains and random keys make no job read or write the same rows again and again. The kernel counts the bytes.

use std::process::Command;

use crate::program::Program;
use crate::random_files_end_as_in_one_go::Dice;
use crate::random_files_take_effect_at_one_moment::seeds;
use crate::sql_file::{assert_same, connect, contents};

/// A text that seems random, for each `x`.
const TOKEN: &str = "printf('%08x-4000-8000-0123456789abcdef', x * 2654435761 % 4294967296)";

const NUMBER: &str = "UPDATE posts SET place = r.n FROM (SELECT id, row_number() OVER \
    (PARTITION BY forum ORDER BY at, id) AS n FROM posts) AS r WHERE r.id = posts.id";

/// What a command has read and written, in KiB.
#[derive(Debug)]
pub struct Cost {
    pub read: u64,
    pub written: u64,
}

/// The beginning of a statement with `x` from 1 to `rows` in the table `c`.
pub fn series(rows: u64) -> String {
    format!("WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < {rows})")
}

fn posts(rows: u64, forums: u64) -> String {
    format!(
        "CREATE TABLE posts (id INTEGER PRIMARY KEY, forum INT, at INT, views INT, body TEXT, place INT);
         {} INSERT INTO posts SELECT x, x * 7919 % {forums}, x, 0, printf('%.100c', 'b'), NULL FROM c;",
        series(rows)
    )
}

/// A database with the file `sql`, and its twin for the plain file.
pub fn twins(schema: &str, sql: &str) -> Program {
    let program = Program::new(&format!("PRAGMA journal_mode = WAL; {schema}"));
    program.write("m.sql", sql);
    std::fs::copy(program.path("a.db"), program.path("plain.db")).unwrap();
    program
}

pub fn write_both(program: &Program, sql: &str) {
    for db in ["a.db", "plain.db"] {
        connect(&program.path(db)).execute_batch(sql).expect(sql);
    }
}

fn size(program: &Program) -> u64 {
    std::fs::metadata(program.path("plain.db")).unwrap().len() >> 10
}

/// Runs a command that must succeed, with the usual `thresholds` or with `low` ones.
pub fn cost_with(program: &Program, thresholds: &str, line: &str) -> Cost {
    let script = format!("\"$0\" {line} --db a.db >&2 && cat /proc/$$/io");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_dotfill")]).current_dir(program.path(""));
    let output = shell.env("DOTFILL_TEST_THRESHOLDS", thresholds).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let [read, written] = ["rchar: ", "wchar: "].map(|name| {
        let bytes = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        bytes.parse::<u64>().unwrap() >> 10
    });
    Cost { read, written }
}

#[track_caller]
pub fn assert_plain_result(program: &Program, about: &str) {
    let sql = std::fs::read_to_string(program.path("m.sql")).unwrap();
    connect(&program.path("plain.db")).execute_batch(&sql).expect(&sql);
    let [ours, plain] = ["a.db", "plain.db"].map(|db| contents(&program.path(db)));
    assert_same(&ours, &plain, &format!("{sql}\n{about}"));
}

/// Runs the file, and compares its result with that of the plain file.
#[track_caller]
fn run(program: &Program, flags: &str) -> Cost {
    let cost = cost_with(program, "usual", &format!("run m.sql {flags}"));
    assert_plain_result(program, flags);
    cost
}

pub fn prepare(program: &Program) {
    let mut command = program.command("run m.sql --prepare");
    let output = command.env_remove("DOTFILL_TEST_THRESHOLDS").output().unwrap();
    assert_eq!(output.status.code(), Some(4), "{output:?}");
}

const SENSORS: &str = "UPDATE history SET sensor = (SELECT id FROM sensors WHERE name = label)";

/// A table whose rows refer to the row `previous`, by a key of one column or of two.
fn history(rows: u64, previous: &str, is_composite: bool) -> String {
    let key = if is_composite {
        "PRIMARY KEY (site, id), FOREIGN KEY (site, previous) REFERENCES history"
    } else {
        "PRIMARY KEY (id), FOREIGN KEY (previous) REFERENCES history"
    };
    format!(
        "CREATE TABLE sensors (id INTEGER PRIMARY KEY, name TEXT UNIQUE); INSERT INTO sensors VALUES (1, 's0'), (2, 's1');
         CREATE TABLE history (id INTEGER, site INT, previous INT, label TEXT, sensor INT REFERENCES sensors, body, {key});
         {} INSERT INTO history SELECT x, 1, {previous}, 's' || (x % 2), NULL, printf('%.100c', 'b') FROM c;
         CREATE INDEX by_previous ON history (previous);",
        series(rows)
    )
}

#[test]
#[ignore = "slow"]
fn a_chain_of_parents_is_not_loaded_for_each_slice() {
    for is_composite in [false, true] {
        let catch_up = |previous| {
            let program = twins(&history(12_000, previous, is_composite), SENSORS);
            prepare(&program);
            write_both(&program, "UPDATE history SET label = 's0' WHERE id = 11999");
            // The proof would read all rows again.
            run(&program, "--no-proof").read
        };
        let flat = catch_up("NULL");
        // A run may also read ahead, depending on its timing. Loading the chain would add to every run.
        let is_light = (0..3).any(|_| catch_up("nullif(x - 1, 0)") < flat + 400);
        assert!(is_light, "catching up reads far more than the {flat} KiB without a chain");
    }
    let [flat, chain] = ["NULL", "nullif(x - 1, 0)"].map(|previous| {
        run(&twins(&history(12_000, previous, false), SENSORS), "--atomic --batch-rows-max 500")
            .read
    });
    assert!(chain < 3 * flat / 2, "the copy has read {chain} KiB, and {flat} without a chain");
}

#[test]
fn a_row_without_its_parent_fails_as_in_the_plain_file() {
    let program = twins(&history(5000, "nullif(x - 1, 0)", false), SENSORS);
    prepare(&program);
    program.ask("DELETE FROM history WHERE id = 4000");
    program.ends(1, "run m.sql").says(&["FOREIGN KEY constraint failed", "4001"]);
}

#[test]
fn scattered_groups_are_computed_once_also_with_an_index() {
    let [without, with] = ["", "CREATE INDEX by_forum ON posts (forum)"]
        .map(|index| run(&twins(&(posts(24_000, 2000) + index), NUMBER), "--atomic").read);
    assert!(with < 3 * without / 2, "{with} KiB with the index, and {without} without");
}

#[test]
fn an_index_on_a_part_of_the_group_is_used_only_if_it_leaves_few_rows() {
    let sql = NUMBER.replace("BY forum", "BY forum, views");
    for (forums, helpers) in [(2, "1"), (1000, "0")] {
        let schema = posts(6000, forums)
            + "UPDATE posts SET views = id / 4; CREATE INDEX by_forum ON posts (forum)";
        let program = twins(&schema, &sql);
        prepare(&program);
        let count = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '*_helper_*' AND tbl_name = 'posts'";
        assert_eq!(program.ask(count), helpers, "{forums} forums");
        write_both(&program, "UPDATE posts SET at = 0 WHERE id = 99");
        run(&program, "");
    }
}

#[test]
#[ignore = "slow"]
fn a_write_computes_its_group_once_and_only_if_the_file_reads_it() {
    let rebuild = format!(
        "{NUMBER}; CREATE TABLE fresh (id INTEGER PRIMARY KEY, forum INT, at REAL, views INT, body TEXT, place INT);
         INSERT INTO fresh SELECT * FROM posts; DROP TABLE posts; ALTER TABLE fresh RENAME TO posts"
    );
    let schema = posts(20_000, 2) + "CREATE INDEX by_forum ON posts (forum)";
    let cases = [
        (NUMBER, "views = 1, at = at", 1),
        (&rebuild, "views = 1", 1),
        (NUMBER, "at = at + 3", 20),
    ];
    for (sql, set, tables) in cases {
        let [idle, written] = ["0", "7, 9000"].map(|ids| {
            let program = twins(&schema, sql);
            prepare(&program);
            write_both(&program, &format!("UPDATE posts SET {set} WHERE id IN ({ids})"));
            run(&program, "").read
        });
        // The table has about 2,400 KiB.
        assert!(written < idle + tables * 2400, "{set}: {written} KiB, and {idle} without a write");
    }
}

#[test]
fn a_cut_over_of_version_5_continues_with_its_copies() {
    let program = twins(&(posts(3000, 10) + "CREATE INDEX by_forum ON posts (forum)"), NUMBER);
    prepare(&program);
    let trigger = "SELECT sql FROM sqlite_schema WHERE name GLOB '_dotfill_cut_*_log0_update'";
    let marking = program.ask(trigger);
    let (head, rest) = marking.split_once("CASE WHEN ").unwrap();
    let former = format!("{head}{});\nEND", rest.split_once(" THEN ").unwrap().0);
    program.ask(&format!(
        "DROP TRIGGER {}; {former}; UPDATE _dotfill_scripts SET state = json_set(state, '$.cutover.version', 5)",
        marking.split(' ').nth(2).unwrap()
    ));
    write_both(
        &program,
        "UPDATE posts SET views = 1 WHERE id = 5; UPDATE posts SET at = 0 WHERE id = 99",
    );

    let mut command = program.command("run m.sql --prepare -v");
    let output = command.env_remove("DOTFILL_TEST_THRESHOLDS").output().unwrap();
    assert!(!String::from_utf8_lossy(&output.stderr).contains("begins again"), "{output:?}");
    assert_eq!(program.ask(trigger), marking);
    assert_eq!(program.ask("SELECT state ->> '$.cutover.version' FROM _dotfill_scripts"), "6");
    run(&program, "");
}

/// Files that use the column `v` in some way, or not at all.
const USES: [&str; 14] = [
    "",
    "UPDATE t SET out = (SELECT sum(v) FROM t AS o WHERE o.g = t.g)",
    "UPDATE t SET v = 0 WHERE a % 2",
    "DELETE FROM t WHERE v = 7",
    "ALTER TABLE t DROP COLUMN v",
    "ALTER TABLE t RENAME v TO z; UPDATE t SET out = out + z",
    "ALTER TABLE t ADD twice AS (v * 2); UPDATE t SET out = out + twice",
    "CREATE TRIGGER k AFTER UPDATE OF a ON t BEGIN UPDATE u SET total = new.v WHERE id = new.id; END; UPDATE t SET a = a + 1",
    "CREATE VIEW w AS SELECT * FROM t; UPDATE u SET total = (SELECT max(v) FROM w WHERE g = u.id)",
    "UPDATE u SET total = (SELECT count(*) FROM t NATURAL JOIN seven WHERE g = u.id)",
    "CREATE TABLE n (id INTEGER PRIMARY KEY, g, a, v INT, w TEXT, out); INSERT INTO n SELECT * FROM t WHERE a % 3",
    "CREATE TABLE n (id INTEGER PRIMARY KEY, w INT, v TEXT, out); INSERT INTO n SELECT id, v, w, out FROM t",
    "CREATE TABLE n (id INTEGER PRIMARY KEY, v INT, w INT, out); INSERT INTO n SELECT id, v, w, out + v FROM t",
    "CREATE TABLE n (id INTEGER PRIMARY KEY, g, v INT, w TEXT); INSERT INTO n (id, g, v, w) SELECT id, g, v, w FROM t;
     CREATE INDEX n_g ON n (g); UPDATE u SET total = (SELECT sum(v) FROM n WHERE g = u.id); DROP TABLE t",
];

const LINKS: [&str; 3] = [
    "UPDATE t SET out = s.total FROM (SELECT g, sum(a) AS total FROM t GROUP BY g) AS s WHERE s.g = t.g",
    "UPDATE t SET out = (SELECT total FROM u WHERE u.id = t.g)",
    "DELETE FROM t WHERE id IN (SELECT min(id) FROM t GROUP BY g)",
];

/// The writes come after the proof, which would correct what catching up has missed.
#[test]
#[ignore = "slow"]
fn random_writes_of_any_column_reach_the_result() {
    for seed in seeds(USES.len() as u64) {
        let mut dice = Dice(seed);
        let schema = format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, g INT, a INT, v INT, w TEXT, out){};
             CREATE TABLE u (id INTEGER PRIMARY KEY, total INT, seen); CREATE TABLE seven (v INT); INSERT INTO seven VALUES (7);
             {} INSERT INTO t SELECT x, x % 150, x % 11, x % 5, 'w', 0 FROM c; INSERT INTO u SELECT id, id, 0 FROM t WHERE id < 150;
             CREATE INDEX by_g ON t (g); {}",
            dice.pick(&["", " WITHOUT ROWID"]),
            series(2100),
            dice.pick(&["", "CREATE INDEX by_w ON t (w)"])
        );
        let uses = USES[usize::try_from(seed).unwrap() % USES.len()];
        let program = twins(&schema, &format!("{}; {uses}", dice.pick(&LINKS)));
        prepare(&program);
        let mut writes = Vec::new();
        for _ in 0..24 {
            let set = dice.pick(&[
                "v = 7",
                "v = v + 1",
                "v = NULL",
                "w = '12'",
                "w = x'00', v = 2.5",
                "a = a + 1",
                "g = 3",
            ]);
            let write = [
                &format!("UPDATE t SET {set}"),
                "UPDATE u SET seen = 1",
                "UPDATE u SET total = 5",
                "DELETE FROM t",
            ][usize::try_from(dice.below(12).saturating_sub(8)).unwrap()]
            .to_owned();
            writes.push(format!("{write} WHERE id = {}", 1 + dice.below(300)));
        }
        let writes = writes.join("; ");
        write_both(&program, &writes);
        cost_with(&program, "usual", "run m.sql --max-lock 1m");
        assert_plain_result(&program, &format!("seed {seed}: {writes}"));
    }
}

#[test]
fn a_roll_up_by_a_rowid_scans_its_source_for_nulls_only_once() {
    let schema = format!(
        "CREATE TABLE hits (id INTEGER PRIMARY KEY, at INT, body); {} INSERT INTO hits SELECT x, x, zeroblob(1500) FROM c",
        series(6000)
    );
    let [plain, rowid] = ["INT", "INTEGER"].map(|key| {
        let sql = format!(
            "CREATE TABLE minutes (minute {key} PRIMARY KEY, n INT); INSERT INTO minutes SELECT at / 60, count(*) FROM hits GROUP BY 1"
        );
        let program = twins(&schema, &sql);
        let mut command = program.command("run m.sql --prepare");
        let status = command.env("DOTFILL_TEST_THRESHOLDS", "low").output().unwrap().status;
        assert_eq!(status.code(), Some(4));
        write_both(&program, "INSERT INTO hits (at) SELECT 9000 FROM hits LIMIT 1000");
        let read = cost_with(&program, "low", "run m.sql").read;
        assert_plain_result(&program, "");
        read
    });
    assert!(rowid < plain + 60_000, "{rowid} KiB with a rowid, and {plain} with another key");
}

#[test]
fn a_join_by_random_keys_writes_no_page_for_each_row() {
    let schema = format!(
        "CREATE TABLE posts (id TEXT PRIMARY KEY, forum INT, at INT, place INT);
         {} INSERT INTO posts SELECT {TOKEN} || printf('%.150c', 'k'), x / 10, x, NULL FROM c;",
        series(20_000)
    );
    for flags in ["--no-undo", "--atomic"] {
        let program = twins(&schema, NUMBER);
        let (written, size) = (run(&program, flags).written, size(&program));
        assert!(written < 4 * size, "{flags}: {written} KiB for {size}");
    }
}

#[test]
#[ignore = "slow"]
fn large_groups_are_loaded_in_order_and_without_their_unused_columns() {
    let schema = format!(
        "CREATE TABLE shops (id INTEGER PRIMARY KEY, total INT); CREATE TABLE orders (shop INT, cents INT, note TEXT);
         {} INSERT INTO orders SELECT x % 20, x, printf('%.300c', 'n') FROM c;
         INSERT INTO shops SELECT DISTINCT shop, 0 FROM orders; CREATE INDEX by_shop ON orders (shop)",
        series(60_000)
    );
    // The proof may copy its snapshot, which writes the table once.
    for (value, tenths) in [("cents", 15), ("length(note)", 35)] {
        let sql = format!(
            "ALTER TABLE orders ADD paid INT; UPDATE shops SET total = (SELECT sum({value}) FROM orders WHERE shop = shops.id)"
        );
        let program = twins(&schema, &sql);
        let (written, size) = (run(&program, "--atomic").written, size(&program));
        assert!(10 * written < tenths * size, "{value}: {written} KiB for {size}");
    }
}

#[test]
#[ignore = "slow"]
fn a_rollback_checks_a_table_with_random_keys_without_a_page_for_each_row() {
    let schema = format!(
        "CREATE TABLE logins (id INTEGER PRIMARY KEY, token TEXT UNIQUE, hits INT, seen INT); CREATE TABLE hits (login INT);
         {} INSERT INTO logins SELECT x, {TOKEN} || printf('%.400c', 'k'), 0, 0 FROM c;
         INSERT INTO hits SELECT id / 2 FROM logins; CREATE INDEX by_login ON hits (login)",
        series(70_000)
    );
    let sql = "UPDATE logins SET hits = c.n FROM (SELECT login, count(*) AS n FROM hits GROUP BY login) AS c WHERE c.login = id";
    let program = twins(&schema, sql);
    cost_with(&program, "usual", "run m.sql --reversible");
    // Only a run of the file shows whether the deleted row would return.
    program.ask("UPDATE logins SET seen = 1 WHERE id = 7; DELETE FROM logins WHERE id = 69000");
    let (written, size) = (cost_with(&program, "usual", "rollback m.sql").written, size(&program));
    assert_eq!(program.ask("SELECT sum(hits), sum(seen), count(*) FROM logins"), "0|1|69999");
    assert!(written < 6 * size, "{written} KiB for {size}");
}

#[test]
#[ignore = "slow"]
fn a_rollback_checks_a_table_without_rowid_and_builds_its_index_by_sorting() {
    let schema = format!(
        "CREATE TABLE logins (id INT PRIMARY KEY, token TEXT, hits INT, seen INT) WITHOUT ROWID; CREATE TABLE hits (login INT);
         {} INSERT INTO logins SELECT x, {TOKEN} || printf('%.400c', 'k'), 0, 0 FROM c;
         CREATE UNIQUE INDEX by_token ON logins (token, token);
         INSERT INTO hits SELECT id / 2 FROM logins; CREATE INDEX by_login ON hits (login)",
        series(70_000)
    );
    let sql = "UPDATE logins SET hits = c.n FROM (SELECT login, count(*) AS n FROM hits GROUP BY login) AS c WHERE c.login = id";
    let program = twins(&schema, sql);
    cost_with(&program, "usual", "run m.sql --reversible");
    // Only a run of the file shows whether the deleted row would return.
    program.ask("UPDATE logins SET seen = 1 WHERE id = 7; DELETE FROM logins WHERE id = 69000");
    let (written, size) = (cost_with(&program, "usual", "rollback m.sql").written, size(&program));
    assert_eq!(program.ask("SELECT sum(hits), sum(seen), count(*) FROM logins"), "0|1|69999");
    assert!(written < 5 * size, "{written} KiB for {size}");
}

#[test]
fn a_rollback_loads_no_table_for_writes_that_the_file_does_not_convert() {
    // Clearing the converted table would write all of it.
    let program = twins(&posts(30_000, 50), &format!("PRAGMA secure_delete = OFF; {NUMBER}"));
    cost_with(&program, "usual", "run m.sql --reversible");
    program.ask("UPDATE posts SET views = 1 WHERE id = 7");
    let (written, size) = (cost_with(&program, "usual", "rollback m.sql").written, size(&program));
    assert_eq!(program.ask("SELECT count(place), sum(views), count(*) FROM posts"), "0|1|30000");
    assert!(written < size / 2, "{written} KiB for {size}");
}

#[test]
fn a_rollback_that_drops_a_count_scans_no_table_for_each_row() {
    let schema = format!(
        "{} CREATE TABLE forums (id INTEGER PRIMARY KEY); INSERT INTO forums SELECT DISTINCT forum FROM posts",
        posts(30_000, 300)
    );
    let count = "UPDATE forums SET n = (SELECT count(*) FROM posts WHERE forum = forums.id)";
    for sql in [count, &format!("CREATE INDEX i ON posts (forum); {count}; DROP INDEX i")] {
        let program = twins(&schema, &format!("ALTER TABLE forums ADD n INT; {sql}"));
        cost_with(&program, "usual", "run m.sql");
        let (read, size) = (cost_with(&program, "usual", "rollback m.sql").read, size(&program));
        assert!(read < 20 * size, "{sql}: {read} KiB for {size}");
    }
}

#[test]
#[ignore = "slow"]
fn an_upsert_beyond_its_cache_keeps_each_proposal_once() {
    let totals = "CREATE TABLE totals (body TEXT PRIMARY KEY, n INT);
        INSERT INTO totals SELECT body || forum, 1 FROM posts WHERE true ON CONFLICT DO UPDATE SET n = n + 1";
    let program = twins(&posts(300_000, 100), totals);
    let (written, size) = (run(&program, "").written, size(&program));
    assert!(written < 3 * size / 2, "{written} KiB for {size}");
}

#[test]
#[ignore = "slow"]
fn status_says_why_a_copy_is_not_catching_up() {
    let program = twins(&posts(40_000, 2), NUMBER);
    let application = connect(&program.path("a.db"));
    let mut command = program.command("run m.sql --atomic --prepare --follow");
    let mut job = command.env_remove("DOTFILL_TEST_THRESHOLDS").spawn().unwrap();
    let names_cause = (0..1000).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(50));
        application.execute_batch("UPDATE posts SET at = at + 1 WHERE id <= 400").unwrap();
        let status = program.call("status --json").json();
        status["migrations"][0]["slow_reason"].as_str().is_some_and(|why| why.contains("the copy"))
    });
    job.kill().unwrap();
    job.wait().unwrap();
    assert!(names_cause, "{}", program.call("status --json").json());
}

#[test]
fn a_replace_into_a_table_named_new_or_old_meets_only_its_own_row() {
    let [plain, others @ ..] = ["latest", "new", "old"].map(|name| {
        let schema = format!(
            "{} CREATE TABLE {name} (forum INT UNIQUE, at INT); INSERT INTO {name} VALUES (0, 0), (-1, 0);",
            posts(3000, 2000)
        );
        let sql = format!(
            "REPLACE INTO {name} SELECT forum, at FROM posts; UPDATE OR REPLACE {name} SET forum = 5 WHERE forum = -1"
        );
        let program = twins(&schema, &sql);
        let before = contents(&program.path("a.db"));
        let written = run(&program, "--in-place").written;
        program.ends(0, "rollback m.sql");
        assert_same(&contents(&program.path("a.db")), &before, &name);
        written
    });
    assert!(others.iter().all(|written| *written < 2 * plain), "{others:?} KiB, and {plain}");
}
