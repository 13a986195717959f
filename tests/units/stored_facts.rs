//! The stored form of the facts on which a lineage depends.

use crate::lineage::{DriverChoice, Facts};

#[test]
fn the_stored_text_survives_reading_and_writing() {
    let text = [
        r#"{"SELECT 1 FROM t LIMIT 1 OFFSET 2000":2001"#,
        r#""SELECT 1 WHERE a <> b":4294967296"#,
        r#""SELECT 1 is a table":7"#,
        r#""_dotfill_driver \"a\" for \"b\"":4294967296"#,
        r#""_dotfill_refills":4294967296"#,
        r#""_dotfill_seed1":4973013808902676"#,
        r#""_dotfill_seed2":8390752304415120"#,
        r#""_dotfill_seed3":8197113408643564"#,
        r#""t":6}"#,
    ]
    .join(",");
    let facts: Facts = serde_json::from_str(&text).expect("JSON");
    let expected = Facts {
        sizes: [("SELECT 1 is a table".to_owned(), 7), ("t".to_owned(), 6)].into(),
        seed: Some([4_973_013_808_902_676, 8_390_752_304_415_120, 8_197_113_408_643_564]),
        has_refills: true,
        drivers: [DriverChoice::new("\"a\"", "\"b\"")].into(),
        searches: [
            ("SELECT 1 FROM t LIMIT 1 OFFSET 2000".to_owned(), true),
            ("SELECT 1 WHERE a <> b".to_owned(), false),
        ]
        .into(),
    };
    assert_eq!(facts, expected);
    assert_eq!(serde_json::to_string(&facts).expect("JSON"), text);
}
