//! The writer's part: confirms drafts, drafts what they lack, and puts their leaves into the trees.

use std::ops::Range;
use std::sync::Arc;

use rusqlite::{Connection, TransactionState};

use super::cursor::{Below, Cursor, Interior};
use super::draft::{Draft, Drafter};
use super::interior::Layout;
use super::read_back::Sample;
use super::tree::Tree;
use super::{DENSE_LEAVES, Edit, Edits, audit, maps};
use crate::db::{self, DbError};
use crate::pages::access::{Pages, Purpose};
use crate::pages::allocate::allocate;
use crate::pages::custody::ExpectedMaps;
use crate::pages::patch::Patch;

/// Some of the edits of a list.
#[derive(Clone, Debug)]
pub struct Selection {
    pub edits: Arc<Edits>,
    pub numbers: Range<usize>,
    /// The numbers within `numbers` that are not selected, in ascending order.
    pub omitted: Vec<usize>,
}

impl PartialEq for Selection {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.edits, &other.edits)
            && self.numbers == other.numbers
            && self.omitted == other.omitted
    }
}

impl Selection {
    /// The numbers of the selected edits among `numbers`.
    fn among(&self, numbers: Range<usize>) -> impl Iterator<Item = usize> {
        numbers.filter(|edit| self.omitted.binary_search(edit).is_err())
    }

    /// The drafts that have only selected edits.
    fn drafts(&self) -> impl Iterator<Item = &Arc<Draft>> {
        self.edits.drafts.iter().filter(|draft| {
            self.numbers.start <= draft.edits.start
                && draft.edits.end <= self.numbers.end
                && !self.omitted.iter().any(|edit| draft.edits.contains(edit))
        })
    }

    /// The former leaves of the selected drafts that may have been written since they were read, in ascending order.
    fn find_suspects(&self, conn: &Connection) -> Vec<u32> {
        let mut leaves: Vec<u32> =
            self.drafts().flat_map(|draft| &draft.former).map(|leaf| leaf.page).collect();
        leaves.sort_unstable();
        // The WAL does not show what an open transaction has written.
        let only_reads = conn.transaction_state(Some("main")) == Ok(TransactionState::Read);
        let written = only_reads.then(|| self.edits.read_at.pages_appended(conn));
        let Some(mut written) = written.flatten() else { return leaves };
        written.retain(|page| leaves.binary_search(page).is_ok());
        written.sort_unstable();
        written
    }
}

/// What a transaction has stored as edits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Edited {
    pub rows: u64,
    /// The number of the table's leaves that hold these rows.
    pub leaves: u64,
}

/// The drafts for one tree, and their places in it.
struct Graft {
    tree: Arc<Tree>,
    interiors: Vec<Interior>,
    drafts: Vec<Arc<Draft>>,
    /// The drafts without new leaves.
    kept: Vec<Arc<Draft>>,
    new_pages: usize,
}

/// The pages that one transaction writes for some edits. It is valid until anybody writes a page
/// that it has read, or changes the schema.
pub struct Splice {
    selections: Vec<Selection>,
    declined: Vec<Vec<usize>>,
    redrafted: Vec<Vec<usize>>,
    /// The graft of the table, followed by those of its indexes.
    grafts: Vec<Graft>,
    /// The pages to write. The patch assumes only the pages that record the allocation, so the caller must confirm that
    /// the pages of the trees are unchanged.
    patch: Box<Patch>,
}

/// Identifies an edit by the number of its selection, and by its number in that list of edits.
type Number = (usize, usize);

