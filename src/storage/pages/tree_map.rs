//! Finds the rows in which two snapshots of a b-tree differ, from the numbers of the pages that were written in between.
//!
//! A written page does not say whose it is, and a write to a leaf or to an overflow page leaves its parent alone. So a
//! [`TreeMap`] has the parent of every page. A subtree or a chain that has no written page is not read.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::access::DEPTH_MAX;
use super::format::{Cell, Node, Shape, parse_overflow, read_u16};
use super::{Format, PageSource, damaged};
use crate::db::DbError;

const BLOCK_PAGES: u32 = 1024;
/// The parent of the root. Page 1 belongs to the schema.
const ABOVE_ROOT: u32 = 1;
const INVALID: &str = "does not fit its b-tree";

/// The pages of one b-tree in one snapshot.
#[derive(PartialEq, Eq)]
pub struct TreeMap {
    format: Format,
    root: u32,
    /// For each block of page numbers their parents, and 0 for other trees' pages. The first page of an overflow chain
    /// is the parent of the others.
    parents: HashMap<u32, Vec<u32>>,
}

/// How a b-tree has changed.
#[derive(Default)]
pub struct TreeChange {
    /// The rowid of each row that was inserted, updated or deleted; in a tree without rowids, its record instead. A row
    /// may be listed twice, or only have moved to other overflow pages.
    pub rows: Vec<(i64, Vec<u8>)>,
    root: u32,
    removed: Vec<u32>,
    /// Pages with their parents.
    added: Vec<(u32, u32)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Node { depth: usize },
    Overflow,
}

/// Gets a page and its parent, and returns whether the pages below it are wanted.
type Enter<'e> = &'e mut dyn FnMut(u32, u32, Role) -> Result<bool, DbError>;

impl TreeMap {
    /// Maps the whole b-tree at `root`. It does not read the leaves that `find_plain` returns, which must have no overflow
    /// pages in this snapshot. So other threads can do most of the reading.
    pub fn read(
        source: &mut dyn PageSource,
        format: Format,
        root: u32,
        find_plain: &dyn Fn(&[u32]) -> Vec<u32>,
    ) -> Result<Self, DbError> {
        let mut map = Self { format, root, parents: HashMap::new() };
        let (leaf_depth, mut leaves) =
            (find_depth_of_plain_leaf(source, format, root)?, Vec::new());
        descend(source, format, (root, ABOVE_ROOT), 0, &mut |page, parent, role| {
            map.add(page, parent)?;
            let is_leaf = leaf_depth.is_some_and(|depth| role == Role::Node { depth });
            leaves.extend(is_leaf.then_some(page));
            Ok(!is_leaf)
        })?;

        leaves.sort_unstable();
        let mut plain = find_plain(&leaves);
        plain.sort_unstable();
        for leaf in leaves.into_iter().filter(|leaf| plain.binary_search(leaf).is_err()) {
            descend(source, format, (leaf, ABOVE_ROOT), 0, &mut |page, parent, _| {
                if parent == ABOVE_ROOT { Ok(true) } else { map.add(page, parent).map(|()| true) }
            })?;
        }
        Ok(map)
    }

    fn add(&mut self, page: u32, parent: u32) -> Result<(), DbError> {
        if self.parent(page).is_some() {
            return Err(damaged(page, INVALID));
        }
        self.set_parent(page, parent);
        Ok(())
    }

    fn parent(&self, page: u32) -> Option<u32> {
        let block = self.parents.get(&(page / BLOCK_PAGES))?;
        Some(block[(page % BLOCK_PAGES) as usize]).filter(|parent| *parent != 0)
    }

    fn set_parent(&mut self, page: u32, parent: u32) {
        let block = self.parents.entry(page / BLOCK_PAGES);
        block.or_insert_with(|| vec![0; BLOCK_PAGES as usize])[(page % BLOCK_PAGES) as usize] =
            parent;
    }

    /// Compares its own snapshot, `old`, with the tree at `root` in `new`. `written` must have every page that differs.
    pub fn compare(
        &self,
        [old, new]: [&mut dyn PageSource; 2],
        root: u32,
        written: &[u32],
    ) -> Result<TreeChange, DbError> {
        let mut touched = HashSet::new();
        for page in written {
            let ancestors = std::iter::successors(Some(*page), |page| self.parent(*page));
            let mut own = ancestors.filter(|page| self.parent(*page).is_some());
            own.all(|page| touched.insert(page));
        }
        let mut change = TreeChange { root, ..TreeChange::default() };
        let (mut kept, mut nodes) = (HashSet::new(), [BTreeSet::new(), BTreeSet::new()]);
        descend(new, self.format, (root, ABOVE_ROOT), 0, &mut |page, parent, role| {
            change.added.push((page, parent));
            if self.parent(page).is_some() && !touched.contains(&page) {
                kept.insert(page);
                return Ok(false);
            }
            if role != Role::Overflow && !nodes[1].insert(page) {
                return Err(damaged(page, INVALID));
            }
            Ok(true)
        })?;
        descend(old, self.format, (self.root, ABOVE_ROOT), 0, &mut |page, _, role| {
            let is_gone = !kept.contains(&page);
            change.removed.extend(is_gone.then_some(page));
            nodes[0].extend((is_gone && role != Role::Overflow).then_some(page));
            Ok(is_gone)
        })?;
        change.rows = find_unmatched_rows([old, new], self.format, &nodes, &kept)?;
        Ok(change)
    }

