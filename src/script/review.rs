//! Reviews a file by the schema alone, so the warnings are the same with and without rows. Only [`blobs`] looks at rows.

mod blobs;
mod shape;
mod table;
mod versions;

use std::time::{Duration, Instant};

use rusqlite::Connection;

pub(super) use self::blobs::warn_of_blob_handles;
use self::shape::{Shape, children, dependents};
use self::table::{Change, Finding, subject};
use self::versions::{Version, freed_name};
use crate::analyse::creation::Creation;
use crate::analyse::rehearse::{How, Step, run_to_end, statements};
use crate::analyse::schema_edits::SchemaEdits;
use crate::analyse::{attached, settings};
use crate::connection::enforce_foreign_keys;
use crate::db::explain::bytecode;
use crate::db::quote::ident;
use crate::db::{self, DbError};
use crate::job::report::planned::Warning;
use crate::locked::afterwards::{blocking_name, vacuum_alternative};
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, Upkeep};
use crate::text::name::SqlName;
use crate::warning::Concern;

/// The warnings of [`review`] that `run` gives too: the result lacks rows, or what protects them.
pub(super) const LOSSES: [Concern; 4] =
    [Concern::LostChildren, Concern::LostForeignKey, Concern::LostIndex, Concern::LostTrigger];

/// The tables that the statements of `migration` drop or rename. Without one, it has no [`losses`].
pub(super) fn replaced_tables(migration: &Migration) -> impl Iterator<Item = &SqlName> {
    statements(migration).iter().filter_map(|statement| match &statement.action {
        Action::Schema(Ddl::Drop { kind, name }) if kind == "table" => Some(name),
        Action::Schema(Ddl::RenameTable { from, .. }) => Some(from),
        _ => None,
    })
}

/// The warnings about what `steps` may lose. `schema` is as for [`review`].
pub(super) fn losses(schema: &Connection, steps: &[Step]) -> Result<Vec<Warning>, DbError> {
    let is_loss = |warning: &Warning| LOSSES.iter().any(|loss| warning.name == loss.as_str());
    let mut all: Vec<_> = review(schema, steps, false)?.0.into_iter().filter(is_loss).collect();
    all.dedup_by_key(|warning| (warning.line, warning.to_string()));
    Ok(all)
}

/// The warnings about `steps`, and how long their changes of the schema took. `schema` is an empty database with the schema that
/// they find, and afterwards has the one that they leave.
pub(super) fn review(
    schema: &Connection,
    steps: &[Step],
    can_prepare: bool,
) -> Result<(Vec<Warning>, Duration), DbError> {
    let mut names: Vec<String> =
        steps.iter().filter_map(subject).map(|name| name.to_ascii_lowercase()).collect();
    names.sort();
    names.dedup();
    let removes = |step: &&Step| {
        matches!(
            step.ddl(),
            Some(Ddl::Drop { .. } | Ddl::RenameTable { .. } | Ddl::DropColumn { .. })
        )
    };
    let removal = steps.iter().rfind(removes);
    let mut before = Vec::new();
    for name in &names {
        let Some(shape) = Shape::read(schema, name)? else { continue };
        before.push((shape, removal.map_or(Ok(Vec::new()), |_| children(schema, name))?));
    }
    enforce_foreign_keys(schema, false)?;
    let compiled = removal.map(|_| dependents(schema)).transpose()?.unwrap_or_default();
    let existed = |table: &str| before.iter().any(|(shape, _)| shape.name == table);
    let began = Instant::now();
    let mut versions = Vec::new();
    let mut found = replay(schema, steps, &existed, &mut versions)?;
    let took = began.elapsed();
    let mut followers = Vec::new();
    for (shape, referring) in &before {
        let change = Change::new(shape, steps, can_prepare);
        let exists = |name: &str| db::relation(schema, name).is_ok_and(|found| found.is_some());
        if !exists(&shape.name) {
            found.extend(change.gone(exists));
        }
        let Some(after) = Shape::read(schema, &shape.name)? else { continue };
        found.extend(versions::differences(&change, steps, &versions, &after));
        if after.is_view == shape.is_view {
            let children_of = |name: &str| children(schema, name).unwrap_or_default();
            found.extend(change.children(referring, children_of, &mut followers));
        }
    }
    found.extend(steps.iter().flat_map(|step| dangling(step, &followers)));
    if let Some(step) = removal {
        for (what, failure) in dependents(schema)? {
            let Some(failure) = failure.filter(|_| compiled.get(&what).is_none_or(Option::is_none))
            else {
                continue;
            };
            // Only the application has its own functions, and a view is writable only through its triggers.
            if failure.starts_with("no such table") || failure.contains("column") {
                let remedy = "drop it, or create it again for the new schema".to_owned();
                let missing = failure.rsplit([' ', '.']).next().unwrap_or_default();
                found.push((
                    steps.iter().rfind(|step| removes_name(step, missing)).unwrap_or(step),
                    Concern::BrokenDependent,
                    format!("{what} no longer compiles: {failure}"),
                    remedy,
                ));
            }
        }
    }
    let warning = |(step, concern, message, remedy): Finding<'_>| {
        concern.warning(step.statement.line, message, remedy)
    };
    Ok((found.into_iter().map(warning).collect(), took))
}

