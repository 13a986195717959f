//! Whether the expressions of a statement can fail for some row. Whatever is not listed here can.

use crate::migration::script::ParsedSql;
use crate::text::index::CreateIndex;

/// The functions that fail for no value, and the keywords that a parenthesis may follow.
const NEVER_FAILS: &str = "lower upper trim ltrim rtrim length substr instr typeof coalesce ifnull nullif iif \
    cast where and or not in is when then else between";

/// Further ones, which are only known to be safe outside an index. There, `date()` fails for the value `'now'`.
const OUTSIDE_INDEXES: &str = "avg char count date datetime dense_rank group_concat hex julianday max min quote \
    random randomblob rank replace round row_number strftime substring time total unicode \
    unixepoch _dotfill_now _dotfill_random _dotfill_randomblob all as by case distinct exists filter from join like \
    materialized on over select set using values";

/// Whether the function with this lower-case `name` may fail for some arguments, outside an index.
pub(crate) fn function_may_fail(name: &str) -> bool {
    !NEVER_FAILS.split(' ').chain(OUTSIDE_INDEXES.split(' ')).any(|listed| listed == name)
}

/// Whether a `CREATE INDEX` has an expression that may fail.
pub fn index_may_fail(sql: &ParsedSql) -> bool {
    let Some(body) = CreateIndex::parse(sql).map(|index| ParsedSql::new(index.body)) else {
        return true;
    };
    body.calls().iter().any(|call| !NEVER_FAILS.split(' ').any(|name| name == call.name))
        || body.has_any("-> ->> like glob regexp match")
}

/// The same for a statement that reads or writes rows, or for the definition of a view.
pub fn calls_what_may_fail(sql: &ParsedSql) -> bool {
    let tokens = sql.tokens();
    let is_safe = |at: usize| {
        tokens.is_any(at, NEVER_FAILS)
            || tokens.is_any(at, OUTSIDE_INDEXES)
            || tokens.is_any(at.wrapping_sub(1), "into view")
    };
    sql.is_malformed()
        || !sql.calls().iter().all(|call| is_safe(call.at))
        || sql.has_any("-> ->> escape limit match regexp")
}
