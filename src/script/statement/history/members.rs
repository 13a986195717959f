//! What a database records of the members of a group.
//!
//! The group has the lease, the copies and the undo log. When a member has taken effect, it gets the
//! record of a closed file and its history row, so that no command of any release runs it again.

use std::path::Path;

use rusqlite::Connection;

use crate::db::{self, DbError, Sql};
use crate::job::error::{Result, RunError};
use crate::job::state::proof::Proof;
use crate::job::state::{self, ChangeRow, MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::script::group::{ID_PREFIX, Roster};
use crate::statement::ledger::{Ledger, Records};

/// A group that the database knows.
#[derive(Clone, Debug)]
pub struct StoredGroup {
    pub id: String,
    pub phase: Phase,
    pub roster: Roster,
}

impl StoredGroup {
    /// All groups; those that are rolled back come last.
    pub fn all(conn: &Connection) -> Result<Vec<Self>, DbError> {
        let mut groups = Vec::new();
        if db::has_table(conn, "_dotfill_migrations")? {
            let sql = format!("SELECT id FROM _dotfill_migrations WHERE id GLOB '{ID_PREFIX}*'");
            for id in conn.all("list the groups", &sql, [], |row| row.get::<_, String>(0))? {
                groups.extend(Self::read(conn, &id)?);
            }
        }
        groups.sort_by_key(|group| group.phase == Phase::RolledBack);
        Ok(groups)
    }

    /// The group with this id, if its members have records.
    pub fn read(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        let row = if id.starts_with(ID_PREFIX) { MigrationRow::read(conn, id)? } else { None };
        Ok(row.and_then(|row| {
            let (roster, _) = Roster::read(&row.text)?;
            roster.records_members().then_some(Self { id: row.id, phase: row.phase, roster })
        }))
    }

    /// The one of `groups` whose state is that of the migration `id`.
    pub fn among<'g>(
        groups: &'g [Self],
        conn: &Connection,
        id: &str,
    ) -> Result<Option<&'g Self>, DbError> {
        for group in groups.iter().filter(|group| group.roster.member(id).is_some()) {
            let own = Phase::of(conn, id)?;
            let is_current = match group.phase {
                Phase::Following | Phase::Closed => own == Some(Phase::Closed),
                Phase::RolledBack => matches!(own, None | Some(Phase::RolledBack)),
                _ => true,
            };
            if is_current {
                return Ok(Some(group));
            }
        }
        Ok(None)
    }

    /// As [`Self::among`], of all groups.
    pub fn of_member(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        Ok(Self::among(&Self::all(conn)?, conn, id)?.cloned())
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(self.phase, Phase::Filling | Phase::Failed | Phase::RollingBack)
    }

    /// The group as it was run. Once it is closed, it is [sealed](Migration::is_sealed).
    pub fn migration(&self, conn: &Connection) -> Result<Migration> {
        let text = MigrationRow::read_text(conn, &self.id)?;
        Ok(Migration::parse(&text, Path::new(&self.id))?)
    }
}

/// Whether a statement of the SQL file or the group `id` has begun to change the application's tables.
pub fn has_taken_effect(conn: &Connection, id: &str) -> Result<bool, DbError> {
    // A file that runs with `--derive` has changes, but no ledger.
    let Some(ledger) = Ledger::read(conn, id)? else {
        return Ok(!ChangeRow::of(conn, id)?.is_empty());
    };
    let has_written = ledger.current().is_some()
        && ChangeRow::of(conn, id)?.iter().any(|change| change.counters.rows_written > 0);
    Ok(Phase::of(conn, id)? != Some(Phase::RolledBack) && (has_written || !ledger.done.is_empty()))
}

/// Lets a file that has not taken effect be rolled back despite `--no-undo`: it has no old values
/// to restore. The caller holds a write transaction.
pub fn allow_rollback(conn: &Connection, id: &str) -> Result<(), DbError> {
    if let Some(mut ledger) = Ledger::read(conn, id)?.filter(|ledger| !ledger.settings.keeps_undo) {
        ledger.settings.keeps_undo = !has_taken_effect(conn, id)?;
        ledger.save(conn)?;
    }
    Ok(())
}

