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

use super::catalog::{Kind, TableShape};
use super::columns::column_name;
use super::part::{Opaque, Part};
use super::reactions::{Trigger, fired};
use super::scope::{Binding, ROWID, Scope, unquoted};
use super::value::{Class, Lineage, Value};
use super::{Role, Search, Tracer};
use crate::db::Sql;
use crate::db::quote::{all, ident, list};
use crate::script::cutover::index_types::ObjectId;

/// The entry in the sizes for an index that has the values of its table. No table is so small that it is counted again.
const IS_CURRENT: u64 = 1 << 32;

/// Columns of an index in lower case, each with an expression over the source row. They are sorted.
type Values = Vec<(String, String)>;

/// A statement of a trigger. Each expression is a lineage.
enum Command {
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
    commands: Vec<(Place, Command)>,
}

/// The trigger that a statement belongs to.
#[derive(Clone, Copy)]
struct Place {
    trigger: usize,
    is_before: bool,
    has_condition: bool,
}

impl Place {
    /// Whether `next` runs exactly when this does, and later.
    fn is_followed_by(self, next: Self) -> bool {
        self.trigger == next.trigger
            || self.is_before && !next.is_before && !self.has_condition && !next.has_condition
    }
}

fn lineage(scope: &Scope<'_>, expr: &Expr<'_>) -> Option<String> {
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
            lineage(scope, left).is_some_and(|sql| Some(sql) == lineage(scope, right))
        }
        _ => false,
    }
}

/// The column and the value of `WHERE column = value`.
fn searched(scope: &Scope<'_>, condition: Option<&Expr<'_>>) -> Option<(String, String)> {
    let Expr::Binary(column, Operator::Equals, value) = condition? else { return None };
    let is_own = matches!(scope.resolve(column), Some(None));
    Some((column_name(column).to_ascii_lowercase(), lineage(scope, value).filter(|_| is_own)?))
}

fn sorted<'e, 'a: 'e>(
    scope: &Scope<'_>,
    values: impl Iterator<Item = (&'e str, &'e Expr<'a>)>,
) -> Option<Values> {
    let value = |(name, expr)| Some((unquoted(name).to_ascii_lowercase(), lineage(scope, expr)?));
    let mut values: Values = values.map(value).collect::<Option<_>>()?;
    values.sort();
    Some(values)
}

