//! Recognises a `SELECT` that a file has only for its output, which dotfill does not show.

use super::rehearse::Step;

/// What may come before a parenthesis in such a query: functions that nobody calls for an effect or an error, and keywords.
const HARMLESS: &str = "count min max sum total avg length typeof coalesce ifnull nullif lower upper round group_concat \
    printf format cast changes total_changes last_insert_rowid \
    pragma_table_info pragma_foreign_key_check select from join on where having and or not in exists as by , ( = < > + - * / ||";

/// Whether `step` is a query whose only result is its rows. Running it would hold the write lock for nothing.
pub fn is_only_output(step: &Step) -> bool {
    let tokens = step.sql.tokens();
    tokens.is(0, "select")
        && tokens.all().all(|at| !tokens.is(at + 1, "(") || tokens.is_any(at, HARMLESS))
}
