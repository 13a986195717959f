//! These tests use no cut-over. The copy is the result of the plain file, so parts that differ
//! from it show a fault of the rule, also for files that the lineage would refuse.

use std::path::Path;
use std::sync::Arc;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::analyse::rehearse::{copy_schema, rehearse};
use crate::db::{self, Datum, Position, Range, Sql};
use crate::function::AskOptions;
use crate::job::options::RunOptions;
use crate::job::readers::Readers;
use crate::migration::Migration;
use crate::proof::layout::Layout;
use crate::proof::{
    Candidate, CopiedTable, File, Halt, Ids, Memory, Method, Proof, Resources, Rewrites, Verdict,
};
use crate::statement::ledger::Ledger;

const SCHEMA: &str = "PRAGMA page_size = 512; PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL;
    CREATE TABLE p (id INTEGER PRIMARY KEY, word TEXT UNIQUE, g INT);
    CREATE TABLE t (id INTEGER PRIMARY KEY, k TEXT UNIQUE, g INT REFERENCES p, n) /* kind */;
    CREATE INDEX t_g ON t (g);
    CREATE VIEW v AS SELECT id, n + 1 AS n FROM t;
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 20)
    INSERT INTO p SELECT i, 'w' || i, i % 4 FROM c;
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 150)
    INSERT INTO t SELECT i * 3, 'k' || i, nullif(i % 7, 0), i % 5 FROM c;";

/// What may follow the definition of table `t`.
const KINDS: [&str; 2] = ["", "WITHOUT ROWID"];

/// The table that the file leaves as its result.
fn result_table(plain: &Connection) -> &'static str {
    if db::has_table(plain, "r").expect("a schema") { "r" } else { "t" }
}

/// Stores the result of `sql` as table `copy` of the database at `path`.
fn store_plain_result(path: &Path, schema: &str, sql: &str) -> Connection {
    let plain = Connection::open_in_memory().expect("a database");
    plain.execute_batch(&format!("{schema} BEGIN; {sql}; COMMIT")).expect(sql);

    let table = result_table(&plain);
    let mut columns = Layout::of_table(&plain, table).expect(sql).columns;
    let is_generated =
        "SELECT 1 FROM pragma_table_xinfo(?1) WHERE hidden AND name = trim(?2, '\"')";
    columns.retain(|column| !plain.has("", is_generated, [table, column]).expect(sql));
    let columns = columns.join(", ");
    let find = "SELECT substr(sql, instr(sql, '(')) FROM sqlite_schema WHERE name = ?1";
    let definition: String = plain.value("", find, [table]).expect(sql);
    plain.execute("ATTACH ?1 AS live", [path.to_str()]).expect("a database");
    let copy = format!(
        "PRAGMA foreign_keys = OFF; PRAGMA live.synchronous = OFF; CREATE TABLE live.copy {definition};
         INSERT INTO live.copy ({columns}) SELECT {columns} FROM main.{table}; DETACH live"
    );
    plain.execute_batch(&copy).expect(sql);
    plain
}

/// Proves `sql` against the result of `copied`. Returns why the parts have not passed.
fn prove_against(sql: &str, copied: &str) -> Result<(), String> {
    prove_with("", sql, copied, None).map(drop)
}

type Harm = fn(&mut Memory);

