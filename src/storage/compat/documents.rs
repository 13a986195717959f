//! JSON documents that one replica writes for another: digests and acknowledgements.

use serde_json::{Value, json};

/// Gives a digest of release 2026-11, or one printed for its scripts, today's keys and words. The
/// hashes have not changed.
pub fn upgrade_digest(digest: &mut Value) {
    let keys = [
        ("migration", "id"),
        ("rows_pending", "rows_dirty"),
        ("proof_sqlite_version", "verified_sqlite_version"),
    ];
    rename(digest, &keys);
    if digest["phase"] == "open" {
        digest["phase"] = json!("following");
    }
}

/// Turns an acknowledgement of format 1 into one of format 2. Its digests were computed differently
/// and equal none of today's, so a gate treats that replica's old form as in flight.
pub fn upgrade_acknowledgement(ack: &mut Value) {
    if ack["format"] == 1 {
        rename(ack, &[("proven", "verified")]);
        (ack["format"], ack["round"], ack["is_closing"]) = (json!(2), json!(0), json!(false));
    }
}

fn rename(object: &mut Value, keys: &[(&str, &str)]) {
    let Some(object) = object.as_object_mut() else { return };
    for (old, new) in keys {
        if let Some(value) = object.remove(*old) {
            object.entry(*new).or_insert(value);
        }
    }
}
