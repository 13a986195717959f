//! The triggers that an `UPDATE` may go without: those that leave an existing FTS5 index as it is.
//!
//! Only these forms are known to, if the `UPDATE` sets no column that their values read:
//! - a `WHEN` that compares the old values with the new ones;
//! - removing the entry of the row, and adding it again with the same rowid;
//! - `UPDATE` or `REPLACE` of that entry.
//!
//! The last two also need an index that has those values already. FTS5 demands that of an index without content of its
//! own. Any other is compared with the table.

use sqlite3_parser::ast::{Expr, OneSelect, Operator, ResolveType, TriggerCmd};

use super::super::context::{Catalog, StatementState};
use super::super::error::TraceError;
use super::super::model::{
    Binding, Class, Lineage, Operation, Part, Role, Scope, TableShape, Trigger, Value, trigger_rows,
};
use super::super::syntax::{column_name, unquoted};
use super::refill::is_unfilled;
use super::table::Search;
use crate::db::quote::{all, ident, list};
use crate::db::{ROWID, Sql};
use crate::lineage::index_types::ObjectId;
use crate::text::name::SqlName;

/// Columns of an index in lower case, each with an expression over the source row. They are sorted.
pub(super) type Values = Vec<(SqlName, String)>;

/// A statement of a trigger. Each expression is a lineage.
pub(super) enum IndexWrite {
    /// With the values of a `'delete'` command; else by `DELETE`.
    Remove {
        rowid: String,
        values: Option<Values>,
    },
    Add {
        rowid: String,
        values: Values,
        replaces: bool,
    },
    Set {
        column: String,
        key: String,
        values: Values,
    },
}

/// The statements of the triggers on one index, in the order in which they run.
struct Sequence {
    index: ObjectId,
    search: Search,
    commands: Vec<(Place, IndexWrite)>,
}

/// The trigger that a statement belongs to.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub trigger: usize,
    pub is_before: bool,
    pub has_condition: bool,
}

impl Place {
    /// Whether `next` runs exactly when this does, and later.
    pub fn is_followed_by(self, next: Self) -> bool {
        self.trigger == next.trigger
            || self.is_before && !next.is_before && !self.has_condition && !next.has_condition
    }
}

pub(super) fn lineage_sql(scope: &Scope<'_>, expr: &Expr<'_>) -> Option<String> {
    scope.value(expr).rooted().map(|lineage| lineage.sql.clone())
}

/// Whether a condition is false for every row whose values stay.
fn needs_a_change(scope: &Scope<'_>, condition: &Expr<'_>) -> bool {
    let needs = |expr| needs_a_change(scope, expr);
    match condition {
        Expr::Parenthesized(inner) if inner.len() == 1 => needs(&inner[0]),
        Expr::Binary(left, Operator::Or, right) => needs(left) && needs(right),
        Expr::Binary(left, Operator::And, right) => needs(left) || needs(right),
        Expr::Binary(left, Operator::IsNot | Operator::NotEquals, right) => {
            lineage_sql(scope, left).is_some_and(|sql| Some(sql) == lineage_sql(scope, right))
        }
        _ => false,
    }
}

/// The column and the value of `WHERE column = value`.
fn searched_column(scope: &Scope<'_>, condition: Option<&Expr<'_>>) -> Option<(String, String)> {
    let Expr::Binary(column, Operator::Equals, value) = condition? else { return None };
    let is_own = matches!(scope.resolve(column), Some(None));
    Some((column_name(column).to_ascii_lowercase(), lineage_sql(scope, value).filter(|_| is_own)?))
}

fn sorted_values<'e, 'a: 'e>(
    scope: &Scope<'_>,
    values: impl Iterator<Item = (&'e str, &'e Expr<'a>)>,
) -> Option<Values> {
    let value = |(name, expr)| {
        Some((unquoted(name).to_ascii_lowercase().into(), lineage_sql(scope, expr)?))
    };
    let mut values: Values = values.map(value).collect::<Option<_>>()?;
    values.sort();
    Some(values)
}

pub(super) fn read_command(
    scope: &Scope<'_>,
    index: &str,
    command: &TriggerCmd<'_>,
) -> Option<IndexWrite> {
    let is_rowid = |name: &str| ROWID.contains(&name);
    match command {
        TriggerCmd::Delete { where_clause, .. } => {
            let (column, rowid) = searched_column(scope, where_clause.as_ref())?;
            is_rowid(&column).then_some(IndexWrite::Remove { rowid, values: None })
        }
        TriggerCmd::Update { sets, from: None, where_clause, .. } => {
            let (column, key) = searched_column(scope, where_clause.as_ref())?;
            let pairs = sets
                .iter()
                .flat_map(|set| set.col_names.iter().map(move |name| (name.0, &set.expr)));
            Some(IndexWrite::Set { column, key, values: sorted_values(scope, pairs)? })
        }
        TriggerCmd::Insert {
            or_conflict, col_names: Some(names), select, upsert: None, ..
        } => {
            let (OneSelect::Values(rows), None) = (&select.body.select, &select.body.compounds)
            else {
                return None;
            };
            let [row] = &rows[..] else { return None };
            let mut values = sorted_values(scope, names.iter().map(|name| name.0).zip(row.iter()))?;
            let mut take = |is_named: &dyn Fn(&SqlName) -> bool| {
                values.iter().position(|(name, _)| is_named(name)).map(|at| values.remove(at).1)
            };
            let rowid = take(&|name| is_rowid(name))?;
            match take(&|name| name == index).as_deref() {
                Some("'delete'") => Some(IndexWrite::Remove { rowid, values: Some(values) }),
                Some(_) => None,
                None => {
                    let replaces = *or_conflict == Some(ResolveType::Replace);
                    Some(IndexWrite::Add { rowid, values, replaces })
                }
            }
        }
        _ => None,
    }
}