/// With `harm`, parts first compute the result, and `harm` changes what they remember.
fn prove_with(kind: &str, sql: &str, copied: &str, harm: Option<Harm>) -> Result<Method, String> {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("app.db");
    let live = Connection::open(&path).expect("a database");
    let schema = &SCHEMA.replace("/* kind */", kind);
    live.execute_batch(schema).expect("a schema");
    let plain = store_plain_result(&path, schema, copied);

    let (options, ledger) = (RunOptions::default(), Ledger::new(&live).expect("a ledger"));
    let (equipment, functions) =
        (&ledger.equipment(&options), &options.functions.remembering(AskOptions::default()));
    let migration = Migration::parse(sql, Path::new("m.sql")).expect(sql);
    let mut schema = copy_schema(&live, equipment).expect("a schema");
    let steps = &rehearse(&mut schema, &migration, ledger.start(), &options).expect(sql);

    let (table, stored_in) = (result_table(&plain).to_owned(), "copy".to_owned());
    let copies = vec![CopiedTable { table, stored_in, kept: None }];
    let candidate =
        Candidate { copies, left_out_steps: (0..steps.len()).collect(), ..Candidate::default() };
    let file = File { steps, equipment, functions };
    let readers = &Readers::new(&path);
    let begin = || {
        let mut proof = Proof::prepare(&live, &file, &candidate, &Arc::default()).ok().expect(sql);
        proof.begin(&plain).expect(sql);
        proof
    };
    let memory = harm.map(|harm| {
        let maker = begin().into_maker(&Rewrites::new()).ok().expect(sql);
        let mut memory = maker.new_memory();
        let table = result_table(&plain);
        if let Some(copy) = maker.for_copy(&live, table, "t").expect(sql) {
            let [cut, end] = [200, 450].map(|id| Position(vec![Datum::Integer(id)]));
            for range in [Range::between(None, &cut), Range::between(Some(&cut), &end)] {
                copy.remember(copy.make(readers, &range, |_, _| ()).ok().expect(sql));
            }
            memory.keep(table, copy.into_memory());
        }
        harm(&mut memory);
        memory
    });
    let mut proof = begin();
    proof.memory = memory.as_ref();

    // Without disk, a whole proof does not begin.
    let resources = Resources { readers, threads: 2, room_bytes: 0 };
    let mut method = Method::Parts;
    match (proof.decide(resources, Ids::Exact, &mut method), method) {
        (Ok(Verdict::Equal { .. }), own @ (Method::Parts | Method::ChangedParts(_))) => Ok(own),
        (Err(Halt::NotInParts(why)), _) | (Err(Halt::DiskFull), Method::Whole(why)) => Err(why),
        _ => panic!("parts have decided against {sql}"),
    }
}

/// Whether `sql` passes in parts. If not, the rule must have refused it.
fn splits(kind: &str, sql: &str) -> Result<(), String> {
    prove_with(kind, sql, sql, None).map(drop).inspect_err(|why| {
        assert!(why.starts_with("line ") || why.starts_with("no existing"), "{why}: {sql}");
    })
}

fn fill(columns: &str, select: &str) -> String {
    format!("CREATE TABLE r {columns}; INSERT INTO r {select}")
}

#[test]
fn files_that_treat_each_row_by_itself_pass_in_parts() {
    let files = [
        "DROP VIEW v; ALTER TABLE t DROP COLUMN n",
        "ALTER TABLE t ADD COLUMN c NOT NULL DEFAULT 1 CHECK (c > 0); UPDATE t SET c = n + 1",
        "UPDATE t SET n = CASE WHEN n IN (1, 2, 4) THEN upper(k) ELSE date(id, 'unixepoch') END",
        "UPDATE t SET g = g + 1 WHERE g = 3",
        "UPDATE t SET n = (SELECT max(word) FROM p WHERE p.g = t.n)",
        "UPDATE p SET g = g + 1; UPDATE t SET n = (SELECT g FROM p WHERE id = t.g)",
        "DELETE FROM t WHERE n > 2; DROP INDEX t_g; CREATE UNIQUE INDEX i ON t (k, n)",
        "UPDATE t SET n = -n WHERE n IN (SELECT id FROM p)",
        "DELETE FROM t WHERE n NOT IN (SELECT id FROM p)",
        "CREATE TEMP TABLE old AS SELECT * FROM t; DROP VIEW v; DROP TABLE t;
         CREATE TABLE r (id INTEGER PRIMARY KEY, k); INSERT INTO r SELECT id, k FROM old",
        &fill("(id INTEGER PRIMARY KEY, k TEXT UNIQUE, g INT, n)", "SELECT * FROM t"),
        &fill("(id INTEGER PRIMARY KEY AUTOINCREMENT, n)", "SELECT * FROM v ORDER BY id"),
        &fill("(n CHECK (n IN (0, 1, 2, 3, 4)))", "SELECT n FROM t; UPDATE r SET n = 4 - n"),
        &fill("(k PRIMARY KEY, n) WITHOUT ROWID", "SELECT k, n FROM t"),
        &fill("(k TEXT PRIMARY KEY, n INT, m INT AS (n * 2)) STRICT", "SELECT k, n FROM t"),
        &fill("(k, g REFERENCES p DEFERRABLE INITIALLY DEFERRED)", "SELECT k, g FROM t"),
        &fill("(k, id INTEGER PRIMARY KEY AUTOINCREMENT, n)", "(k, n) SELECT k, n FROM t WHERE n"),
        &fill("(k, word)", "SELECT k, word FROM t LEFT JOIN p ON p.id = t.g"),
        &fill("(k, tag)", "SELECT k, value FROM t, json_each(json_array(n, g))"),
    ];
    for kind in KINDS {
        let refused: Vec<_> =
            files.iter().filter_map(|sql| Some((sql, splits(kind, sql).err()?))).collect();
        assert!(refused.is_empty(), "{kind} {refused:#?}");
    }
}

