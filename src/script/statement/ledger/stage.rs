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
//! "In place" is `InPlace`, or `Idle` if no batches are under way. The locked way is one transaction, from `Idle` to `Idle`.
//! Whether an idle file is new, verified or rolled back is its [`Phase`](crate::job::state::Phase), which both engines share.
//!
//! The caller of a transition holds a write transaction, and saves the ledger. A transition that ends something does nothing
//! if that has not begun. One that begins something fails in a stage that does not allow it.

use super::bare::Left;
use super::cutover::{self, Scope, State};
use super::forms::{Current, OwnFill};
use super::{Ledger, reserved};
use crate::db::DbError;

/// What a file has under way.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Stage {
    /// Nothing: the file is before, between or after its statements.
    #[default]
    Idle,
    /// It writes the application's tables in batches.
    InPlace(Batches),
    /// It runs in place, and copies a table for one rebuild, or removes such a copy.
    Rebuilding(Batches, Box<State>),
    /// It, or its rollback, alters a replicated table online. That lasts from before the copies until after their clean-up.
    Altering(Batches, Option<Box<State>>),
    /// The whole file has copies that wait for its switch.
    CuttingOver(Box<State>),
    /// Those copies are given up, and are being removed.
    Discarding(Box<State>),
    /// It tracks nothing, and has no tables of its own.
    Finished(Records),
}

/// The unfinished work in place. It outlasts a rebuild or an alter: an edit of the file may replace a statement that has
/// written no row, and a rollback does not finish one.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Batches {
    /// The statement after those that are done, if it has begun.
    pub(super) current: Option<Current>,
    /// The digests of that statement and the following ones, if they run in [one pass](crate::in_place::own_fill::one_pass).
    pub(super) sharing: Vec<String>,
    /// If an earlier release was filling its table [aside](crate::runner::aside): the last record of the undo log before that.
    pub(super) void_after: Option<i64>,
    /// Set while the write logs serve to catch up with the application, and not to list its rows.
    pub(super) own_fill: Option<OwnFill>,
}

/// Where a finished file has its records.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Records {
    /// In the tables that all files share: see [`super::packed`].
    Packed,
    /// In its own row, which lists the rows that it has left alone: see [`super::bare`].
    Bare(Vec<Left>),
}

impl Stage {
    pub(super) fn in_place(batches: Batches) -> Self {
        if batches == Batches::default() { Self::Idle } else { Self::InPlace(batches) }
    }

    /// The stage after a cut-over with this `state` has begun, if one can.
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

    /// The stage after its copies have switched or are gone, and their last state.
    fn without_copies(self) -> (Self, Option<Box<State>>) {
        match self {
            Self::Rebuilding(batches, state) => (Self::in_place(batches), Some(state)),
            Self::Altering(batches, state) => (Self::Altering(batches, None), state),
            Self::CuttingOver(state) | Self::Discarding(state) => (Self::Idle, Some(state)),
            Self::Idle | Self::InPlace(_) | Self::Finished(_) => (self, None),
        }
    }

    /// Whether it has nothing in the database to complete or to remove. A statement that an edit has replaced, or that is
    /// rolled back, may still be its current one; finishing forgets that.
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

/// The transitions.
impl Ledger {
    /// Makes `current` the statement that runs in batches, in place of any other.
    pub fn begin_statement(&mut self, current: Current) -> Result<(), DbError> {
        self.begin_in_place(|batches| batches.current = Some(current))
    }

    pub fn end_statement(&mut self) {
        self.change_batches(|batches| batches.current = None);
    }

    /// Begins to fill reserved columns with the text that has this `digest`.
    pub fn begin_own_fill(&mut self, digest: String, reads_clock: bool) -> Result<(), DbError> {
        let (first, digest) = (self.done.len(), Some(digest));
        let own_fill = OwnFill { first, has_switched: false, digest, reads_clock };
        self.begin_in_place(|batches| batches.own_fill = Some(own_fill))
    }

    /// No text may continue with the reserved columns, which are about to be dropped.
    pub fn give_up_own_fill(&mut self) {
        self.change_batches(|batches| {
            batches.own_fill.iter_mut().for_each(|fill| fill.digest = Some(String::new()));
        });
    }

