//! When a job stores rows as [edits of pages](crate::pages::Edits), and how it plans them outside the write lock.

use std::sync::Arc;

use rusqlite::Connection;

use super::Job;
use super::error::{Result, RunError};
use super::monitor::Monitor;
use super::thresholds::thresholds;
use crate::db::{DbError, Sql, Table, WalMark};
use crate::pages::{Editable, Obstacle, Selection, Splice, Tree};

type Describe<'d> = &'d dyn Fn(&Connection) -> Result<Editable<Arc<Tree>>, DbError>;

/// Selects the edits of a transaction, and has the planner plan them. Returns `None` if a statement must store them.
pub type PlanEdits<'p> = &'p dyn Fn(&Connection, Planner) -> Result<Option<Splice>, DbError>;

impl Job<'_> {
    /// The tree that `describe` finds for the rows of `table`, unless the user has turned pages
    /// off or the table is small. `describe` sees the triggers that fire for the job's writes.
    pub fn find_editable_tree(
        &mut self,
        table: &Table,
        describe: Describe<'_>,
    ) -> Result<Editable<Arc<Tree>>> {
        let sql = format!("SELECT 1 FROM main.{} NOT INDEXED LIMIT 1 OFFSET ?1", table.sql());
        if self.options.sql.no_pages {
            return Ok(Err(Obstacle::Flag));
        } else if self.has_refuted_edits() {
            return Ok(Err(Obstacle::Refuted));
        } else if !self.conn().has("count rows", &sql, [thresholds().paged_rows])? {
            return Ok(Err(Obstacle::SmallTable));
        }
        self.session.prepare_triggers()?;
        Ok(describe(self.conn())?)
    }

    /// Whether `SQLite` has contradicted an edit. Statements then store all further rows.
    pub fn has_refuted_edits(&self) -> bool {
        matches!(self.session.editing, Editing::Refuted)
    }

    /// Plans the pages of the next transaction during the gap, and ends that if there are any.
    pub fn plan_edits(&mut self, plan: PlanEdits<'_>) -> Result<Option<PlannedEdits>> {
        if self.has_refuted_edits() {
            return Ok(None);
        }
        // Rows that are much larger than their predecessors exceed this. A statement then finds out how many of them fit.
        let pages_max = usize::try_from(self.pace.budget().pages).unwrap_or(usize::MAX);
        let conn = self.conn();
        let afresh = || {
            let mark = WalMark::take(conn);
            let splice = plan(conn, Planner { earlier: None, pages_max })?;
            Ok::<_, DbError>(splice.map(|splice| PlannedEdits {
                splice,
                selected_at: mark,
                read_at: mark,
                pages_max,
            }))
        };
        let Some(first) = afresh()? else { return Ok(None) };
        self.pace.gap.finish();

        // The application usually commits during the gap. Whatever follows from that is also done before the lock.
        let planned = if first.selected_at.is_current(conn) {
            Some(first)
        } else if first.has_its_pages(conn) {
            let selected_at = WalMark::take(conn);
            let splice = plan(conn, Planner { earlier: Some(first.splice), pages_max })?;
            splice.map(|splice| PlannedEdits { splice, selected_at, ..first })
        } else {
            afresh()?
        };
        Ok(planned.inspect(|planned| {
            self.session.editing = Editing::Next(Arc::clone(planned.splice.tree()));
        }))
    }
}

/// What a session knows of edits.
#[derive(Default)]
pub(super) enum Editing {
    #[default]
    None,
    /// The next transaction edits this tree.
    Next(Arc<Tree>),
    Refuted,
}

impl Editing {
    /// Takes the result of a transaction. If `SQLite` has contradicted its edits, warns, and returns the error after
    /// which every writer repeats its rows with statements.
    pub fn judge<T>(&mut self, done: Result<T>, monitor: &dyn Monitor) -> Result<T> {
        let Self::Next(tree) = self else { return done };
        let Some(difference) = tree.refutation() else {
            *self = Self::None;
            return done;
        };
        monitor.warn(&format!(
            "{difference}, so that batch was rolled back, and the job continues with statements; \
             this is a defect of dotfill, please report it with the table's definition"
        ));
        *self = Self::Refuted;
        Err(RunError::TooMuch)
    }
}

/// Makes a plan, or keeps an earlier one whose pages nobody has written.
pub struct Planner {
    earlier: Option<Splice>,
    pages_max: usize,
}

impl Planner {
    /// See [`Splice::plan`].
    pub fn plan(
        self,
        conn: &Connection,
        selections: Vec<Selection>,
    ) -> Result<Option<Splice>, DbError> {
        match self.earlier.filter(|earlier| earlier.selections() == selections) {
            None => Splice::plan(conn, selections, self.pages_max),
            earlier => Ok(earlier),
        }
    }
}

/// The result of [`Job::plan_edits`]. Its transaction must not write the edited table before the pages.
pub struct PlannedEdits {
    splice: Splice,
    /// These precede the snapshots in which the edits were selected, and in which their pages were read.
    selected_at: WalMark,
    read_at: WalMark,
    pages_max: usize,
}

impl PlannedEdits {
    /// Returns the pages to write under the lock. It calls `plan` again if others have committed.
    pub fn confirm(
        self,
        conn: &Connection,
        plan: PlanEdits<'_>,
    ) -> Result<Option<Splice>, DbError> {
        let is_current = self.selected_at.is_current(conn);
        match self.into_planner(conn) {
            Planner { earlier: Some(splice), .. } if is_current => Ok(Some(splice)),
            planner => plan(conn, planner),
        }
    }

    /// Under the lock, for a caller that selects its edits again in any case.
    pub fn into_planner(self, conn: &Connection) -> Planner {
        let has_its_pages = self.has_its_pages(conn);
        Planner { earlier: has_its_pages.then_some(self.splice), pages_max: self.pages_max }
    }

    /// Whether nobody has written the pages that were read. Outside the lock, that is only a guess.
    fn has_its_pages(&self, conn: &Connection) -> bool {
        self.read_at
            .pages_written(conn)
            .is_some_and(|written| !self.splice.is_outdated_by(&written))
    }
}
