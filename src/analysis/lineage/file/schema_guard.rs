//! Subqueries that ask whether a table or a column exists, as in `WHERE EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 't')`.
//!
//! A slice has another schema, so it gets the answer as a constant. The answer is then part of the plan's digest: if the
//! application changes it, the copies begin again. Only a question about objects that it names is answered, because the
//! real schema also has dotfill's own tables and triggers.

use std::collections::BTreeSet;
use std::ops::Range;

use rusqlite::Connection;
use rusqlite::types::Value;

use crate::analyse::rehearse::Step;
use crate::db::DbError;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::migration::script::{ParsedSql, Temporary};
use crate::text::clauses::{Body, Clauses};
use crate::text::tokens::Tokens;

const TABLES: [&str; 3] = ["sqlite_schema", "sqlite_master", "pragma_table_info"];

/// All that a guard may have apart from strings. Without `OR`, each condition narrows the rows.
const WORDS: &str = "count ( ) * 1 , where and not = == <> != in like type name tbl_name sql";

/// Answers the guards of one file from the scratch database.
pub(super) struct SchemaGuards {
    /// The names in lower case of the objects that the scratch database lacks, or defines differently.
    inexact: BTreeSet<String>,
}

impl SchemaGuards {
    /// `scratch` has the schema before the file. `None` if the file has no guard, or has temporary objects, which are
    /// ordinary ones in `scratch`.
    pub fn new(
        live: &Connection,
        scratch: &Connection,
        steps: &[Step],
    ) -> Result<Option<Self>, DbError> {
        if steps.iter().any(|step| step.statement.temporary != Temporary::No)
            || !steps.iter().any(|step| step.sql.mentions(&TABLES))
        {
            return Ok(None);
        }
        let entries = |conn: &Connection| {
            let all = Objects::of(conn).all()?.into_iter();
            Ok::<BTreeSet<_>, DbError>(
                all.map(|object| (object.name.to_ascii_lowercase(), object.sql)).collect(),
            )
        };
        let inexact = &entries(live)? - &entries(scratch)?;
        Ok(Some(Self { inexact: inexact.into_iter().map(|(name, _)| name).collect() }))
    }

    /// `sql` with a constant in place of each guard; `None` if it also reads the schema in another way. `sql` belongs to `step`.
    pub fn answer_all(
        &self,
        scratch: &Connection,
        sql: &ParsedSql,
        step: &Step,
    ) -> Option<ParsedSql> {
        let (tokens, Clauses { table, body, .. }) = (sql.tokens(), step.sql.clauses());
        // `scratch` already has the table of a `CREATE TABLE .. AS`, but its query must not see that.
        let created = matches!(body, Body::Insert { create: Some(_), .. }).then_some(table);
        let is_exact = |name: &String| {
            !self.inexact.contains(name)
                && !["sqlite_", "_dotfill"].iter().any(|prefix| name.starts_with(prefix))
                && created.is_none_or(|table| table != name)
        };
        let mut edits = Vec::new();
        for open in tokens.all().filter(|at| tokens.is_subquery(*at)) {
            let query = tokens.inside(open);
            if named_objects(&tokens, query.clone()).is_some_and(|all| all.iter().all(is_exact)) {
                let text = tokens.text(query.clone());
                let asked = if tokens.is(open.wrapping_sub(1), "exists") {
                    &format!("SELECT 1 FROM ({text}) LIMIT 1")
                } else {
                    text
                };
                edits.push((tokens.bytes(&query), constant_query(scratch, asked)?));
            }
        }
        Some(sql.edited(edits)).filter(|sql| !sql.mentions(&TABLES))
    }
}

/// The names in lower case of the objects about which `query` asks, if it is a guard.
fn named_objects(tokens: &Tokens<'_>, query: Range<usize>) -> Option<Vec<String>> {
    let is_string = |at: usize| tokens.word(at).starts_with('\'');
    let from = tokens.find(query.clone(), "from")?;
    let table = tokens.skip(from + 1, "main .");
    let is_plain = |at| {
        (is_string(at) || tokens.is_any(at, WORDS))
        // `IN name` reads a table.
        && (!tokens.is(at, "in") || tokens.is(at + 1, "("))
    };
    if !(query.start + 1..from).chain(table + 1..query.end).all(is_plain) {
        return None;
    }
    let ends_before = |at: usize, word: &str| at == query.end || tokens.is(at, word);
    let names = if tokens.is(table, "pragma_table_info") {
        (tokens.is(table + 1, "(") && ends_before(table + 4, "where"))
            .then_some(table + 2..table + 3)?
    } else if tokens.is_any(table, "sqlite_schema sqlite_master") && tokens.is(table + 1, "where") {
        let conditions = tokens.outer(query.clone()).filter(|at| tokens.is_any(*at, "where and"));
        conditions.filter(|at| tokens.is(at + 1, "name")).find_map(|at| {
            if tokens.is(at + 2, "in") {
                ends_before(tokens.close(at + 3) + 1, "and").then(|| tokens.inside(at + 3))
            } else {
                (tokens.is_any(at + 2, "= ==") && ends_before(at + 4, "and"))
                    .then_some(at + 3..at + 4)
            }
        })?
    } else {
        return None;
    };
    let name = |at| is_string(at).then(|| tokens.name(at).to_ascii_lowercase());
    names.filter(|at| !tokens.is(*at, ",")).map(name).collect()
}

/// A query without tables that has the result of `query`, if that is one integer or no row. A text is left out, because
/// a constant would not have the affinity of its column.
fn constant_query(scratch: &Connection, query: &str) -> Option<String> {
    let mut statement = scratch.prepare(query).ok().filter(|one| one.column_count() == 1)?;
    let column = ident(statement.column_name(0).ok()?);
    let rows = statement.query_map([], |row| row.get::<_, Value>(0)).ok()?;
    match rows.collect::<Result<Vec<_>, _>>().ok()?[..] {
        [] => Some(format!("SELECT NULL AS {column} WHERE 0")),
        [Value::Integer(number)] => Some(format!("SELECT {number} AS {column}")),
        _ => None,
    }
}
