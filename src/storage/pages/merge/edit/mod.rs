//! Merges sorted edits into the leaves of the application's b-trees. The write lock is needed only
//! to confirm and to write pages.
//!
//! ```text
//! a worker:    Edits --> draft new leaves in a snapshot --> audit
//! in the gap:  Splice::plan: confirm those drafts, draft what they lack --> interior pages --> audit --> Patch
//! under lock:  Splice::apply: write the patch --> read back
//! ```
//!
//! # Terms
//! - An *edit* sets fields of a record, or adds a record. One that is not known to be safe is
//!   *declined*, and the caller stores it with a statement.
//! - A *branch* is a leaf with the divider before it, and a *fence* is the divider after a leaf.
//! - A *draft* has the new leaves for some neighbouring ones. If its edits change nothing, it has none.
//! - A *selection* is the part of a list of edits that one transaction stores.
//! - A *graft* has the drafts of one b-tree, and a *splice* all grafts of a transaction.
//!
//! # Invariants
//! - A draft replaces neighbouring leaves by at least as many, or leaves them alone. Each former
//!   leaf keeps its number, so no page becomes free.
//! - A draft is written only if its leaves, the dividers before them and the divider after the
//!   last one are as they were read.
//! - Overflow pages stay where they are. A record that has or would need some is declined.

mod audit;
mod cursor;
mod draft;
mod interior;
mod maps;
mod obstacle;
mod plain;
mod ranges;
mod read_back;
mod record;
mod splice;
#[cfg(test)]
mod tests;
mod tree;
mod trial;

use std::cmp::Ordering;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use self::draft::{Draft, Drafter};
pub use self::obstacle::{Editable, Obstacle};
pub use self::plain::find_obstacle_to_update;
pub use self::ranges::LeafSplitter;
pub use self::splice::{Edited, Selection, Splice};
pub use self::tree::Tree;
use crate::db::{self, DbError, WalMark};

/// The most bytes of leaves that a worker drafts for one list of edits. The writer drafts the rest.
const DRAFTED_BYTES_MAX: usize = 2 << 20;
/// Edits count as sparse if their drafts average fewer leaves than this. A short draft cannot share its growth with
/// neighbours, so it would leave pages half empty.
const DENSE_LEAVES: usize = 4;
/// The usual size of an edit: that of a rowid with a short text, or of a clock row.
const EDIT_BYTES_USUAL: usize = 72;

/// One edit. Its parts are values in the form of [`db::encode`].
#[derive(Clone, Copy, Debug)]
struct Edit<'e> {
    /// The rowid, or the fields that order the tree.
    key: &'e [u8],
    /// The values that the edited fields must hold before the edit.
    old: &'e [u8],
    /// The new values of those fields. For an added record, these are the fields after its key.
    new: &'e [u8],
}

/// Edits of one tree, in the order of its keys.
pub struct Edits {
    tree: Arc<Tree>,
    bytes: Vec<u8>,
    /// Where the key, the old and the new values of each edit begin, and where they end.
    bounds: Vec<[usize; 4]>,
    /// For each index of the tree, the entry of each added record.
    entries: Vec<Self>,
    /// The drafted leaves, in the order of their edits.
    drafts: Vec<Arc<Draft>>,
    /// The state of the WAL just before the snapshot in which the drafts were made.
    read_at: WalMark,
}

impl std::fmt::Debug for Edits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} edits in {} drafts", self.len(), self.drafts.len())
    }
}

impl Edits {
    /// Creates an empty list, with room for `count` edits of a usual size.
    pub fn with_capacity(tree: &Arc<Tree>, count: usize) -> Self {
        Self {
            tree: Arc::clone(tree),
            bytes: Vec::with_capacity(count * EDIT_BYTES_USUAL),
            bounds: Vec::with_capacity(count),
            entries: tree
                .indexes
                .iter()
                .map(|index| Self::with_capacity(&index.tree, count))
                .collect(),
            drafts: Vec::new(),
            read_at: WalMark::default(),
        }
    }

    /// Replaces the `old` values of the tree's columns in the row at `key` by `new` ones. All are
    /// encoded, in the form in which the columns store them.
    pub fn set(&mut self, key: &[u8], old: &[u8], new: &[u8]) {
        let start = self.bytes.len();
        let (after_key, after_old) = (start + key.len(), start + key.len() + old.len());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(old);
        self.bytes.extend_from_slice(new);
        self.bounds.push([start, after_key, after_old, self.bytes.len()]);
    }

