//! Decides, for `plan` and for `run`, how a statement in place stores its rows: by SQL, or by changing the table's leaf
//! pages directly ([edits]). Also finds out whether a running `UPDATE` really stores most rows as edits, and records
//! that for `run` and `status`.

use super::advice::Advice;
use super::edits;
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::report::FillMethod;
use crate::job::thresholds::thresholds;
use crate::pages::{Edited, Obstacle};
use crate::runner::Runner;
use crate::runner::replicated::Route;

/// The most statements whose methods the file's stored state (its ledger) keeps. The whole ledger is saved with each
/// statement, so it must stay small.
const KEPT_MAX: usize = 64;
/// The reason to report if new leaf pages were prepared for the rows, but the transaction has stored the rows with SQL.
const SMALL_BATCHES: Obstacle = Obstacle::Other("each batch changes only a few pages");

/// The method that the statement and the flags allow. The table's schema, its rows and the application can still force
/// batches of SQL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Method {
    /// The rows are stored by statements in batches, and no other method applies.
    #[default]
    Batches,
    /// The statement is an `UPDATE`. It edits pages if the value is `None`; otherwise the value says why it cannot.
    Edits(Option<Obstacle>),
}

impl Method {
    /// Decides how `step` stores its rows. `batched` is the step's form for running in batches.
    pub fn decide(
        (step, batched): (&Step, &Batched),
        is_replicated: bool,
        options: &RunOptions,
    ) -> Self {
        match batched.verb {
            _ if batched.target.is_none() || step.rebuild.is_some() => Self::Batches,
            Verb::Update if options.sql.no_pages => Self::Edits(Some(Obstacle::Flag)),
            Verb::Update => Self::Edits(edits::find_obstacle(batched, is_replicated)),
            Verb::Insert | Verb::Delete => Self::Batches,
        }
    }
}

/// Counts how this run has stored the rows of one statement.
#[derive(Default)]
pub(super) struct Tally {
    pub decided: Method,
    /// Whether the statement is an `UPDATE` of a large table. No method is reported for other statements.
    applies: bool,
    /// The reason why none of the statement's rows can be stored as edits.
    obstacle: Option<Obstacle>,
    pub advice: Option<Advice>,
    edited: u64,
    /// The number of rows that were not stored as edits, for each reason.
    unedited: Vec<(Obstacle, u64)>,
}

impl Tally {
    /// Starts the count for `step`, and decides its method. `batched` is the step's form for running in batches.
    pub fn new(runner: &Runner<'_, '_>, (step, batched): (&Step, &Batched)) -> Self {
        let is_replicated = !matches!(runner.route, Route::Local);
        let decided = Method::decide((step, batched), is_replicated, runner.job.options);
        Self { decided, ..Self::default() }
    }

    /// Records the reason why no row can be stored as an edit (`obstacle`), if one is known before the first row is
    /// stored.
    pub fn expect(&mut self, obstacle: Option<&Obstacle>) {
        (self.applies, self.obstacle) =
            (obstacle != Some(&Obstacle::SmallTable), obstacle.cloned());
    }

    /// Counts a transaction that has stored `rows` rows, some of which may be `edited`. `obstacle` says why the
    /// transaction's first rows could not be stored as edits.
    pub fn count(&mut self, rows: u64, edited: Edited, obstacle: Option<&Obstacle>) {
        self.edited += edited.rows;
        // If the transaction has edited leaves, SQL has stored only the rows that the edits declined as too large.
        let reason = if edited.leaves > 0 { Some(&Obstacle::LargeRows) } else { obstacle };
        let (reason, rows) =
            (reason.cloned().unwrap_or(SMALL_BATCHES), rows.saturating_sub(edited.rows));
        match self.unedited.iter_mut().find(|(listed_reason, _)| *listed_reason == reason) {
            Some((_, count)) => *count += rows,
            None => self.unedited.push((reason, rows)),
        }
    }

    fn describe(&self, obstacle: Option<&Obstacle>) -> FillMethod {
        let mut method = FillMethod::of(obstacle);
        let Some(advice) = &self.advice else { return method };
        if obstacle == Some(&SMALL_BATCHES) {
            method.reason = Some(advice.cause.clone());
        }
        let others = method.remedy.iter().map(String::as_str);
        method.remedy = Some(others.chain([&*advice.remedy]).collect::<Vec<_>>().join("; "));
        method
    }

    /// Stores the method of statement number `position` in the ledger, if it has changed. The first batches are small
    /// and untypical, so the counts are used only after enough rows, or once the statement `has_ended`.
    pub fn record(
        &self,
        runner: &mut Runner<'_, '_>,
        position: usize,
        has_ended: bool,
    ) -> Result<()> {
        if !self.applies {
            return Ok(());
        }
        let unedited: u64 = self.unedited.iter().map(|(_, rows)| rows).sum();
        let is_decided =
            unedited + self.edited > if has_ended { 0 } else { thresholds().paged_rows };
        let main = self.unedited.iter().max_by_key(|(_, rows)| *rows).map(|(obstacle, _)| obstacle);
        let main = main.filter(|_| is_decided && unedited > self.edited);
        let refuted = runner.job.has_refuted_edits().then_some(&Obstacle::Refuted);
        let obstacle = self.obstacle.as_ref().or(refuted).or(main);

        let (method, known) = (self.describe(obstacle), runner.ledger.fill_method(position));
        // The method that an earlier run has recorded stays until this run has stored enough rows to decide.
        if known == method || known.method.is_some() && obstacle.is_none() && !is_decided {
            return Ok(());
        }
        runner.transact(|_, ledger| {
            let methods = &mut ledger.fill_methods;
            methods.retain(|(statement, _)| *statement != position);
            methods.push((position, method.clone()));
            methods.drain(..methods.len().saturating_sub(KEPT_MAX));
            Ok(())
        })?;
        Ok(())
    }
}
