//! Which writes during a comparison leave its digest of the old form valid.

use crate::db::Datum;
use crate::derived::kind::Kind;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::plans::places;
use crate::derived::kind::set::sql::SetStore;
use crate::job::state::{ClosedObjects, ModeRow, note_schema_drop};
use crate::migration::OldWrites;
use crate::replica::epoch::counted::{last_notes, last_notes_if_unchanged};

#[test]
fn only_objects_without_a_list_keep_the_digest() {
    let place = places().remove(0);
    let conn = &place.conn;
    let mut target = place.target.clone();
    assert!(!target.is_replicated());
    let key = target.keys().remove(0);
    let list = vec![Datum::Text(b"a".to_vec())];
    conn.execute_batch(&format!("INSERT INTO t ({key}, old) VALUES (-1, '[\"a\"]')"))
        .expect("a row");
    SetStore::new(&target).derive_from(conn, &[Datum::Integer(-1)], list).expect("its add");
    target.closed = ClosedObjects::All;
    let sets = [EpochSet {
        target,
        old_writes: OldWrites::Reject,
        reason: "refused".to_owned(),
        old_replicated: false,
        migration: "m".to_owned(),
        position: 0,
        mode: ModeRow { is_closing: true, ..ModeRow::default() },
        is_in_fleet: true,
    }];
    conn.execute_batch(&(note_schema_drop(1) + &sets[0].schema(false))).expect("triggers");
    conn.execute_batch("INSERT INTO _dotfill_merging VALUES (1)").expect("a merge");

    let insert = |list: &str| format!("INSERT INTO t ({key}, old) VALUES (-2, {list});");
    let clear = |id: i64| format!("UPDATE t SET old = NULL WHERE {key} = {id};");
    for (before, during, is_kept) in [
        (String::new(), insert("NULL"), true),
        (clear(-1), insert("'[]'"), true),
        (String::new(), insert("'[1]'"), false),
        (String::new(), insert("'[1]'") + &clear(-2), false),
        (insert("'[1]'"), clear(-2), false),
        (String::new(), clear(-1), false),
        (String::new(), format!("DELETE FROM t WHERE {key} = -1"), false),
    ] {
        conn.execute_batch(&format!("BEGIN; {before}")).expect("writes");
        let first = last_notes(conn, &sets).expect("notes");
        conn.execute_batch(&during).expect("writes");
        let last = last_notes(conn, &sets).expect("notes");
        assert_ne!(first, last);
        let found = last_notes_if_unchanged(conn, &sets, &first).expect("notes");
        assert_eq!(found, is_kept.then_some(last), "{before} {during}");
        conn.execute_batch("ROLLBACK").expect("a rollback");
    }
}
