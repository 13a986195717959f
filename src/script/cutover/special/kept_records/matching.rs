//! Recognises the rebuilds whose tables can keep their records.
//!
//! The rows make one or more *hops*, each by a plain `INSERT .. SELECT` into a new table. All of this must hold:
//!
//! - The former table is large, and the file drops it without having written or altered it.
//! - Each table has the columns of the one before it, with the same names, places, collations and key, and affinities that
//!   store values alike. It may append columns whose value is their constant default.
//! - No column is generated, no conflict clause applies, and no trigger fires.
//! - Each index is inherited, or can be built on the former table without making a write fail.

use rusqlite::Connection;

use super::conditions::{self, Hop};
use crate::analyse::fallible::index_may_fail;
use crate::analyse::rehearse::Step;
use crate::cutover::analyse::plan::{CopyPlan, Plan, PlanInput};
use crate::cutover::tables::storage::Storage;
use crate::db::quote::ident;
use crate::db::{self, Affinity, DbError, Sql};
use crate::job::btree::twin::Index;
use crate::lineage::index_types::ObjectId;
use crate::lineage::{Column, Operation, Role, TableShape, Use};
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::text::clauses::{Body, Filter, RowByRow, listed_columns};
use crate::text::select::{ColumnName, Output, parse_call, split_list, unwrap_parentheses};
use crate::text::tokens::Tokens;

/// The rows that planning searches for a value that would change. `run` searches all.
const SAMPLE_ROWS: u64 = 2000;

/// How the rows of a table that keeps its records are checked. The conditions are SQL over the former table.
#[derive(Clone, Debug)]
pub(crate) struct KeptRecords {
    pub(super) former: ObjectId,
    /// That the file would store another value in a row.
    pub(super) changes: String,
    /// That a row would change, or may fail. `None` if only slices can tell.
    pub(super) suspect: Option<String>,
    /// A table that shows which fields a record lacks, and the condition over it that this would change a value.
    pub(super) lengths: Option<(Storage, String)>,
}

/// Lets the copies of `plan` keep their records, if all of them can. `schemas` are those before and after the file.
pub(crate) fn mark(
    plan: &mut Plan,
    input: &PlanInput<'_>,
    schemas: [&Connection; 2],
) -> Result<(), DbError> {
    let (mut all, mut hop_count) = (Vec::<KeptRecords>::new(), 0);
    for copy in &plan.copies {
        let Some((former, hops)) = trace_hops(plan, input, copy) else { return Ok(()) };
        let is_shared = all.iter().any(|other| other.former == former);
        match describe(plan, input, schemas, copy, former, &hops)? {
            Some(kept) if !is_shared => all.push(kept),
            _ => return Ok(()),
        }
        hop_count += hops.len();
    }
    let computed = plan.operations.iter().filter(|one| plan.is_computed(one));
    if computed.count() == hop_count && plan.references.is_empty() {
        plan.copies.iter_mut().zip(all).for_each(|(copy, kept)| copy.kept = Some(kept));
    }
    Ok(())
}

