//! Keeps what the user's functions have answered for a prepared cut-over, so that a later proof need not pay for the calls
//! again, and gets the same values.
//!
//! The table `answers` has the blocks of [`crate::function::Remembered::take_unsaved`].

use crate::db::{self, Doing, Sql};
use crate::job::error::Result;
use crate::script::cutover::run::Cutover;

const WHAT: &str = "keep the answers of functions";

impl Cutover<'_, '_, '_> {
    fn answers_table(&self) -> String {
        format!("{}answers", self.tables.prefix)
    }

    /// Whether a proof would call the user's functions again for rows that an earlier run has computed.
    pub fn lacks_answers(&self) -> bool {
        self.is_continued
            && !self.state().has_answers
            && self.slices.steps.iter().any(|step| step.calls_functions)
    }

    /// Stores the answers that this run has got, unless those of an earlier run are lost.
    pub fn save_answers(&mut self) -> Result<()> {
        if self.lacks_answers() {
            return Ok(());
        }
        let table = self.answers_table();
        while let Some(block) = self.slices.functions.take_unsaved()? {
            self.paced(|conn| {
                conn.execute_batch(&format!("CREATE TABLE IF NOT EXISTS {table} (data)"))
                    .doing(WHAT)?;
                Ok(conn.run(WHAT, &format!("INSERT INTO {table} VALUES (?1)"), [block])?)
            })?;
        }
        self.update(|state| state.has_answers = true)
    }

    /// Reads the answers of earlier runs. From then on this run has, or will ask for, all answers.
    pub fn restore_answers(&mut self) -> Result<()> {
        let table = self.answers_table();
        if !std::mem::take(&mut self.is_continued)
            || !db::has_table(self.runner.job.conn(), &table)?
        {
            return Ok(());
        }
        let (sql, mut last) =
            (format!("SELECT rowid, data FROM {table} WHERE rowid > ?1 ORDER BY rowid"), 0_i64);
        while let Some((rowid, block)) =
            self.runner
                .job
                .conn()
                .first(WHAT, &sql, [last], |row| <(i64, Vec<u8>)>::try_from(row))?
        {
            self.slices.functions.restore(&block)?;
            self.runner.job.wait_while_paused()?;
            last = rowid;
        }
        Ok(())
    }
}
