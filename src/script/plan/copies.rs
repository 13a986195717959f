//! Corrects the estimate of the bytes written where tables are copied: in a cut-over, and in a rebuild.

use super::sample::{Sample, indexed_table};
use super::written::by_copy;
use crate::db::DbError;
use crate::derived::plan::StatementPlan;
use crate::migration::script::Ddl;
use crate::script::analyse::rehearse::Step;

/// Gives the statement that fills a copy the bytes of that copy, and the others that write it none. `sample` is as the
/// file leaves it. Unless the file `cuts_over`, only its rebuilds copy.
pub(super) fn charge_copies(
    sample: &Sample,
    (steps, planned): (&[Step], &mut [StatementPlan]),
    cuts_over: bool,
) -> Result<(), DbError> {
    // The present name of each copy, and the number of the first step that writes it.
    let mut copies: Vec<(String, usize)> = Vec::new();
    for (at, step) in steps.iter().enumerate().filter(|(_, it)| cuts_over || it.rebuild.is_some()) {
        let is_copied = |copies: &[(String, usize)], table: &str| {
            copies.iter().any(|(name, _)| name.eq_ignore_ascii_case(table))
        };
        let mut written: Vec<String> = Vec::new();
        match (step.batched(), step.ddl()) {
            // The growth of a virtual table is already in its statement's estimate.
            (Some(batched), _) if batched.target.is_some() => {
                written.extend(batched.writes().map(|(table, _)| table.clone()));
            }
            (_, Some(Ddl::DropColumn { table, .. })) => written.push(table.clone()),
            (_, Some(Ddl::RenameTable { from, to })) => {
                let renamed = copies.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case(from));
                renamed.for_each(|(name, _)| name.clone_from(to));
            }
            _ => written.extend(indexed_table(step).filter(|table| is_copied(&copies, table))),
        }
        for table in written {
            (planned[at].bytes_written, planned[at].bytes_written_beside_writers) = (0, 0);
            if !is_copied(&copies, &table) {
                copies.push((table, at));
            }
        }
    }
    for (table, at) in copies {
        let bytes = by_copy(sample, &table)?;
        planned[at].bytes_written += bytes;
        // Each of the small batches also writes some pages of dotfill's own tables.
        planned[at].bytes_written_beside_writers += bytes + bytes / 4;
    }
    Ok(())
}
