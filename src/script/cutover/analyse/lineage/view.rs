//! A statement that writes a view: the rows for which its `INSTEAD OF` triggers run, and what those write.

use sqlite3_parser::ast::{Expr, InsertBody, QualifiedName, Set, Stmt, TriggerCmd, TriggerEvent};

use super::Tracer;
use super::join::{Item, Join};
use super::part::{Opaque, Part};
use super::scope::unquoted;
use super::select::Relation;
use super::value::{Collation, Lineage, UNKNOWN, Value};
use crate::migration::script::tokens::Tokens;

fn position(view: &Relation, name: &str) -> Result<usize, Opaque> {
    let name = unquoted(name);
    let found = view.names.iter().position(|one| one.eq_ignore_ascii_case(&name));
    found.ok_or(Opaque("it names an unknown column of a view"))
}

/// `rows`, which have the old values of the view's columns and then the new ones, as a trigger names them.
fn fired(view: &Relation, mut rows: Vec<Part>) -> Relation {
    let collation = |at: usize| match view.parts.first().map(|part| &part.values[at].collation) {
        Some(Collation::Column(name) | Collation::Explicit(name)) => name.clone(),
        _ => UNKNOWN.to_owned(),
    };
    for (at, value) in rows.iter_mut().flat_map(|row| row.values.iter_mut().enumerate()) {
        value.collation = Collation::Column(collation(at % view.names.len()));
        value.lineage.iter_mut().for_each(|one| one.is_pure = false);
    }
    let names = |side: &'static str| view.names.iter().map(move |name| format!("{side}.{name}"));
    Relation::new(names("old").chain(names("new")).collect(), rows)
}

impl<'a> Tracer<'a> {
    /// Traces `statement` if it writes a view. Returns whether it does.
    pub(super) fn write_view(&mut self, statement: &'a Stmt<'a>) -> Result<bool, Opaque> {
        let (Stmt::Insert { with, tbl_name, or_conflict: None, .. }
        | Stmt::Update { with, tbl_name, or_conflict: None, from: None, limit: None, .. }
        | Stmt::Delete { with, tbl_name, limit: None, .. }) = statement
        else {
            return Ok(false);
        };
        let name = unquoted(tbl_name.name.0);
        if self.definition("view", &name)?.is_none() {
            return Ok(false);
        }
        let (size, view) = (self.statement.rows.size, self.named(tbl_name)?);
        let rows = self.nested(with.as_ref(), |this| match statement {
            Stmt::Insert { columns, body: InsertBody::Select(select, None), .. } => {
                this.statement.rows.size = size;
                let columns = match columns {
                    Some(names) => names.iter().map(|one| position(&view, one.0)).collect(),
                    None => Ok((0..view.names.len()).collect::<Vec<_>>()),
                };
                inserted(view.names.len(), &columns?, this.relation(select)?.parts)
            }
            Stmt::Update { sets, where_clause, .. } => {
                this.chosen((tbl_name, &view), sets, where_clause.as_ref())
            }
            Stmt::Delete { where_clause, .. } => {
                this.chosen((tbl_name, &view), &[], where_clause.as_ref())
            }
            _ => Err(Opaque("it writes a view in a way that is not understood")),
        })?;
        self.run_instead(&name, statement, &fired(&view, rows)).map(|()| true)
    }

    /// The rows of a view that an `UPDATE` or a `DELETE` chooses. `SQLite` reads all of them before the first trigger runs.
    fn chosen(
        &mut self,
        (name, view): (&QualifiedName<'_>, &Relation),
        sets: &'a [Set<'a>],
        condition: Option<&'a Expr<'a>>,
    ) -> Result<Vec<Part>, Opaque> {
        let alias = unquoted(name.alias.as_ref().unwrap_or(&name.name).0);
        let join = Join::new(vec![Item::new(alias, view.clone())], condition);
        let mut rows = view.parts.clone();
        for row in &mut rows {
            let scope = self.join(&join, Some(0), row, None)?;
            // The view's affinity may convert any other value.
            let is_kept = |one: &Lineage| one.is_column && one.is_pure;
            for value in &mut row.values {
                value.lineage = value.lineage.take().filter(is_kept);
            }
            row.values.extend_from_within(..);
            let nodes = row.nodes.len();
            for set in sets {
                self.visit(&set.expr, &scope, row, false)?;
                for column in set.col_names.iter() {
                    row.values[view.names.len() + position(view, column.0)?] = Value::default();
                }
            }
            // Unlike the condition, a new value is computed after the triggers of earlier rows have run.
            if row.nodes.len() > nodes {
                return Err(Opaque("it looks up the new values of a view"));
            }
        }
        Ok(rows)
    }

    /// Traces the triggers of `view` that run for the rows of `statement`.
    fn run_instead(
        &mut self,
        view: &str,
        statement: &Stmt<'_>,
        rows: &Relation,
    ) -> Result<(), Opaque> {
        for (name, sql) in self.stored_triggers(view)? {
            let Stmt::CreateTrigger { event, when_clause, commands, .. } = self.parse(&sql)? else {
                return Err(Opaque("a trigger is not understood"));
            };
            let fires = match (event, statement) {
                (TriggerEvent::UpdateOf(names), Stmt::Update { sets, .. }) => {
                    let mut set = sets.iter().flat_map(|set| set.col_names.iter());
                    set.any(|one| {
                        let is_same =
                            |other: &str| unquoted(other).eq_ignore_ascii_case(&unquoted(one.0));
                        names.iter().any(|other| is_same(other.0))
                    })
                }
                (TriggerEvent::Insert, Stmt::Insert { .. })
                | (TriggerEvent::Update, Stmt::Update { .. })
                | (TriggerEvent::Delete, Stmt::Delete { .. }) => true,
                _ => false,
            };
            if !fires {
                continue;
            }
            let raises =
                Tokens::new(&sql).is_ok_and(|tokens| tokens.all().any(|at| tokens.is(at, "raise")));
            if raises || commands.iter().any(|one| matches!(one, TriggerCmd::Select(_))) {
                return Err(Opaque("a trigger of a view checks rows"));
            }
            self.note_random_trigger(&sql, commands)?;
            self.statement.instead.push(name.clone());
            self.within(name, |this| {
                let items = vec![Item::new(String::new(), rows.clone())];
                let join = Join::new(items, when_clause.as_ref());
                let mut rows = rows.clone();
                for row in &mut rows.parts {
                    this.join(&join, Some(0), row, None)?;
                }
                commands.iter().try_for_each(|command| this.command(command, &rows, None))
            })?;
        }
        Ok(())
    }
}

/// The rows that an `INSERT` gives to `columns` of a view with `width` columns.
fn inserted(width: usize, columns: &[usize], mut rows: Vec<Part>) -> Result<Vec<Part>, Opaque> {
    for row in &mut rows {
        if row.values.len() != columns.len() {
            return Err(Opaque("its columns are not understood"));
        }
        let given = std::mem::replace(&mut row.values, vec![Value::null(); 2 * width]);
        for (at, value) in columns.iter().zip(given).rev() {
            row.values[width + at] = value;
        }
    }
    Ok(rows)
}
