//! The kinds of change. A change gives every row of a table a value that the row derives: the cell of a
//! column, or the adds of a set. [`Kind`] is all that the pipeline knows of one; the folder of a kind has
//! a file for each of its four parts. An index is one statement, and not a [`Kind`].
//!
//! Nothing here begins a transaction, starts a thread or waits: every method is a part of the caller's
//! transaction or snapshot.

pub(crate) mod column;
pub(crate) mod contents;
pub(crate) mod deltas;
pub(crate) mod index;
pub(crate) mod orphans;
pub(crate) mod reship;
pub(crate) mod resolve;
pub(crate) mod rows;
pub(crate) mod set;
mod trigger;

use std::fmt::Debug;
use std::time::Duration;

use rusqlite::Connection;

use self::column::seed::Seeder;
use self::contents::Held;
use self::deltas::{Applied, AppliedCount, Exported, ForRow, Ownership, Receiving};
use self::rows::{Derived, Drained, DrainedKeys, Evaluate, Input, See, SetFound, Then};
use self::set::view::ViewStage;
use crate::db::{Datum, DbError, Pick, Position, Range, Table};
use crate::error::{Result, RunError};
use crate::migration::Migration;
use crate::state::{ChangeRow, Counters, Phase, Strategy};

/// A change, resolved against one database.
pub type Subject = Box<dyn Kind>;

impl Clone for Subject {
    fn clone(&self) -> Self {
        self.boxed()
    }
}

/// What a change is about.
pub trait Kind: Schema + Read + Write + Ship + Debug + Send + Sync {
    /// A copy.
    fn boxed(&self) -> Subject;
    /// The number of the change in this database; 0 until it is recorded.
    fn n(&self) -> i64;
    /// The table whose rows derive the values.
    fn table(&self) -> &Table;
    /// The column, or the name of a set's old form.
    fn name(&self) -> &str;
    /// The type of the column, or the format of the old form.
    fn form(&self) -> &str;
    /// Whether cr-sqlite records what users write in place of the values.
    fn is_replicated(&self) -> bool;
    /// Whether others' writes are noted, and rows derived again.
    fn is_followed(&self) -> bool;
    /// How the values get to each replica.
    fn strategy(&self) -> Strategy {
        Strategy::Derive
    }
    /// The table that holds the values, if that is another one. Its key begins with the key of their row;
    /// a row may have any number of them there, and they may outlive it.
    fn store(&self) -> Option<&str> {
        None
    }
}

/// What a change needs in the schema, from its first transaction to its last.
pub trait Schema {
    /// Refuses what may not be done, of change number `index`, before anything is written.
    fn check(&self, conn: &Connection, migration: &Migration, index: usize, may: May)
    -> Result<()>;
    /// What both this change and one of another migration would write, in words.
    fn shared_with(&self, conn: &Connection, other: &ChangeRow) -> Result<Option<String>>;
    /// The table and the columns that values are derived from.
    fn reads(&self) -> (&str, Vec<String>);
    /// Makes what must stand before the first row, and completes `change`. If the replica does not derive,
    /// its values come from deltas. Says what was done.
    fn create(
        &mut self,
        conn: &Connection,
        change: &mut ChangeRow,
        derives: bool,
    ) -> Result<String>;
    /// Takes over what was recorded when the change began.
    fn recorded(&mut self, change: &ChangeRow);
    /// Reads the table again. Returns the statements that make what a job of many transactions lacks.
    fn refresh(&mut self, conn: &Connection, migration: &str) -> Result<String>;
    /// Stops relying on what values are derived from, which may be absent.
    fn forget_sources(&mut self);
    /// The table that is no longer what it was when this was resolved, if there is one.
    fn altered(&self, conn: &Connection) -> Result<Option<String>, DbError>;
    /// The statements that make the side tables and triggers that note what others write.
    fn marks(
        &self,
        conn: &Connection,
        migration: &Migration,
        change: &ChangeRow,
    ) -> Result<String, DbError>;
    /// Makes up for the time in which they were gone.
    fn marks_restored(&self, conn: &Connection, change: &mut ChangeRow) -> Result<()>;
    /// Has readers see the right values while the fill is that far.
    fn show(&self, _: &Connection, _: ViewStage) -> Result<()> {
        Ok(())
    }
    /// Drops what was made, once the values are gone; says what is kept, and why.
    fn remove(&self, conn: &Connection, change: &ChangeRow, may: May) -> Result<Vec<String>>;
    /// Drops the rest of a change that has failed and was removed; says what became of it.
    fn revert(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        kept: &[String],
        is_alone: bool,
    ) -> Result<String>;
}

/// What the operator has made possible.
#[derive(Clone, Copy, Debug)]
pub struct May {
    /// cr-sqlite's extension is loaded.
    pub use_extension: bool,
    /// Triggers of the application may write replicated tables.
    pub fire_replicating_triggers: bool,
}

