//! The triggers that end a set with its object. They exist as long as the view does: on a replica that is fed by
//! deltas, after `close`, and after `forget`. None of them names the old form, so that can be dropped.

use rusqlite::Connection;

use super::SetTarget;
use super::epoch::{IS_LOCAL, IS_NOT_MERGING, moved};
use super::lives::mark_sql;
use super::view::ViewStage;
use crate::db::DbError;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::quote::{ident, text};
use crate::derived::kind::Kind;
use crate::job::standing::LASTING;
use crate::job::track::{self, Triggers};

/// Returns the prefix of the triggers that belong to a view.
pub(crate) fn prefix_of(view: &str) -> String {
    let hash = blake3::hash(view.to_ascii_lowercase().as_bytes()).to_hex();
    format!("{LASTING}{}_", &hash[..8])
}

impl SetTarget {
    /// Returns the triggers that belong to the view at `stage`.
    pub(crate) fn lasting_triggers(&self, stage: ViewStage) -> Triggers {
        let mut triggers = Triggers::new(prefix_of(&self.view));
        if self.is_replicated() {
            self.mark_adds(&mut triggers);
            self.keep_life_on_replace(&mut triggers);
            self.hide_delete_of_replace(&mut triggers);
        } else if stage == ViewStage::Alone {
            self.end_sets(&mut triggers);
        }
        if stage == ViewStage::Alone && !self.is_followed() {
            let local = if self.is_replicated() { IS_LOCAL } else { IS_NOT_MERGING };
            self.refuse_new_key(&mut triggers, &[local], "");
        }
        triggers
    }

    /// Creates the triggers of `stage`, and drops those of other stages.
    pub(super) fn install_lasting(
        &self,
        conn: &Connection,
        stage: ViewStage,
    ) -> Result<(), DbError> {
        let wanted = self.lasting_triggers(stage);
        let stored = track::names(conn, &prefix_of(&self.view))?;
        track::drop_named(conn, stored.iter().filter(|name| !wanted.has(name)))?;
        wanted.create(conn)
    }

    /// Whether the stored triggers are those of a closed epoch.
    pub(super) fn refuses_new_keys(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(!track::names(conn, &format!("{}key", prefix_of(&self.view)))?.is_empty())
    }

    /// Marks the application's adds to a recreated object, and marked dots that it moves to another object.
    fn mark_adds(&self, triggers: &mut Triggers) {
        let lives = self.lives();
        let life = lives.life_sql(&self.keys_of("NEW"));
        let mark = mark_sql("NEW.dot", &life);
        let when = [
            IS_LOCAL,
            &format!("({life} > 1 OR {})", lives.is_marked("NEW")),
            &format!("NOT {}", lives.is_in_removes(&mark)),
        ];
        let body = format!("  INSERT INTO {} (dot) VALUES ({mark});\n", ident(&self.removes));
        triggers.add("mark", "AFTER INSERT", &ident(&self.adds), &when, &body);
        triggers.add("mark_moved", "AFTER UPDATE", &ident(&self.adds), &when, &body);
    }

    /// cr-sqlite begins another life when REPLACE writes an object that was once deleted. No other local write takes a
    /// causal length from one odd number to the next. A trigger on the clock table sees that in whatever order the
    /// triggers of the objects' table fire.
    fn keep_life_on_replace(&self, triggers: &mut Triggers) {
        let clock = CrTable::named(&self.table.name).clock;
        let when = [
            "NEW.col_name = '-1' AND coalesce(NEW.site_id, 0) = 0",
            "OLD.col_version % 2 = 1 AND NEW.col_version = OLD.col_version + 2",
        ];
        let body = format!(
            "  UPDATE {clock} SET col_version = OLD.col_version \
             WHERE key = NEW.key AND col_name = '-1';\n"
        );
        triggers.add("same_life", "AFTER UPDATE OF col_version", &clock, &when, &body);
    }

    /// With `recursive_triggers`, which a Corrosion agent sets, REPLACE also fires cr-sqlite's delete trigger. Its writes
    /// to the clock table are ignored, so the clocks end as they do without that pragma.
    ///
    /// One row of `crsql_master` has the state, because that table outlives `forget` and `crsql_as_table`. An insert that
    /// meets an existing key stores `insert KEY`. The delete of that key then tries to store `replace KEY` with OR IGNORE,
    /// which succeeds only if a REPLACE has caused the delete, and so overrides that conflict clause.
    fn hide_delete_of_replace(&self, triggers: &mut Triggers) {
        let (table, name) = (self.table.sql(), text(&prefix_of(&self.view)));
        let state = |verb: &str, row: &str| {
            let key: Vec<_> = self.keys_of(row).iter().map(|key| format!("quote({key})")).collect();
            format!("'{verb} ' || {}", key.join(" || ',' || "))
        };
        let stored = format!("(SELECT value FROM crsql_master WHERE key = {name})");
        let clear = format!("  DELETE FROM crsql_master WHERE key = {name};\n");

        let existing =
            format!("FROM {table} AS t WHERE {}", same(&self.keys_of("t"), &self.keys_of("NEW")));
        let exists = format!("EXISTS (SELECT 1 {existing})");
        let body = format!(
            "{clear}  INSERT INTO crsql_master SELECT {name}, {} {existing};\n",
            state("insert", "t")
        );
        triggers.add("collides", "BEFORE INSERT", &table, &[&exists], &body);

        let (inserting, replacing) = (state("insert", "OLD"), state("replace", "OLD"));
        let body = format!(
            "  UPDATE crsql_master SET value = {inserting} WHERE key = {name};\n  \
             INSERT OR IGNORE INTO crsql_master VALUES ({name}, {replacing});\n"
        );
        let is_armed = format!("{stored} IN ({inserting}, {replacing})");
        triggers.add("replacing", "BEFORE DELETE", &table, &[&is_armed], &body);
        triggers.add("inserted", "AFTER INSERT", &table, &[], &clear);
        triggers.add(
            "moving",
            &format!("BEFORE {}", self.table.update_of_key()),
            &table,
            &[],
            &clear,
        );

        let CrTable { clock, pks, .. } = CrTable::named(&self.table.name);
        let is_replaced = |row: &str| {
            let replacing = state("replace", "p");
            format!(
                "{stored} = (SELECT {replacing} FROM {pks} AS p WHERE p.__crsql_key = {row}.key)"
            )
        };
        let ignore = "  SELECT RAISE(IGNORE);\n";
        let when = ["NEW.col_name = '-1' AND NEW.col_version = 2", &is_replaced("NEW")];
        triggers.add("no_tombstone", "BEFORE INSERT", &clock, &when, ignore);
        triggers.add("same_versions", "BEFORE DELETE", &clock, &[&is_replaced("OLD")], ignore);
    }

    /// Ends the set of an object that is deleted from a plain table.
    fn end_sets(&self, triggers: &mut Triggers) {
        let table = self.table.sql();
        if self.is_followed() {
            // Other replicas may derive the same dots for a recreated object, so they must not be removed.
            let is_of_object = same(&self.keys(), &self.keys_of("OLD"));
            let body = format!("  DELETE FROM {} WHERE {is_of_object};\n", ident(&self.adds));
            return triggers.add("gone", "AFTER DELETE", &table, &[], &body);
        }
        let (body, update) = (self.remove_adds_sql(), self.table.update_of_key());
        triggers.add("gone", "AFTER DELETE", &table, &[], &body);
        triggers.add("rekeyed", &format!("AFTER {update}"), &table, &[&moved(&self.keys())], &body);
    }
}