impl Splice {
    /// Plans the edits of `selections`, which follow each other in one tree. Returns `None` if a
    /// statement must store them all, or if they change few leaves or more than about `pages_max`.
    pub fn plan(
        conn: &Connection,
        selections: Vec<Selection>,
        pages_max: usize,
    ) -> Result<Option<Self>, DbError> {
        let Some(tree) = selections.first().map(|first| &first.edits.tree) else { return Ok(None) };
        let _snapshot = db::ensure_snapshot(conn)?;
        let Some(pages) = tree.open(conn)? else { return Ok(None) };
        let Some(mut planner) = Planner::new(&pages, tree, pages_max)? else { return Ok(None) };
        let Some([declined, redrafted]) = planner.take_selections(&selections)? else {
            return Ok(None);
        };
        let mut grafts = vec![planner.finish()];
        if grafts[0].all_drafts().map(|draft| draft.former.len()).sum::<usize>() < DENSE_LEAVES {
            return Ok(None);
        }

        for (place, index) in tree.indexes.iter().enumerate() {
            let mut entries = Vec::new();
            for (selection, declined) in selections.iter().zip(&declined) {
                let added = selection.among(selection.numbers.clone());
                let added = added.filter(|edit| declined.binary_search(edit).is_err());
                entries.extend(added.map(|edit| selection.edits.entries[place].get(edit)));
            }
            let Some(mut planner) = Planner::new(&pages, &index.tree, pages_max)? else {
                return Ok(None);
            };
            // An index has an entry exactly if its table has the row.
            if planner.draft(&entries)?.is_none_or(|declined| !declined.is_empty()) {
                return Ok(None);
            }
            grafts.push(planner.finish());
        }
        let patch = Box::new(make_patch(conn, &grafts)?);
        Ok(Some(Self { selections, declined, redrafted, grafts, patch }))
    }

    pub fn tree(&self) -> &Arc<Tree> {
        &self.grafts[0].tree
    }

    pub fn selections(&self) -> &[Selection] {
        &self.selections
    }

    /// Whether the plan has read any of the `written` pages. That also notices a moved page, because moving changes its
    /// parent.
    pub fn is_outdated_by(&self, written: &[u32]) -> bool {
        let mut written = written.to_vec();
        written.sort_unstable();
        self.grafts
            .iter()
            .flat_map(Graft::pages_read)
            .any(|page| written.binary_search(&page).is_ok())
    }

    /// How many rows and leaves the splice stores.
    pub fn edited(&self) -> Edited {
        let selected = self
            .selections
            .iter()
            .map(|selection| selection.numbers.len() - selection.omitted.len());
        let rows = selected.sum::<usize>() - self.declined.iter().map(Vec::len).sum::<usize>();
        let leaves: usize = self.grafts[0].all_drafts().map(Draft::count_leaves).sum();
        Edited { rows: rows as u64, leaves: leaves as u64 }
    }

    /// For each selection, the numbers of the edits that the caller must store itself.
    pub fn declined(&self) -> &[Vec<usize>] {
        &self.declined
    }

    /// For each selection, the numbers of the edits whose leaves the plan has drafted itself.
    pub fn redrafted(&self) -> &[Vec<usize>] {
        &self.redrafted
    }

    /// Writes the pages. Any SQL may follow, but no rollback to an earlier savepoint. After an error, the caller must roll back.
    ///
    /// If `SQLite` then reads a sampled row differently than expected, it fails, and the tree has its
    /// [refutation](Tree::refutation).
    pub fn apply(&self, conn: &Connection) -> Result<(), DbError> {
        let tree = self.tree();
        let pages = Pages::open(conn, Purpose::Migrating)?;
        if !tree.is_current(&pages) {
            return Err(pages.failed_audit("the schema has changed since the pages were planned"));
        }
        let samples = self.grafts[0].choose_samples();
        let former = samples.iter().map(|sample| sample.read_former(conn, tree));
        let former: Vec<_> = former.collect::<Result<_, _>>()?;

        self.patch.write_or(conn, || make_patch(conn, &self.grafts))?;
        for (sample, former) in samples.iter().zip(former) {
            if let Some(difference) = sample.find_difference(conn, tree, former.as_deref())? {
                return Err(pages.failed_audit(tree.refutation.get_or_init(|| difference)));
            }
        }
        Ok(())
    }
}

/// Numbers the leaves of `grafts`, and makes and audits the pages above them.
fn make_patch(conn: &Connection, grafts: &[Graft]) -> Result<Patch, DbError> {
    let before = Pages::open_for_patch(conn)?;
    before.expect_writes(grafts.iter().map(Graft::count_written_pages).sum());
    let (pages, new) = allocate(&before, grafts.iter().map(|graft| graft.new_pages).sum())?;
    let mut unused = &new[..];
    for graft in grafts {
        let own = unused.split_off(..graft.new_pages);
        graft.write(&pages, own.ok_or_else(|| pages.failed_audit("it has too few new pages"))?)?;
    }
    Ok(pages.take_patch())
}