/// How rows are read: what they derive, and what they hold.
pub trait Read {
    /// The time that the writer's own statement takes to derive a row; `None` if it cannot.
    fn cost(&self, _: &Connection) -> Result<Option<Duration>, DbError> {
        Ok(None)
    }
    /// Derives the values of a range. `None` if they are more than `bytes_max` or a row fails: the writer
    /// derives them itself then, and finds out which.
    fn derive(&self, conn: &Connection, range: &Range, bytes_max: u64) -> Result<Option<Derived>>;
    /// Shows each row of a range, in order, with whether it holds what it should; with its sources if these
    /// are asked for.
    fn see(
        &self,
        conn: &Connection,
        range: &Range,
        ask: (Evaluate, bool),
        see: &mut See<'_>,
    ) -> Result<SetFound, DbError>;
    /// The statement that counts the rows of a range, and their values.
    fn count_sql(&self, range: &Range) -> String;
    /// What the row with this key holds, for people.
    fn contents(&self, conn: &Connection, key: &[Datum]) -> Result<Option<Held>, DbError>;
    /// What must be alike for the digests of two replicas to be compared, as [`crate::digest::tree`] says.
    fn shape(&self) -> String;
    /// Gets ready to be verified in `phase` without a job; returns whether others' writes are noted.
    fn verify_in(&mut self, _: Phase, is_noted: bool) -> bool {
        is_noted
    }
    /// How many values users own, if so many rows differ from what they derive; and how many of them
    /// `overwrite = true` would recompute.
    fn user_owned(&self, _: &Connection, _differing: u64) -> Result<(u64, u64), DbError> {
        Ok((0, 0))
    }
    /// What counts as empty besides NULL, in words.
    fn empty_words(&self) -> Option<String> {
        None
    }
}

/// How values are stored. Only managed ones are ever written.
pub trait Write {
    /// Who finds the values that are users' already; nobody if that can be told from a value.
    fn seeder(&self, _: &ChangeRow) -> Option<Seeder<'_>> {
        None
    }
    /// Stores the values of a batch, but for rows that were `drained` after it was read.
    fn fill(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        input: &Input,
        drained: &DrainedKeys,
    ) -> Result<Counters>;
    /// Who takes the notes of dirty rows and does `then` with them; nobody if there is nothing to do.
    fn drainer(&self, migration: &str, then: Then) -> Option<Box<dyn Drain + '_>>;
    /// Notes the rows of a range that may not hold what they should.
    fn note(&self, conn: &Connection, range: &Range) -> Result<u64, DbError>;
    /// Takes the values of a range back, which is one of [`Kind::store`] if there is that; how many.
    fn clear(&self, conn: &Connection, range: &Range) -> Result<u64>;
    /// Why no value is taken back, if none is.
    fn keeps_values(&self) -> Option<String> {
        None
    }
    /// What storing one value weighs, in bytes.
    fn value_bytes(&self) -> u64;
    /// Whether storing one fires triggers of the application.
    fn fires_triggers(&self) -> bool {
        false
    }
    /// How rows are remembered that cannot be filled, if such rows are skipped.
    fn skipping(&self) -> Option<Skipping> {
        None
    }
}

/// The statements about rows whose value the table has refused.
#[derive(Debug)]
pub struct Skipping {
    /// Remembers one, whose scan key is the parameters.
    pub remember: String,
    /// Notes all of them as dirty: the table may take their values now.
    pub retry: String,
}

/// Takes notes. They are removed in the transaction that acts on them.
pub trait Drain {
    /// Takes the first ones, at most `limit`.
    fn drain(&self, conn: &Connection, limit: u64) -> Result<Drained>;
    /// Takes the first one, whose row the database refuses by taking the transaction back; fails unless such
    /// rows are to be skipped.
    fn pass_over(&self, _: &Connection, message: String) -> Result<Drained> {
        Err(RunError::TakenBack { message })
    }
}

/// How values travel as deltas.
pub trait Ship {
    /// Gets ready to be exported in `phase`; returns how it is told whose a value is.
    fn export_in(&mut self, phase: Phase, is_noted: bool, derives: bool) -> Ownership;
    /// Selects the rows of a range, or those of any one key; holds for this snapshot.
    fn export_sql(
        &self,
        conn: &Connection,
        ownership: Ownership,
        pick: Pick<'_>,
    ) -> Result<String, DbError>;
    /// Adds what that selects until there is enough; returns the position at which that was.
    fn export(
        &self,
        rows: rusqlite::Rows<'_>,
        found: &mut Exported,
    ) -> rusqlite::Result<Option<Position>>;
    /// Writes shipped values; gives `None` for a row that is not here.
    fn applier<'c>(
        &'c self,
        to: Receiving<'c>,
        change: &ChangeRow,
    ) -> Result<ForRow<'c, Option<AppliedCount>>>;
    /// Looks for shipped values.
    fn finder<'c>(&'c self, to: Receiving<'c>) -> Result<ForRow<'c, Applied>>;
    /// Has a replica that got its values from deltas derive them from now on.
    fn start_deriving(&self, conn: &Connection, change: &mut ChangeRow) -> Result<()>;
    /// The opposite.
    fn stop_deriving(&self, _: &Connection) -> Result<()> {
        Ok(())
    }
    /// Has a replica refuse old writes whose values came from one where the epoch is closed.
    fn refuse_old_writes(
        &self,
        _: &Connection,
        _: &Migration,
        _position: usize,
    ) -> Result<(), DbError> {
        Ok(())
    }
}
