//! Leaves out the *stamps* of a part: the cells that a trigger computes from the real clock.
//!
//! The part runs a second time with another clock. A cell is a stamp if it then has another value,
//! and it counts with the value that the copy has. All other cells of its column are compared.

use std::collections::BTreeSet;

use rusqlite::{Connection, params_from_iter};

use crate::db::quote::{all, ident, list};
use crate::db::{self, Cells, Datum, Doing};
use crate::job::error::Result;
use crate::job::readers::Readers;
use crate::proof::digest::Digest;
use crate::proof::subject::{PlainRows, References, Source, Stored, Subject};
use crate::proof::{Halt, WHAT};

/// The digest of `subject` in a `part`, and the places of its columns that have stamps. `later` is
/// the same part with another clock.
pub(super) fn digest(
    subject: &Subject,
    [part, later]: [&Connection; 2],
    readers: &Readers,
) -> Result<(Digest, BTreeSet<usize>), Halt> {
    let (layout, mut stamped) = (&subject.layout, BTreeSet::new());
    // Rows without a key cannot be paired with those of the copy, so their stamps must be equal.
    let (Stored::Copy { table, .. }, true) = (&subject.stored, subject.open.is_empty()) else {
        return Ok((PlainRows(part).digest(subject, &References::new())?, stamped));
    };
    let key = layout.rowid.map_or_else(|| layout.key.clone(), |at| vec![at]);
    let (rows, later_rows) = (read_rows(part, subject)?, read_rows(later, subject)?);
    let pairs = || rows.iter().zip(&later_rows);
    if rows.len() != later_rows.len()
        || pairs().any(|(row, later)| key.iter().any(|at| row.get(*at) != later.get(*at)))
    {
        return Err(Halt::NotInParts("the clock decides which rows exist".to_owned()));
    }

    let columns = list(layout.columns.iter().map(|name| ident(name)));
    let is_row = all(key.iter().map(|at| format!("{} = ?", ident(&layout.columns[*at]))));
    let sql = format!("SELECT {columns} FROM main.{table} WHERE {is_row}");
    let mut digest = Digest::default();
    readers.read(|live| {
        let snapshot = live.unchecked_transaction().doing(WHAT)?;
        for (row, later) in pairs() {
            let mut bytes = row.bytes().to_vec();
            if row.bytes() != later.bytes() {
                let values = params_from_iter(key.iter().map(|at| Datum::from(row.value(*at))));
                db::scan(&snapshot, (WHAT, &sql), values, &mut |stored| {
                    bytes.clear();
                    for at in 0..row.len() {
                        let is_stamp = row.get(at) != later.get(at);
                        stamped.extend(is_stamp.then_some(at));
                        bytes.extend_from_slice(if is_stamp { stored } else { row }.get(at));
                    }
                    Ok(false)
                })?;
            }
            digest.add(&bytes);
        }
        Ok(())
    })?;
    Ok((digest, stamped))
}

fn read_rows(part: &Connection, subject: &Subject) -> Result<Vec<Cells>> {
    let mut rows = Vec::new();
    PlainRows(part).read(subject, &References::new(), &mut |row| {
        rows.push(row.clone());
        Ok(())
    })?;
    Ok(rows)
}