/// Refuses to begin a file or a group if some of its statements also run under another id.
pub fn check_runs_once(conn: &Connection, migration: &Migration) -> Result<()> {
    let (id, members) = (migration.id.as_str(), migration.recorded_members());
    let ids = || members.iter().map(|member| member.file.id.as_str());

    for other in StoredGroup::all(conn)?.iter().filter(|one| one.is_unfinished() && one.id != id) {
        if let Some(shared) = ids().chain([id]).find(|id| other.roster.member(id).is_some()) {
            let (group, names) = (&other.id, other.roster.names());
            return Err(RunError::refused(
                shared,
                format!("it is part of the unfinished group {group} ({names})"),
                format!(
                    "`dotfill run {group} --db FILE` continues all of them, and \
                     `dotfill rollback {group} --db FILE` gives them up"
                ),
            ));
        }
    }

    for member in ids() {
        let Some(ledger) = Ledger::read(conn, member)? else { continue };
        let (problem, remedy) = if Phase::of(conn, member)? == Some(Phase::RolledBack) {
            let remedy = format!("`dotfill forget {member} --db FILE --anyway` discards them");
            ("its undo log keeps values that its rollback has not restored", remedy)
        } else if ledger.settings.group.as_deref() != Some(id) || !has_taken_effect(conn, id)? {
            ("it has already begun", "repeat the command, with only pending files".to_owned())
        } else {
            continue;
        };
        return Err(RunError::refused(
            member,
            format!("it cannot join a group: {problem}"),
            remedy,
        ));
    }
    Ok(())
}

/// Records the members that lie within the first `done` statements of `group`, and writes their
/// history rows. The caller holds a write transaction.
pub(crate) fn record_done(
    conn: &Connection,
    group: &Migration,
    done: usize,
) -> Result<(), DbError> {
    for member in group.recorded_members().iter().filter(|member| member.positions.end <= done) {
        let (file, id) = (&member.file, member.file.id.as_str());
        if Ledger::read(conn, id)?.is_some() {
            continue;
        }
        if Phase::of(conn, id)?.is_none() {
            MigrationRow::insert(conn, id, &file.digest, &file.text, Phase::Filling)?;
        }
        record_as_closed(conn, file, Some(group.id.as_str()))?;
        super::write(conn, id)?;
    }
    Ok(())
}

/// Records a file as closed that has run in a `group`, or not at all. It has a row in
/// `_dotfill_migrations` and no ledger, and the caller holds a write transaction.
pub fn record_as_closed(
    conn: &Connection,
    migration: &Migration,
    group: Option<&str>,
) -> Result<(), DbError> {
    let (id, mut ledger) = (migration.id.as_str(), Ledger::new(conn)?);
    let statements = migration.script().into_iter().flat_map(|script| &script.statements);
    ledger.done = statements.map(|statement| statement.digest.clone()).collect();
    ledger.create_row(conn, id)?;
    ledger.settings.group = group.map(str::to_owned);
    ledger.finish(Records::Bare(Vec::new()))?;
    ledger.save(conn)?;

    let sql = "UPDATE _dotfill_migrations SET digest = ?2, text = ?3 WHERE id = ?1";
    conn.run("record the file", sql, (id, migration.digest, &migration.text))?;
    let detail = group.map_or_else(
        || "recorded as applied by --baseline, and not run".to_owned(),
        |group| format!("applied as part of {group}"),
    );
    state::event(conn, id, "closed", &detail)?;
    Proof::default().save(conn, id, Phase::Closed)
}

/// If `id` is a group, records its members as rolled back and deletes their history rows.
pub(super) fn roll_back(conn: &Connection, id: &str) -> Result<(), DbError> {
    let Some(group) = StoredGroup::read(conn, id)? else { return Ok(()) };
    for member in group.roster.members.iter().rev() {
        let ledger = Ledger::read(conn, &member.id)?;
        if ledger.is_some_and(|ledger| ledger.settings.group.as_deref() == Some(id)) {
            MigrationRow::set_phase(conn, &member.id, Phase::RolledBack, None)?;
            super::delete(conn, &member.id)?;
        }
    }
    Ok(())
}

/// Refuses to roll back a finished group of which a member was undone in another way.
pub(super) fn check_roll_back(conn: &Connection, group: &Migration) -> Result<()> {
    for member in group.recorded_members() {
        let id = member.file.id.as_str();
        if Phase::of(conn, id)? != Some(Phase::Closed) || super::is_reverted(conn, id)? {
            return Err(RunError::refused(
                group.id.as_str(),
                format!("its migrations took effect together, and {id} is already reverted"),
                "revert the others in the same way, or run the folder to apply it again",
            ));
        }
    }
    Ok(())
}
