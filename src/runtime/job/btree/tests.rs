//! The parts of a build and of a drop that need no job, each against what `SQLite` itself does.

use rusqlite::Connection;

use super::NewIndex;
use super::definition::Definition;
use super::entry::{self, Checksum, Form, KeyFacts};
use super::holder::{Holder, Stage};
use super::layout::{Collation, Field, Layout, close_imposters};
use super::load::Inserter;
use super::order::RowOrder;
use super::remove::delete_first;
use super::runs::{Merge, Runs, divide};
use super::schema::Object;
use super::write_log::{self, WriteLog};
use crate::db::{self, Datum, Range, Splitter, Sql, Table};
use crate::pages;

/// Values of every type, with those that differ only by a collation, and the numbers at which a double loses digits.
const VALUES: &str = "(NULL), (-9e999), (-9223372036854775808), (-1.5), (-0.0), (0), (1), (1.0), (9007199254740992.0),
    (9007199254740993), (9223372036854775806), (9223372036854775807), (9.3e18), (9e999), (''), (' '), ('A'), ('a'), ('a '),
    ('a' || char(0) || 'b'), ('a' || char(0) || 'c'), ('ab'), ('B'), (char(233)), (x''), (x'00'), (x'0000'), (x'01'), (x'ff')";

fn database(sql: &str) -> Connection {
    let conn = Connection::open_in_memory().expect("a database");
    conn.execute_batch(sql).expect(sql);
    conn
}

fn define(conn: &Connection, terms: &str) -> Option<Definition> {
    let sql = format!("CREATE INDEX i ON t {terms}");
    Definition::read(conn, &NewIndex { name: "i".into(), table: "t".into(), sql }).expect(terms)
}

fn scanned_as(form: Form, conn: &Connection, index: &Definition) -> Vec<Vec<u8>> {
    let mut entries = Vec::new();
    index
        .scan_as(form, conn, &Range::beyond(None), &mut |entry| entries.push(entry.to_vec()))
        .expect("a scan");
    entries
}

fn scanned(conn: &Connection, index: &Definition) -> Vec<Vec<u8>> {
    scanned_as(Form::Values, conn, index)
}

