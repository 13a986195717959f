//! Recognises a *mirror*: an FTS5 table whose triggers keep exactly one entry for each row of one table, under its rowid.
//!
//! | event | external content | own content |
//! |---|---|---|
//! | insert | add the entry, `AFTER` | the same |
//! | delete | the command `'delete'` with the old values; or `DELETE`, `BEFORE` | `DELETE` |
//! | update | remove the entry in that way, then add it | the same; or `UPDATE` or `REPLACE` it, `AFTER` |
//!
//! For external content, the values must be the columns of the same names. Otherwise they may be any
//! deterministic expressions. `UPDATE OF` must name every indexed column, and a
//! `WHEN` must compare each of them, as in `OLD.body IS NOT NEW.body OR ..`.

use std::collections::BTreeSet;

use sqlite3_parser::ast::{Expr, Operator, Stmt, TriggerCmd, TriggerEvent, TriggerTime};

use super::super::context::Catalog;
use super::super::model::{Scope, TableShape, Value};
use super::super::syntax::unquoted;
use super::table::Search;
use super::triggers::{
    IndexWrite, Place, Values, lineage_sql, read_command, row_scope, written_table,
};
use crate::db::quote::list;
use crate::db::{Affinity, ROWID};
use crate::migration::script::ParsedSql;

/// The entry of a row, as SQL over that row.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub rowid: String,
    /// One for each column of the index.
    pub values: Values,
}

/// An index and the table that its triggers are on.
pub(super) struct Pair<'p> {
    pub index: &'p str,
    pub search: &'p Search,
    pub shape: &'p TableShape,
    /// How an [`Entry`] names each column of the table; `None` if it must not use that one.
    pub columns: Vec<Option<String>>,
    pub empty_scope: Scope<'static>,
}

