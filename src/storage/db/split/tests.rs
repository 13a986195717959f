//! Ranges cover every row exactly once, for every kind of key.

use super::*;

fn ranges(schema: &str, rows: u64) -> (Connection, Table, Vec<Range>) {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(schema).expect("schema");
    let table = Table::read(&conn, "t").expect("table");
    let mut splitter = Splitter::new(&table, rows, None);
    let mut found = Vec::new();
    while let Some(range) = splitter.next_range(&conn).expect("split") {
        found.push(range);
        assert!(found.len() < 10_000, "the splitter does not end");
    }
    (conn, table, found)
}

/// The same, where rows are added behind the last one while it is cut.
fn ranges_until_now(schema: &str, behind: &str, rows: u64) -> (Connection, Table, Vec<Range>) {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(schema).expect("schema");
    let table = Table::read(&conn, "t").expect("table");
    let mut splitter = Splitter::new(&table, rows, None);
    let mut found = Vec::new();
    for i in 0..2000 {
        let range = splitter.next_range(&conn).expect("split");
        conn.execute_batch(&behind.replace('?', &i.to_string())).expect(behind);
        let Some(range) = range else {
            return (conn, table, found);
        };
        found.push(range);
    }
    panic!("the splitter does not end");
}

fn covered(schema: &str, rows: u64) {
    let (conn, table, found) = ranges(schema, rows);
    let total: i64 = conn.query_row("SELECT count(*) FROM t", [], |r| r.get(0)).expect("count");
    let mut seen = 0;
    for range in &found {
        let count = format!("SELECT count(*) FROM t WHERE {}", table.scan.within(range));
        let parameters: Vec<_> = range.parameters().collect();
        let n: i64 = conn.query_row(&count, parameters.as_slice(), |r| r.get(0)).expect("range");
        assert!(n <= i64::try_from(rows).expect("small"), "{schema}: {n} rows in {range:?}");
        seen += n;
    }
    assert_eq!(seen, total, "{schema}");
}

const MANY: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1003)";

#[test]
fn every_kind_of_key_is_covered() {
    for (keys, values) in [
        ("id INTEGER PRIMARY KEY, v", "i, 1"),
        ("id INTEGER PRIMARY KEY, v", "i * 1000003 - 500000000, 1"),
        ("id TEXT PRIMARY KEY, v", "CASE WHEN i % 3 THEN 'k' || i END, 1"),
        ("a, b, PRIMARY KEY (a, b)) WITHOUT ROWID; --", "i % 7, 'x' || i"),
        ("a, b, PRIMARY KEY (a DESC, b DESC)) WITHOUT ROWID; --", "i % 7, 'x' || i"),
        ("a, b, PRIMARY KEY (a DESC, b)) WITHOUT ROWID; --", "i % 7, x'00' || i"),
        ("a COLLATE NOCASE, b, PRIMARY KEY (a, b)) WITHOUT ROWID; --", "char(65 + i % 50), i"),
        ("rowid TEXT, oid INT PRIMARY KEY", "'r', i"),
    ] {
        let schema =
            format!("CREATE TABLE t ({keys});\nINSERT INTO t {MANY} SELECT {values} FROM n;");
        for rows in [1, 7, 1003, 5000] {
            covered(&schema, rows);
        }
    }
}

#[test]
fn rows_behind_the_last_one_of_the_beginning_are_left_out() {
    for (keys, values, behind) in [
        ("id INTEGER PRIMARY KEY, v", "i, 1", "?1000 + 5000, 1"),
        ("id INTEGER PRIMARY KEY, v", "i * 7, 1", "?1000 + 50000, 1"),
        ("id TEXT PRIMARY KEY, v", "'k' || i, 1", "'a?', 1"),
        ("a, b, PRIMARY KEY (a, b)) WITHOUT ROWID; --", "i % 7, 'x' || i", "8, '?'"),
        ("a, b, PRIMARY KEY (a DESC, b)) WITHOUT ROWID; --", "i % 7, 'x' || i", "-1, '?'"),
    ] {
        let schema =
            format!("CREATE TABLE t ({keys});\nINSERT INTO t {MANY} SELECT {values} FROM n;");
        for rows in [1, 7, 1003, 5000] {
            let insert = format!("INSERT INTO t VALUES ({behind})");
            let (conn, table, found) = ranges_until_now(&schema, &insert, rows);
            let mut seen = 0;
            for range in &found {
                let within = table.scan.within(range);
                let count = format!("SELECT count(*) FROM t WHERE {within}");
                let parameters: Vec<_> = range.parameters().collect();
                let count: i64 =
                    conn.query_row(&count, parameters.as_slice(), |r| r.get(0)).expect("range");
                seen += count;
            }
            assert_eq!(seen, 1003, "{keys}, {rows}");
        }
    }
    let empty = "CREATE TABLE t (id INTEGER PRIMARY KEY)";
    assert!(ranges_until_now(empty, "INSERT INTO t VALUES (?)", 10).2.is_empty());
}

#[test]
fn an_empty_table_has_no_range() {
    assert!(ranges("CREATE TABLE t (id INTEGER PRIMARY KEY)", 10).2.is_empty());
}

#[test]
fn the_smallest_and_largest_rowids_are_covered() {
    covered(
        "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES \
         (-9223372036854775808), (-1), (0), (9223372036854775807);",
        1,
    );
}

