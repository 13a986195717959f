//! Lists the rows that the application has inserted into a converted table since the switch. They stay, and may have the
//! new form.

use rusqlite::params_from_iter;

use super::{WHAT, passes_of};
use crate::analyse::Verb;
use crate::cutover::state::Pass;
use crate::db::quote::{all, list};
use crate::db::{self, Position, Splitter, Sql, Table};
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::conflicts::left::LeftRow;
use crate::statement::ledger::note::Note;

/// The rows that one query searches, and that one transaction lists at most.
const RANGE_ROWS: u64 = 1000;

pub(crate) fn list_inserted(runner: &mut Runner<'_, '_>) -> Result<()> {
    if runner.ledger.rolls_back_as_in_place() {
        return Ok(());
    }
    let mut passes = passes_of(&runner.ledger).to_vec();
    passes.retain(|pass| pass.shape.verb == Verb::Update && pass.has_former_values());
    passes.iter().try_for_each(|pass| list_in_table(runner, pass))
}

fn list_in_table(runner: &mut Runner<'_, '_>, pass: &Pass) -> Result<()> {
    let table = Table::read_to_index(runner.job.conn(), &pass.shape.table)?;
    let prints = Table::read_to_index(runner.job.conn(), &pass.fingerprints)?;
    let scan = table.scan.qualified("t");
    let is_stored = if let Some(runs) = &pass.renumbering {
        let rowid = scan.columns();
        format!("SELECT {rowid} - now < count FROM {runs} WHERE now <= {rowid} ORDER BY now DESC")
    } else {
        let pairs = prints.scan.terms.iter().zip(&table.scan.terms);
        let is_pair =
            all(pairs.map(|(old, new)| format!("f.{} = t.{}{}", old.sql, new.sql, new.collate)));
        format!("SELECT 1 FROM {} AS f WHERE {is_pair}", prints.sql())
    };

    runner.transact(|conn, ledger| {
        Ok(ledger.forget_notes(conn, &[Note::Inserted], Some(&table.name))?)
    })?;
    let mut ranges = Splitter::new(&table, RANGE_ROWS, None);
    while let Some(range) = ranges.next_range(runner.job.conn())? {
        let sql = format!(
            "SELECT {} FROM {} AS t WHERE {} AND ({is_stored} LIMIT 1) IS NOT 1",
            list(table.keys_of("t")),
            table.sql(),
            scan.within(&range)
        );
        let keys =
            runner.job.conn().all(WHAT, &sql, params_from_iter(range.parameters()), db::cells)?;
        if keys.is_empty() {
            continue;
        }
        runner.commit(None, |conn, ledger| {
            for key in keys {
                let reason = "it was inserted since, and may have the new form".to_owned();
                let (table, key) = (table.name.clone(), Position(key).to_string());
                let row =
                    LeftRow { line: 0, table: table.into(), key, reason, matches: Some(true) };
                ledger.note_row(conn, Note::Inserted, &row)?;
            }
            Ok(())
        })?;
    }
    Ok(())
}
