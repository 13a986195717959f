//! What two files say differently, key by key.

use super::good as parse;

const FILE: &str = "id = \"m\"\n[[change]]\nkind = \"column\"\ntable = \"t\"\ncolumn = \"c\"\n\
    type = \"TEXT\"\nvalue = \"a\"\n";

#[test]
fn the_key_and_both_values_are_named() {
    let migration = parse(FILE);
    let cases = [
        ("value = \"a\"", "value = \"b\"", "value of change 1 (t.c) was \"a\", is \"b\""),
        ("value = \"a\"", "", "value of change 1 (t.c) was \"a\", is absent"),
        ("\"TEXT\"", "\"INT\"", "type of change 1 (t.c) was \"TEXT\", is \"INT\""),
        ("id = \"m\"", "id = \"m\"\nepoch = \"e\"", "epoch was absent, is \"e\""),
        (
            "type",
            "on_failure = \"keep\"\ntype",
            "on_failure of change 1 (t.c) was \"revert\", is \"keep\"",
        ),
    ];
    for (from, to, says) in cases {
        let other = parse(&FILE.replacen(from, to, 1));
        assert_eq!(migration.difference(&other).as_deref(), Some(says));
        assert_ne!(migration.digest, other.digest);
    }
    let second = FILE.split_once('\n').map_or("", |(_, rest)| rest).replace("\"c\"", "\"d\"");
    let two = parse(&format!("{FILE}{second}"));
    assert_eq!(migration.difference(&two).as_deref(), Some("it had 1 changes, and has 2"));
}

#[test]
fn sets_are_compared_key_by_key_too() {
    const SET: &str = "id = \"m\"\n[[change]]\nkind = \"or_set\"\ntable = \"t\"\nsource = \"s\"\n\
        format = \"json\"\nadds = \"a\"\nremoves = \"r\"\nview = \"v\"\n";
    let set = parse(SET);
    let child = "source_table = \"c\"\nelement = \"e\"\n";
    let cases = [
        ("\"json\"", "\"csv\"", "format of change 1 (t.s) was \"json\", is \"csv\""),
        ("\"a\"", "\"b\"", "adds of change 1 (t.s) was \"a\", is \"b\""),
        (
            "source = \"s\"\nformat = \"json\"\n",
            child,
            "source of change 1 (t.s) was \"column\", is \"table\"",
        ),
        (
            "format",
            "on_failure = \"keep\"\nformat",
            "on_failure of change 1 (t.s) was \"revert\", is \"keep\"",
        ),
    ];
    for (from, to, says) in cases {
        let other = parse(&SET.replacen(from, to, 1));
        assert_eq!(set.difference(&other).as_deref(), Some(says));
        assert_ne!(set.digest, other.digest);
    }
    let says = "kind of change 1 (t.s) was \"or_set\", is \"column\"";
    assert_eq!(set.difference(&parse(FILE)).as_deref(), Some(says));
    let default = parse(&format!("{SET}on_failure = \"revert\"\n"));
    assert_eq!((set.difference(&default), set.digest), (None, default.digest));
}

#[test]
fn comments_and_defaults_make_no_difference() {
    let migration = parse(FILE);
    let other = parse(&format!("# a comment\n{FILE}on_failure = \"revert\"\n"));
    assert_eq!(migration.difference(&other), None);
    assert_eq!(migration.digest, other.digest);
}
