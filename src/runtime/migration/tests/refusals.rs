//! What is refused, with the line and the remedy.

use super::super::*;
use super::{FULL, SECOND, good, only_column, refusal, with};

/// Each case replaces one line of `FULL`; the message must name the line and hold all words.
fn check(cases: &[(&str, &str, u64, &[&str])]) {
    for (old, new, line, words) in cases {
        let message = refusal(&with(old, new));
        assert!(message.starts_with(&format!("m.toml:{line}: ")), "{new}: {message}");
        for word in *words {
            assert!(message.contains(word), "{new}: {message}");
        }
    }
}

#[test]
fn what_is_no_toml_is_named_by_line() {
    check(&[
        ("id", "id = machines", 2, &["not valid TOML: string values must be quoted"]),
        ("type", "type", 14, &["not valid TOML: key with no value, expected `=`"]),
        ("type", "table = 't'", 14, &["\"table\" is given twice; remove one of the two"]),
        ("epoch", "id = 'a'", 3, &["\"id\" is given twice"]),
        ("wire", "[budget]", 8, &["\"budget\" is given twice"]),
    ]);
    let twice = refusal("id = 'a'\n[change]\n[change]\n");
    assert!(twice.starts_with("m.toml:3: \"change\" is given twice"), "{twice}");
    assert!(twice.contains("write [[change]]"), "{twice}");
    assert!(refusal("\u{feff}id = 5").starts_with("m.toml:1: \"id\" must be "));
    let deep = refusal(&format!("id = {}", "[".repeat(500)));
    assert!(deep.starts_with("m.toml:1: not valid TOML: "), "{deep}");
}

#[test]
fn unknown_keys_are_named_with_the_nearest_known_one() {
    check(&[
        (
            "epoch",
            "epohc = 'e'",
            3,
            &["unknown key \"epohc\" at the top of the file; did you mean \"epoch\"?"],
        ),
        ("value", "vlaue = '1'", 15, &["unknown key \"vlaue\" in [[change]]", "\"value\"?"]),
        ("wire", "wire_byte_max = 1", 8, &["in [budget]; did you mean \"wire_bytes_max\"?"]),
        ("wire", "id = 'b'", 8, &["go before the first [header]"]),
        ("epoch", "a = 1\nz.b = 2", 3, &["\"a\"", "id, epoch, minimum_client, budget, change;"]),
    ]);
    let long = refusal(&with("epoch", &format!("{} = 1", "k".repeat(5000))));
    assert!(long.len() < 300, "{long}");
}

#[test]
fn missing_keys_are_named_with_an_example() {
    check(&[
        ("id", "", 1, &["\"id\" is missing at the top of the file; add id = \"a-name"]),
        ("kind", "", 10, &["\"kind\" is missing in [[change]]; add kind = \"column\""]),
        ("table", "", 10, &["\"table\" is missing", "add table = \"the table to change\""]),
        ("column", "", 10, &["\"column\" is missing", "add column = \"the column to fill\""]),
        ("type", "", 10, &["\"type\" is missing", "add type = \"TEXT\""]),
    ]);
    assert!(refusal("id = 'a'\n").contains("add [[change]] with kind, table, column and type"));
    assert!(refusal("id = 'a'\nchange = []\n").starts_with("m.toml:2: \"change\" must be 1 to"));
    assert!(refusal("").starts_with("m.toml:1: \"id\" is missing"));
}

