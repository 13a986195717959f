//! Hides the copies, the logs and the retired tables from a series of statements that renames many tables.
//!
//! For each rename, `SQLite` parses the whole schema three times. A cut-over adds three tables for each one that it rebuilds,
//! so those would take most of the time under the lock. Any statement that may read rows sees the complete schema.

use rusqlite::Connection;

use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::tables::CutoverTables;
use crate::db::DbError;
use crate::job::btree::schema::Hidden;
use crate::job::thresholds::thresholds;
use crate::lineage::Kind;
use crate::lineage::index_types::StepId;
use crate::migration::script::Ddl;

pub(super) struct Hiding {
    /// For each step, whether the tables are hidden from it.
    steps: Vec<bool>,
    pub hidden: Option<Hidden>,
}

impl Hiding {
    pub fn new(PlannedFile { plan, steps, .. }: PlannedFile<'_>) -> Self {
        let is_ordinary = !plan.copies.is_empty()
            && plan.objects.iter().all(|one| matches!(one.kind, Kind::Table | Kind::Internal));
        let all: Vec<_> = StepId::enumerate(steps)
            .map(|(at, step)| (step, step.ddl().is_some() || plan.computes_step(at)))
            .collect();
        let mut steps = Vec::new();
        for series in all.chunk_by(|(_, one), (_, next)| one == next) {
            let renames = series
                .iter()
                .filter(|(step, _)| matches!(step.ddl(), Some(Ddl::RenameTable { .. })));
            let hides = is_ordinary && renames.count() >= thresholds().hiding_renames;
            steps.extend(std::iter::repeat_n(hides, series.len()));
        }
        Self { steps, hidden: None }
    }

    /// Hides or restores the tables, as `step` needs them.
    pub fn prepare_step(
        &mut self,
        conn: &Connection,
        tables: &CutoverTables<'_>,
        step: StepId,
    ) -> Result<(), DbError> {
        if !self.steps[step.index()] {
            return self.restore(conn);
        }
        if self.hidden.is_none() {
            let copies = tables.copies.iter().map(|copy_table| copy_table.name.as_str());
            let names = copies.chain(tables.logs.iter().map(|log| log.name.as_str()));
            self.hidden = Hidden::begin(conn, &names.collect())?;
        }
        Ok(())
    }

    pub fn restore(&mut self, conn: &Connection) -> Result<(), DbError> {
        self.hidden.take().map_or(Ok(()), |hidden| hidden.restore(conn))
    }
}
