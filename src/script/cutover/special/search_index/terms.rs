//! Decides whether the changes of a search index between two snapshots are those that its triggers make.
//!
//! Whatever changes a search result adds an entry to a [leaf](db::full_text::leaves), or removes one. A merge also moves entries, so
//! an entry that the changed leaves have once in each snapshot is left out. For each other one, the index must now give what
//! FTS5 makes of the present row. The same holds for all terms of the rows whose indexed values have changed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use rusqlite::{Connection, params_from_iter};

use crate::cutover::slice::input::SliceLimit;
use crate::db::full_text::leaves::{Cursor, Entry, Leaves, Term, segment_of};
use crate::db::{self, DbError, Doing, Sql};
use crate::lineage::{Mirror, Search};

const WHAT: &str = "compare the terms of a search index with its table";
/// The private index that gets the present rows, and how many of them it has at a time.
const EXPECTED: &str = "expected";
const BATCH_ROWS: usize = 256;

/// One comparison of an index with external content.
pub(super) struct Comparison<'c> {
    pub name: &'c str,
    pub search: &'c Search,
    pub mirror: &'c Mirror,
    /// They see the former table `_data`, and the present database.
    pub sides: [&'c Connection; 2],
    /// An empty private database.
    pub scratch: &'c Connection,
    pub limit: &'c SliceLimit,
}

impl Comparison<'_> {
    /// Whether the index is as its triggers leave it, after these `records` of `_data` and these `rows` of its table have
    /// changed. It also returns false once its limit is over.
    pub fn agrees(&self, records: &[i64], rows: &[i64]) -> Result<bool, DbError> {
        // A NULL stands for all terms of a row.
        let create = format!(
            "BEGIN; CREATE TABLE due (id, term); {}; COMMIT; BEGIN",
            self.search.index(EXPECTED)
        );
        self.scratch.execute_batch(&create).doing(WHAT)?;
        for row in rows {
            self.scratch.run(WHAT, "INSERT INTO due VALUES (?1, NULL)", [row])?;
        }
        let mut sides =
            self.sides.map(|conn| Leaves::new(conn, self.name, self.search.has_positions));
        let segments = sides[1].list_segments()?;
        // A new segment may have the number and the bytes of one that was merged. That is likely only for small ones.
        let small = segments.iter().filter(|one| one.start() == one.end()).map(|one| *one.start());
        let leaves: BTreeSet<i64> =
            records.iter().copied().filter(|id| segment_of(*id).is_some()).chain(small).collect();
        if !self.add_changed_entries(&sides, &Vec::from_iter(leaves))? {
            return Ok(false);
        }
        self.scratch.execute_batch("CREATE INDEX by_id ON due (id); COMMIT").doing(WHAT)?;

        let next = format!(
            "SELECT DISTINCT id FROM due WHERE ?1 IS NULL OR id > ?1 ORDER BY id LIMIT {BATCH_ROWS}"
        );
        let mut last = None;
        loop {
            let rows: Vec<i64> = self.scratch.all(WHAT, &next, [last], |row| row.get(0))?;
            for ((term, rowid), positions) in self.list_expected(&rows)? {
                if self.limit.is_over() || sides[1].find(&segments, &term, rowid)? != positions {
                    return Ok(false);
                }
            }
            if rows.len() < BATCH_ROWS {
                return Ok(true);
            }
            last = rows.last().copied();
        }
    }

    /// Adds the entries in which the sides differ in these sorted `leaves` to the table `due`. Returns false at the limit.
    fn add_changed_entries(
        &self,
        sides: &[Leaves<'_>; 2],
        leaves: &[i64],
    ) -> Result<bool, DbError> {
        let (mut cursors, mut heads) = (Vec::new(), BinaryHeap::new());
        for ids in leaves.chunk_by(|id, next| segment_of(*id) == segment_of(*next)) {
            for (side, index) in sides.iter().enumerate() {
                let mut cursor = Cursor::new(index, ids.iter().copied())?;
                heads.extend(cursor.advance(index)?.map(|entry| Reverse((entry, cursors.len()))));
                cursors.push((side, cursor));
            }
        }
        // The sides and the positions of the entries with one term and one rowid.
        let mut group = Vec::new();
        while let Some(Reverse((entry, at))) = heads.pop() {
            let (side, cursor) = &mut cursors[at];
            if cursor.is_at_end_of_leaf() && self.limit.is_over() {
                return Ok(false);
            }
            heads.extend(cursor.advance(&sides[*side])?.map(|next| Reverse((next, at))));
            group.push((*side, entry.positions));
            if heads.peek().is_some_and(|Reverse((next, _))| {
                next.rowid == entry.rowid && next.term == entry.term
            }) {
                continue;
            }
            if !matches!(group[..], [one, other] if one.0 != other.0 && one.1 == other.1) {
                self.scratch.run(
                    WHAT,
                    "INSERT INTO due VALUES (?1, ?2)",
                    (entry.rowid, &*entry.term),
                )?;
            }
            group.clear();
        }
        Ok(true)
    }

    /// The terms that are due in these `rows`, each with the [`Entry::positions`] that it must have.
    fn list_expected(&self, rows: &[i64]) -> Result<BTreeMap<(Term, i64), Option<u64>>, DbError> {
        let (mut expected, mut whole_rows) = (BTreeMap::new(), BTreeSet::new());
        let clear = format!("BEGIN; INSERT INTO {EXPECTED} ({EXPECTED}) VALUES ('delete-all')");
        self.scratch.execute_batch(&clear).doing(WHAT)?;
        let insert = self.search.insert(EXPECTED);
        for &rowid in rows {
            let select = "SELECT term FROM due WHERE id = ?1";
            for term in
                self.scratch.all(WHAT, select, [rowid], |row| row.get::<_, Option<Vec<u8>>>(0))?
            {
                match term {
                    Some(term) => _ = expected.insert((Term::from(term), rowid), None),
                    None => _ = whole_rows.insert(rowid),
                }
            }
            if let Some(values) =
                self.sides[1].first(WHAT, &self.mirror.select_entry, [rowid], db::cells)?
            {
                self.scratch.run(WHAT, &insert, params_from_iter(values))?;
            }
        }
        self.scratch.execute_batch("COMMIT").doing(WHAT)?;

        let (leaves, mut known) =
            (Leaves::new(self.scratch, EXPECTED, self.search.has_positions), None);
        for id in leaves.list_segments()?.into_iter().flatten() {
            for Entry { term, rowid, positions } in leaves.read(id, &mut known)? {
                let key = (term, rowid);
                if whole_rows.contains(&rowid) || expected.contains_key(&key) {
                    expected.insert(key, positions);
                }
            }
        }
        Ok(expected)
    }
}
