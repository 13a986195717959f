//! Reading objects: their old form, and the adds that they have.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row, params_from_iter};
use serde_json::json;

use super::elements::{Elements, Flaw};
use super::sql::SetSql;
use super::verify::see_objects;
use super::{OldForm, SetTarget};
use crate::db::{Datum, DbError, Doing, Pick, Position, Range, Sql, decode, encode};
use crate::digest::dot::{Dot, DotDeriver};
use crate::digest::tree::shape;
use crate::error::{Result, RunError};
use crate::kind::contents::{self, Held};
use crate::kind::rows::{Derived, DerivedRow, Evaluate, See, SetFound};
use crate::kind::{Kind, Read};
use crate::migration::SetFormat;

impl SetTarget {
    /// The error that names an object with a malformed element.
    pub fn malformed(&self, key: &[Datum], flaw: Flaw) -> RunError {
        RunError::Malformed {
            table: self.table.name.clone(),
            key: Position(key.to_vec()).to_string(),
            source_name: self.name().to_owned(),
            reason: flaw.reason(),
        }
    }

    /// Derives the adds of the objects of a range; those without elements are left out.
    pub fn derive_adds(&self, conn: &Connection, range: &Range) -> Result<Derived> {
        let mut derived = Derived::default();
        let mut dots = self.dots.clone();
        each_object(conn, self, &SetSql::new(self), Pick::Range(range), &mut |key, old| {
            let elements = old.elements();
            derived.flaws.note(key, &elements.flaws);
            if let (Some(flaw), false) = (elements.flaws.first(), self.skip_malformed) {
                return Err(self.malformed(key, *flaw));
            }
            let mut value = Vec::new();
            dots.object(key.iter().map(Datum::as_ref));
            encode_adds(&mut dots, &elements, &mut value);
            let checked = derived.check.row();
            old.encode(checked);
            checked.extend_from_slice(&value);
            derived.bytes += value.len() as u64;
            if !value.is_empty() {
                let (key, writes) = (Position(key.to_vec()), elements.sound.len() as u64);
                derived.rows.push(DerivedRow { key, value: Datum::Blob(value), writes });
            }
            Ok::<_, RunError>(())
        })?;
        Ok(derived)
    }
}

/// The old form of one object.
pub enum Source<'s> {
    /// A text.
    Text(ValueRef<'s>, SetFormat),
    /// What the rows of a child table hold.
    Rows(&'s [Datum]),
}

impl Source<'_> {
    /// The set that it is.
    pub fn elements(&self) -> Elements<'_> {
        match self {
            Self::Text(text, format) => Elements::of_text(*text, *format),
            Self::Rows(values) => Elements::of_values(values.iter().map(Datum::as_ref)),
        }
    }

    /// Appends its encoding: a text as it is, of rows the sound elements in order.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text, _) => encode(*text, out),
            Self::Rows(_) => self.elements().sound.iter().for_each(|e| encode(e.as_ref(), out)),
        }
    }
}

/// Takes an object: its key and its old form.
pub type Visit<'v, E> = dyn FnMut(&[Datum], &Source<'_>) -> Result<(), E> + 'v;

/// Visits objects with their old form, in order.
pub fn each_object<E: From<DbError>>(
    conn: &Connection,
    target: &SetTarget,
    sql: &SetSql,
    pick: Pick<'_>,
    visit: &mut Visit<'_, E>,
) -> Result<(), E> {
    let what = "read the old form";
    let mut statement = conn.prepare_cached(sql.sources(pick)).doing(what)?;
    let mut rows = statement.query(params_from_iter(pick.parameters())).doing(what)?;
    let keys = sql.keys();
    // The rows of one object of a child table.
    let mut group: Option<(Vec<Datum>, Vec<Datum>)> = None;
    while let Some(row) = rows.next().doing(what)? {
        let key = values(row, 0..keys).doing(what)?;
        if let OldForm::Column { format, .. } = &target.old {
            visit(&key, &Source::Text(row.get_ref(keys).doing(what)?, *format))?;
            continue;
        }
        let member = if row.get(keys).doing(what)? { keys + 1..keys + 2 } else { 0..0 };
        let member = values(row, member).doing(what)?;
        match &mut group {
            Some((same, values)) if *same == key => values.extend(member),
            _ => {
                if let Some((key, values)) = group.replace((key, member)) {
                    visit(&key, &Source::Rows(&values))?;
                }
            }
        }
    }
    group.map_or(Ok(()), |(key, values)| visit(&key, &Source::Rows(&values)))
}

