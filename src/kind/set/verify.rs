//! What a proof sees of the objects of a set: the clockless migrated adds of each are to be the elements of its old form.

use std::collections::{HashMap, HashSet};

use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::elements::{Element, Elements};
use super::read::{Adds, adds, each_object, is_clocked};
use super::sql::SetSql;
use crate::db::{Datum, DbError, Pick, Position, Range, Sql, encode, encoded, has_table};
use crate::digest::dot::{Dot, DotDeriver};
use crate::kind::Kind;
use crate::kind::rows::{Evaluate, Holds, See, Seen, SetFound};

/// Shows the objects of a range, in order, and then keys without an object that have adds of ours.
pub(crate) fn see_objects(
    conn: &Connection,
    target: &SetTarget,
    range: &Range,
    evaluate: Evaluate,
    see: &mut See<'_>,
) -> Result<SetFound, DbError> {
    let (sql, mut found) = (SetSql::new(target), SetFound::default());
    let is_noted = target.is_followed() && has_table(conn, &target.dirty_table())?;
    let mut judge = Judge { conn, target, sql: &sql, dots: target.dots.clone(), is_noted };
    let there = adds(conn, &sql, Pick::Range(range))?.into_iter();
    let mut there: HashMap<Vec<u8>, Adds> =
        there.map(|(key, adds)| (encoded(&key), adds)).collect();
    let mut sources = Vec::new();
    each_object(conn, target, &sql, Pick::Range(range), &mut |key, old| {
        let mut cell = encoded(key);
        let (length, mut adds) = (cell.len(), there.remove(&cell).unwrap_or_default());
        let mut held = Holds::Right;
        if evaluate != Evaluate::Nothing {
            let elements = if target.compares { old.elements() } else { Elements::default() };
            found.note(key, &elements.flaws);
            judge.dots.object(key.iter().map(Datum::as_ref));
            let wanted = elements.sound.iter().map(Element::to_datum);
            let wanted: Vec<(Datum, Dot)> = wanted
                .map(|element| {
                    let dot = judge.dots.element(element.as_ref());
                    (element, dot)
                })
                .collect();
            (adds, held) = judge.object(key, &wanted, adds)?;
        }
        found.adds += adds.len() as u64;
        encode_stored(&adds, &mut cell);
        sources.clear();
        if target.compares {
            old.encode(&mut sources);
        }
        let (cell, sources) = (cell.as_slice(), sources.as_slice());
        see(&Seen { cell, key: length, sources, cells: adds.len() as u64, held });
        Ok::<_, DbError>(())
    })?;
    let mut orphans: Vec<_> = there.into_iter().collect();
    orphans.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    for (key, adds) in orphans {
        let position = Position::decode(&key).unwrap_or_else(|| Position(Vec::new()));
        if judge.object(&position.0, &[], adds)?.1 == Holds::Wrong {
            let (cell, sources) = (key.as_slice(), &[][..]);
            see(&Seen { cell, key: key.len(), sources, cells: 0, held: Holds::Stray });
        }
    }
    Ok(found)
}

/// Adds as they are stored, in the encoding of [`crate::kind::set::read::encode_adds`].
fn encode_stored(adds: &Adds, out: &mut Vec<u8>) {
    for (element, dot) in adds {
        encode(element.as_ref(), out);
        if let Datum::Blob(dot) = dot {
            out.extend_from_slice(dot);
        }
    }
}

/// Compares single objects.
struct Judge<'j> {
    conn: &'j Connection,
    target: &'j SetTarget,
    sql: &'j SetSql,
    dots: DotDeriver,
    /// Whether others' changes are noted.
    is_noted: bool,
}

impl Judge<'_> {
    /// The migrated ones of the adds that an object has, and whether they are those that are wanted.
    fn object(
        &mut self,
        key: &[Datum],
        wanted: &[(Datum, Dot)],
        there: Adds,
    ) -> Result<(Adds, Holds), DbError> {
        let is = |((element, dot), want): (&(Datum, Datum), &(Datum, Dot))| {
            want.1.is(dot) && *element == want.0
        };
        if there.len() == wanted.len() && there.iter().zip(wanted).all(is) {
            return Ok((there, Holds::Right));
        }
        self.dots.object(key.iter().map(Datum::as_ref));
        let migrated = there.into_iter();
        let migrated: Adds =
            migrated.filter(|(element, dot)| self.dots.element(element.as_ref()).is(dot)).collect();
        if !self.target.compares {
            return Ok((migrated, Holds::Right));
        }
        let wanted: Vec<(&Datum, Datum)> =
            wanted.iter().map(|(e, dot)| (e, (*dot).into())).collect();
        let bytes = |dot: &Datum| if let Datum::Blob(dot) = dot { dot.clone() } else { Vec::new() };
        let of_wanted: HashSet<Vec<u8>> = wanted.iter().map(|(_, dot)| bytes(dot)).collect();
        let of_there: HashSet<Vec<u8>> = migrated.iter().map(|(_, dot)| bytes(dot)).collect();
        let surplus = migrated.iter().filter(|(_, dot)| !of_wanted.contains(&bytes(dot)));
        let missing = wanted.iter().filter(|(_, dot)| !of_there.contains(&bytes(dot)));
        let unlike = surplus.map(|(e, dot)| (e, dot)).chain(missing.map(|(e, dot)| (*e, dot)));
        let mut held = Holds::Right;
        for (element, dot) in unlike {
            // In a closed epoch the old form does not say what is right.
            let is_wrong =
                self.target.is_followed() && !is_clocked(self.conn, self.sql, key, element, dot)?;
            if is_wrong && !self.is_dirty(key)? {
                held = Holds::Wrong;
                break;
            }
            held = Holds::Claimed;
        }
        Ok((migrated, held))
    }

    fn is_dirty(&self, key: &[Datum]) -> Result<bool, DbError> {
        let sql = &self.sql.is_noted;
        Ok(self.is_noted && self.conn.has("look for a dirty object", sql, params_from_iter(key))?)
    }
}