#[test]
fn a_range_of_rowids_and_a_join_with_one_match_pass_in_parts() {
    for sql in [
        "UPDATE t SET n = -1 WHERE id > 100",
        "UPDATE t SET n = -1 WHERE id BETWEEN 99 AND 3 * 111 AND n",
        "DELETE FROM t WHERE id < 400",
        "UPDATE t SET n = upper(word) FROM p WHERE p.id = t.g",
        &fill("(n)", "SELECT k FROM t WHERE id >= (SELECT max(id) FROM p)"),
    ] {
        assert_eq!(splits("", sql), Ok(()), "{sql}");
    }
}

fn with_trigger(body: &str) -> String {
    format!("CREATE TRIGGER g AFTER UPDATE OF n ON t BEGIN {body}; END; UPDATE t SET n = n + 1")
}

#[test]
fn a_trigger_passes_in_parts_only_if_it_uses_its_own_row() {
    for (body, passes) in [
        ("UPDATE t SET g = old.n + 1 WHERE id = new.id", true),
        ("UPDATE t SET g = (SELECT max(id) FROM p) WHERE rowid = old.rowid AND n > 2", true),
        ("UPDATE t SET g = 1 WHERE id = new.id; UPDATE t SET g = g + n WHERE id = new.id", true),
        ("SELECT RAISE(ABORT, 'negative') WHERE new.n < 0", true),
        ("UPDATE t SET g = 1 WHERE id = new.id + 3", false),
        ("UPDATE t SET g = 1 WHERE id = new.n", false),
        ("UPDATE t SET g = 1 WHERE id >= new.id", false),
        ("UPDATE t SET g = 1 WHERE id = new.id OR id = 3", false),
        ("UPDATE t SET g = (SELECT n + 1 FROM t WHERE id = old.n) WHERE id = new.id", false),
        ("UPDATE t SET k = k || 'x' WHERE id = new.id", false),
        ("UPDATE t SET id = id + 1 WHERE id = new.id", false),
        ("DELETE FROM t WHERE id = new.id AND n = 2", false),
    ] {
        assert_eq!(splits("", &with_trigger(body)).is_ok(), passes, "{body}");
    }
}

#[test]
fn a_new_row_finds_only_its_own_source_row_as_its_parent() {
    for (parent, value, passes) in [
        ("t", "id", true),
        ("t (k)", "k", true),
        ("t", "453 - id", false),
        ("t (k)", "'k1'", false),
    ] {
        let sql =
            fill(&format!("(up REFERENCES {parent})"), &format!("SELECT {value} FROM t WHERE n"));
        for kind in KINDS {
            assert_eq!(splits(kind, &sql).is_ok(), passes, "{kind} {sql}");
        }
    }
}

