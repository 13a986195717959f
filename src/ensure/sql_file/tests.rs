use super::*;

const FILE: &str = "\u{feff}/* a /* nested; */ comment */ create unique index concurrently if not \
    exists \"A;b\"\r\n ON ONLY Shop.\"U.s\" USING gin ((a::text || $x$;$x$)) WHERE b = E'\\';' -- c\r\n;;\
    ALTER TABLE IF EXISTS t ADD CONSTRAINT c CHECK (a IN (1, 2)) NOT VALID NO INHERIT,\r\n\
    ADD CONSTRAINT \u{e9} FOREIGN KEY (A, \"B\") REFERENCES s.p ON DELETE SET NULL (a)";

#[test]
fn names_are_read_and_the_rest_stays_text() {
    let described = |wanted: &Wanted| {
        let text = match &wanted.kind {
            Kind::Index(text) => text.tail.clone(),
            Kind::Constraint(rule) => rule.clause(),
        };
        format!("{} {} {:?} {text}", wanted.at, wanted.name, wanted.table.parts())
    };
    let all = read(Path::new("m.sql"), FILE, false).expect("a valid file").all;
    assert_eq!(
        all.iter().map(described).collect::<Vec<_>>(),
        [
            "m.sql:1 A;b [\"shop\", \"U.s\"] USING gin ((a::text || $x$;$x$)) WHERE b = E'\\';'",
            "m.sql:3 c [\"t\"] CHECK (a IN (1, 2)\n) NO INHERIT",
            "m.sql:4 \u{e9} [\"t\"] FOREIGN KEY (\"a\", \"B\") REFERENCES \"s.p\" ON DELETE SET NULL ( a )",
        ]
    );
}

#[test]
fn a_file_may_end_anywhere() {
    for (end, _) in FILE.char_indices() {
        match read(Path::new("m.sql"), &FILE[..end], false) {
            Ok(file) => assert!((1..=3).contains(&file.all.len())),
            Err(fault) => assert!(fault.text.starts_with("m.sql:"), "{fault}"),
        }
    }
}

#[test]
fn other_statements_are_refused_with_their_line_and_a_remedy() {
    for (statement, words) in [
        ("UPDATE t SET a = b::text", "your migration tool"),
        ("ALTER TABLE t ADD COLUMN a int", "ALTER TABLE with `ADD COLUMN a int`"),
        ("ALTER TABLE t ADD CONSTRAINT c CHECK (a), SET UNLOGGED", "your migration tool"),
        ("ALTER TABLE t ADD CONSTRAINT c PRIMARY KEY (a)", "your migration tool"),
        ("ALTER TABLE t ADD CONSTRAINT c UNIQUE (a)", "CREATE UNIQUE INDEX"),
        ("ALTER TABLE t VALIDATE CONSTRAINT c", "validates every constraint"),
        ("ALTER TABLE t ADD CHECK (a)", "ADD CONSTRAINT name"),
        ("ALTER TABLE t ADD CONSTRAINT c CHECK (a) NOT ENFORCED", "never valid"),
        ("ALTER TABLE t ADD CONSTRAINT c CHECK ((a)", "expected )"),
        ("BEGIN", "part of a transaction"),
        ("CREATE INDEX CONCURRENTLY ON t (a)", "CREATE INDEX name ON"),
        ("CREATE INDEX U&\"\\0061\" ON t (a)", "double-quoted name"),
        ("CREATE INDEX I ON u (b)", "also created at m.sql:1"),
        ("/* CREATE INDEX j ON t (b);", "never closed"),
    ] {
        let text = format!("CREATE INDEX i ON t (a);\n{statement};");
        let problem = read(Path::new("m.sql"), &text, false).err().expect(statement).text;
        assert!(problem.starts_with("m.sql:2: ") && problem.contains(words), "{problem}");
    }
}

/// The names that a file creates, or its refusal.
fn names(text: &str, is_mixed: bool) -> String {
    match read(Path::new("m.sql"), text, is_mixed) {
        Ok(file) => file.all.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(" "),
        Err(fault) => fault.text,
    }
}

