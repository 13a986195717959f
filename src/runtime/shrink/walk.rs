//! Visits all pages in use, a few in each transaction, and moves those that lie after the target.
//!
//! Each transaction descends from the root again, so a [`Cursor`] is only a hint. If the
//! application has changed a b-tree, the walk may miss pages, which the next pass finds.

use std::time::{Duration, Instant};

use super::edit::Edit;
use crate::db::DbError;
use crate::pages::access::{DEPTH_MAX, Pages, write_u32};
use crate::pages::audit::{Kind, Move};
use crate::pages::freelist::Freelist;

/// Reading so many pages takes about as long as writing one.
const READS_PER_WRITE: u64 = 8;
/// On a slow disk a walk ends after this time, because it keeps the WAL from restarting.
const TIME_MAX: Duration = Duration::from_millis(100);

/// Where a pass continues.
#[derive(Default)]
pub(super) struct Cursor {
    /// The b-tree's rowid in `sqlite_schema`; `None` for the schema's own, which comes first.
    tree: Option<i64>,
    /// The index of a pointer for each level.
    path: Vec<usize>,
    chain: Option<ChainMark>,
    pub is_at_end: bool,
}

/// A place within an overflow chain, which can be too long to follow from its start again.
struct ChainMark {
    first_page: u32,
    length: u32,
    page: u32,
    pages_after: u32,
    bytes: Vec<u8>,
}

impl Cursor {
    /// Advances to the next page after `target` without writing, for as long as `limit` writes
    /// would take. Returns whether it has found one.
    pub fn seek(
        &mut self,
        pages: &Pages<'_>,
        freelist: &Freelist,
        target: u32,
        limit: u64,
    ) -> Result<bool, DbError> {
        self.check_mark(pages, freelist)?;
        Ok(Walk::new(self, pages, None, target, limit).run()?.has_found)
    }

    /// Advances by about `count` pages, and returns those that it has read.
    pub fn list_pages(
        &mut self,
        pages: &Pages<'_>,
        freelist: &Freelist,
        count: u64,
    ) -> Result<Vec<u32>, DbError> {
        self.check_mark(pages, freelist)?;
        Ok(Walk::new(self, pages, None, u32::MAX, count / READS_PER_WRITE).run()?.read)
    }

    /// Moves pages that lie after `target`, until about `limit` are written. Returns the work,
    /// counted in written pages.
    pub fn move_pages(
        &mut self,
        edit: &mut Edit<'_>,
        target: u32,
        limit: u64,
    ) -> Result<u64, DbError> {
        let (pages, target) = (edit.pages, edit.target.max(target));
        self.check_mark(pages, edit.freelist())?;
        edit.sink_high_pages()?;
        Ok(Walk::new(self, pages, Some(edit), target, limit).run()?.work())
    }

    /// Skips the marked chain unless its page is unchanged and still in use.
    fn check_mark(&mut self, pages: &Pages<'_>, freelist: &Freelist) -> Result<(), DbError> {
        let Some(mark) = self.chain.take() else { return Ok(()) };
        if pages.exists(mark.page)
            && !freelist.contains(mark.page)
            && pages.read(mark.page)? == mark.bytes
        {
            self.chain = Some(mark);
        } else if let Some(index) = self.path.last_mut() {
            *index += 1;
        }
        Ok(())
    }
}

/// The part of a pass that one transaction does.
struct Walk<'w, 'e> {
    cursor: &'w mut Cursor,
    pages: &'w Pages<'w>,
    edit: Option<&'w mut Edit<'e>>,
    target: u32,
    limit: u64,
    began: Instant,
    read: Vec<u32>,
    writes: u64,
    /// Whether the cursor has moved. The limit applies only then, so every walk makes progress.
    has_advanced: bool,
    has_found: bool,
}

impl<'w, 'e> Walk<'w, 'e> {
    fn new(
        cursor: &'w mut Cursor,
        pages: &'w Pages<'w>,
        edit: Option<&'w mut Edit<'e>>,
        target: u32,
        limit: u64,
    ) -> Self {
        Self {
            cursor,
            pages,
            edit,
            target,
            limit,
            began: Instant::now(),
            read: Vec::new(),
            writes: 0,
            has_advanced: false,
            has_found: false,
        }
    }

