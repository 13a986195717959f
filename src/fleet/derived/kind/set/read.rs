//! Reads the source rows of a *set migration*, which turns a list column or a child table into a set that replicas can
//! merge.
//!
//! An *object* is a row that owns a set. Its *old form* is the list column or the child rows that held its elements
//! before the migration. An *add* is a row of the new set's table: one element, with a unique id called its *dot*. The
//! migration *derives* an add for each element of the old form, with a hash as its dot. A *clock row* is cr-sqlite's
//! record that a row must be replicated; derived adds have none at first.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row, params_from_iter};
use serde_json::json;

use super::elements::{Elements, Flaw};
use super::lives::OtherAdds;
use super::sql::SetStore;
use super::verify::see_objects;
use super::{OldForm, SetTarget};
use crate::db::{
    Datum, DbError, Doing, Pick, Position, Range, Sql, decode, encode, encode_all, scan_values,
};
use crate::derived::kind::contents::{self, Held};
use crate::derived::kind::rows::{Derived, Flaws, ScanOptions};
use crate::derived::kind::{Kind, Read, Subject};
use crate::exchange::digest::dot::{Dot, DotDeriver, Life};
use crate::exchange::digest::tree::shape;
use crate::job::error::{Result, RunError};
use crate::job::state::Phase;
use crate::migration::SetFormat;

/// The most bytes of adds that one thread derives at once. The adds of a single object may be larger.
pub(crate) const DERIVED_BYTES_MAX: u64 = 8 << 20;

impl SetTarget {
    /// The error that names an object with a malformed element.
    pub(crate) fn malformed(&self, key: &[Datum], flaw: Flaw) -> RunError {
        RunError::Malformed {
            table: self.table.name.to_string(),
            key: Position(key.to_vec()).to_string(),
            source_name: self.name().to_owned(),
            reason: flaw.reason(),
        }
    }

    /// Derives the adds of the objects in `range`, and leaves out objects without elements. Fails with
    /// [`RunError::TooMuch`] once the adds exceed `bytes_max`.
    pub(crate) fn derive_adds(
        &self,
        conn: &Connection,
        range: &Range,
        bytes_max: u64,
    ) -> Result<Derived> {
        let mut derived = Derived::default();
        let (mut dots, mut adds, mut packed_key) = (self.dots.clone(), Vec::new(), Vec::new());
        let recreated = self.lives().read(conn, Pick::Range(range))?;
        SetStore::new(self).each_object(conn, Pick::Range(range), &mut |key, old| {
            let elements = old.elements();
            derived.flaws.note(key, &elements.flaws);
            if let (Some(flaw), false) = (elements.flaws.first(), self.skip_malformed) {
                return Err(self.malformed(key, *flaw));
            }
            dots.object(key.iter().map(Datum::as_ref));
            old.encode(derived.check.sources.row());
            adds.clear();
            self.encode_adds(conn, &mut dots, recreated.life_of(key), &elements, &mut adds)?;
            derived.check.add_value(&adds);
            if !adds.is_empty() {
                let writes = elements.sound.len() as u64;
                packed_key.clear();
                encode_all(key, &mut packed_key);
                derived.rows.push(&packed_key, ValueRef::Blob(&adds), writes);
            }
            if derived.rows.bytes() > bytes_max {
                return Err(RunError::TooMuch);
            }
            Ok::<_, RunError>(())
        })?;
        Ok(derived)
    }

    /// Derives an add for each of `elements`, and appends it to `out` as the encoded element followed by its dot. The
    /// caller has already given `dots` the object's key. The dots also depend on `life`, which changes each time the
    /// object is deleted and inserted again.
    pub(super) fn encode_adds(
        &self,
        conn: &Connection,
        dots: &mut DotDeriver,
        life: Life,
        elements: &Elements<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), DbError> {
        let lives = self.lives();
        for element in &elements.sound {
            let dot = lives.dot_in(conn, life, dots.element(element.as_ref()))?;
            encode_add((element.as_ref(), dot), out);
        }
        Ok(())
    }
}

