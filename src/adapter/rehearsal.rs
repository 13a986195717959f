//! What the statements of one migration have done so far, on a copy of the schema.
//!
//! [`examine`](super::examine) decides about each statement that the framework offers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::cause::{Cause, Remedy};
use super::connection::{Needs, Profile, SETTINGS};
use super::footprint::Footprint;
use super::protocol::Answer;
use super::queries::Queries;
use super::removal::Removal;
use super::scratch::Scratch;
use crate::db::{DbError, Doing};
use crate::script::group::Tracker;
use crate::text::tokens::Tokens;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Definition,
    Write,
    /// One of [`SETTINGS`].
    Setting(&'static str, bool),
    /// `ANALYZE`, or a field of the database's header.
    Other,
}

/// A statement that has not run yet.
pub(super) struct Held {
    pub sql: String,
    pub kind: Kind,
    /// What messages call it.
    pub operation: String,
    pub needs: Needs,
    /// Whether it would delete or change further rows if foreign keys were turned on for it.
    pub has_dormant_actions: bool,
}

pub(super) enum Verdict {
    Answer(Answer),
    /// The framework has to run the migration.
    Direct(Cause),
    /// The statement reads what a held migration changes. Offer it again once that is applied.
    NeedsEarlier,
}

pub(super) struct Rehearsal {
    pub migration: String,
    pub scratch: Scratch,
    pub held: Vec<Held>,
    /// The settings that are on before the first of `held`, and after the last.
    pub first_settings: BTreeSet<String>,
    pub settings: BTreeSet<String>,
    pub has_attached: bool,
    /// See [`super::once`].
    pub runs_once: bool,
    pub open_savepoints: i64,
    /// The tables and views whose rows no held statement changes, in lower case.
    pub unchanged: BTreeSet<String>,
    /// The same for the held migrations before this one, if there are any.
    pub unchanged_by_earlier: Option<BTreeSet<String>>,
    pub footprint: Footprint,
    /// The schema before its first statement.
    pub first_definitions: Vec<String>,
    pub first_tracker: Tracker,
    pub db: PathBuf,
    pub queries: Option<Queries>,
    pub bytes: usize,
    pub removals: Vec<Removal>,
}

impl Rehearsal {
    pub fn new(
        migration: String,
        scratch: Scratch,
        profile: Profile,
        tracker: &Tracker,
        db: &Path,
    ) -> Result<Self, DbError> {
        for name in SETTINGS {
            let is_on = profile.settings.contains(name);
            scratch.conn.pragma_update(None, name, is_on).doing("rehearse the migration")?;
        }
        Ok(Self {
            migration,
            unchanged: scratch.ordinary_relations()?,
            first_definitions: super::scratch::definitions(&scratch.conn)?,
            scratch,
            held: Vec::new(),
            first_settings: profile.settings.clone(),
            settings: profile.settings,
            has_attached: profile.has_attached,
            runs_once: false,
            unchanged_by_earlier: None,
            footprint: Footprint::after(tracker),
            first_tracker: tracker.clone(),
            db: db.to_owned(),
            open_savepoints: 0,
            queries: None,
            bytes: 0,
            removals: Vec::new(),
        })
    }

    /// Whether a held statement changes the database.
    pub fn has_work(&self) -> bool {
        self.held.iter().any(|held| !matches!(held.kind, Kind::Setting(..)))
    }

    /// Whether the migration has done nothing but read so far.
    pub fn has_only_read(&self) -> bool {
        self.held.is_empty() && self.open_savepoints == 0 && !self.footprint.has_changes
    }

    /// A write that needs its result after a query of rows is most likely an object's `save`.
    pub fn refine(&self, remedy: Remedy) -> Remedy {
        if remedy == Remedy::IgnoreResult && self.queries.is_some() { Remedy::Loop } else { remedy }
    }

    /// The held pragmas that outlast the migration.
    pub fn lasting_settings(&self) -> Vec<String> {
        let lasts = |kind| matches!(kind, Kind::Setting(name, _) if name != "defer_foreign_keys");
        self.held.iter().filter(|held| lasts(held.kind)).map(|held| held.sql.clone()).collect()
    }

    /// Notes a statement that the framework runs itself.
    pub fn follow(&mut self, sql: &str, in_transaction: bool) {
        let Ok(all) = Tokens::new(sql) else { return };
        let mut start = 0;
        for end in
            all.all().filter(|at| all.is(*at, ";") && !is_trigger(&all)).chain([all.all().end])
        {
            let span = std::mem::replace(&mut start, end + 1)..end;
            let text = if span.is_empty() { "" } else { all.text(span) };
            let Ok(tokens) = Tokens::new(text) else { continue };
            self.footprint.note(&mut self.scratch, text);

            let is_setting = tokens.is(0, "pragma")
                && (tokens.is(1, "legacy_alter_table")
                    || tokens.is(1, "foreign_keys") && !in_transaction);
            // The framework's connection reports the error of a statement.
            if is_setting || tokens.is_any(0, "create alter drop") {
                let _ = self.scratch.conn.execute_batch(text);
            }
        }
    }

    /// Forgets the held statements, because the database already has their result.
    pub fn discard_held(&mut self) -> Result<(), DbError> {
        self.held.retain(|held| matches!(held.kind, Kind::Setting(..)));
        self.unchanged = self.scratch.ordinary_relations()?;
        Ok(())
    }

    /// Begins the part after a loop. What precedes it has taken effect, and its results are outdated.
    pub fn restart(&mut self, tracker: &Tracker) -> Result<(), DbError> {
        self.footprint = Footprint::after(tracker);
        self.queries = None;
        self.discard_held()
    }
}

pub(super) fn is_trigger(tokens: &Tokens<'_>) -> bool {
    tokens.is(0, "create") && (1..3).any(|at| tokens.is(at, "trigger"))
}