impl Graft {
    /// A close upper bound for the number of pages that the graft writes.
    fn count_written_pages(&self) -> usize {
        let former: usize = self.drafts.iter().map(|draft| draft.former.len()).sum();
        former + self.interiors.len() + self.new_pages
    }

    fn all_drafts(&self) -> impl Iterator<Item = &Draft> {
        self.drafts.iter().chain(&self.kept).map(Arc::as_ref)
    }

    fn pages_read(&self) -> impl Iterator<Item = u32> {
        let leaves = self.all_drafts().flat_map(|draft| &draft.former).map(|leaf| leaf.page);
        self.interiors.iter().map(|interior| interior.number).chain(leaves)
    }

    /// Chooses one changed row of each kind, for `SQLite` to read back.
    fn choose_samples(&self) -> Vec<&Sample> {
        let mut chosen: Vec<&Sample> = Vec::new();
        for sample in self.drafts.iter().flat_map(|draft| &draft.samples) {
            if chosen.iter().all(|other_sample| other_sample.kind != sample.kind) {
                chosen.push(sample);
            }
        }
        chosen
    }

    /// Writes the pages of the graft into the patch. Its additional pages get the numbers in `new`.
    fn write(&self, pages: &Pages<'_>, new: &[u32]) -> Result<(), DbError> {
        if self.drafts.is_empty() {
            return Ok(());
        }
        let mut unused = new.iter().copied();
        let next_page = &mut || unused.next().unwrap_or(0);
        let layout = Layout::new(pages.header.format(), &self.interiors, &self.drafts, next_page);
        audit::check_layout(&self.interiors, &self.drafts, &layout, new)
            .map_err(|problem| pages.failed_audit(problem))?;

        let leaves = self.drafts.iter().flat_map(|draft| &draft.leaves).map(|leaf| &leaf.page);
        let leaves = layout.leaves.iter().flatten().copied().zip(leaves);
        let all = leaves.chain(layout.interiors.iter().map(|(number, page)| (*number, page)));
        all.for_each(|(number, page)| pages.write(number, page.bytes()));

        if pages.header.has_auto_vacuum {
            self.update_maps(pages, &layout, new)?;
        }
        Ok(())
    }

    fn update_maps(
        &self,
        pages: &Pages<'_>,
        layout: &Layout,
        allocated: &[u32],
    ) -> Result<(), DbError> {
        let chained = self.drafts.iter().zip(&layout.leaves).filter(|(draft, _)| draft.has_chains);
        let leaves = chained.flat_map(|(draft, numbers)| {
            numbers.iter().copied().zip(draft.leaves.iter().map(|leaf| &leaf.page))
        });
        let parents = layout.interiors.iter().map(|(number, page)| (*number, page)).chain(leaves);
        let usable = pages.header.usable_bytes as usize;
        let parents: Vec<_> =
            parents.map(|(number, page)| (number, &page.bytes()[..usable])).collect();
        let former: Vec<_> =
            self.interiors.iter().map(|above| (above.number, above.page.bytes())).collect();

        let expected = ExpectedMaps::after_replacing(pages, &former, &parents)?;
        expected.confirm(pages, &maps::record_parents(pages, &self.interiors, &parents, allocated)?)
    }
}

/// Collects the drafts of one tree.
struct Planner<'p> {
    cursor: Cursor<'p>,
    tree: &'p Arc<Tree>,
    drafts: Vec<Arc<Draft>>,
    kept: Vec<Arc<Draft>>,
    pages_left: usize,
}

impl<'p> Planner<'p> {
    fn new(
        pages: &'p Pages<'p>,
        tree: &'p Arc<Tree>,
        pages_left: usize,
    ) -> Result<Option<Self>, DbError> {
        let cursor = Cursor::new(pages, tree)?;
        Ok(cursor.map(|cursor| Self {
            cursor,
            tree,
            drafts: Vec::new(),
            kept: Vec::new(),
            pages_left,
        }))
    }

