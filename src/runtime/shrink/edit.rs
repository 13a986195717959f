//! The page changes of one transaction of `shrink`. They stay in memory until [`Edit::finish`] writes and audits them.
//! `shrink` makes a database file smaller: it moves used pages from the end of the file into free pages, and then
//! truncates the file.
//!
//! The freelist is a chain of *trunks*, which are free pages that list other free pages. Its *top* is the first trunk,
//! and its *bottom* the last.
//!
//! A page is *low* if it lies at or before the target size of the file, and *high* otherwise. Free low pages go to the
//! top of the freelist, from which the application takes pages. Free high pages go to its bottom.

use crate::db::schema::Objects;
use crate::db::{DbError, Sql};
use crate::job::btree::schema;
use crate::pages::access::{FIRST_TRUNK, FREE_COUNT, PAGE_COUNT, Pages, write_u32};
use crate::pages::audit::{Audit, Claims, Kind, Move};
use crate::pages::freelist::{Freelist, MEMBERS_MAX, Trunk};

/// The most trunk pages of the freelist that one transaction rearranges.
pub(super) const TRUNKS_MAX: usize = 8;

pub(super) struct Edit<'e> {
    pub pages: &'e Pages<'e>,
    pub target: u32,
    freelist: &'e mut Freelist,
    /// The low and the high free pages that this edit has taken out of their trunks, and has not yet used or listed in
    /// a new trunk. In `low`, the lowest page comes last.
    low: Vec<u32>,
    high: Vec<u32>,
    /// A page number that divides the high pages into two groups. No new trunk lists pages of both groups.
    boundary: u32,
    last_page: u32,
    writes: Vec<(u32, Vec<u8>)>,
    /// For each root page that moves: the rowid of its object in `sqlite_schema`, and its new page number.
    new_roots: Vec<(i64, u32)>,
    claims: Claims,
}

impl<'e> Edit<'e> {
    /// Begins an edit. `freelist` must be up to date, and becomes invalid if the transaction does not commit.
    pub fn new(pages: &'e Pages<'e>, freelist: &'e mut Freelist, target: u32) -> Self {
        assert!(!pages.header.has_auto_vacuum, "pointer maps are not maintained");
        Self {
            pages,
            target,
            freelist,
            low: Vec::new(),
            high: Vec::new(),
            boundary: target,
            last_page: pages.header.page_count,
            writes: Vec::new(),
            new_roots: Vec::new(),
            claims: Claims::default(),
        }
    }

    pub fn freelist(&self) -> &Freelist {
        self.freelist
    }

    /// Takes a trunk out of the freelist, so that this edit can use its pages.
    fn dissolve(&mut self, position: usize) -> Result<(), DbError> {
        let trunk = self.freelist.trunks.remove(position);
        trunk.confirm(self.pages)?;
        self.claims.old_trunks.push(trunk.page);

        let (low, high) =
            trunk.members.split_at(trunk.members.partition_point(|page| *page <= self.target));
        self.high.extend(high);
        self.low.extend(low.iter().rev());
        Ok(())
    }

    /// Takes the trunks that `find` selects out of the freelist, up to the limits for one transaction.
    fn dissolve_some(&mut self, find: impl Fn(&Freelist) -> Option<usize>) -> Result<(), DbError> {
        while self.claims.old_trunks.len() < TRUNKS_MAX
            && self.low.len() + self.high.len() < TRUNKS_MAX * MEMBERS_MAX
            && let Some(position) = find(self.freelist)
        {
            self.dissolve(position)?;
        }
        Ok(())
    }

    /// Moves some free high pages to the bottom of the freelist, where the application does not take them.
    pub fn sink_high_pages(&mut self) -> Result<(), DbError> {
        let target = self.target;
        self.dissolve_some(|freelist| freelist.first_misplaced(target))
    }

    /// Takes some trunks out of the freelist that list pages both before and after the page `boundary`. When the edit
    /// finishes, it lists the two groups in separate trunks.
    pub fn split_trunks(&mut self, boundary: u32) -> Result<(), DbError> {
        self.boundary = boundary;
        self.dissolve_some(|freelist| freelist.first_straddling(boundary))
    }

    /// Frees the high page `page`, and returns the low page in which the caller must store its content.
    pub fn relocate(&mut self, page: u32) -> Result<u32, DbError> {
        if self.low.is_empty()
            && let Some(at) =
                self.freelist.trunks.iter().position(|trunk| trunk.has_up_to(self.target))
        {
            self.dissolve(at)?;
        }
        self.high.push(page);
        // The target leaves room for every page that is in use, so a lack of low pages means that the file is damaged.
        self.low.pop().ok_or_else(|| self.pages.damaged(page, "is both in use and free"))
    }

    /// Queues `bytes` as the content of the page `moved.to`. The page has either moved there, or stayed and had its
    /// pointers changed.
    pub fn store(&mut self, moved: Move, bytes: Vec<u8>) {
        self.writes.push((moved.to, bytes));
        self.claims.moves.push(moved);
    }

    /// Fills `page` with zeros, if it is still free. Nothing refers to a free page's content.
    pub fn clear(&self, page: u32) -> Result<(), DbError> {
        let Some(trunk) = self.freelist.listing(page) else { return Ok(()) };
        trunk.confirm(self.pages)?;
        self.pages.write(page, &[]);
        Ok(())
    }

