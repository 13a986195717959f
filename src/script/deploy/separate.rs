//! Takes the newest file out of a finished group, with its share of the undo log. It can then be
//! rolled back like any file, beside the application, while the earlier files stay applied.
//!
//! The log has only the rows before and after the group. The state before the newest file is known
//! if the earlier ones write no rows, or if it writes only new tables and columns that they do not.
//!
//! The file must not rename anything or alter a constraint. Its rollback leaves and lists a row if
//! it cannot tell which of the group's cells the application has changed.

use rusqlite::Connection;

use super::entries::divide_entries;
use crate::analyse::Verb;
use crate::analyse::rehearse::statements;
use crate::cutover::{self, Moved};
use crate::db::{DbError, Doing, Sql};
use crate::group::{ColumnName, Columns};
use crate::job::Job;
use crate::job::btree::{self, schema, twin};
use crate::job::error::{Result, RunError};
use crate::job::state::proof::Proof;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, Statement};
use crate::rollback::look_at_later_writes;
use crate::runner::Runner;
use crate::runner::log::block::{Block, Shape};
use crate::statement::history;
use crate::statement::ledger::cutover::prefix;
use crate::statement::ledger::{Ledger, Record, UNDO_COLUMNS};
use crate::text::clauses::Body;
use crate::way::Recorded;

const WHAT: &str = "take a file out of its group";

/// What only the newest file of a group has written.
pub struct Share {
    /// The position of its first statement.
    start: i64,
    has_all_rows: bool,
    /// The columns that it adds, and the rows of the tables that it creates.
    created: Columns,
    /// Those, and the columns that earlier files only add for it.
    own: Columns,
}

impl Share {
    /// `None` unless the state before the newest file of `group` is known.
    pub fn find(conn: &Connection, group: &Migration) -> Result<Option<Self>> {
        let Some(ledger) = super::undoable_switch(conn, group)? else { return Ok(None) };
        let keeps_keys = Moved::all(conn, group.id.as_str(), &ledger)?.is_empty();
        Ok(Self::of_statements(group).filter(|_| keeps_keys))
    }

    fn of_statements(group: &Migration) -> Option<Self> {
        let (earlier, newest) = statements(group).split_at(group.members().last()?.positions.start);
        let has_all_rows = earlier.iter().all(|one| one.action != Action::Rows);
        let created: Columns = newest.iter().filter_map(creation).collect();
        let mut own = created.clone();
        for statement in newest {
            let clauses = statement.text.clauses();
            let is_own = has_all_rows || created.contains(&ColumnName::rows_of(&clauses.table));
            match (&statement.action, &clauses.body) {
                (Action::Rows, _) if is_own => {}
                (Action::Rows, Body::Update { sets, .. }) if !clauses.replaces() => {
                    let columns = sets.iter().flat_map(|set| &set.columns);
                    own.extend(columns.map(|column| ColumnName::new(&clauses.table, column)));
                }
                (Action::Schema(Ddl::Drop { kind, .. }), _) if kind != "table" => {}
                (
                    Action::Schema(Ddl::Create { .. } | Ddl::AddColumn { .. })
                    | Action::Header(_)
                    | Action::Afterwards(_)
                    | Action::Other,
                    _,
                ) => {}
                _ => return None,
            }
        }
        let is_known = own.difference(&created).all(|name| is_only_added(name, earlier));
        is_known.then_some(Self {
            start: earlier.len().try_into().ok()?,
            has_all_rows,
            created,
            own,
        })
    }

