//! Recognises the files whose statements on large tables can all be narrowed.
//!
//! Candidates are found among the rows before the file. That is enough if a condition reads only its own row, no rowid
//! changes, and only narrowed statements write the table: a row is then either unchanged, or a candidate already. The
//! order of the rows must not matter, and each must cost little, which rules out conflict clauses, children and most triggers.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::extent::{Extent, ROWS_MAX};
use super::{Duplicates, Narrowed, select};
use crate::analyse::counts;
use crate::analyse::fallible::index_may_fail;
use crate::analyse::rehearse::Step;
use crate::cutover::analyse::plan::{Plan, PlanInput};
use crate::cutover::shortcut::Shortcuts;
use crate::cutover::tables::storage::Storage;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::{self, DbError, Range, Sql};
use crate::job::btree::twin::Index;
use crate::job::error::Result;
use crate::lineage::index_types::ObjectId;
use crate::lineage::{Column, Operation, Role, TableShape, Use};
use crate::migration::script::ParsedSql;
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::select::{ColumnName, unwrap_parentheses};
use crate::text::table::CreateVirtualTable;
use crate::text::tokens::{Span, Tokens};
use crate::text::trigger::{CreateTrigger, Event};

const WHAT: &str = "estimate how many rows a statement changes";

/// How many entries a trigger that maintains a search index counts for.
const SEARCH_ENTRIES: usize = 4;
const SAMPLE_ROWS: u64 = 2000;

/// The functions that are cheap and give the same value each time, and the tokens that a parenthesis may follow.
const CHEAP: &str = "abs coalesce date datetime hex ifnull iif instr json json_extract json_insert json_remove \
    json_replace json_set json_type json_valid julianday length lower ltrim max min nullif replace round rtrim strftime \
    substr substring time trim typeof unixepoch upper _dotfill_now \
    and between case cast else in is like not or then values when where ( , = < > <> != <= >= || + - * / %";

/// The plan that narrows the statements for which `copying` has copies, if there is one. `replan` makes it.
pub(crate) fn narrow(
    copying: &Plan,
    input: &PlanInput<'_>,
    replan: &mut dyn FnMut(Vec<Narrowed>) -> Result<Plan>,
) -> Result<Option<Plan>> {
    let counts = input.steps.iter().any(counts::are_read_by);
    if input.shortcuts == Shortcuts::Forbidden
        || input.switch_rows_max == 0
        || counts
        || copying.too_wide().is_some()
    {
        return Ok(None);
    }
    let mut all = Vec::new();
    for (at, operation) in copying.operations.iter().enumerate() {
        if copying.is_computed(operation) {
            let Some(one) = read_statement(copying, input, at)? else { return Ok(None) };
            all.push(one);
        }
    }
    let count = all.len() as u64;
    for one in &mut all {
        one.extent.statements = count;
    }
    // In a preview of a folder, an earlier file may add a column.
    let is_few = |one: &Narrowed| {
        input.shortcuts == Shortcuts::Begun || seems_few(copying, input.live, one).unwrap_or(false)
    };
    if all.is_empty() || !all.iter().all(is_few) {
        return Ok(None);
    }
    Ok(Some(replan(all)?).filter(|plan| {
        plan.computed.is_empty()
            && plan.obstacle.is_none()
            && plan.narrowed.iter().all(|one| has_its_index(plan, one))
    }))
}

