//! A statement that writes a view: the rows for which its `INSTEAD OF` triggers run, and what those write.

use sqlite3_parser::ast::{Expr, InsertBody, QualifiedName, Set, Stmt, TriggerCmd, TriggerEvent};

use super::super::context::{Descend, Reaction, StoredTrigger};
use super::super::error::{Opaque, TraceError};
use super::super::model::{Collation, Lineage, Part, Relation, UNKNOWN, Value};
use super::super::query::{Item, Join, Usage};
use super::super::syntax::unquoted;
use super::super::volatile::note_random_trigger;
use super::WriteTracer;

impl<'a> WriteTracer<'_, 'a> {
    /// Traces `statement` if it writes a view. Returns whether it does.
    pub(super) fn trace_view_write(&mut self, statement: &'a Stmt<'a>) -> Result<bool, TraceError> {
        let (Stmt::Insert { with, tbl_name, or_conflict: None, .. }
        | Stmt::Update { with, tbl_name, or_conflict: None, from: None, limit: None, .. }
        | Stmt::Delete { with, tbl_name, limit: None, .. }) = statement
        else {
            return Ok(false);
        };
        let name = unquoted(tbl_name.name.0);
        if self.catalog.definition("view", &name)?.is_none() {
            return Ok(false);
        }
        let (size, view) = (self.statement.rows.size, self.query().trace_name(tbl_name)?);
        let rows = self.nested(with.as_ref(), |this| match statement {
            Stmt::Insert { columns, body: InsertBody::Select(select, None), .. } => {
                this.statement.rows.size = size;
                let columns = match columns {
                    Some(names) => names.iter().map(|one| position(&view, one.0)).collect(),
                    None => Ok((0..view.names.len()).collect::<Vec<_>>()),
                };
                inserted_rows(view.names.len(), &columns?, this.query().trace_select(select)?.parts)
            }
            Stmt::Update { sets, where_clause, .. } => {
                this.choose_view_rows(tbl_name, &view, sets, where_clause.as_ref())
            }
            Stmt::Delete { where_clause, .. } => {
                this.choose_view_rows(tbl_name, &view, &[], where_clause.as_ref())
            }
            _ => Err(Opaque("it writes a view in a way that is not understood")),
        })?;
        self.trace_instead_triggers(&name, statement, &view_trigger_rows(&view, rows))
            .map(|()| true)
    }

    /// The rows of a view that an `UPDATE` or a `DELETE` chooses. `SQLite` reads all of them before the first trigger runs.
    fn choose_view_rows(
        &mut self,
        name: &QualifiedName<'_>,
        view: &Relation,
        sets: &'a [Set<'a>],
        condition: Option<&'a Expr<'a>>,
    ) -> Result<Vec<Part>, TraceError> {
        let alias = unquoted(name.alias.as_ref().unwrap_or(&name.name).0);
        let join = Join::new(vec![Item::new(alias, view.clone())], condition);
        let mut rows = view.parts.clone();
        for row in &mut rows {
            let scope = self.query().link_join(&join, Some(0), row, None)?;
            // The view's affinity may convert any other value.
            let is_kept = |one: &Lineage| one.is_column && one.is_pure;
            for value in &mut row.values {
                value.lineage = value.lineage.take().filter(is_kept);
            }
            row.values.extend_from_within(..);
            let nodes = row.nodes.len();
            for set in sets {
                self.query().link_expression(&set.expr, &scope, row, Usage::Value)?;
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
    fn trace_instead_triggers(
        &mut self,
        view: &str,
        statement: &Stmt<'_>,
        rows: &Relation,
    ) -> Result<(), TraceError> {
        for StoredTrigger { name, sql } in self.catalog.stored_triggers(view)? {
            let Stmt::CreateTrigger { event, when_clause, commands, .. } =
                self.catalog.parse(&sql)?
            else {
                return Err(Opaque("a trigger is not understood"));
            };
            let fires = match (event, statement) {
                (TriggerEvent::UpdateOf(names), Stmt::Update { sets, .. }) => {
                    let mut set = sets.iter().flat_map(|set| set.col_names.iter());
                    set.any(|one| names.iter().any(|other| unquoted(other.0) == unquoted(one.0)))
                }
                (TriggerEvent::Insert, Stmt::Insert { .. })
                | (TriggerEvent::Update, Stmt::Update { .. })
                | (TriggerEvent::Delete, Stmt::Delete { .. }) => true,
                _ => false,
            };
            if !fires {
                continue;
            }
            if sql.has_any("raise")
                || commands.iter().any(|one| matches!(one, TriggerCmd::Select(_)))
            {
                return Err(Opaque("a trigger of a view checks rows"));
            }
            note_random_trigger(self.functions, self.statement, &sql, commands)?;
            self.statement.instead.push(name.clone());
            self.within(Reaction::Trigger(name), |this| {
                let items = vec![Item::of_trigger_rows(rows.clone())];
                let join = Join::new(items, when_clause.as_ref());
                let mut rows = rows.clone();
                for row in &mut rows.parts {
                    this.query().link_join(&join, Some(0), row, None)?;
                }
                commands.iter().try_for_each(|command| this.trace_command(command, &rows, None))
            })?;
        }
        Ok(())
    }
}

fn position(view: &Relation, name: &str) -> Result<usize, TraceError> {
    let name = unquoted(name);
    let found = view.names.iter().position(|one| *one == name);
    found.ok_or(Opaque("it names an unknown column of a view"))
}

/// `rows`, which have the old values of the view's columns and then the new ones, as a trigger names them.
fn view_trigger_rows(view: &Relation, mut rows: Vec<Part>) -> Relation {
    let collation = |at: usize| match view.parts.first().map(|part| &part.values[at].collation) {
        Some(Collation::Column(name) | Collation::Explicit(name)) => name.clone(),
        _ => UNKNOWN.to_owned(),
    };
    for (at, value) in rows.iter_mut().flat_map(|row| row.values.iter_mut().enumerate()) {
        value.collation = Collation::Column(collation(at % view.names.len()));
        value.forget_affinity();
    }
    let names =
        |side: &'static str| view.names.iter().map(move |name| format!("{side}.{name}").into());
    Relation::new(names("old").chain(names("new")).collect(), rows)
}

/// The rows that an `INSERT` gives to `columns` of a view with `width` columns.
fn inserted_rows(
    width: usize,
    columns: &[usize],
    mut rows: Vec<Part>,
) -> Result<Vec<Part>, TraceError> {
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
