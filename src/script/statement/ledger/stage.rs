//! The life of a SQL file: its [`Stage`], and every method that changes it.
//!
//! ```text
//! from         by                   to
//! Idle         begin_statement, ..  InPlace       end_statement, ..    Idle
//! Idle         begin_cut_over       CuttingOver   switch               Idle
//! CuttingOver  discard_copies       Discarding    forget_copies        Idle
//! in place     begin_cut_over       Rebuilding    switch               in place
//!                                                 forget_copies        in place
//! in place     begin_alter          Altering      end_alter            in place
//! Idle         finish               Finished      reopen               Idle
//! ```
//!
//! Each line gives a stage, the method that leaves it, and the resulting stage; the last two columns give the next
//! method and stage. "In place" means `InPlace`, or `Idle` if no batches are under way. The locked way is one
//! transaction, from `Idle` to `Idle`. The stage does not say whether an idle file is new, verified or rolled back. The
//! file's [`Phase`](crate::job::state::Phase), which both engines share, says that.
//!
//! The caller of a transition holds a write transaction, and saves the ledger. A transition that ends some work does
//! nothing if that work has not begun. A transition that begins some work fails if the stage does not allow it.
//!
//! Terms in this file:
//!
//! - A *copy* is a hidden table that a cut-over fills, and that replaces one of the application's tables at the
//!   *switch*.
//! - A *rebuild* is a sequence of statements that creates a new table, fills it from an old one, and replaces the old
//!   one with it.
//! - An *alter* is a change to the schema of a table that cr-sqlite replicates.
//! - A *reserved* column or index is a new one that still has a temporary name, which hides it from the application.

use super::bare::Left;
use super::cutover::{self, Scope, State};
use super::forms::{Current, OwnFill};
use super::{Ledger, reserved};
use crate::db::DbError;

/// The work that a file has under way.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Stage {
    /// No work is under way: the file is before, between or after its statements.
    #[default]
    Idle,
    /// The file writes the application's tables in batches.
    InPlace(Batches),
    /// The file runs in place. It is copying a table for one rebuild, or removing such a copy.
    Rebuilding(Batches, Box<State>),
    /// The file, or its rollback, alters a replicated table online. This stage begins before the copies are made, and
    /// ends after their clean-up.
    Altering(Batches, Option<Box<State>>),
    /// The whole file has copies that wait for its switch.
    CuttingOver(Box<State>),
    /// The file's copies were abandoned, and are being removed.
    Discarding(Box<State>),
    /// The file tracks no writes, and no longer has tables of its own.
    Finished(Records),
}

/// A file's unfinished work in place. It is kept during a rebuild or an alter for two reasons: an edit of the file may
/// replace a statement that has written no row, and a rollback does not finish a statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Batches {
    /// The first statement that is not done, if it has begun.
    pub(super) current: Option<Current>,
    /// The digests of the current statement and the following ones, if they run in [one
    /// pass](crate::in_place::own_fill::one_pass).
    pub(super) sharing: Vec<String>,
    /// Set if an earlier release was storing the statement's rows in a hidden twin of its table
    /// ([aside](crate::runner::aside)). It is the id of the last record in the undo log before that began; later
    /// records describe the twin.
    pub(super) void_after: Option<i64>,
    /// Set during an own fill. The triggers' records of the application's writes then say which rows to compute again,
    /// and not which rows to skip and report.
    pub(super) own_fill: Option<OwnFill>,
}

/// Where a finished file keeps its undo log and its list of skipped rows.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Records {
    /// In the tables that all files share: see [`super::packed`].
    Packed,
    /// In the file's row of `_dotfill_scripts`. The file has no undo log, and only lists the rows that it has skipped:
    /// see [`super::bare`].
    Bare(Vec<Left>),
}

impl Stage {
    pub(super) fn in_place(batches: Batches) -> Self {
        if batches == Batches::default() { Self::Idle } else { Self::InPlace(batches) }
    }

    /// The stage after a cut-over with this `state` has begun. Returns `None` if no such cut-over can begin in this
    /// stage.
    pub(super) fn with_copies(self, state: State) -> Option<Self> {
        let state = Box::new(state);
        Some(match (self, state.scope) {
            (Self::Idle, Scope::Rebuild) => Self::Rebuilding(Batches::default(), state),
            (Self::InPlace(batches), Scope::Rebuild) => Self::Rebuilding(batches, state),
            (Self::Altering(batches, None), Scope::Rebuild) => Self::Altering(batches, Some(state)),
            (stage, Scope::File) if stage.can_finish() && stage.current().is_none() => {
                if state.is_open() { Self::CuttingOver(state) } else { Self::Discarding(state) }
            }
            _ => return None,
        })
    }

    /// Returns the stage after the copies have switched or are gone, and the last state of their cut-over.
    fn without_copies(self) -> (Self, Option<Box<State>>) {
        match self {
            Self::Rebuilding(batches, state) => (Self::in_place(batches), Some(state)),
            Self::Altering(batches, state) => (Self::Altering(batches, None), state),
            Self::CuttingOver(state) | Self::Discarding(state) => (Self::Idle, Some(state)),
            Self::Idle | Self::InPlace(_) | Self::Finished(_) => (self, None),
        }
    }

