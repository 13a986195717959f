//! A set in the schema: its tables, its view and its triggers are made, watched, and rolled back.

use rusqlite::Connection;

use super::clocks::is_copy_complete;
use super::earlier::is_earlier_view;
use super::epoch::{SEARCH_DUE, accept_again, standing};
use super::mode::EpochSet;
use super::notes::{set_note_schema, set_note_tables};
use super::tables::{drop_tables, make_tables};
use super::view::{ViewStage, drop_view, view_schema, view_schema_drop};
use super::{OldForm, SetTarget};
use crate::db::crdt::environment;
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Table, definition};
use crate::derived::kind::resolve::At;
use crate::derived::kind::{Kind, May, Schema, Subject};
use crate::job::error::{Result, RunError};
use crate::job::standing::put_back;
use crate::job::state::{
    ChangeRow, ClosedObjects, Dependency, ModeRow, Phase, SetRow, all_sides_drop, is_followed,
    note_schema_drop, side_table,
};
use crate::migration::Migration;

impl Schema for SetTarget {
    fn check(
        &self,
        conn: &Connection,
        migration: &Migration,
        index: usize,
        may: May,
    ) -> Result<()> {
        let case = Case { at: At(migration, index), set: self };
        let known = ChangeRow::of(conn, migration.id.as_str())?;
        match known.iter().find(|change| change.position == index).map(|change| change.phase) {
            None => {
                case.check_not_over(conn)?;
                case.check_tables(may.use_extension, environment(conn)?.corrosion)?;
                case.check_view(conn)
            }
            Some(Phase::RolledBack) => Ok(()),
            Some(_) => case.check_lost(),
        }
    }

    fn made_objects(&self) -> Vec<String> {
        vec![self.adds.clone(), self.removes.clone(), self.view.clone()]
    }

    fn reads(&self) -> Vec<Dependency> {
        let (table, columns) = self.old_columns();
        Dependency::on(table, &columns)
    }

    /// If adds come from deltas nothing is noted, and the view shows the new form alone.
    fn create(
        &mut self,
        conn: &Connection,
        _: &Migration,
        change: &mut ChangeRow,
        derives: bool,
    ) -> Result<String> {
        self.load_state(change);
        let Self { n, adds, removes, view, tables, .. } = self.clone();
        for (name, was_there) in [(&adds, tables.adds), (&removes, tables.removes)] {
            if definition(conn, "table", name)?.is_some() != was_there {
                return Err(RunError::altered(&change.migration, &ident(name)));
            }
        }
        let done =
            format!("prepared, as {}, {} and {}", ident(&adds), ident(&removes), ident(&view));
        let (adds_made, removes_made) = (!tables.adds, !tables.removes);
        let made = SetRow { n, adds, removes, view, adds_made, removes_made };
        make_tables(conn, self, &made)?;
        made.save(conn)?;
        self.begin_copy(conn)?;
        if derives {
            let schema = note_schema_drop(n) + &set_note_schema(self);
            conn.execute_batch(&schema).doing("create the triggers that mark dirty rows")?;
        }
        self.update_view(conn, if derives { ViewStage::Filling } else { ViewStage::Alone })?;
        Ok(done)
    }

    fn load_state(&mut self, change: &ChangeRow) {
        self.n = change.n;
    }

    fn refresh(&mut self, conn: &Connection, migration: &str) -> Result<String> {
        self.table = Table::read(conn, &self.table.name)?;
        self.table.walk_by_key();
        let row = ModeRow::read(conn, migration)?;
        (self.mode, self.closed) = (row.mode, row.closed_in(conn, migration)?);
        self.is_earlier = is_earlier_view(conn, &self.view)?;
        self.has_clock_copy = is_copy_complete(conn, &self.view, self.is_replicated())?;
        Ok(String::new())
    }

    fn without_sources(&self) -> Subject {
        Box::new(Self { compares: false, ..self.clone() })
    }

    fn altered(&self, conn: &Connection) -> Result<Option<String>, DbError> {
        let mut now = Table::read(conn, &self.table.name)?;
        now.walk_by_key();
        if now.key != self.table.key
            || now.scan != self.table.scan
            || self.compares && !self.has_old_form(conn)?
        {
            return Ok(Some(self.table.sql()));
        }
        for (name, columns) in [(&self.adds, now.key.len() + 2), (&self.removes, 1)] {
            let table = Table::read(conn, name)?;
            if table.key.len() != columns || table.columns.len() != columns {
                return Ok(Some(table.sql()));
            }
        }
        Ok(None)
    }

