//! The one transaction in which a file takes effect.
//!
//! 1. The copies get the last writes.
//! 2. Each computed table gives its rows to a twin of ours, as does a large table just before it is dropped. An
//!    index that a copy inherits goes to that copy.
//! 3. The author's statements run, except those that write computed tables. They take no time on empty tables, and leave
//!    the schema exactly as they would in one go.
//! 4. Each computed table gets the b-trees of its copy.

pub(crate) mod dangling;
pub(crate) mod former;

use std::time::Instant;

use rusqlite::Connection;

use super::analyse::layout::stored_index;
use super::analyse::lineage::{Counter, Kind, Operation, Role};
use super::analyse::plan::CopyLayout;
use super::index_types::{ObjectId, StepId};
use super::run::{Around, Cutover};
use super::slice::SliceRunner;
use super::special::autoincrement::highest_id;
use super::special::counters;
use super::special::search_index::levels::{self, CAUGHT_UP_LEVEL};
use super::state::Stage;
use super::state::Undo;
use super::tables::CutoverTables;
use super::tables::copy_table::CopyTable;
use super::tables::storage::{Heir, Index, drop_search_copy, retire, retire_search, swapped};
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::btree::schema::{self, Object};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::track;
use crate::migration::script::Temporary;
use crate::script::analyse::counts::Counts;
use crate::script::analyse::rehearse::{Step, run_to_end, statements};
use crate::script::analyse::settings;
use crate::script::ledger::Ledger;
use crate::script::locked::statement;
use crate::script::undo::capture;
use crate::script::way_back::SwitchBack;

const WHAT: &str = "switch to the copies";

impl Cutover<'_, '_, '_> {
    /// Switches, unless the copies must catch up first. Returns whether it has.
    pub fn switch(&mut self, around: Option<Around<'_>>) -> Result<bool> {
        let (tables, slices, options) = (self.tables, self.slices, self.runner.job.options);
        let mut changes = self.changes.clone();
        let keeps_keys = slices.plan.copies.iter().all(|copy| copy.flow.keeps_keys);
        self.runner.job.turn()?;
        db::fire_triggers(self.runner.job.conn(), true)?;
        let mut running = StepId::FIRST;
        let done = self.runner.transact(|conn, ledger| {
            let began = Instant::now();
            if !tables.settle(conn, slices, options.sql.skip_errors)? {
                return Ok(false);
            }
            let mut switch = |ledger: &mut Ledger| {
                let mut switch =
                    Switch { conn, tables, slices, running: &mut running, heirs: Vec::new() };
                switch.run(ledger)?.map_or(Ok(()), |back| back.finish(conn))?;
                switch.record(ledger, options)?;
                counters::complete(conn, &mut changes)?;
                let now = conn.value(WHAT, "SELECT strftime('%Y-%m-%dT%H:%M:%fZ')", [])?;
                if let Some(state) = &mut ledger.cutover {
                    (state.switched_at, state.switch_seconds) =
                        (Some(now), Some(began.elapsed().as_secs_f64()));
                }
                Ok(())
            };
            match around {
                Some(around) => around(conn, ledger, keeps_keys, &mut switch),
                None => switch(ledger).map(|()| true),
            }
        });
        let done = self.after_failure(done, running)?;
        self.adopt_counters(changes);
        Ok(self.runner.job.pace.after_transaction(done, 0))
    }

    /// Switches and rolls that back, so that whatever would fail does so now. Returns how long it has taken, unless the
    /// copies must catch up first. `look` sees the database as the file leaves it.
    pub fn rehearse_switch(
        &mut self,
        look: &mut dyn FnMut(&Connection) -> Result<()>,
    ) -> Result<Option<f64>> {
        let (tables, slices, options) = (self.tables, self.slices, self.runner.job.options);
        let (mut ledger, mut running) = (self.runner.ledger.clone(), StepId::FIRST);
        db::fire_triggers(self.runner.job.conn(), true)?;
        let done = self.paced(|conn| {
            let began = Instant::now();
            if !tables.settle(conn, slices, options.sql.skip_errors)? {
                return Ok(None);
            }
            conn.execute_batch("SAVEPOINT rehearsal").doing(WHAT)?;
            let mut switch =
                Switch { conn, tables, slices, running: &mut running, heirs: Vec::new() };
            switch.run(&mut ledger)?;
            let looking = Instant::now();
            look(conn)?;
            let began = began + looking.elapsed();
            switch.record(&ledger, options)?;
            conn.execute_batch(
                "ROLLBACK TO rehearsal; RELEASE rehearsal; PRAGMA writable_schema = RESET",
            )
            .doing(WHAT)?;
            Ok(Some(began.elapsed().as_secs_f64()))
        });
        self.after_failure(done, running)
    }

    /// Names the step that has failed, and makes the connection forget the schema that was rolled back.
    fn after_failure<T>(&self, done: Result<T>, step: StepId) -> Result<T> {
        done.map_err(|error| {
            capture::take_events();
            let _ = self.runner.job.conn().execute_batch("PRAGMA writable_schema = RESET");
            statement::failure_of_all(self.slices.migration, &self.slices.steps[step], error)
        })
    }
}

