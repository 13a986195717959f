//! Stores many proposals with one statement, where nothing but the write itself can happen to their rows: no foreign key
//! action, no conflict clause, and no trigger of the application that does more than add a row elsewhere. The undo log then
//! needs no temporary triggers.
//!
//! A feed does not find out which row has failed. The transaction is rolled back, and its rows are stored one by one.

mod delete;
mod insert;
mod update;

use std::ops::Range;
use std::time::Instant;

use rusqlite::Connection;

pub(crate) use self::delete::Delete;
use self::insert::Insert;
pub(crate) use self::update::Update;
use super::proposal::Piece;
use super::write::Source;
use crate::analyse::{Batched, Verb};
use crate::db::DbError;
use crate::db::effects::application_triggers;
use crate::migration::script::ParsedSql;
use crate::runner::log::block::dense;
use crate::runner::log::capture::Parameters;
use crate::runner::log::sets::read_set_endings;
use crate::statement::key::Key;

/// The most columns of a statement that is fed: `SQLite` limits arguments and parameters.
const COLUMNS_MAX: usize = 99;

/// The way to store many proposals of one statement at once.
#[derive(Clone, Debug)]
pub(crate) enum Feed {
    Update(Update),
    Insert(Insert),
    Delete(Delete),
}

/// What a feed has stored.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub rows: u64,
    /// The blocks that record these rows.
    pub blocks: Vec<Vec<u8>>,
    /// The first proposal for which no time was left.
    pub stopped_at: Option<usize>,
    /// Whether an update has emptied a cell, so that its verification compares the other cells too.
    pub covers_whole_rows: bool,
}

impl Feed {
    /// As [`Self::of`], unless the statement deletes objects whose sets the undo log must capture. An update may
    /// also fire triggers that [only insert values](only_insert_values).
    pub fn find(conn: &Connection, batched: &Batched) -> Result<Option<Self>, DbError> {
        let ends_sets = batched.verb == Verb::Delete
            && !read_set_endings(conn, &batched.clauses.table)?.is_empty();
        if batched.verb == Verb::Update && only_insert_values(conn, batched)? {
            return Ok(Self::apart_from_triggers(batched));
        }
        Ok(Self::of(batched).filter(|_| !ends_sets))
    }

    /// The feed of a statement that does nothing but store what it proposes.
    pub fn of(batched: &Batched) -> Option<Self> {
        Self::apart_from_triggers(batched).filter(|_| batched.effects.triggers.is_empty())
    }

    fn apart_from_triggers(batched: &Batched) -> Option<Self> {
        let is_plain = batched.clauses.conflict.is_none() && !batched.revisits_rows();
        let table = batched.target.as_ref().filter(|_| is_plain)?;
        let writes_no_other_table = batched.effects.direct.keys().all(|name| *name == table.name);
        match batched.verb {
            Verb::Update => Update::of(table, &batched.query).map(Self::Update),
            _ if !writes_no_other_table => None,
            Verb::Insert => Insert::of(table, batched).map(Self::Insert),
            // A table that refers to itself may cascade into its own rows.
            Verb::Delete if batched.defers_foreign_keys => None,
            Verb::Delete => Some(Self::Delete(Delete::of(table))),
        }
    }

    /// Whether it can store this piece. An update by rowids goes through every row between the first and the last key.
    pub fn accepts(&self, source: Source, piece: &Piece) -> bool {
        let keys = piece.proposals.rows.iter().map(|row| &row.key);
        !piece.proposals.is_inexact
            && (!matches!(self, Self::Update(update) if update.has_rowids())
                || source == Source::Ranges
                || dense(keys.map(Key::rowid), 16).is_some())
    }

    /// Whether [`Self::prepare`] needs a connection.
    pub fn reads_rows(&self) -> bool {
        matches!(self, Self::Update(update) if update.has_likenesses())
    }

