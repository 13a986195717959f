//! The one transaction in which a file takes effect.
//!
//! 1. The copies get the last writes.
//! 2. Each computed table gives its rows to a twin, as does a large table just before it is dropped. An
//!    index that a copy inherits goes to that copy.
//! 3. The author's statements run, except those that write computed tables. They take no time on empty tables, and leave
//!    the schema exactly as they would in one go. A [`Substitute`] runs in their place.
//! 4. Each computed table gets the b-trees of its copy.

use rusqlite::Connection;

use super::WHAT;
use super::hiding::Hiding;
use super::substitute::{Prepared, Substitute};
use crate::analyse::counts::Counts;
use crate::analyse::rehearse::{Step, run_to_end, statements};
use crate::analyse::settings;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::layout::stored_index;
use crate::cutover::analyse::plan::CopyLayout;
use crate::cutover::special::instant;
use crate::cutover::special::{autoincrement, dangling, kept_records, search_index};
use crate::cutover::state::Scope;
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::storage::{Heir, retire};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::btree::schema::{self, Object};
use crate::job::btree::twin::Index;
use crate::job::error::Result;
use crate::job::lasting::LastingTriggers;
use crate::job::options::RunOptions;
use crate::job::track;
use crate::lineage::index_types::{ObjectId, StepId};
use crate::lineage::{Kind, Operation, Role};
use crate::locked::statement;
use crate::migration::script::Temporary;
use crate::reversible::SwitchBack;
use crate::runner::derived::CarriedTriggers;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way::Cause;

pub(super) struct Switch<'s> {
    conn: &'s Connection,
    tables: &'s CutoverTables<'s>,
    file: PlannedFile<'s>,
    substitute: Option<&'s dyn Substitute>,
    /// The step that is running, which an error names.
    running: &'s mut StepId,
    heirs: Vec<Heir>,
    hiding: Hiding,
    /// For each step, the rows that it has written here by a shortcut.
    pub written: Vec<u64>,
    /// The time of the switch, if a statement compares with it. A rehearsal has none, so that it
    /// agrees with the proof.
    pub now: Option<String>,
}

impl<'s> Switch<'s> {
    pub fn new(
        conn: &'s Connection,
        tables: &'s CutoverTables<'s>,
        file: PlannedFile<'s>,
        substitute: Option<&'s dyn Substitute>,
        running: &'s mut StepId,
    ) -> Self {
        let (hiding, written) = (Hiding::new(file), vec![0; file.steps.len()]);
        Self {
            conn,
            tables,
            file,
            substitute,
            running,
            heirs: Vec::new(),
            hiding,
            written,
            now: None,
        }
    }

    fn begin_step(&mut self, at: StepId, ledger: &Ledger) -> Result<()> {
        *self.running = at;
        if let Some(now) = &self.now {
            instant::set_for_step(self.conn, self.file, at, (&ledger.settings.now, now))?;
        }
        Ok(())
    }