    /// Whether the file has nothing in the database that must be completed or removed. It may still have a current
    /// statement, which an edit has replaced or a rollback has undone. Finishing the file forgets that statement.
    pub(super) fn can_finish(&self) -> bool {
        matches!(self, Self::Idle | Self::InPlace(Batches { void_after: None, own_fill: None, .. }))
    }

    pub(super) fn batches(&self) -> Option<&Batches> {
        match self {
            Self::InPlace(batches) | Self::Rebuilding(batches, _) | Self::Altering(batches, _) => {
                Some(batches)
            }
            Self::Idle | Self::CuttingOver(_) | Self::Discarding(_) | Self::Finished(_) => None,
        }
    }

    fn batches_mut(&mut self) -> Option<&mut Batches> {
        match self {
            Self::InPlace(batches) | Self::Rebuilding(batches, _) | Self::Altering(batches, _) => {
                Some(batches)
            }
            Self::Idle | Self::CuttingOver(_) | Self::Discarding(_) | Self::Finished(_) => None,
        }
    }

    fn current(&self) -> Option<&Current> {
        self.batches()?.current.as_ref()
    }

    fn refuse(&self, action: &str) -> DbError {
        let doing = match self {
            Self::Idle | Self::InPlace(_) => "runs in place",
            Self::Rebuilding(..) => "rebuilds a table",
            Self::Altering(..) => "alters a replicated table",
            Self::CuttingOver(_) | Self::Discarding(_) => "has the copies of a cut-over",
            Self::Finished(_) => "is finished",
        };
        let problem = format!("a SQL file cannot {action} while it {doing}");
        let remedy = "continue it with the text and the options that began it, or roll it back";
        DbError::unusable("_dotfill_scripts", problem, remedy)
    }
}

/// The transitions between stages.
impl Ledger {
    /// Makes `current` the statement that runs in batches, replacing any other.
    pub fn begin_statement(&mut self, current: Current) -> Result<(), DbError> {
        self.begin_in_place(|batches| batches.current = Some(current))
    }

    pub fn end_statement(&mut self) {
        self.change_batches(|batches| batches.current = None);
    }

    /// Begins an own fill. `digest` is a hash of the file's text, by which a later run notices that the file was
    /// edited.
    pub fn begin_own_fill(&mut self, digest: String, reads_clock: bool) -> Result<(), DbError> {
        let (first, digest) = (self.done.len(), Some(digest));
        let own_fill = OwnFill { first, has_switched: false, digest, reads_clock };
        self.begin_in_place(|batches| batches.own_fill = Some(own_fill))
    }

    /// Marks the reserved columns as about to be dropped. It clears the stored hash of the file's text, so that no
    /// version of the file can continue the fill.
    pub fn give_up_own_fill(&mut self) {
        self.change_batches(|batches| {
            batches.own_fill.iter_mut().for_each(|fill| fill.digest = Some(String::new()));
        });
    }

    /// Returns to the state before the own fill, after its reserved columns and its triggers have been dropped.
    pub fn forget_own_fill(&mut self) {
        let first = self.done.len();
        self.change_batches(|batches| *batches = Batches::default());
        self.write_logs.clear();
        self.fill_methods.retain(|(position, _)| *position < first);
        self.undo.added_columns.retain(|added| !reserved::is_reserved(&added.column));
        // If the columns were dropped online, that took a cut-over of its own, which must not count as a cut-over of
        // the file.
        self.switched.take_if(|_| first == 0);
        self.way = None;
    }

    pub fn end_own_fill(&mut self) {
        self.change_batches(|batches| batches.own_fill = None);
    }

    /// Records that the statements with these `digests` run together, in one pass over their table.
    pub fn begin_sharing(&mut self, digests: Vec<String>) -> Result<(), DbError> {
        self.begin_in_place(|batches| batches.sharing = digests)
    }

    /// Ends the pass in which several statements have run together over one table, and returns the hashes of their
    /// texts.
    pub fn end_sharing(&mut self) -> Vec<String> {
        self.change_batches(|batches| std::mem::take(&mut batches.sharing)).unwrap_or_default()
    }

    pub fn end_aside(&mut self) {
        self.change_batches(|batches| batches.void_after = None);
    }

    /// Begins a cut-over of the whole file, of a rebuild or of an alter. It replaces the record of an earlier switch.
    pub fn begin_cut_over(&mut self, state: State) -> Result<(), DbError> {
        let next = self.stage.clone().with_copies(state);
        self.stage = next.ok_or_else(|| self.stage.refuse("begin a cut-over"))?;
        self.switched = None;
        Ok(())
    }

    /// Records that the copies have taken effect.
    pub fn switch(&mut self) {
        if let Some(state) = self.take_copies() {
            let stage = cutover::Stage::Switched;
            self.switched = Some(State { stage, is_falling_behind: false, ..*state });
        }
    }

