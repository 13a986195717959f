//! A statement that stores `count(*)` of a large table runs in the switch, with the number in place of its query.
//!
//! The cut-over counts the rows beforehand, and keeps the number current from its log: see [`ranges`]. The number is not
//! stored, so a run that continues counts again. The proof runs the author's query.

mod ranges;

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rusqlite::Connection;

use self::ranges::RangeCounts;
use crate::analyse::rehearse::Step;
use crate::cutover::analyse::plan::Plan;
use crate::cutover::pace;
use crate::cutover::slice::SliceRunner;
use crate::cutover::tables::rows::{self, RowBuffer};
use crate::db::quote::ident;
use crate::db::{DbError, KeyKind};
use crate::job::Job;
use crate::job::error::Result;
use crate::lineage::index_types::{SourceId, StepId};
use crate::lineage::{Object, Role};
use crate::migration::script::{Action, ParsedSql};
use crate::text::tokens::{Span, Tokens};

/// The tokens `count(*) FROM table` at the end of a query whose other columns are literals.
#[derive(Clone, Debug)]
pub(crate) struct CountQuery {
    pub step: StepId,
    pub source: SourceId,
    span: Span,
}

/// Such queries in `steps`, for large tables that the file only reads.
pub(crate) fn find_queries(plan: &Plan, steps: &[Step]) -> Vec<CountQuery> {
    let mut all = Vec::new();
    for (id, step) in StepId::enumerate(steps) {
        // The switch runs other text for `CREATE` and `LIMIT`, and `WITH` can hide a table.
        if step.statement.action != Action::Rows || step.sql.has_any("create limit with") {
            continue;
        }
        let tokens = step.sql.tokens();
        for span in tokens.all().filter_map(|at| query_at(&tokens, at)) {
            let source = unchanged_source(plan, &tokens.name(span.end - 1));
            all.extend(source.map(|source| CountQuery { step: id, source, span }));
        }
    }
    all
}

fn query_at(tokens: &Tokens<'_>, at: usize) -> Option<Span> {
    let end = Some(tokens.skip(at, "count ( * ) from")).filter(|table| *table > at)? + 1;
    let head = (0..at).rfind(|at| !tokens.is(*at, ",") && !tokens.is_literal(*at))?;
    let is_last = end == tokens.all().end || tokens.is_any(end, ") ; union");
    (tokens.is(head, "select") && is_last).then_some(at..end)
}

fn unchanged_source(plan: &Plan, name: &str) -> Option<SourceId> {
    let is_named = |one: &Object| one.former_name.as_ref().is_some_and(|own| own == name);
    let at = plan.objects.position(is_named)?;
    let (object, mut roles) = (&plan.objects[at], plan.operations.iter().map(|one| &one.role));
    let is_written =
        roles.any(|role| matches!(role, Role::Rows(rows) if rows.writes.contains(&at)));
    let source = object.source.filter(|_| object.lasts() && !object.is_altered && !is_written)?;
    let has_rowid = plan.sources[source].table.key_kind != KeyKind::WithoutRowid;
    (has_rowid && !plan.is_small(at)).then_some(source)
}

/// `steps` as they are planned. In place of each of `queries` they have one that uses the same table, and costs one row.
pub(crate) fn with_seeks(plan: &Plan, queries: &[CountQuery], steps: &[Step]) -> Vec<Step> {
    let seek = |source: SourceId, name: &str| {
        let table = &plan.sources[source].table;
        format!(" max({}) AS {name} FROM {} ", table.scan.columns(), table.sql())
    };
    let planned = |(at, step): (StepId, &Step)| Step {
        sql: replace_queries(queries, at, &step.sql, &seek),
        ..step.clone()
    };
    StepId::enumerate(steps).map(planned).collect()
}

/// Replaces the queries of one step. `text` gets the table of a query, and the quoted name of its column.
fn replace_queries(
    queries: &[CountQuery],
    step: StepId,
    sql: &ParsedSql,
    text: &dyn Fn(SourceId, &str) -> String,
) -> ParsedSql {
    let tokens = sql.tokens();
    let edit = |CountQuery { source, span, .. }: &CountQuery| {
        (tokens.bytes(span), text(*source, &ident(tokens.text(span.start..span.end - 2))))
    };
    sql.edited(queries.iter().filter(|one| one.step == step).map(edit).collect())
}

/// The numbers of rows of the counted tables.
pub(crate) struct RowCounts<'p> {
    queries: &'p [CountQuery],
    tables: BTreeMap<SourceId, Mutex<RangeCounts>>,
}

impl<'p> RowCounts<'p> {
    pub fn new(plan: &'p Plan) -> Self {
        let counts = |one: &CountQuery| {
            (one.source, Mutex::new(RangeCounts::new(&plan.sources[one.source].table)))
        };
        Self { queries: &plan.counted, tables: plan.counted.iter().map(counts).collect() }
    }

    pub fn is_unused(&self) -> bool {
        self.queries.is_empty()
    }

    /// Counts all rows. The logs must exist.
    pub fn count_all(&self, job: &mut Job<'_>, slices: &SliceRunner<'_>) -> Result<()> {
        for counts in self.tables.values() {
            pace::read_long(job, |limit| {
                slices.read_within(limit, |conn| Ok(counts.lock().total(conn)?))
            })?;
        }
        Ok(())
    }

    /// Counts again around the rows of `source` that have `keys`, in the transaction that takes them from the log.
    pub fn follow(
        &self,
        conn: &Connection,
        source: SourceId,
        keys: &RowBuffer,
    ) -> Result<(), DbError> {
        let Some(counts) = self.tables.get(&source) else { return Ok(()) };
        counts.lock().follow(conn, keys.iter().filter_map(rows::first_integer))
    }

    /// What the switch runs in place of `step`, which has the number `at`; `None` if it runs as written.
    pub fn answer(
        &self,
        conn: &Connection,
        at: StepId,
        step: &Step,
    ) -> Result<Option<Step>, DbError> {
        let mut totals = BTreeMap::new();
        for query in self.queries.iter().filter(|one| one.step == at) {
            totals.insert(query.source, self.tables[&query.source].lock().total(conn)?);
        }
        let number = |source: SourceId, name: &str| format!(" {} AS {name} ", totals[&source]);
        Ok((!totals.is_empty()).then(|| Step {
            sql: replace_queries(self.queries, at, &step.sql, &number),
            ..step.clone()
        }))
    }
}
