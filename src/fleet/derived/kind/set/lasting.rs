//! The triggers that end a set with its object. They exist as long as the view does: on a replica that is fed by
//! deltas, after `close`, and after `forget`.
//!
//! # Invariants
//! None of them names the old form, so that can be dropped. Only those on cr-sqlite's own tables name such a table, or
//! call a function of the extension. A finished set therefore keeps working after `crsql_as_table`.

use rusqlite::Connection;

use super::SetTarget;
use super::clocks::{COPIES_LIVES, COPIES_RECORDS};
use super::epoch::{IS_NOT_MERGING, moved};
use super::lives::mark_sql;
use super::plain::ENDS_REPLACED;
use super::view::ViewStage;
use crate::db::DbError;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::quote::{ident, list};
use crate::db::schema::absence_condition;
use crate::derived::kind::Kind;
use crate::job::lasting::{LIFE, RESTORED, describe_write_sql};
use crate::job::track::{self, Triggers};

impl SetTarget {
    /// Returns the triggers that belong to the view at `stage`.
    pub fn lasting_triggers(
        &self,
        conn: &Connection,
        stage: ViewStage,
    ) -> Result<Triggers, DbError> {
        let mut triggers = Triggers::new(self.names().trigger(""));
        if self.is_replicated() {
            self.follow_clocks(&mut triggers);
            self.mark_recorded_adds(&mut triggers);
            self.keep_life_on_replace(&mut triggers);
            triggers.append(self.names().replace_triggers(&self.table));
        }
        if self.is_replicated() || self.has_clock_copy {
            self.detect_replace(&mut triggers);
        }
        if self.has_clock_copy {
            self.count_without_clocks(&mut triggers);
        } else if !self.is_replicated() {
            self.end_replaced_sets(conn, &mut triggers, stage)?;
        }
        if stage != ViewStage::Alone {
            return Ok(triggers);
        }
        if self.has_clock_copy {
            self.restore_sets(&mut triggers);
        } else if !self.is_replicated() {
            self.end_sets(&mut triggers);
        }
        if !self.is_followed() {
            // cr-sqlite never merges by changing a key.
            let local = if self.is_replicated() { "" } else { IS_NOT_MERGING };
            self.refuse_new_key(&mut triggers, &[local], "");
        }
        Ok(triggers)
    }

    /// Creates the triggers of `stage`, and drops those of other stages.
    pub(super) fn install_lasting(
        &self,
        conn: &Connection,
        stage: ViewStage,
    ) -> Result<(), DbError> {
        let wanted = self.lasting_triggers(conn, stage)?;
        let stored = track::names(conn, &self.names().trigger(""))?;
        track::drop_named(conn, stored.iter().filter(|name| !wanted.has(name)))?;
        self.keep_replaced_log(conn, wanted.has(&self.names().trigger(ENDS_REPLACED)))?;
        wanted.create(conn)
    }

    /// Whether the stored triggers are those of a closed epoch.
    pub(super) fn refuses_new_keys(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(!track::names(conn, &self.names().trigger("key"))?.is_empty())
    }

    /// Returns the mark that the row `add` gets in the present life of its object, and the condition that it needs that:
    /// its object was recreated, or its dot was moved from one that was.
    fn needed_mark(&self, add: &str) -> (String, String) {
        let lives = self.lives();
        let life = lives.life_sql(&self.keys_of(add));
        let mark = mark_sql(&format!("{add}.dot"), &life);
        let is_needed = format!(
            "({life} > 1 OR {}) AND NOT {}",
            lives.is_marked(add),
            lives.is_in_removes(&mark)
        );
        (mark, is_needed)
    }

    /// Marks an add when cr-sqlite records it as a write of this replica.
    ///
    /// Its site does not suffice: a restored replica merges its own records, and a full alter stamps derived adds. Only
    /// for the application's add does cr-sqlite number the key just after the row was inserted.
    fn mark_recorded_adds(&self, triggers: &mut Triggers) {
        let (CrTable { clock, pks, .. }, state) =
            (CrTable::named(&self.adds), self.names().state());
        let store = |name: &str, value: &str| {
            format!(
                "  INSERT INTO {state} VALUES ('{name}', {value}) \
                 ON CONFLICT DO UPDATE SET value = excluded.value;\n"
            )
        };
        let is_stored = |name: &str, value: &str| {
            format!("{value} = (SELECT value FROM {state} WHERE name = '{name}')")
        };
        let (adds, is_needed) = (ident(&self.adds), self.needed_mark("NEW").1);
        for (name, event) in [("adding", "BEFORE INSERT"), ("moving_add", "BEFORE UPDATE")] {
            triggers.add(name, event, &adds, &[&is_needed], &store("adding", "NEW.dot"));
        }
        let body = store("added", "NEW.__crsql_key");
        triggers.add("added", "AFTER INSERT", &pks, &[&is_stored("adding", "NEW.dot")], &body);

        let (mark, is_needed) = self.needed_mark("q");
        let body = format!(
            "  INSERT INTO {} (dot) SELECT {mark} FROM {pks} AS q WHERE q.__crsql_key = NEW.key AND {is_needed};\n",
            ident(&self.removes)
        );
        let is_local = "coalesce(NEW.site_id, 0) = 0 AND NEW.col_version % 2 = 1";
        let is_added = is_stored("added", "NEW.key");
        triggers.add("mark", "AFTER INSERT", &clock, &[is_local, &is_added], &body);
        triggers.add("mark_again", "AFTER UPDATE OF col_version", &clock, &[is_local], &body);
    }

