//! The subqueries of an `ON CONFLICT` clause. They run while a row is stored, so the query that proposes rows lacks them.
//!
//! `SQLite` evaluates an uncorrelated one once, at the first conflict that needs it. A batch cannot know what the
//! statement had written by then.

use rusqlite::Connection;

use super::constants::uncorrelated;
use super::{Batched, Refusal, reads};
use crate::db::quote::ident;
use crate::db::{self, DbError};
use crate::text::clauses::Body;
use crate::text::parsed::ParsedSql;
use crate::text::tokens::Tokens;

impl Batched {
    /// Whether its `ON CONFLICT` clause may read other rows than the two that collide.
    pub fn looks_up_in_upsert(&self) -> bool {
        let Body::Insert { upsert, .. } = &self.clauses.body else { return false };
        ParsedSql::new(upsert).reads_table()
    }
}

/// Refuses a statement whose `ON CONFLICT` clause may read once what the statement writes.
pub(super) fn check(batched: &Batched, scratch: &mut Connection) -> Result<(), Refusal> {
    let Body::Insert { upsert, .. } = &batched.clauses.body else { return Ok(()) };
    let Some(upsert) = Some(ParsedSql::new(upsert)).filter(ParsedSql::reads_table) else {
        return Ok(());
    };
    for source in list_read_once(batched, &upsert.tokens(), scratch)? {
        let sql = format!("{} SELECT * FROM {source}", batched.clauses.with);
        let Ok(read) = reads(scratch, &sql) else { continue };
        if let Some(table) = batched.reached(&read) {
            return Err(Refusal(format!(
                "a subquery in ON CONFLICT reads rows of {} that this statement writes, so its result depends on when \
                 SQLite evaluates it; compute the value in the SELECT, and use it as excluded.COLUMN",
                ident(table)
            )));
        }
    }
    Ok(())
}

/// The parts of an `ON CONFLICT` clause that `SQLite` may evaluate only once, each as a table of a `FROM` clause.
fn list_read_once(
    batched: &Batched,
    tokens: &Tokens<'_>,
    scratch: &Connection,
) -> Result<Vec<String>, DbError> {
    let clauses = &batched.clauses;
    let subqueries = uncorrelated(scratch, tokens, tokens.all(), &clauses.with).into_iter();
    let mut sources: Vec<String> =
        subqueries.map(|open| tokens.text(open..tokens.close(open) + 1).to_owned()).collect();
    // Nothing tells which parts of a nested WITH clause are uncorrelated.
    let mut with_end = 0;
    for at in tokens.all() {
        if tokens.is(at, "with") {
            with_end = with_end.max(tokens.close(at.saturating_sub(1)));
        }
        let name = tokens.name(at);
        let before = at.wrapping_sub(if tokens.is(at.wrapping_sub(1), ".") { 3 } else { 1 });
        if at < with_end
            || tokens.is(before, "in")
            || clauses.with_names.contains(&name)
            || db::relation(scratch, &name)?.is_some_and(|[kind, ..]| kind == "view")
        {
            sources.push(ident(&name));
        }
    }
    Ok(sources)
}
