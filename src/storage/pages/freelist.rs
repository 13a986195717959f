//! An in-memory copy of the database file's freelist, which a transaction brings up to date by reading a few pages.
//!
//! The freelist is a chain of *trunks*: free pages that list other free pages. Without `auto_vacuum`, `SQLite` uses it
//! as a stack, and empties a trunk before it touches the next one. So a read transaction assumes that the copy is valid
//! from the first unchanged trunk on, provided that the header's count of free pages agrees. That can be wrong, because
//! a trunk can be emptied and filled again. A write transaction therefore also reads each trunk that, according to the
//! WAL, has been written since the previous write transaction.

use xxhash_rust::xxh3::xxh3_128;

use super::access::{Header, Pages};
use super::allocate::is_map;
use super::format;
use crate::db::{DbError, WalMark};

/// An unchanged trunk shows that the rest of the freelist is unchanged only if it has at least this many pages. A
/// shorter trunk could be emptied, and by chance be filled with the same pages again.
const WITNESS_PAGES_MIN: usize = 32;
/// The most free pages that a newly written trunk lists, even if the database's page size would allow more.
pub const MEMBERS_MAX: usize = 1000;

/// Returns the successor of the trunk at `page`, and the free pages that it lists.
pub(super) fn read_trunk(pages: &Pages<'_>, page: u32) -> Result<(u32, Vec<u32>), DbError> {
    pages.inspect(page, |bytes| decode_trunk(pages, page, bytes))?
}

fn decode_trunk(pages: &Pages<'_>, page: u32, bytes: &[u8]) -> Result<(u32, Vec<u32>), DbError> {
    let may_be_free = |page: &u32| *page > 1 && pages.exists(*page) && !is_map(pages, *page);
    format::parse_trunk(bytes)
        .filter(|(_, leaves)| leaves.iter().chain([&page]).all(may_be_free))
        .ok_or_else(|| pages.damaged(page, "is not a valid page of the freelist"))
}

/// Encodes a trunk that lists `leaves`, and has the successor `next`. The result is not padded to a whole page.
pub(super) fn encode_trunk(next: u32, leaves: &[u32]) -> Vec<u8> {
    let count = u32::try_from(leaves.len()).expect("a trunk fits its page");
    [next, count].iter().chain(leaves).flat_map(|word| word.to_be_bytes()).collect()
}

pub struct Trunk {
    pub page: u32,
    /// The next trunk according to the file, or 0 if this is the last.
    pub next: u32,
    /// The trunk itself and the pages that it lists, in ascending order.
    pub members: Vec<u32>,
    /// The hash of the trunk's page, or `None` if that page has not been written yet.
    digest: Option<u128>,
}

impl Trunk {
    /// Creates a trunk from the free pages `members`, which are in ascending order. The highest one holds the list of
    /// the others, because low pages are reused first.
    pub fn new(members: &[u32]) -> Self {
        Self { page: members[members.len() - 1], next: 0, members: members.to_vec(), digest: None }
    }

    /// How many free pages a new trunk may comprise, including itself. `SQLite` leaves the last six entries of a trunk
    /// empty, to stay compatible with its earliest versions.
    pub fn capacity(header: &Header) -> usize {
        (header.usable_bytes as usize / 4 - 8).min(MEMBERS_MAX)
    }

    fn parse(pages: &Pages<'_>, page: u32, bytes: &[u8]) -> Result<Self, DbError> {
        let (next, mut members) = decode_trunk(pages, page, bytes)?;
        members.push(page);
        members.sort_unstable();
        Ok(Self { page, next, members, digest: Some(xxh3_128(bytes)) })
    }

    pub fn is_written(&self) -> bool {
        self.digest.is_some()
    }

    fn is_current(&self, pages: &Pages<'_>) -> Result<bool, DbError> {
        Ok(pages.exists(self.page) && self.digest == Some(xxh3_128(&pages.read(self.page)?)))
    }

    /// Fails unless the trunk's page in the database file still has the content that this copy remembers.
    pub fn confirm(&self, pages: &Pages<'_>) -> Result<(), DbError> {
        if self.is_current(pages)? {
            return Ok(());
        }
        Err(pages.refusal("another program has rearranged its free pages", "repeat the command"))
    }

    /// Makes `next` the successor of the trunk, and returns the content that the caller must write to its page.
    pub fn link(&mut self, next: u32, header: &Header) -> Vec<u8> {
        let leaves: Vec<u32> =
            self.members.iter().copied().filter(|member| *member != self.page).collect();
        let mut bytes = encode_trunk(next, &leaves);
        assert!(bytes.len() <= header.usable_bytes as usize, "a trunk fits its page");
        bytes.resize(header.usable_bytes as usize, 0);
        (self.next, self.digest) = (next, Some(xxh3_128(&bytes)));
        bytes
    }

    pub fn has_up_to(&self, page: u32) -> bool {
        self.members[0] <= page
    }

