//! On the tables of well-known applications every column can be filled and every table indexed, and
//! the result is that of a plain UPDATE by the application, which has functions and collations of its
//! own.

use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::functions::FunctionFlags;

use crate::applications::APPLICATIONS;
use crate::common::{PlainDb, plain_db};
use crate::job::{Job, assert_none, assert_sound, column, migration};

/// The application's connection, with what only it has.
fn application(path: &Path) -> Connection {
    let conn = Connection::open(path).unwrap();
    let flags = FunctionFlags::SQLITE_UTF8;
    for name in ["title_sort", "uuid4", "sortconcat", "note_sync_change"] {
        conn.create_scalar_function(name, -1, flags, |_| Ok("of the application")).unwrap();
    }
    conn.create_collation("unicase", |a: &str, b: &str| a.to_lowercase().cmp(&b.to_lowercase()))
        .unwrap();
    conn
}

struct Column {
    table: String,
    name: String,
    type_name: String,
    /// Part of the key.
    key: bool,
    /// NULL unless somebody writes it.
    empty: bool,
    /// Has to be written.
    needed: bool,
}

fn columns(conn: &Connection) -> Vec<Column> {
    let sql = "SELECT t.name, c.name, c.type, c.pk, c.\"notnull\", coalesce(c.dflt_value, 'NULL') = 'NULL'
               FROM pragma_table_list AS t, pragma_table_xinfo(t.name) AS c
               WHERE t.schema = 'main' AND t.type = 'table' AND t.name NOT LIKE 'sqlite%'
               ORDER BY t.name, c.cid";
    let read = |row: &rusqlite::Row<'_>| {
        let (table, name, type_name) = (row.get(0)?, row.get(1)?, row.get::<_, String>(2)?);
        let type_name =
            type_name.split_whitespace().collect::<Vec<_>>().join(" ").replace(", ", ",");
        let (key, not_null, null): (bool, bool, bool) = (row.get(3)?, row.get(4)?, row.get(5)?);
        let (empty, needed) = (null && !not_null && !key, key || null && not_null);
        Ok(Column { table, name, type_name, key, empty, needed })
    };
    conn.prepare(sql).unwrap().query_map([], read).unwrap().map(Result::unwrap).collect()
}

/// Three rows in each table; every column that has to hold something holds the number of the row, so
/// that references are met and unique columns differ.
fn insert_rows(conn: &Connection, columns: &[Column]) {
    conn.execute_batch("PRAGMA foreign_keys = OFF").unwrap();
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).unwrap();
    for table in columns.chunk_by(|a, b| a.table == b.table) {
        let names: Vec<_> =
            table.iter().filter(|c| c.needed).map(|c| format!("\"{}\"", c.name)).collect();
        let values = vec!["column1"; names.len()].join(", ");
        let (table, names) = (&table[0].table, names.join(", "));
        let sql = format!(
            "INSERT INTO \"{table}\" ({names}) SELECT {values} FROM (VALUES (1), (2), (3))"
        );
        conn.execute_batch(&sql).unwrap_or_else(|e| panic!("{sql}: {e}"));
    }
    conn.execute_batch("PRAGMA foreign_keys = ON").unwrap();
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, true).unwrap();
}

/// Fills every empty column and a new one of each table with the row's number, and indexes the table.
fn changes(columns: &[Column]) -> (String, String) {
    let (mut file, mut updates) = ("id = 'm'\n".to_owned(), String::new());
    for (n, table) in columns.chunk_by(|a, b| a.table == b.table).enumerate() {
        let name = &table[0].table;
        let value = format!("\"{}\"", table.iter().find(|c| c.key).unwrap().name);
        updates += &format!("ALTER TABLE \"{name}\" ADD COLUMN added TEXT;\n");
        let empty =
            table.iter().filter(|c| c.empty).map(|c| (c.name.as_str(), c.type_name.as_str()));
        for (filled, type_name) in empty.chain([("added", "TEXT")]) {
            file += &column(name, filled, type_name, &value, "");
            updates += &format!("UPDATE \"{name}\" SET \"{filled}\" = {value};\n");
        }
        let last = &table.last().unwrap().name;
        file += &format!(
            "[[change]]\nkind = 'index'\nname = 'i{n}'\ntable = '{name}'\ncolumns = ['{last}', 'added']\n"
        );
    }
    (file, updates)
}