    /// Does outside the write lock what does not need it: makes the block for the next `count` proposals of a piece, if that is
    /// known before the write.
    pub fn prepare(
        &self,
        conn: Option<&Connection>,
        piece: &mut Piece,
        count: usize,
        keeps_undo: bool,
    ) -> Result<(), DbError> {
        let rows = piece.next..piece.next + count.min(piece.waiting());
        let is_made = piece.block.as_ref().is_some_and(|(made, _)| *made == rows);
        if is_made || piece.proposals.is_inexact || !piece.verdicts.is_empty() || rows.is_empty() {
            return Ok(());
        }
        let block = match self {
            Self::Update(update) => {
                Some(update.block(conn, &piece.proposals, rows.clone(), keeps_undo)?)
            }
            Self::Insert(insert) => {
                insert.prepare(&mut piece.proposals, rows.clone(), keeps_undo)?
            }
            Self::Delete(_) => None,
        };
        piece.block = block.map(|block| (rows, block));
        Ok(())
    }

    /// Stores the proposals `rows` of a piece that have no verdict. Returns `None` if one of them has failed, or no longer
    /// fits its row: the transaction must then be rolled back.
    pub fn store(
        &self,
        conn: &Connection,
        piece: &mut Piece,
        rows: Range<usize>,
        (keeps_undo, deadline): (bool, Instant),
    ) -> Result<Option<Written>, DbError> {
        let has_verdict = |at: &usize| piece.verdicts.contains_key(&piece.proposals.rows[*at].key);
        let wanted: Vec<usize> =
            rows.clone().filter(|at| piece.verdicts.is_empty() || !has_verdict(at)).collect();
        if wanted.is_empty() {
            return Ok(Some(Written::default()));
        }
        let made =
            piece.block.take().filter(|(made, _)| *made == rows && wanted.len() == rows.len());
        let block = made.map(|(_, block)| block);
        let proposals = &mut piece.proposals;
        let stored = match self {
            Self::Update(update) if update.can_scan(piece.range.is_some()) => {
                update.store(conn, proposals, &wanted, block, keeps_undo)
            }
            Self::Update(update) => {
                update.store_by_keys(conn, proposals, &wanted, block, (keeps_undo, deadline))
            }
            Self::Insert(insert) => insert.store(conn, proposals, &wanted, block, keeps_undo),
            Self::Delete(delete) => delete.store(conn, proposals, &wanted, deadline, keeps_undo),
        };
        match stored {
            Err(error) if error.is_row_error() => Ok(None),
            stored => stored,
        }
    }
}

/// Whether `batched` fires triggers, and those only insert rows without a query, as for a search index or an audit log.
/// The undo log records nothing of such triggers, and their cost follows from the size of the row.
fn only_insert_values(conn: &Connection, batched: &Batched) -> Result<bool, DbError> {
    let fired = &batched.effects.triggers;
    let mut writes = fired.values().flatten();
    if fired.is_empty() || writes.any(|(_, own)| own.deletes || !own.updates.is_empty()) {
        return Ok(false);
    }
    let mut plain = application_triggers(conn)?;
    plain.retain(|trigger| !ParsedSql::new(trigger.sql.as_str()).mentions(&["select"]));
    Ok(fired.keys().all(|name| plain.iter().any(|trigger| trigger.name == *name)))
}

impl Piece {
    /// The parameters that store each waiting proposal before `end`, unless it has a verdict.
    pub fn parameters(&self, verb: Verb, end: usize) -> impl Iterator<Item = Parameters<'_>> {
        let rows = &self.proposals.rows;
        let has_verdict =
            |at: &usize| !self.verdicts.is_empty() && self.verdicts.contains_key(&rows[*at].key);
        (self.next..end).filter(move |at| !has_verdict(at)).map(move |at| Parameters {
            key: (verb != Verb::Insert).then_some(&rows[at].key),
            values: self.proposals.new_values(&rows[at]),
            may_wait: at == 0 || rows[at - 1].key != rows[at].key,
        })
    }
}

impl Written {
    fn in_one_block(rows: usize, block: Vec<u8>) -> Self {
        Self { rows: rows as u64, blocks: vec![block], ..Self::default() }
    }
}