/// An `UPDATE` whose triggers are judged.
struct Update<'u> {
    object: ObjectId,
    /// Its `old` and `new` rows. A column that it sets has no lineage.
    scope: Scope<'u>,
}

/// The entries of an index that must have the values of a row.
#[derive(Clone, Copy)]
enum Entries<'e> {
    /// The one whose rowid is the row's key. It must exist.
    OnePerRow,
    /// All that have the row's key in this column. There may be none.
    Matching { column: &'e str },
}

/// Removes from `triggers`, which fire when `columns` of `object` are set, those that are known to change nothing.
pub(crate) fn leave_out_idle_triggers(
    catalog: &mut Catalog<'_>,
    statement: &mut StatementState<'_>,
    operations: &[Operation],
    object: ObjectId,
    shape: &TableShape,
    columns: &[usize],
    triggers: &mut Vec<Trigger<'_>>,
) -> Result<(), TraceError> {
    if triggers.is_empty() {
        return Ok(());
    }
    let update = Update { object, scope: unchanged_row(catalog, object, shape, columns) };
    let mut order: Vec<usize> = (0..triggers.len()).collect();
    order.sort_by_key(|at| !triggers[*at].is_before);
    let (mut sequences, mut idle) = (Vec::<Sequence>::new(), Vec::new());
    let mut unaffected = Vec::new();
    for at in order {
        let Trigger { when, commands, is_before, .. } = &triggers[at];
        let place = Place { trigger: at, is_before: *is_before, has_condition: when.is_some() };
        let Some(indexes) = written_indexes(catalog, commands)? else { continue };
        idle.push(at);
        unaffected.extend(indexes.iter().map(|(index, _)| *index));
        if when.is_some_and(|when| needs_a_change(&update.scope, when)) {
            continue;
        }
        for (command, (index, search)) in commands.iter().zip(indexes) {
            let Some(command) = read_command(&update.scope, &catalog.objects[index].name, command)
            else {
                return Ok(());
            };
            let command = (place, command);
            match sequences.iter_mut().find(|one| one.index == index) {
                Some(sequence) => sequence.commands.push(command),
                None => sequences.push(Sequence { index, search, commands: vec![command] }),
            }
        }
    }
    if sequences.iter().all(|sequence| changes_nothing(catalog, operations, &update, sequence)) {
        statement.unaffected.extend(unaffected);
        let mut numbers = 0..;
        triggers.retain(|_| numbers.next().is_some_and(|at| !idle.contains(&at)));
    }
    Ok(())
}

/// The `old` and `new` rows of an update of `columns`, which agree in all other columns.
fn unchanged_row(
    catalog: &Catalog<'_>,
    object: ObjectId,
    shape: &TableShape,
    columns: &[usize],
) -> Scope<'static> {
    let value = |at: usize| match &catalog.objects[object].parts[..] {
        _ if columns.contains(&at) => Value::default(),
        [part] if part.values[at].rooted().is_some() => part.values[at].clone(),
        // It equals itself, and no query finds it.
        _ => Value::of(Lineage::constant(format!("?{}", at + 1), Class::Any)),
    };
    let width = shape.columns.len();
    row_scope(&catalog.scope(Vec::new()), shape, (0..width).chain(0..width).map(value).collect())
}

/// The scope of a trigger whose `old` and then `new` row have these values.
pub(super) fn row_scope(
    empty: &Scope<'static>,
    shape: &TableShape,
    values: Vec<Value>,
) -> Scope<'static> {
    let mut row = trigger_rows(shape, &[Part { values, ..Part::default() }]);
    let row =
        Binding { names: row.names, values: row.parts.remove(0).values, ..Binding::default() };
    Scope { bindings: vec![row], ..empty.clone() }
}

pub(super) fn written_table(command: &TriggerCmd<'_>) -> Option<SqlName> {
    match command {
        TriggerCmd::Insert { tbl_name, .. }
        | TriggerCmd::Update { tbl_name, .. }
        | TriggerCmd::Delete { tbl_name, .. } => Some(unquoted(tbl_name.name.0)),
        TriggerCmd::Select(_) => None,
    }
}

