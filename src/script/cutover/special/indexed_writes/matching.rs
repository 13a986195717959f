//! Predicts whether the statements for which a plan has copies would be quick in the switch.
//!
//! `SQLite` must plan each loop as a search by equality, and each constant by which it searches must select few rows.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::{Budget, IndexedWrites};
use crate::analyse::lookups::Compiled;
use crate::analyse::rehearse::{Step, copy_schema};
use crate::analyse::{counts, settings};
use crate::cutover::analyse::plan::{Plan, PlanInput};
use crate::db::Sql;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::job::options::SqlOptions;
use crate::lineage::{Column, Facts, Operation, Role, RowAccess, Source};
use crate::migration::script::ParsedSql;

/// The most rows that one constant selects, and that all statements write.
const ROWS_MAX: u64 = 1000;

/// The tokens `column = literal` of a statement, with a table that has such a column.
struct Constant<'p> {
    source: &'p Source,
    column: &'p Column,
    literal: String,
}

/// The statements that `plan` computes, if all of them seem quick. A statement that does not compile before the file is not.
pub(crate) fn find(plan: &Plan, input: &PlanInput<'_>, facts: &mut Facts) -> Option<IndexedWrites> {
    let is_plain = |step: &Step| !step.calls_functions && !counts::are_read_by(step);
    let last = plan.operations.iter().rposition(|one| plan.is_computed(one))?;
    let keeps_plans = |one: &Operation| matches!(one.role, Role::Rows(_));
    if !input.steps.iter().all(is_plain) || !plan.operations[..last].iter().all(keeps_plans) {
        return None;
    }
    // `--max-lock 0s` still allows the switch.
    let time = Some(input.max_lock).filter(|time| !time.is_zero());
    let time = time.unwrap_or_else(|| SqlOptions::default().effective_max_lock());
    let budget = Budget { rows: ROWS_MAX.min(input.transaction_rows_max), time };
    let mut found = IndexedWrites { budget, ..IndexedWrites::default() };
    let mut statements = Vec::new();
    for operation in plan.operations.iter().filter(|one| plan.is_computed(one)) {
        let Role::Rows(rows) = &operation.role else { continue };
        let step = &input.steps[operation.step];
        statements.push((step, constants(plan, rows, &step.sql)));
        found.steps.insert(operation.step);
        let written = rows.writes.iter().filter_map(|at| plan.objects[*at].former_name.clone());
        found.tables.extend(written.map(String::from));
    }
    let scratch = copy_schema(input.schema.unwrap_or(input.live), input.equipment).ok()?;
    found.indexes = add_indexes(&scratch, &statements)?;
    for (step, constants) in &statements {
        let searched = compile(&scratch, step)?.searched_columns()?;
        let mut used = constants.iter().filter(|one| one.is_among(&searched)).peekable();
        if used.peek().is_none() || !used.all(|one| one.selects_few(input.live, facts)) {
            return None;
        }
    }
    Some(found)
}

fn compile(scratch: &Connection, step: &Step) -> Option<Compiled> {
    settings::set_up(scratch, &step.statement).ok()?;
    Compiled::read(scratch, &step.whole_sql()).ok()
}

fn constants<'p>(plan: &'p Plan, rows: &RowAccess, sql: &ParsedSql) -> Vec<Constant<'p>> {
    let (tokens, mut all) = (sql.tokens(), Vec::new());
    for at in tokens.all().filter(|at| tokens.is(at + 1, "=") && tokens.is_literal(at + 2)) {
        let name = tokens.name(at);
        let read = rows.columns.iter().filter(|(_, column)| *column == name);
        for source in read.filter_map(|(object, _)| plan.objects[*object].source) {
            let (source, literal) = (&plan.sources[source], tokens.word(at + 2).to_owned());
            let column = source.columns.iter().find(|one| one.name == name);
            let column = column.filter(|one| one.is_ordinary());
            all.extend(column.map(|column| Constant { source, column, literal }));
        }
    }
    all
}

/// Creates in `scratch` those indexes for constants that replace a scan, and leave the order of all rows as it is.
fn add_indexes(
    scratch: &Connection,
    statements: &[(&Step, Vec<Constant<'_>>)],
) -> Option<BTreeSet<(String, String)>> {
    let compile_all = || -> Option<Vec<Compiled>> {
        statements.iter().map(|(step, _)| compile(scratch, step)).collect()
    };
    let constants = statements.iter().flat_map(|(_, constants)| constants);
    let candidates: BTreeMap<_, _> = constants
        .map(|one| (one.source.table.name.to_string(), ident(&one.column.name)))
        .zip(0_usize..)
        .collect();
    let (mut before, mut kept) = (compile_all()?, BTreeSet::new());
    for ((table, column), number) in candidates {
        let name = format!("_dotfill_lookup{number}_");
        let create = format!("CREATE INDEX {name} ON {} ({column})", ident(&table));
        scratch.execute_batch(&create).ok()?;
        let root = Objects::indexes(scratch).named(&name).one().ok()?.root_page;
        let after = compile_all()?;
        let is_harmless =
            statements.iter().zip(before.iter().zip(&after)).all(|((step, _), (old, new))| {
                old == new || new.keeps_order(old, &step.sql, &name, root)
            });
        if is_harmless && after != before {
            kept.insert((table, column));
            before = after;
        } else {
            scratch.execute_batch(&format!("DROP INDEX {name}")).ok()?;
        }
    }
    Some(kept)
}

impl Constant<'_> {
    /// Whether its column is one of those that a query plan names.
    fn is_among(&self, searched: &BTreeSet<String>) -> bool {
        let is_rowid = self.source.table.scan.columns() == ident(&self.column.name);
        searched.contains(&self.column.name) || is_rowid && searched.contains("rowid")
    }

    /// The search may read the whole table, so later runs get its result from `facts`.
    fn selects_few(&self, live: &Connection, facts: &mut Facts) -> bool {
        let sql = format!(
            "SELECT 1 FROM main.{} WHERE {} = {} LIMIT 1 OFFSET {ROWS_MAX}",
            self.source.table.sql(),
            ident(&self.column.name),
            self.literal
        );
        !facts.may_find_row(sql, |sql| live.has("count rows", sql, []))
    }
}
