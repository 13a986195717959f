//! What the shortcuts share. A *shortcut* lets a cut-over read a table where it would otherwise copy it.
//!
//! The cut-over's plan proposes a shortcut, but only the rows show whether it applies. If it does not, the cut-over
//! begins again with copies.

use crate::job::options::RunOptions;
use crate::job::thresholds::thresholds;
use crate::statement::ledger::Ledger;

/// Whether a plan may take a shortcut.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortcuts {
    ForLargeTables,
    /// An earlier run has already begun a shortcut.
    Begun,
    Forbidden,
}

impl Shortcuts {
    /// Whether this file may take a shortcut. `--reversible` and `--skip-errors` need copies, and a cut-over that has
    /// begun with copies keeps them.
    pub fn of_file(ledger: &Ledger, options: &RunOptions) -> Self {
        let begun = ledger.cutover().filter(|state| state.is_open());
        match begun {
            _ if ledger.settings.is_reversible
                || options.sql.skip_errors
                || !ledger.done.is_empty() =>
            {
                Self::Forbidden
            }
            Some(state) if state.takes_shortcut => Self::Begun,
            None => Self::ForLargeTables,
            Some(_) => Self::Forbidden,
        }
    }

    /// Whether a table with this many `rows` may take a shortcut.
    pub fn allow(self, rows: u64) -> bool {
        match self {
            Self::ForLargeTables => rows > thresholds().copied_rows,
            Self::Begun => true,
            Self::Forbidden => false,
        }
    }
}

/// The most rows of large tables that the options allow a shortcut to change in the *switch*, the cut-over's final
/// transaction. `--prepare` allows none, because the rows could become too many before the later run that switches.
pub(crate) fn switch_rows_max(options: &RunOptions) -> u64 {
    if options.sql.prepare { 0 } else { transaction_rows_max(options) }
}

/// Like [`switch_rows_max`], but ignores `--prepare`. It is for a file whose copies would have to be computed again
/// anyway by the run that switches. With `--stage` or a rate limit it returns 0, because a single transaction cannot
/// obey those.
pub(crate) fn transaction_rows_max(options: &RunOptions) -> u64 {
    let tuning = &options.tuning;
    let is_gradual = tuning.stage_percent.is_some()
        || tuning.rows_per_second.is_some()
        || tuning.bytes_per_second.is_some();
    if is_gradual { 0 } else { tuning.batch_rows_max }
}
