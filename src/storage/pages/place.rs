//! Places finished leaves in the application's database, within a write transaction of a job.
//!
//! `SQLite` allocates the pages, so it minds the freelist, the lock-byte page and
//! `max_page_count`: a *lender* table gets a row with a large BLOB, whose overflow pages are taken.
//! The lender is a state table that every job has. Its root is replaced by an empty leaf for that
//! moment, and restored at once, so that placing needs no table and no change of the schema.

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_128;

use super::access::{Pages, Purpose};
use super::builder::Builder;
use super::custody::Placement;
use super::format::{Node, Pointer, Shape, parse_overflow};
use super::pointer_map::{self, Entry};
use super::{Leaves, PageSource, PageStore, append};
use crate::db::{DbError, Lending, Sql};

/// It has rowids, and neither an index nor a constraint. `SQLite` does not expand a `zeroblob` in
/// the last column.
pub(super) const LENDER: &str = "_dotfill_changes";
const LEND: &str = "INSERT INTO main._dotfill_changes (was_plain) VALUES (zeroblob(?1))";
/// The largest BLOB that is inserted, well within the limit of `SQLite`.
const LOAN_BYTES_MAX: usize = 64 << 20;
/// Binding fewer pages with a copy is faster than searching for the handle of their statement.
const MANY_PAGES: usize = 100;

/// Appends leaves to dotfill's own b-trees of those names, each of which is named once.
///
/// Any SQL may follow in the transaction, also on those trees. After an error, the caller must
/// roll back. A transaction that is larger than the connection's cache writes its pages twice.
pub fn place(conn: &Connection, trees: &[(&str, &[&Leaves])]) -> Result<(), DbError> {
    Placing::prepare(conn, trees)?.apply(conn)
}

/// The two halves of [`place`]. The first needs no write lock. The second repeats it if a page that
/// it has read has changed, as by the application's `REINDEX`.
pub struct Placing<'p> {
    trees: &'p [(&'p str, &'p [&'p Leaves])],
    /// The version of the schema that has these roots; `None` if there is nothing to place.
    schema_version: Option<u32>,
    roots: Vec<u32>,
    lender: u32,
    new_pages: usize,
    /// The hash of each page from which that number follows.
    edges: Vec<(u32, u128)>,
}

impl<'p> Placing<'p> {
    /// Finds the trees, and counts the pages that they need.
    pub fn prepare(
        conn: &Connection,
        trees: &'p [(&'p str, &'p [&'p Leaves])],
    ) -> Result<Self, DbError> {
        let mut placing = Self {
            trees,
            schema_version: None,
            roots: Vec::new(),
            lender: 0,
            new_pages: 0,
            edges: Vec::new(),
        };
        let mut all_leaves = trees.iter().flat_map(|(_, leaves)| leaves.iter());
        if all_leaves.clone().all(|leaves| leaves.is_empty()) {
            return Ok(placing);
        }
        let _snapshot = crate::db::ensure_snapshot(conn)?;
        let pages = Pages::open(conn, Purpose::Migrating)?;
        if all_leaves.any(|leaves| leaves.format != pages.header.format()) {
            return Err(pages.refusal("its page size has changed meanwhile", "repeat the command"));
        }
        placing.roots =
            trees.iter().map(|(name, _)| pages.own_root(name)).collect::<Result<_, _>>()?;
        placing.lender = pages.own_root(LENDER)?;
        placing.schema_version = Some(pages.header.schema_version);
        let mut counter = Counter { pages: &pages, allocated: 0, edges: Vec::new() };
        placing.append_all(&mut counter)?;
        Ok(Self { new_pages: counter.allocated, edges: counter.edges, ..placing })
    }

    /// Places the leaves, within the caller's write transaction.
    pub fn apply(&self, conn: &Connection) -> Result<(), DbError> {
        let Some(schema_version) = self.schema_version else { return Ok(()) };
        let before = Pages::open(conn, Purpose::Migrating)?;
        if before.header.schema_version != schema_version || !before.have_hashes(&self.edges)? {
            return place(conn, self.trees);
        }
        let placement = Placement::begin(&before, &self.roots)?;
        let lent = borrow(&before, self.lender, self.new_pages)?;

        let pages = Pages::open(conn, Purpose::Migrating)?;
        let statement = pages.writing(lent.len() >= MANY_PAGES)?;
        let (written, links) = Default::default();
        let mut writer =
            Writer { pages: &pages, statement, unused: lent.iter(), placement, written, links };
        self.append_all(&mut writer)?;
        let Writer { statement, placement, written, links, .. } = writer;
        drop(statement);
        let maps = placement.finish(&pages, &lent, &written)?;
        maps.confirm(&pages, &links.store(&pages, &lent)?)?;
        // SQLite has marked the pages that it handed over as not parsed.
        pages.reparse(written.into_iter().filter(|page| lent.binary_search(page).is_err()))
    }

    fn append_all(&self, store: &mut dyn PageStore) -> Result<(), DbError> {
        let mut trees = self.trees.iter().zip(&self.roots);
        trees.try_for_each(|((_, leaves), root)| append(store, *root, leaves))
    }
}