fn read_command(scope: &Scope<'_>, index: &str, command: &TriggerCmd<'_>) -> Option<Command> {
    let is_rowid = |name: &str| ROWID.contains(&name);
    match command {
        TriggerCmd::Delete { where_clause, .. } => {
            let (column, rowid) = searched(scope, where_clause.as_ref())?;
            is_rowid(&column).then_some(Command::Remove { rowid, values: None })
        }
        TriggerCmd::Update { sets, from: None, where_clause, .. } => {
            let (column, key) = searched(scope, where_clause.as_ref())?;
            let pairs = sets
                .iter()
                .flat_map(|set| set.col_names.iter().map(move |name| (name.0, &set.expr)));
            Some(Command::Set { column, key, values: sorted(scope, pairs)? })
        }
        TriggerCmd::Insert {
            or_conflict, col_names: Some(names), select, upsert: None, ..
        } => {
            let (OneSelect::Values(rows), None) = (&select.body.select, &select.body.compounds)
            else {
                return None;
            };
            let [row] = &rows[..] else { return None };
            let mut values = sorted(scope, names.iter().map(|name| name.0).zip(row.iter()))?;
            let mut take = |is_named: &dyn Fn(&str) -> bool| {
                values.iter().position(|(name, _)| is_named(name)).map(|at| values.remove(at).1)
            };
            let rowid = take(&is_rowid)?;
            match take(&|name| name.eq_ignore_ascii_case(index)).as_deref() {
                Some("'delete'") => Some(Command::Remove { rowid, values: Some(values) }),
                Some(_) => None,
                None => {
                    let replaces = *or_conflict == Some(ResolveType::Replace);
                    Some(Command::Add { rowid, values, replaces })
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

impl<'a> Tracer<'a> {
    /// Removes from `triggers`, which fire when `columns` of `object` are set, those that are known to change nothing.
    pub(super) fn leave_out_reindexing(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        columns: &[usize],
        triggers: &mut Vec<Trigger<'a>>,
    ) -> Result<(), Opaque> {
        if triggers.is_empty() {
            return Ok(());
        }
        let update = Update { object, scope: self.unchanged_row(object, shape, columns) };
        let mut order: Vec<usize> = (0..triggers.len()).collect();
        order.sort_by_key(|at| !triggers[*at].is_before);
        let (mut sequences, mut idle) = (Vec::<Sequence>::new(), Vec::new());
        let mut unaffected = Vec::new();
        for at in order {
            let Trigger { when, commands, is_before, .. } = &triggers[at];
            let place = Place { trigger: at, is_before: *is_before, has_condition: when.is_some() };
            let Some(indexes) = self.written_indexes(commands)? else { continue };
            idle.push(at);
            unaffected.extend(indexes.iter().map(|(index, _)| *index));
            if when.is_some_and(|when| needs_a_change(&update.scope, when)) {
                continue;
            }
            for (command, (index, search)) in commands.iter().zip(indexes) {
                let Some(command) = read_command(&update.scope, &self.objects[index].name, command)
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
        if sequences.iter().all(|sequence| self.changes_nothing(&update, sequence)) {
            self.statement.unaffected.extend(unaffected);
            let mut numbers = 0..;
            triggers.retain(|_| numbers.next().is_some_and(|at| !idle.contains(&at)));
        }
        Ok(())
    }

    fn unchanged_row(
        &self,
        object: ObjectId,
        shape: &TableShape,
        columns: &[usize],
    ) -> Scope<'static> {
        let value = |at: usize| match &self.objects[object].parts[..] {
            _ if columns.contains(&at) => Value::default(),
            [part] if part.values[at].rooted().is_some() => part.values[at].clone(),
            // It equals itself, and no query finds it.
            _ => Value::of(Lineage::constant(format!("?{}", at + 1), Class::Any)),
        };
        let width = shape.columns.len();
        let row =
            Part { values: (0..width).chain(0..width).map(value).collect(), ..Part::default() };
        let mut row = fired(shape, &[row]);
        let row =
            Binding { names: row.names, values: row.parts.remove(0).values, ..Binding::default() };
        Scope { bindings: vec![row], ..Scope::default() }
    }

    /// The table of each of `commands`, if all of them write FTS5 tables that exist before the file.
    fn written_indexes(
        &mut self,
        commands: &[TriggerCmd<'_>],
    ) -> Result<Option<Vec<(ObjectId, Search)>>, Opaque> {
        let mut indexes = Vec::new();
        for command in commands {
            let (TriggerCmd::Insert { tbl_name, .. }
            | TriggerCmd::Update { tbl_name, .. }
            | TriggerCmd::Delete { tbl_name, .. }) = command
            else {
                return Ok(None);
            };
            let name = unquoted(tbl_name.name.0);
            let search = self.definition("table", &name)?.and_then(|sql| Search::read(&sql));
            let found = self.object(&name);
            let found =
                self.checked(found)?.filter(|at| matches!(self.objects[*at].kind, Kind::Foreign));
            let Some(index) = found.zip(search) else { return Ok(None) };
            indexes.push(index);
        }
        Ok(Some(indexes))
    }

    fn changes_nothing(&mut self, update: &Update<'_>, sequence: &Sequence) -> bool {
        let Sequence { index, search, commands } = sequence;
        let writes = |role: &Role| matches!(role, Role::Rows(rows) if rows.writes.contains(index));
        if self.operations.iter().any(|one| writes(&one.role)) {
            return false;
        }
        match &commands[..] {
            [
                (first, Command::Remove { rowid, values: old }),
                (second, Command::Add { rowid: same, values, .. }),
            ] if rowid == same && first.is_followed_by(*second) => match old {
                Some(old) => !search.has_content && old == values,
                None => self.has_entries(update, sequence, rowid, values),
            },
            [(_, Command::Add { rowid, values, replaces: true })] => {
                self.has_entries(update, sequence, rowid, values)
            }
            [(_, Command::Set { column, key, values })] if search.has_content => {
                self.is_current(update, sequence, (column, key), values, false)
            }
            [(_, Command::Set { column, key, values })] => {
                ROWID.contains(&column.as_str()) && self.is_content(update, search, key, values)
            }
            _ => false,
        }
    }

    /// Whether the index has an entry for each row, with this rowid and exactly these values.
    fn has_entries(
        &mut self,
        update: &Update<'_>,
        sequence: &Sequence,
        rowid: &str,
        values: &Values,
    ) -> bool {
        let (search, mut values) = (&sequence.search, values.clone());
        for name in search.columns.iter().map(|name| name.to_ascii_lowercase()) {
            if values.iter().all(|(other, _)| *other != name) {
                values.push((name, "NULL".to_owned()));
            }
        }
        if search.has_content {
            self.is_current(update, sequence, ("rowid", rowid), &values, true)
        } else {
            self.is_content(update, search, rowid, &values)
        }
    }

    /// Whether the index reads its content from the updated table, and finds this rowid and these values there.
    fn is_content(
        &self,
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
        table.eq_ignore_ascii_case(&self.objects[update.object].name)
            && is_column(key, rowid)
            && values.iter().all(|(name, sql)| is_column(name, sql))
    }

    /// Whether each entry whose `column` is the `key` of a row has its `values`. With `is_needed`, each row must have one.
    /// The search reads both tables, so later runs get its result from the sizes.
    fn is_current(
        &mut self,
        update: &Update<'_>,
        sequence: &Sequence,
        (column, key): (&str, &str),
        values: &Values,
        is_needed: bool,
    ) -> bool {
        let root = self.objects[update.object].parts.first().and_then(Part::root);
        let (Some(root), Some(index)) = (root, &self.objects[sequence.index].former_name) else {
            return false;
        };
        let numbered = || values.iter().zip(1..);
        let rows = format!(
            "(SELECT {key} AS v0, {} FROM main.{}) AS own",
            list(numbered().map(|((_, sql), n)| format!("{sql} AS v{n}"))),
            self.sources[root].table.sql()
        );
        let same =
            all(numbered().map(|((name, _), n)| format!("entry.{} IS +own.v{n}", ident(name))));
        let (entries, found) = (
            format!("main.{} AS entry", ident(index)),
            format!("entry.{} = own.v0", ident(column)),
        );
        let sql = if is_needed {
            format!(
                "SELECT 1 FROM {rows} WHERE NOT EXISTS (SELECT 1 FROM {entries} WHERE {found} AND {same})"
            )
        } else {
            format!("SELECT 1 FROM {entries} CROSS JOIN {rows} WHERE {found} AND NOT ({same})")
        };
        // A query that fails proves nothing.
        let differs = || self.live.has("compare a search index", &sql, []).unwrap_or(true);
        let known =
            self.sizes.get(&sql).copied().unwrap_or_else(|| IS_CURRENT + u64::from(differs()));
        self.sizes.insert(sql, known);
        known == IS_CURRENT
    }
}