    /// Returns what is left to do if the file is the way back from another.
    pub fn run(&mut self, ledger: &mut Ledger) -> Result<Option<SwitchBack>> {
        let (conn, plan, steps) = (self.conn, self.file.plan, self.file.steps);
        assert!(!conn.is_autocommit(), "the file takes effect in one transaction");
        let open = ledger.cutover().filter(|state| state.is_open());
        let copies = &open.expect("a cut-over switches once").copies;
        assert!(copies.iter().all(|copy| copy.is_copied), "only complete copies replace tables");
        // Earlier releases also tracked writes in place during such a copy.
        if ledger.cause() == Some(Cause::Writes) {
            ledger.stop_tracking(conn)?;
        }
        self.substitute.map_or(Ok(()), |substitute| substitute.before_emptying(conn, ledger))?;
        track::drop_all(conn, &self.tables.prefix)?;
        let of_sets = LastingTriggers::read(conn)?;
        let of_columns = CarriedTriggers::read(conn, ledger)?;
        let back = SwitchBack::begin(conn, self.file.migration)?;
        let keeper = plan.keeper(conn, ledger, steps)?;
        // FTS5 writes what it holds in memory at a savepoint.
        conn.execute_batch("SAVEPOINT flush; RELEASE flush").doing(WHAT)?;
        let keeps_undo = self.keeps_undo_log(ledger);
        let is_undoable = keeps_undo && crate::locked::can_roll_back_after(ledger, steps);
        let highest = autoincrement::highest_ids(conn, plan, self.tables, ledger)?;
        self.heirs = self.tables.inherited.heirs(conn)?;
        kept_records::add_heirs(conn, plan, self.tables, &mut self.heirs)?;
        for &object in &plan.computed {
            if let (Some(name), Kind::Table) =
                (&plan.objects[object].former_name, &plan.objects[object].kind)
            {
                self.retire(object, name)?;
            }
        }
        let (mut counts, mut late) = (Counts::new(steps), Vec::new());
        let mut budget = plan.indexed.budget;
        let is_substituted = self.run_substitute(ledger, &highest)?;
        for (at, step) in StepId::enumerate(steps).filter(|_| !is_substituted) {
            self.begin_step(at, ledger)?;
            self.hiding.prepare_step(conn, self.tables, at)?;
            let operations: Vec<_> =
                plan.operations.iter().enumerate().filter(|(_, one)| one.step == at).collect();
            if operations.iter().any(|(_, one)| plan.is_late(one)) {
                late.push(at);
            } else if plan.indexed.steps.contains(&at) {
                let run = || statement::run_whole(conn, ledger, step, (&mut counts, is_undoable));
                self.written[at.index()] = budget.spend(conn, run)?;
            } else if let Some(step) = self.shorten(at, step)? {
                self.written[at.index()] =
                    statement::run_whole(conn, ledger, &step, (&mut counts, is_undoable))?;
            } else if !self.replace_step(ledger, step, &operations, &highest)? {
                statement::run_whole(conn, ledger, step, (&mut counts, is_undoable))?;
            }
            // Statements at the end that run afterwards record themselves.
            if steps[at.index()..].iter().any(|step| step.upkeep().is_none()) {
                ledger.done.push(step.statement.digest.clone());
            }
        }
        self.hiding.restore(conn)?;
        dangling::check_references(self.tables, conn, self.file)?;
        kept_records::hand_over(conn, self.tables)?;
        self.exchange()?;
        assert!(!conn.is_autocommit(), "no statement of the file ends the transaction");
        for at in late {
            self.begin_step(at, ledger)?;
            statement::run_whole(conn, ledger, &steps[at], (&mut counts, is_undoable))?;
        }
        settings::drop_temporary_objects(conn)?;
        of_sets.restore(conn)?;
        of_columns.restore(conn)?;
        keeper.map_or(Ok(()), |keeper| keeper.finish(conn, ledger))?;
        ledger.settings.keeps_undo &= keeps_undo;
        ledger.verified = ledger.last_record(conn)?;
        ledger.switch();
        if let Some(state) = ledger.cutover_mut() {
            state.facts.seed = None;
            let caught_up = self.tables.activity.caught_up(conn)?;
            if let Some(proof) = &mut state.proof {
                proof.rows_after = Some(caught_up.saturating_sub(proof.rows_before));
            }
        }
        Ok(back)
    }

    /// Whether the file may keep its undo log. A copy has no undo records, so the log would lack what it has changed.
    fn keeps_undo_log(&self, ledger: &Ledger) -> bool {
        if let Some(substitute) = self.substitute {
            return !substitute.writes_rows();
        }
        // A rebuild among other statements drops its table, which ends the rollback of the file anyway.
        let is_part = ledger.cutover().is_some_and(|state| state.scope == Scope::Rebuild);
        let has_no_copies = self.tables.copies.is_empty();
        is_part || ledger.settings.is_reversible || has_no_copies && !ledger.settings.closes
    }

