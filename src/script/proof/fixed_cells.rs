//! Compares the cells of a random column that are not random, such as the existing values in `coalesce(token, random())`.
//!
//! A cell is fixed if every run of the file gives it the same value. A coin toss can do that by chance, so a column is judged
//! only if exactly the same cells vary in every run.
//!
//! The file usually runs twice to find the random cells, and at most nine times. The whole column
//! is also left out if its rows cannot be paired: the file creates the table without a primary key,
//! or the copy has other ids or another order of hidden rowids. Whether rows share a random value
//! is seen only if that comes from a seed.

use std::collections::BTreeMap;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};

use xxhash_rust::xxh3::xxh3_64;

use super::Halt;
use super::subject::{References, See, Source, Subject};
use crate::db;
use crate::db::Cells;
use crate::db::temporary::TemporaryFile;
use crate::job::error::Result;

/// Rows, by their numbers in the order in which a [`Source`] shows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RowSet(Vec<u64>);

impl RowSet {
    /// Rows must be added in ascending order.
    fn push(&mut self, row: usize) {
        self.0.resize(row / 64 + 1, 0);
        self.0[row / 64] |= 1 << (row % 64);
    }

    fn contains(&self, row: usize) -> bool {
        self.0.get(row / 64).is_some_and(|word| word >> (row % 64) & 1 == 1)
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    fn remove_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own &= !other);
    }
}

/// Some cells of a subject: their rows, by the place of their column.
type CellSet = BTreeMap<usize, RowSet>;

/// The hash of each cell of a subject after the first run, in a file without a name.
pub(super) struct FirstRun(TemporaryFile);

impl FirstRun {
    pub fn record(plain: &dyn Source, subject: &Subject) -> Result<Self, Halt> {
        let (_, file) = db::scratch::create_with(TemporaryFile::create);
        let file = file?;
        let mut hashes = BufWriter::new(&*file);
        each_row(plain, subject, &mut |row| {
            (0..row.len()).try_for_each(|at| hashes.write_all(&hash(row, at)))
        })?;
        hashes.into_inner().map_err(io::IntoInnerError::into_error)?;
        Ok(Self(file))
    }

    /// The cells of the open columns that have other values in `side`. Returns none if the keys of its rows differ.
    fn changed_cells(&self, side: &dyn Source, subject: &Subject) -> Result<CellSet, Halt> {
        let (mut hashes, layout) = (BufReader::new(&*self.0), &subject.layout);
        hashes.rewind()?;
        let (mut first, mut changed) = (vec![[0; 8]; layout.columns.len()], CellSet::new());
        let (mut number, mut is_paired) = (0, true);
        each_row(side, subject, &mut |row| {
            match hashes.read_exact(first.as_flattened_mut()) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => is_paired = false,
                read => read?,
            }
            is_paired &= layout.key.iter().all(|at| first[*at] == hash(row, *at));
            for &at in subject.open.iter().filter(|at| Some(**at) != layout.rowid) {
                if first[at] != hash(row, at) {
                    changed.entry(at).or_default().push(number);
                }
            }
            number += 1;
            Ok(())
        })?;
        Ok(if is_paired { changed } else { CellSet::new() })
    }
}

fn hash(row: &Cells, at: usize) -> [u8; 8] {
    xxh3_64(row.get(at)).to_le_bytes()
}

fn each_row(
    side: &dyn Source,
    subject: &Subject,
    see: &mut dyn FnMut(&Cells) -> io::Result<()>,
) -> Result<(), Halt> {
    let mut seen = Ok(());
    side.read(subject, &References::new(), &mut |row| {
        if seen.is_ok() {
            seen = see(row);
        }
        Ok(())
    })?;
    Ok(seen?)
}

/// The cells that have had one value in all runs so far, and to which the switch would give another.
pub(super) struct WrongCells {
    first: FirstRun,
    varying: CellSet,
    wrong: CellSet,
}

impl WrongCells {
    /// `plain` has the result of a later run than the `first`.
    pub fn find(
        first: FirstRun,
        subject: &Subject,
        [plain, switched]: [&dyn Source; 2],
    ) -> Result<Self, Halt> {
        let varying = first.changed_cells(plain, subject)?;
        let mut wrong = first.changed_cells(switched, subject)?;
        wrong.retain(|place, rows| {
            varying.get(place).is_some_and(|varying| {
                rows.remove_all(varying);
                !rows.is_empty()
            })
        });
        Ok(Self { first, varying, wrong })
    }

    /// Keeps only the columns in which the same cells vary in one more run.
    pub fn confirm(&mut self, subject: &Subject, plain: &dyn Source) -> Result<(), Halt> {
        let varying = self.first.changed_cells(plain, subject)?;
        self.wrong.retain(|place, _| varying.get(place) == self.varying.get(place));
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.wrong.is_empty()
    }

    pub fn has_column(&self, place: usize) -> bool {
        self.wrong.contains_key(&place)
    }

    /// Only the rows of `side` that have such a cell.
    pub fn rows_of<'r>(&'r self, side: &'r dyn Source) -> impl Source + 'r {
        RowsWith { cells: &self.wrong, side }
    }
}

struct RowsWith<'r> {
    cells: &'r CellSet,
    side: &'r dyn Source,
}

impl Source for RowsWith<'_> {
    fn read(&self, subject: &Subject, references: &References, see: See<'_>) -> Result<()> {
        let mut number = 0;
        self.side.read(subject, references, &mut |row| {
            let is_shown = self.cells.values().any(|rows| rows.contains(number));
            number += 1;
            if is_shown { see(row) } else { Ok(()) }
        })
    }
}
