//! The triggers that make cr-sqlite keep the causal length of an object during a REPLACE.
//!
//! The extension of Corrosion 1.0 reads each causal length that it writes from a `RETURNING`
//! clause. It fails if a trigger ignores its tombstone. It also caches that length for the
//! transaction, and ignores merged records with a shorter one, so a correction afterwards is too
//! late. These triggers therefore subtract 1 *before* it records the insert, which adds 1 again.
//!
//! - With `recursive_triggers`, they do that when it records the REPLACE's delete.
//! - Otherwise they do it when it tries to number the existing key, which it does only for inserts.
//!
//! A negative `seq` marks such a clock row until the extension overwrites it.

use super::{SetNames, describe_write_sql};
use crate::db::Table;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::marker::SET_4_COMMENT;
use crate::db::quote::list;
use crate::db::schema::absence_condition;
use crate::job::track::Triggers;

/// The condition that a clock row has the causal length of the object of the clock row `NEW`.
const IS_LENGTH: &str = "key = NEW.key AND col_name = '-1'";

/// The `seq` of a causal length whose object had no such clock row before the REPLACE.
const TEMPORARY: i64 = -1;

/// Moves a `seq` below [`TEMPORARY`], or back again.
const FLIP_SEQ: &str = "seq = -2 - seq";

impl SetNames {
    pub fn replace_triggers(&self, objects: &Table) -> Triggers {
        let mut triggers = Triggers::new(self.trigger("")).with_marker(SET_4_COMMENT);
        self.undo_delete(objects, &mut triggers);
        self.lower_before_insert(objects, &mut triggers);
        triggers
    }

    /// Makes the clocks end as they do without `recursive_triggers`.
    fn undo_delete(&self, objects: &Table, triggers: &mut Triggers) {
        let CrTable { clock, pks, .. } = CrTable::named(&objects.name);
        let of_object = |row: &str| format!("FROM {pks} AS p WHERE p.__crsql_key = {row}.key");
        let is_replaced = |row: &str| {
            let replacing = describe_write_sql("replace", objects, "p");
            format!("{} = (SELECT {replacing} {})", self.insert_state_sql(), of_object(row))
        };
        // No other trigger copies a return to the first life.
        let delete_life = format!(
            "DELETE FROM {} WHERE ({}) = (SELECT {} {})",
            self.lives(),
            list(objects.keys()),
            list(objects.keys_of("+p")),
            of_object("NEW")
        );

        let when = ["NEW.col_name = '-1' AND NEW.col_version % 2 = 0", &is_replaced("NEW")];
        let body = format!(
            "  UPDATE {clock} SET col_version = 0, seq = {TEMPORARY} WHERE {IS_LENGTH};\n  \
             {delete_life};\n"
        );
        triggers.add("undo_tombstone", "AFTER INSERT", &clock, &when, &body);

        let when = [when[0], "OLD.col_version % 2 = 1", when[1]];
        let body = format!(
            "  UPDATE {clock} SET col_version = OLD.col_version - 1 WHERE {IS_LENGTH};\n  \
             {delete_life} AND OLD.col_version = 1;\n"
        );
        triggers.add("undo_length", "AFTER UPDATE OF col_version", &clock, &when, &body);

        let when = ["OLD.col_name <> '-1'", &is_replaced("OLD")];
        let body = format!(
            "  INSERT INTO {clock} (key, col_name, col_version, db_version, site_id, seq) VALUES \
             (OLD.key, OLD.col_name, OLD.col_version, OLD.db_version, OLD.site_id, OLD.seq);\n"
        );
        triggers.add("same_versions", "AFTER DELETE", &clock, &when, &body);

        // In a table that has only key columns, the causal length is the row's only record.
        let is_temporary = format!(
            "OLD.seq = {TEMPORARY} AND NEW.col_name = '-1' AND NEW.col_version = 1 \
             AND EXISTS (SELECT 1 FROM {clock} WHERE key = NEW.key AND col_name <> '-1')"
        );
        let body = format!("  DELETE FROM {clock} WHERE {IS_LENGTH};\n");
        triggers.add("drop_length", "AFTER UPDATE OF col_version", &clock, &[&is_temporary], &body);
    }

    fn lower_before_insert(&self, objects: &Table, triggers: &mut Triggers) {
        let CrTable { clock, pks, .. } = CrTable::named(&objects.name);
        let state = self.state();

        // The row `insert` may be deleted before the extension's trigger fires.
        let body = format!(
            "  INSERT INTO {state} VALUES ('collided', NEW.value) \
             ON CONFLICT DO UPDATE SET value = excluded.value;\n"
        );
        triggers.add("collided", "AFTER INSERT", &state, &["NEW.name = 'insert'"], &body);

        // The triggers of a derived column number existing keys too. They then insert a clock row
        // without a record, which the extension never does.
        let raise = "raise_length";
        let body = format!(
            "  UPDATE {clock} SET col_version = col_version + 1, {FLIP_SEQ} \
             WHERE {IS_LENGTH} AND seq < {TEMPORARY};\n"
        );
        triggers.add(raise, "BEFORE INSERT", &clock, &["NEW.db_version = 0"], &body);

        let has_collided = format!(
            "(SELECT value FROM {state} WHERE name = 'collided') = {}",
            describe_write_sql("insert", objects, "NEW")
        );
        let is_live_length = format!(
            "key = (SELECT p.__crsql_key FROM {pks} AS p WHERE {}) \
             AND col_name = '-1' AND col_version % 2 = 1",
            same(&objects.keys_of("p"), &objects.keys_of("NEW"))
        );
        let when = [
            "crsql_internal_sync_bit() = 0",
            &has_collided,
            &format!("EXISTS (SELECT 1 FROM {clock} WHERE {is_live_length})"),
            &format!("NOT ({})", absence_condition(&self.trigger(raise))),
        ];
        let body = format!(
            "  UPDATE {clock} SET col_version = col_version - 1, {FLIP_SEQ} \
             WHERE {is_live_length};\n"
        );
        triggers.add("lower_length", "BEFORE INSERT", &pks, &when, &body);
    }
}