fn assert_same(ours: &PlainDb, theirs: &Path, columns: &[Column]) {
    let conn = application(Path::new(ours.db()));
    conn.execute("ATTACH ?1 AS theirs", [theirs.to_str().unwrap()]).unwrap();
    for table in columns.chunk_by(|a, b| a.table == b.table) {
        // What a trigger writes there depends on the clock.
        let names = table.iter().map(|c| c.name.as_str()).filter(|name| *name != "last_update");
        let names: Vec<_> =
            names.chain(["added"]).map(|name| format!("quote(\"{name}\")")).collect();
        let (names, table) = (names.join(", "), &table[0].table);
        assert_none(
            &conn,
            &format!(
                "SELECT count(*) FROM (SELECT {names} FROM main.\"{table}\"
                 EXCEPT SELECT {names} FROM theirs.\"{table}\")"
            ),
        );
        assert_none(&conn, &format!("SELECT count(*) - 3 FROM main.\"{table}\""));
    }
    assert_sound(&conn);
}

#[test]
#[ignore = "slow"]
fn as_a_plain_update_does() {
    for (name, schema) in APPLICATIONS {
        let db = plain_db("");
        let theirs = db.folder().join("theirs.db");
        let conn = application(Path::new(db.db()));
        conn.execute_batch(schema).unwrap_or_else(|e| panic!("{name}: {e}"));
        let columns = columns(&conn);
        insert_rows(&conn, &columns);
        conn.execute("VACUUM INTO ?1", [theirs.to_str().unwrap()]).unwrap();
        let (file, updates) = changes(&columns);
        application(&theirs).execute_batch(&updates).unwrap_or_else(|e| panic!("{name}: {e}"));
        let job = Job::new(db.db(), migration(&file));
        let report = job
            .try_run(&dotfill::internal::monitor::Quiet)
            .unwrap_or_else(|e| panic!("{name}: {e}"));
        assert_eq!(report.outcome, dotfill::internal::engine::Outcome::Complete, "{name}");
        assert_same(&db, &theirs, &columns);
    }
}

/// The name of a collation is enough for a table that is stored by its key; to sort by it is not.
#[test]
fn nothing_stays_that_was_sorted_without_the_application() {
    let db = plain_db("");
    let conn = application(Path::new(db.db()));
    conn.execute_batch(
        "CREATE TABLE f (a INT, b INT, name TEXT COLLATE unicase, seen INT, PRIMARY KEY (a, b)) WITHOUT ROWID;
         CREATE INDEX sorts ON f (name);
         INSERT INTO f (a, b, name) VALUES (1, 1, 'x'), (1, 2, 'y'), (1, 3, 'Z'), (1, 4, 'z');",
    )
    .unwrap();
    let run = |name: &str, value: &str| {
        Job::new(db.db(), migration(&format!("id = 'm'\n{}", column("f", name, "INT", value, ""))))
    };
    run("seen", "name > 'y'").expect_error(&["row (", "only the application"]);
    assert_none(&conn, "SELECT count(*) FROM f WHERE seen IS NOT NULL");
    dotfill::internal::engine::forget(Path::new(db.db()), "m").unwrap();
    run("seen", "a + b").run();
    assert_none(&conn, "SELECT count(*) FROM f WHERE seen IS NOT a + b");
    assert_sound(&conn);
}

/// What cannot be done without the application says so, before anything is written.
#[test]
fn what_needs_the_application_is_refused_by_name() {
    let db = plain_db("");
    let conn = application(Path::new(db.db()));
    conn.execute_batch(
        "CREATE TABLE tags (tag TEXT NOT NULL PRIMARY KEY COLLATE unicase, usn INT) WITHOUT ROWID;
         CREATE TABLE decks (id INTEGER PRIMARY KEY, name TEXT COLLATE unicase);
         CREATE UNIQUE INDEX idx_decks_name ON decks (name);
         CREATE TABLE series (id INTEGER PRIMARY KEY, name TEXT, sort TEXT);
         CREATE TRIGGER series_update_trg AFTER UPDATE ON series BEGIN
           UPDATE series SET sort = title_sort(NEW.name) WHERE id = NEW.id;
         END;
         INSERT INTO decks (id) VALUES (1); INSERT INTO series (id) VALUES (1)",
    )
    .unwrap();
    let refused = |change: &str, words: &[&str]| {
        Job::new(db.db(), migration(&format!("id = 'm'\n{change}"))).expect_error(words);
    };
    refused(
        &column("tags", "c", "TEXT", "usn", ""),
        &["\"tag\"", "UNICASE", "only the application"],
    );
    refused(
        &column("decks", "name", "TEXT", "id", ""),
        &["\"name\"", "unicase", "the application"],
    );
    let index = "[[change]]\nkind = 'index'\nname = 'i'\ntable = 'decks'\ncolumns = ['name']";
    refused(index, &["UNICASE", "only the application"]);
    refused(
        &column("series", "c", "TEXT", "id", ""),
        &["row (1)", "title_sort()", "only the application"],
    );
    assert_sound(&conn);
}
