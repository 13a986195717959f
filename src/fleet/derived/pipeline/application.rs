//! Judges the changes of a TOML migration against the application's `SQLite`.

use rusqlite::Connection;

use crate::db::application::Definition;
use crate::db::application::entries::{Cause, Written};
use crate::db::application::values::Values;
use crate::db::effects::TableWrites;
use crate::db::sql_tokens::tokens;
use crate::db::with_column;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::schema::definition;
use crate::derived::kind::index::resolve::Found;
use crate::derived::kind::resolve::{At, ResolvedChange};
use crate::job::application::{Application, Mismatch, litestream_warning};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::text::name::SqlName;

/// Refuses what the application could not use, unless the options allow it. Returns the warnings.
pub(crate) fn check(
    conn: &Connection,
    migration: &Migration,
    resolved: &[ResolvedChange],
    options: &RunOptions,
) -> Result<Vec<String>> {
    let mut warnings = Vec::from_iter(litestream_warning(conn)?);
    if resolved.is_empty() {
        return Ok(warnings);
    }
    let application = Application::of(conn, options)?;
    let mut statements = Vec::new();
    let mut schema = Definition::all(conn)?;
    // Columns first: an index may be listed before the column that it reads.
    let mut changes: Vec<_> = resolved.iter().enumerate().collect();
    changes.sort_by_key(|(_, change)| change.values().is_none());
    for (position, change) in changes {
        let before = schema.clone();
        let written = apply(&mut schema, change);
        let unreadable = application.unreadable(&before, &schema)?;
        let mut found: Vec<_> = unreadable.into_iter().map(|(_, mismatch)| mismatch).collect();
        let target = change.values().and_then(|subject| subject.as_column());
        statements.extend(target.into_iter().flat_map(as_statements));
        let values = Values::new(
            conn,
            application.versions(),
            statements.iter().map(String::as_str).collect(),
            schema.iter().collect(),
        )
        .lacking_replaced(options.functions.replaced_functions());
        for written in &written {
            found.extend(application.unsound_indexes(&values, &schema, written)?);
        }
        if let Some(target) = target {
            let blob = values
                .find_matched_blob(&tokens(&as_statements(target).join(";")), &target.table.name)?;
            let subject = format!("the value of column {}", target.column_sql());
            found.extend(blob.map(|blob| Mismatch::warn_of(&subject, &Cause::MatchedBlob(blob))));
        }
        for mismatch in found {
            if mismatch.is_refused {
                let at = At(migration, position);
                return Err(at.refused("table", mismatch.problem, mismatch.remedy));
            }
            let warning = mismatch.message();
            warnings.extend((!warnings.contains(&warning)).then_some(warning));
        }
    }
    Ok(warnings)
}

/// The schema with the columns and indexes that `resolved` adds, and what those changes write.
pub(crate) fn read_final_schema(
    conn: &Connection,
    resolved: &[ResolvedChange],
) -> Result<(Vec<Definition>, Vec<Written>)> {
    let mut schema = Definition::all(conn)?;
    let written = resolved.iter().flat_map(|change| apply(&mut schema, change)).collect();
    Ok((schema, written))
}

/// The SQL that would add and fill the column of `target`.
fn as_statements(target: &Target) -> [String; 2] {
    let (table, column) = (target.table.sql(), target.column_sql());
    [
        format!("ALTER TABLE {table} ADD {}", definition(target)),
        format!(
            "UPDATE {table} SET {column} = {}\nWHERE {}",
            target.value,
            target.filter.as_deref().unwrap_or("1")
        ),
    ]
}

/// Adds to `schema` what `change` creates, and returns what it writes.
fn apply(schema: &mut Vec<Definition>, change: &ResolvedChange) -> Vec<Written> {
    match change {
        ResolvedChange::Index(index) if index.found == Found::Absent => {
            let (name, table) =
                (SqlName::from(index.target.name.as_str()), index.target.table.name.clone());
            let (kind, sql) = ("index".to_owned(), index.target.create());
            schema.push(Definition { kind, name: name.clone(), table: table.clone(), sql });
            vec![Written { table, index: Some(name), ..Written::default() }]
        }
        ResolvedChange::Values(subject) => {
            let Some(target) = subject.as_column() else { return Vec::new() };
            let table = schema.iter_mut().find(|one| one.is("table", &target.table.name));
            if let Some(table) = table.filter(|_| target.table.column(&target.column).is_none()) {
                table.sql = with_column(&table.sql, &definition(target));
            }
            written_by(target)
        }
        ResolvedChange::Index(_) | ResolvedChange::Gone => Vec::new(),
    }
}

/// The column, and what the application's triggers write with it.
fn written_by(target: &Target) -> Vec<Written> {
    let update = |table: &str, column: &str| Written {
        table: table.into(),
        rows: TableWrites { updates: [column.to_owned()].into(), ..TableWrites::default() },
        index: None,
    };
    let mut written = vec![update(&target.table.name, &target.column)];
    for trigger in &target.triggers {
        written.extend(trigger.updates.iter().map(|one| update(&one.table, &one.column)));
        let is_updated = |table: &&String| trigger.updates.iter().any(|one| one.table == **table);
        written.extend(trigger.writes.iter().filter(|table| !is_updated(table)).map(|table| {
            let rows = TableWrites { inserts: true, ..TableWrites::default() };
            Written { table: table.clone().into(), rows, index: None }
        }));
    }
    written
}
