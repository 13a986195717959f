//! A purge or a roll-up that compares with `'now'` only in *cutoffs*: terms that select rows by their own cells.
//!
//! Old rows keep passing such a cutoff, so a group computed at the present time always differs from the one at the file's
//! instant. That loses nothing, since those rows wait for the next run. Only the rows that the application has written count.

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::analyse::constants::with_literal_instant;
use crate::analyse::rehearse::Step;
use crate::connection::read_clock;
use crate::cutover::slice::SliceRunner;
use crate::cutover::special::instant;
use crate::cutover::tables::write_log::Images;
use crate::db::Sql;
use crate::db::quote::ident;
use crate::job::error::Result;
use crate::migration::script::{Ddl, ParsedSql};
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::select::{Membership, Select, normalize};

/// The most levels of subqueries that are followed.
const DEPTH_MAX: usize = 8;

struct Cutoff {
    table: SqlName,
    alias: String,
    term: String,
}

/// Whether the file's instant is known to lose nothing of the rows that have these `images`.
pub(crate) fn spare_written_rows(
    conn: &Connection,
    slices: &SliceRunner<'_>,
    images: &[Images<'_>],
) -> Result<bool> {
    let steps = slices.file().steps;
    if !instant::is_compared(steps) {
        return Ok(true);
    }
    let Some(cutoffs) = find_all(steps) else { return Ok(false) };
    let now = read_clock(0);
    for cutoff @ Cutoff { table, alias, term } in &cutoffs {
        let [stored, present] = [&slices.equipment.now, &now]
            .map(|instant| format!("iif({}, 1, 0)", with_literal_instant(term, instant)));
        let differs = if cutoff.keeps_other_rows(steps) { ">" } else { "<>" };
        let source = format!("main.{} AS {}", ident(table), ident(alias));
        // A term that needs another table, or an outer row, does not compile.
        let mut sources = slices.plan.sources.iter();
        let is_logged = sources.any(|one| one.table.name == table);
        if !is_logged || conn.prepare(&format!("SELECT {stored} FROM {source}")).is_err() {
            return Ok(false);
        }
        let is_own = |one: &&Images<'_>| one.log.source.table.name == table;
        for one in images.iter().filter(is_own) {
            let key = one.log.source.table.scan.columns();
            let sql = format!(
                "SELECT 1 FROM {source} WHERE ({key}) IN ({}) AND {stored} {differs} {present}",
                one.select(&key)
            );
            match conn.has("compare written rows with the present time", &sql, []) {
                Ok(false) => {}
                // The slices report a row that fails.
                Err(error) if !error.is_row_error() => return Err(error.into()),
                _ => return Ok(false),
            }
        }
    }
    Ok(true)
}

impl Cutoff {
    /// Whether the file deletes by this cutoff, and so keeps a row that has only met it since the file's instant.
    fn keeps_other_rows(&self, steps: &[Step]) -> bool {
        let has_term = |step: &Step| {
            let Some(select) = parse_rows(step) else { return false };
            select.only_source(&self.table).is_some_and(|source| {
                let mut terms = select.conditions.iter().map(|one| normalize(one, &source.alias));
                terms.any(|term| term == normalize(&self.term, &self.alias))
            })
        };
        let mut deletes = steps.iter().filter(|step| step.changes(&self.table)).peekable();
        deletes.peek().is_some() && deletes.all(has_term)
    }
}

/// The cutoffs of a file that compares with the present time in no other way, and only deletes from their tables.
fn find_all(steps: &[Step]) -> Option<Vec<Cutoff>> {
    let mut cutoffs = Vec::new();
    for step in steps.iter().filter(|step| step.compares_now) {
        let clauses = &step.batched()?.clauses;
        let has_other_use = !clauses.with.is_empty()
            || matches!(&clauses.body, Body::Insert { upsert, .. } if reads_instant(upsert));
        collect(parse_rows(step).filter(|_| !has_other_use)?, 0, &mut cutoffs)?;
    }
    let keeps_cells = |step: &Step| match step.batched() {
        Some(batched) => batched.writes().all(|(table, writes)| {
            let is_read = cutoffs.iter().any(|one| one.table == table);
            !is_read || batched.verb == Verb::Delete && !writes.inserts && writes.updates.is_empty()
        }),
        None => step.upkeep().is_some() || matches!(step.ddl(), Some(Ddl::Create { .. })),
    };
    steps.iter().all(keeps_cells).then_some(cutoffs)
}

/// The query for the rows that a step inserts or deletes.
fn parse_rows(step: &Step) -> Option<Select> {
    let clauses = &step.batched()?.clauses;
    let filter = match &clauses.body {
        Body::Insert { select, .. } => return Select::parse(select),
        Body::Delete(filter) => filter,
        Body::Update { .. } | Body::Values => return None,
    };
    let (table, alias) = (&clauses.table, clauses.alias.as_deref().unwrap_or(&clauses.table));
    let condition = filter.condition.as_deref().unwrap_or("1");
    let from = format!("{} AS {}", ident(table), ident(alias));
    Select::parse(&format!("SELECT 1 FROM {from} WHERE {condition} {}", filter.order))
}

/// Adds the cutoffs of `select`, and of its lists of parents. `None` if it uses the instant elsewhere.
fn collect(mut select: Select, depth: usize, cutoffs: &mut Vec<Cutoff>) -> Option<()> {
    for term in std::mem::take(&mut select.conditions).into_iter().filter(|one| reads_instant(one))
    {
        if ParsedSql::new(&term).has_subquery() {
            let member =
                Membership::parse(&term).filter(|one| one.is_plain() && depth < DEPTH_MAX)?;
            let parents = Select::parse(&member.query)?;
            collect(Some(parents).filter(|one| one.having.is_empty())?, depth + 1, cutoffs)?;
        } else {
            let source = select.sources.first()?;
            cutoffs.push(Cutoff { table: source.name.clone(), alias: source.alias.clone(), term });
        }
    }
    (!reads_instant(&select.sql())).then_some(())
}

fn reads_instant(sql: &str) -> bool {
    let sql = ParsedSql::new(sql);
    sql.has_any("'now' current_timestamp current_date current_time")
}