/// Operation number `at`, if it can be narrowed.
fn read_statement(
    plan: &Plan,
    input: &PlanInput<'_>,
    at: usize,
) -> Result<Option<Narrowed>, DbError> {
    let (id, schema) = (plan.operations[at].step, input.schema.unwrap_or(input.live));
    let (step, clauses) = (&input.steps[id], input.steps[id].sql.clauses());
    let (filter, sets) = match &clauses.body {
        Body::Update { sets, from: None, filter } => (filter, &sets[..]),
        Body::Delete(filter) => (filter, &[][..]),
        _ => return Ok(None),
    };
    let is_target = |name: &SqlName| name == clauses.table;
    let object = plan.objects.position(|one| one.former_name.as_ref().is_some_and(is_target));
    let (tokens, source) = (step.sql.tokens(), object.and_then(|at| plan.objects[at].source));
    let (Some(object), Some(source), Some(condition), Some(end)) =
        (object, source, &filter.condition, tokens.find(tokens.all(), "where"))
    else {
        return Ok(None);
    };
    // Without the shortcut, a file with an obstacle runs locked, which `--max-lock 0s` forbids for any table.
    let is_wanted = input.shortcuts.allow(plan.sources[source].rows)
        || plan.obstacle.is_some() && input.max_lock.is_zero();
    if !is_wanted || !is_plain(step) || !is_as_before(plan, at, object) {
        return Ok(None);
    }
    let shape = TableShape::read(schema, &plan.sources[source].table.name)?;
    let set: Vec<&str> = sets.iter().flat_map(|one| &one.columns).map(String::as_str).collect();
    let duplicates = read_duplicates(plan, object, &shape, condition).filter(|_| set.is_empty());
    let is_own = |index: usize| duplicates.as_ref().is_some_and(|one| one.index == index);
    let indexes_fit = plan.operations.iter().enumerate().all(|(index, one)| match one.role {
        Role::CreateIndex { object: on, is_unique, .. } if on == object => {
            !index_may_fail(&one.sql) && (!is_unique || is_own(index))
        }
        _ => true,
    });
    if !indexes_fit || duplicates.is_none() && !is_local(&tokens, tokens.all()) {
        return Ok(None);
    }
    // The locked way would not keep to the size of a batch either.
    let batch_rows = if plan.obstacle.is_some() { ROWS_MAX } else { input.switch_rows_max };
    Ok(entries_per_row(plan, schema, step, &shape, &set)?.map(|entries| Narrowed {
        step: id,
        source,
        head: tokens.text(0..end).to_owned(),
        condition: condition.clone(),
        duplicates,
        extent: Extent { index_entries: entries as u64, batch_rows, statements: 1 },
    }))
}

fn is_plain(step: &Step) -> bool {
    let clauses = step.sql.clauses();
    clauses.with.is_empty()
        && clauses.conflict.is_none()
        && clauses.alias.is_none()
        && !step.sql.has_clause("indexed returning order limit")
        && !step.calls_functions
        && step.statement.settings.pragmas.iter().all(|(_, value, default)| value == default)
}

/// Whether operation number `at` finds `table` with the definition, the indexes and the triggers that it has now.
fn is_as_before(plan: &Plan, at: usize, table: ObjectId) -> bool {
    let changes = |one: &Operation| match one.role {
        Role::Define { object, .. } | Role::CreateIndex { object, .. } => object == table,
        Role::Create(Use::Trigger(_)) | Role::DropTable { .. } => true,
        _ => false,
    };
    plan.objects[table].lasts()
        && !plan.is_small(table)
        && !plan.operations[..at].iter().any(changes)
}

/// Whether some tokens read no other row, and call only what is [`CHEAP`].
fn is_local(tokens: &Tokens<'_>, mut span: Span) -> bool {
    span.all(|at| match tokens.call(at) {
        Some(_) => tokens.is_any(at, CHEAP),
        None => !tokens.is_any(at, "select in match regexp"),
    })
}

/// Reads `condition` as the search for the duplicates in a table that nothing else writes, and that gets a unique index.
fn read_duplicates(
    plan: &Plan,
    table: ObjectId,
    shape: &TableShape,
    condition: &str,
) -> Option<Duplicates> {
    let (tokens, rowid) = (Tokens::new(condition).ok()?, shape.rowid()?);
    let column = |at: usize| shape.position(&tokens.column_name(&(at..at + 1))?);
    let has_form = tokens.skip(1, "not in ( select") == 5
        && tokens.is_any(5, "min max")
        && tokens.is(6, "(")
        && [0, 7].map(column) == [Some(rowid); 2]
        && tokens.skip(8, ") from") == 10
        && tokens.name(10) == shape.table.name
        && tokens.skip(11, "group by") == 13
        && tokens.close(3) + 1 == tokens.all().end;
    let writes =
        |one: &&Operation| matches!(&one.role, Role::Rows(rows) if rows.writes.contains(&table));
    if !has_form || plan.operations.iter().filter(writes).count() > 1 {
        return None;
    }
    let name = |item: &Span| Some(shape.column_sql(shape.position(&tokens.column_name(item)?)?));
    let is_unique = |one: &Operation| matches!(one.role, Role::CreateIndex { object, is_unique: true, is_on_source: true, .. } if object == table);
    Some(Duplicates {
        head: tokens.text(0..11).to_owned(),
        columns: tokens.items(13..tokens.close(3)).iter().map(name).collect::<Option<_>>()?,
        index: plan.operations.iter().position(is_unique)?,
    })
}

