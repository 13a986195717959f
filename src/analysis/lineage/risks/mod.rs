//! The ways in which an operation can fail for rows, each with the rows that must be together for that.
//!
//! A copy shows most of them. It does not show those of rows that the file later deletes, changes or drops.

mod duplicates;

use std::collections::BTreeSet;

use self::duplicates::{duplicate_risk, unique_indexes};
pub(super) use self::duplicates::{note_inserted_keys, note_updated_keys};
use super::context::{Catalog, StatementState};
use super::model::{Part, Role, RowAccess, Use, sources_of};
use crate::analyse::fallible::calls_what_may_fail;
use crate::db::DbError;
use crate::db::foreign_keys::ForeignKey;
use crate::lineage::index_types::{ObjectId, SourceId};
use crate::migration::script::{Ddl, ParsedSql};

/// The words in the definition of a table that can refuse a row.
const CONSTRAINTS: [&str; 7] = ["as", "check", "not", "primary", "references", "strict", "unique"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An expression, a trigger or a constraint fails for a row.
    Row,
    /// Two rows have the same unique key afterwards.
    Duplicate,
    /// An `UPDATE` gives a row the unique key that another one has until its own turn.
    PassingDuplicate,
}

#[derive(Clone, Debug)]
pub struct Risk {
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

/// The risks of the operations so far.
#[derive(Default)]
pub(crate) struct Risks {
    pub all: Vec<Risk>,
}

impl Risks {
    /// Records the risks of a statement that has been traced and goes `through` these views and triggers.
    pub fn note_statement(
        &mut self,
        catalog: &Catalog<'_>,
        statement: &StatementState<'_>,

        through: &BTreeSet<String>,
    ) -> Result<(), DbError> {
        let StatementState { sql, rows, duplicates, operation, .. } = statement;
        for risk in duplicates.iter().cloned() {
            let object = &catalog.objects[risk.object];
            self.all.push(Risk {
                uses: object.uses.clone(),
                sources: sources_of(&object.parts),
                ..risk
            });
        }
        if rows.opaque.is_some() || may_fail(catalog, sql, rows, through)? {
            for &object in &rows.writes {
                self.all.push(new_risk(
                    catalog,
                    *operation,
                    object,
                    Cause::Row,
                    &catalog.objects[object].parts,
                ));
            }
        }
        Ok(())
    }

    /// Records the risks of a change of the schema that has been applied.
    pub fn note_schema_change(
        &mut self,
        catalog: &Catalog<'_>,
        operation: usize,
        ddl: &Ddl,
        role: &Role,
    ) -> Result<(), DbError> {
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
            (catalog.objects[object].parts.clone(), catalog.objects[object].shape.clone());
        let mut risks = vec![new_risk(catalog, operation, object, Cause::Row, &parts)];
        if let (Some(name), Some(shape)) = (unique, shape) {
            for key in
                unique_indexes(catalog, object, &shape)?.iter().filter(|key| key.index == name)
            {
                risks.extend(duplicate_risk(
                    catalog,
                    operation,
                    object,
                    &shape,
                    key,
                    Cause::Duplicate,
                    &parts,
                ));
            }
        }
        self.all.extend(risks);
        Ok(())
    }

    /// Notes that the duplicates which earlier operations may leave in `object` can disappear.
    pub fn hide_duplicates(&mut self, object: ObjectId) {
        for risk in self.all.iter_mut().filter(|risk| risk.object == object) {
            risk.is_hidden = true;
        }
    }
}

fn new_risk(
    catalog: &Catalog<'_>,
    operation: usize,
    object: ObjectId,
    cause: Cause,
    all: &[Part],
) -> Risk {
    let mut parts = Vec::new();
    for part in all.iter().filter(|part| !part.nodes.is_empty()) {
        let Part { nodes, filter, alike, first_of, .. } = part.clone();
        let part = Part { nodes, filter, alike, first_of, ..Part::default() };
        parts.extend((!parts.contains(&part)).then_some(part));
    }
    let uses = catalog.objects[object].uses.clone();
    let sources = sources_of(&catalog.objects[object].parts);
    Risk { operation, object, cause, parts, uses, sources, is_hidden: false }
}

/// Whether a statement is not known to succeed for any rows.
fn may_fail(
    catalog: &Catalog<'_>,
    sql: &ParsedSql,
    rows: &RowAccess,
    through: &BTreeSet<String>,
) -> Result<bool, DbError> {
    let mut may_fail = calls_what_may_fail(sql) || rows.writes.len() != 1;
    for name in through {
        may_fail |= catalog.definition("trigger", name)?.is_some()
            || catalog.definition("view", name)?.is_some_and(|sql| calls_what_may_fail(&sql));
    }
    let deletes = sql.tokens().is(0, "delete");
    for name in rows.writes.iter().map(|at| &catalog.objects[*at].name) {
        let is_parent = |key: &ForeignKey| key.parent == name;
        may_fail = may_fail
            || !deletes
                && catalog.definition("table", name)?.is_none_or(|sql| sql.mentions(&CONSTRAINTS))
            || ForeignKey::all(&catalog.scratch)?.iter().any(is_parent);
    }
    Ok(may_fail)
}