#[test]
fn a_position_survives_its_text_form() {
    let position = Position(vec![
        Datum::Null,
        Datum::Integer(-5),
        Datum::Real(0.5),
        Datum::Text(vec![0xff, b'a']),
        Datum::Blob(vec![]),
    ]);
    assert_eq!(Position::from_text(&position.to_text()), Some(position));
    for bad in ["", "0", "zz", "01", "\u{e9}\u{e9}", "0500"] {
        assert_eq!(Position::from_text(bad), None, "{bad}");
    }
}

#[test]
fn a_walked_range_says_how_many_rows_it_has() {
    for schema in
        ["(id INTEGER PRIMARY KEY, v)", "(v, id PRIMARY KEY)", "(id PRIMARY KEY) WITHOUT ROWID"]
    {
        for rows in [20, 100, 1003, 5000] {
            let schema =
                format!("CREATE TABLE t {schema}; {MANY} INSERT INTO t (id) SELECT i FROM n");
            let (_, _, found) = ranges(&schema, rows);
            assert_eq!(found.iter().map(|range| range.rows).sum::<u64>(), 1003, "{schema} {rows}");
        }
    }
}

#[test]
fn a_range_is_cut_by_the_rows_that_it_has_now() {
    for schema in
        ["(id INTEGER PRIMARY KEY, v)", "(v, id PRIMARY KEY)", "(id PRIMARY KEY) WITHOUT ROWID"]
    {
        let (conn, table, found) = ranges(
            &format!("CREATE TABLE t {schema}; {MANY} INSERT INTO t (id) SELECT i FROM n"),
            100,
        );
        conn.execute_batch("DELETE FROM t WHERE id % 3").expect("deleted by others");
        let mut seen = 0;
        for range in found {
            let mut rest = Some(range);
            while let Some(range) = rest {
                let (part, more) = range.cut(&conn, &table, 7).expect("cut");
                let count = format!("SELECT count(*) FROM t WHERE {}", table.scan.within(&part));
                let parameters: Vec<_> = part.parameters().collect();
                let n: i64 =
                    conn.query_row(&count, parameters.as_slice(), |r| r.get(0)).expect("count");
                assert!(n <= 7, "{n} rows");
                seen += n;
                rest = more;
            }
        }
        assert_eq!(seen, 334, "{schema}");
    }
}

#[test]
fn light_ranges_have_as_many_rows_as_fit_into_memory() {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a, g AS (a || a));
         WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 3000)
         INSERT INTO t SELECT i, iif(i BETWEEN 2001 AND 2005, zeroblob(700000), NULL) FROM i",
    )
    .expect("a table");
    let table = Table::read(&conn, "t").expect("a table");
    let mut splitter = Splitter::new(&table, 1000, None).weighing(1);
    let mut ranges = Vec::new();
    while let Some(range) = splitter.next_range(&conn).expect("a range") {
        assert!(range.rows == 1 || range.bytes(&conn, &table).expect("bytes") <= LIGHT_BYTES);
        ranges.push(range.rows);
    }
    assert_eq!((ranges.iter().sum::<u64>(), ranges[0], ranges[1]), (3000, 1000, 1000));
    assert!((6..20).contains(&ranges.len()), "{ranges:?}");
}

#[test]
fn a_heavy_row_before_a_gap_in_the_keys_is_passed() {
    let (conn, table, _) = ranges(
        &format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, a); {MANY} INSERT INTO t (id) SELECT i FROM n;
         DELETE FROM t WHERE id BETWEEN 202 AND 300;
         UPDATE t SET a = zeroblob(2000000) WHERE id = 201"
        ),
        100,
    );
    // The third range is cut by arithmetic, and has one row.
    let mut splitter = Splitter::new(&table, 100, None).weighing(1);
    let last = std::iter::from_fn(|| splitter.next_range(&conn).expect("a range")).last();
    assert_eq!(last.expect("ranges").through.0, [Datum::Integer(1003)]);
}

#[test]
fn ranges_keep_the_size_that_was_light() {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a);
         WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 40000)
         INSERT INTO t SELECT i, iif(i <= 8192, zeroblob(400), NULL) FROM i",
    )
    .expect("a table");
    let table = Table::read(&conn, "t").expect("a table");
    let mut splitter = Splitter::new(&table, 8192, None).weighing(2);
    let ranges = std::iter::from_fn(|| splitter.next_range(&conn).expect("a range"));
    let rows: Vec<u64> = ranges.map(|range| range.rows).collect();
    assert_eq!(rows, [2048, 2048, 2048, 2048, 2048, 4096, 4096, 8192, 8192, 5184]);
}

#[test]
fn a_table_of_heavy_rows_is_read_about_once() {
    let conn = Connection::open_in_memory().expect("memory");
    conn.execute_batch(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a);
         WITH RECURSIVE i(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM i WHERE i < 40000)
         INSERT INTO t SELECT i, iif(i <= 8192, zeroblob(3000), NULL) FROM i",
    )
    .expect("a table");
    let table = Table::read(&conn, "t").expect("a table");
    let mut splitter = Splitter::new(&table, 8192, None).weighing(8);
    let mut rows = Vec::new();
    while let Some(range) = splitter.next_range(&conn).expect("a range") {
        rows.push(range.rows);
        // The next range is cut at this size, and not halved from 8192 rows again.
        assert!(rows.len() > 32 || splitter.light_rows == 256, "{rows:?}");
    }
    assert_eq!(rows[..32], [256; 32]);
    assert_eq!(rows[32..36], [256, 512, 1024, 1024]);
}
