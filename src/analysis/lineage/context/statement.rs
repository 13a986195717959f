//! What is known of the one statement that is being traced. A failed attempt to trace it discards all of this.

use std::collections::BTreeSet;

use sqlite3_parser::ast::Expr;

use super::super::error::{Opaque, TraceError};
use super::super::model::{Anchor, Object, Relation, RowAccess, TableShape, Use};
use super::super::risks::Risk;
use super::super::search::Refills;
use super::catalog::Catalog;
use super::nesting::Nesting;
use super::order::Order;
use crate::analyse::rehearse::Step;
use crate::db::KeyKind;
use crate::db::foreign_keys::ForeignKey;
use crate::lineage::index_types::ObjectId;
use crate::migration::script::ParsedSql;

/// Something that `SQLite` runs for each row that a statement writes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// The name is in lower case.
    Trigger(String),
    KeyAction,
}

#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct StatementState<'a> {
    // Known beforehand.
    /// The text that slices run. Tracing may rewrite it, so that it also copies hidden rowids.
    pub sql: ParsedSql,
    /// The number that its operation will have.
    pub operation: usize,
    /// The steps that follow it in the file.
    pub later: &'a [Step],
    /// The objects that it can write, according to `SQLite`'s authorizer.
    pub will_write: BTreeSet<ObjectId>,
    /// Whether it runs with foreign keys on.
    pub checks_keys: bool,
    /// Whether it runs without `case_sensitive_like`.
    pub has_usual_like: bool,
    /// Whether a foreign key may stay violated from one statement of the file to another.
    pub any_defers_keys: bool,
    /// Whether no later statement can tell which hidden rowids its rows get.
    pub may_keep_rowids: bool,
    pub refills: Refills,

    // Where the tracing is.
    pub nesting: Nesting<'a>,
    /// The triggers and foreign key actions that are running, the outermost first.
    pub firing: Vec<Reaction>,
    /// The `INSTEAD OF` triggers that run in its place, if it writes a view.
    pub instead: Vec<String>,
    pub order: Order,
    /// The names that were found in no scope. A subquery that adds one reads a row of an outer query.
    pub unresolved: Vec<&'a Expr<'a>>,
    /// The cache of [`Self::enforced_keys`].
    pub foreign_keys: Option<Vec<ForeignKey>>,

    // What the tracing has found.
    pub rows: RowAccess,
    /// What must run or exist in a slice for the rows that it writes.
    pub used: BTreeSet<Use>,
    /// The objects of `will_write` that it is known to leave unchanged, or to a refill.
    pub unaffected: BTreeSet<ObjectId>,
    /// The duplicates for which it may fail.
    pub duplicates: Vec<Risk>,
    /// The table whose assigned ids it has tried to read.
    pub ids_of: Option<ObjectId>,
    /// Whether a `FROM` clause names a table.
    pub has_query: bool,
    /// Whether it names its one row by a unique key, or is an `INSERT`. Without a query it then writes few rows.
    pub writes_few_rows: bool,
    /// Whether it may write other values each time that it runs.
    pub is_volatile: bool,
}

impl StatementState<'_> {
    /// The rows of an object. Notes that the statement reads it, and so needs all operations that have produced those rows.
    pub fn read_object(
        &mut self,
        catalog: &Catalog<'_>,
        object: ObjectId,
        shape: &TableShape,
    ) -> Relation {
        let Object { uses, parts, .. } = &catalog.objects[object];
        self.used.extend(uses.iter().cloned());
        self.rows.reads.insert(object);
        // A value from a seek makes no table large. Any other way to read all of that source has made this object a copy.
        let nodes = parts.iter().flat_map(|part| &part.nodes);
        let nodes = nodes.filter(|node| {
            node.anchor != Anchor::Everywhere || !catalog.sought.contains(&node.source)
        });
        self.rows.size =
            nodes.map(|node| catalog.sources[node.source].rows).fold(self.rows.size, u64::max);
        let mut parts = parts.clone();
        for (at, value) in parts.iter_mut().flat_map(|part| part.values.iter_mut().enumerate()) {
            if value.id_of.is_none_or(|id| id.object() == object) {
                value.id_of = catalog.unique_id(object, at).or(value.id_of);
            }
        }
        if let Some(alias) = shape.rowid().filter(|_| shape.table.key_kind == KeyKind::Integer) {
            for part in &mut parts {
                part.values.push(part.values[alias].clone());
            }
        }
        let names = shape.table.columns.iter().map(|column| column.name.clone()).collect();
        Relation { names, parts, object: Some(object), has_rowid: shape.rowid().is_some() }
    }

    /// All foreign keys of the schema; none if the statement runs without them.
    pub fn enforced_keys(&mut self, catalog: &Catalog<'_>) -> Result<Vec<ForeignKey>, TraceError> {
        if !self.checks_keys {
            return Ok(Vec::new());
        }
        if self.foreign_keys.is_none() {
            self.foreign_keys = Some(ForeignKey::all(&catalog.scratch)?);
        }
        Ok(self.foreign_keys.clone().unwrap_or_default())
    }

    /// Whether a statement of the file or a foreign key action is writing, and not a trigger of a table.
    pub fn is_direct(&self) -> bool {
        self.firing.iter().all(|reaction| match reaction {
            Reaction::KeyAction => true,
            Reaction::Trigger(name) => self.instead.contains(name),
        })
    }

    /// Refuses the statement unless the tracing has explained every table that `SQLite` says it can write.
    pub fn check_writes(&self) -> Result<(), TraceError> {
        let Self { will_write, rows, unaffected, .. } = self;
        let is_known = |object| rows.writes.contains(object) || unaffected.contains(object);
        will_write
            .iter()
            .all(is_known)
            .then_some(())
            .ok_or(Opaque("it writes a table in a way that is not understood"))
    }
}
