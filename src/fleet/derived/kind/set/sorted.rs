//! Shipped sets in the order of their keys. Objects that have no adds yet get them from the writer of the backfill.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::read::{StoredAdds, encode_add};
use super::sql::SetStore;
use crate::db::feed::{PackedRow, PackedRows};
use crate::db::quote::list;
use crate::db::{self, DbError, Pick, Range};
use crate::derived::kind::Kind;
use crate::derived::kind::deltas::{AppliedCount, Overwrite, Receiving};
use crate::derived::kind::sorted::{Pack, ROWS_PER_SHIPPED_MAX, StoreSorted};
use crate::exchange::segment::set::{each_element, is_of_later_life};
use crate::job::error::Result;
use crate::job::state::ChangeRow;

/// The adds of a range are read until they weigh twice as much as the shipped ones, and this much more.
const SPARE_BYTES: usize = 64 << 10;

/// How the adds of an object compare with the shipped ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Same,
    /// It has none, and should have some.
    Missing,
    /// Anything else, or the object was not found.
    Unknown,
}

impl Found {
    /// For a `shipped` object that exists, and has no adds here.
    fn without_adds(shipped: PackedRow<'_>) -> Self {
        match shipped.value {
            ValueRef::Blob([]) => Self::Same,
            ValueRef::Blob(_) => Self::Missing,
            _ => Self::Unknown,
        }
    }
}

impl StoreSorted for SetTarget {
    /// The value is the encoded adds. It is NULL for a damaged set, and if the object's life has to be checked.
    fn packer(&self) -> Pack<'_> {
        let (mut dots, mut adds) = (self.dots.clone(), Vec::new());
        Box::new(move |rows, i, key, packed| {
            dots.object(rows.keys.iter().map(|column| column.get(i)));
            adds.clear();
            let mut is_first_life = true;
            let count = rows.value(i).as_blob().ok().and_then(|set| {
                each_element(set, |element| {
                    is_first_life &= !is_of_later_life(element);
                    encode_add((element, dots.element(element)), &mut adds);
                })
            });
            let is_usual = count.is_some() && is_first_life;
            let value = if is_usual { ValueRef::Blob(&adds) } else { ValueRef::Null };
            packed.push(key, value, count.unwrap_or(0).max(1) as u64);
        })
    }

    fn is_vacant(&self, conn: &Connection, range: &Range, rows: &PackedRows) -> Result<bool> {
        let store = SetStore::new(self);
        Ok(!store.has_clocks(conn, Pick::Range(range))?
            && store
                .compare(conn, range, rows)?
                .into_iter()
                .eq(rows.iter().map(Found::without_adds)))
    }

    fn store_range(
        &self,
        Receiving { conn, overwrite, .. }: Receiving<'_>,
        _: &ChangeRow,
        range: &Range,
        rows: &PackedRows,
        is_vacant: bool,
    ) -> Result<(AppliedCount, Vec<bool>)> {
        let store = SetStore::new(self);
        if overwrite == Overwrite::Missing
            || !is_vacant && store.has_clocks(conn, Pick::Range(range))?
        {
            return Ok((AppliedCount::default(), vec![false; rows.len()]));
        }
        let found = if is_vacant {
            rows.iter().map(Found::without_adds).collect()
        } else {
            store.compare(conn, range, rows)?
        };
        let missing = rows.pick((0..rows.len()).filter(|i| found[*i] == Found::Missing));
        let values = store.append_rows(conn, range, &missing)?;
        let count = AppliedCount { written: missing.len() as u64, values, ..Default::default() };
        let may_be_superseded = store.may_supersede(conn)?;
        let is_done = |found| found == Found::Missing || found == Found::Same && !may_be_superseded;
        Ok((count, found.into_iter().map(is_done).collect()))
    }

    fn find_in_range(
        &self,
        conn: &Connection,
        range: &Range,
        rows: &PackedRows,
    ) -> Result<Vec<bool>> {
        let found = SetStore::new(self).compare(conn, range, rows)?;
        Ok(found.into_iter().map(|found| found == Found::Same).collect())
    }
}

impl SetStore<'_> {
    fn compare(
        &self,
        conn: &Connection,
        range: &Range,
        rows: &PackedRows,
    ) -> Result<Vec<Found>, DbError> {
        let (target, mut found) = (self.target, vec![Found::Unknown; rows.len()]);
        let weights =
            rows.iter().map(|row| row.key.len() + row.value.as_blob().map_or(0, <[u8]>::len));
        let bytes_max = 2 * weights.sum::<usize>() + SPARE_BYTES;
        let stored = StoredAdds::read(conn, self, Pick::Range(range), bytes_max)?;
        if !target.is_followed() || stored.bytes.len() > bytes_max {
            return Ok(found);
        }

        let (mut find, mut left) = (rows.finder(), ROWS_PER_SHIPPED_MAX * rows.len() as u64);
        let objects = target.table.select(&list(target.keys()), Pick::Range(range));
        let bounds = params_from_iter(range.parameters());
        db::scan(conn, ("look for shipped objects", &objects), bounds, &mut |key| {
            if let Some(i) = find(key.bytes()) {
                found[i] = Found::without_adds(rows.get(i));
            }
            left = left.saturating_sub(1);
            Ok(left > 0)
        })?;

        let mut find = rows.finder();
        for (key, adds) in stored.objects() {
            if let Some(i) = find(key).filter(|i| found[*i] != Found::Unknown) {
                let is_same = rows.get(i).value == ValueRef::Blob(adds);
                found[i] = if is_same { Found::Same } else { Found::Unknown };
            }
        }
        Ok(found)
    }
}