    /// Hands the undo log of the job's group to its newest file and to `rest`, which stands for the
    /// others. The group then has nothing left, and counts as rolled back.
    pub fn separate(&self, job: &mut Job<'_>, rest: &Migration) -> Result<()> {
        let (id, group) = (job.id(), job.migration);
        // Another process may have been first.
        let is_finished = job.phase()? == Some(Phase::Following);
        let ledger = Ledger::read(job.conn(), id)?.filter(|_| is_finished);
        let Some((ledger, newest)) = ledger.zip(group.members().last()) else { return Ok(()) };
        history::check_roll_back(job)?;
        let mut runner = Runner::new(job, ledger)?;
        look_at_later_writes(&mut runner, Some(Phase::Following))?;
        // With that prefix, whatever ends the cut-over also removes what a kill has left of these.
        let logs = ["newest", "others"].map(|name| prefix(runner.ledger.n) + name);
        runner.retry_on_schema_change(|runner| {
            cutover::complete_log(runner)?;
            self.divide_log(runner, &logs)?;
            let moved = runner.transact(|conn, ledger| {
                self.hand_over(conn, id, ledger, [&newest.file, rest], &logs)?;
                Ok(MigrationRow::set_phase(conn, id, Phase::RolledBack, None)?)
            });
            moved.map(drop)
        })?;
        logs.iter().try_for_each(|log| btree::drop_table(runner.job, log))
    }

