//! What foreign keys mean for a file as a whole: references that it leaves dangling, and keys that hold only at its end.

use rusqlite::Connection;

use super::Refusal;
use super::doubts::includes_any;
use super::query::Rows;
use super::rehearse::Step;
use crate::db::effects::TableWrites;
use crate::db::foreign_keys::{self, ForeignKey, Reference, references_to};
use crate::db::quote::{all, ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::migration::script::{Action, Ddl, ParsedSql, Statement, Temporary};
use crate::text::name::SqlName;
use crate::warning::Concern;

/// A foreign key that refers to a dropped table at the end of the file.
#[derive(Clone, Debug)]
pub struct Dangling {
    pub child: SqlName,
    pub columns: Vec<String>,
    /// The same key as the `DROP TABLE` finds it, if later statements rename its table or a column.
    before_renames: Option<Box<Self>>,
}

impl Dangling {
    /// `key` has the names that the steps after the `DROP TABLE` leave.
    fn new(key: Reference, later_steps: &[Step]) -> Self {
        let (mut child, mut columns) = (key.child.clone(), key.columns.clone());
        for rename in later_steps.iter().rev().filter_map(|step| step.ddl()?.reverse_rename()) {
            rename.apply_to_table(&mut child);
            for column in &mut columns {
                rename.apply_to_column(&child, column);
            }
        }
        let before_renames = (child.as_str() != key.child.as_str() || columns != key.columns)
            .then(|| Box::new(Self { child, columns, before_renames: None }));
        Self { child: key.child, columns: key.columns, before_renames }
    }

    /// Why `step` must not drop the parent while rows refer to it.
    pub fn refusal(&self, step: &Step) -> Refusal {
        let keep = if step.statement.settings.sets_foreign_keys {
            "write PRAGMA foreign_keys = OFF first"
        } else {
            "pass --foreign-keys=off"
        };
        Refusal(format!(
            "rows of table {} refer to {}, and DROP TABLE never cascades here; {keep} to keep those rows as they are, \
             or delete them earlier in the file",
            ident(&self.child),
            ident(step.dropped_table().map_or("", SqlName::as_str))
        ))
    }
}

/// The condition that a row refers to a parent by `columns`, each written after `qualifier`.
pub fn refers(columns: &[String], qualifier: &str) -> String {
    all(columns.iter().map(|name| format!("{qualifier}{} IS NOT NULL", ident(name))))
}

/// Notes on each `DROP TABLE` the foreign keys that it leaves dangling. `scratch` has the schema that `steps` leave.
pub(super) fn mark_dangling(scratch: &Connection, steps: &mut [Step]) -> Result<(), DbError> {
    let mut rest = steps;
    while let [step, later_steps @ ..] = rest {
        rest = later_steps;
        let Some(table) = step.dropped_table().filter(|_| step.is_effective) else { continue };
        if db::relation(scratch, table)?.is_none() {
            let mut keys = references_to(scratch, table)?;
            keys.sort_by(|a, b| a.child.cmp(&b.child));
            step.dangling = keys.into_iter().map(|key| Dangling::new(key, rest)).collect();
        }
    }
    Ok(())
}

/// The other tables whose rows `SQLite` would delete or change for `statement`, if it drops a table.
pub(super) fn cascading_children(
    scratch: &Connection,
    statement: &Statement,
) -> Result<Vec<String>, DbError> {
    let Action::Schema(Ddl::Drop { kind, name }) = &statement.action else { return Ok(Vec::new()) };
    if kind != "table" || !statement.foreign_keys || statement.temporary == Temporary::Target {
        return Ok(Vec::new());
    }
    children_with_actions(scratch, name)
}

/// The other tables that refer to table `name` with an `ON DELETE` action.
pub fn children_with_actions(scratch: &Connection, name: &str) -> Result<Vec<String>, DbError> {
    let mut keys = references_to(scratch, name)?;
    keys.retain(|key| key.on_delete != foreign_keys::Action::Check && key.child != name);
    keys.dedup_by(|a, b| a.child == b.child);
    Ok(keys.into_iter().map(|key| key.child.into()).collect())
}

/// Warns that the `DROP TABLE` of `step` leaves `children` alone, unless they are gone or dangle at the end of the file.
pub(super) fn warn_of_cascade(
    scratch: &Connection,
    step: &mut Step,
    children: &[String],
) -> Result<(), DbError> {
    let mut kept = Vec::new();
    for child in
        children.iter().filter(|child| step.dangling.iter().all(|key| key.child != **child))
    {
        kept.extend(db::relation(scratch, child)?.map(|_| ident(child)));
    }
    if let Some(table) = step.dropped_table().filter(|_| !kept.is_empty()) {
        let message = format!(
            "dotfill keeps the rows of {} that refer to {}; with foreign keys on, a plain DROP TABLE would cascade to them",
            kept.join(", "),
            ident(table)
        );
        let remedy =
            "begin the file with PRAGMA foreign_keys = OFF, so that other tools keep them too";
        step.warnings.push(Concern::DropWouldCascade.warning(step.statement.line, message, remedy));
    }
    Ok(())
}

/// Refuses to drop a table to which rows still refer while foreign keys are on: `SQLite` would delete those rows, or
/// fail. Looks only at the children for which `is_known` says that `conn` has their rows as the statement finds them.
pub fn check_dangling(
    conn: &Connection,
    step: &Step,
    is_known: impl Fn(&str) -> bool,
) -> Result<Option<Refusal>, DbError> {
    // The final names count too, because a rebuild moves the rows from the table that has them now.
    let keys =
        step.dangling.iter().flat_map(|key| key.before_renames.as_deref().into_iter().chain([key]));
    for key in keys.filter(|key| step.statement.foreign_keys && is_known(&key.child)) {
        let (child, condition) = (ident(&key.child), refers(&key.columns, "t."));
        let sql = format!("SELECT 1 FROM main.{child} AS t WHERE {condition}");
        match conn.has("look for rows that refer to a table", &sql, []) {
            Ok(true) => {}
            // The table or the column does not exist yet.
            Err(error) if !error.is_statement_error() => return Err(error),
            _ => continue,
        }
        return Ok(Some(key.refusal(step)));
    }
    Ok(None)
}

/// Whether the first of `statements` renames a table that a later one drops. Under `legacy_alter_table` its children
/// then keep their references, as they do when foreign keys are off.
pub(super) fn is_renamed_away(statements: &[Statement]) -> bool {
    let Some(Action::Schema(Ddl::RenameTable { to, .. })) =
        statements.first().map(|one| &one.action)
    else {
        return false;
    };
    let mut files = statements.split_inclusive(|statement| statement.settings.ends_member);
    files.next().unwrap_or_default().iter().any(|later| {
        matches!(&later.action, Action::Schema(Ddl::Drop { kind, name }) if kind == "table" && name == to)
    })
}

/// The deferred foreign keys that `step` may violate. `scratch` has the schema as the step finds it.
pub(super) fn deferred_keys(scratch: &Connection, step: &Step) -> Result<Vec<ForeignKey>, DbError> {
    let defers_all = step.statement.settings.defers_foreign_keys;
    let deferring = Objects::tables(scratch).mentioning("deferred");
    let Some(effects) = step.effects().filter(|effects| !effects.direct.is_empty()) else {
        return Ok(Vec::new());
    };
    if !step.statement.foreign_keys || !defers_all && !deferring.exists()? {
        return Ok(Vec::new());
    }
    let writes = |table: &SqlName| {
        let all = effects.direct.iter().chain(effects.triggers.values().flatten());
        let found = all.filter(|(name, _)| *name == table);
        found.map(|(_, writes)| writes).collect::<Vec<&TableWrites>>()
    };
    let updates = |writes: &TableWrites, column: &SqlName| {
        writes.updates.iter().any(|name| name == column || name == "ROWID")
    };
    let may_violate = |key: &ForeignKey| {
        key.columns.iter().any(|(from, to)| {
            writes(&key.child).iter().any(|child| child.inserts || updates(child, from))
                || writes(&key.parent).iter().any(|parent| parent.deletes || updates(parent, to))
        })
    };
    let mut keys = Vec::new();
    for key in ForeignKey::all(scratch)?.into_iter().filter(may_violate) {
        let definition = db::relation(scratch, &key.child)?.map_or_default(|[.., sql]| sql);
        let is_deferred = ParsedSql::new(definition).has_phrase("initially deferred");
        keys.extend((defers_all || is_deferred).then_some(key));
    }
    Ok(keys)
}

/// Whether `step` writes a table of one of `keys`, and so may repair what an earlier statement has violated.
pub(super) fn may_repair(step: &Step, keys: &[ForeignKey]) -> bool {
    let written = step.effects().into_iter().flat_map(|effects| effects.direct.keys());
    written
        .into_iter()
        .any(|table| keys.iter().any(|key| key.child == table || key.parent == table))
}

/// Whether `step` may delete a parent of `key`, and whether it may change a parent's key: itself, or
/// by triggers and cascades.
pub fn changes_parents(step: &Step, key: &ForeignKey) -> ParentChanges {
    let is_parent = |table: &str| table == key.parent;
    let columns: Vec<&SqlName> = key.columns.iter().map(|(_, to)| to).collect();
    let effects = step.effects().into_iter();
    let written = effects.flat_map(|all| all.triggers.values().chain([&all.direct])).flatten();
    let mut changes = ParentChanges::default();
    for (_, writes) in written.filter(|(table, _)| is_parent(table)) {
        let clauses = step.sql.clauses();
        changes.deletes |= writes.deletes || clauses.replaces() && is_parent(&clauses.table);
        changes.updates |= includes_any(writes.updates.iter(), &columns);
    }
    changes
}

/// See [`changes_parents`].
#[derive(Clone, Copy, Default)]
pub struct ParentChanges {
    pub deletes: bool,
    pub updates: bool,
}

/// Whether a row refers by `key` to a parent that step number `at` deletes or updates. `None` if the
/// rows of `conn` cannot tell, as when an earlier step changes them.
pub fn has_affected_children(
    conn: &Connection,
    steps: &[Step],
    at: usize,
    key: &ForeignKey,
) -> Option<bool> {
    let what = "look for rows that refer to others";
    let is_current = |table: &str| {
        let only_adds = |step: &Step| matches!(step.ddl(), Some(Ddl::AddColumn { .. }));
        steps[..at].iter().all(|step| !step.changes(table) || only_adds(step))
    };
    if !is_current(&key.child) {
        return None;
    }
    let child = ident(&key.child);
    let columns: Vec<String> = key.columns.iter().map(|(from, _)| from.to_string()).collect();
    let any_child = format!("SELECT 1 FROM main.{child} AS c WHERE {}", refers(&columns, "c."));
    if !conn.has(what, &any_child, []).ok()? {
        return Some(false);
    }

    // Only the statement's own rows can be selected beforehand.
    let step = &steps[at];
    let batched = step.batched().filter(|batched| batched.verb != super::Verb::Insert)?;
    let parent = batched.driver().filter(|table| table.name == key.parent)?;
    let mut by_triggers =
        batched.effects.triggers.values().filter_map(|all| all.get(parent.name.as_str()));
    let cascades_back = |other: &ForeignKey| {
        other.child == parent.name
            && other.on_delete == foreign_keys::Action::Cascade
            && step.changes(&other.parent)
    };
    if by_triggers.any(|writes| writes.deletes)
        || ForeignKey::all(conn).ok()?.iter().any(cascades_back)
        || batched.may_replace()
        || !batched.is_repeatable
        || batched.query.condition_has_calls()
        || !batched.reads().keys().all(|table| is_current(table))
    {
        return None;
    }
    let position = list(parent.scan.qualified("p").terms.iter().map(|term| term.sql.clone()));
    let sql = format!(
        "SELECT 1 FROM main.{} AS p JOIN main.{child} AS c ON {} WHERE ({position}) IN ({})",
        parent.sql(),
        key.refers("c", "p"),
        batched.query.keys_only().sql(Rows::All, false)
    );
    conn.has(what, &sql, []).ok()
}

/// One of `keys` whose enforcement may change the result of step number `at`: by an action, or by refusing to leave
/// rows without their parent.
pub fn find_key_that_matters<'k>(
    conn: &Connection,
    steps: &[Step],
    at: usize,
    keys: &'k [ForeignKey],
) -> Option<&'k ForeignKey> {
    let step = &steps[at];
    let matters = |key: &&ForeignKey| {
        let changes = changes_parents(step, key);
        let acts = |action| action != foreign_keys::Action::Check;
        if changes.deletes && acts(key.on_delete) || changes.updates && acts(key.on_update) {
            has_affected_children(conn, steps, at, key) != Some(false)
        } else {
            // A file that is written for keys that are off may repair the references later.
            let is_repaired = steps[at..].iter().any(|later| later.changes(&key.child));
            changes.deletes
                && !is_repaired
                && has_affected_children(conn, steps, at, key) == Some(true)
        }
    };
    keys.iter().find(matters)
}

/// The problem of step number `at` if foreign keys matter to it, and are assumed to be off because of `doubt`.
pub fn check_independent_of_keys(
    conn: &Connection,
    steps: &[Step],
    at: usize,
    keys: &[ForeignKey],
    doubt: &str,
) -> Option<String> {
    if steps[at].statement.settings.sets_foreign_keys {
        return None;
    }
    let key = find_key_that_matters(conn, steps, at, keys)?;
    Some(format!(
        "rows of table {} refer to rows that this changes, and dotfill cannot tell whether your tool \
         enforces foreign keys: {doubt}",
        ident(&key.child)
    ))
}
