//! Finds a write that has fired no trigger since the rollback was prepared. The patched rows would lack it, while the
//! indexes that they get from the present table would have it.

use std::sync::Arc;

use super::has_mismatch;
use crate::db::crdt::reader;
use crate::db::quote::{all, ident, shown};
use crate::db::{Doing, Sql};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::Result;
use crate::job::progress::listen;
use crate::reversible::follow::key_text;
use crate::reversible::intact::CarriedTable;
use crate::reversible::loss::Loss;
use crate::reversible::{Kept, Names, blocked};

const WHAT: &str = "compare the former rows with the present ones";

/// The most bytes of former rows that the command which switches reads again. A deploy waits for that command.
const BYTES_MAX: u64 = 256 << 20;

/// The query for the keys of the rows in which the patched rows and the present table differ.
pub(super) fn query(pair: &CarriedTable<'_>, loss: &Loss) -> String {
    let (table, former, present) = (&pair.pairing.table, pair.former_rows, pair.log.table.sql());
    let terms = table.scan.terms.iter();
    let is_pair = all(terms.map(|term| format!("a.{0} = d.{0}{1}", term.sql, term.collate)));
    let key = key_text(table.key.iter().map(|key| ident(&key.name)));
    format!(
        "SELECT {key} FROM {present} AS d WHERE NOT EXISTS (SELECT 1 FROM {former} AS a WHERE {is_pair} AND {}) \
         UNION ALL SELECT {key} FROM {former} AS a WHERE NOT EXISTS (SELECT 1 FROM {present} AS d WHERE {is_pair})",
        pair.has_same_cells(loss)
    )
}

/// Whether the patched rows of a prepared rollback can still return.
///
/// # Errors
/// [`crate::job::error::RunError::Blocked`] if they lack a write that the log lacks too.
pub(in crate::reversible) fn is_current(
    job: &mut Job<'_>,
    names: Names,
    kept: &Kept,
) -> Result<bool> {
    let (id, mut snapshot, leave) = (job.id(), reader(&job.db)?, Arc::default());
    job.options.functions.load_collations(&snapshot)?;
    snapshot.execute_batch("BEGIN").doing(WHAT)?;
    if has_mismatch(&snapshot, names, kept)? {
        return Ok(false);
    }
    if kept.bytes > BYTES_MAX && !job.options.sql.prepare {
        return Ok(true);
    }
    listen(&mut snapshot, Some(&leave))?;
    run_cancellable(job, &leave, &mut |_| Ok(()), move |_| {
        for patched in kept.rollback.iter().flat_map(|one| &one.patched) {
            let Some(sql) = &patched.differences else { continue };
            if let Some(key) = snapshot.first(WHAT, sql, [], |row| row.get::<_, String>(0))? {
                let row = shown(&format!("table {}, row ({key})", ident(&patched.table)));
                let problem = format!(
                    "{row} was written with triggers off or through a BLOB handle, and other rows may have been too"
                );
                let remedy = "save what was written that way, because the rollback may undo it, \
                              and repeat the command";
                return Err(blocked(id, problem, remedy));
            }
        }
        Ok(true)
    })
}
