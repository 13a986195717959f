//! Lets `SQLite` find a sample of rows through an index, with its own b-tree search and its own comparison.
//!
//! The sort and the check of its order share [`super::entry`], and so would share a mistake. For each field and each class
//! of value, the sample has the first entries, and then others at growing distances up to the end of the index. It also has the
//! first two neighbours that each byte of a text tells apart: if neighbours are in the wrong order, a search misses one.

use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, params_from_iter};

use super::definition::Definition;
use super::entry;
use crate::db::{DbError, KeyKind, record};

/// The greatest distance between two sampled entries of one class.
const DISTANCE_MAX: u64 = 4096;
/// Up to there, the distance is this share of the entries so far.
const DISTANCE_DIVISOR: u64 = 8;
/// Of the leaves whose class the order shows, so many are all read, and then one in `LEAF_STRIDE`.
const FIRST_LEAVES: u64 = 64;
const LEAF_STRIDE: u64 = 16;
const CLASSES: usize = 16;
/// The class of numbers that a REAL may round. It is also the serial type of an integer of eight bytes.
const LARGE: usize = 6;

/// The entries of one class in one field.
#[derive(Clone, Copy, Default)]
struct Stratum {
    seen: u64,
    /// The number of the next one that is sampled.
    due: u64,
}

/// What a sample has shown.
#[derive(Clone, Copy, Default)]
pub(super) struct Findings {
    /// Whether a search has not found its row.
    pub has_missed: bool,
    /// Whether a REAL column has numbers so large that a query may have rounded them.
    pub has_large_reals: bool,
}

/// Sees the entries of one index in their order, within one snapshot.
pub(super) struct Sample<'s> {
    conn: &'s Connection,
    index: &'s Definition,
    search: String,
    distance_max: u64,
    strata: Vec<[Stratum; CLASSES]>,
    previous: Vec<u8>,
    /// For each field and byte, whether it has told a text from the next one, and from the one before.
    has_decided: Vec<[[bool; 2]; 256]>,
    /// Searching ends with the first miss or error.
    has_found_all: Result<bool, DbError>,
}

impl<'s> Sample<'s> {
    pub fn new(conn: &'s Connection, index: &'s Definition, imposter: &str) -> Self {
        let fields = index.layout.fields;
        let search = format!("{} WHERE {}", index.select_held(imposter), index.has_fields(fields));
        let strata = vec![[Stratum::default(); CLASSES]; fields];
        Self {
            conn,
            index,
            search,
            distance_max: DISTANCE_MAX,
            strata,
            previous: Vec::new(),
            has_decided: vec![[[false; 2]; 256]; fields],
            has_found_all: Ok(true),
        }
    }

    /// Makes it search for every row.
    pub fn take_all(&mut self) {
        self.distance_max = 1;
    }

    /// Returns the test by which [`crate::pages::walk_some`] leaves out leaves that lie between two dividers of one class.
    /// Only an index of one term and a rowid is ordered by its classes, and any entry of a REAL column may be rounded.
    pub fn skip_leaves(&mut self) -> impl FnMut(&[u8]) -> bool + use<> {
        let Definition { layout, table, reals, .. } = self.index;
        let may_skip =
            layout.fields == 2 && table.key_kind != KeyKind::WithoutRowid && !reals.contains(&true);
        if may_skip {
            self.distance_max = DISTANCE_MAX / LEAF_STRIDE;
        }
        let (mut previous, mut uniform) = (None, 0);
        move |divider| {
            let class = record::serial_types(divider).next().map(classify_serial_type);
            let is_uniform = std::mem::replace(&mut previous, class) == class && class.is_some();
            uniform += u64::from(is_uniform);
            may_skip && is_uniform && uniform > FIRST_LEAVES && uniform % LEAF_STRIDE != 0
        }
    }

    #[inline]
    pub fn offer(&mut self, entry: &[u8]) {
        let is_new_pair = self.note_deciding_bytes(entry) == Some(true);
        if is_new_pair {
            let previous = std::mem::take(&mut self.previous);
            self.search_row(&previous);
        }
        if self.count_classes(entry::values(entry).map(classify)) || is_new_pair {
            self.search_row(entry);
        }
        entry.clone_into(&mut self.previous);
    }

