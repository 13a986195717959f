//! Decides whether a log of images explains every change of a row; see [`super::Log::Images`].
//!
//! The watch knows a row in a series of states: in the baseline, each time that it was noted, and now. Each step from one
//! state to the next needs the images of both states, with a mark that covers the change. Those images must have left the
//! log after that step, or still be there. So an ordinary write does not hide another write to the same row.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::cells::key_in_image;
use super::notes::{Formers, Numbered, decode};
use super::states::State;
use super::{LoggedTable, WHAT};
use crate::db::{self, Datum, DbError, Sql};

/// The column of a log that has the mark of each image.
pub const MARK_COLUMN: &str = "_dotfill_same";
/// The mark of a write that may have changed anything, of one that has kept the row's image, and of one that has changed
/// only unread columns.
const ANY: u8 = 0;
const SAME_IMAGE: u8 = 1;
pub const UNREAD: u8 = 2;

/// The images of one row by their encoded linking cells, each with its lowest mark.
type Marks = BTreeMap<Vec<u8>, u8>;

fn add_mark(marks: &mut Marks, linking: Vec<u8>, mark: u8) {
    let lowest = marks.entry(linking).or_insert(mark);
    *lowest = mark.min(*lowest);
}

/// The images that the query `images` returns, by the keys of their rows. Each image is followed by its mark.
fn read_images(
    conn: &Connection,
    logged: &LoggedTable,
    images: &str,
) -> Result<BTreeMap<Vec<u8>, Marks>, DbError> {
    let mut rows = BTreeMap::<_, Marks>::new();
    db::each_row(conn, (WHAT, images), [], &mut |row| {
        let marks = rows.entry(key_in_image(logged, row, 0)?).or_default();
        add_mark(marks, logged.linking_in_image(row)?, row.get(logged.image_width())?);
        Ok(true)
    })?;
    Ok(rows)
}

/// Records the `images` in `notes`, with the present states of their rows. `turn` is higher for each call.
pub(super) fn note(
    notes: &Connection,
    conn: &Connection,
    (at, logged): Numbered<'_>,
    (turn, images): (i64, &str),
) -> Result<(), DbError> {
    for (key, marks) in read_images(conn, logged, images)? {
        let state = logged.read_state(conn, &key)?;
        let hash = state.as_ref().map(|state| state.hash);
        let State { read_hash, linking, .. } = state.unwrap_or_default();
        let marks = marks
            .into_iter()
            .flat_map(|(linking, mark)| [Datum::Blob(linking), Datum::Integer(mark.into())]);
        let marks = db::encoded(&marks.collect::<Vec<_>>());
        let sql = "INSERT INTO history VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)";
        notes.run(WHAT, sql, (at, key, turn, marks, hash, read_hash, linking))?;
    }
    Ok(())
}

/// The states in which the row at `key` was noted, each with its images, from the last to the first.
fn read_history(
    notes: &Connection,
    at: usize,
    key: &[u8],
) -> Result<Vec<(Option<State>, Marks)>, DbError> {
    let sql = "SELECT marks, hash, read_hash, linking FROM history \
               WHERE tbl = ?1 AND key = ?2 ORDER BY turn DESC";
    notes.all(WHAT, sql, (at, key), |row| {
        let (mut values, mut marks) = (db::decode_all(row.get_ref(0)?.as_blob()?), Marks::new());
        while let Some((linking, mark)) = values.next().zip(values.next()) {
            marks.insert(linking.as_blob()?.to_vec(), mark.as_i64()?.try_into().unwrap_or(UNREAD));
        }
        let Some(hash) = row.get(1)? else { return Ok((None, marks)) };
        Ok((Some(State { hash, read_hash: row.get(2)?, linking: row.get(3)? }), marks))
    })
}

/// The highest mark that covers the step between two states of a row; `None` if they are equal.
fn covering_mark(before: Option<&State>, after: Option<&State>) -> Option<u8> {
    match before.zip(after) {
        _ if before == after => None,
        Some((before, after)) if before.linking == after.linking => {
            Some(if before.read_hash == after.read_hash { UNREAD } else { SAME_IMAGE })
        }
        _ => Some(ANY),
    }
}

/// The images that the table `log` lacks. `conn` sees the present rows.
pub(super) fn find_missing(
    notes: &Connection,
    conn: &Connection,
    (at, logged): Numbered<'_>,
    log: &str,
    formers: &Formers,
) -> Result<Vec<Vec<Datum>>, DbError> {
    let pending = format!("SELECT {}, {MARK_COLUMN} FROM main.{log}", logged.image_sql());
    let (mut pending, mut missing) = (read_images(conn, logged, &pending)?, Vec::new());
    let mut examine = |key: &[u8]| {
        let present = logged.read_state(conn, key)?;
        let baseline = formers.get(key).unwrap_or(&present).clone();
        let (mut after, mut known) = (present, pending.remove(key).unwrap_or_default());
        let mut lacking = BTreeSet::new();
        for (before, marks) in
            read_history(notes, at, key)?.into_iter().chain([(baseline, Marks::new())])
        {
            if let Some(needed) = covering_mark(before.as_ref(), after.as_ref()) {
                let images = before.iter().chain(&after).map(|state| &state.linking);
                let is_lacking =
                    |linking: &&Vec<u8>| known.get(*linking).is_none_or(|mark| *mark > needed);
                lacking.extend(images.filter(is_lacking).cloned());
            }
            for (linking, mark) in marks {
                add_mark(&mut known, linking, mark);
            }
            after = before;
        }
        missing.extend(lacking.iter().map(|linking| decode(&[key, linking].concat())));
        Ok::<_, DbError>(())
    };
    formers.keys().try_for_each(|key| examine(key))?;
    let (next, mut last) =
        ("SELECT key FROM history WHERE tbl = ?1 AND key > ?2 ORDER BY key", Vec::new());
    while let Some(key) = notes.first(WHAT, next, (at, &last), |row| row.get::<_, Vec<u8>>(0))? {
        if !formers.contains_key(&key) {
            examine(&key)?;
        }
        last = key;
    }
    Ok(missing)
}