    /// Adds a row with these values of the tree's columns, in the form in which those store them.
    pub fn add(&mut self, values: &[ValueRef<'_>]) {
        let value = |field: usize| self.tree.fields[field].inserted(values);
        let push = |to: &mut Vec<u8>, fields: &[usize]| {
            for field in fields {
                db::encode(value(*field), to);
            }
            to.len()
        };
        for (index, entries) in self.tree.indexes.iter().zip(&mut self.entries) {
            let (start, end) = (entries.bytes.len(), push(&mut entries.bytes, &index.fields));
            entries.bounds.push([start, end, end, end]);
        }

        let (start, mut after_key) = (self.bytes.len(), 0);
        for field in 0..self.tree.fields.len() {
            db::encode(value(field), &mut self.bytes);
            if field < self.tree.key_fields {
                after_key = self.bytes.len();
            }
        }
        self.bounds.push([start, after_key, after_key, self.bytes.len()]);
    }

    pub fn len(&self) -> usize {
        self.bounds.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bounds.is_empty()
    }

    /// The approximate memory of the edits and their drafts, in bytes.
    pub fn size(&self) -> usize {
        let own = self.bytes.len() + self.len() * size_of::<[usize; 4]>();
        let drafts = self.drafts.iter().map(|draft| draft.size());
        own + self.entries.iter().map(Self::size).chain(drafts).sum::<usize>()
    }

    /// The number of the edit with this encoded key.
    pub fn find(&self, key: &[u8]) -> Option<usize> {
        let order = |[start, end, ..]: &[usize; 4]| compare_keys(&self.bytes[*start..*end], key);
        self.bounds.binary_search_by(order).ok()
    }

    /// Estimates how many edits like these fill the given number of new `leaves`.
    pub fn count_in(&self, leaves: u64) -> u64 {
        let sum =
            |count: fn(&Draft) -> usize| self.drafts.iter().map(|draft| count(draft) as u64).sum();
        let (edits, own_leaves): (u64, u64) = if self.drafts.is_empty() {
            // Without drafts, all edits are in the first and the last leaf, which are left to the writer.
            (self.len() as u64, 2)
        } else {
            (sum(|draft| draft.edits.len()), sum(Draft::count_leaves))
        };
        leaves.saturating_mul(edits) / own_leaves
    }

    /// The end of a transaction that begins at edit `start`, and should take about `count` edits, but at most `most`.
    /// The end lies between two drafts if possible, because the writer would have to draft a divided one again.
    pub fn end_between_drafts(&self, start: usize, count: usize, most: usize) -> usize {
        let wanted = self.len().min(start.saturating_add(count.max(1)));
        let end = self.end_of_whole_drafts(start, count.max(1), most);
        if end > start && end.abs_diff(wanted) <= count / 3 { end } else { wanted }
    }

    /// As [`Self::end_between_drafts`], for a transaction that has other edits already. It never cuts a draft, so it may
    /// take none.
    pub fn end_of_whole_drafts(&self, start: usize, count: usize, most: usize) -> usize {
        let wanted = self.len().min(start.saturating_add(count));
        let is_cut = |draft: &&Arc<Draft>| draft.edits.start < wanted && wanted < draft.edits.end;
        let Some(cut) = self.drafts.iter().find(is_cut) else { return wanted };
        let ends = [cut.edits.start.max(start), cut.edits.end].into_iter();
        let allowed = ends.filter(|end| end - start <= most);
        allowed.min_by_key(|end| end.abs_diff(wanted)).unwrap_or(start)
    }

    /// Drafts the new leaves in the open snapshot of `conn`, unless a statement should store these edits.
    ///
    /// `read_at` comes from [`WalMark::before_snapshot`]. The writer reads only those leaves again that were written since.
    /// The first and the last leaf are left to the writer if other edits may share them.
    pub fn try_drafted(
        mut self,
        conn: &Connection,
        read_at: WalMark,
    ) -> Result<Editable<Arc<Self>>, DbError> {
        if self.is_empty() {
            return Ok(Err(Obstacle::Sparse));
        } else if self.tree.refutation().is_some() {
            return Ok(Err(Obstacle::Refuted));
        } else if !self.is_ascending() || !self.entries.iter().all(Self::is_ascending) {
            return Ok(Err(Obstacle::Unordered));
        }
        let _snapshot = db::ensure_snapshot(conn)?;
        let Some(pages) = self.tree.open(conn)? else {
            return Ok(Err(Obstacle::Other("the schema has changed")));
        };
        let edits: Vec<Edit<'_>> = (0..self.len()).map(|number| self.get(number)).collect();
        let Some(mut drafter) = Drafter::between_ends(&pages, &self.tree, &edits)? else {
            return Ok(Err(Obstacle::Unordered));
        };

        let (mut drafts, mut leaves, mut declined, mut bytes) = (Vec::new(), 0, 0, 0);
        let mut runs = 0_usize;
        while !drafter.is_done() && bytes < DRAFTED_BYTES_MAX {
            let Some(draft) = drafter.next()? else { return Ok(Err(Obstacle::Unordered)) };
            leaves += draft.former.len();
            declined += draft.declined.len();
            bytes += draft.size();
            if leaves < DENSE_LEAVES * runs.saturating_sub(DENSE_LEAVES) {
                return Ok(Err(Obstacle::Sparse));
            } else if declined > self.len() / 4 {
                return Ok(Err(Obstacle::LargeRows));
            }
            runs += usize::from(!draft.is_continued);
            drafts.push(Arc::new(draft));
        }
        let bounds = [edits[0].key, edits[edits.len() - 1].key];
        if let Some(column) = self.tree.queries.find_failing_column(conn, bounds)? {
            return Ok(Err(Obstacle::Generated(column.to_owned())));
        }
        (self.drafts, self.read_at) = (drafts, read_at);
        Ok(Ok(Arc::new(self)))
    }

    fn is_ascending(&self) -> bool {
        (1..self.len())
            .all(|number| compare_keys(self.get(number - 1).key, self.get(number).key).is_lt())
    }

    #[inline]
    fn get(&self, at: usize) -> Edit<'_> {
        let [key, old, new, end] = self.bounds[at];
        Edit { key: &self.bytes[key..old], old: &self.bytes[old..new], new: &self.bytes[new..end] }
    }
}

/// The order of two encoded keys of one tree.
#[inline]
fn compare_keys(left: &[u8], right: &[u8]) -> Ordering {
    if let (Some((ValueRef::Integer(left), [])), Some((ValueRef::Integer(right), []))) =
        (db::decode(left), db::decode(right))
    {
        return left.cmp(&right);
    }
    let pairs = db::decode_all(left).zip(db::decode_all(right));
    pairs
        .map(|(left_value, right_value)| db::order(left_value, right_value))
        .find(|order| order.is_ne())
        .unwrap_or(Ordering::Equal)
}
