//! The stored form of a cut-over's state.

use dotfill_script::units::{Rollback, Scope, State, UnchangedIndexes, Verification, Work};

#[test]
fn the_stored_text_survives_reading_and_writing() {
    for (members, verification) in [
        (r#""is_verified":false"#, Verification::Due),
        (r#""is_verified":false,"may_lack_writes":true"#, Verification::MayLackWrites),
        (r#""is_verified":true"#, Verification::Done),
    ] {
        let text = [
            r#"{"version":2,"stage":"prepared","is_part":false,"digest":"d","sizes":{"t":6}"#,
            r#""small":2,"waits":true,"tables":["t"],"copies":[],"has_asserted":false"#,
            members,
            r#""is_distinct":true,"is_undoable":false,"inherits":true,"is_falling_behind":false"#,
            r#""filled":{"version":3,"columns":{}},"disk_bytes":8192,"preparing_token":7"#,
            r#""switch_seconds":0.003793874,"switched_at":null,"undo":null}"#,
        ]
        .join(",");
        let state: State = serde_json::from_str(&text).expect(&text);
        assert_eq!(
            (state.checks, state.verification, state.duplicate_search),
            (Work::Due, verification, Work::Done)
        );
        assert_eq!(
            (state.scope, state.rollback, state.indexes),
            (Scope::File, Rollback::UntilSwitch, UnchangedIndexes::Inherited)
        );
        assert_eq!(serde_json::to_string(&state).expect("JSON"), text);
    }
}