fn describe(
    plan: &Plan,
    input: &PlanInput<'_>,
    [before, after]: [&Connection; 2],
    copy: &CopyPlan,
    former: ObjectId,
    hops: &[Hop<'_>],
) -> Result<Option<KeptRecords>, DbError> {
    let old = TableShape::read(before, &plan.root_table(copy).name)?;
    let changes = conditions::changes(&old, hops);
    let sample = format!(
        "SELECT 1 FROM (SELECT {changes} AS changes FROM main.{} NOT INDEXED LIMIT {SAMPLE_ROWS}) WHERE changes",
        old.table.sql()
    );
    // One NULL that the application writes after `--prepare` would make the deploy wait for a whole copy.
    let fills = hops.iter().flat_map(|hop| &hop.filled).any(|at| !old.columns[*at].is_not_null);
    if input.waits && fills
        || !has_fitting_indexes(plan, copy, &old, &Storage::read(before, &old)?)
        // In a preview of a folder, an earlier file may add a column.
        || input.live.has("sample the rows", &sample, []).unwrap_or(false)
    {
        return Ok(None);
    }
    let is_local = copy.flow.nodes.len() == 1;
    Ok(Some(KeptRecords {
        former,
        changes,
        suspect: conditions::suspect(&old, hops).filter(|_| is_local),
        lengths: conditions::lengths(after, &old, &copy.shape)?,
    }))
}

/// The table from which `copy` has its rows, and their hops from the last to the first.
fn trace_hops<'p>(
    plan: &'p Plan,
    &PlanInput { steps, shortcuts, .. }: &PlanInput<'p>,
    copy: &CopyPlan,
) -> Option<(ObjectId, Vec<Hop<'p>>)> {
    let fires = plan.objects[copy.object].uses.iter().any(|used| matches!(used, Use::Trigger(_)));
    let root = copy.flow.nodes.first().filter(|_| copy.flow.keeps_keys && !fires)?.source;
    let (mut object, mut end, mut hops) = (copy.object, plan.operations.len(), Vec::new());
    while plan.objects[object].source.is_none() {
        let [create, insert] = history(plan, steps, object)[..] else { return None };
        let step = &steps[plan.operations[insert].step];
        let (select, values) = cut_insert(step, plan.objects[object].shape.as_ref()?)?;
        let from = find_table(plan, steps, &select.table, insert).filter(|_| insert < end)?;
        let (old, new) = (plan.objects[from].shape.as_ref()?, plan.objects[object].shape.as_ref()?);
        let definition = &plan.operations[create].sql;
        let is_plain = !definition.has_phrase("on conflict")
            && matches!(&plan.operations[insert].role, Role::Rows(rows) if rows.writes.len() == 1);
        if !is_plain || !stores_alike(old, new) || plan.objects[from].lasts() {
            return None;
        }
        let filled = match_values(&select, &values, [old, new, &copy.shape])?;
        hops.push(Hop { shape: new, definition, statement: &step.statement, filled });
        (object, end) = (from, insert);
    }
    let (source, former) = (&plan.sources[root], &plan.objects[object]);
    let is_stored = |at: &usize| *at < source.table.columns.len();
    // An index on a table that does not last is never built, so nothing would show that it fails.
    let may_fail = |one: &Operation| {
        matches!(one.role, Role::CreateIndex { object, .. } if !plan.objects[object].lasts())
            && index_may_fail(&one.sql)
    };
    (former.source == Some(root)
        && former.is_dropped
        && shortcuts.allow(source.rows)
        && !plan.is_small(object)
        && history(plan, steps, object).is_empty()
        && hops.iter().flat_map(|hop| &hop.filled).all(is_stored)
        && plan.prebuilt.iter().all(|index| index.source != root)
        && !plan.computed.contains(&object)
        && !plan.operations.iter().any(may_fail))
    .then_some((object, hops))
}

/// The numbers of the operations that define or write `table`, apart from those that rename it.
fn history(plan: &Plan, steps: &[Step], table: ObjectId) -> Vec<usize> {
    let concerns = |one: &Operation| match &one.role {
        Role::Define { object, .. } => {
            let action = &steps[one.step].statement.action;
            *object == table && !matches!(action, Action::Schema(Ddl::RenameTable { .. }))
        }
        Role::Rows(rows) => rows.writes.contains(&table),
        _ => false,
    };
    (0..plan.operations.len()).filter(|at| concerns(&plan.operations[*at])).collect()
}

/// The one table that operation number `at` reads, and that has this `name` then.
fn find_table(plan: &Plan, steps: &[Step], name: &str, at: usize) -> Option<ObjectId> {
    let Role::Rows(rows) = &plan.operations[at].role else { return None };
    let is_named = |table: &&ObjectId| {
        let defines =
            |one: &&Operation| matches!(one.role, Role::Define { object, .. } if object == **table);
        let mut earlier = plan.operations[..at].iter().rev().filter(defines);
        let given = earlier.find_map(|one| steps[one.step].given_name());
        let own = given.as_ref().or(plan.objects[**table].former_name.as_ref());
        own.is_some_and(|own| own == name)
    };
    let mut named = rows.reads.iter().filter(is_named);
    let is_ambiguous = steps.iter().any(|step| !step.hides.is_empty());
    named.next().copied().filter(|_| named.next().is_none() && !is_ambiguous)
}

/// The query of an `INSERT` that takes every row of one table, and the numbers of the columns of `target` that it fills.
fn cut_insert(step: &Step, target: &TableShape) -> Option<(RowByRow, Vec<usize>)> {
    let clauses = step.sql.clauses();
    let Body::Insert { columns, select, upsert, create: None } = &clauses.body else { return None };
    let select = RowByRow::cut(&Tokens::new(select).ok()?, &[], &|_, _| false)?;
    let is_plain =
        [&clauses.with, upsert, &select.with, &select.joins].iter().all(|it| it.is_empty())
            && clauses.conflict.is_none()
            && select.filter == Filter::default()
            && !step.calls_functions;
    let count = target.table.columns.len();
    let mut filled: Vec<usize> = (0..count).collect();
    if !columns.is_empty() {
        let number = |name: &String| target.position(name).filter(|at| *at < count);
        filled = listed_columns(columns).iter().map(number).collect::<Option<_>>()?;
    }
    is_plain.then_some((select, filled))
}

