//! An index that belongs to its migration, and of which the Corrosion agent never learns.
//!
//! The agent drops only the indexes that it has recorded in `__corro_schema`. A trigger on that
//! table ignores the record, so no schema file, reload or restart is needed. The trigger stays as
//! long as the index, also after `forget`.

use rusqlite::Connection;

use super::{Facts, Node, Pending, Step};
use crate::db::crdt::corrosion::schema::recorded_index;
use crate::db::quote::{ident, text};
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql, has_table};
use crate::job::state::{self, Phase};

/// The kind of the event that has the name of such an index.
const EVENT: &str = "owned-index";

/// The name of the trigger. Its number is the version of the text in [`create_trigger`].
fn trigger(index: &str) -> String {
    format!("dotfill_owns_1_{}", index.to_ascii_lowercase())
}

fn is_record_of(index: &str, row: &str) -> String {
    format!("{row}type = 'index' AND {row}name = {} COLLATE NOCASE", text(index))
}

fn create_trigger(index: &str) -> String {
    format!(
        "CREATE TRIGGER IF NOT EXISTS {} BEFORE INSERT ON __corro_schema WHEN {} \
         BEGIN SELECT RAISE(IGNORE); END;",
        ident(&trigger(index)),
        is_record_of(index, "new.")
    )
}

fn drop_trigger(index: &str) -> String {
    format!("DROP TRIGGER IF EXISTS {};", ident(&trigger(index)))
}

/// Whether the agent's next reload would record the `index`, and has not yet done so.
pub fn can_be_hidden(conn: &Connection, index: &str) -> Result<bool, DbError> {
    Ok(has_table(conn, "__corro_schema")?
        && recorded_index(conn, index)?.is_none()
        && !Objects::triggers(conn).named(&trigger(index)).exists()?)
}

/// Keeps the agent from recording the `index` of migration `id`. Call it before the index exists.
pub fn hide(conn: &Connection, id: &str, index: &str) -> Result<(), DbError> {
    conn.execute_batch(&create_trigger(index)).doing("hide an index from the Corrosion agent")?;
    state::event(conn, id, EVENT, index)
}

/// Undoes [`hide`], if it was called.
pub fn reveal(conn: &Connection, index: &str) -> Result<(), DbError> {
    conn.execute_batch(&drop_trigger(index)).doing("drop the trigger that hides an index")
}

impl Node<'_> {
    /// Whether [`Self::find_owned_step`] decides what the index needs.
    pub(super) fn is_owned(&self, facts: &Facts<'_>) -> Result<bool, DbError> {
        let is_handed_over = facts.is_recorded && facts.written.is_some();
        let name = &facts.index.name;
        Ok(!is_handed_over && (has_trigger(self.conn, name)? || has_owner(self.conn, name)?))
    }

    pub(super) fn find_owned_step(&self, facts: &Facts<'_>) -> Result<Option<Pending>, DbError> {
        let name = &facts.index.name;
        let repair = |problem: &str, sql: String| Pending {
            repair: Some(sql),
            ..facts.pending(Step::Repair, problem, "")
        };
        Ok(if facts.written.is_none() {
            let is_hidden = has_trigger(self.conn, name)? && !facts.is_recorded;
            let problem = "the trigger that hides it from the agent was removed, as an upgrade of \
                           Corrosion may do; after a reload, the agent drops it at its next start";
            let (record, create) = (is_record_of(name, ""), create_trigger(name));
            let sql = format!("BEGIN; DELETE FROM __corro_schema WHERE {record}; {create} COMMIT;");
            (!is_hidden).then(|| repair(problem, sql))
        } else if facts.is_present || has_owner(self.conn, name)? {
            Some(facts.removal_from_files(
                "it belongs to its migration, so reloads fail and a start skips the schema files \
                 while they have it too",
            ))
        } else {
            let problem = "a trigger of a former index of that name would keep the agent from \
                           recording it";
            Some(repair(problem, drop_trigger(name)))
        })
    }
}

fn has_trigger(conn: &Connection, index: &str) -> Result<bool, DbError> {
    Objects::triggers(conn).named(&trigger(index)).exists()
}

/// Whether a migration that is not rolled back has hidden the index.
fn has_owner(conn: &Connection, index: &str) -> Result<bool, DbError> {
    if !has_table(conn, "_dotfill_events")? {
        return Ok(false);
    }
    let sql = "SELECT migration FROM _dotfill_events \
               WHERE kind = ?1 AND detail = ?2 COLLATE NOCASE ORDER BY id DESC";
    let owner: Option<String> =
        conn.first("read the events", sql, [EVENT, index], |row| row.get(0))?;
    let Some(id) = owner else { return Ok(false) };
    Ok(Phase::of(conn, &id)?.is_some_and(|phase| phase != Phase::RolledBack))
}

/// Whether the `index` exists, and belonged to a migration that was forgotten.
pub fn is_orphan(conn: &Connection, index: &str) -> Result<bool, DbError> {
    Ok(has_trigger(conn, index)?
        && !has_owner(conn, index)?
        && Objects::indexes(conn).named(index).exists()?)
}
