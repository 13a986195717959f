//! Has the refusal of a file name `--in-place`, if the file would be accepted with that flag.

use crate::job::error::RunError;
use crate::job::options::RunOptions;
use crate::migration::MigrationError;

const OFFER: &str = "or pass --in-place, which needs no copy, but does not convert what the application writes meanwhile";

/// Completes `refusal`. `is_fit` says whether the same file runs well with other options.
pub(super) fn offer_in_place(
    mut refusal: RunError,
    options: &RunOptions,
    is_fit: impl Fn(&RunOptions) -> bool,
) -> RunError {
    let has_chosen = options.sql.in_place || options.sql.is_atomic();
    if has_chosen || refusal.to_string().contains("--in-place") {
        return refusal;
    }
    let is_accepted = || {
        let mut in_place = options.clone();
        in_place.sql.in_place = true;
        is_fit(&in_place)
    };
    match &mut refusal {
        RunError::Diagnosed { 0: diagnosis, .. } => {
            diagnosis.facts.extend(is_accepted().then_some(OFFER));
        }
        RunError::Migration(MigrationError { problem: end, .. })
        | RunError::Unfit { remedy: end, .. }
            if is_accepted() =>
        {
            *end = format!("{end}; {OFFER}");
        }
        _ => {}
    }
    refusal
}
