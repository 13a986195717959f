//! A call that finds all its objects writes nothing, takes a fixed number of connections, and still notices
//! every difference.

use crate::database::{Database, UNIQUE};
use crate::server::Server;

const COLUMNS: &str = "(id int PRIMARY KEY, a int, b int, v varchar(9), s text, \"S\" text)";

/// What follows the table of an index, as people write it.
const SPELLINGS: [&str; 12] = [
    "(a)",
    "USING BTREE (\"a\" int4_ops ASC NULLS LAST, b DESC) INCLUDE (s)",
    "(lower(v), (a + 1) DESC NULLS LAST)",
    "(s COLLATE \"C\" pg_catalog.text_pattern_ops)",
    "((s COLLATE \"POSIX\"))",
    "(a) WITH (fillfactor = 70) TABLESPACE pg_default",
    "(a) WHERE s = 'x' AND b <> -1",
    "(a) WHERE v IN ('a', 'b') OR v NOT IN ('c', 'd')",
    "(a) WHERE b BETWEEN 1 AND 5 AND s LIKE 'x%'",
    "(coalesce(s, ''), (CASE WHEN a > 0 THEN 1.5 END))",
    "USING gin (to_tsvector('simple', s))",
    "USING hash (\"S\")",
];

#[test]
fn it_writes_nothing_and_its_connections_do_not_grow() {
    let server = Server::start_with(&["log_connections=on"]);
    let mut scene = Database::on(&server, UNIQUE);
    scene.sql.run(&format!(
        "CREATE TABLE t {COLUMNS}; CREATE TABLE parts {COLUMNS} PARTITION BY LIST (id);
         CREATE TABLE mid PARTITION OF parts DEFAULT PARTITION BY LIST (id);
         CREATE TABLE leaf PARTITION OF mid DEFAULT"
    ));
    let index = |(n, tail)| format!("CREATE INDEX i{n} ON t {tail};");
    let mut file: String = SPELLINGS.iter().enumerate().map(index).collect();
    for table in ["t", "parts"] {
        file += &format!(
            "CREATE UNIQUE INDEX {table}_once ON {table} (id, a);
             ALTER TABLE {table} ADD CONSTRAINT c CHECK (a > 0 AND v IN ('a', 'b')),
               ADD CONSTRAINT k FOREIGN KEY (a) REFERENCES users ON DELETE CASCADE;"
        );
    }
    scene.sql.run(&file);
    // A restored dump has another form of this one.
    let dumped = scene.sql.cell("SELECT pg_get_indexdef('i7'::regclass)");
    scene.sql.run(&dumped.replace("INDEX i7", "INDEX restored"));
    scene.sql_file(&format!("{file} CREATE INDEX restored ON t {}", SPELLINGS[7]));

    // A transaction that writes anything takes an id.
    let count = || {
        let id: usize = scene.sql.cell("SELECT txid_current()").parse().unwrap();
        (id, server.statements(&scene.database, "connection authorized"))
    };
    let before = count();
    let found = scene.ensure(&[]).expect_complete();
    scene.status().expect(0);
    assert_eq!(count(), (before.0 + 1, before.1 + 2 * 4));
    assert_eq!(server.statements(&scene.database, "ERROR"), 0);
    let first = &found.json["indexes"][0];
    assert_eq!(first["how"], "found");
    assert_eq!(first["definition"], "CREATE INDEX i0 ON public.t USING btree (a)");

    // Spellings that need the copy share one connection too.
    let unusual = |n| format!("CREATE INDEX u{n} ON t (b) WITH (fillfactor = 50);");
    let file: String = (0..5).map(unusual).collect();
    scene.sql.run(&file.replace("50", "60"));
    scene.sql_file(&file);
    let connections = || server.statements(&scene.database, "connection authorized");
    let before = connections();
    scene.ensure(&[]).expect_complete();
    assert_eq!(connections(), before + 4);

    scene.sql.run("UPDATE pg_index SET indisvalid = false WHERE indrelid = 'leaf'::regclass");
    scene.sql_file("CREATE UNIQUE INDEX parts_once ON parts (id, a)");
    assert_eq!(scene.status().expect(4).json["migrations"][0]["phase"], "invalid");
}

