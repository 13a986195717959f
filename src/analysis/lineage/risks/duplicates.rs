//! The risk that two rows get the same unique key. A slice shows it only if it has both of them.

use sqlite3_parser::ast::{Expr, Stmt};

use super::super::context::{Catalog, StatementState};
use super::super::error::TraceError;
use super::super::model::{Collation, Part, TableShape, Value, link_equal, text_argument};
use super::super::syntax::resolves;
use super::{Cause, Risk, Risks, new_risk};
use crate::db::{DbError, Sql};
use crate::lineage::index_types::ObjectId;
use crate::text::name::SqlName;

const WHAT: &str = "list unique indexes";

pub(super) struct UniqueIndex<'a> {
    /// Empty for the rowid.
    pub index: SqlName,
    /// Each has its collation.
    terms: Vec<(Term<'a>, String)>,
    /// The columns that its terms and its condition may read.
    reads: Vec<usize>,
}

enum Term<'a> {
    Column(usize),
    Computed(Option<&'a Expr<'a>>),
}

impl UniqueIndex<'_> {
    fn values(&self, catalog: &Catalog<'_>, shape: &TableShape, row: &[Value]) -> Vec<Value> {
        let value = |(term, collation): &(Term<'_>, String)| {
            let value = match term {
                Term::Column(at) => row[*at].clone(),
                Term::Computed(expr) => {
                    expr.map_or_default(|expr| catalog.scope_of_row(shape, row).value(expr))
                }
            };
            Value { collation: Collation::Explicit(collation.clone()), ..value }
        };
        self.terms.iter().map(value).collect()
    }
}

/// Whether an `UPDATE` can take away a value of `key` that one of its `rows` has, and that another one may get. A value
/// that is only trimmed, or changes its case, would be a duplicate afterwards too.
fn may_pass_on(
    catalog: &Catalog<'_>,
    key: &UniqueIndex<'_>,
    shape: &TableShape,
    row: &Part,
) -> bool {
    let (old, new) = row.values.split_at(shape.columns.len());
    let (old, new) = (key.values(catalog, shape, old), key.values(catalog, shape, new));
    let was_null = |value: &Value| {
        value.is_null()
            || value
                .rooted()
                .is_some_and(|one| row.filter.contains(&format!("({} IS NULL)", one.sql)))
    };
    let is_normalised = |(old, new): (&Value, &Value)| {
        let (Some(old), Some(new)) = (old.rooted(), new.rooted()) else { return false };
        std::iter::successors(Some(new.sql.as_str()), |sql| text_argument(sql))
            .any(|sql| sql == old.sql)
    };
    !old.iter().any(was_null) && !old.iter().zip(&new).all(is_normalised)
}

/// Notes the duplicates that an `INSERT` without a conflict clause may leave among the `parts` of its table.
pub(crate) fn note_inserted_keys(
    catalog: &Catalog<'_>,
    statement: &mut StatementState<'_>,
    object: ObjectId,
    shape: &TableShape,
    parts: &[Part],
) -> Result<(), TraceError> {
    for key in unique_indexes(catalog, object, shape)? {
        let risk = duplicate_risk(
            catalog,
            statement.operation,
            object,
            shape,
            &key,
            Cause::Duplicate,
            parts,
        );
        statement.duplicates.extend(risk);
    }
    Ok(())
}

/// Notes the duplicates that an `UPDATE` of `columns` may cause. Each of `updated` has the old values and then the new ones.
pub(crate) fn note_updated_keys(
    catalog: &Catalog<'_>,
    statement: &mut StatementState<'_>,
    risks: &mut Risks,
    object: ObjectId,
    columns: &[usize],
    updated: &[Part],
    parts: &[Part],
) -> Result<(), TraceError> {
    let shape = catalog.objects[object].shape.as_ref().expect("a traced table has a shape");
    let mut keys = unique_indexes(catalog, object, shape)?;
    keys.retain(|key| key.reads.iter().any(|at| columns.contains(at)));
    if !keys.is_empty() {
        risks.hide_duplicates(object);
    }

    let is_direct = statement.firing.is_empty();
    if is_direct && statement.order.conflict.is_some_and(resolves) {
        return Ok(());
    }
    // One row takes no key from itself, and random keys collide by chance alone.
    let is_random = statement.is_volatile || statement.rows.seeding.is_some();
    let takes_turns = !(is_random || is_direct && statement.writes_few_rows);
    for key in keys {
        let risk = duplicate_risk(
            catalog,
            statement.operation,
            object,
            shape,
            &key,
            Cause::Duplicate,
            parts,
        );
        statement.duplicates.extend(risk);
        let passing =
            updated.iter().filter(|row| takes_turns && may_pass_on(catalog, &key, shape, row));
        let old: Vec<Part> = passing
            .map(|row| Part { values: row.values[..shape.columns.len()].to_vec(), ..row.clone() })
            .collect();
        if !old.is_empty() {
            let risk = duplicate_risk(
                catalog,
                statement.operation,
                object,
                shape,
                &key,
                Cause::PassingDuplicate,
                &[parts, &old].concat(),
            );
            statement.duplicates.extend(risk);
        }
    }
    Ok(())
}