#[test]
fn files_whose_rows_depend_on_each_other_are_refused() {
    for sql in [
        "UPDATE t SET n = (SELECT count(*) FROM t)",
        "UPDATE t SET n = (SELECT n FROM t AS o WHERE o.id = t.id + 3)",
        "UPDATE t SET id = id + 1",
        "UPDATE OR REPLACE t SET id = id / 2",
        "UPDATE t SET n = word FROM p WHERE +p.g = t.n",
        "UPDATE t SET n = o.k FROM t AS o WHERE o.id = t.id + 3",
        "DELETE FROM t WHERE id < (SELECT max(id) FROM t)",
        "DELETE FROM t WHERE id > (SELECT min(id) FROM t)",
        &fill("(n)", "SELECT n FROM t WHERE id > 9 LIMIT 3"),
        &fill("(n)", "SELECT min(id) FROM t WHERE id > 9"),
        "UPDATE OR IGNORE t SET k = n",
        "UPDATE t SET n = random()",
        "UPDATE t SET n = 0; INSERT INTO t VALUES (1, 'new', 1, 1)",
        "UPDATE t SET n = 0; UPDATE p SET g = (SELECT count(*) FROM t)",
        "DELETE FROM t WHERE id + 3 IN (SELECT id FROM t)",
        "CREATE TRIGGER g AFTER UPDATE ON t BEGIN UPDATE p SET g = g + 1; END; UPDATE t SET n = 0",
        &fill("(n)", "SELECT DISTINCT n FROM t"),
        &fill("(n)", "SELECT DISTINCT n FROM t WHERE n = 2"),
        &fill("(n)", "SELECT n FROM t LIMIT -1 OFFSET 3"),
        &fill("(n)", "SELECT 1 WHERE EXISTS (SELECT 1 FROM t WHERE n = 2)"),
        &fill("(n)", "SELECT id FROM t UNION ALL SELECT 0"),
        &fill("(n)", "SELECT max(id) FROM t"),
        &fill("(id INTEGER PRIMARY KEY, n)", "(n) SELECT n FROM t; UPDATE r SET n = id"),
        &fill("(id INTEGER PRIMARY KEY, n)", "(n) SELECT g FROM t"),
        &fill("(id INTEGER PRIMARY KEY, n)", "(n) SELECT word FROM t CROSS JOIN p ON p.g = t.n"),
        &fill("(id INTEGER PRIMARY KEY CHECK (id < 999), n)", "(n) SELECT n FROM t"),
        &fill("(id INTEGER PRIMARY KEY, n, m AS (abs(id)) STORED)", "(n) SELECT n FROM t"),
        &fill("(id INTEGER PRIMARY KEY, n)", "SELECT nullif(id, 450), n FROM t"),
        &fill("(id INTEGER PRIMARY KEY ON CONFLICT REPLACE, k)", "SELECT n, k FROM t"),
        &fill("(n PRIMARY KEY ON CONFLICT REPLACE, k) WITHOUT ROWID", "SELECT n, k FROM t"),
        &fill("(n UNIQUE)", "SELECT n FROM t WHERE 1 ON CONFLICT DO NOTHING"),
        &fill("(n)", "SELECT n FROM t; UPDATE r SET n = rowid"),
        &fill(
            "(k, word)",
            "SELECT k, n FROM t; INSERT INTO r SELECT k, word FROM p LEFT JOIN t ON t.id + 0 = p.id WHERE p.id = 3",
        ),
    ] {
        for kind in KINDS {
            assert!(splits(kind, sql).is_err(), "{kind} {sql}");
        }
    }
}

/// The plain file fails, because the first row and the last have one key. No part has both.
#[test]
fn a_duplicate_that_the_file_removes_again_does_not_pass() {
    for sql in [
        &fill("(k UNIQUE)", "SELECT id % 447 FROM t; DELETE FROM r WHERE k + 0 = 3"),
        "UPDATE t SET n = id % 447; CREATE UNIQUE INDEX i ON t (n); DROP INDEX i",
        "UPDATE t SET n = id % 447; CREATE UNIQUE INDEX i ON t (n); UPDATE t SET n = -id",
        "CREATE TABLE a (k UNIQUE); INSERT INTO a SELECT id % 447 FROM t; DROP TABLE a",
    ] {
        let why = prove_against(sql, &sql.replace("UNIQUE", "")).expect_err(sql);
        assert!(why.contains("key"), "{why}: {sql}");
    }
}

#[test]
fn a_wrong_copy_or_a_violated_constraint_does_not_pass() {
    let right = "UPDATE t SET n = n + 1";
    for damage in ["UPDATE t SET n = 9 WHERE id = 450", "DELETE FROM t WHERE id = 3"] {
        let why = prove_against(right, &format!("{right}; {damage}")).expect_err(damage);
        assert_eq!(why, "the parts differed from the copies");
    }
    for constraint in ["CHECK (n)", "REFERENCES p", "REFERENCES p DEFERRABLE INITIALLY DEFERRED"] {
        let [sql, copied] =
            [constraint, ""].map(|it| fill(&format!("(n {it})"), "SELECT n FROM t"));
        let why = prove_against(&sql, &copied).expect_err(constraint);
        assert!(why.contains("constraint failed"), "{why}");
    }
}

