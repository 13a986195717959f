//! A migration whose rehearsal has ended, with everything that its cut-over needs.

use std::collections::BTreeSet;

use super::cause::{Cause, Remedy};
use super::connection::Profile;
use super::context::Context;
use super::file::{File, ForeignKeys};
use super::footprint::Footprint;
use super::protocol::Commit;
use super::rehearsal::{Held, Kind, Rehearsal};
use super::removal::Removal;
use crate::db::{DbError, SqliteVersion};
use crate::ending::Failure;
use crate::job::precondition::Precondition;
use crate::migration::Migration;
use crate::script::group::{Risk, Tracker, Usage};
use crate::text::tokens::Tokens;

/// Surrounds the query `recorded_if`, so that a row of it is an error.
const GUARD: (&str, &str) = (
    "SELECT json(found) FROM (SELECT 'rows ' || count(*) AS found FROM (",
    ")) WHERE found <> 'rows 0'",
);

/// The query `recorded_if` of the first migration that these statements record.
pub(super) fn guarded_query(history: &str) -> Option<&str> {
    Some(history.strip_prefix(GUARD.0)?.split_once(GUARD.1)?.0)
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Member {
    pub name: String,
    /// Its place among the migrations of the command.
    pub position: usize,
    pub file: File,
    pub migration: Migration,
    pub request: Commit,
    pub footprint: Footprint,
    pub first_tracker: Tracker,
    pub sqlite: Option<SqliteVersion>,
    pub first_settings: BTreeSet<String>,
    pub has_work: bool,
    /// Its held statements, with their parameters written as SQL.
    pub statements: Vec<String>,
    pub removals: Vec<Removal>,
    /// See [`super::once`].
    pub runs_once: bool,
    /// Whether it changes a setting that outlasts its transaction.
    changes_settings: bool,
    /// Whether it turns `defer_foreign_keys` off, which makes `SQLite` forget violations.
    pub forgives_violations: bool,
    /// The results that its code has read; `None` for one that dotfill cannot compare.
    pub results: Vec<Option<Precondition>>,
    /// How many of them precede one of its statements.
    results_used: usize,
}

impl Member {
    /// The inner error says why the framework has to run the migration.
    pub fn new(
        context: &Context<'_>,
        rehearsal: &Rehearsal,
        position: usize,
        mut request: Commit,
    ) -> Result<Result<Self, Cause>, Failure> {
        let profile = Profile::read(request.connection.take(), &context.functions)?;
        if let Some(cause) = obstacle(rehearsal, &profile, &request)? {
            return Ok(Err(cause));
        }

        let is_checked = request.checks_foreign_keys && rehearsal.held.iter().any(may_violate_keys);
        let file = File::new(
            rehearsal,
            if is_checked { ForeignKeys::Checked } else { ForeignKeys::AsSet },
        );
        let migration = match file.parse() {
            Ok(migration) => migration,
            Err(error) => {
                return Ok(Err(Remedy::Plan.because(file.translate_clause(&error.to_string()))));
            }
        };

        let forgiving = Kind::Setting("defer_foreign_keys", false);
        let queries = rehearsal.queries.as_ref();
        Ok(Ok(Self {
            name: rehearsal.migration.clone(),
            position,
            file,
            migration,
            request,
            footprint: rehearsal.footprint.clone(),
            first_tracker: rehearsal.first_tracker.clone(),
            sqlite: profile.sqlite,
            first_settings: rehearsal.first_settings.clone(),
            has_work: rehearsal.has_work(),
            statements: rehearsal.held.iter().map(|held| held.sql.clone()).collect(),
            removals: rehearsal.removals.clone(),
            runs_once: rehearsal.runs_once,
            changes_settings: rehearsal.held.iter().any(|held| {
                matches!(held.kind, Kind::Setting(name, is_on)
                    if name != "defer_foreign_keys" && is_on != rehearsal.first_settings.contains(name))
            }),
            forgives_violations: rehearsal.held.iter().any(|held| held.kind == forgiving),
            results: queries.map_or_default(|queries| queries.results.clone()),
            results_used: queries.map_or(0, |queries| queries.results_used),
        }))
    }

    /// Whether its statements have their meaning inside a transaction, on a connection with these `settings`.
    pub fn keeps_settings(&self, settings: &BTreeSet<String>) -> bool {
        !self.changes_settings && self.first_settings == *settings
    }

    pub fn usage(&self) -> &Usage {
        &self.footprint.usage
    }

    /// The results that must be unchanged if it takes effect together with `later` migrations.
    pub fn relies_on(&self, later: &[Self]) -> &[Option<Precondition>] {
        let is_relied_on =
            later.iter().any(|member| member.usage().risk_after(self.usage()) > Risk::Stale);
        if is_relied_on { &self.results } else { &self.results[..self.results_used] }
    }

    /// Records the migration, and fails if another process has done so meanwhile.
    pub fn history(&self) -> Vec<String> {
        let guard = [GUARD.0, &self.request.recorded_if, GUARD.1].concat();
        [&[guard], &self.request.history[..]].concat()
    }
}

/// Why the held statements would not give the result that they give on the framework's connection.
fn obstacle(
    rehearsal: &Rehearsal,
    profile: &Profile,
    request: &Commit,
) -> Result<Option<Cause>, DbError> {
    for Held { operation, needs, has_dormant_actions, .. } in &rehearsal.held {
        if let Some(why) = profile.conflict(needs) {
            return Ok(Some(Remedy::Function.because(format!("{operation} {why}"))));
        }
        if request.checks_foreign_keys && *has_dormant_actions {
            let why = format!("{operation} would trigger foreign key actions that are off there");
            return Ok(Some(Remedy::Separate.because(why)));
        }
    }
    if let Some(queries) = rehearsal.queries.as_ref().filter(|queries| queries.results_used > 0) {
        if let Some(why) = profile.conflict(&queries.needs) {
            return Ok(Some(Remedy::Function.because(format!("a query of its code {why}"))));
        }
        if let Some(name) = queries.find_removed(&rehearsal.scratch)? {
            let why = format!("its code reads {name}, which it then drops or renames");
            return Ok(Some(Remedy::Subquery.because(why)));
        }
    }
    if rehearsal.scratch.has_temporary_objects()? {
        return Ok(Some(
            Remedy::Separate.because("it leaves a temporary object on that connection"),
        ));
    }
    Ok(profile.obstacle.as_ref().map(|why| Remedy::Connection.because(why)))
}

/// Whether a statement can violate a foreign key.
fn may_violate_keys(held: &Held) -> bool {
    let is_such_definition = |tokens: Tokens<'_>| {
        let adds_key = tokens.is(0, "alter") && tokens.all().any(|at| tokens.is(at, "default"));
        adds_key || tokens.skip(0, "drop table") > 0
    };
    held.kind == Kind::Write || Tokens::new(&held.sql).is_ok_and(is_such_definition)
}
