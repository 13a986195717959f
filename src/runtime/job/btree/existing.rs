//! Judges indexes of the application that are to be taken over as they are, by a [sample](super::sample) of their rows.
//!
//! An index that fails is built again. If it has an expression or a collation, it may be right for
//! the application, and stays with a warning.

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::NewIndex;
use super::build::{THREADS_MAX, define};
use super::compare::compare_existing;
use super::connections::open_readers;
use super::definition::Definition;
use super::layout::{Layout, close_imposters};
use super::sample::{Findings, Sample};
use super::schema::Object;
use crate::db::imposter::has_rounded_integer;
use crate::db::raw_pages::RawPages;
use crate::db::{self, DbError, Sql, Table};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::Result;
use crate::job::pool::share;
use crate::pages::{self, Format};

const WHAT: &str = "search an index";

/// What is known about one such index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgement {
    Sound,
    MissesRows,
    /// It has an integer of a REAL column that a copy of the row may round.
    HasRoundedInteger,
    /// Only `SQLite` can compute or order its entries.
    Unsampled,
}

/// An index that should have the entries of its twin.
pub struct ExistingIndex<'e> {
    name: &'e str,
    /// That of the twin.
    table: String,
    /// `None` unless dotfill can compute the twin's entries, and both have the same layout.
    definition: Option<Definition>,
}

impl<'e> ExistingIndex<'e> {
    pub fn read(job: &Job<'_>, name: &'e str, twin: NewIndex) -> Result<Self> {
        let layout = Layout::read(job.conn(), name)?;
        let definition = define(job, &twin)?.filter(|one| layout.as_ref() == Some(&one.layout));
        Ok(Self { name, table: twin.table.into(), definition })
    }
}

/// Whether each of the indexes is sure to have the entries that building its twin would give it.
pub fn are_sound(job: &mut Job<'_>, indexes: &[&ExistingIndex<'_>]) -> Result<bool> {
    let defined = indexes.iter().map(|one| Some((one.name, one.definition.as_ref()?)));
    defined.collect::<Option<Vec<_>>>().map_or(Ok(false), |all| compare_existing(job, &all))
}

/// Judges each of the indexes.
pub fn judge_existing(job: &mut Job<'_>, indexes: &[ExistingIndex<'_>]) -> Result<Vec<Judgement>> {
    if indexes.is_empty() {
        return Ok(Vec::new());
    }
    let tasks: Vec<usize> = (0..indexes.len()).collect();
    let leave = Arc::default();
    let threads = job.threads_in_snapshot().min(THREADS_MAX).min(tasks.len());
    let readers = open_readers(job, threads, &leave)?;
    let reads_pages = !job.options.sql.no_pages && RawPages::are_available();
    let judgements = Mutex::new(vec![Judgement::Unsampled; tasks.len()]);
    let judge = |conn: &Connection, at: &usize| -> Result<()> {
        let ExistingIndex { name, table, definition } = &indexes[*at];
        let findings = definition.as_ref().map(|index| take_sample(conn, name, index, reads_pages));
        let findings = findings.transpose()?;
        // The index of another table does not show what this one stores.
        let may_round = findings.is_none_or(|findings| findings.has_large_reals)
            || Object::existing(conn, name)?.table != table;
        let judgement = match findings {
            _ if may_round && indexes_rounded_integer(conn, name, table)? => {
                Judgement::HasRoundedInteger
            }
            Some(Findings { has_missed: true, .. }) => Judgement::MissesRows,
            Some(_) => Judgement::Sound,
            None => Judgement::Unsampled,
        };
        judgements.lock()[*at] = judgement;
        Ok(())
    };
    run_cancellable(job, &leave, &mut |_| Ok(()), |_| share(readers, &tasks, &judge))?;
    Ok(judgements.into_inner())
}

fn take_sample(
    conn: &Connection,
    name: &str,
    index: &Definition,
    reads_pages: bool,
) -> Result<Findings, DbError> {
    index.equip(conn)?;
    let _snapshot = db::ensure_snapshot(conn)?;
    let stored = Object::existing(conn, name)?;
    let imposter = index.layout.open(conn, stored.root_page)?;
    let mut sample = Sample::new(conn, index, &imposter);
    if reads_pages {
        let (mut source, format) = (pages::pages_of(conn)?, Format::of(conn)?);
        let mut skip = sample.skip_leaves();
        pages::walk_some(&mut source, format, stored.root(), &mut skip, &mut |_, record| {
            sample.offer_record(record);
            Ok(())
        })?;
    } else {
        db::scan(conn, (WHAT, &index.select_held(&imposter)), [], &mut |row| {
            sample.offer(row.bytes());
            Ok(true)
        })?;
    }
    close_imposters(conn).and(sample.finish())
}

fn indexes_rounded_integer(conn: &Connection, index: &str, table: &str) -> Result<bool, DbError> {
    let sql = "SELECT name FROM pragma_index_xinfo(?1) WHERE name NOT NULL";
    let columns: Vec<String> = conn.all(WHAT, sql, [index], |row| row.get(0))?;
    has_rounded_integer(conn, &Table::read_to_index(conn, table)?, &columns)
}