    fn work(&self) -> u64 {
        self.writes + self.read.len() as u64 / READS_PER_WRITE
    }

    fn is_spent(&self) -> bool {
        self.has_advanced && (self.work() >= self.limit || self.began.elapsed() >= TIME_MAX)
    }

    fn run(mut self) -> Result<Self, DbError> {
        while !self.cursor.is_at_end && !self.is_spent() {
            let tree = match self.cursor.tree {
                None => Some((Some(i64::MIN), 1)),
                Some(first) => {
                    let found = self.pages.roots_after(0, first, 1)?.pop();
                    found.map(|(rowid, root)| (rowid.checked_add(1), root))
                }
            };
            if let Some((_, root)) = tree
                && !self.visit_node(root, root, 0)?
            {
                break;
            }

            let next = tree.and_then(|(next, _)| next);
            *self.cursor = Cursor { tree: next, is_at_end: next.is_none(), ..Cursor::default() };
            self.has_advanced = true;
        }
        Ok(self)
    }

    /// Where `page` is from now on; `None` if the walk ends before it.
    fn place(&mut self, page: u32) -> Result<Option<u32>, DbError> {
        if self.is_spent() {
            return Ok(None);
        }
        if page <= self.target {
            return Ok(Some(page));
        }
        self.has_found = true;
        self.edit.as_mut().map(|edit| edit.relocate(page)).transpose()
    }

    fn store(&mut self, moved: Move, bytes: Vec<u8>) {
        self.writes += 1;
        self.edit.as_mut().expect("only an edit relocates pages").store(moved, bytes);
    }

    /// Returns whether all pages below this one are visited.
    fn visit_node(&mut self, from: u32, to: u32, depth: usize) -> Result<bool, DbError> {
        if depth >= DEPTH_MAX {
            return Err(self.pages.damaged(from, "does not fit its b-tree"));
        }
        let (node, mut bytes) = self.pages.read_node(from)?;
        self.read.push(from);
        if self.cursor.path.len() == depth {
            self.cursor.path.push(0);
        }

        let mut has_changed = from != to;
        while let Some(pointer) = node.pointers.get(self.cursor.path[depth])
            && let Some(place) = self.place(pointer.page)?
        {
            write_u32(&mut bytes, pointer.offset, place);
            has_changed |= place != pointer.page;
            let is_complete = match pointer.chain_pages {
                Some(length) => self.visit_chain(pointer.page, place, length)?,
                None => self.visit_node(pointer.page, place, depth + 1)?,
            };
            if !is_complete {
                break;
            }
            self.cursor.path.truncate(depth + 1);
            self.cursor.path[depth] += 1;
            (self.cursor.chain, self.has_advanced) = (None, true);
        }

        if has_changed {
            self.store(Move { from, to, kind: Kind::Node }, bytes);
        }
        Ok(self.cursor.path[depth] >= node.pointers.len())
    }

    /// Returns whether this pass is done with the chain.
    fn visit_chain(&mut self, mut from: u32, mut to: u32, length: u32) -> Result<bool, DbError> {
        let (first_page, mut pages_after) = (to, length - 1);
        if let Some(mark) = self.cursor.chain.take().filter(|_| from == to) {
            if (mark.first_page, mark.length) != (first_page, length) {
                return Ok(true);
            }
            (from, to, pages_after) = (mark.page, mark.page, mark.pages_after);
        }

        loop {
            let (next, mut bytes) = self.pages.read_overflow(from, pages_after)?;
            self.read.push(from);
            let place = if next == 0 { None } else { self.place(next)? };
            if let Some(place) = place {
                write_u32(&mut bytes, 0, place);
            } else if next != 0 {
                let bytes = bytes.clone();
                self.cursor.chain =
                    Some(ChainMark { first_page, length, page: to, pages_after, bytes });
            }
            if from != to || place.is_some_and(|place| place != next) {
                self.store(Move { from, to, kind: Kind::Overflow }, bytes);
            }

            let Some(place) = place else { return Ok(next == 0) };
            (from, to, pages_after) = (next, place, pages_after - 1);
            self.has_advanced = true;
        }
    }
}
