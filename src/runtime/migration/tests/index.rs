//! `kind = "index"`: what a good section gives, and what is refused.

use std::collections::HashSet;

use super::super::*;
use super::{SECOND, good, refusal};

const INDEX: &str = r#"id = "owners"

[[change]]
kind = "index"
name = "machines_by_owner"
table = "machines"
columns = ["owner", "zone"]
where = "deleted_at IS NULL"
unique = true
on_failure = "keep"
"#;

fn with(old: &str, new: &str) -> String {
    assert_eq!(INDEX.lines().filter(|line| line.starts_with(old)).count(), 1, "{old}");
    let line = |line: &str| (if line.starts_with(old) { new } else { line }).to_owned();
    INDEX.lines().map(line).collect::<Vec<_>>().join("\n")
}

fn index(text: &str) -> IndexChange {
    match good(text).changes.remove(0) {
        Change::Index(index) => index,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_key_of_an_index_is_read() {
    let found = index(INDEX);
    assert_eq!((found.name.as_str(), found.table.as_str()), ("machines_by_owner", "machines"));
    assert_eq!(found.terms, IndexTerms::Columns(vec!["owner".to_owned(), "zone".to_owned()]));
    assert_eq!(found.filter.as_deref(), Some("deleted_at IS NULL"));
    assert_eq!((found.unique, found.on_failure), (true, OnFailure::Keep));
    let found =
        index(&with("columns", "expressions = [' lower(owner) ', '\"zone\" COLLATE NOCASE']"));
    let terms = ["lower(owner)", "\"zone\" COLLATE NOCASE"].map(str::to_owned);
    assert_eq!(found.terms, IndexTerms::Expressions(terms.to_vec()));
    let plain = with("where", "").replace("unique = true", "").replace("on_failure = \"keep\"", "");
    let found = index(&plain);
    assert_eq!((found.filter, found.unique, found.on_failure), (None, false, OnFailure::Revert));
    assert_eq!((found.using, found.include.len(), found.nulls_distinct), (None, 0, true));
    let found = index(&with("where", "using = ' GIN '\ninclude = ['id']\nnulls_distinct = false"));
    assert_eq!((found.using.as_deref(), found.nulls_distinct), (Some("gin"), false));
    assert_eq!(found.include, ["id"]);
}

#[test]
fn what_is_left_out_adds_nothing_to_the_digest() {
    let written = with("on_failure", "on_failure = 'keep'\nusing = 'btree'\nnulls_distinct = true");
    assert_eq!(good(&written).digest, good(INDEX).digest);
}

#[test]
fn what_is_wrong_in_an_index_is_named_by_line() {
    let cases = [
        ("kind", "kind = 'indx'", "4: \"kind\" cannot be \"indx\"; did you mean \"index\"?"),
        ("name", "", "3: \"name\" is missing in [[change]]; add name = \"a name for the index\""),
        ("name", "name = 'sqlite_x'", "5: \"name\" must be a name of"),
        (
            "name",
            "name = 'Machines'",
            "5: \"name\" is \"Machines\", which \"table\" in line 6 names too",
        ),
        ("table", "", "3: \"table\" is missing in [[change]]; add table = \"the table to index\""),
        (
            "table",
            "table = 't'\ncolumn = 'c'",
            "7: unknown key \"column\" in [[change]]; did you mean \"columns\"?",
        ),
        (
            "columns",
            "",
            "3: \"columns\" is missing in [[change]]; add columns = [\"a column\"], or expr",
        ),
        ("columns", "columns = 'owner'", "7: \"columns\" must be a list of names"),
        ("columns", "columns = ['a', 5]", "7: \"columns\" must be a list of names"),
        ("columns", "columns = []", "7: \"columns\" must be a list of names"),
        (
            "columns",
            "columns = ['a', 'A']",
            "7: \"columns\" names \"A\" twice; remove one of the two",
        ),
        ("columns", "columns = ['a', \"b\\u0000\"]", "7: \"columns\" must be a list"),
        ("columns", "columns = ['a', '_dotfill_x DESC']", "7: \"columns\" must be a list"),
        ("unique", "using = 'gin (x)'", "9: \"using\" must be the name of an access"),
        ("unique", "include = []", "9: \"include\" must be a list of names"),
        (
            "columns",
            "columns = ['a']\nexpressions = ['b']",
            "8: \"expressions\" and \"columns\" both say what is indexed; keep one; in expressions, write a",
        ),
        ("columns", "expressions = ['a', ' ']", "7: \"expressions\" must be a list of SQL"),
        ("where", "where = ''", "8: \"where\" must be SQL in quotes"),
        ("unique", "unique = 'yes'", "9: \"unique\" must be true or false"),
    ];
    for (old, new, want) in cases {
        let got = refusal(&with(old, new));
        assert!(got.starts_with(&format!("m.toml:{want}")), "{new}: {got}");
    }
}

#[test]
fn an_index_may_follow_the_column_that_it_is_of_and_shares_no_name() {
    assert_eq!(good(&format!("{INDEX}{SECOND}")).changes.len(), 2);
    let again = INDEX.split_once("\n\n").unwrap_or_default().1;
    let clashes = |change: &str, want: &str| {
        let got = refusal(&format!("{INDEX}\n{change}"));
        assert!(got.starts_with(&format!("m.toml:{want} names too; choose another name")), "{got}");
    };
    clashes(again, "14: \"name\" is \"machines_by_owner\", which \"name\" in line 5");
    let other = again.replace("machines_by_owner", "MACHINES");
    let other = other.replace("table = \"machines\"", "table = \"t\"");
    clashes(&other, "14: \"name\" is \"MACHINES\", which \"table\" in line 6");
    let set = crate::migration::tests::or_set::SET.split_once("\n\n").unwrap_or_default().1;
    let of_set = set.replace("project_tag_adds", "machines");
    clashes(&of_set, "17: \"adds\" is \"machines\", which \"table\" in line 6");
}

#[test]
fn every_part_of_an_index_changes_the_digest_and_is_named_as_the_difference() {
    let base = good(INDEX);
    let texts = [
        ("name", "name = 'x'", "name of"),
        ("table", "table = 'x'", "table of"),
        ("columns", "columns = ['zone', 'owner']", "columns of"),
        ("columns", "expressions = ['owner', 'zone']", "terms of"),
        ("where", "", "where of"),
        ("unique", "", "unique of"),
        ("unique", "unique = true\nusing = 'hash'", "using of"),
        ("unique", "unique = true\ninclude = ['id']", "include of"),
        ("unique", "unique = true\nnulls_distinct = false", "nulls_distinct of"),
        ("on_failure", "", "on_failure of"),
    ];
    let mut digests = HashSet::from([base.digest]);
    for (old, new, says) in texts {
        let other = good(&with(old, new));
        let difference = base.difference(&other).unwrap_or_default();
        assert!(difference.starts_with(says), "{new}: {difference}");
        assert!(digests.insert(other.digest), "{new}");
    }
    let says = "columns of change 1 (machines.machines_by_owner) was \"[owner, zone]\", is \
                \"[zone, owner]\"";
    let other = good(&with("columns", "columns = ['zone', 'owner']"));
    assert_eq!(base.difference(&other).as_deref(), Some(says));
}

/// As for columns: the bytes are written out as another implementation would.
#[test]
fn the_encoding_of_an_index_is_pinned() {
    let mut bytes = Vec::new();
    let push = |bytes: &mut Vec<u8>, texts: &[&str]| {
        for text in texts {
            bytes.extend((text.len() as u64).to_le_bytes());
            bytes.extend(text.as_bytes());
        }
    };
    push(&mut bytes, &["owners"]);
    bytes.extend([0, 0]);
    bytes.extend(1_u64.to_le_bytes());
    push(&mut bytes, &["index", "machines_by_owner", "machines", "columns"]);
    bytes.extend(2_u64.to_le_bytes());
    push(&mut bytes, &["owner", "zone"]);
    bytes.push(1);
    push(&mut bytes, &["deleted_at IS NULL"]);
    bytes.push(1);
    push(&mut bytes, &["on_failure", "keep"]);
    let want = blake3::derive_key("dotfill 2026-11 migration digest v1", &bytes);
    assert_eq!(good(INDEX).digest, want);
}
