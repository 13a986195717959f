//! Divides the b-tree of a rowid table into pieces, without reading its rows.
//!
//! Such a table keeps all rows in its leaves, so neighbouring children of any interior page form a
//! valid table. A fork of an overlay sees one piece if its own root page lists only those children.

use std::ffi::c_int;
use std::ops::Range;

use rusqlite::ffi::SQLITE_CORRUPT;

use super::file::{OverlayFile, TABLE_LEAF};

const TABLE_INTERIOR: u8 = 5;
const INDEX_LEAF: u8 = 10;
/// Fields of the header of a b-tree page. The offsets of the cells follow them.
const CELL_COUNT: Range<usize> = 3..5;
const CONTENT_START: Range<usize> = 5..7;
const LAST_CHILD: Range<usize> = 8..12;
/// `SQLite` takes a deeper b-tree for a damaged one.
const DEPTH_MAX: usize = 20;

/// Consecutive rows of a table.
#[derive(Clone, Debug)]
pub enum Piece {
    Empty,
    /// The same for a table without rowids, which cannot be divided in this way.
    EmptyWithoutRowids,
    All,
    Children {
        parent: u64,
        places: Range<usize>,
    },
}

struct Child {
    page: u32,
    /// The upper bound of its rowids, as it is stored. The last child has none.
    bound: Vec<u8>,
}

impl OverlayFile {
    /// About `wanted` pieces, if the table has that many leaves. Each row is in exactly one.
    pub fn divide(&mut self, root: u64, wanted: usize) -> Result<Vec<Piece>, c_int> {
        let mut parents = vec![root];
        for _ in 0..DEPTH_MAX {
            let Some(first) = self.children(parents[0])?.first().map(|child| child.page) else {
                return Ok(vec![Piece::All]);
            };
            let counts = parents.iter().map(|page| Ok(self.children(*page)?.len()));
            let counts = counts.collect::<Result<Vec<usize>, c_int>>()?;
            if counts.contains(&0) {
                break;
            }

            let total: usize = counts.iter().sum();
            if total >= wanted || self.children(first.into())?.is_empty() {
                let size_max = total.div_ceil(wanted);
                let divide = |(parent, count)| even_pieces(parent, count, size_max);
                return Ok(parents.into_iter().zip(counts).flat_map(divide).collect());
            }

            for page in std::mem::take(&mut parents) {
                parents.extend(self.children(page)?.iter().map(|child| u64::from(child.page)));
            }
        }
        Err(SQLITE_CORRUPT)
    }

    /// Leaves only the rows of `piece` in the table at `root`.
    pub fn restrict(&mut self, root: u64, piece: &Piece) -> Result<(), c_int> {
        let page = match piece {
            Piece::All => return Ok(()),
            Piece::Empty => self.new_root(&[])?,
            Piece::EmptyWithoutRowids => [&[INDEX_LEAF], &self.new_root(&[])?[1..]].concat(),
            Piece::Children { parent, places } => {
                match self.children(*parent)?.get(places.clone()).ok_or(SQLITE_CORRUPT)? {
                    // An interior page needs two children.
                    [only] => self.page(only.page.into())?,
                    several => self.new_root(several)?,
                }
            }
        };
        self.store.write(root, &page)
    }

    fn children(&mut self, page: u64) -> Result<Vec<Child>, c_int> {
        let bytes = self.page(page)?;
        match bytes[0] {
            TABLE_LEAF => Ok(Vec::new()),
            TABLE_INTERIOR => parse_children(&bytes).ok_or(SQLITE_CORRUPT),
            _ => Err(SQLITE_CORRUPT),
        }
    }

    fn new_root(&self, children: &[Child]) -> Result<Vec<u8>, c_int> {
        // The format stores 65,536 as 0.
        let short = |number: usize| u16::try_from(number).unwrap_or(0).to_be_bytes();
        let (mut page, mut start) = (vec![0; self.page_bytes], self.usable_bytes);
        page[0] = if children.is_empty() { TABLE_LEAF } else { TABLE_INTERIOR };

        if let Some((last, others)) = children.split_last() {
            page[CELL_COUNT].copy_from_slice(&short(others.len()));
            page[LAST_CHILD].copy_from_slice(&last.page.to_be_bytes());
            for (at, child) in others.iter().enumerate() {
                let cell = [&child.page.to_be_bytes()[..], &child.bound].concat();
                let offset = LAST_CHILD.end + 2 * at;
                if start < offset + 2 + cell.len() {
                    return Err(SQLITE_CORRUPT);
                }
                start -= cell.len();
                page[start..start + cell.len()].copy_from_slice(&cell);
                page[offset..offset + 2].copy_from_slice(&short(start));
            }
        }
        page[CONTENT_START].copy_from_slice(&short(start));
        Ok(page)
    }
}

fn even_pieces(parent: u64, children: usize, size_max: usize) -> impl Iterator<Item = Piece> {
    let pieces = children.div_ceil(size_max);
    let first = move |piece: usize| children * piece / pieces;
    (0..pieces).map(move |piece| Piece::Children { parent, places: first(piece)..first(piece + 1) })
}

/// Returns `None` if the interior page is damaged.
fn parse_children(page: &[u8]) -> Option<Vec<Child>> {
    let short = |at: usize| Some(usize::from(u16::from_be_bytes(*page.get(at..)?.first_chunk()?)));
    let number = |at: usize| {
        Some(u32::from_be_bytes(*page.get(at..)?.first_chunk()?)).filter(|number| *number > 1)
    };

    let mut children = Vec::new();
    for at in 0..short(CELL_COUNT.start)? {
        let cell = short(LAST_CHILD.end + 2 * at)?;
        let varint = page.get(cell + 4..)?;
        let length = 1 + varint.iter().take(8).take_while(|byte| **byte >= 0x80).count();
        children.push(Child { page: number(cell)?, bound: varint.get(..length)?.to_vec() });
    }
    children.push(Child { page: number(LAST_CHILD.start)?, bound: Vec::new() });
    Some(children)
}
