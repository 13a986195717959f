//! The rule's triggers after `close`. They are on the clock table, and name no table that can be
//! dropped before it. They therefore go with it, and no rebuild, rename or drop can fail because of
//! them.
//!
//! They cannot see values, so they tell writers apart by cr-sqlite's statements:
//!
//! | writer | what it does to a clock row |
//! |---|---|
//! | a local write | adds 1 to its version, or inserts it with a new `db_version` and a `seq` that the connection has counted |
//! | a merge, or a publication | replaces it, and counts no `seq` |
//! | `crsql_commit_alter` | inserts it with the last `db_version` |
//!
//! The insert of a new row keeps version 1 if it is marked as [`empty`], so that an old client's late
//! row can still be derived. An alter of the table ends the marking until dotfill restores it, and
//! every insert is raised meanwhile. So are those of a new replica, which may close before it has
//! any row.
//!
//! A `REPLACE` is always raised. One that omits the column looks exactly like a user's that names
//! the default, and that must beat a publication of the former value.

use super::marker;
use crate::db::crdt::crsqlite::column::is_recorded_sql;
use crate::db::crdt::crsqlite::publication::{OUTDATED, user_version};
use crate::db::crdt::crsqlite::{CrTable, empty};
use crate::db::quote::text;
use crate::derived::kind::column::Target;
use crate::job::track::Triggers;

/// The site of a clock row is NULL in files from before cr-sqlite 0.16.
const IS_LOCAL: &str = "coalesce(NEW.site_id, 0) = 0";

/// The condition that a clock row is a row's causal length: odd while it exists, even once deleted.
const IS_CAUSAL_LENGTH: &str = "NEW.col_name = '-1'";

/// Raises a user's write above every published value.
pub(super) fn add_raises(
    triggers: &mut Triggers,
    target: &Target,
    cr: &CrTable,
    is_new_replica: bool,
) {
    let (clock, version) = (&cr.clock, user_version(&target.table, &target.column));
    let is_low = format!("NEW.col_name = {} AND NEW.col_version < {version}", text(&target.column));
    let raise = format!(
        "{}  UPDATE {clock} SET col_version = {version} \
         WHERE key = NEW.key AND col_name = NEW.col_name;\n",
        marker()
    );

    // This trigger calls no function: `corrosion backup` sets `site_id` without the extension.
    let when = [&is_low, IS_LOCAL, "NEW.col_version = OLD.col_version + 1"];
    triggers.add("raise_update", "AFTER UPDATE OF site_id", clock, &when, &raise);

    let null_counts = target.fill_null || target.default.is_none();
    let is_marked = empty::is_marked_sql(&target.table, &target.column, null_counts);
    let is_users = format!(
        "(NOT ({is_marked}) OR EXISTS (SELECT 1 FROM {clock} WHERE key = NEW.key \
         AND (db_version <> NEW.db_version OR site_id <> 0 OR col_version > 1 AND col_name <> '-1')))"
    );
    let is_users = if is_new_replica { "" } else { &is_users };
    let is_write = "NEW.seq < crsql_get_seq() AND NEW.db_version > crsql_db_version()";
    let when = [&is_low, IS_LOCAL, "NEW.col_version = 1", is_users, is_write];
    triggers.add("raise_insert", "AFTER INSERT", clock, &when, &raise);
}

/// Lets a value move with its key: cr-sqlite sends only those cells of a moved row that have a
/// clock row. It first marks the old key as deleted, and then moves or deletes its clock rows.
pub(super) fn add_carry(triggers: &mut Triggers, target: &Target, cr: &CrTable) {
    let lacks_clock = format!(
        "NOT EXISTS (SELECT 1 FROM {} WHERE key = NEW.key AND col_name = {})",
        cr.clock,
        text(&target.column)
    );
    let when = [
        IS_CAUSAL_LENGTH,
        IS_LOCAL,
        "NEW.col_version = 2",
        &lacks_clock,
        &is_recorded_sql(&target.table, &target.column),
    ];
    let body = format!("{};\n", insert_clock(target, cr, 0));
    triggers.add("carry_move", "BEFORE INSERT", &cr.clock, &when, &body);
}

/// Marks the cell of a row that another replica has deleted and inserted again. It keeps the former
/// row's value until its own record arrives, and that value must not be published meanwhile.
pub(super) fn add_outdating(triggers: &mut Triggers, target: &Target, cr: &CrTable) {
    let skips_delete = format!(
        "NEW.col_version > 1 AND NEW.col_version % 2 AND NOT EXISTS (SELECT 1 FROM {} \
         WHERE key = NEW.key AND col_name = '-1' \
         AND (col_version % 2 = 0 OR col_version >= NEW.col_version))",
        cr.clock
    );
    let body = format!(
        "{} ON CONFLICT (key, col_name) \
         DO UPDATE SET col_version = 0, db_version = {OUTDATED}, site_id = 0;\n",
        insert_clock(target, cr, OUTDATED)
    );
    let when = [IS_CAUSAL_LENGTH, &skips_delete, &is_recorded_sql(&target.table, &target.column)];
    triggers.add("outdate", "BEFORE INSERT", &cr.clock, &when, &body);
}

fn insert_clock(target: &Target, cr: &CrTable, db_version: i64) -> String {
    format!(
        "{}  INSERT INTO {} (key, col_name, col_version, db_version, site_id, seq) \
         VALUES (NEW.key, {}, 0, {db_version}, 0, 0)",
        marker(),
        cr.clock,
        text(&target.column)
    )
}
