//! Refuses a reversible file that would have no way back.

use rusqlite::Connection;

use super::log::{COLUMNS_MAX, Log};
use super::schema::{definitions, is_virtual};
use crate::analyse::Refusal;
use crate::analyse::rehearse::{Step, refused};
use crate::db::quote::ident;
use crate::db::{DbError, KeyKind, Table};
use crate::job::error::Result;
use crate::migration::Migration;
use crate::statement::ledger::Ledger;

/// Refuses `steps`, which are the ledger's next statements, if the file is reversible and they could not be undone.
pub(crate) fn check_reversible(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
    steps: &[Step],
) -> Result<()> {
    let first = steps.iter().find(|step| step.upkeep().is_none());
    let Some(first) = first.filter(|_| ledger.settings.is_reversible) else { return Ok(()) };
    let refuse = |step: &Step, why: String| Err(refused(migration, &step.statement, Refusal(why)));
    if steps[0].position > 0 {
        let why = "earlier statements of this file have already run, so these cannot be reversible; \
                   put them into a new file";
        return refuse(first, why.to_owned());
    }
    if crate::runner::log::kept::has_kept_records(conn, migration.id.as_str())? {
        let why = "the file cannot be reversible while the undo log of its last rollback keeps values; \
                   repeat that rollback, or give them up with `dotfill forget`";
        return refuse(first, why.to_owned());
    }
    let all = definitions(conn)?;
    for one in all.iter().filter(|one| one.kind == "table") {
        let is_part = |step: &&Step| {
            let inner = |name: &String| name.starts_with(&format!("{}_", one.name));
            let mut written = step.effects().into_iter().flat_map(|effects| effects.direct.keys());
            is_virtual(one)
                && written.any(|name| inner(name) && !all.iter().any(|it| it.is("table", name)))
        };
        let Some(step) = steps.iter().find(|step| step.changes(&one.name) || is_part(step)) else {
            continue;
        };
        let is_content = || {
            let name = one.name.to_ascii_lowercase();
            all.iter()
                .any(|other| is_virtual(other) && other.sql.to_ascii_lowercase().contains(&name))
        };
        let why = match Table::read_to_index(conn, &one.name) {
            Err(DbError::Unusable { .. }) => {
                "a virtual table, or one whose rows dotfill cannot compare"
            }
            Err(error) => return Err(error.into()),
            Ok(table) if table.key_kind == KeyKind::Rowid && is_content() => {
                "whose hidden rowids a virtual table may use"
            }
            Ok(table) if Log::columns_of(&table).len() > COLUMNS_MAX => {
                "which has too many columns"
            }
            Ok(_) => continue,
        };
        let name = ident(&one.name);
        return refuse(
            step,
            format!(
                "the file cannot be reversible: it changes {name}, {why}; leave out --reversible, and make a backup"
            ),
        );
    }
    Ok(())
}