/// Has `SQLite` allocate `count` pages to which nothing refers. Returns them in ascending order.
pub(super) fn borrow(before: &Pages<'_>, root: u32, count: usize) -> Result<Vec<u32>, DbError> {
    let format = before.header.format();
    let original = before.read(root)?;
    let empty = Builder::new(format, Shape { is_leaf: true, has_rowids: true });

    let mut lent = Vec::with_capacity(count);
    let mut earlier = before.header;
    while lent.len() < count {
        let wanted = (count - lent.len()).min(LOAN_BYTES_MAX / format.page_bytes);
        before.write_whole(root, empty.bytes())?;
        before.reparse([root])?;
        // The rest of the row stays in its cell.
        before.conn.run("allocate pages", LEND, [wanted * format.overflow_bytes()])?;

        let pages = Pages::open(before.conn, Purpose::Migrating)?;
        match pages.read_node(root)?.0.pointers[..] {
            [Pointer { page, chain_pages: Some(length), .. }] if length as usize == wanted => {
                // If the file has grown by the length of the chain, those pages need not be read.
                let header = &pages.header;
                let added = (earlier.page_count + 1..=header.page_count).filter(|page| {
                    pages.exists(*page)
                        && (!header.has_auto_vacuum || pointer_map::locate(header, *page).is_some())
                });
                if header.free_count == earlier.free_count && added.clone().count() == wanted {
                    lent.extend(added);
                } else {
                    collect_chain(&pages, page, length, &mut lent)?;
                }
            }
            _ => return Err(pages.failed_audit("SQLite has allocated other pages than expected")),
        }
        pages.write(root, original.clone())?;
        pages.reparse([root])?;
        earlier = pages.header;
    }
    lent.sort_unstable();
    Ok(lent)
}

/// Adds the pages of the overflow chain that begins at `page` to `found`.
pub(super) fn collect_chain(
    pages: &Pages<'_>,
    mut page: u32,
    length: u32,
    found: &mut Vec<u32>,
) -> Result<(), DbError> {
    for pages_after in (0..length).rev() {
        found.push(page);
        let next = pages.inspect(page, |bytes| parse_overflow(bytes, pages_after))?;
        page = next.ok_or_else(|| pages.damaged(page, "does not fit its overflow chain"))?;
    }
    Ok(())
}

fn read(pages: &Pages<'_>, page: u32, to: &mut [u8]) -> Result<(), DbError> {
    pages.inspect(page, |bytes| to[..bytes.len()].copy_from_slice(bytes))
}

/// Counts the pages that appending needs, and writes none.
struct Counter<'p> {
    pages: &'p Pages<'p>,
    allocated: usize,
    edges: Vec<(u32, u128)>,
}

impl PageSource for Counter<'_> {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        read(self.pages, page, to)?;
        self.edges.push((page, xxh3_128(&to[..self.pages.header.usable_bytes as usize])));
        Ok(())
    }
}

impl PageStore for Counter<'_> {
    fn write(&mut self, _: u32, _: &[u8]) -> Result<(), DbError> {
        Ok(())
    }

    fn allocate(&mut self) -> Result<u32, DbError> {
        self.allocated += 1;
        Ok(u32::MAX)
    }
}

/// The entries that the pointer maps have for the pages below the edges, and those that the written
/// pages need. Both stay empty without `auto_vacuum`.
#[derive(Default)]
struct Links {
    former: Vec<Entry>,
    new: Vec<Entry>,
}

impl Links {
    /// Stores only the entries that have changed, because the children of one page may lie all over
    /// the file. Returns the written maps.
    fn store(mut self, pages: &Pages<'_>, lent: &[u32]) -> Result<Vec<u32>, DbError> {
        self.former.sort_unstable();
        let is_former = |entry: &Entry| self.former.binary_search(entry).is_ok();
        let may_replace = |_, old: Entry| {
            is_former(&old) || old.is_overflow() && lent.binary_search(&old.page).is_ok()
        };
        pointer_map::store(pages, self.new.into_iter().filter(|new| !is_former(new)), &may_replace)
    }
}

/// Adds the entries of the pages to which b-tree page `number` refers, if the file has pointer maps.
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
    statement: Lending<'p>,
    unused: std::slice::Iter<'p, u32>,
    placement: Placement,
    written: Vec<u32>,
    links: Links,
}

impl Writer<'_> {
    fn write_page(&mut self, page: u32, bytes: &[u8]) -> Result<(), DbError> {
        self.written.push(page);
        self.pages.write_by(&mut self.statement, page, bytes)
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
        note_links(self.pages, page, bytes, &mut self.links.new)?;
        self.write_page(page, bytes).map(|()| self.placement.note_write(page, bytes))
    }

    fn write_overflow(&mut self, page: u32, next: u32, bytes: &[u8]) -> Result<(), DbError> {
        if next != 0 && self.pages.header.has_auto_vacuum {
            self.links.new.push(Entry::later_overflow(next, page));
        }
        self.write_page(page, bytes)
    }

    fn allocate(&mut self) -> Result<u32, DbError> {
        let page = self.unused.next().copied();
        page.ok_or_else(|| self.pages.failed_audit("it needs more pages than it has counted"))
    }
}