struct Switch<'s> {
    conn: &'s Connection,
    tables: &'s CutoverTables<'s>,
    slices: &'s SliceRunner<'s>,
    /// The number of the step that is running.
    running: &'s mut StepId,
    heirs: Vec<Heir>,
}

impl Switch<'_> {
    /// Returns what is left to do if the file is the way back from another.
    fn run(&mut self, ledger: &mut Ledger) -> Result<Option<SwitchBack>> {
        let (conn, plan, steps) = (self.conn, self.slices.plan, self.slices.steps);
        track::drop_all(conn, &self.tables.prefix)?;
        let back = SwitchBack::begin(conn, self.slices.migration)?;
        let keeper = plan.keeper(conn, ledger, steps)?;
        // FTS5 writes what it holds in memory at a savepoint.
        conn.execute_batch("SAVEPOINT flush; RELEASE flush").doing(WHAT)?;
        let is_undoable = ledger.cutover.as_ref().is_some_and(|state| state.is_undoable);
        let highest = self.highest_ids(ledger)?;
        for (one, _, heir) in self.tables.inherited(plan) {
            self.heirs.push((Object::existing(conn, &one.from.name)?.rowid, heir));
        }
        for &object in &plan.computed {
            if let (Some(name), Kind::Table) =
                (&plan.objects[object].former_name, &plan.objects[object].kind)
            {
                self.retire(object, name)?;
            }
        }
        let (mut counts, mut late) = (Counts::new(steps), Vec::new());
        let first_record = ledger.last_record(conn)?;
        for (at, step) in StepId::enumerate(steps) {
            *self.running = at;
            let operations: Vec<_> =
                plan.operations.iter().enumerate().filter(|(_, one)| one.step == at).collect();
            if operations.iter().any(|(_, one)| plan.is_late(one)) {
                late.push(at);
            } else if !self.replace_step(ledger, step, &operations, &highest)? {
                statement::run_whole(conn, ledger, step, (&mut counts, is_undoable))?;
            }
            // Statements at the end that run afterwards record themselves.
            if steps[at.index()..].iter().any(|step| step.upkeep().is_none()) {
                ledger.done.push(step.statement.digest.clone());
            }
        }
        self.tables.check_references(conn, self.slices)?;
        self.exchange()?;
        for at in late {
            *self.running = at;
            statement::run_whole(conn, ledger, &steps[at], (&mut counts, is_undoable))?;
        }
        settings::drop_temporary_objects(conn)?;
        keeper.map_or(Ok(()), |keeper| keeper.finish(conn, ledger))?;
        let undo = is_undoable
            .then(|| Undo::new(conn, ledger, (self.tables, self.slices), first_record))
            .transpose()?;
        ledger.verified = ledger.last_record(conn)?;
        if let Some(state) = &mut ledger.cutover {
            (state.stage, state.undo, state.is_falling_behind) =
                (Stage::Switched, undo.flatten(), false);
            let caught_up = self.tables.activity.caught_up(conn)?;
            if let Some(proof) = &mut state.proof {
                proof.rows_after = Some(caught_up.saturating_sub(proof.rows_before));
            }
        }
        Ok(back)
    }

    /// Adds the file to the history of the application's tool, unless statements are left.
    fn record(&self, ledger: &Ledger, options: &RunOptions) -> Result<()> {
        if statements(self.slices.migration).len()
            == ledger.done.len()
                + self.slices.steps.iter().rev().take_while(|step| step.upkeep().is_some()).count()
        {
            crate::script::history::complete(self.conn, self.slices.migration, options)?;
        }
        Ok(())
    }

    /// Moves the rows of a table to a twin of ours. An index of ours that searched them goes with them.
    fn retire(&self, object: ObjectId, name: &str) -> Result<(), DbError> {
        let (conn, twin) = (self.conn, format!("{}old{object}", self.tables.prefix));
        let is_ours = |index: &Object| index.name.starts_with(&self.tables.prefix);
        if retire(conn, name, &twin, &self.heirs)? {
            let helpers = Object::of_table(conn, name)?.into_iter().filter(is_ours);
            return helpers
                .into_iter()
                .try_for_each(|index| conn.execute_batch(&format!("DROP INDEX {}", index.name)))
                .doing(WHAT);
        }
        Ok(())
    }

    /// Does what a step does, if it must not simply run as written. Returns whether it has.
    fn replace_step(
        &self,
        ledger: &mut Ledger,
        step: &Step,
        operations: &[(usize, &Operation)],
        highest: &[Vec<i64>],
    ) -> Result<bool> {
        let (conn, plan) = (self.conn, self.slices.plan);
        let is_kept = |object: ObjectId| !plan.computed.contains(&object) && !plan.is_small(object);
        let is_computed = operations.iter().any(|(_, one)| plan.is_computed(one));
        for (number, operation) in operations {
            let ours = format!("{}index{number}", self.tables.prefix);
            match &operation.role {
                Role::Define { object, .. } if is_computed => {
                    let created = plan.objects[*object]
                        .is_temporary
                        .then(|| operation.sql.replacen("CREATE", "CREATE TEMP", 1));
                    let name = crate::script::analyse::rehearse::cut(&step.sql).table;
                    match created.filter(|_| step.statement.temporary == Temporary::Target) {
                        Some(sql) => run_to_end(conn, &sql).doing(WHAT)?,
                        None => {
                            statement::change_schema(conn, ledger, step, Some(&name), &|conn| {
                                run_to_end(conn, &operation.sql)
                            })?;
                        }
                    }
                }
                Role::Rows(rows) if is_computed => {
                    rows.counters
                        .iter()
                        .zip(&highest[*number])
                        .try_for_each(|(counter, id)| self.raise(counter, *id))?;
                }
                Role::CreateIndex { object, name, .. }
                    if is_kept(*object) && Object::named(conn, &ours)?.is_some() =>
                {
                    return self
                        .rename_index(ledger, step, (&ours, name), stored_index(&operation.sql, ""))
                        .map(|()| true);
                }
                Role::DropIndex { object, name }
                    if is_kept(*object) && plan.objects[*object].source.is_some() =>
                {
                    let Some(index) = Object::named(conn, name)? else { continue };
                    let twin = Index::read(conn, &index.table, &index)?.twin(&ours, &index.table);
                    return self.rename_index(ledger, step, (name, &ours), twin.sql).map(|()| true);
                }
                Role::DropTable { object }
                    if step.ddl().is_some() && plan.objects[*object].former_name.is_some() =>
                {
                    let one = &plan.objects[*object];
                    if matches!(one.kind, Kind::Foreign | Kind::Search(_)) {
                        retire_search(
                            conn,
                            &one.name,
                            &format!("{}old{object}", self.tables.prefix),
                        )?;
                    } else if is_kept(*object) {
                        self.retire(*object, &one.name)?;
                    }
                }
                _ => {}
            }
        }
        Ok(is_computed)
    }

    /// Gives an index another name and text in place of running `step`, and records how `step` is undone.
    fn rename_index(
        &self,
        ledger: &mut Ledger,
        step: &Step,
        (from, to): (&str, &str),
        sql: String,
    ) -> Result<()> {
        let index = Object::named(self.conn, from)?.map(|index| Object {
            name: to.to_owned(),
            sql: Some(sql),
            ..index
        });
        statement::change_schema(self.conn, ledger, step, None, &|_| Ok(()))?;
        db::statistics::delete(self.conn, "idx = ?1 COLLATE NOCASE", from)?;
        Ok(schema::write(self.conn, &Vec::from_iter(index))?)
    }

    /// For each counter of each operation, the highest id that its `INSERT` has counted.
    fn highest_ids(&self, ledger: &Ledger) -> Result<Vec<Vec<i64>>, DbError> {
        let plan = self.slices.plan;
        let highest = |counter: &Counter| {
            let copy = self
                .tables
                .copies
                .iter()
                .find(|copy_table| copy_table.copy.object == counter.object);
            let copy =
                copy.map(|copy_table| (copy_table.name.clone(), &copy_table.copy.shape.table));
            let source =
                counter.source.map(|at| &plan.sources[at].table).map(|table| (table.sql(), table));
            let tables = copy.into_iter().chain(source);
            let ids = tables.map(|(name, table)| highest_id(self.conn, &name, table));
            let kept = self.tables.kept_ids.highest(plan, counter.object).unwrap_or(0);
            let copies =
                ledger.cutover.iter().flat_map(|state| plan.copies.iter().zip(&state.copies));
            let lost = copies
                .filter(|(copy, _)| copy.object == counter.object)
                .filter_map(|(_, one)| one.lost_id);
            let kept = lost.fold(kept, i64::max);
            ids.collect::<Result<Vec<i64>, _>>().map(|ids| ids.into_iter().fold(kept, i64::max))
        };
        let of = |operation: &Operation| match &operation.role {
            Role::Rows(rows) => rows.counters.iter().map(highest).collect(),
            _ => Ok(Vec::new()),
        };
        plan.operations.iter().map(of).collect()
    }

    /// Does to `sqlite_sequence` what an `INSERT` of ids up to `highest` does.
    fn raise(&self, counter: &Counter, highest: i64) -> Result<(), DbError> {
        if self.slices.plan.objects[counter.object].is_temporary {
            return Ok(());
        }
        statement::start_counter(self.conn, &counter.name)?;
        self.conn
            .run(
                WHAT,
                "UPDATE main.sqlite_sequence SET seq = ?2 WHERE name = ?1 AND seq < ?2",
                (&counter.name, highest),
            )
            .map(drop)
    }

    /// Gives each computed table the b-trees of its copy.
    fn exchange(&self) -> Result<(), DbError> {
        let (conn, mut rows) = (self.conn, Vec::new());
        conn.execute_batch("SAVEPOINT flush; RELEASE flush").doing(WHAT)?;
        for copy_table in &self.tables.copies {
            let name = &copy_table.copy.name;
            match &copy_table.copy.layout {
                CopyLayout::Table(storage) => {
                    rows.extend(storage.exchanged(conn, name, &copy_table.name)?);
                }
                CopyLayout::Search(_) => {
                    levels::raise(conn, &copy_table.name, CAUGHT_UP_LEVEL)?;
                    super::special::search_index::adopt_version(conn, name, &copy_table.name)?;
                    for (inner, own) in db::full_text::fts5_tables(conn, name)? {
                        rows.extend(swapped(conn, &own, &format!("{}_{inner}", copy_table.name))?);
                    }
                }
            }
        }
        if rows.is_empty() {
            return Ok(());
        }
        schema::write(conn, &rows)?;
        // Such a copy may still have its content, which its index no longer covers: `integrity_check` would report that.
        for copy_table in
            self.tables.copies.iter().filter(|one| matches!(one.copy.layout, CopyLayout::Search(_)))
        {
            drop_search_copy(conn, &copy_table.name)?;
        }
        self.tables.copies.iter().try_for_each(|copy_table| self.move_helper(copy_table))?;
        self.tables.copies.iter().try_for_each(|copy_table| {
            // A search index would read its content table, which the file may have renamed or dropped.
            let inner =
                if matches!(copy_table.copy.layout, CopyLayout::Search(_)) { "_data" } else { "" };
            let table = ident(&format!("{}{inner}", copy_table.copy.name));
            conn.has(WHAT, &format!("SELECT 1 FROM main.{table}"), []).map(drop)
        })
    }

    /// Lets an index by which slices have searched a copy follow its rows, until it is dropped.
    fn move_helper(&self, copy_table: &CopyTable<'_>) -> Result<(), DbError> {
        let (conn, table) = (self.conn, &copy_table.copy.name);
        let is_helper =
            |index: &Object| index.name.starts_with(&format!("{}helper", self.tables.prefix));
        let Some(helper) = Object::of_table(conn, &copy_table.name)?.into_iter().find(is_helper)
        else {
            return Ok(());
        };
        let sql = Index::read(conn, &copy_table.name, &helper)?.twin(&helper.name, table).sql;
        let last = "UPDATE main.sqlite_schema SET rowid = (SELECT max(rowid) + 1 FROM main.sqlite_schema), tbl_name = ?2, sql = ?3 WHERE rowid = ?1";
        schema::edit(conn, || conn.execute(last, (helper.rowid, table, sql)).map(drop))
    }
}
