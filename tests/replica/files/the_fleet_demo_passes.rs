//! `demo fleet`, on a small table.

use crate::common::{dotfill, extension};

#[test]
#[ignore = "slow"]
fn with_every_check() {
    let library = extension().to_str().unwrap();
    let demo = dotfill(&["demo", "fleet", "--rows", "500", "--crsqlite", library, "--json"]);
    let json = demo.expect_complete().json;

    assert_eq!(json["checks"].as_array().unwrap().len(), 7);
    assert_eq!(json["plain"]["records"]["count"], 500);
    assert_eq!(json["derive"]["records"]["count"], 0);
    assert_eq!(json["publication"]["change_records_written"], 500);
}
