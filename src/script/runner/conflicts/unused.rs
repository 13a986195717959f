//! Finds the columns whose changes need no mark, because the file neither reads nor writes them.
//!
//! Such a change commutes with every statement, so it counts as made before the file began. That is
//! known only for the statements that this module lists. Any other may depend on every cell.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::rules::RowStates;
use super::write_log::label;
use crate::analyse::rehearse::{How, Step, statements};
use crate::analyse::{Batched, Verb};
use crate::db::DbError;
use crate::db::replace::Collisions;
use crate::migration::script::Ddl;
use crate::runner::Runner;
use crate::statement::ledger::reserved::is_reserved;

/// The longest file that is examined. The work for each statement grows with the file.
const STATEMENTS_MAX: usize = 32;
const TEXT_BYTES_MAX: usize = 32 << 10;

/// The labels of the unused columns, by table.
pub(super) type UnusedColumns = BTreeMap<String, BTreeSet<String>>;

impl Runner<'_, '_> {
    /// Chooses the notes that are discarded while the first of `steps` runs. `steps` are all
    /// statements that are left, and `is_purge` says that the first one is a purge by itself.
    pub fn ignore_unused_columns(&mut self, steps: &[Step], is_purge: bool) -> Result<(), DbError> {
        self.drain.mark_all_columns();
        let conn = self.job.conn();
        let file = statements(self.job.migration);
        // An earlier run may have left blocks whose verification compares whole rows.
        if self.ledger.settings.follows
            || file.len() > STATEMENTS_MAX
            || self.job.migration.text.len() > TEXT_BYTES_MAX
            || !is_purge && self.ledger.verified < self.ledger.last_record(conn)?
        {
            return Ok(());
        }
        for marks in &self.marks {
            let mut numbered = steps.iter().enumerate();
            if !numbered.all(|(at, step)| uses_only_its_columns(step, marks, is_purge && at == 0)) {
                continue;
            }
            let used = find_used_labels(conn, steps, marks)?;
            let names = marks.table.stored_columns().map(|column| column.name.as_str());
            // The text also has the columns that finished statements have set.
            let unnamed = names.filter(|name| {
                !is_reserved(name) && !file.iter().any(|one| one.text.mentions(&[name]))
            });
            let unused = unnamed.map(label).filter(|column| !used.contains(column));
            self.drain.unused.insert(marks.table.name.to_string(), unused.collect());
        }
        Ok(())
    }
}

/// Whether `step` treats a row of this table the same, whichever other cells have changed.
fn uses_only_its_columns(step: &Step, marks: &RowStates, is_purge: bool) -> bool {
    match &step.how {
        _ if step.rebuild.is_some() => false,
        How::Afterwards => true,
        How::Plain { .. } => matches!(step.ddl(), Some(Ddl::Create { .. } | Ddl::AddColumn { .. })),
        How::Batched { batched, .. } => {
            let is_table = |name: &str| name == marks.table.name;
            let is_target = is_table(&batched.clauses.table);
            writes_only_its_rows(batched)
                && match batched.verb {
                    Verb::Update => !batched.moves_rows(),
                    Verb::Insert => !is_target,
                    Verb::Delete if is_purge => marks.write_log.read.is_none(),
                    Verb::Delete => {
                        !is_target && !batched.other_reads.keys().any(|name| is_table(name))
                    }
                }
        }
    }
}

fn writes_only_its_rows(batched: &Batched) -> bool {
    batched.effects.triggers.is_empty()
        && batched.writes().count() == 1
        && !batched.may_replace()
        && !batched.defers_foreign_keys
}

/// The columns that the file reads, that identify a row, or by which two rows can collide.
fn find_used_labels(
    conn: &Connection,
    steps: &[Step],
    RowStates { table, write_log, .. }: &RowStates,
) -> Result<BTreeSet<String>, DbError> {
    let mut names = Collisions::all(conn, table)?.columns().to_vec();
    names.extend(table.key.iter().map(|key| key.name.to_string()));
    for step in steps {
        names.extend(step.reads().remove(table.name.as_str()).unwrap_or_default());
    }
    names.extend(table.with_bases(&names));
    let read_earlier = write_log.read.iter().flatten().cloned();
    Ok(names.iter().map(|name| label(name)).chain(read_earlier).collect())
}
