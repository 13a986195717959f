//! The kinds of change that derive a value for every row of a table: a column, or the adds of a set. [`Kind`] is
//! what the pipeline needs of both. An index and a SQL statement have their own data paths and do not implement it.
//!
//! No method here begins a transaction, starts a thread or waits: each runs inside the caller's transaction or
//! snapshot.
//!
//! # The types of one change
//! ```text
//! migration::Change      the text of the file, parsed
//!   At::resolve
//! ResolvedChange         checked against one database; holds a Subject (a Target or a SetTarget), or an index
//!   pipeline::prepare
//! Prepared (in Ready)    the Subject, and its ChangeRow: kind, dependencies and checkpoint as they are stored
//! ```
//!
//! # Order of calls
//! [`Schema::check`]; then [`Schema::create`] for a new change, or [`Schema::load_state`] for a recorded one; then
//! [`Schema::refresh`]. After that a subject does not change: verification and export work on copies that
//! [`Read::for_verification`] and [`Ship::for_export`] return.

pub mod column;
pub mod contents;
pub mod deltas;
pub mod index;
pub mod orphans;
pub(crate) mod reship;
pub mod resolve;
pub mod rows;
pub mod set;
pub(crate) mod sorted;
pub(crate) mod trigger;

use std::fmt::Debug;

use rusqlite::Connection;

use self::column::Target;
use self::contents::Held;
use self::deltas::{Applied, AppliedCount, Exported, ForRow, Ownership, Receiving};
use self::rows::{Derived, Drained, DrainedKeys, Flaws, Input, ScanOptions, Then, Visit};
use self::set::SetTarget;
use self::sorted::StoreSorted;
use crate::db::{Datum, DbError, Pick, Position, Range, Table};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::state::{ChangeKind, ChangeRow, Counters, Dependency, Phase, Strategy};
use crate::migration::Migration;

/// A change, resolved against one database.
pub type Subject = Box<dyn Kind>;

impl Clone for Subject {
    fn clone(&self) -> Self {
        self.boxed()
    }
}

/// The identity of a change, and access to the parts that only some kinds have.
#[doc(hidden, alias = "internal")]
pub trait Kind: Schema + Read + Write + Debug + Send + Sync {
    /// Returns a copy.
    fn boxed(&self) -> Subject;
    /// The kind that is recorded for it.
    fn kind(&self) -> ChangeKind;
    /// The number of the change in this database; 0 until it is recorded.
    fn n(&self) -> i64;
    /// The table whose rows derive the values.
    fn table(&self) -> &Table;
    /// The column, or the name of a set's old form.
    fn name(&self) -> &str;
    /// The type of the column, or the format of the old form.
    fn form(&self) -> &str;
    /// Whether cr-sqlite records the values that users write.
    fn is_replicated(&self) -> bool;
    /// Whether triggers track the application's writes, and dirty rows are derived again.
    fn is_followed(&self) -> bool;
    /// How the values get to each replica.
    fn strategy(&self) -> Strategy {
        Strategy::Derive
    }
    /// The table that holds the values, if that is not [`Kind::table`]. Its key begins with the key of their row.
    /// A row may have any number of values there, and they may outlive it.
    fn store(&self) -> Option<&str> {
        None
    }
    /// The part that exports and applies deltas, if the values can travel that way.
    fn ship(&self) -> Option<&dyn Ship> {
        None
    }
    /// The column, for the steps that only columns have: the ownership scan, skipped rows, cost.
    fn as_column(&self) -> Option<&Target> {
        None
    }
    /// The set, for the steps that only sets have: the view and epochs.
    fn as_set(&self) -> Option<&SetTarget> {
        None
    }
}

impl dyn Kind {
    /// [`Kind::ship`], or an error for a kind without deltas.
    pub(crate) fn require_ship(&self, conn: &Connection) -> Result<&dyn Ship, DbError> {
        self.ship().ok_or_else(|| DbError::Unusable {
            path: conn.path().unwrap_or_default().into(),
            problem: format!("a change of kind {} has no deltas", self.kind()),
            remedy: "run the migration on each replica".to_owned(),
        })
    }
}

/// The schema objects of a change, from its first transaction to its last.
#[doc(hidden, alias = "internal")]
pub trait Schema {
    /// Refuses change number `index` if it is not allowed here. Writes nothing.
    fn check(&self, conn: &Connection, migration: &Migration, index: usize, may: May)
    -> Result<()>;
    /// What no other migration may make too.
    fn made_objects(&self) -> Vec<String>;
    /// The columns that values are derived from.
    fn reads(&self) -> Vec<Dependency>;
    /// Creates the objects that must exist before the first row, and completes `change`. If the replica does not
    /// derive, its values come from deltas. Returns a description for the event log.
    fn create(
        &mut self,
        conn: &Connection,
        migration: &Migration,
        change: &mut ChangeRow,
        derives: bool,
    ) -> Result<String>;
    /// Adopts the number, and the decisions, that were recorded when the change began.
    fn load_state(&mut self, change: &ChangeRow);
    /// Reads the table's definition again. Returns the statements for the objects that only a job of many
    /// transactions needs.
    fn refresh(&mut self, conn: &Connection, migration: &str) -> Result<String>;
    /// Returns a copy that does not use the source columns, which this replica may lack.
    fn without_sources(&self) -> Subject;
    /// The name of a table whose definition no longer fits, if there is one.
    fn altered(&self, conn: &Connection) -> Result<Option<String>, DbError>;
    /// The statements that create the side tables and triggers that track the application's writes.
    fn tracking_schema(
        &self,
        conn: &Connection,
        migration: &Migration,
        change: &ChangeRow,
    ) -> Result<String, DbError>;
    /// Accounts for the writes that were not tracked while the triggers were missing.
    fn after_triggers_restored(&self, conn: &Connection, change: &mut ChangeRow) -> Result<()>;
    /// Drops the change's objects once its values are cleared. Describes each object that is kept.
    fn remove(&self, conn: &Connection, change: &ChangeRow, may: May) -> Result<Vec<String>>;
    /// Drops the rest of a failed change, after [`Schema::remove`]. Describes the outcome.
    fn revert(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        kept: &[String],
        is_alone: bool,
    ) -> Result<String>;
}

