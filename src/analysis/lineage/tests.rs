//! What the tracing finds for single statements.

use std::path::Path;
use std::rc::Rc;

use rusqlite::Connection;

use super::{
    Anchor, Cause, Facts, Object, Reach, Role, RowAccess, Scalars, Trace, TraceOptions, trace,
};
use crate::analyse::rehearse::{Start, copy_schema, rehearse};
use crate::connection::Equipment;
use crate::function::AskOptions;
use crate::job::options::RunOptions;
use crate::migration::Migration;

const SCHEMA: &str = "
    CREATE TABLE u (id TEXT PRIMARY KEY, word TEXT, extra TEXT);
    CREATE TABLE t (id INTEGER PRIMARY KEY, uid TEXT REFERENCES u, g INT, s TEXT UNIQUE, x);
    CREATE VIEW lucky AS SELECT id, random() AS r FROM t;
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 2100)
    INSERT INTO u SELECT i, 'w' || i, '' FROM c;
    INSERT INTO t SELECT rowid, id, rowid / 3, word, NULL FROM u;";

fn traced(sql: &str) -> Trace {
    let folder = tempfile::tempdir().expect("a folder");
    let conn = Connection::open(folder.path().join("app.db")).expect("a database");
    conn.execute_batch(SCHEMA).expect("the schema");
    let (migration, options) =
        (Migration::parse(sql, Path::new("m.sql")).expect(sql), RunOptions::default());
    let copy = || copy_schema(&conn, &Equipment::default()).expect("a copy");
    let steps = rehearse(&mut copy(), &migration, Start::default(), &options).expect(sql);
    let functions = options.functions.remembering(AskOptions::default());
    let scalars = Rc::new(Scalars::new(&Equipment::default(), &steps).expect("the functions"));
    trace(
        &conn,
        copy(),
        scalars,
        &steps,
        &functions,
        &mut Facts::default(),
        TraceOptions::default(),
    )
    .expect(sql)
}

impl Trace {
    fn table(&self, name: &str) -> &Object {
        self.objects.iter().rfind(|object| object.name == name).expect(name)
    }

    fn last_statement(&self) -> &RowAccess {
        let rows = self.operations.iter().rev().find_map(|one| match &one.role {
            Role::Rows(rows) => Some(rows),
            _ => None,
        });
        rows.expect("a statement")
    }

    /// The nodes of the first part of a table, apart from its root.
    fn look_ups(&self, name: &str) -> Vec<String> {
        let nodes =
            self.table(name).parts[0].nodes.iter().filter(|node| node.anchor != Anchor::Root);
        let describe = |node: &super::Node| {
            let keys: Vec<String> =
                node.keys.iter().map(|key| format!("{} -> {}", key.from, key.to)).collect();
            let keys =
                if node.anchor == Anchor::Everywhere { "all".to_owned() } else { keys.join(", ") };
            format!("{}: {keys}", self.sources[node.source].table.name).replace('"', "")
        };
        nodes.map(describe).collect()
    }
}

#[test]
fn a_row_depends_on_the_rows_that_it_can_read() {
    for (sql, wanted) in [
        ("UPDATE t SET x = g + 1", &[][..]),
        ("UPDATE t SET x = (SELECT word FROM u WHERE u.id = uid)", &["u: uid -> id"]),
        ("UPDATE t SET x = word FROM u WHERE u.id = lower(uid)", &["u: lower(uid) -> id"]),
        ("UPDATE t SET x = word FROM u WHERE u.id = unhex(uid)", &["u: unhex(uid) -> id"]),
        ("UPDATE t SET x = (SELECT count(*) FROM t AS p WHERE p.g = t.g)", &["t: g -> g"]),
        ("UPDATE t SET x = (SELECT s FROM t AS p WHERE p.id = t.id)", &[]),
        ("UPDATE t SET x = (SELECT max(word) FROM u WHERE u.id < uid)", &["u: all"]),
    ] {
        let trace = traced(sql);
        assert_eq!(trace.look_ups("t"), wanted, "{sql}");
        assert_eq!(trace.last_statement().opaque, None, "{sql}");
    }

    // A function that is not deterministic gives no lineage.
    let trace = traced("UPDATE t SET x = word FROM u WHERE u.id = uid || changes()");
    assert_eq!(trace.look_ups("t"), ["t: all", "u: all"]);
    assert!(trace.last_statement().opaque.is_some());
}

#[test]
fn a_statement_searches_only_the_indexes_that_find_its_rows() {
    let indexes = "CREATE INDEX by_g ON t (g); CREATE INDEX by_uid ON t (uid);";
    let trigger = "CREATE TRIGGER r AFTER UPDATE ON u BEGIN DELETE FROM t WHERE g = NEW.word; END;";
    for (sql, wanted) in [
        ("UPDATE t SET g = g + 1", &[][..]),
        ("UPDATE t SET x = 1 WHERE g = 3", &["by_g"]),
        ("INSERT INTO t (x) SELECT g FROM t", &["by_g"]),
        ("DELETE FROM u WHERE word = ''", &["by_uid"]),
        (&format!("{trigger} UPDATE u SET extra = 1"), &["by_g"]),
    ] {
        let trace = traced(&format!("{indexes} {sql}"));
        let searched = trace.last_statement().searched_indexes.iter();
        let created: Vec<_> = searched.filter(|name| name.starts_with("by_")).collect();
        assert_eq!(created, wanted, "{sql}");
    }
}