/// Whether a record of `old` is also one of `new`, at the same place of its b-tree.
fn stores_alike(old: &TableShape, new: &TableShape) -> bool {
    let is_number = |one: &Column| matches!(one.affinity, Affinity::Integer | Affinity::Numeric);
    let is_alike = |(old, new): (&Column, &Column)| {
        old.name.eq_ignore_ascii_case(&new.name)
            && old.collation == new.collation
            && (old.affinity == new.affinity || is_number(old) && is_number(new))
    };
    let key = |shape: &TableShape| (shape.table.key_kind, shape.table.scan.order());
    key(old) == key(new)
        && old.table.columns.len() <= new.table.columns.len()
        && old.columns.iter().chain(&new.columns).all(Column::is_ordinary)
        && old.columns.iter().zip(&new.columns).take(old.table.columns.len()).all(is_alike)
}

/// Checks that `select` gives each of the `targets` the value that the record shows anyway in the `last` table. Returns the
/// columns for which that holds only if they are not NULL.
fn match_values(
    select: &RowByRow,
    targets: &[usize],
    [old, new, last]: [&TableShape; 3],
) -> Option<Vec<usize>> {
    let (mut values, count) = (Vec::new(), old.table.columns.len());
    for output in Output::parse_all(&select.columns) {
        if output.star().is_some() {
            values.extend(old.table.columns.iter().map(|column| ident(&column.name)));
        } else {
            values.push(unwrap_parentheses(&output.expression).to_owned());
        }
    }
    let mut filled = Vec::new();
    for (at, column) in new.columns[..new.table.columns.len()].iter().enumerate() {
        let mut given = targets.iter().zip(&values).filter(|(target, _)| **target == at);
        let (value, None) = (given.next().map(|(_, value)| value), given.next()) else {
            return None;
        };
        if at >= count {
            let value = value.or(column.default.as_ref()).map_or("NULL", String::as_str);
            shows_default(last, at, value).then_some(())?;
            continue;
        }
        let mut read = value?.clone();
        if let Some((name, arguments)) = parse_call(value?) {
            let [first, second] = <[String; 2]>::try_from(split_list(arguments)).ok()?;
            // An aggregate there would combine the rows.
            let is_fill = matches!(name.as_str(), "coalesce" | "ifnull")
                && ParsedSql::new(second).calls().is_empty();
            read = is_fill.then_some(first)?;
            filled.push(at);
        }
        (old.position(&ColumnName::parse(&read)?.name) == Some(at)).then_some(())?;
    }
    Some(filled)
}

/// Whether a record that lacks column number `at` shows what an `INSERT` of `value` stores there. `SQLite` converts the two
/// by different code, so it is asked.
fn shows_default(shape: &TableShape, at: usize, value: &str) -> bool {
    let column = &shape.columns[at];
    let default = column.default.as_deref().unwrap_or("NULL");
    let is_literal = |sql: &str| {
        let is_word = |tokens: Tokens<'_>| {
            tokens.all().len() == 1
                && (sql.starts_with('\'')
                    || tokens.is_any(0, "null true false") && shape.position(sql).is_none())
        };
        sql.parse::<i32>().is_ok() || Tokens::new(sql).is_ok_and(is_word)
    };
    let sql = format!(
        "CREATE TABLE t (k); INSERT INTO t VALUES (1); ALTER TABLE t ADD c {} DEFAULT {default}; INSERT INTO t VALUES (2, {value})",
        column.affinity.declaration()
    );
    let ask = || {
        let conn = db::open_private(":memory:")?;
        conn.execute_batch(&sql)?;
        // Versions of SQLite differ in how they read a default that is a REAL, or a truth value in a TEXT column.
        let sql = "SELECT count(DISTINCT quote(c)) = 1 AND typeof(c) <> 'real' FROM t";
        conn.query_row(sql, [], |row| row.get(0))
    };
    let is_truth = ["true", "false"].iter().any(|word| default.eq_ignore_ascii_case(word));
    is_literal(value)
        && is_literal(default)
        && !(is_truth && column.affinity == Affinity::Text)
        && ask().unwrap_or(false)
}

/// Whether the former table can have the new indexes until the switch, and the new table the `former` ones after it.
fn has_fitting_indexes(plan: &Plan, copy: &CopyPlan, old: &TableShape, former: &Storage) -> bool {
    let (appended, inherited) =
        (&copy.shape.table.columns[old.table.columns.len()..], plan.inherited_indexes());
    let reads_appended = |index: &Index| {
        let mut texts = index.terms.iter().map(|(sql, _)| sql).chain(&index.condition);
        let names: Vec<&str> = appended.iter().map(|column| column.name.as_str()).collect();
        texts.any(|sql| ParsedSql::new(sql).mentions(&names))
    };
    let fits = |index: &Index| {
        let is_safe = |creator: &Operation| !index_may_fail(&creator.sql);
        inherited.contains(&index.name.as_str())
            || !reads_appended(index) && plan.creator_of(&index.name).is_none_or(is_safe)
    };
    // A duplicate is reported by the declared key of its row.
    former.has_twin(old)
        && appended.iter().all(|column| column.key_position == 0)
        && !former.indexes.iter().any(reads_appended)
        && copy.storage().is_some_and(|storage| storage.indexes.iter().all(fits))
}
