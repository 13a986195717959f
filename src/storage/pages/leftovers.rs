//! Tells from a sample of pages whether the writers of a database leave deleted content in the file.

use rusqlite::Connection;

use super::access::{DEPTH_MAX, Pages, Purpose};
use super::format::{Node, Shape, parse_trunk};
use crate::db::schema::Objects;
use crate::db::{self, DbError};

/// How many free pages are read.
const FREE_SAMPLE: usize = 16;
/// How many leaves of one b-tree are read.
const TREE_SAMPLE: usize = 64;
/// Of all b-trees, a sixteenth of the file's pages is read, within these bounds.
const USED_SAMPLE: (u32, u32) = (64, 1024);
/// So many pages of either sample must have such content. Fewer may be an accident.
const WITNESSES_MIN: usize = 8;
/// A page that is otherwise cleared keeps about so many bytes of its header.
const HEADER_BYTES: usize = 16;

/// Whether free pages, or the free blocks of leaves, still have their former content. `secure_delete` would have
/// cleared both. False if the pages cannot be read.
pub fn keeps_deleted_content(conn: &Connection) -> Result<bool, DbError> {
    let _snapshot = db::ensure_snapshot(conn)?;
    if super::obstacle(conn)?.is_some() || db::Sql::setting::<u32>(conn, "page_count")? == 0 {
        return Ok(false);
    }
    let pages = Pages::open(conn, Purpose::Migrating)?;
    if count_uncleared_free_pages(&pages)? >= WITNESSES_MIN {
        return Ok(true);
    }
    let mut trees = Objects::of(conn).trees()?;
    trees.retain(|tree| !tree.table.starts_with("_dotfill"));
    // An insert in the middle of an index frees blocks; an append to a table frees none.
    trees.sort_by_key(|tree| tree.kind != "index");
    let pages_left = (pages.header.page_count / 16).clamp(USED_SAMPLE.0, USED_SAMPLE.1);
    let mut blocks = FreeBlocks { pages: &pages, pages_left, cleared: 0, uncleared: 0 };
    trees.iter().try_for_each(|tree| blocks.sample(tree.root(), TREE_SAMPLE, 1))?;
    // Many cleared blocks show that the others are older than the application's pragma.
    Ok(blocks.uncleared >= WITNESSES_MIN && blocks.uncleared > 4 * blocks.cleared)
}

/// Reads some of the pages that the first trunks of the freelist name.
fn count_uncleared_free_pages(pages: &Pages<'_>) -> Result<usize, DbError> {
    let (mut trunk, mut sample) = (pages.header.first_trunk, Vec::new());
    for _ in 0..FREE_SAMPLE {
        if sample.len() >= FREE_SAMPLE || trunk == 0 || !pages.exists(trunk) {
            break;
        }
        let Some((next, leaves)) = pages.inspect(trunk, parse_trunk)? else { break };
        let step = (leaves.len() / FREE_SAMPLE).max(1);
        sample.extend(leaves.into_iter().step_by(step));
        trunk = next;
    }
    let has_content =
        |page: &[u8]| page.iter().filter(|byte| **byte != 0).nth(HEADER_BYTES).is_some();
    let mut found = sample.into_iter().filter(|number| *number > 1 && pages.exists(*number));
    found.try_fold(0, |sum, number| Ok(sum + usize::from(pages.inspect(number, has_content)?)))
}

/// Counts leaves by their first free block.
struct FreeBlocks<'p> {
    pages: &'p Pages<'p>,
    pages_left: u32,
    cleared: usize,
    uncleared: usize,
}

impl FreeBlocks<'_> {
    /// Reads about so many `leaves` below the page `number`, evenly spread. A damaged page counts for nothing.
    fn sample(&mut self, number: u32, leaves: usize, depth: usize) -> Result<(), DbError> {
        if self.pages_left == 0 || depth > DEPTH_MAX || number < 2 || !self.pages.exists(number) {
            return Ok(());
        }
        self.pages_left -= 1;
        let interior = self.pages.inspect(number, |page| {
            if !Shape::of(page[0])?.is_leaf {
                return Node::parse(number, page);
            }
            let block = first_free_block(page)?;
            let content = block.iter().filter(|byte| **byte != 0).count();
            self.cleared += usize::from(content == 0 && block.len() > 4);
            self.uncleared += usize::from(content > (block.len() / 2).max(4));
            None
        })?;
        let mut children = interior.map_or_default(|node| node.pointers);
        children.retain(|pointer| pointer.chain_pages.is_none());
        let mut chosen = children.iter().step_by(children.len().div_ceil(leaves).max(1));
        let share = (leaves / chosen.len().max(1)).max(1);
        chosen.try_for_each(|child| self.sample(child.page, share, depth + 1))
    }
}

/// The bytes of a page's first free block, without its header.
fn first_free_block(page: &[u8]) -> Option<&[u8]> {
    let word =
        |at: usize| Some(usize::from(u16::from_be_bytes(page.get(at..at + 2)?.try_into().ok()?)));
    let start = word(1).filter(|start| *start > 0)?;
    page.get(start + 4..start + word(start + 2)?)
}