/// What `read` makes of the old form of the object with this key; `None` if there is none.
pub fn one_object<T, E: From<DbError>>(
    conn: &Connection,
    target: &SetTarget,
    sql: &SetSql,
    key: &[Datum],
    read: impl FnOnce(&Elements<'_>) -> Result<T, E>,
) -> Result<Option<T>, E> {
    let (mut found, mut read) = (None, Some(read));
    each_object::<E>(conn, target, sql, Pick::One(key), &mut |_, old| {
        if let Some(read) = read.take() {
            found = Some(read(&old.elements())?);
        }
        Ok(())
    })?;
    Ok(found)
}

fn values(row: &Row<'_>, columns: std::ops::Range<usize>) -> rusqlite::Result<Vec<Datum>> {
    columns.map(|i| row.get(i)).collect()
}

/// The adds of one object: elements, each with what stands for its dot.
pub type Adds = Vec<(Datum, Datum)>;

/// A key with the adds of ours that its object has.
pub type OwnAdds = (Vec<Datum>, Vec<(Datum, Dot)>);

/// The adds that there are, object by object.
pub fn adds(
    conn: &Connection,
    sql: &SetSql,
    pick: Pick<'_>,
) -> Result<Vec<(Vec<Datum>, Adds)>, DbError> {
    let what = "read the adds";
    let keys = sql.keys();
    let mut statement = conn.prepare_cached(sql.adds(pick)).doing(what)?;
    let mut rows = statement.query(params_from_iter(pick.parameters())).doing(what)?;
    let mut groups: Vec<(Vec<Datum>, Adds)> = Vec::new();
    while let Some(row) = rows.next().doing(what)? {
        let add = (row.get(keys).doing(what)?, row.get(keys + 1).doing(what)?);
        let has_key = |key: &[Datum]| {
            key.iter()
                .enumerate()
                .all(|(i, value)| row.get_ref(i).is_ok_and(|v| v == value.as_ref()))
        };
        match groups.last_mut() {
            Some((key, adds)) if has_key(key) => adds.push(add),
            _ => groups.push((values(row, 0..keys).doing(what)?, vec![add])),
        }
    }
    Ok(groups)
}

/// Whether cr-sqlite has a clock row for an add: it is a user's, was published, or was deleted.
pub fn is_clocked(
    conn: &Connection,
    sql: &SetSql,
    key: &[Datum],
    element: &Datum,
    dot: &Datum,
) -> Result<bool, DbError> {
    let Some(sql) = &sql.is_clocked else { return Ok(false) };
    let add = params_from_iter(key.iter().chain([element, dot]));
    conn.has("look at the clock row of an add", sql, add)
}

/// The adds of ours, object by object: those with the dot of their fact and without a clock row.
pub fn own_adds(
    conn: &Connection,
    sql: &SetSql,
    dots: &mut DotDeriver,
    pick: Pick<'_>,
) -> Result<Vec<OwnAdds>, DbError> {
    let mut objects = Vec::new();
    for (key, adds) in adds(conn, sql, pick)? {
        dots.object(key.iter().map(Datum::as_ref));
        let mut ours = Vec::with_capacity(adds.len());
        for (element, is) in adds {
            let dot = dots.element(element.as_ref());
            if dot.is(&is) && !is_clocked(conn, sql, &key, &element, &is)? {
                ours.push((element, dot));
            }
        }
        objects.push((key, ours));
    }
    Ok(objects)
}

/// The adds of ours of the object with this key, to which `dots` turns.
pub fn ours_of(
    conn: &Connection,
    sql: &SetSql,
    dots: &mut DotDeriver,
    key: &[Datum],
) -> Result<Vec<(Datum, Dot)>, DbError> {
    let ours = own_adds(conn, sql, dots, Pick::One(key))?;
    dots.object(key.iter().map(Datum::as_ref));
    Ok(ours.into_iter().flat_map(|(_, adds)| adds).collect())
}

/// Appends the adds of the object that `dots` has turned to: each element, encoded, and its dot.
pub fn encode_adds(dots: &mut DotDeriver, elements: &Elements<'_>, out: &mut Vec<u8>) {
    for element in &elements.sound {
        encode(element.as_ref(), out);
        out.extend_from_slice(&dots.element(element.as_ref()).0);
    }
}

/// Reads back what [`encode_adds`] wrote.
pub fn encoded_adds(mut bytes: &[u8]) -> impl Iterator<Item = (ValueRef<'_>, &[u8])> {
    std::iter::from_fn(move || {
        let (element, rest) = decode(bytes)?;
        let (dot, rest) = rest.split_at_checked(16)?;
        bytes = rest;
        Some((element, dot))
    })
}

/// Adds of one object that are shown.
const ADDS_SHOWN: usize = 32;

impl Read for SetTarget {
    fn derive(&self, conn: &Connection, range: &Range, bytes_max: u64) -> Result<Option<Derived>> {
        match self.derive_adds(conn, range) {
            Err(RunError::Malformed { .. }) => Ok(None),
            derived => Ok(Some(derived?).filter(|derived| derived.bytes <= bytes_max)),
        }
    }

    fn see(
        &self,
        conn: &Connection,
        range: &Range,
        (evaluate, _): (Evaluate, bool),
        see: &mut See<'_>,
    ) -> Result<SetFound, DbError> {
        see_objects(conn, self, range, evaluate, see)
    }

    fn count_sql(&self, range: &Range) -> String {
        SetSql::new(self).counts(Pick::Range(range)).to_owned()
    }

    /// Its old form, if that is a column, and its adds, whosever they are.
    fn contents(&self, conn: &Connection, key: &[Datum]) -> Result<Option<Held>, DbError> {
        let sources = match &self.old {
            OldForm::Column { column, .. } if self.compares => std::slice::from_ref(column),
            OldForm::Column { .. } | OldForm::Rows { .. } => &[],
        };
        let adds = adds(conn, &SetSql::new(self), Pick::One(key))?.into_iter();
        let add = |(element, dot)| json!({ "element": contents::shown(element), "dot": contents::shown(dot) });
        let cell = adds.flat_map(|(_, adds)| adds).take(ADDS_SHOWN).map(add).collect();
        Ok(contents::contents(conn, &self.table, (sources, None), key)?
            .map(|held| Held { cell, ..held }))
    }

    fn shape(&self) -> String {
        shape(&self.table, self.name(), self.form(), None)
    }
}
