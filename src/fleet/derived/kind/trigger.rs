//! Pieces of SQL that the triggers of all kinds use.

/// Returns the condition that the write does not come from dotfill's work on change `n`.
/// Such a transaction holds a row without an id, which lists the numbers of the changes it writes. The
/// condition reads no view, because applications may have views switched off.
pub(crate) fn not_ours(n: i64) -> String {
    format!("NOT EXISTS (SELECT 1 FROM _dotfill_migrations WHERE id = '' AND instr(text, ',{n},'))")
}

/// Quoted columns of `NEW`, `OLD` or another row.
pub(crate) fn of(row: &str, columns: &[String]) -> Vec<String> {
    columns.iter().map(|column| format!("{row}.{column}")).collect()
}