/// The table of each of `commands`, if all of them write FTS5 tables that exist before the file.
fn written_indexes(
    catalog: &mut Catalog<'_>,
    commands: &[TriggerCmd<'_>],
) -> Result<Option<Vec<(ObjectId, Search)>>, TraceError> {
    let mut indexes = Vec::new();
    for command in commands {
        let Some(name) = written_table(command) else { return Ok(None) };
        let search = catalog.definition("table", &name)?.and_then(|sql| Search::read(&sql));
        let found =
            catalog.find_object(&name)?.filter(|at| is_unfilled(&catalog.objects[*at].kind));
        let Some(index) = found.zip(search) else { return Ok(None) };
        indexes.push(index);
    }
    Ok(Some(indexes))
}

/// Whether the statements of `sequence` together leave their index as it is.
fn changes_nothing(
    catalog: &mut Catalog<'_>,
    operations: &[Operation],
    update: &Update<'_>,
    sequence: &Sequence,
) -> bool {
    let Sequence { index, search, commands } = sequence;
    let writes = |role: &Role| matches!(role, Role::Rows(rows) if rows.writes.contains(index));
    if operations.iter().any(|one| writes(&one.role)) {
        return false;
    }
    match &commands[..] {
        [
            (first, IndexWrite::Remove { rowid, values: old }),
            (second, IndexWrite::Add { rowid: same, values, .. }),
        ] if rowid == same && first.is_followed_by(*second) => match old {
            Some(old) => !search.has_content && old == values,
            None => has_entries(catalog, update, sequence, rowid, values),
        },
        [(_, IndexWrite::Add { rowid, values, replaces: true })] => {
            has_entries(catalog, update, sequence, rowid, values)
        }
        [(_, IndexWrite::Set { column, key, values })] if search.has_content => {
            is_current(catalog, update, sequence, Entries::Matching { column }, key, values)
        }
        [(_, IndexWrite::Set { column, key, values })] => {
            ROWID.contains(&column.as_str()) && is_content(catalog, update, search, key, values)
        }
        _ => false,
    }
}

/// Whether the index has an entry for each row, with this rowid and exactly these values.
fn has_entries(
    catalog: &mut Catalog<'_>,
    update: &Update<'_>,
    sequence: &Sequence,
    rowid: &str,
    values: &Values,
) -> bool {
    let (search, mut values) = (&sequence.search, values.clone());
    for name in search.columns.iter().map(|name| name.to_ascii_lowercase()) {
        if values.iter().all(|(other, _)| *other != name) {
            values.push((name.into(), "NULL".to_owned()));
        }
    }
    if search.has_content {
        is_current(catalog, update, sequence, Entries::OnePerRow, rowid, &values)
    } else {
        is_content(catalog, update, search, rowid, &values)
    }
}

/// Whether the index reads its content from the updated table, and finds this rowid and these values there.
fn is_content(
    catalog: &Catalog<'_>,
    update: &Update<'_>,
    search: &Search,
    rowid: &str,
    values: &Values,
) -> bool {
    let Some((table, key)) = &search.content else { return false };
    let row = &update.scope.bindings[0];
    let is_column = |name: &str, sql: &str| {
        let value = row.position(&format!("new.{name}")).and_then(|at| row.values[at].rooted());
        value.is_some_and(|lineage| lineage.sql == sql)
    };
    table == catalog.objects[update.object].name
        && is_column(key, rowid)
        && values.iter().all(|(name, sql)| is_column(name, sql))
}

/// Whether the `wanted` entries for the `key` of each row have its `values`. The comparison reads both tables, so later
/// runs get its result from the stored facts.
fn is_current(
    catalog: &mut Catalog<'_>,
    update: &Update<'_>,
    sequence: &Sequence,
    wanted: Entries<'_>,
    key: &str,
    values: &Values,
) -> bool {
    let root = catalog.objects[update.object].parts.first().and_then(Part::root);
    let (Some(root), Some(index)) = (root, &catalog.objects[sequence.index].former_name) else {
        return false;
    };
    let column = match wanted {
        Entries::OnePerRow => "rowid",
        Entries::Matching { column } => column,
    };
    let numbered = || values.iter().zip(1..);
    let rows = format!(
        "(SELECT {key} AS v0, {} FROM main.{}) AS own",
        list(numbered().map(|((_, sql), n)| format!("{sql} AS v{n}"))),
        catalog.sources[root].table.sql()
    );
    let same = all(numbered().map(|((name, _), n)| format!("entry.{} IS +own.v{n}", ident(name))));
    let (entries, found) =
        (format!("main.{} AS entry", ident(index)), format!("entry.{} = own.v0", ident(column)));
    let sql = if let Entries::OnePerRow = wanted {
        format!(
            "SELECT 1 FROM {rows} WHERE NOT EXISTS (SELECT 1 FROM {entries} WHERE {found} AND {same})"
        )
    } else {
        format!("SELECT 1 FROM {entries} CROSS JOIN {rows} WHERE {found} AND NOT ({same})")
    };
    finds_nothing(catalog, sql)
}

/// Whether a query for the differences between an index and its table has found none, now or in an earlier run.
pub(super) fn finds_nothing(catalog: &mut Catalog<'_>, sql: String) -> bool {
    let live = catalog.live;
    !catalog.facts.may_find_row(sql, |sql| live.has("compare a search index", sql, []))
}
