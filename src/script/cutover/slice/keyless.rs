//! Finds the tables that the slices of a first copy can create without their keys.
//!
//! The index of a random key takes up to half of a slice's time, and decides nothing if no statement can collide with it,
//! or if a collision can only fail: the search for duplicates in the whole copy finds that too. So keys are left out if
//! - each row derives from one source row alone, keeps its rowid, and no row is skipped;
//! - the statements only update other columns or delete; or one plain `INSERT` fills a new table;
//! - no trigger takes part, and the tables have only the constraints that [`is_plain`] lists.
//!
//! A slice that fails runs again with its keys. If it then succeeds, all later slices have their keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sqlite3_parser::ast::{
    AlterTableBody, Cmd, ColumnConstraint, ColumnDefinition, CreateTableBody, Stmt, TabFlags,
    TableConstraint,
};
use sqlite3_parser::lexer::sql::Parser;
use sqlite3_parser::{Bump, FallibleIterator};

use super::SliceRunner;
use super::failure::OnFailure;
use crate::db::KeyKind;
use crate::job::error::{Result, RunError};
use crate::job::thresholds::thresholds;
use crate::migration::script::ParsedSql;
use crate::migration::script::clauses::{Body, Clauses};
use crate::script::analyse::keyless::without_keys;
use crate::script::cutover::analyse::lineage::{Operation, Role, Use};
use crate::script::cutover::analyse::plan::CopyPlan;

#[derive(Clone, Default)]
pub(super) struct Keyless {
    /// Statements that create tables, each with the one that replaces it.
    replacements: Vec<(String, String)>,
    /// Whether a slice has needed its keys. All clones share it.
    is_abandoned: Arc<AtomicBool>,
}

impl Keyless {
    pub fn find(slices: &SliceRunner<'_>, copy: &CopyPlan) -> Self {
        Self { replacements: replacements(slices, copy).unwrap_or_default(), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.replacements.is_empty()
    }

    /// Computes one slice: `without_keys` if that succeeds, else `with_keys`.
    pub fn compute<T>(
        &self,
        without_keys: impl FnOnce() -> Result<T>,
        with_keys: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        if self.is_empty() || self.is_abandoned.load(Ordering::Relaxed) {
            return with_keys();
        }
        match without_keys() {
            Err(RunError::Statement { .. }) => {
                with_keys().inspect(|_| self.is_abandoned.store(true, Ordering::Relaxed))
            }
            slice => slice,
        }
    }

    /// What a slice runs for `sql`.
    pub fn replace<'s>(&'s self, sql: &'s str) -> &'s str {
        self.replacements.iter().find(|(own, _)| own == sql).map_or(sql, |(_, other)| other)
    }
}

fn replacements(slices: &SliceRunner<'_>, copy: &CopyPlan) -> Option<Vec<(String, String)>> {
    let (plan, object) = (slices.plan, &slices.plan.objects[copy.object]);
    let [root] = &copy.flow.nodes[..] else { return None };
    let (source, is_new) = (&plan.sources[root.source], object.source.is_none());
    let group = plan.groups.of_name(&source.table.name);
    let tables = || {
        plan.definitions
            .iter()
            .filter(|one| one.kind == "table" && plan.groups.of_name(&one.name) == group)
    };
    let is_allowed = |one: &Operation| match &one.role {
        Role::Rows(rows) => {
            let Clauses { with, conflict, body, .. } = one.sql.clauses();
            let has_form = match body {
                Body::Insert { upsert, .. } => is_new && upsert.is_empty(),
                Body::Update { .. } | Body::Delete(_) => !is_new,
                Body::Values => false,
            };
            has_form
                && with.is_empty()
                && conflict.is_none()
                && !one.sql.has_subquery()
                && rows.writes.iter().eq([&copy.object])
        }
        Role::Define { .. } => slices.steps[one.step].ddl().is_some() && is_plain(&one.sql),
        // An index does not depend on the keys, and the slice creates no trigger or view that the copy does not use.
        Role::CreateIndex { .. }
        | Role::DropIndex { .. }
        | Role::DropTable { .. }
        | Role::Create(_)
        | Role::Drop => true,
        Role::StandIn { .. } => false,
    };
    let applies = slices.on_failure == OnFailure::Stop
        && source.rows > thresholds().slice_rows
        && [source.table.key_kind, copy.shape.table.key_kind] == [KeyKind::Rowid; 2]
        && copy.storage().is_some()
        && copy.kept.is_none()
        && !slices.file().calls_functions(copy)
        && object.uses.iter().all(|used| matches!(used, Use::Operation(_)))
        && plan.sets_no_key(copy)
        && tables().all(|one| is_plain(&one.sql))
        && plan.operations_of(copy).all(is_allowed);
    let defines =
        |one: &&Operation| matches!(one.role, Role::Define { object, .. } if object == copy.object);
    let old = tables().find(|one| applies && one.name.eq_ignore_ascii_case(&source.table.name))?;
    let new = plan.operations_of(copy).find(defines).filter(|_| is_new).map(|one| &one.sql);
    let replaced = |sql: &ParsedSql| Some((sql.to_string(), without_keys(sql, KeyKind::Rowid)?));
    [&old.sql].into_iter().chain(new).map(replaced).collect()
}

/// Whether a `CREATE TABLE` or an `ALTER TABLE` has only parts that act in the same way without keys. A foreign key needs
/// its parent's key, a conflict clause chooses between rows, and the key of a `STRICT` table also refuses NULL.
fn is_plain(sql: &str) -> bool {
    let options = TabFlags::HasPrimaryKey
        | TabFlags::Autoincrement
        | TabFlags::HasGenerated
        | TabFlags::HasNotNull
        | TabFlags::WithoutRowid;
    let arena = Bump::new();
    let Ok(Some(Cmd::Stmt(statement))) = Parser::new(&arena, sql.as_bytes()).next() else {
        return false;
    };
    match &statement {
        Stmt::CreateTable {
            body: CreateTableBody::ColumnsAndConstraints { columns, constraints, flags },
            ..
        } => {
            options.contains(*flags)
                && columns.iter().all(is_plain_column)
                && constraints.unwrap_or_default().iter().all(|one| {
                    matches!(
                        one.constraint,
                        TableConstraint::PrimaryKey { conflict_clause: None, .. }
                            | TableConstraint::Unique { conflict_clause: None, .. }
                            | TableConstraint::Check(_, None)
                    )
                })
        }
        Stmt::AlterTable(_, AlterTableBody::AddColumn(column)) => is_plain_column(column),
        Stmt::AlterTable(_, AlterTableBody::DropColumn(_) | AlterTableBody::RenameTo(_)) => true,
        _ => false,
    }
}

fn is_plain_column(column: &ColumnDefinition<'_>) -> bool {
    column.constraints.iter().all(|one| {
        matches!(
            one.constraint,
            ColumnConstraint::PrimaryKey { conflict_clause: None, .. }
                | ColumnConstraint::NotNull { conflict_clause: None, .. }
                | ColumnConstraint::Unique(None)
                | ColumnConstraint::Check(_)
                | ColumnConstraint::Default(_)
                | ColumnConstraint::Collate { .. }
                | ColumnConstraint::Generated { .. }
        )
    })
}