    /// Fills two new `logs`, for the newest file and for the others, with one record at a time.
    fn divide_log(&self, runner: &mut Runner<'_, '_>, logs: &[String; 2]) -> Result<()> {
        let job = &mut *runner.job;
        for log in logs {
            btree::drop_table(job, log)?;
            let create = format!("CREATE TABLE {log} ({UNDO_COLUMNS})");
            btree::transact(job, |conn, _| Ok(conn.execute_batch(&create).doing(WHAT)?))?;
        }
        for number in 1..=runner.ledger.last_record(job.conn())? {
            let record = runner.ledger.record(job.conn(), number)?;
            let record = record.filter(|record| record.data.is_some()).ok_or_else(|| {
                RunError::refused(job.id(), "its undo log is damaged", "restore a backup")
            })?;
            let parts = self.divide(job.conn(), job.migration, &record)?;
            let positions = [record.position - self.start, record.position.min(self.start - 1)];
            let kind = if record.is_rows { "rows" } else { "schema" };
            btree::transact(job, |conn, _| {
                for ((log, data), position) in logs.iter().zip(parts).zip(positions) {
                    let Some(data) = data else { continue };
                    let position = usize::try_from(position).unwrap_or(0);
                    Ledger::append_to(conn, log, position, record.foreign_keys, kind, &data)?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The data of a record for the newest file, and for the others.
    fn divide(
        &self,
        conn: &Connection,
        group: &Migration,
        record: &Record,
    ) -> Result<[Option<Vec<u8>>; 2], DbError> {
        let is_late = record.position >= self.start;
        let whole = |is_own: bool| [is_own, !is_own].map(|has| record.data.clone().filter(|_| has));
        let block = record.data.as_deref().filter(|_| record.is_rows).and_then(Block::decode);
        let Some(block) = block else { return Ok(whole(is_late)) };

        let own = if is_late { &self.own } else { &self.created };
        let has = |shape: &Shape, name: &str| own.contains(&ColumnName::new(&shape.table, name));
        let is_own = |shape: &Shape| {
            has(shape, "")
                || shape.verb == Verb::Update && shape.columns.iter().all(|name| has(shape, name))
        };
        let is_mixed =
            |shape: &Shape| shape.guards.iter().chain(&shape.columns).any(|name| has(shape, name));
        if self.has_all_rows || is_late && block.used_shapes().all(is_own) {
            return Ok(whole(true));
        }
        if !block.used_shapes().any(is_mixed) {
            return Ok(whole(false));
        }
        let mut parts = [Block::default(), Block::default()];
        for (number, shape) in block.shapes.iter().enumerate() {
            divide_entries(
                conn,
                (&block, number),
                statements(group),
                |name| has(shape, name),
                &mut parts,
            )?;
        }
        let [ours, theirs] =
            parts.map(|part| (!part.entries.is_empty()).then(|| part.encode(true)));
        Ok([ours.transpose()?, theirs.transpose()?])
    }

    /// Replaces the ledger of the group `id` by two. Each keeps its place among the other files.
    fn hand_over(
        &self,
        conn: &Connection,
        id: &str,
        group: &Ledger,
        [newest, rest]: [&Migration; 2],
        [ours, theirs]: &[String; 2],
    ) -> Result<(), DbError> {
        let (start, proof) = (self.start, Proof::read(conn, id)?);
        let mut own = group.clone();
        own.n = conn.value(
            WHAT,
            "SELECT n FROM _dotfill_scripts WHERE migration = ?1",
            [newest.id.as_str()],
        )?;
        own.undo.had_parents.iter_mut().for_each(|position| *position -= start);
        own.undo.created.clear();
        own.create_tables(conn)?;
        let sql = "UPDATE _dotfill_changes SET migration = iif(position < ?4, ?2, ?3), \
                   position = position - iif(position < ?4, 0, ?4) WHERE migration = ?1";
        conn.run(WHAT, sql, (id, rest.id.as_str(), newest.id.as_str(), start))?;
        if self.has_all_rows {
            let (from, to) = (group.table("left"), own.table("left"));
            let sql = format!("INSERT INTO {to} SELECT * FROM {from}; DELETE FROM {from}");
            conn.execute_batch(&sql).doing(WHAT)?;
            group.hand_notes_to(conn, &own)?;
        }

        Ledger::read(conn, rest.id.as_str())?.map_or(Ok(()), |closed| closed.remove(conn))?;
        if Phase::of(conn, rest.id.as_str())?.is_none() {
            MigrationRow::insert(conn, rest.id.as_str(), &rest.digest, &rest.text, Phase::Filling)?;
        }
        let sql = "UPDATE _dotfill_scripts SET migration = ?2 WHERE migration = ?1";
        conn.run(WHAT, sql, (id, rest.id.as_str()))?;
        crate::statement::ledger::stored::rename_group(conn, id, rest.id.as_str())?;

        for (file, mut ledger, log) in [(newest, own, ours), (rest, group.clone(), theirs)] {
            schema::write(conn, &twin::swapped(conn, &ledger.table("undo"), log)?)?;
            ledger.done = statements(file).iter().map(|one| one.digest.clone()).collect();
            ledger.verified = ledger.last_record(conn)?;
            if let Some(way) = &mut ledger.way {
                *way = Recorded::of_file(way.way, "it took effect in a group");
            }
            ledger.save(conn)?;
            let mut proof = Proof { digest: ledger.summarise_log(conn)?.0, ..proof.clone() };
            proof.save(conn, file.id.as_str(), Phase::Following)?;
        }
        Ok(())
    }
}

/// The column, or the rows of the table, that a statement is known to create.
fn creation(statement: &Statement) -> Option<ColumnName> {
    let sql = &statement.text;
    match &statement.action {
        _ if sql.has_phrase("if not exists") => None,
        Action::Schema(Ddl::AddColumn { table, column }) => Some(ColumnName::new(table, column)),
        Action::Schema(Ddl::Create { kind, name }) if kind == "table" => {
            Some(ColumnName::rows_of(name))
        }
        Action::Rows if sql.tokens().is(0, "create") => {
            Some(ColumnName::rows_of(&sql.clauses().table))
        }
        _ => None,
    }
}

/// Whether the `earlier` statements add a column, and leave its default in every row.
fn is_only_added(name: &ColumnName, earlier: &[Statement]) -> bool {
    let leaves_default = |one: &Statement| {
        let tokens = one.text.tokens();
        let names_its_columns =
            tokens.is_any(0, "update delete") || tokens.is(0, "alter") && creation(one).is_some();
        tokens.is(1, "index")
            || !one.text.mentions(&[if names_its_columns { &name.column } else { &name.table }])
    };
    let added = earlier.iter().rposition(|one| creation(one).as_ref() == Some(name));
    added.is_some_and(|at| earlier[at + 1..].iter().all(leaves_default))
}
