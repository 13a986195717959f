//! The ways in which an operation can fail for rows, each with the rows that must be together for that.
//!
//! A copy shows most of them. It does not show those of rows that the file later deletes, changes or drops.

use std::collections::BTreeSet;

use sqlite3_parser::ast::{Expr, Stmt};

use super::alike::text_argument;
use super::catalog::TableShape;
use super::part::{Anchor, Node, Opaque, Part};
use super::scope::{Binding, Scope};
use super::statement::mentions;
use super::value::{Collation, Value};
use super::write::resolves;
use super::{Role, RowAccess, Tracer, Use};
use crate::db::foreign_keys::ForeignKey;
use crate::db::{self, DbError, Sql};
use crate::migration::script::Ddl;
use crate::migration::script::tokens::Tokens;
use crate::script::cutover::index_types::{ObjectId, SourceId};

const WHAT: &str = "list unique indexes";

/// The functions that fail for no value, and the keywords that a bracket may follow.
const NEVER_FAILS: &str = "avg char coalesce count date datetime dense_rank group_concat hex ifnull iif instr julianday \
    length lower ltrim max min nullif quote random randomblob rank replace round row_number rtrim strftime substr substring \
    time total trim typeof unicode unixepoch upper _dotfill_now \
    all and as between by case cast distinct else exists filter from in is join like materialized not on or over select set \
    then using values when where";
/// The words in the definition of a table that can refuse a row.
const CONSTRAINTS: [&str; 7] = ["as", "check", "not", "primary", "references", "strict", "unique"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// An expression, a trigger or a constraint fails for a row.
    Row,
    /// Two rows have the same unique key afterwards.
    Duplicate,
    /// An `UPDATE` gives a row the unique key that another one has until its own turn.
    PassingDuplicate,
}

#[derive(Clone, Debug)]
pub(crate) struct Risk {
    pub operation: usize,
    pub object: ObjectId,
    pub cause: Cause,
    /// The rows for which it can happen. They have no values.
    pub parts: Vec<Part>,
    /// What must run for it to happen, and the sources that those operations need.
    pub uses: BTreeSet<Use>,
    pub sources: BTreeSet<SourceId>,
    /// Whether a later operation may remove rows of the object, change their unique keys, or drop a unique index.
    pub is_hidden: bool,
}

struct UniqueKey<'a> {
    /// Empty for the rowid.
    index: String,
    /// Each has its collation.
    terms: Vec<(Term<'a>, String)>,
    /// The columns that its terms and its condition may read.
    reads: Vec<usize>,
}

enum Term<'a> {
    Column(usize),
    Computed(Option<&'a Expr<'a>>),
}

impl UniqueKey<'_> {
    fn values(&self, shape: &TableShape, row: &[Value]) -> Vec<Value> {
        let value = |(term, collation): &(Term<'_>, String)| {
            let value = match term {
                Term::Column(at) => row[*at].clone(),
                Term::Computed(expr) => {
                    let names = shape.table.columns.iter().map(|one| one.name.clone()).collect();
                    let row = Binding { names, values: row.to_vec(), ..Binding::default() };
                    let scope = Scope { bindings: vec![row], ..Scope::default() };
                    expr.map(|expr| scope.value(expr)).unwrap_or_default()
                }
            };
            Value { collation: Collation::Explicit(collation.clone()), ..value }
        };
        self.terms.iter().map(value).collect()
    }
}

fn calls_what_may_fail(sql: &str) -> bool {
    let Ok(tokens) = Tokens::new(sql) else { return true };
    let may_fail = |at: usize| {
        tokens.call(at).is_some_and(|name| name.contains(char::is_alphabetic))
            && !tokens.is_any(at, NEVER_FAILS)
            && !tokens.is_any(at.wrapping_sub(1), "into view")
    };
    tokens.all().any(|at| may_fail(at) || tokens.is_any(at, "-> ->> escape limit match regexp"))
}

