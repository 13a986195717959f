//! A table of the application may have the name of an inner table that a full-text table does without.

use crate::sql_file::{HUNDRED, SqlFile, contents};

#[test]
fn a_table_with_the_name_of_an_inner_table_keeps_its_rows() {
    for (table, options) in [
        ("page_content", "content = 't', content_rowid = 'id'"),
        ("page_content", "content = 'page_content'"),
        ("page_content", "CONT = 't'"),
        ("page_docsize", "content = 't', columnsize = 0"),
        ("page_docsize", "content = 't', col = '0'"),
    ] {
        let own = format!("{HUNDRED} CREATE TABLE {table} AS SELECT id, 'own' AS note FROM t;");
        let create = format!("CREATE VIRTUAL TABLE page USING fts5(note, {options});");
        let rebuild = "INSERT INTO page (page) VALUES ('rebuild');";
        for (before, sql) in [
            (String::new(), format!("{create} {rebuild}")),
            (create.clone(), rebuild.to_owned()),
            (format!("{create} {rebuild}"), "DROP TABLE page".to_owned()),
        ] {
            let scene = SqlFile::new(&format!("{own} {before}"), &sql);
            scene.run();
            let rows = scene.read(&format!("SELECT count(*) FROM {table} WHERE note = 'own'"));
            assert_eq!(rows, "100", "{before} {sql}");
            if sql.contains("rebuild") {
                assert_eq!(scene.read("SELECT count(*) FROM page('a OR own')"), "100", "{options}");
            }
        }
    }
}

#[test]
fn such_a_table_is_migrated_online() {
    for module in ["fts4", "fts5"] {
        let schema = format!(
            "{HUNDRED} ALTER TABLE t RENAME TO page_content;
             CREATE VIRTUAL TABLE page USING {module}(note, content='page_content');
             INSERT INTO page (page) VALUES ('rebuild')"
        );
        let mut scene = SqlFile::new(&schema, "UPDATE page_content SET n = -n");
        scene.switches_after("UPDATE page_content SET n = 1000 WHERE id = 10");
        assert_eq!(scene.read("SELECT sum(n) FROM page_content"), "-6049");
    }
}

#[test]
fn a_file_may_index_or_read_a_real_inner_table() {
    for sql in [
        "CREATE INDEX i ON page_content (c0)",
        "CREATE TABLE w (n); INSERT INTO w VALUES ((SELECT count(*) FROM page_content))",
    ] {
        let fill =
            "CREATE VIRTUAL TABLE page USING fts5(note); INSERT INTO page SELECT note FROM t";
        let mut scene = SqlFile::new(HUNDRED, &format!("{fill}; {sql}"));
        scene.options.sql.atomic = true;
        let expected = scene.in_one_go();
        scene.run();
        assert_eq!(Some(contents(&scene.db)), expected, "{sql}");
    }
}