    pub fn has_after(&self, page: u32) -> bool {
        self.members[self.members.len() - 1] > page
    }

    pub(crate) fn straddles(&self, page: u32) -> bool {
        self.has_up_to(page) && self.has_after(page)
    }

    fn count_after(&self, page: u32) -> u32 {
        let count = match (self.has_up_to(page), self.has_after(page)) {
            (_, false) => 0,
            (false, true) => self.members.len(),
            (true, true) => {
                self.members.len() - self.members.partition_point(|member| *member <= page)
            }
        };
        u32::try_from(count).expect("a trunk fits its page")
    }
}

#[derive(Default)]
pub struct Freelist {
    /// The trunks in the order of their chain. `SQLite` takes pages from the first one.
    pub trunks: Vec<Trunk>,
    /// The position of the WAL at which this copy was last known to equal the file's freelist.
    exact_at: Option<WalMark>,
}

impl Freelist {
    /// Brings the copy fully up to date, whatever other connections have done to the freelist. The caller holds the
    /// write lock.
    pub fn refresh_exactly(&mut self, pages: &Pages<'_>) -> Result<(), DbError> {
        let mut written = self.exact_at.take().and_then(|mark| mark.pages_written(pages.conn));
        if let Some(written) = &mut written {
            written.sort_unstable();
        }
        let may_differ = |trunk: &&Trunk| {
            written.as_ref().is_none_or(|pages| pages.binary_search(&trunk.page).is_ok())
        };
        self.refresh(pages)?;
        let mut is_exact = true;
        for trunk in self.trunks.iter().filter(may_differ) {
            is_exact = is_exact && trunk.is_current(pages)?;
        }
        if !is_exact {
            self.trunks.clear();
            self.refresh(pages)?;
        }
        self.exact_at = Some(WalMark::take(pages.conn));
        Ok(())
    }

    /// Reads the trunks that others have changed since the last call.
    pub fn refresh(&mut self, pages: &Pages<'_>) -> Result<(), DbError> {
        let wrong_count = || pages.damaged(1, "has a wrong number of free pages");
        let (mut next, mut unread) = (pages.header.first_trunk, pages.header.free_count);
        if unread >= pages.header.page_count {
            return Err(wrong_count());
        }

        let mut fresh = Vec::new();
        while next != 0 {
            let bytes = pages.read(next)?;
            if let Some(at) = self.find_unchanged(next, &bytes, unread) {
                self.trunks.splice(..at, fresh);
                return Ok(());
            }
            let trunk = Trunk::parse(pages, next, &bytes)?;
            unread = unread.checked_sub(trunk.count_after(0)).ok_or_else(wrong_count)?;
            next = trunk.next;
            fresh.push(trunk);
        }

        self.trunks = fresh;
        if unread == 0 { Ok(()) } else { Err(wrong_count()) }
    }

    /// Returns the position in `trunks` of the trunk at `page`, if the copy is still valid from that trunk on. The
    /// trunk must still have the content `bytes`, and the copy must have `count` free pages from there on.
    fn find_unchanged(&self, page: u32, bytes: &[u8], count: u32) -> Option<usize> {
        let at = self.trunks.iter().position(|trunk| trunk.page == page)?;
        let rest = &self.trunks[at..];
        let is_valid = rest[0].members.len() >= WITNESS_PAGES_MIN
            && rest[0].digest == Some(xxh3_128(bytes))
            && rest.iter().map(|trunk| trunk.members.len()).sum::<usize>() == count as usize;
        is_valid.then_some(at)
    }

    pub fn pages(&self) -> impl Iterator<Item = u32> {
        self.trunks.iter().flat_map(|trunk| trunk.members.iter().copied())
    }

    pub fn contains(&self, page: u32) -> bool {
        self.trunks.iter().any(|trunk| trunk.members.binary_search(&page).is_ok())
    }

    /// The trunk that lists `page`. Returns `None` if the page is in use, or is a trunk itself.
    pub fn listing(&self, page: u32) -> Option<&Trunk> {
        let lists =
            |trunk: &&Trunk| trunk.page != page && trunk.members.binary_search(&page).is_ok();
        self.trunks.iter().find(lists)
    }

    pub fn count_after(&self, page: u32) -> u32 {
        self.trunks.iter().map(|trunk| trunk.count_after(page)).sum()
    }

    /// The position of the first trunk from which `SQLite` could take a page after `target`, while a page at or before
    /// `target` is still free.
    pub fn first_misplaced(&self, target: u32) -> Option<usize> {
        let last_low = self.trunks.iter().rposition(|trunk| trunk.has_up_to(target))?;
        self.trunks[..=last_low].iter().position(|trunk| trunk.has_after(target))
    }

    pub fn first_straddling(&self, page: u32) -> Option<usize> {
        self.trunks.iter().position(|trunk| trunk.straddles(page))
    }
}
