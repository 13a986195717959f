//! Shrinks a file without `auto_vacuum`: chooses the target, and runs the transactions.

use std::path::Path;
use std::time::Instant;

use super::edit::{Edit, TRUNKS_MAX};
use super::walk::Cursor;
use super::{MOVING, in_snapshot, next_batch_pages};
use crate::db::DbError;
use crate::job::error::{Result, RunError};
use crate::job::pace::Batch;
use crate::job::upkeep::Upkeep;
use crate::pages::access::{Header, Pages, Purpose};
use crate::pages::freelist::Freelist;

/// How often the file is truncated, if the application keeps freeing or taking pages at its end.
const ROUNDS_MAX: u32 = 4;
/// A round moves one page for so many pages of the budget. Each is written to the WAL and to the
/// file, perhaps with its parent, and each transaction also writes the freelist.
const BUDGET_PER_MOVE: u64 = 8;
/// The passes over all b-trees in one round.
const PASSES_MAX: u32 = 8;
/// The work of one snapshot that looks for pages to move, in bytes that could be written instead.
const SEEK_BYTES: u32 = 512 << 10;
/// The fewest roots that a transaction moves: each such transaction changes the schema's version.
const ROOTS_MIN: u32 = 64;
/// The most such transactions in one pass. `SQLite` gives up on a statement after 50 changes of the
/// schema, and some builds after 25.
const ROOT_TRANSACTIONS_MAX: u32 = 8;
/// Each of them has parsed the schema. The application gets so many times as long to do that too.
const SCHEMA_PAUSE_FACTOR: u32 = 3;
/// How often one transaction starts again because the application has changed the schema.
const SCHEMA_CHANGES_MAX: u32 = 1000;

/// The free pages that stay for an application that is writing.
fn spare_pages(header: &Header) -> u32 {
    header.used_count() / 100 + 16
}

/// The file, as the last transaction has seen it.
struct Layout {
    header: Header,
    freelist: Freelist,
    /// The last page that is to stay. It rises if the application needs the room.
    target: u32,
    /// Pages up to this one move only in a later round.
    postponed_up_to: u32,
}

impl Layout {
    fn refresh(&mut self, pages: &Pages<'_>, has_company: bool) -> Result<(), DbError> {
        if pages.header.has_auto_vacuum {
            return Err(pages.refusal("auto_vacuum was turned on meanwhile", "repeat the command"));
        }
        self.header = pages.header;
        self.freelist.refresh(pages)?;

        let spare = if has_company { spare_pages(&self.header) } else { 0 };
        if self.target < self.header.last_page_with(spare / 2) {
            self.target = self.header.last_page_with(spare);
        }
        Ok(())
    }

    fn used_after(&self, page: u32) -> u32 {
        self.header.pages_after(page).saturating_sub(self.freelist.count_after(page))
    }

    /// The last page that this round leaves where it is.
    fn last_unmoved(&self) -> u32 {
        self.target.max(self.postponed_up_to)
    }

    fn pages_to_move(&self) -> u32 {
        self.used_after(self.last_unmoved())
    }

    /// The first page from the target on after which at most `count` pages are in use.
    fn page_before_last(&self, count: u64) -> u32 {
        let (mut start, mut end) = (self.target, self.header.page_count);
        while start < end {
            let middle = start.midpoint(end);
            if u64::from(self.used_after(middle)) <= count {
                end = middle;
            } else {
                start = middle + 1;
            }
        }
        start
    }
}

struct Compactor<'c, 'a> {
    db: &'c Path,
    job: &'c mut Upkeep<'a>,
    layout: Layout,
}