    /// Returns false if there is none.
    fn run_substitute(&mut self, ledger: &mut Ledger, highest: &[Vec<i64>]) -> Result<bool> {
        let Some(substitute) = self.substitute else { return Ok(false) };
        let PlannedFile { plan, steps, .. } = self.file;
        // The extension drops its tables by no statement of the file.
        for (number, operation) in plan.operations.iter().enumerate() {
            let step = &steps[operation.step];
            if step.dropped_table().and_then(|table| CrTable::owner_of(table)).is_some() {
                self.replace_step(ledger, step, &[(number, operation)], highest)?;
            }
        }
        substitute.apply(self.conn, ledger, &mut Substituted { switch: self, highest })?;
        Ok(true)
    }

    /// Adds the file to the history of the application's tool, unless statements are left.
    pub fn record(&self, ledger: &Ledger, options: &RunOptions) -> Result<()> {
        if self.substitute.is_none()
            && statements(self.file.migration).len()
                == ledger.done.len()
                    + self
                        .file
                        .steps
                        .iter()
                        .rev()
                        .take_while(|step| step.upkeep().is_some())
                        .count()
        {
            crate::statement::history::complete(self.conn, self.file.migration, options)?;
        }
        Ok(())
    }

    /// What a shortcut runs in place of `step`, which has the number `at`.
    fn shorten(&self, at: StepId, step: &Step) -> Result<Option<Step>> {
        let answered = self.tables.row_counts.answer(self.conn, at, step)?;
        Ok(self.tables.candidates.narrow(self.conn, at, step)?.or(answered))
    }

