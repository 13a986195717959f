//! What people index, as they write it in `CREATE INDEX`: built, and known again.

use crate::database::Database;
use crate::server::shared;

/// The keys of each change, and the index that the server then has.
const KINDS: [(&str, &str); 11] = [
    ("columns = ['gone DESC NULLS LAST', 'id']", "btree (gone DESC NULLS LAST, id)"),
    ("columns = ['email text_pattern_ops']", "btree (email text_pattern_ops)"),
    ("columns = ['email COLLATE \"C\" DESC']", "btree (email COLLATE \"C\" DESC)"),
    ("columns = ['email']\ninclude = ['id', 'gone']", "btree (email) INCLUDE (id, gone)"),
    (
        "columns = ['gone', 'id']\nunique = true\nnulls_distinct = false",
        "btree (gone, id) NULLS NOT DISTINCT",
    ),
    ("columns = ['email']\nusing = 'hash'", "hash (email)"),
    ("columns = ['id']\nusing = 'BRIN'", "brin (id)"),
    ("columns = ['email text_ops']\nusing = 'spgist'", "spgist (email)"),
    (
        "expressions = [\"to_tsvector('english', email)\"]\nusing = 'gin'",
        "gin (to_tsvector('english'::regconfig, email))",
    ),
    (
        "expressions = [\"to_tsvector('english', users.email)\"]\nusing = 'gist'",
        "gist (to_tsvector('english'::regconfig, email))",
    ),
    (
        "expressions = ['label(users) text_pattern_ops DESC']\nwhere = 'label(users.*) IS NOT NULL'",
        "btree (label(users.*) text_pattern_ops DESC) WHERE (label(users.*) IS NOT NULL)",
    ),
];

#[test]
#[ignore = "slow"]
fn each_is_what_the_server_would_make_of_it() {
    let exists = |(keys, _): &(&str, &str)| shared().version() >= 15 || !keys.contains("nulls_");
    let kinds: Vec<_> = KINDS.into_iter().filter(exists).collect();
    let change = |(n, (keys, _)): (usize, &(&str, &str))| {
        format!("[[change]]\nkind = 'index'\nname = 'i{n}'\ntable = 'users'\n{keys}\n")
    };
    let changes: String = kinds.iter().enumerate().map(change).collect();
    let scene = Database::new(&format!("id = 'kinds'\n{changes}"));
    scene.sql.run(
        "CREATE FUNCTION label(users) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT $1.email'",
    );
    let hows = |word: &str| {
        let output = scene.ensure(&[]).expect_complete();
        let indexes = output.json["indexes"].as_array().unwrap().clone();
        assert_eq!(indexes.len(), kinds.len());
        assert!(indexes.iter().all(|index| index["how"] == word), "{indexes:?}");
    };
    hows("built");
    for (n, (keys, wanted)) in kinds.iter().enumerate() {
        let found = scene.sql.cell(&format!("SELECT pg_get_indexdef('i{n}'::regclass)"));
        assert_eq!(found.split_once(" USING ").unwrap().1, *wanted, "{keys}");
    }
    hows("found");
}

#[test]
fn equal_nulls_are_told_as_the_duplicates_that_they_are() {
    let scene = Database::new(
        "id = 'm'\n[[change]]\nkind = 'index'\nname = 'i'\ntable = 'users'\ncolumns = ['gone']\n\
         unique = true\nnulls_distinct = false\n",
    );
    if shared().version() < 15 {
        return scene.ensure(&[]).expect(2).expect_words(&["NULLS"]);
    }
    let output = scene.ensure(&[]).expect(1);
    assert_eq!(output.json["examples"][0]["key"][0], "NULL");
    assert_eq!(output.json["examples"][0]["rows"], 2000);
}

#[test]
#[ignore = "slow"]
fn what_the_server_does_not_take_is_refused_with_its_words() {
    for (keys, words) in [
        ("columns = ['email']\nusing = 'btre'", "access method \"btre\" does not exist"),
        ("columns = ['email gin_trgm_ops']\nusing = 'gin'", "\"gin_trgm_ops\" does not exist"),
        ("columns = ['id DESC']\nusing = 'hash'", "does not support ASC/DESC"),
        ("expressions = ['label(users)']", "function label(users) does not exist"),
    ] {
        let text = format!("[[change]]\nkind = 'index'\nname = 'i'\ntable = 'users'\n{keys}\n");
        let scene = Database::new(&format!("id = 'm'\n{text}"));
        scene.ensure(&[]).expect(2).expect_words(&[words]);
    }
}

#[test]
fn a_condition_that_changes_when_it_is_parsed_again_is_recognised() {
    let scene =
        Database::new(&format!("{}where = \"state IN ('a', 'b')\"", crate::database::UNIQUE));
    scene.sql.run("ALTER TABLE users ADD state varchar(9)");
    scene.ensure(&[]).expect_complete();
    scene.sql.run(
        "DROP INDEX users_email;
         CREATE UNIQUE INDEX users_email ON users (lower(email)) WHERE state IN ('a', 'b')",
    );
    scene.status().expect(0);
}
