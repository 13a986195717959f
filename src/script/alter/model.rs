//! The *model* of a locked step: plain SQL that leaves the same rows, in cr-sqlite's tables too.
//! It only runs in private databases.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::Connection;

use super::assumption::Assumption;
use super::numbering::Numbering;
use super::{Change, ChangeKind, original_name};
use crate::analyse::rehearse::{Step, copy_schema, rehearse, statements};
use crate::db::crdt::crsqlite::{CrTable, commit, follow, stamp};
use crate::db::quote::ident;
use crate::db::{DbError, KeyKind, Table};
use crate::job::error::{Result, RunError};
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::runner::{Runner, replicated};
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// Later jobs go through all key numbers up to the highest, so these must not be much sparser than
/// the rows.
const NUMBERS_PER_ROW_MAX: u64 = 16;

/// A table of the model, and its constraint, which refuses a row for each one that needs a stamp.
const STAMPS: &str = "__dotfill_stamps";

/// Whether a model has failed because the locked step would stamp a value.
pub(super) fn has_found_stamp(error: &RunError) -> bool {
    error.is_of_statement() && error.to_string().contains(STAMPS)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Variant {
    /// It relies on assumptions that hold for most tables. A drop then treats each clock row by
    /// itself, so its copy is made of pages, on all cores.
    Quick,
    General,
}

#[derive(Default)]
pub(super) struct Model<'c> {
    statements: Vec<(&'c Change, String)>,
    pub assumptions: Vec<Assumption>,
    /// The tables of dotfill's that its statements read.
    pub numberings: Vec<Numbering>,
    /// Why it is incomplete, as a clause that follows "because".
    pub obstacle: Option<String>,
}

impl<'c> Model<'c> {
    pub fn new(runner: &Runner<'_, '_>, changes: &'c [Change], variant: Variant) -> Result<Self> {
        let conn = runner.job.conn();
        let mut model = Self::default();
        let mut dropped: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (at, change) in changes.iter().enumerate() {
            let earlier = &changes[..at];
            let mut statements = match &change.kind {
                ChangeKind::Schema { sql, .. } | ChangeKind::Rows { sql, .. } => vec![sql.clone()],
                ChangeKind::Commit(table) => model.commit_sql(runner, table)?,
                ChangeKind::AsCrr(table) => model.stamping_sql(runner, table, variant)?,
                ChangeKind::AsTable(table) => CrTable::named(table).drop_sql().to_vec(),
            };
            match change.ddl() {
                Some(Ddl::RenameColumn { table, from, to })
                    if CrTable::exists(conn, table)? && !is_key(conn, earlier, table, from)? =>
                {
                    statements.push(follow::rename_records_sql(table, from, to));
                }
                Some(Ddl::DropColumn { table, column }) if CrTable::exists(conn, table)? => {
                    if variant == Variant::Quick {
                        let columns = dropped.entry(table.to_ascii_lowercase()).or_default();
                        columns.push(original_name(earlier, table, column));
                    } else {
                        statements.push(follow::keep_last_records_sql(table, column));
                    }
                    statements.push(follow::delete_records_sql(table, column));
                }
                _ => {}
            }
            model.statements.extend(statements.into_iter().map(|sql| (change, sql)));
        }
        for (table, columns) in dropped {
            model.assumptions.push(Assumption::other_records(conn, &table, columns)?);
        }
        Ok(model)
    }

    /// The statements that create and fill cr-sqlite's tables for the table `name`.
    fn stamping_sql(
        &mut self,
        runner: &Runner<'_, '_>,
        name: &str,
        variant: Variant,
    ) -> Result<Vec<String>> {
        let conn = runner.job.conn();
        let table = Table::read(conn, name)?;
        let cr = CrTable::named(name);
        let mut statements = replicated::clock_definitions(conn, runner.job.options, name)?;
        if variant == Variant::Quick && table.key_kind != KeyKind::WithoutRowid {
            statements.extend(stamp::fill_sql(&cr, &table, &table.sql(), &table.scan.columns()));
            let highest = table.count_rows(conn)?.max(1 << 16) * NUMBERS_PER_ROW_MAX;
            self.assumptions.push(Assumption::rowids_up_to(table, highest));
        } else {
            let numbering = Numbering::new(&runner.ledger, table.clone());
            statements.extend(stamp::fill_sql(&cr, &table, &numbering.rows_sql(), "_rowid_"));
            self.numberings.push(numbering);
        }
        Ok(statements)
    }

    /// The statements that do what the extension's commit does, and fail where that would stamp.
    fn commit_sql(&mut self, runner: &Runner<'_, '_>, name: &str) -> Result<Vec<String>> {
        let mut scratch =
            copy_schema(runner.job.conn(), &runner.ledger.equipment(runner.job.options))?;
        self.rehearse_on(runner, &mut scratch)?;
        let table = Table::read(&scratch, name)?;
        let has_its_key = |known: Table| {
            let is_known =
                |name: &SqlName| known.columns.iter().any(|one| one.name.as_str() == name.as_str());
            known.columns.len() == table.key.len() + 1
                && table.key.iter().all(|key| is_known(&key.name))
        };
        if !Table::read_to_index(&scratch, &CrTable::keys_name(name)).is_ok_and(has_its_key) {
            self.obstacle = Some(format!("the alter changes the primary key of {}", ident(name)));
            return Ok(Vec::new());
        }
        let check = [
            format!("CREATE TABLE {STAMPS} (stamp CONSTRAINT {STAMPS} CHECK (0))"),
            format!("INSERT INTO {STAMPS} {}", commit::stamped_rows_sql(&table)),
            format!("DROP TABLE {STAMPS}"),
        ];
        Ok(commit::compaction_sql(&table).into_iter().chain(check).collect())
    }

    /// Its steps. Each has the line and the position of the file's statement.
    pub fn rehearse(&self, runner: &Runner<'_, '_>) -> Result<Vec<Step>> {
        let equipment = runner.ledger.equipment(runner.job.options);
        self.rehearse_on(runner, &mut copy_schema(runner.job.conn(), &equipment)?)
    }

    fn rehearse_on(&self, runner: &Runner<'_, '_>, scratch: &mut Connection) -> Result<Vec<Step>> {
        let texts: Vec<&str> = self.statements.iter().map(|(_, sql)| sql.as_str()).collect();
        let file = Migration::parse(&texts.join("\n;\n"), Path::new("alter.sql"))?;
        // The pragmas of the user's file apply to its statements.
        let originals = statements(runner.job.migration);
        let mut causes = self.statements.iter().map(|(change, _)| originals.get(change.position));
        let file = file.retaining(|statement| {
            if let Some(original) = causes.next().flatten() {
                statement.foreign_keys = original.foreign_keys;
                statement.legacy_alter_table = original.legacy_alter_table;
                statement.settings.clone_from(&original.settings);
            }
            true
        });
        let mut ledger = Ledger::new(runner.job.conn())?;
        ledger.settings.foreign_keys = runner.ledger.settings.foreign_keys;
        let mut steps = rehearse(scratch, &file, ledger.start(), runner.job.options)?;
        for (step, (change, _)) in steps.iter_mut().zip(&self.statements) {
            step.position = change.position;
            step.statement.line = change.line;
        }
        Ok(steps)
    }
}

/// Whether `column` is part of the key after the `earlier` changes. It has no clock rows then.
pub(super) fn is_key(
    conn: &Connection,
    earlier: &[Change],
    table: &str,
    column: &str,
) -> Result<bool, DbError> {
    let is_added = |(at, change): (usize, &Change)| {
        matches!(change.ddl(), Some(Ddl::AddColumn { table: own, column: added })
            if own == table
                && added == original_name(&earlier[at..], table, column))
    };
    let is_new = earlier.iter().enumerate().any(is_added);
    Ok(!is_new && follow::is_key(conn, table, &original_name(earlier, table, column))?)
}