/// What the operator has allowed.
#[derive(Clone, Copy, Debug)]
pub struct May {
    /// cr-sqlite's extension is loaded.
    pub(crate) use_extension: bool,
    /// Triggers of the application may write replicated tables.
    pub(crate) fire_replicating_triggers: bool,
}

impl May {
    /// What `options` permit.
    pub(crate) fn of(options: &RunOptions) -> Self {
        Self {
            use_extension: options.crsqlite.is_some(),
            fire_replicating_triggers: options.user_triggers_allowed,
        }
    }
}

/// Reading rows: the values that they derive, and the values that they hold.
#[doc(hidden, alias = "internal")]
pub trait Read {
    /// Derives the values of a range. Returns `None` if they exceed `bytes_max` or a row fails: the writer then
    /// derives them itself, and finds the row.
    fn derive(&self, conn: &Connection, range: &Range, bytes_max: u64) -> Result<Option<Derived>>;
    /// Visits each row of a range, in order, and reports whether it holds the right value.
    fn scan_rows(
        &self,
        conn: &Connection,
        range: &Range,
        options: ScanOptions,
        visit: &mut Visit<'_>,
    ) -> Result<Flaws, DbError>;
    /// The statement that counts the rows of a range, and their values.
    fn count_sql(&self, range: &Range) -> String;
    /// The sources and the value of the row with this key, for messages.
    fn contents(&self, conn: &Connection, key: &[Datum]) -> Result<Option<Held>, DbError>;
    /// The description that two replicas must share for their digests to be comparable ([`crate::exchange::digest::tree`]).
    fn shape(&self) -> String;
    /// Returns the copy that verifies the change in `phase` outside a job, and whether writes are still tracked.
    fn for_verification(&self, phase: Phase, is_noted: bool) -> (Subject, bool);
}

/// Storing values. Only managed values are ever written.
#[doc(hidden, alias = "internal")]
pub trait Write {
    /// Stores the values of a batch, except for rows that were `drained` after the batch was read.
    fn fill(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        input: &Input,
        drained: &DrainedKeys,
    ) -> Result<Counters>;
    /// Returns the drain that handles dirty rows as `then` says, or `None` if there is nothing to do.
    fn drainer(&self, migration: &str, then: Then) -> Option<Box<dyn Drain + '_>>;
    /// Marks the rows of a range as dirty that may hold a wrong value. Returns their number.
    fn note(&self, conn: &Connection, range: &Range) -> Result<u64, DbError>;
    /// Clears the values in a range, which is a range of [`Kind::store`] if there is one. Returns their number.
    fn clear(&self, conn: &Connection, range: &Range) -> Result<u64>;
    /// The estimated bytes that storing one value writes.
    fn value_bytes(&self) -> u64;
}

/// The statements for rows whose value the table has refused.
#[derive(Debug)]
pub struct Skipping {
    /// Records one such row; the parameters are its scan key.
    pub remember: String,
    /// Marks all of them as dirty, because the table may accept their values now.
    pub retry: String,
}

/// Handles dirty rows. Their keys are removed in the transaction that acts on them.
pub trait Drain {
    /// Handles the oldest dirty rows, at most `limit`.
    fn drain(&self, conn: &Connection, limit: u64) -> Result<Drained>;
    /// Skips the oldest dirty row after its write rolled the transaction back. Fails unless `on_error` is `skip`.
    fn pass_over(&self, _: &Connection, message: String) -> Result<Drained> {
        Err(RunError::TakenBack { message })
    }
}

/// Exporting and applying values as deltas. Optional: see [`Kind::ship`].
#[doc(hidden, alias = "internal")]
pub trait Ship: StoreSorted {
    /// Returns the copy that exports the change in `phase`, and how it tells managed values from users'.
    fn for_export(&self, phase: Phase, is_noted: bool, derives: bool) -> (Subject, Ownership);
    /// The statement that selects the rows of a range, or of one key. Valid for the current snapshot.
    fn export_sql(
        &self,
        conn: &Connection,
        ownership: Ownership,
        pick: Pick<'_>,
    ) -> Result<String, DbError>;
    /// Adds the rows of that `sql` to `found`. If that becomes full, returns the position of the last row added.
    fn export(
        &self,
        conn: &Connection,
        sql: &str,
        pick: Pick<'_>,
        found: &mut Exported,
    ) -> Result<Option<Position>, DbError>;
    /// Returns the function that writes a shipped value by its key. It yields `None` for a row that does not exist here.
    fn applier<'c>(
        &'c self,
        to: Receiving<'c>,
        change: &ChangeRow,
    ) -> Result<ForRow<'c, Option<AppliedCount>>>;
    /// Returns the function that checks whether a shipped value is stored.
    fn finder<'c>(&'c self, to: Receiving<'c>) -> Result<ForRow<'c, Applied>>;
    /// Makes a replica that got its values from deltas derive them from now on.
    fn start_deriving(&self, conn: &Connection, change: &mut ChangeRow) -> Result<()>;
}
