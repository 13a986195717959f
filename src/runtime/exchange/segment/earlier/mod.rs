//! Reads the delta chains of release 2026-11. Nothing writes them any more.
//!
//! # Definitions
//! They carry the same format version, 1, and their files and segments are framed like today's
//! (`segment/file.rs`). The bodies of headers and manifests, and the blocks, differ. A header of
//! 2026-11 begins with the length of the migration's id as u32 LE, so it has zero bytes where JSON
//! cannot. `text` is `bytes` that hold UTF-8.
//!
//! - Header: `text` id, migration file, dotfill version, `SQLite` version; one byte, the scope (0 all,
//!   1 some); u16 count of shapes; for each `text` table, column and type, one byte of flags (1 strict,
//!   2 sets), u16 count of key columns, and for each `text` name, type and collation.
//! - Manifest: `text` id; u32 segments; u64 bytes; u16 count of changes and u64 rows of each; u16 count
//!   of facts and `text` name and value of each.
//! - Block, after its length: u32 rows; one byte, 0 if keys are shipped, else they are implied
//!   ([`implied`]); u16 columns; the implied keys; each column as `bytes` ([`codec`]).

mod codec;
mod implied;

use std::path::Path;

use rusqlite::types::ValueRef;

use self::implied::Implied;
use crate::db::encode;
use crate::exchange::segment::cursor::Cursor;
use crate::exchange::segment::set::each_element;
use crate::exchange::segment::{
    CELL_BYTES, ChainHeader, ChainStats, Column, DeltaError, KeyShape, ROWS_MAX, Rows, Scope, Shape,
};
use crate::migration::MigrationId;

type Result<T> = std::result::Result<T, DeltaError>;

/// Facts of a manifest that changed: name and value then and now. No value stands for any.
const FACTS: [[(&str, Option<&str>); 2]; 2] = [
    [("rows_pending", None), ("rows_dirty", None)],
    // While only a cohort refuses old writes, the old form still decides.
    [("epoch", Some("share")), ("epoch", Some("open"))],
];

/// Whether the body of a header has the layout of 2026-11.
pub(crate) fn is_earlier(body: &Cursor<'_>) -> bool {
    body.content.get(body.at + 3) == Some(&0)
}

/// The refusal to append to such a chain.
pub(crate) fn read_only(place: String) -> DeltaError {
    let problem = "holds deltas of release 2026-11, which can be applied but not continued; export \
                   into a new folder";
    DeltaError::Place { place, problem: problem.to_owned() }
}

/// Reads the body of a header.
pub(crate) fn header(mut body: Cursor<'_>) -> Result<ChainHeader> {
    let body = &mut body;
    let migration =
        MigrationId::new(&text(body)?).map_err(|_| body.bad("it names no migration"))?;
    let (migration_text, tool_version, sqlite_version) = (text(body)?, text(body)?, text(body)?);
    let scope = if body.array()? == [0] { Scope::All } else { Scope::Some };
    let shapes = repeated(body, |body| {
        let (table, column, type_name, [flags]) =
            (text(body)?, text(body)?, text(body)?, body.array()?);
        let key = repeated(body, |body| {
            Ok(KeyShape { name: text(body)?, type_name: text(body)?, collation: text(body)? })
        })?;
        Ok(Shape { table, column, type_name, strict: flags & 1 != 0, sets: flags & 2 != 0, key })
    })?;
    let migration_digest = [0; 32];
    Ok(ChainHeader {
        migration,
        migration_digest,
        migration_text,
        tool_version,
        sqlite_version,
        scope,
        shapes,
    })
}

/// Reads the body of a manifest.
pub(crate) fn manifest(mut body: Cursor<'_>) -> Result<ChainStats> {
    let body = &mut body;
    text(body)?;
    let (segments, bytes) = (u32::from_le_bytes(body.array()?), u64::from_le_bytes(body.array()?));
    let rows = repeated(body, |body| body.array().map(u64::from_le_bytes))?;
    let facts = repeated(body, |body| {
        let (name, value) = (text(body)?, text(body)?);
        let changed = |[(old, then), _]: &&[(&str, Option<&str>); 2]| {
            *old == name && then.is_none_or(|then| then == value)
        };
        Ok(match FACTS.iter().find(changed) {
            Some([_, (name, now)]) => ((*name).to_owned(), now.map_or(value, str::to_owned)),
            None => (name, value),
        })
    })?;
    Ok(ChainStats { segments, bytes, rows, facts, ..ChainStats::default() })
}

/// Decodes a block within its budget, and returns the bytes of each column too. Implied keys are read
/// from the `receiver`; without one they are NULL.
pub(crate) fn block(
    block: &mut Cursor<'_>,
    shape: &Shape,
    receiver: Option<&Path>,
) -> Result<(Rows, Vec<u64>)> {
    let start = block.clone();
    let (n, [keys], columns) =
        (block.length()?, block.array()?, u16::from_le_bytes(block.array()?));
    let shipped = if keys == 0 { shape.key.len() } else { 0 };
    if n == 0 || n > ROWS_MAX || keys > 2 || usize::from(columns) != shipped + 1 {
        return Err(start.bad("a block does not have the rows or columns of its table"));
    }
    let implied = (keys > 0).then(|| Implied::read(block, shape, keys == 2)).transpose()?;
    let (mut decoded, mut sizes) = (Vec::new(), vec![0; shape.key.len() - shipped]);
    for i in 0..=shipped {
        let (size, start) = (block.length()?, block.clone());
        decoded.push(if shape.sets && i == shipped {
            sets(block, n)
        } else {
            codec::column(block, n)
        }?);
        if block.at != start.at + size {
            return Err(start.bad("a column does not have the length that it claims"));
        }
        sizes.push(size as u64);
    }
    let values = decoded.pop().unwrap_or_default();
    if let Some(implied) = implied {
        decoded = implied.keys(block, shape, n, receiver)?;
    }
    Ok((Rows { keys: decoded, values }, sizes))
}

/// The number of elements of each set, then a column of all elements.
fn sets(cursor: &mut Cursor<'_>, n: usize) -> Result<Column> {
    cursor.charge(n * CELL_BYTES)?;
    let start = cursor.clone();
    let counts = codec::sizes(cursor, n)?;
    let elements = codec::column(cursor, counts.iter().sum())?;
    let (mut sets, mut set, mut elements) = (Column::default(), Vec::new(), elements.iter());
    for count in counts {
        set.clear();
        elements.by_ref().take(count).for_each(|element| encode(element, &mut set));
        cursor.charge(set.len())?;
        each_element(&set, |_| {}).ok_or_else(|| start.bad("a set is not in order"))?;
        sets.push(ValueRef::Blob(&set));
    }
    Ok(sets)
}

fn text(cursor: &mut Cursor<'_>) -> Result<String> {
    let start = cursor.clone();
    String::from_utf8(cursor.bytes()?.to_vec()).map_err(|_| start.bad("a text is not UTF-8"))
}

/// A u16 count, and as many of what `one` reads.
fn repeated<T>(
    cursor: &mut Cursor<'_>,
    one: impl Fn(&mut Cursor<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    (0..u16::from_le_bytes(cursor.array()?)).map(|_| one(cursor)).collect()
}
