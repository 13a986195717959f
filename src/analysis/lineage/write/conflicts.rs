//! Conflict clauses, by which rows with the same unique key depend on one another. For an `UPDATE`, see
//! [`super::key_updates`].

use sqlite3_parser::ast::{Expr, Stmt, Upsert, UpsertDo};

use super::super::context::{Catalog, StatementState};
use super::super::error::{Opaque, TraceError};
use super::super::model::{
    Collation, Event, Operation, Part, Scope, TableShape, Target, Value, link_equal,
};
use super::super::query::Usage;
use super::super::syntax::{column_name, ignores, unquoted};
use super::WriteTracer;
use super::parents::{Direction, Reference, find_references};
use super::triggers::firing_triggers;
use crate::db::schema::Objects;
use crate::db::{self, Sql};

impl<'a> WriteTracer<'_, 'a> {
    /// Makes the rows that share a unique key depend on one another. With two such keys, that has no end. The first `older`
    /// parts were in the table before; the others have values for the `given` columns.
    pub(super) fn link_insert_conflicts(
        &mut self,
        target: &Target<'_>,
        parts: &mut [Part],
        older: usize,
        given: &[usize],
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), TraceError> {
        let shape = &target.shape;
        let is_deleting = target.may_replace();
        let updated = self.upserted_columns(shape, upsert)?;
        let parents = if updated.is_empty() {
            Vec::new()
        } else {
            find_references(
                self.catalog,
                self.statement,
                target.object,
                shape,
                Direction::ToParents,
            )?
        };
        if parents.iter().any(|parent| parent.own.iter().any(|at| updated.contains(at)))
            || (is_deleting || !updated.is_empty())
                && has_reactions(self.catalog, self.statement, self.operations, target, &updated)?
        {
            return Err(Opaque("its conflict clause fires triggers or foreign key actions"));
        }
        if is_deleting {
            self.parents().link_former_parents(target.object, shape, &Event::Delete, parts)?;
        }
        let only_ignores = !is_deleting && upsert.is_none_or(ignores);
        if !only_ignores {
            self.risks.hide_duplicates(target.object);
        }
        let unchanged = if only_ignores { parts[..older].to_vec() } else { Vec::new() };
        for part in parts[older..].iter_mut().filter(|_| only_ignores) {
            if drops_repeats(shape, part, given, upsert) {
                let values: Vec<Value> = given.iter().map(|at| part.values[*at].clone()).collect();
                part.merge_equal(&self.catalog.sources, &values);
            }
        }
        let linking = link_unique_keys(self.catalog, target, parts, &updated)?;
        if linking > 0 {
            self.volatility.share_values_of(parts);
        }
        if linking > 1 {
            return Err(Opaque("its conflict clause concerns several unique keys"));
        }
        parts[..unchanged.len()].clone_from_slice(&unchanged);
        for part in &mut parts[unchanged.len()..] {
            part.is_exact = false;
            for at in &updated {
                part.values[*at] = part.values[*at].without_lineage();
            }
        }
        self.catalog.objects[target.object].sets_key |=
            shape.key().iter().any(|at| updated.contains(at));
        let names =
            if is_deleting { (0..shape.table.columns.len()).collect::<Vec<_>>() } else { updated };
        let (object, is_direct) =
            (&mut self.catalog.objects[target.object], self.statement.is_direct());
        for at in names {
            object.note_update(&shape.columns[at], is_direct, false);
        }
        Ok(())
    }

    /// The columns that `DO UPDATE` sets.
    fn upserted_columns(
        &mut self,
        shape: &TableShape,
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<Vec<usize>, TraceError> {
        let mut columns = Vec::new();
        for clause in std::iter::successors(upsert, |clause| clause.next) {
            let UpsertDo::Set { sets, where_clause } = &clause.do_clause else { continue };
            let had_query = std::mem::take(&mut self.statement.has_query);
            for expr in sets.iter().map(|set| &set.expr).chain(where_clause) {
                self.query().link_expression(
                    expr,
                    &Scope::default(),
                    &mut Part::default(),
                    Usage::Value,
                )?;
            }
            if std::mem::replace(&mut self.statement.has_query, had_query) {
                return Err(Opaque("its conflict clause has a subquery"));
            }
            let names = sets.iter().flat_map(|set| set.col_names.iter());
            columns.extend(names.filter_map(|name| shape.position(&unquoted(name.0))));
            columns.extend((0..shape.columns.len()).filter(|at| shape.columns[*at].is_generated));
        }
        Ok(columns)
    }
}