/// Whether the unique index after a search for duplicates has exactly its groups.
fn has_its_index(plan: &Plan, statement: &Narrowed) -> bool {
    let Some(duplicates) = &statement.duplicates else { return true };
    let source = &plan.sources[statement.source];
    let grouped =
        (0..source.columns.len()).filter(|at| duplicates.columns.contains(&source.column_sql(*at)));
    let term = |at: usize| {
        format!("{} COLLATE {}", source.column_sql(at), ident(&source.columns[at].collation))
    };
    let wanted: BTreeSet<String> = grouped.map(|at| term(at).to_ascii_lowercase()).collect();
    plan.prebuilt.iter().any(|one| {
        let terms = one.index.terms.iter().map(|(sql, _)| sql.to_ascii_lowercase());
        one.operation == duplicates.index
            && one.index.condition.is_none()
            && wanted == terms.collect()
    })
}

/// The entries of indexes that `step` writes for one row, in which it sets the columns `set`, or which it deletes if there are none.
/// `None` unless that number is bounded, and the rows are independent of each other.
fn entries_per_row(
    plan: &Plan,
    schema: &Connection,
    step: &Step,
    shape: &TableShape,
    set: &[&str],
) -> Result<Option<usize>, DbError> {
    let (table, deletes) = (&shape.table.name, set.is_empty());
    let is_written = |sql: &str| deletes || ParsedSql::new(sql).mentions(set);
    let mut indexes = Storage::read(schema, shape)?.indexes;
    indexes.retain(|Index { name, terms, condition, .. }| {
        !name.starts_with("_dotfill")
            && terms.iter().map(|(sql, _)| sql).chain(condition).any(|sql| is_written(sql))
    });
    let is_set = |column: &SqlName| set.iter().any(|name| name == column);
    let has_children = |key: &ForeignKey| {
        key.parent == table && (deletes || key.columns.iter().any(|(_, to)| is_set(to)))
    };
    // Without a conflict clause, the order of the rows decides only whether a unique index fails the statement.
    let resolves_conflicts = plan
        .definitions
        .iter()
        .any(|one| one.kind == "table" && one.name == table && one.sql.has_any("conflict"));
    let affects_others = step.statement.foreign_keys
        && ForeignKey::all(schema)?.iter().any(has_children)
        || !deletes && resolves_conflicts && indexes.iter().any(|index| index.is_unique)
        || set.iter().any(|name| shape.position(name) == shape.rowid());
    if affects_others || shape.rowid().is_none() || !shape.columns.iter().all(Column::is_ordinary) {
        return Ok(None);
    }
    let mut entries = indexes.len() * if deletes { 1 } else { 2 };
    let triggers =
        plan.definitions.iter().filter(|one| one.kind == "trigger" && one.table == table);
    for trigger in triggers {
        let Some(trigger) = CreateTrigger::parse(&trigger.sql) else { return Ok(None) };
        let fires = match &trigger.event {
            Event::Insert => false,
            Event::Update(of) => !deletes && (of.is_empty() || of.iter().any(is_set)),
            Event::Delete => deletes,
        };
        if fires && !only_maintains_search(schema, &trigger)? {
            return Ok(None);
        }
        entries += usize::from(fires) * SEARCH_ENTRIES;
    }
    Ok(Some(entries))
}