    fn tracking_schema(
        &self,
        conn: &Connection,
        migration: &Migration,
        change: &ChangeRow,
    ) -> Result<String, DbError> {
        if !is_followed(conn, change)? {
            return Ok(String::new());
        }
        if Phase::of(conn, &change.migration)? == Some(Phase::RollingBack) {
            // What is rolled back can be told from the adds alone, whatever became of the old form.
            return Ok(set_note_tables(self));
        }
        let set = EpochSet::new(conn, migration, change.position, self.clone())?;
        Ok(set.map_or_default(|set| set.current_schema()))
    }

    /// What was written meanwhile to an old form that is followed is found by verification; what a closed
    /// epoch would have refused is decided as if it had arrived by replication.
    fn after_triggers_restored(&self, conn: &Connection, _: &mut ChangeRow) -> Result<()> {
        if !self.is_followed() {
            let notes = side_table("oldwrite", self.n);
            let sql = format!("INSERT INTO {notes} (written, source) VALUES ({SEARCH_DUE}, '?')");
            conn.execute_batch(&sql).doing("note that old writes may have been missed")?;
        }
        Ok(())
    }

    fn remove(&self, conn: &Connection, change: &ChangeRow, may: May) -> Result<Vec<String>> {
        drop_view(conn, &self.view)?;
        conn.execute_batch(&all_sides_drop(self.n)).doing("drop dotfill's triggers")?;
        accept_again(conn, &change.migration)?;
        let Some(made) = SetRow::read(conn, self.n)? else { return Ok(Vec::new()) };
        SetRow::remove(conn, self.n)?;
        Ok(drop_tables(conn, &made, may.use_extension)?)
    }

    fn revert(&self, conn: &Connection, _: &ChangeRow, kept: &[String], _: bool) -> Result<String> {
        let view = ident(&self.view);
        let mut parts = vec![format!(
            "the adds, triggers and view {view} that dotfill created were rolled back"
        )];
        parts.extend_from_slice(kept);
        for name in [&self.adds, &self.removes] {
            if kept.is_empty() && definition(conn, "table", name)?.is_some() {
                parts.push(format!("table {} stays", ident(name)));
            }
        }
        Ok(parts.join("; "))
    }
}

impl SetTarget {
    /// Redefines the set's view and its lasting triggers for this stage, and upgrades those of an earlier release.
    pub(crate) fn update_view(&self, conn: &Connection, stage: ViewStage) -> Result<()> {
        let what = format!("create view {}", ident(&self.view));
        if stage == ViewStage::Filling {
            conn.execute_batch(&format!("DELETE FROM {}", self.frontier_table())).doing(&what)?;
        }
        self.begin_copy(conn)?;
        let set = self.as_upgraded(conn)?;
        if is_earlier_view(conn, &self.view)? {
            set.mark_earlier_adds(conn)?;
        }
        if stage != ViewStage::Alone {
            put_back(conn, &set.ended_schema())?;
        }
        conn.execute_batch(&(view_schema_drop(&set) + &view_schema(&set, stage))).doing(what)?;
        Ok(set.install_lasting(conn, stage)?)
    }

    /// Returns a copy whose epoch is closed if kept triggers say so. A replica that was fed has no mode that would.
    pub fn as_guarded(&self, conn: &Connection, migration: &str) -> Result<Self, DbError> {
        let is_guarded = !standing(conn, migration)?.is_empty() || self.refuses_new_keys(conn)?;
        Ok(Self {
            closed: if is_guarded { ClosedObjects::All } else { self.closed },
            ..self.clone()
        })
    }

    /// Returns a copy whose view is that of this release, with the present state of its copy of the clocks.
    fn as_upgraded(&self, conn: &Connection) -> Result<Self, DbError> {
        let has_clock_copy = is_copy_complete(conn, &self.view, self.is_replicated())?;
        Ok(Self { is_earlier: false, has_clock_copy, ..self.clone() })
    }