#[test]
fn down_sections_are_left_out_whatever_the_line_ends_are() {
    let up = "CREATE INDEX i ON t ((a::text)) /* /* \u{e9} */ it's */ WHERE b <> $$'\n-- migrate:down\n$$";
    for (begin, end) in [
        ("-- migrate:up", "-- migrate:down"),
        ("-- +goose Up", "-- +goose Down"),
        ("-- +migrate Up", "-- +migrate Down"),
        ("-- Up", "-- Down"),
        ("", "---- create above / drop below ----"),
    ] {
        for line_end in ["\n", "\r\n", "\r"] {
            let text = format!("{begin}\n{up};\n{end}\nDROP INDEX i; CREATE INDEX old ON t (a); '");
            let text = text.replace('\n', line_end);
            let file = read(Path::new("m.sql"), &text, true).expect(&text);
            assert!(file.left.is_empty() && file.all.len() == 1, "{text:?}");
            let down: Vec<_> =
                file.down.iter().map(|one| (one.line, one.statement.as_str())).collect();
            assert_eq!(down[..2], [(6, "DROP INDEX i"), (6, "CREATE INDEX old ON t (a)")]);
            assert_eq!(file.all[0].statement, Some(up.replace('\n', line_end)));
            assert_eq!(names(&text, false), "i");
        }
    }
}

#[test]
fn an_unclear_heading_is_refused_unless_only_objects_follow() {
    let text = "CREATE INDEX i ON t (a);\n-- Rollback:\nCREATE INDEX j ON t (b);";
    assert_eq!(names(text, false), "i j");
    assert!(names(text, true).starts_with("m.sql:2: the comment"));
    assert!(names(&format!("{text} DROP INDEX i"), false).starts_with("m.sql:2: the comment"));
    for up in ["-- Up: the search", "-- Up", "-- Do"] {
        for advice in ["-- Rollback:", "-- Rollback", "-- Down:", "-- Undo"] {
            let text = format!(
                "{up}\nCREATE INDEX i ON t (a);\n{advice}\n--  DROP INDEX i;\nCREATE INDEX j ON t (b)"
            );
            assert_eq!(names(&text, false), "i j");
            assert!(names(&text, true).starts_with("m.sql:3: the comment"), "{text}");
        }
    }
    let prose = "CREATE INDEX i ON t (a);\n-- migrate:down is not needed\nCREATE INDEX j ON t (b);";
    assert!(names(prose, false).starts_with("m.sql:2: the comment"));
}

#[test]
fn a_statement_that_is_left_names_what_it_may_create() {
    let by_code = "any index or constraint that its code creates";
    for (statement, unchecked) in [
        ("CREATE UNIQUE INDEX CONCURRENTLY ON t (a)", "unnamed index"),
        ("ALTER TABLE t ADD CONSTRAINT \"K\" UNIQUE (a)", "constraint K"),
        ("ALTER TABLE t ADD PRIMARY KEY (a)", "unnamed constraint"),
        ("DO $$ BEGIN CREATE INDEX IF NOT EXISTS i ON t (a); END $$", "index i"),
        ("DO 'BEGIN EXECUTE format(''CREATE INDEX %I ON t (a)'', 1); END'", "unnamed index"),
        ("DO $$ BEGIN ALTER TABLE t ADD CONSTRAINT c CHECK (a); END $$", "constraint c"),
        ("DO $$ BEGIN PERFORM index_all(); END $$", by_code),
        ("CALL index_all()", by_code),
        ("DO $$ BEGIN /* CREATE INDEX i ON t (a) */ CREATE TYPE e AS ENUM (); END $$", ""),
        ("INSERT INTO notes VALUES ('CREATE INDEX i ON t (a)')", ""),
        ("ALTER TABLE t ADD c int", ""),
    ] {
        let file = read(Path::new("m.sql"), statement, true).expect(statement);
        assert_eq!(file.left[0].unchecked.concat(), unchecked, "{statement}");
    }
}

#[test]
fn code_may_end_anywhere() {
    let code =
        "DO $a$ EXECUTE E'\\'\u{e9}' || $$$$ || $\u{e9}$ '' $\u{e9}$; set_config('role', x) $a$";
    assert!(Code::new(code).may_change_path());
    for (end, _) in code.char_indices() {
        assert!(Code::new(&code[..end]).calls().len() <= 1);
    }
}