impl Pair<'_> {
    /// The entry that `triggers` keep for each row, if they do nothing else.
    pub fn read_entry(&self, catalog: &Catalog<'_>, triggers: &[ParsedSql]) -> Option<Entry> {
        let (mut inserts, mut deletes, mut updates) = (Vec::new(), Vec::new(), Vec::new());
        // The columns whose change is certain to fire the update triggers.
        let mut watched: BTreeSet<usize> = (0..self.columns.len()).collect();
        for (trigger, sql) in triggers.iter().enumerate() {
            let Ok(Stmt::CreateTrigger { time, event, when_clause, commands, .. }) =
                catalog.parse(sql)
            else {
                return None;
            };
            if let TriggerEvent::UpdateOf(names) = event {
                watched.retain(|at| {
                    names.iter().any(|name| self.shape.position(&unquoted(name.0)) == Some(*at))
                });
            }
            if let Some(condition) = when_clause {
                watched.retain(|at| self.notices(condition, *at));
            }
            let (is_before, has_condition) =
                (*time != Some(TriggerTime::After), when_clause.is_some());
            let writes = match event {
                TriggerEvent::Insert | TriggerEvent::Delete if has_condition => return None,
                TriggerEvent::Insert => &mut inserts,
                TriggerEvent::Delete => &mut deletes,
                TriggerEvent::Update | TriggerEvent::UpdateOf(_) => &mut updates,
            };
            for command in *commands {
                writes.push((
                    Place { trigger, is_before, has_condition },
                    event,
                    self.read_write(command)?,
                ));
            }
        }
        let [(Place { is_before: false, .. }, _, IndexWrite::Add { rowid, values, .. })] =
            &inserts[..]
        else {
            return None;
        };
        let entry = Entry { rowid: rowid.clone(), values: values.clone() };
        updates.sort_by_key(|(place, ..)| !place.is_before);
        let follows_updates = match &updates[..] {
            [(first, event, old), (second @ Place { is_before: false, .. }, same, new)] => {
                event == same
                    && first.is_followed_by(*second)
                    && self.removes(&entry, *first, old)
                    && matches!(new, IndexWrite::Add { rowid, values, .. } if entry.is(rowid, values))
            }
            [(Place { is_before: false, .. }, _, write)] => self.overwrites(&entry, write),
            _ => false,
        };
        let follows_deletes =
            matches!(&deletes[..], [(place, _, write)] if self.removes(&entry, *place, write));
        (follows_updates && follows_deletes && self.is_complete(&entry, &watched)).then_some(entry)
    }

    /// Whether `entry` is what FTS5 itself reads from this table as its external content.
    pub fn is_content(&self, entry: &Entry) -> bool {
        let is_column = |name: &str, sql: &String| {
            self.shape.position(name).is_some_and(|at| self.columns[at].as_ref() == Some(sql))
        };
        self.search.content.as_ref().is_some_and(|(table, key)| {
            table == self.shape.table.name
                && is_column(key, &entry.rowid)
                && entry.values.iter().all(|(name, sql)| is_column(name, sql))
        })
    }

    /// The scopes in which only the `old` row has values, and only the `new` one. Both rows have the same rowid.
    fn scopes(&self) -> [Scope<'static>; 2] {
        [0, 1].map(|known| {
            let value = |side, at: usize| {
                let column = &self.shape.columns[at];
                let is_known =
                    (side == known || self.shape.rowid() == Some(at)) && column.is_ordinary();
                let sql = self.columns[at].clone().filter(|_| is_known);
                sql.map_or_default(|sql| Value::of_source(column, sql))
            };
            let row = |side| (0..self.columns.len()).map(move |at| value(side, at));
            row_scope(&self.empty_scope, self.shape, row(0).chain(row(1)).collect())
        })
    }

    /// A statement that removes old values from the index, or stores new ones.
    fn read_write(&self, command: &TriggerCmd<'_>) -> Option<IndexWrite> {
        written_table(command).filter(|name| name == self.index)?;
        match self.scopes().map(|scope| read_command(&scope, self.index, command)) {
            [old @ Some(IndexWrite::Remove { .. }), _] => old,
            [_, Some(IndexWrite::Remove { .. })] => None,
            [_, new] => new,
        }
    }

    /// Whether `condition` is true for every change of column number `at`. `<>` misses a NULL, a collation misses other
    /// spellings, and without an affinity 1 equals 1.0.
    fn notices(&self, condition: &Expr<'_>, at: usize) -> bool {
        match condition {
            Expr::Parenthesized(inner) if inner.len() == 1 => self.notices(&inner[0], at),
            Expr::Binary(left, Operator::Or, right) => {
                self.notices(left, at) || self.notices(right, at)
            }
            Expr::Binary(left, sign @ (Operator::IsNot | Operator::NotEquals), right) => {
                let column = &self.shape.columns[at];
                let has_side = |scope: &Scope<'_>| {
                    [left, right].into_iter().any(|side| {
                        matches!(side, Expr::Qualified(..))
                            && lineage_sql(scope, side) == self.columns[at]
                    })
                };
                (*sign == Operator::IsNot || column.is_not_null)
                    && column.collation == "BINARY"
                    && column.affinity != Affinity::Blob
                    && self.scopes().iter().all(has_side)
            }
            _ => false,
        }
    }

    fn removes(&self, entry: &Entry, place: Place, write: &IndexWrite) -> bool {
        match write {
            IndexWrite::Remove { rowid, values: Some(values) } => {
                !self.search.has_content && entry.is(rowid, values)
            }
            // FTS5 reads the old values from the content.
            IndexWrite::Remove { rowid, values: None } => {
                *rowid == entry.rowid && (self.search.has_content || place.is_before)
            }
            _ => false,
        }
    }

    fn overwrites(&self, entry: &Entry, write: &IndexWrite) -> bool {
        self.search.has_content
            && match write {
                IndexWrite::Add { rowid, values, replaces } => *replaces && entry.is(rowid, values),
                IndexWrite::Set { column, key, values } => {
                    ROWID.contains(&column.as_str()) && entry.is(key, values)
                }
                IndexWrite::Remove { .. } => false,
            }
    }

    /// Whether `entry` has the row's rowid and a value for each column, which only a change of `watched` columns can change.
    fn is_complete(&self, entry: &Entry, watched: &BTreeSet<usize>) -> bool {
        let rowid = self.shape.rowid();
        let names: BTreeSet<_> =
            self.search.columns.iter().map(|name| name.to_ascii_lowercase()).collect();
        rowid.is_some_and(|at| self.columns[at].as_ref() == Some(&entry.rowid))
            && entry.values.iter().map(|(name, _)| name).eq(&names)
            && self.columns_of(entry).all(|at| watched.contains(&at) || rowid == Some(at))
    }

    /// The numbers of the columns that the values of `entry` read.
    pub fn columns_of(&self, entry: &Entry) -> impl Iterator<Item = usize> {
        let values = ParsedSql::new(list(entry.values.iter().map(|(_, sql)| sql.clone())));
        (0..self.columns.len()).filter(move |column| {
            let tokens = values.tokens();
            tokens.all().any(|at| Some(tokens.word(at)) == self.columns[*column].as_deref())
        })
    }
}

impl Entry {
    fn is(&self, rowid: &str, values: &Values) -> bool {
        self.rowid == rowid && self.values == *values
    }
}