fn shown(entry: &[u8]) -> String {
    entry::values(entry).map(|value| Datum::from(value).to_string()).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_pages_of_a_range_have_the_rows_that_sqlite_finds_there() {
    for key in ["a, b", "b DESC, a COLLATE NOCASE", "a COLLATE RTRIM DESC, b DESC", "r, a"] {
        let conn = database(&format!(
            "PRAGMA page_size = 512; CREATE TABLE v (v); INSERT INTO v VALUES {VALUES}, (hex(zeroblob(400)));
             CREATE TABLE t (a, b, r REAL, id, PRIMARY KEY ({key})) WITHOUT ROWID;
             INSERT OR IGNORE INTO t SELECT x.v, y.v, y.v, x.rowid * 100 + y.rowid FROM v AS x, v AS y"
        ));
        let table = Table::read(&conn, "t").expect(key);
        let order = RowOrder::of(&conn, &table).expect(key).expect(key);
        let root = Object::existing(&conn, "t").expect(key).root();
        let mut source = pages::pages_of(&conn).expect("pages");
        for rows in [1, 7, 200] {
            let mut splitter = Splitter::new(&table, rows, None);
            let mut total = 0;
            while let Some(range) = splitter.next_range(&conn).expect(key) {
                let mut walked = Vec::new();
                let walk = order.walk(&mut source, root, &range, |row| {
                    walked.extend(db::record::values(row.record).last().map(Datum::from));
                    Ok(())
                });
                walk.expect(key);
                let sql = table.select("id", db::Pick::Range(&range));
                let bounds = rusqlite::params_from_iter(range.parameters());
                assert_eq!(walked, conn.all("", &sql, bounds, db::cells).expect(key).concat());
                total += walked.len() as u64;
            }
            assert_eq!(total, table.count_rows(&conn).expect(key), "{key}");
        }
    }
}

#[test]
fn keys_compare_as_sqlite_compares_values() {
    // Long values, and texts that are invalid in one of the encodings.
    let more = "(hex(zeroblob(400)) || 'b'), (hex(zeroblob(400)) || 'A'), (char(128512)), (char(65533)),
        (CAST(x'd8d8' AS TEXT)), (CAST(x'd8d84141' AS TEXT)), (CAST(x'dcdcd8d8' AS TEXT)), (CAST(x'feff' AS TEXT))";
    for encoding in ["UTF-8", "UTF-16le", "UTF-16be"] {
        let conn = database(&format!(
            "PRAGMA encoding = '{encoding}'; CREATE TABLE t (v); INSERT INTO t VALUES {VALUES}, {more}"
        ));
        let index = define(&conn, "(v)").expect("a definition");
        for collation in [Collation::Binary, Collation::NoCase, Collation::RTrim] {
            let sql = format!(
                "SELECT a.rowid - 1, b.rowid - 1, CASE WHEN a.v IS b.v COLLATE {collation} THEN 0 \
                 WHEN a.v IS NULL OR a.v < b.v COLLATE {collation} THEN -1 ELSE 1 END FROM t AS a, t AS b"
            );
            let pairs: Vec<(usize, usize, i8)> =
                conn.all("", &sql, [], |row| row.try_into()).expect("pairs");
            for descending in [false, true] {
                let [keys, of_records] = [Form::Values, Form::Record].map(|form| {
                    let key = |entry: &Vec<u8>| {
                        let fields = [Field { collation, descending }];
                        let mut key = Vec::new();
                        index.encoding.push_key(&fields, 0, form, entry, &mut key);
                        key
                    };
                    scanned_as(form, &conn, &index).iter().map(key).collect::<Vec<_>>()
                });
                assert_eq!(keys, of_records);
                for (a, b, order) in &pairs {
                    assert_eq!(
                        keys[*a].cmp(&keys[*b]) as i8,
                        if descending { -order } else { *order },
                        "{a} {b} {collation} {encoding}"
                    );
                }
            }
        }
    }
}

#[test]
fn utf16_text_is_restored() {
    for encoding in ["UTF-16le", "UTF-16be"] {
        let conn = database(&format!(
            "PRAGMA encoding = '{encoding}'; CREATE TABLE t (v); INSERT INTO t VALUES (char(233, 128512))"
        ));
        let index = define(&conn, "(v)").expect("a definition");
        let entries = scanned(&conn, &index);
        let text = entry::values(&entries[0]).next().expect("a value");
        assert_eq!(index.encoding.restore(text), Datum::Text("\u{e9}\u{1f600}".into()));
    }
}

#[test]
fn a_checksum_ignores_the_order_and_counts_duplicates() {
    let sum = |entries: &[&str]| {
        let mut sum = Checksum::default();
        for entry in entries {
            sum.add(Checksum::of(entry.as_bytes()));
        }
        sum
    };
    assert_eq!(sum(&["a", "b", "c"]), sum(&["c", "a", "b"]));
    assert_ne!(sum(&["a", "a", "c"]), sum(&["b", "b", "c"]));
}

#[test]
fn buckets_of_runs_on_disk_and_in_memory_merge_in_order() {
    let folder = tempfile::tempdir().expect("a folder");
    let push_key = |entry: &[u8], key: &mut Vec<u8>| {
        key.extend_from_slice(entry);
        KeyFacts::default()
    };
    // The keys differ only after the prefix that a slot, a head or a mark has. Some entries are
    // larger than what a merge reads at once.
    for (width, is_divided) in [(4, true), (20, true), (130, true), (200, false)] {
        let entry = |n: usize| {
            let padding = " ".repeat(if n % 900 == 1 { 70_000 } else { 0 });
            format!("{:0width$}{padding}.", n * 7919 % 3001).into_bytes()
        };
        let mut entries: Vec<Vec<u8>> = (0..5000).map(entry).collect();
        let sort = |some: &[Vec<u8>]| {
            let mut runs = Runs::new(folder.path(), &push_key);
            for (at, entry) in some.iter().enumerate() {
                runs.push(entry);
                if at % 700 == 699 {
                    runs.spill().expect("a run");
                }
            }
            runs.finish().expect("runs")
        };
        let sorted = [sort(&entries[..1400]), sort(&entries[1400..]), sort(&[])];
        let buckets = divide(&sorted, 2);
        assert_eq!(buckets.len() > 3, is_divided, "{width}");

        let mut merged = Vec::new();
        for bucket in &buckets {
            let mut merge = Merge::new(&sorted, bucket, &push_key).expect("a merge");
            while let Some(next) = merge.peek() {
                merged.push(next.entry.to_vec());
                merge.advance().expect("an entry");
            }
        }
        entries.sort();
        assert!(merged == entries, "{width}");
    }
}

#[test]
fn a_definition_gives_the_entries_of_the_real_index() {
    for table in
        ["(k, v, \"true\")", "(k TEXT COLLATE NOCASE PRIMARY KEY DESC, v, \"true\") WITHOUT ROWID"]
    {
        for terms in ["(v)", "(v COLLATE RTRIM DESC, k)", "(typeof(v), \"true\") WHERE v NOT NULL"]
        {
            let conn = database(&format!(
                "CREATE TABLE t {table}; INSERT INTO t SELECT 'k' || row_number() OVER (), column1, 7 FROM (VALUES {VALUES})"
            ));
            let index = define(&conn, terms).expect(terms);
            assert!(index.can_be_evaluated(&conn).expect(terms));
            let mut entries = scanned(&conn, &index);
            entries.sort_by_cached_key(|entry| {
                let mut key = Vec::new();
                index.encoding.push_key(&index.layout.key, 0, Form::Values, entry, &mut key);
                key
            });
            conn.execute_batch(&index.sql).expect(terms);
            assert_eq!(Layout::read(&conn, "i").expect(terms).as_ref(), Some(&index.layout));
            let root = Object::existing(&conn, "i").expect("the index").root_page;
            let sql = index.select_held(&index.layout.open(&conn, root).expect("an imposter"));
            let real =
                conn.all("", &sql, [], |row| Ok(db::encoded(&db::cells(row)?))).expect("entries");
            assert!(entries.len() > 25 && entries == real, "{table} {terms}");
        }
    }
}

#[test]
fn what_only_the_statement_can_build_has_no_definition() {
    let conn = database("CREATE TABLE t (v)");
    for terms in ["(v) WHERE rowid > 5", "(v COLLATE own)", "(log(v))", "(missing)"] {
        assert!(define(&conn, terms).is_none(), "{terms}");
    }
}

#[test]
fn the_write_log_has_the_old_and_the_current_entry_of_each_write() {
    let conn = database(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, \"false\", u UNIQUE); INSERT INTO t VALUES (1, 10, 1), (2, 20, 2), (3, 30, 3)",
    );
    let index = define(&conn, "(\"false\" + 1) WHERE \"false\" < 100").expect("a definition");
    let holder = Holder::insert(&conn, "m", ("i", ""), Stage::Loading).expect("a holder");
    let table = write_log::table(&conn, &index, &holder.write_log()).expect("a log");
    let triggers = write_log::triggers(&conn, &index, &holder.write_log()).expect("triggers").sql();
    let writes = "UPDATE t SET \"false\" = 500 WHERE id = 1; UPDATE t SET id = 5 WHERE id = 2; REPLACE INTO t VALUES (4, 40, 3)";
    conn.execute_batch(&format!("{table}; {triggers}; {writes}")).expect("writes");
    let (log, mut last, mut records) = (WriteLog::new(&index, &holder), 0, Vec::new());
    while let Some((id, entries)) = log.next(&conn, last).expect("a record") {
        records.push(
            entries.map(|entry| entry.map_or("-".to_owned(), |entry| shown(&entry))).join(" > "),
        );
        last = id;
    }
    assert_eq!(records, ["11 1 > -", "21 2 > -", "- > 21 5", "31 3 > -", "- > 41 4"]);
}

#[test]
fn a_holder_takes_entries_with_null_and_is_emptied_from_its_first_key() {
    for terms in ["(v)", "(v DESC)", "(typeof(v) DESC, v COLLATE NOCASE)"] {
        let conn = database(&format!(
            "CREATE TABLE t (v); INSERT INTO t VALUES {VALUES}, (NULL), (NULL); BEGIN"
        ));
        let index = define(&conn, terms).expect(terms);
        let mut holder = Holder::insert(&conn, "m", ("i", ""), Stage::Loading).expect("a holder");
        let create =
            format!("{}; {}", index.layout.table(&holder.table()), holder.index_sql(&index.layout));
        conn.execute_batch(&create).expect("its table");
        let (entries, mut inserter) = (scanned(&conn, &index), Inserter::new(&index));
        inserter.open(&conn, &holder).expect("an imposter");
        for entry in &entries {
            inserter
                .insert(&conn, &mut holder, (entry, 1, entry::has_null(entry)))
                .expect("an entry");
        }
        assert!(Holder::all(&conn, "m").expect("holders")[0].has_nulls);
        let held =
            || conn.all("", &index.select_held(&inserter.table), [], db::cells).expect("entries");
        let mut left = held();
        assert_eq!(left.len(), entries.len());
        while !left.is_empty() {
            let deleted = delete_first(&conn, &inserter.table, &index.layout, 2).expect("a step");
            assert_eq!(deleted, left.drain(..left.len().min(2)).count() as u64);
            assert_eq!(held(), left, "{terms}");
        }
        close_imposters(&conn).expect("no imposters");
        holder.remove(&conn).expect("no holder");
        assert_eq!(
            conn.value::<String>("", "SELECT group_concat(name) FROM sqlite_schema", [])
                .expect("names"),
            "t"
        );
        assert_eq!(conn.value::<String>("", "PRAGMA integrity_check", []).expect("a check"), "ok");
    }
}
