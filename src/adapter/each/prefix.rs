//! The statements before a migration's first loop, such as the one that adds the column to fill.
//!
//! They are a cut-over whose switch stores the loop's record in place of a history row. A later
//! command rehearses them on the schema that this record keeps, and then skips them.

use super::stored::{Prefix, Stored};
use crate::adapter::direct::blocked;
use crate::adapter::footprint::Footprint;
use crate::adapter::member::Member;
use crate::adapter::protocol::{Commit, Each};
use crate::adapter::queries::shape;
use crate::adapter::rehearsal::Rehearsal;
use crate::adapter::session::{Flow, Session, State, not_begun};
use crate::db::{self, quote};
use crate::ending::Failure;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::script::group::Keys;
use crate::text::tokens::Tokens;

impl Session<'_> {
    /// What an earlier command has applied of `migration`, until this one has rehearsed it.
    pub(in crate::adapter) fn stored_prefix(&self, migration: &str) -> Option<&Prefix> {
        self.loop_with_prefix(migration)?.prefix.as_ref()
    }

    fn loop_with_prefix(&self, migration: &str) -> Option<&Stored> {
        self.stored_loops
            .iter()
            .find(|stored| stored.migration == migration && stored.prefix.is_some())
    }

    /// Refuses to run statements that an earlier command may have applied.
    pub(in crate::adapter) fn check_no_prefix(&self) -> Result<(), Failure> {
        let current = self.current.as_ref().ok_or_else(not_begun)?;
        self.loop_with_prefix(&current.rehearsal.migration).map_or(Ok(()), |stored| {
            let state = stored.describe(&self.context.db);
            Err(blocked(format!("restore `each` and the statements before it: {state}")))
        })
    }

    /// Holds or skips the statements so far. Returns false if they need the loop's transaction.
    pub(super) fn settle_prefix(&mut self, request: &Each, stored: &mut Stored) -> Flow<bool> {
        let current = self.current.as_mut().ok_or_else(not_begun)?;
        let rehearsal = &mut current.rehearsal;
        if rehearsal.has_only_read() {
            return Ok(true);
        }
        let can_stand_alone = current.state == State::Rehearsing
            && rehearsal.has_work()
            && rehearsal.queries.is_none()
            && rehearsal.open_savepoints == 0
            && rehearsal.lasting_settings().is_empty();
        if !can_stand_alone {
            return Ok(false);
        }

        let digest = digest(rehearsal);
        let name = stored.migration.clone();
        let mut begun = self.stored_loops.iter().filter(|begun| begun.migration == name);
        if let Some(prefix) = begun.find_map(|begun| begun.prefix.clone()) {
            if prefix.digest != digest {
                return Ok(false);
            }
            stored.prefix = Some(prefix);
            for begun in self.stored_loops.iter_mut().filter(|begun| begun.migration == name) {
                begun.prefix = None;
            }
            if !self.sources.has(&name) {
                let usage = &rehearsal.footprint.usage;
                let tables: Vec<_> = self.sources.exposed_by(usage).cloned().collect();
                for table in tables {
                    self.sources.add_written(&name, usage.values_read(&table), Keys::Unknown);
                }
            }
        } else {
            stored.prefix =
                Some(Prefix { definitions: rehearsal.first_definitions.clone(), digest });
            if !self.hold_prefix(request, stored)? {
                stored.prefix = None;
                return Ok(false);
            }
        }

        let rehearsal = &mut self.current()?.rehearsal;
        rehearsal.held.clear();
        rehearsal.footprint = Footprint::after(&rehearsal.footprint.tracker);
        Ok(true)
    }

    /// Stops holding the statements before the loop, if their code must not run again. The adapter still has them, and
    /// runs them before a plain loop.
    pub(in crate::adapter) fn take_back_prefix(&mut self) {
        if self.held.last().is_some_and(|last| last.runs_once && self.is_prefix(last))
            && let (Some(prefix), Some(current)) = (self.held.pop(), &mut self.current)
        {
            current.rehearsal.footprint = prefix.footprint;
        }
    }

    fn hold_prefix(&mut self, request: &Each, stored: &Stored) -> Flow<bool> {
        if self.stored_loops.iter().any(|begun| begun.migration == stored.migration) {
            return Ok(false);
        }
        let current = self.current.as_mut().ok_or_else(not_begun)?;
        let rehearsal = &mut current.rehearsal;
        // A table without a key is refused before anything has changed.
        db::Table::read(&rehearsal.scratch.conn, &request.table)?;
        // The schema may be too large for a record.
        let Ok(record) = stored.to_migration(&rehearsal.scratch.conn) else { return Ok(false) };

        let commit = Commit {
            history: vec![insert_sql(&record)],
            recorded_if: request.recorded_if.clone(),
            connection: request.connection.clone(),
            checks_foreign_keys: request.checks_foreign_keys,
        };
        let member = Member::new(self.context, rehearsal, current.position, commit)?;
        Ok(member.map(|member| self.held.push(member)).is_ok())
    }
}

fn digest(rehearsal: &Rehearsal) -> String {
    let shapes =
        rehearsal.held.iter().flat_map(|held| Tokens::new(&held.sql).map(|all| shape(&all)));
    blake3::hash(shapes.collect::<Vec<_>>().join(";").as_bytes()).to_hex().to_string()
}

fn insert_sql(record: &Migration) -> String {
    let texts = [
        record.id.as_str(),
        &record.text,
        Phase::Filling.as_str(),
        rusqlite::version(),
        env!("CARGO_PKG_VERSION"),
    ];
    format!(
        "INSERT INTO _dotfill_migrations (id, text, phase, sqlite_version, dotfill_version, digest) \
         VALUES ({}, x'{}')",
        quote::list(texts.map(quote::text)),
        db::hex(&record.digest)
    )
}
