//! Chooses the ids of rows that were computed again, from those that the copy has for them. Runs no SQL.
//!
//! Rows belong together if they have the same value of the partition key, or if a source row has moved between their values. Such a
//! group takes its former ids in ascending order, in the order in which the slice has inserted its rows. Further rows
//! get new ids, which are the highest. So a group always has the order of its slice.

use std::collections::{HashMap, HashSet, VecDeque};

use crate::cutover::tables::rows::{self, RowChange};
use crate::db::{self, Datum};

/// How far a row looks for an equal one among the former rows of its group.
const LOOK_AHEAD: usize = 256;

/// A row whose first value is its id.
pub(crate) struct Row<'r> {
    pub id: i64,
    pub bytes: &'r [u8],
    pub partition_key: Vec<u8>,
    /// Whether `SQLite` has chosen its id in the slice. It is false for a row of the copy.
    pub is_assigned: bool,
}

impl Row<'_> {
    fn values(&self) -> &[u8] {
        rows::split(self.bytes, 1).1
    }
}

/// Two values of the partition key that one source row has had.
pub(crate) type Move = (Vec<u8>, Vec<u8>);

/// The rows for some values of the partition key, each list by ascending id.
pub(crate) struct Batch<'b> {
    pub stored: Vec<Row<'b>>,
    pub computed: Vec<Row<'b>>,
    pub moves: &'b [Move],
}

/// For each computed row its id in the copy; `None` if it needs a new one.
pub(crate) type Places = Vec<Option<i64>>;

impl Batch<'_> {
    /// The places, if no group has gained or lost a row. No assigned id may be at or below `floor`.
    pub fn place_exactly(&self, floor: i64) -> Option<Places> {
        let places = self.place(self.moves.iter(), floor);
        let taken: HashSet<i64> = places.iter().flatten().copied().collect();
        let is_taken = |row: &Row<'_>| taken.contains(&row.id);
        (places.len() == self.stored.len() && self.stored.iter().all(is_taken)).then_some(places)
    }

    /// The places, whatever has changed. Only values that have gained or lost rows exchange ids.
    pub fn place_freely(&self, floor: i64) -> Places {
        let mut gains: HashMap<&[u8], i64> = HashMap::new();
        for (rows, step) in [(&self.stored, -1), (&self.computed, 1)] {
            for row in rows {
                *gains.entry(&row.partition_key).or_default() += step;
            }
        }
        // A value without rows may link two others.
        let is_open = |value: &[u8]| gains.get(value) != Some(&0);
        self.place(self.moves.iter().filter(|(from, to)| is_open(from) && is_open(to)), floor)
    }

    fn place<'m>(&self, moves: impl Iterator<Item = &'m Move>, floor: i64) -> Places {
        let groups = Groups::new(moves);
        let given = self.computed.iter().filter(|row| !row.is_assigned);
        let given: HashSet<i64> = given.map(|row| row.id).collect();
        let mut pools: HashMap<&[u8], Pool<'_>> = HashMap::new();
        for row in self.stored.iter().filter(|row| row.id > floor && !given.contains(&row.id)) {
            pools.entry(groups.of(&row.partition_key)).or_default().free.push_back(row);
        }
        for row in self.computed.iter().filter(|row| row.is_assigned) {
            pools.entry(groups.of(&row.partition_key)).or_default().waiting += 1;
        }
        let mut places = Vec::new();
        for row in &self.computed {
            places.push(if row.is_assigned {
                pools.get_mut(groups.of(&row.partition_key)).and_then(|pool| pool.take(row))
            } else {
                Some(row.id)
            });
        }
        places
    }

    /// Whether each assigned id is above the ids of all rows that the slice has before it.
    pub fn is_in_order(&self, places: &Places) -> bool {
        let mut highest = i128::MIN;
        self.computed.iter().zip(places).zip(1..).all(|((row, id), n)| {
            // New ids are the highest, and ascend.
            let id = id.map_or(i128::from(i64::MAX) + n, i128::from);
            let is_above = id > highest;
            highest = highest.max(id);
            is_above || !row.is_assigned
        })
    }

    /// The changes that store the computed rows at `places`: deletions first, and rows with new ids last.
    pub fn changes(&self, places: &Places) -> Vec<RowChange> {
        let mut left: HashMap<i64, &[u8]> =
            self.stored.iter().map(|row| (row.id, row.bytes)).collect();
        let (mut placed, mut appended) = (Vec::new(), Vec::new());
        for (row, id) in self.computed.iter().zip(places) {
            let new =
                [&db::encoded(&[id.map_or(Datum::Null, Datum::Integer)]), row.values()].concat();
            match id.map(|id| left.remove(&id)) {
                None => appended.push(RowChange::Insert(new)),
                Some(None) => placed.push(RowChange::Insert(new)),
                Some(Some(old)) if old == new => {}
                Some(Some(old)) => placed.push(RowChange::Update { old: old.to_vec(), new }),
            }
        }
        let gone = self.stored.iter().filter(|row| left.contains_key(&row.id));
        let deletions = gone.map(|row| RowChange::Delete(rows::split(row.bytes, 1).0.to_vec()));
        deletions.chain(placed).chain(appended).collect()
    }
}

/// The stored rows of a group whose ids are free, and how many of its computed rows still need one.
#[derive(Default)]
struct Pool<'p> {
    free: VecDeque<&'p Row<'p>>,
    waiting: usize,
}

impl Pool<'_> {
    /// The lowest free id. If there are ids to spare, it skips some of them so that an unchanged row keeps its own.
    fn take(&mut self, row: &Row<'_>) -> Option<i64> {
        let spare = self.free.len().saturating_sub(self.waiting).min(LOOK_AHEAD);
        let equal = self.free.iter().take(spare + 1).position(|old| old.values() == row.values());
        self.waiting -= 1;
        self.free.drain(..equal.unwrap_or(0));
        self.free.pop_front().map(|old| old.id)
    }
}

/// For each value of the partition key that moves connect with others, the one that stands for all of them.
struct Groups<'g>(HashMap<&'g [u8], &'g [u8]>);

impl<'g> Groups<'g> {
    fn new(moves: impl Iterator<Item = &'g Move>) -> Self {
        let mut linked: HashMap<&[u8], Vec<&[u8]>> = HashMap::new();
        for (from, to) in moves {
            linked.entry(from).or_default().push(to);
            linked.entry(to).or_default().push(from);
        }
        let mut leaders = HashMap::new();
        for &leader in linked.keys() {
            let mut waiting = vec![leader];
            while let Some(value) = waiting.pop() {
                if let std::collections::hash_map::Entry::Vacant(entry) = leaders.entry(value) {
                    entry.insert(leader);
                    waiting.extend(&linked[value]);
                }
            }
        }
        Self(leaders)
    }

    fn of<'v>(&'v self, value: &'v [u8]) -> &'v [u8] {
        self.0.get(value).copied().unwrap_or(value)
    }
}
