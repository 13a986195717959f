//! What an `ORDER BY` sorts rows by. If a table does not store that, the order of its assigned ids is the only record of it.

use sqlite3_parser::ast::{Expr, Literal};

use super::super::syntax::column_name;
use super::part::Part;
use super::scope::{ResultColumns, Scope};
use super::table::Sources;
use super::value::Value;
use crate::db::ROWID;
use crate::text::tokens::Tokens;

/// One term of an `ORDER BY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SortKey {
    /// An expression over the root row.
    Root(String),
    /// Any other result column of the query.
    Selected,
    Other,
}

impl Part {
    /// Notes that a query with these result columns sorts its rows by `order`. Terms after the key of the root only order
    /// the rows of one witness, and a random order has no meaning.
    pub(crate) fn sort(
        &mut self,
        sources: &Sources,
        order: &[&Expr<'_>],
        scope: &Scope<'_>,
        ResultColumns { names, values }: &ResultColumns,
    ) {
        if order.is_empty() {
            return;
        }
        let key = self.root().map(|root| sources[root].table.scan.columns());
        let mut inserted_by = std::mem::take(&mut self.sorted_by);
        for term in order {
            let place = match term {
                Expr::FunctionCall { name, .. } if name.0.eq_ignore_ascii_case("random") => return,
                Expr::Literal(Literal::Numeric(n)) => {
                    n.parse::<usize>().ok().and_then(|n| n.checked_sub(1))
                }
                Expr::Id(_) | Expr::Name(_) => {
                    names.iter().position(|name| name == column_name(term))
                }
                _ => None,
            };
            let selected = place.and_then(|at| values.get(at));
            let value = selected.cloned().unwrap_or_else(|| scope.value(term));
            if value.is_assigned {
                self.sorted_by.append(&mut inserted_by);
                return;
            }
            let is_same = |other: &Value| other.lineage.is_some() && other.lineage == value.lineage;
            let sql = value.rooted().map(|lineage| lineage.sql.clone());
            let is_key = sql.is_some() && sql == key;
            self.sorted_by.push(match sql {
                Some(sql) => SortKey::Root(sql),
                None if selected.is_some() || values.iter().any(is_same) => SortKey::Selected,
                None => SortKey::Other,
            });
            if is_key {
                return;
            }
        }
    }

    /// If its rows are sorted by something that they do not store, as the items of lists are by a position that is left out:
    /// the columns that earlier terms sort by. Rows that agree in those form one list.
    pub fn list_columns(&self, sources: &Sources) -> Option<Vec<usize>> {
        let key = sources[self.root()?].table.scan.columns();
        let column = |sql: &str| {
            self.values.iter().position(|value| value.rooted().is_some_and(|one| one.stores(sql)))
        };
        let is_stored = |sql: &str| {
            Tokens::new(sql).is_ok_and(|tokens| {
                let words = tokens.all().map(|at| tokens.word(at));
                let mut read = words.filter(|word| word.starts_with('"') || ROWID.contains(word));
                read.all(|word| column(word).is_some())
            })
        };
        let mut columns = Vec::new();
        for term in &self.sorted_by {
            match term {
                SortKey::Root(sql) if column(sql).is_some() => columns.extend(column(sql)),
                SortKey::Root(sql) if *sql == key || is_stored(sql) => {}
                SortKey::Selected => {}
                SortKey::Root(_) | SortKey::Other => return Some(columns),
            }
        }
        None
    }
}