/// The risk that rows of `parts` have the same `key`; `None` if no two can.
pub(super) fn duplicate_risk(
    catalog: &Catalog<'_>,
    operation: usize,
    object: ObjectId,
    shape: &TableShape,
    key: &UniqueIndex<'_>,
    cause: Cause,
    parts: &[Part],
) -> Option<Risk> {
    const LINKED_MAX: usize = 16;
    let values = |part: &Part| key.values(catalog, shape, &part.values);
    let may_equal = |part: &&Part| !values(part).iter().any(|one| one.is_null() || one.is_assigned);
    let before: Vec<Part> = parts.iter().filter(may_equal).cloned().collect();
    let mut linked = before.clone();
    if before.len() > LINKED_MAX || link_equal(&catalog.sources, &mut linked, &values).is_err() {
        return Some(new_risk(
            catalog,
            operation,
            object,
            cause,
            &[Part::of_whole_sources(&before)],
        ));
    }
    // A key that leads from a row to no other is unique in the source already.
    let is_unique = matches!(&linked[..], [part] if part.is_exact && part.nodes.len() == 1);
    (!linked.is_empty() && !is_unique).then(|| new_risk(catalog, operation, object, cause, &linked))
}

pub(super) fn unique_indexes<'a>(
    catalog: &Catalog<'a>,
    object: ObjectId,
    shape: &TableShape,
) -> Result<Vec<UniqueIndex<'a>>, DbError> {
    let rowid = |at| UniqueIndex {
        index: SqlName::default(),
        terms: vec![(Term::Column(at), "BINARY".to_owned())],
        reads: vec![at],
    };
    let mut keys = Vec::from_iter(shape.rowid().map(rowid));
    let sql = "SELECT name, partial FROM pragma_index_list(?1) WHERE \"unique\"";
    let table = &catalog.objects[object].name;
    for (index, is_partial) in
        catalog.scratch.all(WHAT, sql, [table], |row| <(String, bool)>::try_from(row))?
    {
        let sql = "SELECT cid, upper(coll) FROM pragma_index_xinfo(?1) WHERE key";
        let fields =
            catalog.scratch.all(WHAT, sql, [&index], |row| <(i64, String)>::try_from(row))?;
        let mut reads: Vec<usize> =
            fields.iter().filter_map(|(at, _)| usize::try_from(*at).ok()).collect();
        let mut expressions = Vec::new();
        if is_partial || reads.len() < fields.len() {
            let sql = catalog.definition("index", &index)?.unwrap_or_default();
            reads.extend(
                (0..shape.columns.len()).filter(|at| sql.mentions(&[&shape.columns[*at].name])),
            );
            if let Ok(Stmt::CreateIndex { columns, .. }) = catalog.parse(&sql) {
                // A quoted word that the parser takes for a text may name a column.
                expressions.extend(
                    columns.iter().map(|one| {
                        Some(&one.expr).filter(|expr| !matches!(expr, Expr::Literal(_)))
                    }),
                );
            }
        }
        let term = |(place, (at, collation)): (usize, (i64, String))| {
            let computed = Term::Computed(expressions.get(place).copied().flatten());
            (usize::try_from(at).map_or(computed, Term::Column), collation)
        };
        keys.push(UniqueIndex {
            index: index.into(),
            terms: fields.into_iter().enumerate().map(term).collect(),
            reads,
        });
    }
    Ok(keys)
}