#[test]
fn a_value_of_another_type_is_refused_with_the_right_spelling() {
    let sql = "must be SQL in quotes, such as \"lower(name)\" or \"'a text'\"";
    check(&[
        ("value", "value = 5", 15, &["\"value\" must be ", sql]),
        ("value", "value = 2026-11-21", 15, &["\"value\" must be ", sql]),
        ("where", "where = 1.5", 16, &["\"where\" must be ", sql]),
        ("where", "where = ''", 16, &[sql]),
        ("value", "value = \" \\n\"", 15, &[sql]),
        ("value", "value = \"1\\u0000\"", 15, &[sql]),
        ("epoch", "epoch = ''", 3, &["must be a name in quotes"]),
        ("minimum", "minimum_client = \"4\\n\"", 4, &["without control characters"]),
        ("minimum", "minimum_client = 4.8", 4, &["must be a name in quotes"]),
        ("fill", "fill_null = 'yes'", 18, &["\"fill_null\" must be true or false"]),
        ("fill", "overwrite = 1", 18, &["must be true or false"]),
        ("wire", "wire_bytes_max = 1.5", 8, &["must be a size such as \"64MiB\""]),
        ("wire", "wire_bytes_max = -1", 8, &["must be a size such as \"64MiB\"; it is -1"]),
        ("wire", "wire_bytes_max = '-1'", 8, &["must be a size"]),
        ("[[change]]", "[change]", 10, &["write [[change]] above each"]),
    ]);
    for text in ["'1'", "-1", "-0.5", "nan", "-nan", "inf", "1e999", "0x10"] {
        let line = format!("change_records_per_row_max = {text}");
        check(&[("change_r", &line, 7, &["must be a decimal number such as 1.0, 0 or more"])]);
    }
    assert!(refusal("id = 'a'\nbudget = 5\nchange = [1]").contains("write [budget] on a line"));
    assert!(refusal("id = 'a'\nchange = [1]").contains("write [[change]] above each"));
}

#[test]
fn words_of_other_versions_are_said_to_be_so() {
    check(&[
        ("kind", "kind = 'colum'", 11, &["cannot be \"colum\"; did you mean \"column\"?"]),
        ("kind", "kind = 'view'", 11, &["write one of column, or_set, index"]),
        ("strategy", "strategy = 'Derive'", 17, &["did you mean \"derive\"?"]),
        ("strategy", "strategy = 'x'", 17, &["auto, derive, replicate, generated, default"]),
        ("on_error", "on_error = 'null'", 20, &["write one of fail, skip"]),
    ]);
}

#[test]
fn an_id_has_few_characters() {
    for id in ["", "Machines", "a b", "a_b", "a'b", "\u{e9}", &"a".repeat(65)] {
        let line = format!("id = {id:?}");
        check(&[("id", &line, 2, &["must be 1 to 64 characters of a-z, 0-9 and -"])]);
        assert!(MigrationId::new(id).is_err());
    }
    assert_eq!(good(&with("id", &format!("id = \"{}\"", "a".repeat(64)))).id.as_str().len(), 64);
    let id = MigrationId::new("a-1").unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(format!("{id:>5}"), "  a-1");
    assert_eq!(serde_json::to_string(&id).ok().as_deref(), Some("\"a-1\""));
}

#[test]
fn names_kept_by_others_are_refused() {
    let long = "\u{e9}".repeat(128);
    let kept = ["", "a\\u0000b", "SQLite_stat1", "_dotfill_x", "crsql_x", "__Corro_x"];
    for name in kept.into_iter().chain(["t__crsql_", "t__crsql_pks", &long]) {
        for (key, line) in [("table", 12), ("column", 13)] {
            let new = format!("{key} = \"{name}\"");
            check(&[(key, &new, line, &["must be a name of 1 to 255 bytes"])]);
        }
    }
    for name in ["select", "a b", "it's \\\"quoted\\\"", "\u{540d}\u{524d}", "__x", "a;--", " "] {
        good(&with("table", &format!("table = \"{name}\"")));
    }
    good(&with("table", &format!("table = '{}'", "n".repeat(255))));
}

#[test]
fn a_type_is_words_and_numbers() {
    for (text, want) in [
        ("INTEGER", "INTEGER"),
        ("text", "TEXT"),
        (" unsigned   BIG int ", "unsigned BIG int"),
        ("varchar ( 255 )", "varchar(255)"),
        ("DECIMAL(10, 2)", "DECIMAL(10,2)"),
        ("crr_counter", "crr_counter"),
        ("", ""),
    ] {
        let migration = good(&with("type", &format!("type = '{text}'")));
        assert_eq!(only_column(&migration).type_name, want);
    }
    let constraints = "TEXT NOT NULL|TEXT null|TEXT DEFAULT 'x'|TEXT DEFAULT 1|TEXT AS (1)|TEXT COLLATE NOCASE|\
        TEXT GENERATED ALWAYS AS (1)|TEXT GENERATED ALWAYS|INTEGER PRIMARY KEY|VARCHAR(9) UNIQUE|\
        INT CHECK(x > 0)|INT CHECK (1)|INT REFERENCES t(x)|TEXT CONSTRAINT c UNIQUE|UNIQUE|NULL";
    let others = "SELECT|TEXT, b|TEXT), (b|TEXT; x|TEXT -- x|TEXT /* x */|9TEXT|TEXT(|TEXT()|TEXT(-1)|\
        TEXT(1,2,3)|TEXT(1) b|(1)|\u{e9}|\"TEXT\"|TEXT) STRICT|TEXT) AS (SELECT 1";
    for text in constraints.split('|').chain(others.split('|')) {
        let line = format!("type = {text:?}");
        check(&[("type", &line, 14, &["must be a plain type such as", "leave out constraints"])]);
    }
}

