//! The name of this release, and the refusal of `DOTFILL_COMPAT`.

/// The name in `CHANGELOG.md`: the month, and a number if the month has several releases.
pub const RELEASE: &str = "2027-01.6";

/// The problem and the remedy if `DOTFILL_COMPAT` is set.
///
/// That variable selected the behaviour of an earlier release. Ignoring it would silently change results, such as which
/// foreign keys are enforced and the order of files.
pub fn refusal_of_variable() -> Option<(&'static str, &'static str)> {
    std::env::var_os("DOTFILL_COMPAT").filter(|value| !value.is_empty()).map(|_| {
        (
            "DOTFILL_COMPAT is set, but this release cannot behave like an earlier one",
            "follow the steps in `dotfill guide upgrading`, then unset the variable",
        )
    })
}