/// Returns the free pages. With a budget, it truncates the file after each part of that, because
/// moved pages alone return nothing.
pub(super) fn run(db: &Path, job: &mut Upkeep<'_>, budget_bytes: Option<u64>) -> Result<()> {
    // Packing may have spent a part of it.
    let left = budget_bytes.map(|all| all.saturating_sub(job.pace.bytes_written()).max(all / 4));
    let round_pages = left.map_or(u64::MAX, |bytes| bytes / job.pace.wal.bytes(BUDGET_PER_MOVE));
    let mut compactor = Compactor::new(db, job)?;
    let mut round = 0;
    while round < ROUNDS_MAX {
        compactor.layout.target = 0;
        compactor.refresh()?;
        let Layout { header, target, .. } = compactor.layout;
        let negligible = if round == 0 { 0 } else { spare_pages(&header) };
        if header.pages_after(target) <= negligible {
            break;
        }

        compactor.layout.postponed_up_to = compactor.layout.page_before_last(round_pages.max(1));
        compactor.job.pace.stage(MOVING, 0, compactor.layout.pages_to_move().into());
        compactor.sink_high_pages()?;
        for _ in 0..PASSES_MAX {
            compactor.move_roots()?;
            compactor.move_other_pages()?;
        }
        compactor.truncate()?;

        // The budget limits the rounds that have left pages for later.
        let Layout { header: after, postponed_up_to, .. } = compactor.layout;
        round += u32::from(postponed_up_to == target || after.page_count >= header.page_count);
    }
    Ok(())
}

/// Overwrites the free pages that stay in the file. They may have copies of moved pages, also
/// from an earlier call, which the application's `secure_delete` would never reach.
pub(super) fn clear_free_pages(db: &Path, job: &mut Upkeep<'_>) -> Result<()> {
    Compactor::new(db, job)?.clear_free_pages()
}

impl<'c, 'a> Compactor<'c, 'a> {
    fn new(db: &'c Path, job: &'c mut Upkeep<'a>) -> Result<Self> {
        let header = in_snapshot(job.session.conn(), |pages| Ok(pages.header))?;
        let layout =
            Layout { header, freelist: Freelist::default(), target: 0, postponed_up_to: 0 };
        Ok(Self { db, job, layout })
    }

    /// Rearranges the freelist, so that the application fills the start of the file.
    fn sink_high_pages(&mut self) -> Result<()> {
        for _ in 0..self.layout.freelist.trunks.len() {
            if self.layout.freelist.first_misplaced(self.layout.target).is_none() {
                break;
            }
            self.write(&mut |edit, _| edit.sink_high_pages().map(|()| 0))?;
        }
        Ok(())
    }

    fn move_roots(&mut self) -> Result<()> {
        let roots =
            self.read(|pages, layout| pages.roots_after(layout.target, i64::MIN, u32::MAX))?;
        let mut left = roots.len();
        let share = u32::try_from(left).unwrap_or(u32::MAX).div_ceil(ROOT_TRANSACTIONS_MAX);
        while left > 0 {
            let mut began = Instant::now();
            self.write(&mut |edit, limit| {
                began = Instant::now();
                let limit = u32::try_from(limit).unwrap_or(u32::MAX);
                let moved = edit.move_roots(limit.max(share).max(ROOTS_MIN))?;
                left = if moved == 0 { 0 } else { left.saturating_sub(moved) };
                Ok(0)
            })?;

            let Upkeep { pace, session } = &mut *self.job;
            if left > 0 && (pace.has_neighbour() || session.has_seen_writer()) {
                pace.idle(session, began.elapsed() * SCHEMA_PAUSE_FACTOR)?;
            }
        }
        Ok(())
    }

    fn clear_free_pages(&mut self) -> Result<()> {
        self.refresh()?;
        let free: Vec<u32> = self.layout.freelist.pages().collect();
        for some in free.chunks((SEEK_BYTES / self.layout.header.page_bytes) as usize) {
            let mut filled = self.read(|pages, layout| {
                let mut filled = Vec::new();
                for page in some.iter().filter(|page| layout.freelist.listing(**page).is_some()) {
                    if pages.inspect(*page, |bytes| bytes.iter().any(|byte| *byte != 0))? {
                        filled.push(*page);
                    }
                }
                Ok(filled)
            })?;
            while !filled.is_empty() {
                self.write(&mut |edit, limit| {
                    let count = filled.len().min(usize::try_from(limit).unwrap_or(usize::MAX));
                    filled.drain(..count).try_for_each(|page| edit.clear(page))?;
                    Ok(count as u64)
                })?;
            }
        }
        Ok(())
    }