/// Links the rows of `parts` by each unique key of the target. Returns how many keys link a row to others.
fn link_unique_keys(
    catalog: &Catalog<'_>,
    target: &Target<'_>,
    parts: &mut [Part],
    updated: &[usize],
) -> Result<usize, TraceError> {
    let shape = &target.shape;
    let mut linking = 0;
    for key in shape.unique_keys.iter().flatten() {
        if key.iter().any(|(at, _)| updated.contains(at)) {
            return Err(Opaque("its conflict clause updates a unique key"));
        }
        linking +=
            usize::from(link_equal(&catalog.sources, parts, &|part| key_of(key, &part.values))?);
    }
    for terms in computed_keys(catalog, target)? {
        if !updated.is_empty() {
            return Err(Opaque("its DO UPDATE concerns a partial index, or one on an expression"));
        }
        // Rows that a partial index leaves out are linked too, which only reaches more rows.
        linking += usize::from(link_equal(&catalog.sources, parts, &|part| {
            let scope = catalog.scope_of_row(shape, &part.values);
            let value = |(term, name): &(&Expr<'_>, String)| Value {
                collation: Collation::Explicit(name.clone()),
                ..scope.value(term)
            };
            terms.iter().map(value).collect()
        })?);
    }
    Ok(linking)
}

/// The terms and collations of the target's unique indexes that have an expression or a condition.
fn computed_keys<'a>(
    catalog: &Catalog<'a>,
    target: &Target<'_>,
) -> Result<Vec<Vec<(&'a Expr<'a>, String)>>, TraceError> {
    let indexes = Objects::indexes(&catalog.scratch).subquery();
    let sql = format!(
        "SELECT sql, (SELECT json_group_array(upper(coll)) FROM pragma_index_xinfo(list.name) WHERE key) \
         FROM pragma_index_list(?1) AS list JOIN {indexes} AS own ON own.name = list.name \
         WHERE \"unique\" AND (partial OR EXISTS (SELECT 1 FROM pragma_index_info(list.name) WHERE cid < 0))"
    );
    let table = &catalog.objects[target.object].name;
    let stored = catalog.scratch.all("list unique indexes", &sql, [table], |row| {
        Ok((row.get::<_, String>(0)?, db::json_column::<Vec<String>>(row, 1)?))
    });
    let mut keys = Vec::new();
    for (sql, collations) in stored? {
        let Stmt::CreateIndex { columns, .. } = catalog.parse(&sql)? else {
            return Err(Opaque("a unique index is not understood"));
        };
        // A quoted word that the parser takes for a text may name a column.
        if columns.iter().any(|column| matches!(column.expr, Expr::Literal(_))) {
            return Err(Opaque("a unique index is not understood"));
        }
        keys.push(columns.iter().map(|column| &column.expr).zip(collations).collect());
    }
    Ok(keys)
}

/// Whether the target's conflict clause fires triggers or concerns children, by deleting rows or by setting `columns`.
pub(super) fn has_reactions(
    catalog: &mut Catalog<'_>,
    statement: &mut StatementState<'_>,
    operations: &[Operation],
    target: &Target<'_>,
    columns: &[usize],
) -> Result<bool, TraceError> {
    let (object, shape, deletes) = (target.object, &target.shape, target.may_replace());
    let event = Event::Update(columns.to_vec());
    let is_concerned = |reference: &Reference| event.sets_any(&reference.own);
    // A row that `REPLACE` deletes fires triggers only with this pragma.
    let fires_on_delete = deletes && catalog.scratch.setting("recursive_triggers").unwrap_or(true);
    Ok(!columns.is_empty()
        && !firing_triggers(catalog, statement, operations, object, shape, &event)?.is_empty()
        || fires_on_delete
            && !firing_triggers(catalog, statement, operations, object, shape, &Event::Delete)?
                .is_empty()
        || find_references(catalog, statement, object, shape, Direction::ToChildren)?
            .iter()
            .any(|one| deletes || is_concerned(one)))
}

/// The values of a unique key in `row`, with the key's collations.
pub(super) fn key_of(key: &[(usize, String)], row: &[Value]) -> Vec<Value> {
    let value = |(at, name): &(usize, String)| Value {
        collation: Collation::Explicit(name.clone()),
        ..row[*at].clone()
    };
    key.iter().map(value).collect()
}

/// Whether the second of two rows with the same values in the `given` columns is sure to be left out.
fn drops_repeats(
    shape: &TableShape,
    part: &Part,
    given: &[usize],
    upsert: Option<&Upsert<'_>>,
) -> bool {
    let is_given = |(at, _): &(usize, String)| {
        given.contains(at)
            && (part.is_not_null(&part.values[*at]) || shape.columns[*at].is_not_null)
            && shape.rowid() != Some(*at)
    };
    let repeats = |key: &Vec<(usize, String)>| key.iter().all(is_given);
    // A clause for one key does not cover the others.
    let targets = upsert.and_then(|one| one.index.as_ref()).map(|index| index.targets);
    let is_covered = targets.is_none_or(|targets| {
        let is_rowid = |term: &Expr<'_>| {
            shape.rowid().is_some_and(|at| shape.position(&column_name(term)) == Some(at))
        };
        shape.unique_keys.len() == 1 + usize::from(shape.rowid().is_some())
            && !targets.iter().any(|term| is_rowid(&term.expr))
    });
    is_covered && shape.unique_keys.iter().flatten().any(repeats)
}