/// Whether `step` removes a table, a view or a column of this `name`.
fn removes_name(step: &Step, name: &str) -> bool {
    let removed = match step.ddl() {
        Some(Ddl::DropColumn { column, .. }) => Some(column),
        _ => freed_name(step),
    };
    removed.is_some_and(|removed| removed == name)
}

/// Makes the changes of `steps` to `schema`. Returns the warnings about single statements.
fn replay<'s>(
    schema: &Connection,
    steps: &'s [Step],
    existed: &dyn Fn(&str) -> bool,
    versions: &mut Vec<Version>,
) -> Result<Vec<Finding<'s>>, DbError> {
    let (mut found, mut edits) = (Vec::new(), SchemaEdits::default());
    db::fire_triggers(schema, true)?;
    for (end, step) in steps.iter().enumerate() {
        edits.before(schema, step)?;
        if let Some(name) = freed_name(step).filter(|name| existed(name)) {
            versions.extend(Shape::read(schema, name)?.map(|shape| Version { shape, end }));
        }
        found.extend(blocks_writers(step));
        match &step.statement.action {
            Action::Attach(attachment) => attached::attach(schema, attachment)?,
            Action::RolledBack(_) => continue,
            _ => {}
        }
        let sql = match (&step.how, &step.statement.action) {
            (How::Batched { create, .. }, _) => create.clone(),
            (_, Action::Schema(_)) => Some(step.sql.to_string()),
            _ if step.is_locked_only() => Some(step.sql.to_string()),
            _ if step.calls_functions => None,
            _ => Creation::of(&step.statement.text).map(|creation| creation.create),
        };
        let Some(sql) = sql else { continue };
        settings::with(schema, &step.statement, || {
            if let Some(Ddl::AddColumn { table, .. }) = step.ddl()
                && existed(table)
            {
                found.extend(fails_with_rows(schema, step, table));
            }
            // The rehearsal has judged it. Here it can fail only for a table that functions would have filled.
            let _ = run_to_end(schema, &sql);
            Ok::<_, DbError>(())
        })?;
    }
    edits.finish(schema)?;
    settings::drop_temporary_objects(schema)?;
    attached::detach_all(schema)?;
    enforce_foreign_keys(schema, false).map(|()| found)
}

/// The error with which `SQLite` would end an `ADD COLUMN` at the table's first row. Its program has the message.
fn fails_with_rows<'s>(schema: &Connection, step: &'s Step, table: &str) -> Option<Finding<'s>> {
    let mut operands = bytecode(schema, &step.sql).ok()?.into_iter().map(|one| one.p4);
    let error = operands.find(|text| text.to_ascii_lowercase().starts_with("cannot add a "));
    error.map(|error| {
        let message = format!("this fails if {} has any row: {error}", ident(table));
        let remedy =
            "add the column with a constant default or none and fill it, or rebuild the table";
        (step, Concern::FailsWithRows, message, remedy.to_owned())
    })
}

fn blocks_writers(step: &Step) -> Option<Finding<'_>> {
    let what = blocking_name(step)?;
    let remedy = match step.upkeep()? {
        Upkeep::Vacuum => {
            &format!("pass a --max-lock that allows it, {}", vacuum_alternative(step))
        }
        Upkeep::Reindex => "drop the index and create it again, which is done online",
        _ => "use PRAGMA optimize, or set PRAGMA analysis_limit first",
    };
    let message = format!(
        "{what} has no online way, and blocks writers for a time that grows with the database"
    );
    Some((step, Concern::BlocksWriters, message, remedy.to_owned()))
}

/// The tables that still refer to the one that `step` drops, except the `followers` of its rename, which have a warning.
fn dangling<'s>(step: &'s Step, followers: &[(String, String)]) -> Vec<Finding<'s>> {
    let dropped = step.dropped_table().map_or("", SqlName::as_str);
    let table = ident(dropped);
    let finding = |child: &str| {
        let message = format!(
            "table {} still refers to {table}, so writing it fails while foreign keys are on",
            ident(child)
        );
        let remedy = "rebuild that table without the foreign key".to_owned();
        let is_known = followers.iter().any(|(name, parent)| name == child && parent == dropped);
        (!is_known).then_some((step, Concern::LostChildren, message, remedy))
    };
    step.dangling.iter().filter_map(|key| finding(&key.child)).collect()
}