#[test]
fn a_mixed_file_is_refused_only_if_a_later_statement_could_undo_an_object() {
    let objects = "CREATE UNIQUE INDEX i ON s.t (f(a));
        ALTER TABLE s.t ADD x int, ADD CONSTRAINT k FOREIGN KEY (b) REFERENCES p";
    for statement in [
        "DROP INDEX CONCURRENTLY IF EXISTS other, S.I",
        "DROP TABLE t",
        "DROP FUNCTION g() CASCADE",
        "DROP OWNED BY app",
        "ALTER INDEX i RENAME TO j",
        "ALTER TABLE p RENAME TO q",
        "ALTER TABLE t SET SCHEMA other",
        "ALTER TABLE t ADD y int, DROP COLUMN IF EXISTS a",
        "ALTER TABLE ONLY t RENAME b TO c",
        "ALTER TABLE t DROP CONSTRAINT IF EXISTS k",
        "ALTER TABLE t RENAME CONSTRAINT k TO l",
        "ALTER TABLE u DROP z CASCADE",
        "ALTER TABLE t ADD CONSTRAINT j UNIQUE USING INDEX i",
        "ALTER FUNCTION s.f(int) RENAME TO g",
        "ALTER SCHEMA public RENAME TO old",
        "DO $x$ BEGIN IF true THEN DROP INDEX i; END IF; END $x$",
        "DO $$ BEGIN EXECUTE 'DR' || 'OP INDEX i'; END $$",
        "DO $$ 1 $$ LANGUAGE plperl",
        "CALL tidy()",
        "SELECT tidy()",
        "ROLLBACK",
    ] {
        let refusal = names(&format!("{objects};\n{statement}"), true);
        assert!(refusal.starts_with("m.sql:3: ") && refusal.contains("could remove"), "{refusal}");
        assert_eq!(names(&format!("{statement};\n{objects}"), true), "i k");
    }
    for statement in [
        "DROP INDEX other.i, j",
        "DROP TRIGGER i ON t",
        "ALTER TABLE u DROP a, DROP CONSTRAINT k",
        "ALTER TABLE t DROP c, ALTER a DROP DEFAULT, ADD d int REFERENCES p ON DELETE CASCADE",
        "ALTER TABLE t ADD CONSTRAINT i UNIQUE USING INDEX i, VALIDATE CONSTRAINT k",
        "ALTER TABLE t ADD CONSTRAINT c CHECK (a) NOT ENFORCED, ADD CHECK (b)",
        "ALTER INDEX whole ATTACH PARTITION i",
        "CREATE INDEX ON t (a); COMMENT ON INDEX i IS 'DROP INDEX i'; COMMIT",
        "CREATE TEMP TABLE t (a int); CREATE INDEX own ON t (a); DROP TABLE t",
        "CREATE RULE r AS ON INSERT TO t DO (NOTIFY a; NOTIFY b)",
        "CREATE FUNCTION g() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN h() END; SELECT h(); END",
        "DO $$ BEGIN ALTER TABLE t ADD y int; EXCEPTION WHEN duplicate_column THEN NULL; END $$",
        "SELECT setval('s', max(id)) FROM t; UPDATE t SET a = lower(E'a'\n'\\';')",
        "\\unrestrict key\nRESET search_path",
    ] {
        assert_eq!(names(&format!("{objects};\n{statement};"), true), "i k", "{statement}");
    }
}

#[test]
fn a_mixed_file_is_refused_where_it_would_be_misread() {
    for (statement, words) in [
        ("CREATE TABLE u (a int) CREATE INDEX j ON u (a)", "inside another statement"),
        ("CREATE TABLE u (a int; CREATE INDEX j ON u (a)", "inside another statement"),
        ("\\connect other", "only psql"),
        ("COPY t FROM stdin", "only psql"),
        ("SET search_path = other; CREATE INDEX j ON t (a)", "split the file"),
        ("SELECT set_config('search_path', current_user, false)", "write a literal"),
        ("SET client_encoding = 'LATIN1' -- \u{e9}", "UTF-8"),
        ("SET standard_conforming_strings = off -- \\", "standard strings"),
    ] {
        let refusal = names(&format!("CREATE INDEX i ON t (a);\n{statement}"), true);
        assert!(refusal.starts_with("m.sql:2: ") && refusal.contains(words), "{refusal}");
    }
}