/// Whether an `UPDATE` can take away a value of `key` that one of its `rows` has, and that another one may get. A value
/// that is only trimmed, or changes its case, would be a duplicate afterwards too.
fn may_pass_on(key: &UniqueKey<'_>, shape: &TableShape, row: &Part) -> bool {
    let (old, new) = row.values.split_at(shape.columns.len());
    let (old, new) = (key.values(shape, old), key.values(shape, new));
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

fn sources_of(parts: &[Part]) -> BTreeSet<SourceId> {
    parts.iter().flat_map(|part| &part.nodes).map(|node| node.source).collect()
}

/// Rows that depend on all rows of the sources of `parts`.
fn of_whole_sources(parts: &[Part]) -> Part {
    let node = |source| Node {
        anchor: Anchor::Everywhere,
        ..Part::of_source(source, Vec::new()).nodes.remove(0)
    };
    Part { nodes: sources_of(parts).into_iter().map(node).collect(), ..Part::default() }
}

impl<'a> Tracer<'a> {
    fn risk(&self, object: ObjectId, cause: Cause, all: &[Part]) -> Risk {
        let mut parts = Vec::new();
        for Part { nodes, filter, alike, .. } in all.iter().filter(|part| !part.nodes.is_empty()) {
            let (nodes, filter, alike) = (nodes.clone(), filter.clone(), alike.clone());
            let part = Part { nodes, filter, alike, ..Part::default() };
            parts.extend((!parts.contains(&part)).then_some(part));
        }
        let (operation, uses) = (self.operations.len(), self.objects[object].uses.clone());
        let sources = sources_of(&self.objects[object].parts);
        Risk { operation, object, cause, parts, uses, sources, is_hidden: false }
    }

    /// Notes that the duplicates which earlier operations may leave in `object` can disappear.
    pub(super) fn hide_duplicates(&mut self, object: ObjectId) {
        for risk in self.risks.iter_mut().filter(|risk| risk.object == object) {
            risk.is_hidden = true;
        }
    }

    /// Records the risks of the statement `sql`, which has been traced and goes `through` these views and triggers.
    pub(super) fn note_risks(
        &mut self,
        sql: &str,
        rows: &RowAccess,
        through: &BTreeSet<String>,
        duplicates: Vec<Risk>,
    ) -> Result<(), DbError> {
        for risk in duplicates {
            let object = &self.objects[risk.object];
            self.risks.push(Risk {
                uses: object.uses.clone(),
                sources: sources_of(&object.parts),
                ..risk
            });
        }
        if rows.opaque.is_some() || self.may_fail(sql, rows, through)? {
            for &object in &rows.writes {
                self.risks.push(self.risk(object, Cause::Row, &self.objects[object].parts));
            }
        }
        Ok(())
    }

    /// Whether a statement is not known to succeed for any rows.
    fn may_fail(
        &self,
        sql: &str,
        rows: &RowAccess,
        through: &BTreeSet<String>,
    ) -> Result<bool, DbError> {
        let definition = |kind: &str, name: &str| db::definition(&self.scratch, kind, name);
        let mut may_fail = calls_what_may_fail(sql) || rows.writes.len() != 1;
        for name in through {
            may_fail |= definition("trigger", name)?.is_some()
                || definition("view", name)?.is_some_and(|sql| calls_what_may_fail(&sql));
        }
        let deletes = Tokens::new(sql).is_ok_and(|tokens| tokens.is(0, "delete"));
        for name in rows.writes.iter().map(|at| &self.objects[*at].name) {
            let is_parent = |key: &ForeignKey| key.parent.eq_ignore_ascii_case(name);
            may_fail = may_fail
                || !deletes
                    && definition("table", name)?.is_none_or(|sql| mentions(&sql, &CONSTRAINTS))
                || ForeignKey::all(&self.scratch)?.iter().any(is_parent);
        }
        Ok(may_fail)
    }

    /// Records the risks of a change of the schema that has been applied.
    pub(super) fn note_schema_risks(&mut self, ddl: &Ddl, role: &Role) -> Result<(), DbError> {
        let (object, unique) = match role {
            Role::Define { object, visits_rows: true }
                if !matches!(ddl, Ddl::DropColumn { .. }) =>
            {
                (*object, None)
            }
            Role::CreateIndex { object, name, is_unique, .. } => {
                (*object, is_unique.then_some(name))
            }
            _ => return Ok(()),
        };
        let (parts, shape) =
            (self.objects[object].parts.clone(), self.objects[object].shape.clone());
        let mut risks = vec![self.risk(object, Cause::Row, &parts)];
        if let (Some(name), Some(shape)) = (unique, shape) {
            for key in self
                .unique_keys(object, &shape)?
                .iter()
                .filter(|key| key.index.eq_ignore_ascii_case(name))
            {
                risks.extend(self.duplicates(object, &shape, key, Cause::Duplicate, &parts));
            }
        }
        self.risks.extend(risks);
        Ok(())
    }

    /// Notes the duplicates that an `INSERT` without a conflict clause may leave among the `parts` of its table.
    pub(super) fn note_inserted_keys(
        &mut self,
        object: ObjectId,
        shape: &TableShape,
        parts: &[Part],
    ) -> Result<(), Opaque> {
        let keys = self.unique_keys(object, shape);
        for key in self.checked(keys)? {
            let risk = self.duplicates(object, shape, &key, Cause::Duplicate, parts);
            self.statement.duplicates.extend(risk);
        }
        Ok(())
    }

    /// The same for an `UPDATE` of `columns`. Each of `updated` has the old values and then the new ones.
    pub(super) fn note_updated_keys(
        &mut self,
        (object, shape): (ObjectId, &TableShape),
        columns: &[usize],
        updated: &[Part],
        parts: &[Part],
    ) -> Result<(), Opaque> {
        let keys = self.unique_keys(object, shape);
        let mut keys = self.checked(keys)?;
        keys.retain(|key| key.reads.iter().any(|at| columns.contains(at)));
        if !keys.is_empty() {
            self.hide_duplicates(object);
        }
        let statement = &self.statement;
        let is_direct = statement.firing.is_empty();
        if is_direct && statement.order.conflict.is_some_and(resolves) {
            return Ok(());
        }
        // One row takes no key from itself, and random keys collide by chance alone.
        let takes_turns = !(statement.is_volatile || is_direct && statement.is_pinpoint);
        for key in keys {
            let risk = self.duplicates(object, shape, &key, Cause::Duplicate, parts);
            self.statement.duplicates.extend(risk);
            let passing = updated.iter().filter(|row| takes_turns && may_pass_on(&key, shape, row));
            let old: Vec<Part> = passing
                .map(|row| Part {
                    values: row.values[..shape.columns.len()].to_vec(),
                    ..row.clone()
                })
                .collect();
            if !old.is_empty() {
                let risk = self.duplicates(
                    object,
                    shape,
                    &key,
                    Cause::PassingDuplicate,
                    &[parts, &old].concat(),
                );
                self.statement.duplicates.extend(risk);
            }
        }
        Ok(())
    }

    /// The risk that rows of `parts` have the same `key`; `None` if no two can.
    fn duplicates(
        &self,
        object: ObjectId,
        shape: &TableShape,
        key: &UniqueKey<'_>,
        cause: Cause,
        parts: &[Part],
    ) -> Option<Risk> {
        const LINKED_MAX: usize = 16;
        let values = |part: &Part| key.values(shape, &part.values);
        let may_equal =
            |part: &&Part| !values(part).iter().any(|one| one.is_null() || one.is_assigned);
        let before: Vec<Part> = parts.iter().filter(may_equal).cloned().collect();
        let mut linked = before.clone();
        if before.len() > LINKED_MAX || self.link_equal(&mut linked, &values).is_err() {
            return Some(self.risk(object, cause, &[of_whole_sources(&before)]));
        }
        // A key that leads from a row to no other is unique in the source already.
        let is_unique = matches!(&linked[..], [part] if part.is_exact && part.nodes.len() == 1);
        (!linked.is_empty() && !is_unique).then(|| self.risk(object, cause, &linked))
    }

    fn unique_keys(
        &self,
        object: ObjectId,
        shape: &TableShape,
    ) -> Result<Vec<UniqueKey<'a>>, DbError> {
        let rowid = |at| UniqueKey {
            index: String::new(),
            terms: vec![(Term::Column(at), "BINARY".to_owned())],
            reads: vec![at],
        };
        let mut keys = Vec::from_iter(shape.rowid().map(rowid));
        let sql = "SELECT name, partial FROM pragma_index_list(?1) WHERE \"unique\"";
        let table = &self.objects[object].name;
        for (index, is_partial) in
            self.scratch.all(WHAT, sql, [table], |row| <(String, bool)>::try_from(row))?
        {
            let sql = "SELECT cid, upper(coll) FROM pragma_index_xinfo(?1) WHERE key";
            let fields =
                self.scratch.all(WHAT, sql, [&index], |row| <(i64, String)>::try_from(row))?;
            let mut reads: Vec<usize> =
                fields.iter().filter_map(|(at, _)| usize::try_from(*at).ok()).collect();
            let mut expressions = Vec::new();
            if is_partial || reads.len() < fields.len() {
                let sql = db::definition(&self.scratch, "index", &index)?.unwrap_or_default();
                reads.extend(
                    (0..shape.columns.len())
                        .filter(|at| mentions(&sql, &[&shape.columns[*at].name])),
                );
                if let Ok(Stmt::CreateIndex { columns, .. }) = self.parse(&sql) {
                    // A quoted word that the parser takes for a text may name a column.
                    expressions.extend(columns.iter().map(|one| {
                        Some(&one.expr).filter(|expr| !matches!(expr, Expr::Literal(_)))
                    }));
                }
            }
            let term = |(place, (at, collation)): (usize, (i64, String))| {
                let computed = Term::Computed(expressions.get(place).copied().flatten());
                (usize::try_from(at).map_or(computed, Term::Column), collation)
            };
            keys.push(UniqueKey {
                index,
                terms: fields.into_iter().enumerate().map(term).collect(),
                reads,
            });
        }
        Ok(keys)
    }
}
