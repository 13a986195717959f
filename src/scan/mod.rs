//! Reading a range of rows and deriving their values, in a read snapshot that ends with the range.
//! Any number of readers work side by side, each with its own connection.

mod export;
pub mod or_set;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use self::or_set::{each_object, encode_adds};
use crate::db::absent::has_compared;
use crate::db::{Datum, DbError, Doing, encode, is_row_error};
use crate::error::{Result, RunError};
use crate::layout::or_set::{SetSql, SetTarget};
use crate::layout::{FillSql, Subject, Target};
use crate::split::{Pick, Position, Range};
use crate::verify::{Checked, RangeCheck, SetFound};

pub use export::{ExportReader, Exported, TooLarge};

/// What was derived for one row.
#[derive(Clone, Debug, PartialEq)]
pub struct DerivedRow {
    /// The row's scan key.
    pub key: Position,
    /// The value for its cell; of a set its adds, as [`or_set::encoded_adds`] reads them.
    pub value: Datum,
    /// How many rows are written for it.
    pub writes: u64,
}

/// The derived values of one range.
#[derive(Clone, Debug)]
pub struct ChangeBatch {
    /// The range.
    pub range: Range,
    /// The range that it was a part of, and the digest which that has once exactly these values are in it.
    pub whole: (Range, Checked),
    /// The drain's epoch before the snapshot was taken.
    pub epoch: u64,
    /// The rows that are to be written, in order.
    pub rows: Vec<DerivedRow>,
    /// Elements of sets that are left out.
    pub skipped: u64,
    /// What the values weighed when they were read.
    pub bytes: u64,
}

impl ChangeBatch {
    /// How many rows are written for it.
    pub fn writes(&self) -> u64 {
        self.rows.iter().map(|row| row.writes).sum()
    }

    /// The first rows, at least one, for which about `writes` are written, and the rest.
    pub fn split_at(mut self, writes: u64) -> (Self, Option<Self>) {
        let mut sum = 0;
        let mut fits = |row: &&DerivedRow| {
            sum += row.writes;
            sum <= writes
        };
        let at = self.rows.iter().take_while(|row| fits(row)).count().max(1);
        if at >= self.rows.len() {
            return (self, None);
        }
        let rows = self.rows.split_off(at);
        let through = self.rows[at - 1].key.clone();
        let range = Range {
            after: Some(through.clone()),
            through: std::mem::replace(&mut self.range.through, through),
            rows: self.range.rows.saturating_sub(at as u64),
        };
        self.range.rows = self.range.rows.min(at as u64);
        let skipped = std::mem::take(&mut self.skipped);
        let rest = Self { range, whole: self.whole.clone(), rows, skipped, bytes: 0, ..self };
        (self, Some(rest))
    }

    /// Takes back what [`Self::split_at`] has cut off.
    pub fn join(&mut self, rest: Self) {
        self.range.join(rest.range);
        self.rows.extend(rest.rows);
        self.skipped += rest.skipped;
    }
}

/// Derives the values of one range, of at most `bytes_max` bytes; `epoch` was read before this call. `None` if they
/// are larger or a row fails: the writer derives them itself then, and finds out which.
pub fn derive(
    conn: &Connection,
    subject: &Subject,
    range: &Range,
    epoch: u64,
    bytes_max: u64,
) -> Result<Option<ChangeBatch>, DbError> {
    let mut derived = Derived::default();
    let is_read = match subject {
        Subject::Column(target) => derived.read_cells(conn, target, range, bytes_max)?,
        Subject::OrSet(target) => match derived.read_sets(conn, target, range) {
            Err(RunError::Db(error)) => return Err(error),
            read => read.is_ok() && derived.bytes <= bytes_max,
        },
    };
    let Derived { rows, mut check, flaws, bytes } = derived;
    let (skipped, checked) = (flaws.skipped(), Checked { hash: check.finish(), flaws });
    let (range, whole) = (range.clone(), (range.clone(), checked));
    Ok(is_read.then_some(ChangeBatch { range, whole, epoch, rows, skipped, bytes }))
}

/// What is derived for a range.
#[derive(Debug, Default)]
pub struct Derived {
    /// The rows that are to be written.
    pub rows: Vec<DerivedRow>,
    /// What is left out of sets.
    pub flaws: SetFound,
    check: RangeCheck,
    bytes: u64,
}

impl Derived {
    /// Reads the cells of a column; false if a row fails, or they are too large.
    fn read_cells(
        &mut self,
        conn: &Connection,
        target: &Target,
        range: &Range,
        bytes_max: u64,
    ) -> Result<bool, DbError> {
        let what = format!("read rows up to {}", range.through);
        let sql = FillSql::new(target);
        let (terms, sources) = (sql.range.terms.len(), target.sources.len());
        let mut statement =
            conn.prepare_cached(&sql.select_derived(range.bounded())).doing(&what)?;
        let mut rows = statement.query(params_from_iter(range.parameters())).doing(&what)?;
        loop {
            let row = match rows.next() {
                Ok(Some(row)) => row,
                Ok(None) => return Ok(true),
                Err(error) if is_row_error(&error) || has_compared() => return Ok(false),
                Err(source) => return Err(DbError::Sql { doing: what, source }),
            };
            let value = row.get_ref(terms + sources).doing(&what)?;
            let checked = self.check.row();
            for i in terms..terms + sources {
                encode(row.get_ref(i).doing(&what)?, checked);
            }
            encode(value, checked);
            if let ValueRef::Text(value) | ValueRef::Blob(value) = value {
                self.bytes += value.len() as u64;
                if self.bytes > bytes_max {
                    return Ok(false);
                }
            }
            if target.overwrite || value != ValueRef::Null {
                let key = Position::from_row(row, terms).doing(&what)?;
                self.rows.push(DerivedRow { key, value: value.into(), writes: 1 });
            }
        }
    }

    /// Reads the adds of the objects of a range; those without elements are left out.
    pub fn read_sets(
        &mut self,
        conn: &Connection,
        target: &SetTarget,
        range: &Range,
    ) -> Result<()> {
        let mut dots = target.dots.clone();
        each_object(conn, target, &SetSql::new(target), Pick::Range(range), &mut |key, old| {
            let elements = old.elements();
            self.flaws.note(key, &elements.flaws);
            if let (Some(flaw), false) = (elements.flaws.first(), target.skip_malformed) {
                return Err(target.malformed(key, *flaw));
            }
            let mut value = Vec::new();
            dots.object(key.iter().map(Datum::as_ref));
            encode_adds(&mut dots, &elements, &mut value);
            let checked = self.check.row();
            old.encode(checked);
            checked.extend_from_slice(&value);
            self.bytes += value.len() as u64;
            if !value.is_empty() {
                let (key, writes) = (Position(key.to_vec()), elements.sound.len() as u64);
                self.rows.push(DerivedRow { key, value: Datum::Blob(value), writes });
            }
            Ok(())
        })
    }
}
