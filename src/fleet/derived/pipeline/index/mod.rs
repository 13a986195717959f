//! The data path of an index: rows looked at, built, verified, taken back. The SQL is elsewhere.
//!
//! Whether it is built by `CREATE INDEX` or by [`crate::job::btree`], one commit brings the index and the record that we
//! have built it, or neither.

pub(crate) mod build;
pub mod look;

use super::prepare::known_or;
use crate::db::crdt::corrosion::schema::recorded_index;
use crate::db::quote::ident;
use crate::db::{Doing, Table};
use crate::derived::kind::index::IndexTarget;
use crate::derived::kind::index::resolve::Found;
use crate::job::Job;
use crate::job::agent_indexes::owned;
use crate::job::btree::{self, LargeIndexes};
use crate::job::error::Result;
use crate::job::state::{self, ChangeKind, ChangeRow, IndexRow, Phase};

pub(crate) use build::fill;

pub(crate) use super::verify::index::verify;
pub(crate) use super::verify::index::{IndexProof, verify_on};

/// An index that is ready to be built.
#[derive(Clone, Debug)]
pub(crate) struct PreparedIndex {
    /// What is built, with its number.
    pub target: IndexTarget,
    /// Its state.
    pub change: ChangeRow,
    /// What we have built.
    pub made: IndexRow,
}

/// Records the change, or finds it as an earlier run left it. Builds nothing.
pub(crate) fn prepare(
    job: &mut Job<'_>,
    target: IndexTarget,
    position: usize,
) -> Result<PreparedIndex> {
    let (id, name) = (job.id(), &target.name);
    let unbuilt = |n| IndexRow { n, name: name.clone(), made: false };
    let change = known_or(job, position, &|conn| {
        state::create_parts(conn, &[state::Part::Indexes])?;
        let n = state::next_change_number(conn)?;
        let change = ChangeRow::new(n, id, position, &target.table.name, name);
        let change = ChangeRow { kind: ChangeKind::Index, ..change };
        change.insert(conn)?;
        let is_inherited = target.is_owned
            && owned::is_orphan(conn, name)?
            && Found::look(conn, &target)? == Found::Same;
        if is_inherited {
            owned::hide(conn, id, name)?;
        }
        IndexRow { made: is_inherited, ..unbuilt(n) }.save(conn)?;
        let detail = format!("index {} of {} is to be built", ident(name), target.table.sql());
        state::event(conn, id, "change-prepared", &detail)?;
        Ok(change)
    })?;
    let made = IndexRow::read(job.conn(), change.n)?.unwrap_or_else(|| unbuilt(change.n));
    // An earlier change of the file may have added columns.
    let table = Table::read_to_index(job.conn(), &target.table.name)?;
    Ok(PreparedIndex { target: IndexTarget { table, ..target }, change, made })
}

/// Drops the index if we built it and it is still the one that we built; says what became of it.
pub(crate) fn take_back(job: &mut Job<'_>, ready: &PreparedIndex) -> Result<String> {
    let PreparedIndex { target, change, made } = ready;
    let done = job.retry_after_schema_change(|job| {
        let id = job.id();
        let large = LargeIndexes::find(job, made.made.then_some(target.name.as_str()))?;
        job.session.transact(|conn| {
            IndexRow { made: false, ..made.clone() }.save(conn)?;
            ChangeRow { phase: Phase::RolledBack, ..change.clone() }.save(conn)?;
            if target.is_owned {
                owned::reveal(conn, &target.name)?;
            }
            Ok(match Found::look(conn, target)? {
                Found::Same if made.made && recorded_index(conn, &target.name)?.is_some() => {
                    "stays: the Corrosion agent has recorded it, and drops it when it restarts \
                     with schema files that lack it"
                }
                Found::Same if made.made => {
                    large.take_entries(conn, id, &target.name)?;
                    conn.execute_batch(&target.drop()).doing("drop dotfill's index")?;
                    "was dropped"
                }
                Found::Same => "stays: it existed before the migration",
                Found::Absent => "is not there",
                Found::Other(_) => "stays: another connection has recreated it",
            })
        })
    })?;
    job.retry_after_schema_change(btree::finish_drops)?;
    Ok(format!("{} {}", ident(&target.name), done.value))
}
