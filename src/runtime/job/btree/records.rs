//! The external sort of [`super::runs`] for the records of a table without rowids.

use std::path::Path;

use super::entry::{Encoding, Form, KeyFacts};
use super::order::RowOrder;
use super::runs::{Merge, Runs, SortedRuns, divide};
use crate::db::DbError;
use crate::job::error::Result;
use crate::job::thresholds::thresholds;

/// Takes one record.
type Push<'p> = &'p mut dyn FnMut(&[u8]);

pub struct SortedRecords<'s> {
    order: &'s RowOrder,
    folder: &'s Path,
    runs: [SortedRuns; 1],
}

impl RowOrder {
    /// Sorts the records that `more` pushes, until it returns false. Those that do not fit into memory go to `folder`.
    pub fn sort<'s>(
        &'s self,
        folder: &'s Path,
        more: &mut dyn FnMut(Push<'_>) -> Result<bool>,
    ) -> Result<SortedRecords<'s>> {
        let failed = DbError::io(folder, "write the sorted rows of a table");
        let push_key = |record: &[u8], key: &mut Vec<u8>| self.push_record_key(record, key);
        let mut runs = Runs::new(folder, &push_key);
        while more(&mut |record| runs.push(record))? {
            if runs.memory() > thresholds().run_bytes {
                runs.spill().map_err(&failed)?;
            }
        }
        Ok(SortedRecords { order: self, folder, runs: [runs.finish().map_err(&failed)?] })
    }

    fn push_record_key(&self, record: &[u8], key: &mut Vec<u8>) -> KeyFacts {
        Encoding::Utf8.push_key(&self.key, 0, Form::Record, record, key)
    }
}

impl SortedRecords<'_> {
    /// Shows `visit` the records in their order. Stops before one that has the key of another, and then returns false.
    pub fn visit(&self, visit: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<bool> {
        let failed = DbError::io(self.folder, "read the sorted rows of a table");
        let push_key = |record: &[u8], key: &mut Vec<u8>| self.order.push_record_key(record, key);
        let mut previous = Vec::new();
        for bucket in divide(&self.runs, usize::MAX) {
            let mut merge = Merge::new(&self.runs, &bucket, &push_key).map_err(&failed)?;
            while let Some(merged) = merge.peek() {
                if *merged.key <= *previous {
                    return Ok(false);
                }
                merged.key.clone_into(&mut previous);
                visit(merged.entry)?;
                merge.advance().map_err(&failed)?;
            }
        }
        Ok(true)
    }
}