    /// One pass. It takes the write lock only where a page has to move.
    fn move_other_pages(&mut self) -> Result<()> {
        let mut cursor = Cursor::default();
        let limit = u64::from(SEEK_BYTES / self.layout.header.page_bytes);
        self.refresh()?;
        while !cursor.is_at_end && self.layout.pages_to_move() > 0 {
            if self.read(|pages, layout| {
                cursor.seek(pages, &layout.freelist, layout.last_unmoved(), limit)
            })? {
                let last_unmoved = self.layout.last_unmoved();
                self.write(&mut |edit, limit| cursor.move_pages(edit, last_unmoved, limit))?;
            }
        }
        Ok(())
    }

    /// Removes the free end of the file. Its pages are scattered over the trunks, so this halves
    /// it until one transaction can remove the last part.
    fn truncate(&mut self) -> Result<()> {
        self.refresh()?;
        self.layout.target = self.layout.page_before_last(0);

        let mut ends = vec![self.layout.target];
        while let Some(end) = ends.last().map(|end| self.layout.target.max(*end))
            && self.layout.used_after(end) == 0
        {
            let Layout { header, freelist, .. } = &self.layout;
            if freelist.trunks.iter().filter(|trunk| trunk.has_after(end)).count() <= TRUNKS_MAX {
                self.write(&mut |edit, _| edit.truncate(end).map(|()| 0))?;
                // A file system that frees gigabytes at once delays the application's syncs.
                self.job.shorten_file(self.db)?;
                ends.pop();
            } else if freelist.first_straddling(end).is_some() {
                self.write(&mut |edit, _| edit.split_trunks(end).map(|()| 0))?;
            } else {
                ends.push(end.midpoint(header.page_count));
            }
            self.refresh()?;
        }
        Ok(())
    }

    fn refresh(&mut self) -> Result<()> {
        self.read(|_, _| Ok(()))
    }

    fn read<T>(
        &mut self,
        work: impl FnOnce(&Pages<'_>, &Layout) -> Result<T, DbError>,
    ) -> Result<T> {
        self.job.before_snapshot()?;
        let Upkeep { pace, session } = &*self.job;
        in_snapshot(session.conn(), |pages| {
            self.layout.refresh(pages, pace.has_neighbour() || session.has_seen_writer())?;
            Ok(work(pages, &self.layout)?)
        })
    }

    /// Runs one transaction. `work` gets how many pages it should write, and returns how many it
    /// has, or 0 if its time says nothing about that of other transactions.
    fn write(
        &mut self,
        work: &mut dyn FnMut(&mut Edit<'_>, u64) -> Result<u64, DbError>,
    ) -> Result<()> {
        for _ in 0..SCHEMA_CHANGES_MAX {
            let limit = next_batch_pages(self.job)?;
            if self.job.session.schema_changed()? {
                // That may have been a VACUUM or a restore, which replace the whole freelist.
                self.job.session.accept_schema()?;
                self.layout.freelist = Freelist::default();
                self.refresh()?;
            }

            let (Upkeep { pace, session }, layout) = (&mut *self.job, &mut self.layout);
            let has_company = pace.has_neighbour() || session.has_seen_writer();
            let done = session.transact(|conn| {
                let pages = Pages::open(conn, Purpose::Shrinking)?;
                layout.refresh(&pages, has_company)?;
                layout.freelist.refresh_exactly(&pages)?;
                let mut edit = Edit::new(&pages, &mut layout.freelist, layout.target);
                Ok((work(&mut edit, limit)?, edit.finish()?))
            });

            if !matches!(done, Err(RunError::SchemaChanged)) {
                let done = done?;
                let (written, moved) = done.value;
                pace.after_commit(done, Batch::rows(written).passing(moved));
                return Ok(());
            }
        }
        Err(RunError::SchemaChanged)
    }
}