/// The old form of one object: its elements as they were stored before the migration.
pub(crate) enum OldValue<'s> {
    /// The text of a list column, and its format.
    Text(ValueRef<'s>, SetFormat),
    /// The values in the object's rows of a child table.
    Rows(&'s [Datum]),
}

impl OldValue<'_> {
    /// The elements that the old form holds.
    pub fn elements(&self) -> Elements<'_> {
        match self {
            Self::Text(text, format) => Elements::of_text(*text, *format),
            Self::Rows(values) => Elements::of_values(values.iter().map(Datum::as_ref)),
        }
    }

    /// Appends the encoded old form to `out`. A text is encoded as it is, and rows as their well-formed elements in
    /// order.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text, _) => encode(*text, out),
            Self::Rows(_) => {
                self.elements().sound.iter().for_each(|element| encode(element.as_ref(), out));
            }
        }
    }
}

/// A callback that gets the key and the old form of an object.
pub(crate) type Visit<'v, E> = dyn FnMut(&[Datum], &OldValue<'_>) -> Result<(), E> + 'v;

impl SetStore<'_> {
    /// Calls `visit` for each object that `pick` selects, in key order.
    pub fn each_object<E: From<DbError>>(
        &self,
        conn: &Connection,
        pick: Pick<'_>,
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        let sql = if let Pick::One(_) = pick {
            &self.sql().source
        } else {
            &self.target.sources_sql(pick)
        };
        self.each_selected(conn, sql, pick, visit)
    }

    /// Like [`Self::each_object`], for a statement that returns the columns of [`SetTarget::sources_sql`].
    pub(super) fn each_selected<E: From<DbError>>(
        &self,
        conn: &Connection,
        sql: &str,
        pick: Pick<'_>,
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        let what = "read the old form";
        let mut statement = conn.prepare_cached(sql).doing(what)?;
        let mut rows = statement.query(params_from_iter(pick.parameters())).doing(what)?;
        let keys = self.target.table.key.len();
        // If the old form is a child table, this collects the rows of the current object.
        let mut group: Option<(Vec<Datum>, Vec<Datum>)> = None;
        let mut key = vec![Datum::Null; keys];
        while let Some(row) = rows.next().doing(what)? {
            for (i, value) in key.iter_mut().enumerate() {
                *value = row.get(i).doing(what)?;
            }
            if let OldForm::Column { format, .. } = &self.target.old {
                visit(&key, &OldValue::Text(row.get_ref(keys).doing(what)?, *format))?;
                continue;
            }
            let has_member: bool = row.get(keys).doing(what)?;
            let member = has_member.then(|| row.get(keys + 1)).transpose().doing(what)?;
            match &mut group {
                Some((same, values)) if *same == key => values.extend(member),
                _ => {
                    if let Some((key, values)) =
                        group.replace((key.clone(), Vec::from_iter(member)))
                    {
                        visit(&key, &OldValue::Rows(&values))?;
                    }
                }
            }
        }
        group.map_or(Ok(()), |(key, values)| visit(&key, &OldValue::Rows(&values)))
    }

    /// Calls `read` with the elements in the old form of the object with this `key`. Returns `None` if there is no such
    /// object.
    pub fn one_object<T, E: From<DbError>>(
        &self,
        conn: &Connection,
        key: &[Datum],
        read: impl FnOnce(&Elements<'_>) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let (mut found, mut read) = (None, Some(read));
        self.each_object::<E>(conn, Pick::One(key), &mut |_, old| {
            if let Some(read) = read.take() {
                found = Some(read(&old.elements())?);
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Returns all adds of one object, whether the migration or a client made them. Each is an element and its stored
    /// dot.
    pub fn adds(&self, conn: &Connection, key: &[Datum]) -> Result<Vec<(Datum, Datum)>, DbError> {
        let add = |row: &Row<'_>| Ok((row.get(key.len())?, row.get(key.len() + 1)?));
        conn.all("read the adds", &self.sql().adds, params_from_iter(key), add)
    }

    /// Whether cr-sqlite has a clock row for an add. It has one if the application has made the add, if
    /// `dotfill publish` has sent it to other replicas, or if it was deleted.
    pub fn is_clocked(
        &self,
        conn: &Connection,
        key: &[Datum],
        (element, dot): Add<'_>,
    ) -> Result<bool, DbError> {
        let Some(sql) = &self.sql().is_clocked else { return Ok(false) };
        let add = [element.into(), dot.into()];
        let add = params_from_iter(key.iter().chain(&add));
        conn.has("look at the clock row of an add", sql, add)
    }

    /// Takes `elements` of one object's old form whose derived add is missing. Returns those for which there is no
    /// explanation, such as that the application has removed the element or added it itself. Each comes with the dot
    /// that the migration would give it.
    pub(crate) fn find_unaccounted(
        &self,
        conn: &Connection,
        key: &[Datum],
        elements: Vec<Datum>,
    ) -> Result<Vec<(Datum, Dot)>, DbError> {
        let (lives, mut found) = (self.target.lives(), Vec::new());
        for (element, dot) in self.with_dots(conn, key, elements)? {
            let is_accounted = lives.is_removed(conn, &dot.into())?
                || self.is_clocked(conn, key, (element.as_ref(), dot))?
                || lives.find_others(conn, key, &element, dot)? != OtherAdds::None;
            if !is_accounted {
                found.push((element, dot));
            }
        }
        Ok(found)
    }

    /// Returns the adds that the migration has made, grouped by object. An add counts as the migration's if its dot is
    /// the one derived from its element, and it has no clock row.
    pub fn own_adds(
        &self,
        conn: &Connection,
        dots: &mut DotDeriver,
        pick: Pick<'_>,
    ) -> Result<Vec<OwnAdds>, DbError> {
        let mut objects = Vec::new();
        for (key, adds) in StoredAdds::read(conn, self, pick, usize::MAX)?.objects() {
            let key = Position::of_encoded(key).0;
            dots.object(key.iter().map(Datum::as_ref));
            let mut ours = Vec::new();
            for (element, dot) in encoded_adds(adds) {
                if dots.element(element).life_of(dot).is_some()
                    && !self.is_clocked(conn, &key, (element, dot))?
                {
                    ours.push((element.into(), dot));
                }
            }
            objects.push((key, ours));
        }
        Ok(objects)
    }

    /// Returns the adds that the migration has made for the object with this `key`. Afterwards, `dots` derives dots for
    /// that object.
    pub fn ours_of(
        &self,
        conn: &Connection,
        dots: &mut DotDeriver,
        key: &[Datum],
    ) -> Result<Vec<(Datum, Dot)>, DbError> {
        let ours = self.own_adds(conn, dots, Pick::One(key))?;
        dots.object(key.iter().map(Datum::as_ref));
        Ok(ours.into_iter().flat_map(|(_, adds)| adds).collect())
    }
}

/// An element and its dot.
pub(crate) type Add<'a> = (ValueRef<'a>, Dot);

/// The key of an object, with the adds that the migration has made for it.
pub(crate) type OwnAdds = (Vec<Datum>, Vec<(Datum, Dot)>);

/// Adds that were read from the set's table, packed into one buffer. It has only those whose dot is a BLOB of 16 bytes,
/// since the migration cannot have made any other.
#[derive(Default)]
pub(crate) struct StoredAdds {
    pub bytes: Vec<u8>,
    /// For each object, three offsets in `bytes`: where its key begins, where its adds begin, and where they end.
    objects: Vec<[usize; 3]>,
}

impl StoredAdds {
    /// Reads the adds of the objects that `pick` selects. Stops once they exceed `bytes_max`.
    pub fn read(
        conn: &Connection,
        store: &SetStore<'_>,
        pick: Pick<'_>,
        bytes_max: usize,
    ) -> Result<Self, DbError> {
        let (what, keys, mut stored) =
            ("read the adds", store.target.table.key.len(), Self::default());
        let Self { bytes, objects } = &mut stored;
        let sql =
            if let Pick::One(_) = pick { &store.sql().adds } else { &store.target.adds_sql(pick) };
        scan_values(conn, (what, sql), params_from_iter(pick.parameters()), &mut |row| {
            let Some(dot) = Dot::stored(row.get(keys + 1)?) else { return Ok(true) };
            let start = bytes.len();
            bytes.reserve(256);
            row.encode(0..keys, bytes)?;
            let same = objects.pop_if(|[key, adds, _]| bytes[*key..*adds] == bytes[start..]);
            let [key, adds, end] = same.unwrap_or([start, bytes.len(), bytes.len()]);
            bytes.truncate(end);
            encode_add((row.get(keys)?, dot), bytes);
            objects.push([key, adds, bytes.len()]);
            Ok(bytes.len() <= bytes_max)
        })?;
        Ok(stored)
    }

    /// Each object's encoded key, and its adds as [`encoded_adds`] reads them.
    pub fn objects(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.objects
            .iter()
            .map(|&[key, adds, end]| (&self.bytes[key..adds], &self.bytes[adds..end]))
    }
}

#[inline]
pub(crate) fn encode_add((element, dot): Add<'_>, out: &mut Vec<u8>) {
    encode(element, out);
    out.extend_from_slice(&dot.0);
}

/// Reads back what [`encode_add`] wrote.
pub(crate) fn encoded_adds(mut bytes: &[u8]) -> impl Iterator<Item = Add<'_>> {
    std::iter::from_fn(move || {
        let (element, rest) = decode(bytes)?;
        let (dot, rest) = rest.split_first_chunk()?;
        bytes = rest;
        Some((element, Dot(*dot)))
    })
}

/// The most adds of one object that a report shows.
const ADDS_SHOWN: usize = 32;

impl Read for SetTarget {
    fn derive(&self, conn: &Connection, range: &Range, bytes_max: u64) -> Result<Option<Derived>> {
        match self.derive_adds(conn, range, bytes_max.min(DERIVED_BYTES_MAX)) {
            Err(RunError::Malformed { .. } | RunError::TooMuch) => Ok(None),
            derived => derived.map(Some),
        }
    }

    fn scan_rows(
        &self,
        conn: &Connection,
        range: &Range,
        options: ScanOptions,
        see: &mut crate::derived::kind::rows::Visit<'_>,
    ) -> Result<Flaws, DbError> {
        see_objects(conn, self, range, options, see)
    }

    fn count_sql(&self, range: &Range) -> String {
        let [rows, adds] = self.rows_and_adds(range);
        format!("SELECT (SELECT count(*) FROM {rows}), (SELECT count(*) FROM {adds})")
    }

    /// Returns what a report shows of one object: its old form if that is a column, and its first `ADDS_SHOWN` adds,
    /// whoever made them.
    fn contents(&self, conn: &Connection, key: &[Datum]) -> Result<Option<Held>, DbError> {
        let sources = match &self.old {
            OldForm::Column { column, .. } if self.compares => std::slice::from_ref(column),
            OldForm::Column { .. } | OldForm::Rows { .. } => &[],
        };
        let adds = SetStore::new(self).adds(conn, key)?.into_iter();
        let add = |(element, dot)| json!({ "element": contents::shown(element), "dot": contents::shown(dot) });
        let cell = adds.take(ADDS_SHOWN).map(add).collect();
        Ok(contents::contents(conn, &self.table, (sources, None), key)?
            .map(|held| Held { cell, ..held }))
    }

    fn for_verification(&self, _: Phase, is_noted: bool) -> (Subject, bool) {
        (self.boxed(), is_noted)
    }

    fn shape(&self) -> String {
        shape(&self.table, self.name(), self.form(), None)
    }
}
