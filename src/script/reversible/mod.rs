//! The way back from a reversible file: it restores the former tables, with each later write in its
//! old form, and stops where that form is unknown.
//!
//! Call the database just before the switch A, just after it B, and now C. The result is **A + (down(C) - down(B))**, cell
//! by cell, in the schema of A. Without a down file, `down` only carries cells by their names.
//!
//! Where down(B) equals A, that is simply down(C). So a rollback first finds the *loss*: the cells and rows in which
//! down(B) differs from A. An ordinary migration then runs the down file, and builds each former table from its result and
//! its loss. That migration is what makes the rollback online, resumable and atomic.
//!
//! | file | what it does |
//! |---|---|
//! | [`check`] | refuses a file that has no way back, and a later file on the same tables |
//! | [`keep`], [`log`] | in the file's switch: keep A, and record the writes from then on |
//! | [`schema`], [`down`] | the former schema, and what the down file does to each table |
//! | [`flow`], [`meaning`] | which columns the statements of both files copy, and which they set |
//! | [`untouched`] | which cells and rows neither file can have changed, so that a difference is a write without triggers |
//! | [`sums`] | finds such writes in all other cells and rows |
//! | [`intact`] | compares the tables whose cells are only carried, without copying them |
//! | [`patch`] | applies the writes to the former rows of such a table, so that no loss is stored and nothing is copied |
//! | [`scratch`], [`rewind`] | compute down(B) in a private database; B is C without the recorded writes |
//! | [`loss`], [`probe`] | compare that with A, and find out which writes concern the lost values |
//! | [`follow`], [`unexplained`], [`references`] | triggers that apply each write to the loss, and note those that have no old form |
//! | [`behaviour`] | notes the writes that have met a changed trigger or foreign key |
//! | [`rowids`] | gives the rows that return their former hidden rowids |
//! | [`script`], [`redefine`] | the SQL of the migration that goes back, and the tables that it need not copy |
//! | [`mod@confirm`], [`related`] | have `SQLite` check the result of that migration before it switches |
//! | [`statistics`] | undoes the file's `ANALYZE` |
//! | [`taken`] | names the rows for which a unique key has refused that migration |
//! | [`prepare`], [`switch`], [`end`] | before that migration, in its switch, and after it |
//!
//! [`crate::statement::ledger::way_back`] specifies what is stored.

mod behaviour;
mod check;
mod confirm;
mod down;
mod end;
mod flow;
mod follow;
mod intact;
mod keep;
mod log;
mod loss;
mod meaning;
mod patch;
mod prepare;
mod probe;
mod redefine;
mod references;
pub(crate) mod related;
mod rewind;
mod rowids;
mod schema;
mod scratch;
mod script;
mod statistics;
mod sums;
mod switch;
mod taken;
mod unexplained;
mod untouched;

use rusqlite::Connection;

pub(crate) use self::check::check_reversible;
pub(crate) use self::confirm::Gate;
pub use self::confirm::confirm;
pub use self::end::WayBackStatus;
pub use self::end::abandon;
pub(crate) use self::end::{finish, forget, release};
pub(crate) use self::keep::{Former, Keeper, Touched};
pub(crate) use self::prepare::runner;
pub use self::prepare::{prepare, prepared};
pub use self::script::{file_undone_by, is_way_back, migration, path};
pub(crate) use self::statistics::keeping_statistics;
pub(crate) use self::sums::SwitchSums;
pub(crate) use self::switch::SwitchBack;
pub use self::taken::blame_taken_keys;
use crate::db::DbError;
use crate::job::diagnosis::{Class, Effect, Remedy};
use crate::job::error::RunError;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way_back::Kept;
pub use crate::statement::ledger::way_back::Rollback;

/// The names of what the file with this number keeps.
#[derive(Clone, Copy)]
struct Names(i64);

impl Names {
    /// A table that exists from the switch on.
    fn kept(self, what: &str) -> String {
        format!("{}back_{what}", crate::statement::ledger::cutover::prefix(self.0))
    }

    /// A table of a rollback.
    fn work(self, what: &str) -> String {
        format!("{WORK}{}_{what}", self.0)
    }

    fn trigger(self, what: &str) -> String {
        format!("_dotfill_back_{}_{what}", self.0)
    }
}

/// How the names of a rollback's tables begin.
const WORK: &str = "__dotfill_back_";

/// Whether the file `id` keeps its way back, and no rollback has switched back yet.
pub fn is_in_effect(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let kept = Ledger::read(conn, id)?.and_then(|ledger| ledger.undo.way_back);
    Ok(kept.is_some_and(|kept| kept.rollback.is_none_or(|rollback| !rollback.has_switched)))
}

/// Whether the file `id` has switched reversibly, and is neither closed nor completely rolled back.
pub fn is_kept(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Ledger::read(conn, id)?.is_some_and(|ledger| ledger.undo.way_back.is_some()))
}

/// Whether the file `id` has switched reversibly, even if it is closed or rolled back.
pub fn was_reversible(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Ledger::read(conn, id)?
        .is_some_and(|ledger| ledger.settings.is_reversible && !ledger.needs_way_back()))
}

/// The error of a rollback that has no known right answer.
pub fn blocked(id: &str, cause: impl Into<String>, remedy: impl Into<Remedy>) -> RunError {
    let blocked = Class::Blocked.diagnose(format!("migration {id}"), cause, remedy);
    blocked.with_effect(Effect::NotRolledBack).into()
}

/// `SQLite`'s comparison of names.
fn is_same(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
}

/// What a ledger keeps; the caller has checked that it keeps something.
fn kept_of(ledger: &Ledger) -> &Kept {
    ledger.undo.way_back.as_ref().expect("only a reversible file that has switched goes back")
}
