//! What a proof sees of the objects of a set: the clockless migrated adds of each are to be the elements of its old form.

use std::collections::{HashMap, HashSet};

use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::elements::Elements;
use super::lives::Recreated;
use super::read::{StoredAdds, encode_add, encoded_adds};
use super::sql::SetStore;
use crate::db::{Datum, DbError, Pick, Position, Range, Sql, encode_all, has_table};
use crate::derived::kind::Kind;
use crate::derived::kind::rows::{Evaluate, Flaws, Holds, ScanOptions, Seen, Visit};
use crate::exchange::digest::dot::{Dot, DotDeriver};

/// What the adds in memory may weigh, unless they are those of one object.
const BYTES_MAX: usize = 4 << 20;

/// Shows the objects of a range, in order, and then keys without an object that have adds of ours.
pub(crate) fn see_objects(
    conn: &Connection,
    target: &SetTarget,
    range: &Range,
    options: ScanOptions,
    see: &mut Visit<'_>,
) -> Result<Flaws, DbError> {
    let ScanOptions { evaluate, with_sources } = options;
    let (store, mut found) = (SetStore::new(target), Flaws::default());
    let is_noted = target.is_followed() && has_table(conn, &target.dirty_table())?;
    let bytes_max = if range.rows > 1 { BYTES_MAX } else { usize::MAX };
    let stored = StoredAdds::read(conn, &store, Pick::Range(range), bytes_max)?;
    if stored.bytes.len() > bytes_max {
        // Half of what has fitted, so that most parts will.
        let rows = (stored.objects().count() as u64).min(range.rows) / 2;
        drop(stored);
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let part;
            (part, rest) = range.cut(conn, &target.table, rows)?;
            found.add(see_objects(conn, target, &part, options, see)?);
        }
        return Ok(found);
    }
    let recreated = if evaluate == Evaluate::Nothing {
        Recreated::default()
    } else {
        target.lives().read(conn, Pick::Range(range))?
    };
    let mut judge = Judge { conn, store: &store, dots: target.dots.clone(), recreated, is_noted };
    let mut there: HashMap<&[u8], &[u8]> = stored.objects().collect();
    let (mut cell, mut sources) = (Vec::new(), Vec::new());
    let pick = Pick::Range(range);
    let needs_old_form = with_sources || evaluate != Evaluate::Nothing;
    let sql = if needs_old_form { target.sources_sql(pick) } else { target.keys_sql(pick) };
    store.each_selected(conn, &sql, pick, &mut |key, old| {
        cell.clear();
        encode_all(key, &mut cell);
        let (length, adds) = (cell.len(), there.remove(&cell[..]).unwrap_or_default());
        let held = if evaluate == Evaluate::Nothing {
            cell.extend_from_slice(adds);
            Holds::Right
        } else {
            let elements = if target.compares { old.elements() } else { Elements::default() };
            found.note(key, &elements.flaws);
            judge.object(key, &elements, adds, &mut cell)?
        };
        let cells = encoded_adds(&cell[length..]).count() as u64;
        found.adds += cells;
        sources.clear();
        if target.compares && with_sources {
            old.encode(&mut sources);
        }
        see(&Seen { cell: &cell, key: length, sources: &sources, cells, held });
        Ok::<_, DbError>(())
    })?;
    let mut strays = Vec::from_iter(there);
    strays.sort_unstable();
    for (cell, adds) in strays {
        let key = Position::of_encoded(cell).0;
        if judge.object(&key, &Elements::default(), adds, &mut Vec::new())? == Holds::Wrong {
            see(&Seen { cell, key: cell.len(), sources: &[], cells: 0, held: Holds::Stray });
        }
    }
    Ok(found)
}

/// Compares single objects.
struct Judge<'j> {
    conn: &'j Connection,
    store: &'j SetStore<'j>,
    dots: DotDeriver,
    recreated: Recreated,
    /// Whether others' changes are noted.
    is_noted: bool,
}

impl Judge<'_> {
    /// Whether the adds that are `there` are those of `elements`. Appends the migrated ones to `cell`.
    fn object(
        &mut self,
        key: &[Datum],
        elements: &Elements<'_>,
        there: &[u8],
        cell: &mut Vec<u8>,
    ) -> Result<Holds, DbError> {
        let start = cell.len();
        self.dots.object(key.iter().map(Datum::as_ref));
        let life = self.recreated.life_of(key);
        self.store.target.encode_adds(self.conn, &mut self.dots, life, elements, cell)?;
        if cell[start..] == *there {
            return Ok(Holds::Right);
        }
        let wanted = cell.split_off(start);
        let migrated = encoded_adds(there)
            .filter(|(element, dot)| self.dots.element(*element).life_of(*dot).is_some());
        migrated.for_each(|add| encode_add(add, cell));
        if !self.store.target.compares {
            return Ok(Holds::Right);
        }
        let only = |these, others| {
            let others: HashSet<Dot> = encoded_adds(others).map(|(_, dot)| dot).collect();
            encoded_adds(these).filter(move |(_, dot)| !others.contains(dot))
        };
        let mut held = Holds::Right;
        for add in only(&cell[start..], &wanted).chain(only(&wanted, &cell[start..])) {
            // In a closed epoch the old form does not say what is right.
            let is_wrong =
                self.store.target.is_followed() && !self.store.is_clocked(self.conn, key, add)?;
            if is_wrong && !self.is_dirty(key)? {
                return Ok(Holds::Wrong);
            }
            held = Holds::Claimed;
        }
        Ok(held)
    }

    fn is_dirty(&self, key: &[Datum]) -> Result<bool, DbError> {
        let sql = &self.store.sql().is_noted;
        Ok(self.is_noted && self.conn.has("look for a dirty object", sql, params_from_iter(key))?)
    }
}
