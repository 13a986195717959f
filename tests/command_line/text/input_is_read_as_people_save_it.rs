//! Byte order marks, URLs and equivalent types are accepted, and printed advice works.

use crate::scene::{MIGRATION, Scene};

#[test]
fn lists_and_digests_may_have_a_byte_order_mark_and_crlf() {
    let folder = Scene::with_rows(3);
    folder.write("list", "\u{feff}t.db\r\n");
    folder.shell("dotfill run m.toml --db @list").expect(0);
    let digest = folder.run("digest", &[]).expect(0).stdout.replace('\n', "\r\n");
    let marked = format!("\u{feff}{digest}");
    for saved in
        [marked.as_bytes().to_vec(), marked.encode_utf16().flat_map(u16::to_le_bytes).collect()]
    {
        folder.write("digest.json", saved);
        folder.run("verify", &["--against", &folder.arg("digest.json")]).expect(0);
    }
    folder.shell("head -c 70000000 /dev/zero | dotfill status --db -").expect(2).says(&["64 MiB"]);
}

#[test]
fn operations_may_have_a_byte_order_mark() {
    let folder = Scene::with_rows(1);
    let set = "id = 'tags'\n[[change]]\nkind = 'or_set'\ntable = 't'\nsource = 'a'\nformat = 'csv'\n\
               adds = 'adds'\nremoves = 'removes'\nview = 'tags'\nold_writes = 'reject'\n";
    folder.write("m.toml", set);
    folder.conn().execute("UPDATE t SET a = '\"New York, NY\",b'", []).unwrap();
    folder.run("run", &[]).expect(0);
    assert_eq!(
        folder.number(
            "SELECT group_concat(element, '|' ORDER BY element) = 'New York, NY|b' FROM tags"
        ),
        1
    );
    let operation = r#"{"op_id":"1","object":{"table":"t","key":[1]},"kind":"a.add","schema_version":1,"effect":{"element":"c"}}"#;
    folder.write("ops", format!("\u{feff}{operation}\r\n"));
    assert_eq!(
        folder.shell("dotfill admit --ops ops --db t.db").expect(0).json()["decision"],
        "apply"
    );
}

#[test]
fn the_database_may_be_a_url_or_an_environment_variable() {
    let folder = Scene::with_rows(3);
    folder.shell("URL=sqlite:///t.db dotfill run m.toml --db env:URL").expect(0);
    folder.shell("dotfill verify labels --db \"file://$PWD/t.db?mode=rwc\"").expect(0);
    folder.shell("dotfill status --db env:UNSET_NAME").expect(2).says(&["UNSET_NAME is not set"]);
    let said = folder.shell("URL=postgres://ann:secret@host/db dotfill status --db env:URL");
    assert!(!said.expect(2).says(&["no SQLite file"]).stderr.contains("secret"));
}

#[test]
fn an_existing_column_may_have_another_type_of_the_same_affinity() {
    let folder = Scene::with_rows(3);
    folder.conn().execute_batch("ALTER TABLE t ADD label varchar(200)").unwrap();
    folder.write("m.toml", MIGRATION.replace("TEXT", "INTEGER"));
    folder.run("run", &[]).expect(2).says(&["varchar(200)"]);
    folder.write("m.toml", MIGRATION);
    folder.run("run", &[]).expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE label = 'l-' || a"), 3);
}

#[test]
fn retry_takes_a_corrected_file_and_plan_refuses_other_edits() {
    let folder = Scene::with_rows(3);
    let second = "[[change]]\nkind = 'column'\ntable = 't'\ncolumn = 'j'\ntype = 'TEXT'\n";
    let file = |value: &str| format!("{MIGRATION}{second}value = \"{value}\"\n");
    folder.write("m.toml", file("json('{' || a)"));
    folder.run("run", &[]).expect(1).says(&["--retry"]);
    folder.run("status", &[]).expect(1);
    folder.write("m.toml", file("json(a)").replace("l-", "other-"));
    folder.run("run", &["--retry"]).expect(2).says(&["dotfill rollback"]);
    folder.write("m.toml", file("json(a)"));
    folder.run("plan", &[]).expect(0);
    folder.run("run", &["--retry"]).expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE j = a AND label = 'l-' || a"), 3);
    folder.write("m.toml", file("upper(a)"));
    let (plan, run) = (folder.run("plan", &[]).expect(2), folder.run("run", &[]).expect(2));
    assert_eq!(plan.stderr, run.stderr);
}

#[test]
fn keeping_to_a_rate_is_not_a_pause() {
    let said = Scene::with_rows(10).run("run", &["--rows-per-second", "8"]).expect(0).stdout;
    assert!(said.contains("throttled") && !said.contains("paused"), "{said}");
}