    /// Abandons the copies, or the former rows that an earlier release's switch has kept.
    pub fn discard_copies(&mut self) {
        let Some(state) = self.cutover_mut() else { return };
        state.undo = None;
        if state.is_open() {
            (state.stage, state.proof, state.switch_seconds) =
                (cutover::Stage::Discarding, None, None);
        }
        self.stage = match std::mem::take(&mut self.stage) {
            Stage::CuttingOver(state) => Stage::Discarding(state),
            other => other,
        };
    }

    /// Records that the tables of the discarded copies are gone.
    pub fn forget_copies(&mut self) {
        self.take_copies();
    }

    pub fn begin_alter(&mut self) -> Result<(), DbError> {
        self.stage = match self.stage.clone() {
            Stage::Idle => Stage::Altering(Batches::default(), None),
            Stage::InPlace(batches) => Stage::Altering(batches, None),
            // The file was edited, and now has an alter where it had the rebuild. The alter will find that the
            // rebuild's copies are not its own, and discard them.
            Stage::Rebuilding(batches, state) => Stage::Altering(batches, Some(state)),
            other => return Err(other.refuse("begin an online alter")),
        };
        Ok(())
    }

    pub fn end_alter(&mut self) {
        self.stage = match std::mem::take(&mut self.stage) {
            Stage::Altering(batches, None) => Stage::in_place(batches),
            Stage::Altering(batches, Some(state)) => Stage::Rebuilding(batches, state),
            other => other,
        };
    }

    /// Records that the file is finished. The caller has already moved its data to where `records` says.
    pub fn finish(&mut self, records: Records) -> Result<(), DbError> {
        if !self.stage.can_finish() && !self.is_packed() {
            return Err(self.stage.refuse("give up its tables"));
        }
        self.stage = Stage::Finished(records);
        Ok(())
    }

    /// Records that a finished file has its own tables again.
    pub(super) fn reopen(&mut self) {
        if self.is_packed() {
            self.stage = Stage::Idle;
        }
    }

    fn begin_in_place(&mut self, change: impl FnOnce(&mut Batches)) -> Result<(), DbError> {
        self.change_batches(change).ok_or_else(|| self.stage.refuse("write rows in place"))
    }

    /// Applies `change` to the file's batches. Returns `None` if the stage cannot have batches.
    fn change_batches<T>(&mut self, change: impl FnOnce(&mut Batches) -> T) -> Option<T> {
        if matches!(self.stage, Stage::Idle) {
            self.stage = Stage::InPlace(Batches::default());
        }
        let changed = self.stage.batches_mut().map(change);
        if let Stage::InPlace(batches) = &mut self.stage {
            self.stage = Stage::in_place(std::mem::take(batches));
        }
        changed
    }

    fn take_copies(&mut self) -> Option<Box<State>> {
        let (stage, state) = std::mem::take(&mut self.stage).without_copies();
        self.stage = stage;
        state
    }
}

/// Access to the data that the stages carry.
impl Ledger {
    pub fn stage(&self) -> &Stage {
        &self.stage
    }

    pub fn current(&self) -> Option<&Current> {
        self.stage.current()
    }

    pub fn current_mut(&mut self) -> Option<&mut Current> {
        self.stage.batches_mut()?.current.as_mut()
    }

    pub fn sharing(&self) -> &[String] {
        self.stage.batches().map_or(&[], |batches| &batches.sharing)
    }

    pub fn void_after(&self) -> Option<i64> {
        self.stage.batches()?.void_after
    }

    pub fn own_fill(&self) -> Option<&OwnFill> {
        self.stage.batches()?.own_fill.as_ref()
    }

    /// The state of the file's last cut-over, whether of the whole file or of a single rebuild or alter: the one that
    /// is under way, or else the one that has switched.
    pub fn cutover(&self) -> Option<&State> {
        match &self.stage {
            Stage::Rebuilding(_, state)
            | Stage::Altering(_, Some(state))
            | Stage::CuttingOver(state)
            | Stage::Discarding(state) => Some(state),
            _ => self.switched.as_ref(),
        }
    }

    /// Like [`Self::cutover`], for recording the cut-over's progress. Only the transitions may switch or discard it.
    pub fn cutover_mut(&mut self) -> Option<&mut State> {
        match &mut self.stage {
            Stage::Rebuilding(_, state)
            | Stage::Altering(_, Some(state))
            | Stage::CuttingOver(state)
            | Stage::Discarding(state) => Some(state),
            _ => self.switched.as_mut(),
        }
    }

    pub fn is_altering(&self) -> bool {
        matches!(self.stage, Stage::Altering(..))
    }

    /// Whether the file is finished, and no longer has tables of its own.
    pub fn is_packed(&self) -> bool {
        matches!(self.stage, Stage::Finished(_))
    }

    /// Whether the file is finished, and keeps nothing but its row in `_dotfill_scripts`: no tables of its own, and no
    /// undo log in the tables that all files share.
    pub fn is_bare(&self) -> bool {
        matches!(self.stage, Stage::Finished(Records::Bare(_)))
    }
}