/// Whether each statement of a trigger writes one entry of an FTS5 table, by its rowid.
fn only_maintains_search(schema: &Connection, trigger: &CreateTrigger) -> Result<bool, DbError> {
    let is_cheap = |sql: &ParsedSql| is_local(&sql.tokens(), sql.tokens().all());
    let is_fts5 = |sql: &str| CreateVirtualTable::parse(sql).is_some_and(|it| it.module == "fts5");
    for sql in &trigger.statements {
        if !is_cheap(sql)
            || !writes_one_entry(sql)
            || !db::relation(schema, &sql.clauses().table)?.is_some_and(|[.., sql]| is_fts5(&sql))
        {
            return Ok(false);
        }
    }
    Ok(trigger.when.as_ref().is_none_or(is_cheap))
}

/// Whether a statement of a trigger names one entry of a full-text table.
fn writes_one_entry(sql: &ParsedSql) -> bool {
    let (tokens, clauses) = (sql.tokens(), sql.clauses());
    let is_one = match &clauses.body {
        Body::Values => {
            // Any other text may be a command that reads the whole index.
            let is_command =
                |at: usize| tokens.word(at).starts_with('\'') && !tokens.is_any(at, "'delete' ''");
            let mut columns = tokens.find(tokens.all(), "(").map_or(0..0, |at| tokens.inside(at));
            columns.any(|at| tokens.is(at, "rowid")) && !tokens.all().any(is_command)
        }
        Body::Update { filter, from: None, .. } | Body::Delete(filter) => {
            let condition = unwrap_parentheses(filter.condition.as_deref().unwrap_or_default());
            ColumnName::parse_pair(condition, "=").is_some_and(|[own, row]| {
                own.name == "rowid" && own.fits(&clauses.table) && row.is_of_trigger_row()
            })
        }
        _ => false,
    };
    is_one && clauses.conflict.is_none()
}

/// Whether a sample from the whole table leaves it possible that the statement changes few pages. All rows decide if
/// that depends on where they lie, or if the file would otherwise run locked, which `plan` must announce.
fn seems_few(plan: &Plan, live: &Connection, statement: &Narrowed) -> Result<bool, DbError> {
    let (table, extent) = (&plan.sources[statement.source].table, statement.extent);
    let find = |condition: &str| {
        let sql = format!("{} LIMIT {}", select(table, condition), ROWS_MAX + 1);
        live.all(WHAT, &sql, [], |row| row.get(0)).map(BTreeSet::<i64>::from_iter)
    };
    let is_few = || {
        let rows = find(&statement.condition)?;
        match statement.duplicates {
            // The row that stays is a candidate too.
            Some(_) => Ok(2 * rows.len() as u64 <= extent.scattered_rows_max()),
            None => extent.admits(live, table, &rows),
        }
    };
    if plan.obstacle.is_some() {
        return is_few();
    }
    let id = table.scan.columns();
    let sql = format!("SELECT {id} FROM main.{} WHERE {id} >= ?1 ORDER BY 1 LIMIT 1", table.sql());
    let mut sample = BTreeSet::new();
    for (range, n) in Range::dividing(live, table, 1, SAMPLE_ROWS)?.iter().zip(0..) {
        let Some(rowids) = range.rowids() else { continue };
        // Multiples of the golden ratio follow no period of the data. The outer ranges have only one end.
        let width = range.integers().map_or(0, |(after, through)| through.abs_diff(after));
        let offset = u128::from(width) * (n * 618_033 % 1_000_000) / 1_000_000;
        let start = rowids.start().saturating_add_unsigned(u64::try_from(offset).unwrap_or(0));
        sample.extend(live.first(WHAT, &sql, [start], |row| row.get::<_, i64>(0))?);
    }
    let found = find(&statement.condition_within(table, &sample))?.len() as u64;
    let (rows, sampled) = (table.estimate_rows(live)?, sample.len() as u64);
    let at_least = found.saturating_sub(2 * found.isqrt());
    Ok(match () {
        () if at_least * rows > extent.rows_max() * sampled => false,
        // Reading a very large table would take longer than a wrong guess costs.
        () if at_least == 0 || statement.duplicates.is_some() => true,
        () => found * rows <= extent.scattered_rows_max() * sampled || is_few()?,
    })
}