    /// Moves the rows of a table to a twin. The helper indexes on them go there too.
    fn retire(&mut self, object: ObjectId, name: &str) -> Result<(), DbError> {
        let (conn, twin) = (self.conn, format!("{}old{object}", self.tables.prefix));
        let is_ours = |index: &Object| index.name.starts_with(&self.tables.prefix);
        if retire(conn, name, &twin, &self.heirs, self.hiding.hidden.as_mut())? {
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
        &mut self,
        ledger: &mut Ledger,
        step: &Step,
        operations: &[(usize, &Operation)],
        highest: &[Vec<i64>],
    ) -> Result<bool> {
        let (conn, plan) = (self.conn, self.file.plan);
        let is_kept = |object: ObjectId| !plan.computed.contains(&object) && !plan.is_small(object);
        let is_computed = operations.iter().any(|(_, one)| plan.is_computed(one));
        for (number, operation) in operations {
            let ours = format!("{}index{number}", self.tables.prefix);
            match &operation.role {
                Role::Define { object, .. } if is_computed => {
                    let created = plan.objects[*object]
                        .is_temporary
                        .then(|| operation.sql.replacen("CREATE", "CREATE TEMP", 1));
                    let name = &step.sql.clauses().table;
                    match created.filter(|_| step.statement.temporary == Temporary::Target) {
                        Some(sql) => run_to_end(conn, &sql).doing(WHAT)?,
                        None => {
                            statement::change_schema(conn, ledger, step, Some(name), &|conn| {
                                run_to_end(conn, &operation.sql)
                            })?;
                        }
                    }
                }
                Role::Rows(rows) if is_computed => {
                    rows.counters.iter().zip(&highest[*number]).try_for_each(|(counter, id)| {
                        autoincrement::raise(conn, plan, counter, *id)
                    })?;
                }
                Role::CreateIndex { object, name, .. }
                    if is_kept(*object) && Object::named(conn, &ours)?.is_some() =>
                {
                    return self
                        .rename_index(ledger, step, &ours, name, stored_index(&operation.sql, ""))
                        .map(|()| true);
                }
                Role::DropIndex { object, name }
                    if is_kept(*object) && plan.objects[*object].source.is_some() =>
                {
                    let Some(index) = Object::named(conn, name)? else { continue };
                    let twin = Index::read(conn, &index.table, &index)?.twin(&ours, &index.table);
                    return self.rename_index(ledger, step, name, &ours, twin.sql).map(|()| true);
                }
                Role::DropTable { object }
                    if step.ddl().is_some() && plan.objects[*object].former_name.is_some() =>
                {
                    let one = &plan.objects[*object];
                    if matches!(one.kind, Kind::Foreign | Kind::Search(_)) {
                        search_index::retire(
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
        from: &str,
        to: &str,
        sql: String,
    ) -> Result<()> {
        let index = Object::named(self.conn, from)?.map(|index| Object {
            name: to.into(),
            sql: Some(sql),
            ..index
        });
        statement::change_schema(self.conn, ledger, step, None, &|_| Ok(()))?;
        db::statistics::delete(self.conn, "idx = ?1 COLLATE NOCASE", from)?;
        Ok(schema::write(self.conn, &Vec::from_iter(index))?)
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
                    rows.extend(search_index::exchanged(conn, copy_table)?);
                }
            }
        }
        if rows.is_empty() {
            return Ok(());
        }
        schema::write(conn, &rows)?;
        search_index::drop_exchanged(conn, &self.tables.copies)?;
        self.tables.copies.iter().try_for_each(|copy_table| self.move_helpers(copy_table))?;
        self.tables.copies.iter().try_for_each(|copy_table| {
            // A search index would read its content table, which the file may have renamed or dropped.
            let inner =
                if matches!(copy_table.copy.layout, CopyLayout::Search(_)) { "_data" } else { "" };
            let table = ident(&format!("{}{inner}", copy_table.copy.name));
            conn.has(WHAT, &format!("SELECT 1 FROM main.{table}"), []).map(drop)
        })
    }

    /// Lets the helper indexes of a copy follow its rows, until they are dropped.
    fn move_helpers(&self, copy_table: &CopyTable<'_>) -> Result<(), DbError> {
        let (conn, table) = (self.conn, &copy_table.copy.name);
        let is_helper =
            |index: &Object| index.name.starts_with(&format!("{}helper", self.tables.prefix));
        for helper in Object::of_table(conn, &copy_table.name)?.into_iter().filter(is_helper) {
            let sql = Index::read(conn, &copy_table.name, &helper)?.twin(&helper.name, table).sql;
            schema::write_last(conn, &[Object { table: table.clone(), sql: Some(sql), ..helper }])?;
        }
        Ok(())
    }
}

/// A switch while its substitute runs.
struct Substituted<'a, 's> {
    switch: &'a mut Switch<'s>,
    highest: &'a [Vec<i64>],
}

impl Prepared for Substituted<'_, '_> {
    fn replace(&mut self, ledger: &mut Ledger, step: &Step) -> Result<bool> {
        let PlannedFile { plan, steps, .. } = self.switch.file;
        // Further steps with this position change cr-sqlite's tables.
        let own = StepId::enumerate(steps).find(|(_, own)| own.position == step.position);
        let Some((at, _)) = own else { return Ok(false) };
        *self.switch.running = at;
        let operations = plan.operations.iter().enumerate().filter(|(_, one)| one.step == at);
        self.switch.replace_step(ledger, step, &operations.collect::<Vec<_>>(), self.highest)
    }

    fn adopt_index(&self, sql: &str) -> Result<()> {
        let Switch { conn, tables, file, .. } = &*self.switch;
        for (number, operation) in file.plan.operations.iter().enumerate() {
            let ours = format!("{}index{number}", tables.prefix);
            if let Role::CreateIndex { name, .. } = &operation.role
                && sql.starts_with(file.steps[operation.step].statement.text.as_str())
                && Object::named(conn, name)?.is_none()
                && let Some(built) = Object::named(conn, &ours)?
            {
                db::statistics::delete(conn, "idx = ?1", &ours)?;
                let index = Object { name: name.clone(), sql: Some(sql.to_owned()), ..built };
                return Ok(schema::write(conn, &[index])?);
            }
        }
        Ok(())
    }
}
