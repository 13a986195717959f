use std::path::Path;

use crate::migration::Migration;
use crate::text::clauses::{Assignment, Body, Clauses, Filter, RowByRow};
use crate::text::tokens::Tokens;

fn statements(text: &str) -> Vec<(usize, String)> {
    let migration = Migration::parse(text, Path::new("m.sql")).expect("a file");
    let script = migration.script().expect("SQL");
    script.statements.iter().map(|one| (one.line, one.text.to_string())).collect()
}

#[test]
fn only_the_way_up_is_read() {
    let text = "\u{feff}-- migrate:up\r\nUPDATE t SET a = 'x\r\n-- migrate:down\r\n;';\r\n\
                -- migrate:down\r\nDELETE FROM 'unterminated\r\n";
    assert_eq!(statements(text), [(2, "UPDATE t SET a = 'x\n-- migrate:down\n;'".to_owned())]);
}

#[test]
fn a_trigger_is_one_statement() {
    let trigger = "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; END";
    let found = statements(&format!("BEGIN;\n{trigger};\n;DELETE FROM t -- last\n;COMMIT"));
    assert_eq!(found, [(2, trigger.to_owned()), (3, "DELETE FROM t".to_owned())]);
}

#[test]
fn the_id_comes_from_the_name() {
    let id = |path: &str| Migration::parse("", Path::new(path)).map(|file| file.id.to_string());
    assert_eq!(id("db/0042_Order totals.sql"), Ok("0042-order-totals".to_owned()));
    assert_eq!(id("m/2026_init/migration.sql"), Ok("2026-init".to_owned()));
    assert_ne!(id("\u{4e00}.sql"), id("\u{4e8c}.sql"));
    assert!(id("m/1.down.sql").is_err());
}

#[test]
fn the_stored_text_reads_as_the_file() {
    let file =
        Migration::parse("\n update t set a = 1 -- why", Path::new("M_1.sql")).expect("a file");
    let stored = Migration::parse(&file.text, Path::new("m-1")).expect("the same");
    assert_eq!((&stored.id, stored.script()), (&file.id, file.script()));
    let edited = Migration::parse("UPDATE t\nSET a=1;", Path::new("m-1.sql")).expect("a file");
    assert_eq!(edited.digest, file.digest);
}

#[test]
fn what_cannot_run_online_is_refused_with_its_line() {
    for statement in [
        "VACUUM INTO 'copy.db'",
        "PRAGMA user_version = 1 DROP TABLE t",
        "UPDATE t SET a = ?",
        "SELECT 'x",
    ] {
        let error = Migration::parse(&format!("SELECT 1;\n{statement};"), Path::new("m.sql"));
        assert_eq!(error.expect_err(statement).at, "m.sql:2");
    }
}

#[test]
fn an_update_is_cut_into_clauses() {
    let sql = "WITH c AS (SELECT 1) UPDATE OR IGNORE main.[t] AS x SET a = b IS DISTINCT FROM 1, \
               (c, d) = (1, f(2, 3)) FROM u WHERE u.k = x.k RETURNING *";
    let clauses = Clauses::cut(&Tokens::new(sql).expect("tokens"));
    let set = |column: &str, value: &str| Assignment {
        columns: vec![column.into()],
        value: value.into(),
    };
    assert_eq!((clauses.table.as_str(), clauses.alias.as_deref()), ("t", Some("x")));
    assert_eq!(
        clauses.body,
        Body::Update {
            sets: vec![set("a", "b IS DISTINCT FROM 1"), set("c", "1"), set("d", "f(2, 3)")],
            from: Some("u".into()),
            filter: Filter { condition: Some("u.k = x.k".into()), order: String::new() },
        }
    );
}

#[test]
fn a_select_goes_row_by_row_unless_it_combines_rows() {
    let cut = |sql: &str| {
        RowByRow::cut(&Tokens::new(sql).expect("tokens"), &[], &|name, _| name == "sum")
    };
    let found = cut("SELECT a, (SELECT sum(b) FROM u) FROM t x LEFT JOIN u ON 1 WHERE a")
        .expect("row by row");
    assert_eq!((found.alias.as_str(), found.joins.as_str()), ("x", "LEFT JOIN u ON 1"));
    for sql in [
        "SELECT abs(sum(a)) FROM t",
        "SELECT DISTINCT a FROM t",
        "SELECT a FROM t UNION SELECT 1",
        "SELECT 1",
    ] {
        assert_eq!(cut(sql), None, "{sql}");
    }
}