#[test]
fn a_strategy_must_be_able_to_do_what_the_other_keys_ask() {
    for strategy in ["derive", "replicate"] {
        let text = with("strategy", &format!("strategy = '{strategy}'"))
            .replace("writable = true", "writable = false");
        let refused = refusal(&text);
        assert!(refused.starts_with("m.toml:19: \"writable\" can only be false if"), "{refused}");
    }
    check(&[
        ("strategy", "strategy = 'generated'", 17, &["read-only column; add writable = false"]),
        ("strategy", "strategy = 'default'", 16, &["\"where\" cannot choose among rows"]),
        ("value", "overwrite = true", 15, &["has no \"value\" to recompute cells from"]),
    ]);
    let generated =
        with("strategy", "strategy = 'generated'").replace("writable = true", "writable = false");
    assert_eq!(only_column(&good(&generated)).strategy, Strategy::Generated);
    let no_value = refusal(&generated.replace("value = ", "# value = "));
    assert!(no_value.starts_with("m.toml:17: \"strategy\" has no \"value\""), "{no_value}");
    let auto = generated.replace("'generated'", "'auto'");
    assert_eq!(only_column(&good(&auto)).strategy, Strategy::Auto);
    let default = generated.replace("'generated'", "'default'").replace("where = ", "# where = ");
    assert!(refusal(&default).contains("can only be false"));
}

#[test]
fn a_column_is_filled_once_and_changes_are_few() {
    let same = SECOND.replace("zone", "OWNER").replace("machines", "Machines");
    let twice = refusal(&format!("{FULL}{same}"));
    let want = "m.toml:25: \"column\" is \"OWNER\", which \"column\" in line 13 names too; ";
    assert!(twice.starts_with(want) && twice.contains("merge the changes"), "{twice}");
    let changes = |count: usize| -> String {
        let sections = (0..count).map(|n| SECOND.replace("zone", &format!("c{n}")));
        std::iter::once("id = 'a'\n".to_owned()).chain(sections).collect()
    };
    assert_eq!(good(&changes(64)).changes.len(), 64);
    assert!(refusal(&changes(65)).contains("must be 1 to 64 sections"));
}

#[test]
fn byte_sizes_are_read_as_people_write_them() {
    for (text, want) in [
        ("123", 123),
        ("0B", 0),
        ("10kB", 10_000),
        (" 10 KB ", 10_000),
        ("64MiB", 64 << 20),
        ("2gib", 2 << 30),
        ("1TB", 1_000_000_000_000),
        ("18446744073709551615", u64::MAX),
    ] {
        assert_eq!(parse_bytes(text), Ok(want), "{text}");
    }
    let too_much = ["18446744073709551616", "16777216TiB"];
    let none = ["", " ", "MiB", "1.5GiB", "-1", "+1", "1 M iB", "5 bananas", "1e3", "\u{0661}"];
    for text in none.into_iter().chain(too_much) {
        let problem = parse_bytes(text).err().unwrap_or_default();
        assert!(problem.ends_with("such as 64MiB"), "{text}: {problem}");
    }
}

#[test]
fn a_budget_is_a_limit() {
    for (text, want) in [("0", 0.0), ("5_000_000_000", 5e9), ("0.25", 0.25)] {
        let line = format!("change_records_per_row_max = {text}");
        let budget = good(&with("change_r", &line)).budget;
        assert_eq!(budget.change_records_per_row_max, Some(want));
    }
    let plain = good(&with("wire", "wire_bytes_max = 5_000")).budget;
    assert_eq!(plain.wire_bytes_max, Some(5000));
}