    /// Takes the drafts that still hold, and drafts the edits between them. Returns the numbers
    /// of the declined edits of each selection, and of those between drafts.
    fn take_selections(
        &mut self,
        selections: &[Selection],
    ) -> Result<Option<[Vec<Vec<usize>>; 2]>, DbError> {
        let (mut declined, mut undrafted) = (Vec::<Number>::new(), Vec::<Number>::new());
        for (number, selection) in selections.iter().enumerate() {
            let mut next = selection.numbers.start;
            let suspects = selection.find_suspects(self.cursor.pages.conn);
            for draft in selection.drafts() {
                if self.take(draft, &suspects)? {
                    undrafted.extend(
                        selection.among(next..draft.edits.start).map(|edit| (number, edit)),
                    );
                    declined.extend(draft.declined.iter().map(|edit| (number, *edit)));
                    next = draft.edits.end;
                }
            }
            undrafted
                .extend(selection.among(next..selection.numbers.end).map(|edit| (number, edit)));
        }

        let edit = |(number, index): &Number| selections[*number].edits.get(*index);
        let Some(own) = self.draft(&undrafted.iter().map(edit).collect::<Vec<_>>())? else {
            return Ok(None);
        };
        declined.extend(own.into_iter().map(|index| undrafted[index]));
        declined.sort_unstable();
        Ok(Some([declined, undrafted].map(|numbers| {
            let of = |selection| {
                numbers.iter().filter(|edit| edit.0 == selection).map(|edit| edit.1).collect()
            };
            (0..selections.len()).map(of).collect()
        })))
    }

    /// Drafts and takes `edits`. Returns the declined ones, or `None` if it cannot take them all.
    fn draft(&mut self, edits: &[Edit<'_>]) -> Result<Option<Vec<usize>>, DbError> {
        let Some(mut drafter) = Drafter::new(self.cursor.pages, self.tree, edits)? else {
            return Ok(None);
        };
        let mut declined = Vec::new();
        while !drafter.is_done() {
            let Some(draft) = drafter.next()?.map(Arc::new) else { return Ok(None) };
            if !self.take(&draft, &[])? {
                return Ok(None);
            }
            declined.extend(&draft.declined);
        }
        Ok(Some(declined))
    }

    /// Takes a draft if its branches are unchanged, belong to no other draft, and fit into the pages that are left.
    /// Only those of its leaves that are among the sorted `suspects` are compared with their hashes.
    fn take(&mut self, draft: &Arc<Draft>, suspects: &[u32]) -> Result<bool, DbError> {
        let cursor = &mut self.cursor;
        if draft.leaves.len() > self.pages_left || !cursor.seek(&draft.key)? {
            return Ok(false);
        }
        let mut places = Vec::with_capacity(draft.former.len());
        for former in &draft.former {
            if !places.is_empty() && !cursor.advance()? {
                return Ok(false);
            }
            let (interior, place) = cursor.place();
            if cursor.leaf() != former.page
                || cursor.divider() != former.divider
                || cursor.interiors[interior].below.contains_key(&place)
            {
                return Ok(false);
            }
            places.push((interior, place));
        }
        let compared =
            draft.former.iter().filter(|leaf| suspects.binary_search(&leaf.page).is_ok());
        let hashes = compared.map(|leaf| (leaf.page, leaf.hash));
        if cursor.fence() != draft.fence || !cursor.pages.have_hashes(hashes)? {
            return Ok(false);
        }

        let is_kept = draft.leaves.is_empty();
        for (leaf, (interior, place)) in places.into_iter().enumerate() {
            let below = if is_kept { Below::Kept } else { Below::Leaf(self.drafts.len(), leaf) };
            cursor.interiors[interior].below.insert(place, below);
        }
        self.pages_left -= draft.leaves.len();
        let list = if is_kept { &mut self.kept } else { &mut self.drafts };
        list.push(Arc::clone(draft));
        Ok(true)
    }

    fn finish(self) -> Graft {
        let (format, mut new_pages) = (self.cursor.pages.header.format(), 0);
        Layout::new(format, &self.cursor.interiors, &self.drafts, &mut || {
            new_pages += 1;
            u32::MAX
        });
        let Self { cursor: Cursor { interiors, .. }, tree, drafts, kept, .. } = self;
        Graft { tree: Arc::clone(tree), interiors, drafts, kept, new_pages }
    }
}
