//! Whoever opens a database reads its whole schema: a long text of the migration file does not go there.

use crate::common::{PlainDb, plain_db};
use crate::job::{Job, assert_none, migration, one_column};

fn database() -> PlainDb {
    plain_db("CREATE TABLE t (id INTEGER PRIMARY KEY, src TEXT); INSERT INTO t VALUES (1, 'a')")
}

fn schema_bytes(db: &PlainDb) -> i64 {
    db.query_row("SELECT sum(length(sql)) FROM sqlite_schema", [], |row| row.get(0)).unwrap()
}

#[test]
fn a_long_constant_is_written_into_the_rows() {
    let db = database();
    Job::new(db.db(), one_column("t", "c", "TEXT", "hex(zeroblob(200000))", "")).run();
    assert_none(&db, "SELECT count(*) FROM t WHERE length(c) IS NOT 400000");
    let long = format!("iif(src = 'a', 'b', '{}')", "x".repeat(20_000));
    Job::new(db.db(), {
        let column = crate::job::column("t", "d", "TEXT", &long, "writable = false");
        migration(&format!("id = \"d\"\n{column}"))
    })
    .run();
    assert_none(&db, "SELECT count(*) FROM t WHERE d IS NOT 'b'");
    assert!(schema_bytes(&db) < 20_000, "{}", schema_bytes(&db));
}

#[test]
fn what_would_have_to_be_there_is_refused() {
    let db = database();
    let before = schema_bytes(&db);
    let long = format!("src || '{}'", "x".repeat(20_000));
    for strategy in ["strategy = \"generated\"\nwritable = false", "strategy = \"default\""] {
        let value = if strategy.contains("default") { "hex(zeroblob(20000))" } else { &long };
        Job::new(db.db(), one_column("t", "c", "TEXT", value, strategy)).expect_error(&[
            "part of the schema",
            "too long",
            "strategy = \"derive\"",
        ]);
    }
    let index = format!(
        "id = \"i\"\n[[change]]\nkind = \"index\"\nname = \"i\"\ntable = \"t\"\nexpressions = [\"{long}\"]"
    );
    Job::new(db.db(), migration(&index)).expect_error(&["part of the schema", "fill a column"]);
    Job::new(db.db(), one_column("t", "c", "TEXT", "hex(zeroblob(400000000))", ""))
        .expect_error(&["too big", "16 MiB"]);
    assert_eq!(schema_bytes(&db), before);
}