    /// Returns to the state before the fill, whose reserved columns and write logs are gone.
    pub fn forget_own_fill(&mut self) {
        let first = self.done.len();
        self.change_batches(|batches| *batches = Batches::default());
        self.write_logs.clear();
        self.fill_methods.retain(|(position, _)| *position < first);
        self.undo.added_columns.retain(|added| !reserved::is_reserved(&added.column));
        // The online alter that has dropped the columns is no cut-over of the file.
        self.switched.take_if(|_| first == 0);
        self.way = None;
    }

    pub fn end_own_fill(&mut self) {
        self.change_batches(|batches| batches.own_fill = None);
    }

    /// Lets the statements with these `digests` run in one pass.
    pub fn begin_sharing(&mut self, digests: Vec<String>) -> Result<(), DbError> {
        self.begin_in_place(|batches| batches.sharing = digests)
    }

    /// Returns the digests of the statements that have shared the pass.
    pub fn end_sharing(&mut self) -> Vec<String> {
        self.change_batches(|batches| std::mem::take(&mut batches.sharing)).unwrap_or_default()
    }

    pub fn end_aside(&mut self) {
        self.change_batches(|batches| batches.void_after = None);
    }

    /// Begins the copies of the whole file, of a rebuild or of an alter. They replace the record of an earlier switch.
    pub fn begin_cut_over(&mut self, state: State) -> Result<(), DbError> {
        let next = self.stage.clone().with_copies(state);
        self.stage = next.ok_or_else(|| self.stage.refuse("begin a cut-over"))?;
        self.switched = None;
        Ok(())
    }

    /// The copies take effect.
    pub fn switch(&mut self) {
        if let Some(state) = self.take_copies() {
            let stage = cutover::Stage::Switched;
            self.switched = Some(State { stage, is_falling_behind: false, ..*state });
        }
    }

    /// Gives up the copies, or the former rows that an earlier release's switch has kept.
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

    /// The tables of the discarded copies are gone.
    pub fn forget_copies(&mut self) {
        self.take_copies();
    }

    pub fn begin_alter(&mut self) -> Result<(), DbError> {
        self.stage = match self.stage.clone() {
            Stage::Idle => Stage::Altering(Batches::default(), None),
            Stage::InPlace(batches) => Stage::Altering(batches, None),
            // An edit has replaced the rebuild. The alter finds that those copies are not its own, and discards them.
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

    /// The caller has moved its `records` out of its own tables, or out of the shared ones.
    pub fn finish(&mut self, records: Records) -> Result<(), DbError> {
        if !self.stage.can_finish() && !self.is_packed() {
            return Err(self.stage.refuse("give up its tables"));
        }
        self.stage = Stage::Finished(records);
        Ok(())
    }

    /// A finished file gets its own tables again.
    pub(super) fn reopen(&mut self) {
        if self.is_packed() {
            self.stage = Stage::Idle;
        }
    }

    fn begin_in_place(&mut self, change: impl FnOnce(&mut Batches)) -> Result<(), DbError> {
        self.change_batches(change).ok_or_else(|| self.stage.refuse("write rows in place"))
    }

    /// Returns `None` in a stage without batches.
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

/// The data of the stages.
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

    /// Its last cut-over of any scope: the one that is under way, or else the one that has switched.
    pub fn cutover(&self) -> Option<&State> {
        match &self.stage {
            Stage::Rebuilding(_, state)
            | Stage::Altering(_, Some(state))
            | Stage::CuttingOver(state)
            | Stage::Discarding(state) => Some(state),
            _ => self.switched.as_ref(),
        }
    }

    /// The same, to record its progress. Only the transitions switch or discard it.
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

    /// Whether it has no tables of its own.
    pub fn is_packed(&self) -> bool {
        matches!(self.stage, Stage::Finished(_))
    }

    /// Whether it has no rows in the shared tables either.
    pub fn is_bare(&self) -> bool {
        matches!(self.stage, Stage::Finished(Records::Bare(_)))
    }
}
