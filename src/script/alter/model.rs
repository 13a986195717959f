//! The *model* of a locked step: plain SQL that leaves the same rows, in cr-sqlite's tables too.
//! It only runs in private databases.

use std::collections::BTreeMap;
use std::path::Path;

use rusqlite::Connection;

use super::assumption::Assumption;
use super::numbering::Numbering;
use super::{Change, ChangeKind, original_name};
use crate::db::crdt::crsqlite::{CrTable, follow, stamp};
use crate::db::{DbError, KeyKind, Table};
use crate::job::error::Result;
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::runner::{Runner, replicated};
use crate::statement::analyse::rehearse::{Step, copy_schema, rehearse};
use crate::statement::ledger::Ledger;

/// Later jobs go through all key numbers up to the highest, so these must not be much sparser than
/// the rows.
const NUMBERS_PER_ROW_MAX: u64 = 16;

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
}

impl<'c> Model<'c> {
    pub fn new(runner: &Runner<'_, '_>, changes: &'c [Change], variant: Variant) -> Result<Self> {
        let conn = runner.job.conn();
        let mut model = Self::default();
        let mut dropped: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (at, change) in changes.iter().enumerate() {
            let earlier = &changes[..at];
            let mut statements = match &change.kind {
                ChangeKind::Schema { sql, .. } => vec![sql.clone()],
                ChangeKind::AsCrr(table) => model.stamping_sql(runner, table, variant)?,
                ChangeKind::AsTable(table) => CrTable::named(table).drop_sql().to_vec(),
            };
            match change.ddl() {
                Some(Ddl::RenameColumn { table, from, to })
                    if !is_key(conn, earlier, table, from)? =>
                {
                    statements.push(follow::rename_records_sql(table, from, to));
                }
                Some(Ddl::DropColumn { table, column }) => {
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

    /// Its steps. Each has the line and the position of the file's statement.
    pub fn rehearse(&self, runner: &Runner<'_, '_>) -> Result<Vec<Step>> {
        let conn = runner.job.conn();
        let options = runner.job.options;
        let texts: Vec<&str> = self.statements.iter().map(|(_, sql)| sql.as_str()).collect();
        let file = Migration::parse(&texts.join("\n;\n"), Path::new("alter.sql"))?;
        let mut scratch = copy_schema(conn, &runner.ledger.equipment(options))?;
        let mut steps = rehearse(&mut scratch, &file, &Ledger::new(conn)?, options)?;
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
            if own.eq_ignore_ascii_case(table)
                && added.eq_ignore_ascii_case(&original_name(&earlier[at..], table, column)))
    };
    let is_new = earlier.iter().enumerate().any(is_added);
    Ok(!is_new && follow::is_key(conn, table, &original_name(earlier, table, column))?)
}
