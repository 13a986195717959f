//! Appends finished leaves to dotfill's own b-trees, such as the copy of a table. This is called *placing* them. It
//! gives the leaves page numbers, and links them into the *right edge* of each tree: the path from its root to its last
//! leaf.
//!
//! A *pointer map* is a page of an `auto_vacuum` database that records the parent of each of the following pages.

use rusqlite::Connection;

use super::access::Pages;
use super::allocate::allocate;
use super::custody::Placement;
use super::format::Node;
use super::patch::Patch;
use super::pointer_map::{self, Entry};
use super::{Leaves, PageSource, PageStore, append};
use crate::db::DbError;

/// A list of b-trees that belong to dotfill: each tree's name, and the leaves to append to it. No name may occur twice.
type Trees<'t> = &'t [(&'t str, &'t [&'t Leaves])];

/// Appends leaves to their trees, within the caller's write transaction. See [`Patch::write`] for what may follow.
pub fn place(conn: &Connection, trees: Trees<'_>) -> Result<(), DbError> {
    Placing::prepare(conn, trees)?.apply(conn)
}

/// Places leaves in two steps, `prepare` and `apply`, of which only `apply` needs the write lock. `apply` repeats the
/// first step if a page that it read has changed since, as happens if the application allocates pages or runs
/// `REINDEX`.
pub struct Placing<'p> {
    trees: Trees<'p>,
    /// The pages to write, or `None` if there are no leaves to place.
    patch: Option<Patch>,
}

impl<'p> Placing<'p> {
    /// Builds and audits the patch that appends the leaves, without writing to the database.
    pub fn prepare(conn: &Connection, trees: Trees<'p>) -> Result<Self, DbError> {
        let has_rows = all_leaves(trees).any(|leaves| !leaves.is_empty());
        Ok(Self { trees, patch: has_rows.then(|| make_patch(conn, trees)).transpose()? })
    }

    /// Places the leaves, within the caller's write transaction.
    pub fn apply(&self, conn: &Connection) -> Result<(), DbError> {
        let Some(patch) = &self.patch else { return Ok(()) };
        patch.write_or(conn, || make_patch(conn, self.trees))
    }
}

fn all_leaves(trees: Trees<'_>) -> impl Iterator<Item = &Leaves> {
    trees.iter().flat_map(|(_, leaves)| leaves.iter().copied())
}

pub(super) fn make_patch(conn: &Connection, trees: Trees<'_>) -> Result<Patch, DbError> {
    let _snapshot = crate::db::ensure_snapshot(conn)?;
    let before = Pages::open_for_patch(conn)?;
    if all_leaves(trees).any(|leaves| leaves.format != before.header.format()) {
        return Err(before.refusal("its page size has changed meanwhile", "repeat the command"));
    }
    let roots = trees.iter().map(|(name, _)| before.own_root(name));
    let roots: Vec<u32> = roots.collect::<Result<_, _>>()?;
    let append_all = |store: &mut dyn PageStore| {
        let mut trees = trees.iter().zip(&roots);
        trees.try_for_each(|((_, leaves), root)| append(store, *root, leaves))
    };

    let mut counter = Counter { pages: &before, allocated: 0, written: 0 };
    append_all(&mut counter)?;
    before.expect_writes(counter.written);
    let placement = Placement::begin(&before, &roots)?;
    let (pages, new) = allocate(&before, counter.allocated)?;

    let (written, links) = Default::default();
    let mut writer = Writer { pages: &pages, unused: new.iter(), written, links };
    append_all(&mut writer)?;
    let maps = placement.finish(&pages, &new, &writer.written)?;
    maps.confirm(&pages, &writer.links.store(&pages, &new)?)?;
    Ok(pages.take_patch())
}

fn read(pages: &Pages<'_>, page: u32, to: &mut [u8]) -> Result<(), DbError> {
    pages.inspect(page, |bytes| to[..bytes.len()].copy_from_slice(bytes))
}

/// A dry run of appending the leaves. It counts the pages that would be allocated and written, and writes none.
struct Counter<'p> {
    pages: &'p Pages<'p>,
    allocated: usize,
    written: usize,
}

impl PageSource for Counter<'_> {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        read(self.pages, page, to)
    }
}

impl PageStore for Counter<'_> {
    fn write(&mut self, _: u32, _: &[u8]) -> Result<(), DbError> {
        self.written += 1;
        Ok(())
    }

    fn allocate(&mut self) -> Result<u32, DbError> {
        self.allocated += 1;
        Ok(u32::MAX)
    }
}

/// Entries of the pointer maps. `former` are the current entries for the children of the pages on the trees' right
/// edges, and `new` are the entries that the written pages need. Both stay empty without `auto_vacuum`.
#[derive(Default)]
struct Links {
    former: Vec<Entry>,
    new: Vec<Entry>,
}

impl Links {
    /// Stores the entries that have changed, and returns the numbers of the pointer maps that it has written. Storing
    /// all entries would write many more maps, because the children of one page may lie all over the file.
    fn store(mut self, pages: &Pages<'_>, allocated: &[u32]) -> Result<Vec<u32>, DbError> {
        self.former.sort_unstable();
        let is_former = |entry: &Entry| self.former.binary_search(entry).is_ok();
        let may_replace = |_, entry: Entry| {
            is_former(&entry) || entry.is_free() && allocated.binary_search(&entry.page).is_ok()
        };
        pointer_map::store(
            pages,
            self.new.into_iter().filter(|entry| !is_former(entry)),
            &may_replace,
        )
    }
}

/// Appends to `entries` the pointer-map entry of each page to which b-tree page `number` refers. Does nothing if the
/// file has no pointer maps.
fn note_links(
    pages: &Pages<'_>,
    number: u32,
    bytes: &[u8],
    entries: &mut Vec<Entry>,
) -> Result<(), DbError> {
    if pages.header.has_auto_vacuum {
        let node = Node::parse(number, &bytes[..pages.header.usable_bytes as usize]);
        let node = node.ok_or_else(|| pages.damaged(number, "is not a valid b-tree page"))?;
        entries.extend(Entry::below(number, &node));
    }
    Ok(())
}

struct Writer<'p> {
    pages: &'p Pages<'p>,
    unused: std::slice::Iter<'p, u32>,
    written: Vec<u32>,
    links: Links,
}

impl Writer<'_> {
    fn write_page(&mut self, page: u32, bytes: &[u8]) {
        self.written.push(page);
        self.pages.write(page, bytes);
    }
}

impl PageSource for Writer<'_> {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        read(self.pages, page, to)?;
        note_links(self.pages, page, to, &mut self.links.former)
    }
}

impl PageStore for Writer<'_> {
    fn write(&mut self, page: u32, bytes: &[u8]) -> Result<(), DbError> {
        self.write_page(page, bytes);
        note_links(self.pages, page, bytes, &mut self.links.new)
    }

    fn write_overflow(&mut self, page: u32, next: u32, bytes: &[u8]) -> Result<(), DbError> {
        if next != 0 && self.pages.header.has_auto_vacuum {
            self.links.new.push(Entry::later_overflow(next, page));
        }
        self.write_page(page, bytes);
        Ok(())
    }

    fn allocate(&mut self) -> Result<u32, DbError> {
        let page = self.unused.next().copied();
        page.ok_or_else(|| self.pages.failed_audit("it needs more pages than it has counted"))
    }
}
