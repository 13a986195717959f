//! The comments of the form `-- dotfill: WORDS`, by which a SQL file says how it is to be run.

use super::Statement;

/// The comment that has the effect of `--derive`.
pub(crate) const DERIVE: &str = "-- dotfill: derive";

/// The words after `dotfill:` of each such comment, with its line.
pub(crate) fn all(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines()).filter_map(|(number, line)| {
        let comment = line.trim_start().strip_prefix("--")?.trim_start();
        let (name, words) = comment.split_once(':')?;
        name.trim_end().eq_ignore_ascii_case("dotfill").then(|| (number, words.trim()))
    })
}

/// Whether the file begins with [`DERIVE`]. One that is misplaced or misspelled is an error with
/// its line: if it were ignored, every row would be sent to every replica.
pub(super) fn is_derived(text: &str, statements: &[Statement]) -> Result<bool, (usize, String)> {
    let mut is_derived = false;
    for (line, words) in all(text) {
        let word = words.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
        if !word.trim_start_matches('-').starts_with("deriv") {
            continue;
        }
        if word != "derive" || statements.first().is_some_and(|first| first.line < line) {
            let problem = format!("write `{DERIVE}` exactly so, and before the first statement");
            return Err((line, problem));
        }
        is_derived = true;
    }
    Ok(is_derived)
}