#[test]
fn a_damaged_memory_has_its_rows_computed_again() {
    fn span(memory: &mut Memory) -> &mut super::memory::Span {
        memory.copies.get_mut("t").and_then(|copy| copy.spans.values_mut().nth(1)).expect("a span")
    }
    let sql = "UPDATE t SET n = n + 1";
    let wrong = format!("{sql}; UPDATE t SET n = 9 WHERE id = 252");
    // The first chunk of 16 rows is the sample.
    let cases: [(Harm, u64); 4] = [
        (|_| (), 16),
        (|memory| span(memory).chunks[1].result ^= 1, 32),
        (|memory| span(memory).chunks[1].source ^= 1, 32),
        (|memory| span(memory).is_unproven = true, 100),
    ];
    for (harm, rows) in cases {
        for kind in KINDS {
            assert_eq!(prove_with(kind, sql, sql, Some(harm)), Ok(Method::ChangedParts(rows)));
            let why = prove_with(kind, sql, &wrong, Some(harm)).expect_err("a row is wrong");
            assert_eq!(why, "the parts differed from the copies");
        }
    }
}

#[test]
fn parts_make_a_copy_without_rowids_only_if_its_rows_keep_their_keys() {
    for (key, value, is_kept) in [
        ("INT PRIMARY KEY", "id", true),
        ("INT PRIMARY KEY", "453 - id", false),
        ("INT PRIMARY KEY", "CAST(id AS BLOB)", false),
        ("INT PRIMARY KEY", "k", false),
        ("INT PRIMARY KEY DESC", "id", false),
        ("TEXT PRIMARY KEY", "id", false),
    ] {
        let sql =
            &fill(&format!("(n, id {key}) WITHOUT ROWID"), &format!("SELECT n, {value} FROM t"));
        let method = if is_kept { Method::ChangedParts(16) } else { Method::Parts };
        assert_eq!(prove_with("WITHOUT ROWID", sql, sql, Some(|_| ())), Ok(method), "{sql}");
    }
}

/// The clauses of a query. Half of all picks take the first, which keeps rows apart.
const CLAUSES: [&[&str]; 5] = [
    &["SELECT", "SELECT ALL", "SELECT DISTINCT"],
    &[
        "t.n",
        "t.id",
        "7",
        "coalesce(t.g, t.k)",
        "t.g IN (SELECT g FROM p)",
        "(SELECT word FROM p WHERE g = t.n ORDER BY id % 3, id LIMIT 1 OFFSET 1)",
        "(SELECT count(*) FROM t AS o WHERE o.n = t.n)",
        "(SELECT sum(t.n))",
        "min(t.id)",
        "row_number() OVER ()",
    ],
    &[
        "FROM t",
        "FROM t JOIN p ON p.id = t.g",
        "FROM t LEFT JOIN p ON p.g = t.n",
        "FROM t RIGHT JOIN p ON p.id = t.g",
        "FROM p LEFT JOIN t ON p.id = t.id + 0",
        "FROM p CROSS JOIN t",
        "FROM t JOIN t AS o ON o.id = t.g",
        "FROM t, json_each('[1, 2]')",
        "FROM (SELECT * FROM t LIMIT 100) AS t",
    ],
    &[
        "",
        "WHERE t.n = 2",
        "WHERE t.id < 300",
        "WHERE t.id > 90 AND t.id <= 330",
        "WHERE t.g IS NULL OR t.k > 'k5'",
        "WHERE EXISTS (SELECT 1 FROM p WHERE id = t.n)",
        "WHERE EXISTS (SELECT 1 FROM t AS o WHERE o.k = 'k1')",
    ],
    &["", "ORDER BY t.id", "GROUP BY t.n", "GROUP BY t.id", "LIMIT 9", "EXCEPT SELECT 1"],
];

#[test]
#[ignore = "slow"]
fn random_queries_that_split_give_the_rows_of_the_whole_file() {
    let seeds = if std::env::var_os("DOTFILL_TEST_LONG").is_some() { 2000 } else { 150 };
    let file = |seed: u64| {
        let clauses = CLAUSES.map(|choices| {
            let hash = xxh3_64_with_seed(choices[1].as_bytes(), seed).to_le_bytes();
            choices[usize::from(hash[0] % 2 * hash[1]) % choices.len()]
        });
        // The first statement has `t` split, whichever table the query opens first.
        fill("(n)", &format!("SELECT k FROM t; INSERT INTO r {}", clauses.join(" ")))
    };
    for kind in KINDS {
        let passed = (0..seeds).filter(|seed| splits(kind, &file(*seed)).is_ok()).count() as u64;
        assert!(passed > seeds / 5, "only {passed} of {seeds} split {kind}");
    }
}
