//! The gate before a statement removes the source or the target of a derived column.
//!
//! | on a replicated table | may go once the migration is |
//! |---|---|
//! | a source, or the table in a rebuild | closed and published |
//! | the target | rolled back or forgotten: triggers and `publish` know it by name |
//!
//! Each replica judges by what it has received, so none drops a source before it has the published
//! values. On a plain table, only the drop of a source is refused, while rows wait to be derived.

use rusqlite::Connection;

use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::crsqlite::publication::Publication;
use crate::db::crdt::environment;
use crate::db::quote::ident;
use crate::db::{DbError, Table};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::state::{ChangeRow, Phase, Strategy, needs_sources};
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::script::analyse::Refusal;
use crate::script::analyse::rehearse::{Step, refused};

/// Refuses the first of `steps` that removes what a derived column still needs.
pub(super) fn check(
    conn: &Connection,
    migration: &Migration,
    steps: &[Step],
    options: &RunOptions,
) -> Result<()> {
    for step in steps.iter().filter(|step| step.is_effective) {
        let Some(ddl) = step.ddl() else { continue };
        if let Some(why) = why_needed(conn, ddl, options.sql.drop_anyway)? {
            return Err(refused(migration, &step.statement, Refusal(why)));
        }
    }
    Ok(())
}

/// Why `ddl` cannot run yet, with the steps that remain. `drop_anyway` gives up the publication.
pub(super) fn why_needed(
    conn: &Connection,
    ddl: &Ddl,
    drop_anyway: bool,
) -> Result<Option<String>, DbError> {
    let Some(table) = ddl.removes_from() else { return Ok(None) };
    let column = match ddl {
        Ddl::DropColumn { column, .. } | Ddl::RenameColumn { from: column, .. } => Some(column),
        _ => None,
    };

    for change in ChangeRow::all_columns(conn)? {
        let is_source =
            column.is_some_and(|name| change.reads.iter().any(|one| one.is(table, name)));
        let is_target = column.is_none_or(|name| name.eq_ignore_ascii_case(&change.column));
        if !change.table.eq_ignore_ascii_case(table) || !is_source && !is_target {
            continue;
        }

        let steps = if CrTable::exists(conn, table)? {
            steps_on_replicas(conn, &change, is_source || column.is_none(), drop_anyway)?
        } else {
            let loses_values = is_source && matches!(ddl, Ddl::DropColumn { .. }) && !drop_anyway;
            (loses_values && needs_sources(conn, &change)?).then(|| {
                let id = &change.migration;
                format!(
                    "some rows are not derived yet; first `dotfill run {id} --db FILE --close`, or \
                     add --drop-anyway to lose their values"
                )
            })
        };
        if let Some(steps) = steps {
            let target = format!("column {}.{}", ident(&change.table), ident(&change.column));
            let source = column.filter(|_| is_source).map(|name| format!(" from {}", ident(name)));
            let source = source.unwrap_or_default();
            return Ok(Some(format!(
                "migration {} derives {target}{source}, and {steps}",
                change.migration
            )));
        }
    }
    Ok(None)
}

/// The state of `change` and the steps that remain, before a source or else its target may go.
fn steps_on_replicas(
    conn: &Connection,
    change: &ChangeRow,
    is_source: bool,
    drop_anyway: bool,
) -> Result<Option<String>, DbError> {
    let command = |verb: &str| format!("`dotfill {verb} {} --db FILE`", change.migration);
    let is_derived = change.strategy == Strategy::Derive;
    let can_publish = is_derived && environment(conn)?.site_versions;
    let publish = format!("{} on one replica", command("publish"));

    if change.phase != Phase::Closed {
        let mut steps = vec![format!("{} on every replica", command("close"))];
        steps.extend(can_publish.then_some(publish));
        steps.extend((!is_source).then(|| format!("{} on every replica", command("forget"))));
        return Ok(Some(format!(
            "is not closed, so rows that arrive would stay empty; first {}; or give up the values \
             with {}",
            steps.join(", then "),
            command("rollback")
        )));
    }
    if !is_derived || is_source && drop_anyway {
        return Ok(None);
    }

    // The application may have removed the target or the table.
    let table = Table::read(conn, &change.table).ok();
    let Some(table) = table.filter(|table| table.column(&change.column).is_some()) else {
        return Ok(None);
    };
    let cr = CrTable::named(&table.name);
    let rows = Publication { cr: &cr, table: &table, column: &change.column }.count(conn)?.count;
    if !is_source {
        let first = if can_publish && rows > 0 {
            format!("{publish} if new replicas need the values, then ")
        } else {
            String::new()
        };
        return Ok(Some(format!(
            "protects users' writes to it by its name until it is forgotten; first {first}{} on \
             every replica",
            command("forget")
        )));
    }

    let first = if can_publish {
        format!("first {publish}, and wait until its records have arrived here; or ")
    } else {
        String::new()
    };
    Ok((rows > 0).then(|| {
        format!(
            "{rows} of its values have no change record, so a new replica could neither receive nor \
             derive them; {first}add --drop-anyway if new replicas get them from deltas or a copy"
        )
    }))
}
