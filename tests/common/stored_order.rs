//! What the orders for Corrosion store on a node. Later releases must understand it, so it changes only with a new marker.

use super::Replica;

const ORDERS: &str = "SELECT json_remove(wanted, '$.by') FROM dotfill_migrations ORDER BY id";
const TRIGGERS: &str = "SELECT sql FROM sqlite_schema WHERE type = 'trigger' \
    AND (name GLOB '_dotfill_mute_*' OR name GLOB 'dotfill_owns_*') ORDER BY name";

/// Compares the orders and their triggers with the file `name` in `tests/releases/fixtures`.
#[track_caller]
pub fn assert_order_is_as_recorded(node: &Replica, name: &str) {
    let mut stored = String::new();
    // An index needs no order, and its node has no table for one.
    for mut query in [ORDERS, TRIGGERS].into_iter().filter_map(|sql| node.prepare(sql).ok()) {
        let rows = query.query_map([], |row| row.get::<_, String>(0)).unwrap();
        stored.extend(rows.map(|text| text.unwrap() + "\n"));
    }
    let path = format!("{}/tests/releases/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
    assert!(stored == std::fs::read_to_string(&path).unwrap(), "{path} differs from:\n{stored}");
}