    /// Makes it the map of the new snapshot of `change`.
    pub fn apply(&mut self, change: &TreeChange) {
        self.root = change.root;
        change.removed.iter().for_each(|page| self.set_parent(*page, 0));
        change.added.iter().for_each(|(page, parent)| self.set_parent(*page, *parent));
    }
}

/// The depth of the first leaf, unless that has overflow pages. Most others then have some too, and would be read twice.
fn find_depth_of_plain_leaf(
    source: &mut dyn PageSource,
    format: Format,
    mut number: u32,
) -> Result<Option<usize>, DbError> {
    let mut page = vec![0; format.page_bytes];
    for depth in 0..DEPTH_MAX {
        source.read(number, &mut page)?;
        let Some(node) = Node::parse(number, &page[..format.usable_bytes]) else { break };
        match node.pointers.first() {
            None => return Ok(Some(depth)),
            Some(child) if !node.is_leaf => number = child.page,
            Some(_) => break,
        }
    }
    Ok(None)
}

fn descend(
    source: &mut dyn PageSource,
    format: Format,
    (number, parent): (u32, u32),
    depth: usize,
    enter: Enter<'_>,
) -> Result<(), DbError> {
    if !enter(number, parent, Role::Node { depth })? {
        return Ok(());
    }
    let mut page = vec![0; format.page_bytes];
    source.read(number, &mut page)?;
    let node = Node::parse(number, &page[..format.usable_bytes]).filter(|_| depth < DEPTH_MAX);
    for pointer in node.ok_or_else(|| damaged(number, INVALID))?.pointers {
        let Some(pages) = pointer.chain_pages else {
            descend(source, format, (pointer.page, number), depth + 1, enter)?;
            continue;
        };
        if !enter(pointer.page, number, Role::Overflow)? {
            continue;
        }
        let mut last = pointer.page;
        for pages_after in (1..pages).rev() {
            source.read(last, &mut page)?;
            last = parse_overflow(&page, pages_after).ok_or_else(|| damaged(last, INVALID))?;
            enter(last, pointer.page, Role::Overflow)?;
        }
    }
    Ok(())
}

/// The rows whose cells are in the `nodes` of only one snapshot, or whose chains are not `kept`.
fn find_unmatched_rows(
    mut sources: [&mut dyn PageSource; 2],
    format: Format,
    nodes: &[BTreeSet<u32>; 2],
    kept: &HashSet<u32>,
) -> Result<Vec<(i64, Vec<u8>)>, DbError> {
    let (mut unmatched, mut rows) = (HashMap::new(), Vec::new());
    let mut page = vec![0; format.page_bytes];
    // Most cells stay in their page, so this order keeps few of them unmatched.
    for &number in nodes[0].union(&nodes[1]) {
        for (source, _) in sources.iter_mut().zip(nodes).filter(|(_, own)| own.contains(&number)) {
            source.read(number, &mut page)?;
            let page = &page[..format.usable_bytes];
            let (shape, cells) = parse_rows(page).ok_or_else(|| damaged(number, INVALID))?;
            for cell in cells {
                let mut read_row = || {
                    if shape.has_rowids {
                        Ok((cell.rowid, Vec::new()))
                    } else {
                        read_record(*source, format, page, &cell).map(|record| (0, record))
                    }
                };
                if cell.chain(page, page.len()).is_some_and(|chain| !kept.contains(&chain.page)) {
                    rows.push(read_row()?);
                    continue;
                }
                let bytes = &page[cell.local.start..cell.end];
                match unmatched.entry(xxh3_128_with_seed(bytes, cell.rowid.cast_unsigned())) {
                    Entry::Occupied(matched) => _ = matched.remove(),
                    Entry::Vacant(new) => _ = new.insert(read_row()?),
                }
            }
        }
    }
    rows.extend(unmatched.into_values());
    Ok(rows)
}

/// The cells of a page that hold rows.
fn parse_rows(page: &[u8]) -> Option<(Shape, Vec<Cell>)> {
    let shape = Shape::of(page[0])?;
    let count = if shape.has_rowids && !shape.is_leaf { 0 } else { read_u16(page, 3)? };
    let cell = |at| shape.cell(page, read_u16(page, shape.header_bytes() + 2 * at)?, page.len());
    Some((shape, (0..count).map(cell).collect::<Option<_>>()?))
}

fn read_record(
    source: &mut dyn PageSource,
    format: Format,
    page: &[u8],
    cell: &Cell,
) -> Result<Vec<u8>, DbError> {
    let mut record = page[cell.local.clone()].to_vec();
    if let Some(chain) = cell.chain(page, page.len()) {
        let (mut number, mut overflow) = (chain.page, vec![0; format.page_bytes]);
        for pages_after in (0..chain.chain_pages.unwrap_or(0)).rev() {
            source.read(number, &mut overflow)?;
            record.extend_from_slice(&overflow[4..format.usable_bytes]);
            number =
                parse_overflow(&overflow, pages_after).ok_or_else(|| damaged(number, INVALID))?;
        }
        record.truncate(cell.local.len() + cell.spilled_bytes);
    }
    Ok(record)
}