    /// Whether the view needs [`Self::update_view`]: an earlier release created it, its triggers are lost, or it reads
    /// the lives of objects from other tables than it should.
    pub(crate) fn is_view_outdated(&self, conn: &Connection, stage: ViewStage) -> Result<bool> {
        let (stored, set) = (definition(conn, "view", &self.view)?, self.as_upgraded(conn)?);
        let reads = |table: &str| stored.as_ref().is_some_and(|sql| sql.contains(table));
        Ok(is_earlier_view(conn, &self.view)?
            || !set.lasting_triggers(conn, stage)?.lost(conn)?.is_empty()
            || reads(&self.names().lives()) && !set.has_clock_copy
            || reads("__crsql_clock\"") && (set.has_clock_copy || !set.is_replicated()))
    }

    /// The table and the columns that hold the old form.
    pub(crate) fn old_columns(&self) -> (&str, Vec<String>) {
        match &self.old {
            OldForm::Column { column, .. } => {
                (&self.table.name, self.table.with_bases(std::slice::from_ref(column)))
            }
            OldForm::Rows { table, element, key } => {
                (table, key.iter().chain([element]).cloned().collect())
            }
        }
    }

    /// Whether all columns of the old form are here.
    pub(crate) fn has_old_form(&self, conn: &Connection) -> Result<bool, DbError> {
        let (table, columns) = self.old_columns();
        match Table::read(conn, table) {
            Ok(table) => Ok(columns.iter().all(|name| table.column(name).is_some())),
            Err(DbError::Unusable { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// A set that is looked at before anything is written.
struct Case<'c> {
    at: At<'c>,
    set: &'c SetTarget,
}

impl Case<'_> {
    /// The table that is not there: its key in the file, and its name.
    fn missing(&self) -> Option<(&'static str, String)> {
        let (there, target) = (self.set.tables, self.set);
        [("adds", there.adds, &target.adds), ("removes", there.removes, &target.removes)]
            .into_iter()
            .find(|(_, there, _)| !there)
            .map(|(key, _, name)| (key, ident(name)))
    }

    /// Tables of cr-sqlite are made by its extension, or by a Corrosion agent.
    fn check_tables(&self, extension: bool, corrosion: bool) -> Result<()> {
        let Some((key, name)) = self.missing() else { return Ok(()) };
        if !self.set.is_replicated() || (extension && !corrosion) {
            return Ok(());
        }
        let file = self.at.0.path.display();
        let schema = format!("`dotfill schema {file} --db FILE` prints the SQL");
        let remedy = if corrosion {
            format!("add it to the schema files of every node and reload every agent; {schema}")
        } else {
            format!("make it with --crsqlite PATH, or by hand on every replica; {schema}")
        };
        let table = self.set.table.sql();
        let problem =
            format!("table {name} does not exist, and must be a cr-sqlite table like {table}");
        Err(self.at.refused(key, problem, remedy))
    }

    /// Where its closed epoch has ended here, the old form is no truth any more: deriving the adds from
    /// it again would delete them.
    fn check_not_over(&self, conn: &Connection) -> Result<()> {
        let stand = standing(conn, self.at.0.id.as_str())?;
        if stand.is_empty() {
            return Ok(());
        }
        Err(self.at.refused(
            "source",
            format!(
                "its epoch was closed and ended here ({} still refuse old writes): the old form \
                 was removed, and deriving from it would delete the new form's elements",
                stand.join(", ")
            ),
            "there is nothing left to do; a further migration needs an id of its own".to_owned(),
        ))
    }

    /// Only a view that an earlier run has left is replaced.
    fn check_view(&self, conn: &Connection) -> Result<()> {
        let left = view_schema(self.set, ViewStage::Alone);
        // A view that reads our side tables is left when a schema tool drops them.
        let ours = |sql: &String| {
            sql.trim() == left.trim().trim_end_matches(';') || sql.contains("_dotfill_dirty_")
        };
        if definition(conn, "view", &self.set.view)?.as_ref().is_none_or(ours) {
            return Ok(());
        }
        let view = ident(&self.set.view);
        Err(self.at.refused(
            "view",
            format!("view {view} already exists, and was not created by dotfill"),
            format!("DROP VIEW {view}, or give the new one a name of its own"),
        ))
    }

    /// A table that was there when the migration began here.
    fn check_lost(&self) -> Result<()> {
        let Some((key, name)) = self.missing() else { return Ok(()) };
        Err(self.at.refused(
            key,
            format!("table {name} is gone, along with the application's rows in it"),
            format!(
                "restore it from a backup or a replica; `dotfill doctor --db FILE` says more; or \
                 `dotfill forget {} --db FILE` ends the migration without it",
                self.at.0.id
            ),
        ))
    }
}
