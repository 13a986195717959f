//! Rewrites text in double quotes, which `SQLite` accepts where no column has that name, as ordinary text.
//!
//! Afterwards every word in double quotes is a name, so that parts of a statement can be compiled on their own.

use rusqlite::Connection;

use crate::migration::script::ParsedSql;
use crate::text::tokens::Tokens;

/// What `SQLite` adds to `no such column` if the name is in double quotes.
pub(super) const HINT: &str = " - should this be a string literal in single-quotes?";

/// `sql` with single quotes around each word that `compiled` shows to be a text. `compiled` prepares a statement
/// whose tokens correspond to those of `sql`, on a connection that refuses such text.
pub(super) fn with_single_quotes(
    scratch: &Connection,
    sql: &ParsedSql,
    compiled: impl Fn(&ParsedSql) -> ParsedSql,
) -> ParsedSql {
    let mut sql = quote_values(sql).unwrap_or_else(|| sql.clone());
    // Each round removes one pair of double quotes.
    while let Some(edited) = quote_next(scratch, &sql, &compiled(&sql)) {
        sql = edited;
    }
    sql
}

fn single_quoted(tokens: &Tokens<'_>, at: usize) -> (std::ops::Range<usize>, String) {
    (tokens.bytes(&(at..at + 1)), format!("'{}'", tokens.name(at).replace('\'', "''")))
}

/// Rewrites a list of `VALUES` in one pass, since no column is in scope there.
fn quote_values(sql: &ParsedSql) -> Option<ParsedSql> {
    let tokens = sql.tokens();
    let values = tokens.find(tokens.all(), "values")?..tokens.all().end;
    if values.clone().any(|at| tokens.is_any(at, "select on returning in as collate")) {
        return None;
    }
    let texts = values.filter(|at| tokens.word(*at).starts_with('"') && !tokens.is(at + 1, "("));
    Some(sql.edited(texts.map(|at| single_quoted(&tokens, at)).collect()))
}

fn quote_next(scratch: &Connection, sql: &ParsedSql, compiled: &ParsedSql) -> Option<ParsedSql> {
    let Err(rusqlite::Error::SqlInputError { msg, offset, .. }) = scratch.prepare(compiled) else {
        return None;
    };
    let (tokens, theirs) = (sql.tokens(), compiled.tokens());
    let offset = usize::try_from(offset).ok().filter(|_| msg.starts_with("no such column"))?;
    let at = theirs.all().find(|at| theirs.bytes(&(*at..at + 1)).start == offset)?;
    (tokens.word(at).starts_with('"')
        && !tokens.is(at + 1, ".")
        && tokens.name(at).as_str() == theirs.name(at).as_str())
    .then(|| sql.edited(vec![single_quoted(&tokens, at)]))
}