    /// As [`Self::offer`], for a record that `SQLite` has sorted. Its classes are the serial types, without lengths.
    #[inline]
    pub fn offer_record(&mut self, stored: &[u8]) {
        if self.count_classes(record::serial_types(stored).map(classify_serial_type)) {
            self.search_row(self.index.read_held(stored, &mut Vec::new()));
        }
    }

    pub fn finish(self) -> Result<Findings, DbError> {
        let mut fields = self.strata.iter().zip(&self.index.reals);
        let has_large_reals = fields.any(|(strata, is_real)| *is_real && strata[LARGE].seen > 0);
        Ok(Findings { has_missed: !self.has_found_all?, has_large_reals })
    }

    /// Returns whether a byte that tells `entry` from the previous one does so for the first time; `None` unless texts do.
    #[inline]
    fn note_deciding_bytes(&mut self, entry: &[u8]) -> Option<bool> {
        let mut fields =
            entry::values(&self.previous).zip(entry::values(entry)).zip(&mut self.has_decided);
        let (values, has_decided) = fields.find(|((before, after), _)| before != after)?;
        let (ValueRef::Text(before), ValueRef::Text(after)) = values else { return None };
        let (before, after) = before
            .iter()
            .zip(after)
            .find(|(one, other)| one != other && !one.eq_ignore_ascii_case(other))?;
        let knew_before = std::mem::replace(&mut has_decided[usize::from(*before)][0], true);
        let knew_after = std::mem::replace(&mut has_decided[usize::from(*after)][1], true);
        Some(!knew_before || !knew_after)
    }

    /// Counts an entry whose fields have these classes. Returns whether it belongs to the sample.
    #[inline]
    fn count_classes(&mut self, classes: impl Iterator<Item = usize>) -> bool {
        let mut is_due = false;
        for (strata, class) in self.strata.iter_mut().zip(classes) {
            let Stratum { seen, due } = &mut strata[class];
            if seen == due {
                *due += (*seen / DISTANCE_DIVISOR).clamp(1, self.distance_max);
                is_due = true;
            }
            *seen += 1;
        }
        is_due
    }

    #[cold]
    fn search_row(&mut self, entry: &[u8]) {
        if matches!(self.has_found_all, Ok(true)) {
            self.has_found_all = self.finds_row(entry);
        }
    }

    /// Reads the row that `entry` names from the table, and searches the index for that row's values.
    fn finds_row(&self, entry: &[u8]) -> Result<bool, DbError> {
        let Self { conn, index, search, .. } = self;
        let current = match index.read_current(conn, entry) {
            Err(error) if error.is_row_error() => None,
            current => current?,
        };
        let Some(current) = current else { return Ok(false) };
        let values = params_from_iter(entry::values(&current).map(ToSqlOutput::Borrowed));
        let found = index.first(conn, search, values)?;
        Ok(found.is_some_and(|found| index.key_values(&found).eq(index.key_values(entry))))
    }
}

#[inline]
fn classify_serial_type(kind: u64) -> usize {
    usize::try_from(kind.min(12 + kind % 2)).unwrap_or(0)
}

/// Separates the values for which a comparison takes different code.
#[inline]
fn classify(value: ValueRef<'_>) -> usize {
    const EXACT_MAX: f64 = 9_007_199_254_740_991.0;
    match value {
        ValueRef::Null => 0,
        ValueRef::Integer(integer) if integer.unsigned_abs() >= 1 << 53 => 1,
        ValueRef::Integer(integer) => 2 + usize::from(integer < 0),
        ValueRef::Real(real) if real.abs() > EXACT_MAX => LARGE,
        ValueRef::Real(real) => 4 + usize::from(real.is_sign_negative()),
        ValueRef::Text([] | [.., 0..=b' ']) => 7,
        ValueRef::Text(text) if !text.is_ascii() => 8,
        ValueRef::Text([b'A'..=b'Z', ..]) => 9,
        ValueRef::Text(_) => 10,
        ValueRef::Blob([] | [.., 0]) => 11,
        ValueRef::Blob(_) => 12,
    }
}