    /// Moves up to `limit` high root pages, and returns how many it has moved. The transaction must move no other page,
    /// because `SQLite` must still store the new page numbers in `sqlite_schema`.
    pub fn move_roots(&mut self, limit: u32) -> Result<usize, DbError> {
        for (rowid, from) in self.pages.roots_after(self.target, i64::MIN, limit)? {
            let (to, (_, bytes)) = (self.relocate(from)?, self.pages.read_node(from)?);
            self.store(Move { from, to, kind: Kind::Node }, bytes);
            self.claims.roots.push(from);
            self.new_roots.push((rowid, to));
        }
        Ok(self.new_roots.len())
    }

    /// Removes the pages after `last_page` from the file, if they are all free.
    pub fn truncate(&mut self, last_page: u32) -> Result<(), DbError> {
        let removed = self.pages.header.pages_after(last_page);
        if removed == 0 || self.freelist.count_after(last_page) != removed {
            return Ok(());
        }

        while let Some(at) =
            self.freelist.trunks.iter().position(|trunk| trunk.has_after(last_page))
        {
            self.dissolve(at)?;
        }
        self.low.retain(|page| *page <= last_page);
        self.high.retain(|page| *page <= last_page);
        self.last_page = last_page - u32::from(last_page == self.pages.header.lock_page());
        Ok(())
    }

    /// Writes and audits all changes, and returns how many pages have moved. After an error, the caller must roll back.
    pub fn finish(mut self) -> Result<u64, DbError> {
        if self.claims.old_trunks.is_empty() && self.writes.is_empty() {
            return self.pages.flush().map(|()| 0);
        }
        self.form_trunks()?;
        self.link_trunks()?;
        self.update_header()?;

        let pages = self.pages;
        let read = |page| pages.read(page);
        let audit = Audit::begin(&self.claims, pages.header.lock_page(), &read)?;
        let written: Vec<u32> = self.writes.iter().map(|(page, _)| *page).collect();
        self.writes.iter().for_each(|(page, bytes)| pages.write(*page, bytes));
        if let Some(problem) = audit.finish(&written, &read)? {
            return Err(pages.failed_audit(problem));
        }

        if self.last_page < pages.header.page_count {
            assert!(self.new_roots.is_empty(), "roots move in a transaction of their own");
            pages.flush_and_truncate(self.last_page)?;
        } else {
            pages.flush()?;
            update_roots(pages, &self.new_roots)?;
        }
        Ok(self.claims.moves.iter().filter(|moved| moved.from != moved.to).count() as u64)
    }

    /// Puts the free pages in `low` and `high` into new trunks.
    fn form_trunks(&mut self) -> Result<(), DbError> {
        let capacity = Trunk::capacity(&self.pages.header);
        let is_short = |trunk: &Trunk| trunk.members.len() < capacity / 2;
        if !self.high.is_empty() && self.freelist.trunks.last().is_some_and(is_short) {
            self.dissolve(self.freelist.trunks.len() - 1)?;
        }
        if !self.low.is_empty() && self.freelist.trunks.first().is_some_and(is_short) {
            self.dissolve(0)?;
        }

        self.low.sort_unstable();
        self.high.sort_unstable();
        let (near, far) =
            self.high.split_at(self.high.partition_point(|page| *page <= self.boundary));
        let trunks = &mut self.freelist.trunks;
        trunks.splice(..0, self.low.rchunks(capacity).rev().map(Trunk::new));
        trunks.extend(near.chunks(capacity).chain(far.chunks(capacity)).map(Trunk::new));
        Ok(())
    }

    /// Writes each trunk page that is new, or whose pointer to the next trunk has changed.
    fn link_trunks(&mut self) -> Result<(), DbError> {
        let mut next = 0;
        for trunk in self.freelist.trunks.iter_mut().rev() {
            if !trunk.is_written() || trunk.next != next {
                if trunk.is_written() {
                    trunk.confirm(self.pages)?;
                    self.claims.old_trunks.push(trunk.page);
                }
                self.writes.push((trunk.page, trunk.link(next, &self.pages.header)));
                self.claims.new_trunks.push(trunk.page);
            }
            next = trunk.page;
        }
        Ok(())
    }

    fn update_header(&mut self) -> Result<(), DbError> {
        let position = self.writes.iter().position(|(page, _)| *page == 1);
        let position = position.unwrap_or(self.writes.len());
        if position == self.writes.len() {
            self.store(Move { from: 1, to: 1, kind: Kind::Node }, self.pages.read(1)?);
        }

        let first = &mut self.writes[position].1;
        write_u32(first, PAGE_COUNT, self.last_page);
        write_u32(first, FIRST_TRUNK, self.freelist.trunks.first().map_or(0, |trunk| trunk.page));
        write_u32(first, FREE_COUNT, self.freelist.count_after(0));
        Ok(())
    }
}

/// Stores the new root pages in `sqlite_schema`. That is ordinary SQL, which may allocate pages, so the freelist must
/// already be written.
fn update_roots(pages: &Pages<'_>, roots: &[(i64, u32)]) -> Result<(), DbError> {
    if roots.is_empty() {
        return Ok(());
    }
    schema::edit(pages.conn, || {
        let mut update =
            pages.conn.prepare("UPDATE sqlite_schema SET rootpage = ?2 WHERE rowid = ?1")?;
        roots.iter().try_for_each(|root| update.execute(*root).map(drop))
    })?;

    let trees = Objects::of(pages.conn).subquery();
    let sql = format!("SELECT 1 FROM {trees} WHERE rowid = ?1 AND rootpage = ?2");
    for root in roots {
        if !pages.conn.has("read the schema", &sql, *root)? {
            return Err(pages.failed_audit("the schema does not name a moved root"));
        }
    }
    Ok(())
}