    /// Counts lives and marks adds once the triggers on the clock tables are gone.
    fn count_without_clocks(&self, triggers: &mut Triggers) {
        let lacks = |trigger: &str| absence_condition(&self.names().trigger(trigger));
        let (mark, is_needed) = self.needed_mark("NEW");
        let body = format!("  INSERT INTO {} (dot) VALUES ({mark});\n", ident(&self.removes));
        for (name, event) in [("plain_add", "AFTER INSERT"), ("plain_move", "AFTER UPDATE")] {
            triggers.add(
                name,
                event,
                &ident(&self.adds),
                &[&is_needed, &lacks(COPIES_RECORDS)],
                &body,
            );
        }
        let body = format!(
            "  INSERT INTO {} ({}, {LIFE}) VALUES ({}, 3) ON CONFLICT DO UPDATE SET {LIFE} = {LIFE} + 2;\n",
            self.names().lives(),
            list(self.keys()),
            list(self.keys_of("OLD"))
        );
        let is_deleted = format!(
            "{} IS NOT {}",
            self.names().insert_state_sql(),
            describe_write_sql("replace", &self.table, "OLD")
        );
        let (table, update) = (self.table.sql(), format!("AFTER {}", self.table.update_of_key()));
        let is_plain = lacks(COPIES_LIVES);
        triggers.add("plain_delete", "AFTER DELETE", &table, &[&is_plain, &is_deleted], &body);
        triggers.add("plain_key", &update, &table, &[&moved(&self.keys()), &is_plain], &body);
    }

    /// Gives an object the adds that its previous life showed, when the rollback of a SQL file asks for that.
    fn restore_sets(&self, triggers: &mut Triggers) {
        let (lives, life) = (self.lives(), format!("NEW.{LIFE}"));
        let mark = mark_sql("a.dot", &life);
        let body = format!(
            "  INSERT INTO {} (dot) SELECT DISTINCT {mark} FROM {} AS a WHERE {} AND {} AND NOT {};\n",
            ident(&self.removes),
            ident(&self.adds),
            same(&self.keys_of("a"), &self.keys_of("NEW")),
            lives.is_visible_in(&format!("({life} - 2)")),
            lives.is_in_removes(&mark)
        );
        let event = format!("AFTER UPDATE OF {RESTORED}");
        triggers.add("restore", &event, &self.names().lives(), &[], &body);
    }

    /// cr-sqlite begins another life when REPLACE writes an object that was once deleted. No other local write takes a
    /// causal length from one odd number to the next. A trigger on the clock table sees that in whatever order the
    /// triggers of the objects' table fire. It acts only where `replace_triggers` has missed the
    /// REPLACE, because a trigger of the application has inserted another existing key meanwhile.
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

    /// With `recursive_triggers`, which a Corrosion agent sets, REPLACE fires delete triggers. This tells them so.
    ///
    /// An insert that meets an existing key stores `insert KEY`. The delete of that key then tries to store `replace KEY`
    /// with OR IGNORE, which succeeds only if a REPLACE has caused the delete, and so overrides that conflict clause.
    fn detect_replace(&self, triggers: &mut Triggers) {
        let (table, state) = (self.table.sql(), self.names().state());
        let clear = format!("  DELETE FROM {state} WHERE name = 'insert';\n");
        let body = format!(
            "{clear}  INSERT INTO {state} SELECT 'insert', {} FROM {table} AS t WHERE {};\n",
            describe_write_sql("insert", &self.table, "t"),
            same(&self.keys_of("t"), &self.keys_of("NEW"))
        );
        triggers.add(
            "collides",
            "BEFORE INSERT",
            &table,
            &[&self.lives().exists_sql("NEW")],
            &body,
        );

        let [inserting, replacing] =
            ["insert", "replace"].map(|verb| describe_write_sql(verb, &self.table, "OLD"));
        let body = format!(
            "  UPDATE {state} SET value = {inserting} WHERE name = 'insert';\n  \
             INSERT OR IGNORE INTO {state} VALUES ('insert', {replacing});\n"
        );
        let is_armed = format!("{} IN ({inserting}, {replacing})", self.names().insert_state_sql());
        triggers.add("replacing", "BEFORE DELETE", &table, &[&is_armed], &body);
        triggers.add("inserted", "AFTER INSERT", &table, &[], &clear);
        let update = format!("BEFORE {}", self.table.update_of_key());
        triggers.add("moving", &update, &table, &[], &clear);
    }
}