#[test]
fn a_foreign_key_needs_only_that_its_parent_exists() {
    let trace = traced("UPDATE t SET uid = s");
    assert!(trace.look_ups("t").contains(&"u: s -> id".to_owned()));
    assert!(trace.table("t").parts[0].nodes[1..].iter().all(|node| node.reach == Reach::Existence));
    assert!(traced("PRAGMA foreign_keys = OFF; UPDATE t SET uid = s").look_ups("t").is_empty());
}

#[test]
fn a_value_keeps_its_lineage_as_its_column_converts_it() {
    let trace = traced(
        "CREATE TABLE n (a TEXT, b INT, c, d); INSERT INTO n SELECT upper(s), s, g + 1, random() FROM t WHERE g > 3",
    );
    let part = &trace.table("n").parts[0];
    let lineages =
        part.values[..4].iter().map(|value| value.rooted().map(|one| one.sql.replace('"', "")));
    let converted = super::numeric_sql("s");
    let wanted = [Some("upper(s)"), Some(converted.as_str()), Some("(g + 1)"), None];
    assert_eq!(lineages.collect::<Vec<_>>(), wanted.map(|sql| sql.map(str::to_owned)));
    assert_eq!((&part.filter[..], part.is_exact), (&["(\"g\" > 3)".to_owned()][..], true));
}

#[test]
fn a_statement_that_is_not_understood_depends_on_all_that_it_reads() {
    let trace = traced("CREATE TABLE n AS SELECT word, g FROM t FULL JOIN u ON u.id = uid");
    assert!(trace.last_statement().opaque.is_some());
    let mut look_ups = trace.look_ups("n");
    look_ups.sort();
    assert_eq!(look_ups, ["t: all", "u: all"]);
}

#[test]
fn only_the_outermost_values_draw_by_row() {
    for (sql, is_shared) in [
        ("UPDATE t SET x = coalesce(x, hex(randomblob(4)))", false),
        ("CREATE TABLE n AS SELECT id, random() FROM t UNION ALL SELECT 0, random()", false),
        ("UPDATE t SET x = (SELECT random())", true),
        ("DELETE FROM t WHERE random() > 0", true),
        ("CREATE TABLE n AS SELECT * FROM lucky", true),
        ("CREATE TABLE n AS WITH c AS (SELECT id, random() FROM t) SELECT * FROM c", true),
        ("CREATE TABLE n AS SELECT g, random() FROM t GROUP BY g", true),
        ("CREATE TABLE n AS SELECT id, max(random()) OVER (PARTITION BY g) FROM t", true),
        (
            "UPDATE t SET x = random(); CREATE TABLE n AS SELECT id, max(x) OVER (PARTITION BY g) FROM t",
            true,
        ),
        ("UPDATE t SET x = random(); INSERT INTO t (id, x) SELECT id + 5000, x FROM t", true),
    ] {
        assert_eq!(!traced(sql).shared.is_empty(), is_shared, "{sql}");
    }
}

#[test]
fn the_columns_that_are_read_without_their_names_are_known() {
    for (sql, wanted) in [
        ("UPDATE t SET x = (SELECT word FROM u WHERE u.id = uid)", &["id", "word"][..]),
        ("UPDATE t SET x = (SELECT 1 FROM (SELECT s AS word) JOIN u USING (word))", &["word"]),
        (
            "CREATE TABLE n (id TEXT PRIMARY KEY, word TEXT, extra TEXT); INSERT INTO n SELECT * FROM u",
            &["extra", "id", "word"],
        ),
    ] {
        let trace = traced(sql);
        let columns =
            trace.last_statement().columns.iter().filter(|(at, _)| trace.objects[*at].name == "u");
        let names: Vec<&str> = columns
            .map(|(_, name)| name.as_str())
            .filter(|name| !["", "rowid"].contains(name))
            .collect();
        assert_eq!(names, wanted, "{sql}");
    }
}

#[test]
fn each_way_to_fail_is_listed() {
    use Cause::{Duplicate, PassingDuplicate, Row};
    for (sql, wanted) in [
        ("CREATE TABLE n AS SELECT g, count(*) FROM t GROUP BY g", &[][..]),
        ("CREATE TABLE n AS SELECT g, sum(id) FROM t GROUP BY g", &[(Row, false)]),
        ("DELETE FROM t WHERE g IN (1, 2)", &[]),
        ("DELETE FROM u WHERE word = ''", &[(Row, false)]),
        ("UPDATE t SET s = lower(s)", &[(Duplicate, false), (Row, false)]),
        (
            "UPDATE t SET s = s || 'x'",
            &[(Duplicate, false), (PassingDuplicate, false), (Row, false)],
        ),
        (
            "CREATE UNIQUE INDEX i ON t (g); DELETE FROM t WHERE g = 1",
            &[(Row, true), (Duplicate, true)],
        ),
        ("CREATE UNIQUE INDEX i ON t (g, id)", &[(Row, false)]),
    ] {
        let risks: Vec<_> =
            traced(sql).risks.iter().map(|risk| (risk.cause, risk.is_hidden)).collect();
        assert_eq!(risks, wanted, "{sql}");
    }
}
