//! The transactions of an index's change: its row is recorded; the index comes into being together
//! with the record that we have built it; the two go together.

use rusqlite::Connection;

use super::prepare::known_or;
use super::{Committed, Session};
use crate::db::quote::ident;
use crate::db::{Doing, Table};
use crate::error::Result;
use crate::layout::IndexTarget;
use crate::state::{self, ChangeRow, IndexRow, Phase};

/// An index that is ready to be built.
#[derive(Clone, Debug)]
pub struct PreparedIndex {
    /// What is built, with its number.
    pub target: IndexTarget,
    /// Its state.
    pub change: ChangeRow,
    /// What we have built.
    pub made: IndexRow,
}

/// Records the change, or finds it as an earlier run left it. Builds nothing.
pub fn prepare_index(
    session: &mut Session<'_>,
    target: &IndexTarget,
    migration: &str,
    position: usize,
) -> Result<PreparedIndex> {
    let change = known_or(session, migration, position, |conn, position| {
        record(conn, target, migration, position)
    })?;
    let none = || IndexRow { n: change.n, name: target.name.clone(), made: false };
    let made = IndexRow::read(session.conn(), change.n)?.unwrap_or_else(none);
    let mut target = IndexTarget { n: change.n, ..target.clone() };
    // An earlier change of the file may have added columns.
    target.table = Table::read_to_index(session.conn(), &target.table.name)?;
    Ok(PreparedIndex { target, change, made })
}

fn record(
    conn: &Connection,
    target: &IndexTarget,
    migration: &str,
    position: i64,
) -> Result<ChangeRow> {
    let n = state::next_change_number(conn)?;
    let change = ChangeRow::new(n, migration, position, &target.table.name, &target.name);
    change.insert(conn)?;
    IndexRow { n, name: target.name.clone(), made: false }.save(conn)?;
    let detail = format!("index {} of {} is to be built", ident(&target.name), target.table.sql());
    state::event(conn, migration, "change-prepared", &detail)?;
    Ok(change)
}

/// Builds the index. Its build and the record that it is ours are one transaction: a kill at any
/// moment leaves both or neither. A signal ends the build, and leaves neither.
pub fn build_index(
    session: &mut Session<'_>,
    ready: &PreparedIndex,
) -> Result<Committed<PreparedIndex>> {
    let mut after = ready.clone();
    after.change.filled = true;
    after.made.made = true;
    let what = format!("build index {}", ident(&ready.target.name));
    let create = ready.target.create();
    let done = session.transact_interruptible(|conn| {
        conn.execute_batch(&create).doing(&what)?;
        after.made.save(conn)?;
        Ok(after.change.save(conn)?)
    })?;
    Ok(done.map(|()| after))
}

/// Drops the index, where we built it and it is still the one that we built (`same`), and moves the
/// change to `phase`. Returns true where it was dropped.
pub fn drop_index(
    session: &mut Session<'_>,
    ready: &PreparedIndex,
    phase: Phase,
    same: impl Fn(&Connection) -> Result<bool>,
) -> Result<bool> {
    let mut after = ready.clone();
    after.change.phase = phase;
    after.made.made = false;
    let drop = ready.target.drop();
    let done = session.transact_again(|conn| {
        let ours = ready.made.made && same(conn)?;
        if ours {
            conn.execute_batch(&drop).doing("drop dotfill's index")?;
        }
        after.made.save(conn)?;
        after.change.save(conn)?;
        Ok(ours)
    })?;
    Ok(done.value)
}