const CONDITIONS: &[&str] = &[
    "a > 2",
    "(A > 2::int)",
    "a > 1 + 1",
    "a >= 2",
    "s = 'x'",
    "s = 'X'",
    "s = 'x' COLLATE \"POSIX\"",
    "\"S\" = 'x'",
    "v IN ('a', 'b')",
    "v IN ('a', 'c')",
    "v NOT IN ('a', 'b')",
    "a BETWEEN 1 AND 2 AND b > 0",
    "a BETWEEN 1 AND 2 OR b > 0",
    "lower(s) = 'x'",
    "small(s) = 'x'",
];

/// For each kind of object, the parts of its statement, each with its choices.
const KINDS: [&[&[&str]]; 3] = [
    &[
        &["CREATE INDEX NAME ON TABLE (", "CREATE UNIQUE INDEX NAME ON TABLE USING btree ("],
        &["s", "(s)", "S", "\"S\"", "v", "(v::text)", "lower(s)", "(lower(s))", "small(s)"],
        &["", "COLLATE \"POSIX\"", "COLLATE \"default\""],
        &["", "text_ops", "text_pattern_ops"],
        &["", "ASC", "DESC"],
        &["", "NULLS FIRST", "NULLS LAST"],
        &[")", ", a)", ", b)", ", (a + 1), (b + 1))", ", (b + 1), (a + 1))"],
        &["", "INCLUDE (a, b)", "INCLUDE (b, a)"],
        &["WHERE", "WHERE NOT", "--"],
        CONDITIONS,
    ],
    &[&["ALTER TABLE TABLE ADD CONSTRAINT NAME CHECK ("], CONDITIONS, &[")", ") NO INHERIT"]],
    &[
        &["ALTER TABLE TABLE ADD CONSTRAINT NAME FOREIGN KEY"],
        &["(a)", "(b)"],
        &["REFERENCES users", "REFERENCES public.users (id)", "REFERENCES public.t"],
        &["", "MATCH SIMPLE", "MATCH FULL"],
        &["", "ON DELETE CASCADE", "ON UPDATE CASCADE", "ON DELETE NO ACTION"],
        &["", "DEFERRABLE", "INITIALLY DEFERRED"],
    ],
];

/// The file differs from the existing object in one random part. It is the same object if the server prints
/// the same for both, after it has run the file's statement on a twin of the table.
#[test]
#[ignore = "slow"]
fn random_definitions_are_verified_only_if_the_server_prints_them_alike() {
    let mut scene = Database::new(UNIQUE);
    scene.sql.run(&format!(
        "CREATE TABLE t {COLUMNS}; CREATE SCHEMA twin; CREATE TABLE twin.t {COLUMNS};
         CREATE FUNCTION small(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower($1)'"
    ));
    let mut state = 7_u64;
    let mut below = |count: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % count
    };
    let (count, mut file) = (if crate::common::is_long_run() { 1000 } else { 120 }, String::new());
    for n in 0..count {
        let kind = KINDS[[0, 0, 0, 1, 2][n % 5]];
        let mut parts: Vec<_> = kind.iter().map(|choices| choices[below(choices.len())]).collect();
        let statement = |parts: &[&str], table: &str| {
            let text = parts.join(" ").replace("NAME", &format!("o{n}"));
            let (before, after) = text.rsplit_once("TABLE").unwrap();
            format!("{before}{table}{after}\n;")
        };
        scene.sql.run(&statement(&parts, "t"));
        let changed = below(kind.len());
        parts[changed] = kind[changed][below(kind[changed].len())];
        scene.sql.run(&statement(&parts, "twin.t"));
        file += &statement(&parts, "t");
    }
    let same = scene.sql.run(
        "SELECT name FROM (SELECT relname AS name, replace(pg_get_indexdef(oid), 'twin.', 'public.') AS text
           FROM pg_class WHERE relkind = 'i' UNION ALL SELECT conname, pg_get_constraintdef(oid)
           FROM pg_constraint) o WHERE name ~ '^o[0-9]' GROUP BY name, text HAVING count(*) = 2",
    );
    assert!((count / 4..count * 3 / 4).contains(&same.len()), "{}", same.len());
    scene.sql_file(&file);
    let output = scene.status().expect(4);
    let lists = [("indexes", "index"), ("constraints", "constraint")];
    let mut judged = 0;
    for (list, noun) in lists {
        for item in output.json["migrations"][0][list].as_array().unwrap() {
            let is_same = same.iter().any(|row| item[noun] == row[0]);
            assert_eq!(item["state"], if is_same { "verified" } else { "different" }, "{item}");
            judged += 1;
        }
    }
    assert_eq!(judged, count);
}
