//! Writing rows into a chain: all of a change in the order of their keys, or those of some keys. Where
//! blocks and segments end depends on rows alone, never on time, so that a chain that was continued is the
//! one that was never interrupted.
//!
//! # Checkpoints
//! `keys:` or `fill:`, then the position of the last row that was looked at, the user-owned and the dirty
//! rows that were left out up to there, and the end of the range that was being read, if that is a later
//! row. `again:ID`: rows whose keys the database has noted up to that id.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::ExportedChange;
use super::rows::ExportReader;
use crate::db::crdt::reader;
use crate::db::quote::ident;
use crate::db::{Datum, Position, Range, Splitter, make_durable};
use crate::derived::kind::deltas::{Exported, Ownership, TooLarge};
use crate::exchange::segment::{
    ChainHeader, ChainWriter, DeltaError, EncodedBlock, SegmentSize, encode_block,
};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Monitor;
use crate::job::ordered::{Cut, ordered};
use crate::job::progress::ReadProgress;
use crate::job::read_gaps::ReadGaps;
use crate::job::readers::Readers;

/// How the checkpoints of an export begin.
pub(crate) const EXPORTED: &str = "keys:";
/// The same of a run, whose chain only the database that began it can continue.
pub(crate) const SHIPPED: &str = "fill:";
/// The same of rows that may have come before.
pub(crate) const AGAIN: &str = "again:";

/// Bytes from which on a segment is written.
const SEGMENT_BYTES: usize = 4 << 20;
/// Bytes of the rows themselves from which on a segment is written, far below what a reader accepts.
const SEGMENT_EXPANDED: usize = 128 << 20;

/// Rows that are not in the chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeftOut {
    pub user: u64,
    pub noted: u64,
}

impl LeftOut {
    fn add(&mut self, user: u64, noted: u64) {
        self.user += user;
        self.noted += noted;
    }
}

/// How far a change is exported: a call that continues the chain says of all of it what an uninterrupted
/// one says, and cuts it at the same rows.
#[derive(Clone, Debug, Default, PartialEq)]
struct Reached {
    through: Option<Position>,
    left_out: LeftOut,
    /// The end of the range that `through` lies in, if that is another row.
    end: Option<Position>,
}

impl Reached {
    /// Reads [`Self::checkpoint`] after its first word; `None` if it is something else.
    fn parse(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.split(' ').collect();
        let [through, user, noted, end @ ..] = words.as_slice() else { return None };
        let left_out = LeftOut { user: user.parse().ok()?, noted: noted.parse().ok()? };
        let end = match end.first() {
            None => None,
            Some(end) => Some(Position::from_text(end)?),
        };
        Some(Self { through: Some(Position::from_text(through)?), left_out, end })
    }

    fn checkpoint(&self, word: &str) -> Option<String> {
        let (through, LeftOut { user, noted }) = (self.through.as_ref()?.to_text(), self.left_out);
        let end = self.end.as_ref().map_or(String::new(), |end| format!(" {}", end.to_text()));
        Some(format!("{word}{through} {user} {noted}{end}"))
    }
}

/// A chain, and what its next segment will hold.
pub(crate) struct Chain<'c> {
    pub db: PathBuf,
    pub writer: ChainWriter,
    /// How the checkpoints of whole changes begin.
    word: &'static str,
    size: SegmentSize,
    monitor: &'c dyn Monitor,
    blocks: Vec<EncodedBlock>,
    pub(crate) left_out: LeftOut,
    /// Keys that were asked for and name no row.
    pub missing: u64,
}

impl<'c> Chain<'c> {
    pub fn new(
        db: &Path,
        writer: ChainWriter,
        word: &'static str,
        size: SegmentSize,
        monitor: &'c dyn Monitor,
    ) -> Self {
        let (db, left_out) = (db.to_owned(), LeftOut::default());
        Self { db, writer, word, size, monitor, blocks: Vec::new(), left_out, missing: 0 }
    }

    /// Exports what the chain lacks of every change; false if `read_progress` was told to end.
    pub(crate) fn all(
        &mut self,
        sources: &[ExportedChange],
        threads: usize,
        read_progress: &ReadProgress<'_>,
    ) -> Result<bool> {
        let shipped = sources.iter().filter(|source| source.ownership.is_some());
        read_progress.expect(shipped.map(|source| source.rows_total).sum());
        for source in sources {
            let change = source.position;
            if source.ownership.is_some() && !self.change(change, source, threads, read_progress)? {
                self.blocks.clear();
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn change(
        &mut self,
        change: usize,
        source: &ExportedChange,
        threads: usize,
        read_progress: &ReadProgress<'_>,
    ) -> Result<bool> {
        let mut at = match self.writer.checkpoint(change) {
            None => Reached::default(),
            Some(text) => match text.strip_prefix(self.word).and_then(Reached::parse) {
                Some(reached) => reached,
                // Rows come again only after all have come.
                None => return Ok(true),
            },
        };
        read_progress.passed(self.writer.stats().rows[change]);
        let (header, rows) = (self.writer.header(), self.size.block_rows);
        let readers = Readers::new(&self.db);
        let gaps = ReadGaps::new(&self.db);
        let read = |range: Range| {
            let reading = gaps.begin_read();
            let (found, rest) = readers.read(|conn| Ok(source.reader(conn).read(&range)?))?;
            drop(reading);
            Ok((encode(&header, change, found)?, range, rest))
        };
        let begun = at.end.take().map(|through| Range { after: at.through.clone(), through, rows });
        let after = begun.as_ref().map(|range| range.through.clone()).or(at.through.clone());
        let splitter = || Splitter::new(source.subject.table(), rows, after.clone());
        let cut: Cut<'_, Range> = &|to| readers.split(splitter(), to).map(drop);
        std::thread::scope(|scope| {
            let mut parts = ordered(scope, (threads, threads * 4), cut, &read)?;
            let mut rest = begun;
            // Large rows of one range are several parts: the later ones are read here.
            while let Some(part) = rest.take().map(read).or_else(|| parts.next()) {
                let ((blocks, found), range, left) = part?;
                at.left_out.add(found.user, found.noted);
                at.end = left.as_ref().map(|left| left.through.clone());
                at.through =
                    left.as_ref().and_then(|left| left.after.clone()).or(Some(range.through));
                rest = left;
                read_progress.passed(found.passed);
                self.blocks.extend(blocks);
                if self.is_full() {
                    self.push(change, at.checkpoint(self.word))?;
                }
                if read_progress.is_cancelled() {
                    return Ok(false);
                }
            }
            self.push(change, at.checkpoint(self.word))?;
            Ok::<_, RunError>(true)
        })
        .inspect(|_| self.left_out.add(at.left_out.user, at.left_out.noted))
    }

    /// Exports the present values of the rows with these keys, in one segment or, if they are large,
    /// several; `checkpoint` is that of a key.
    pub(crate) fn keys(
        &mut self,
        change: usize,
        source: &ExportedChange,
        keys: &[Vec<Datum>],
        checkpoint: &dyn Fn(usize) -> String,
    ) -> Result<()> {
        let conn = reader(&self.db)?;
        let (rows, mut done) = (source.reader(&conn), 0);
        while done < keys.len() {
            let (blocks, found) =
                encode(&self.writer.header(), change, rows.read_keys(&keys[done..])?)?;
            done += usize::try_from(found.passed.max(1)).unwrap_or(usize::MAX);
            self.left_out.add(found.user, found.noted);
            self.missing += found.missing;
            self.blocks.extend(blocks);
            if !self.blocks.is_empty() && (self.is_full() || done >= keys.len()) {
                self.push(change, Some(checkpoint(done.min(keys.len()) - 1)))?;
            }
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        let sum = |of: fn(&EncodedBlock) -> usize| self.blocks.iter().map(of).sum::<usize>();
        sum(|block| block.rows) >= self.size.segment_rows
            || sum(|block| block.bytes.len()) >= SEGMENT_BYTES
            || sum(|block| block.expanded) >= SEGMENT_EXPANDED
    }

    /// Writes the segment that is gathered.
    fn push(&mut self, change: usize, checkpoint: Option<String>) -> Result<()> {
        let (blocks, Some(checkpoint)) = (std::mem::take(&mut self.blocks), checkpoint) else {
            return Ok(());
        };
        self.write(|writer| writer.push(change, &blocks, &checkpoint))
    }

    /// Ends the chain with a manifest, if it has none yet.
    pub fn finish(&mut self, facts: &[(&str, String)]) -> Result<()> {
        if self.writer.ends_in_manifest() {
            return Ok(());
        }
        self.write(|writer| writer.finish(facts).map(drop))
    }

    /// Writes a file; it is durable on return, and what it says was so in the database before: a replica never
    /// holds what a power cut has taken from its source.
    fn write(
        &mut self,
        write: impl FnOnce(&mut ChainWriter) -> Result<(), DeltaError>,
    ) -> Result<()> {
        make_durable(&self.db)?;
        self.monitor.commit(false);
        write(&mut self.writer)?;
        self.monitor.commit(true);
        Ok(())
    }
}

/// Takes the rows out of what was read together and encodes them; refuses a row that no delta can hold, by its
/// name.
fn encode(
    header: &ChainHeader,
    change: usize,
    mut found: Exported,
) -> Result<(Vec<EncodedBlock>, Exported)> {
    let shape = header.shape(change)?;
    if let Some(TooLarge { key, bytes, limit }) = &found.too_large {
        let (table, column) = (ident(&shape.table), ident(&shape.column));
        let what = match key.as_slice() {
            [] => format!("a key of {table}"),
            key => format!("row ({}) of {table} with {column}", Position(key.to_vec())),
        };
        return Err(RunError::refused(
            header.migration.as_str(),
            format!("{what} takes {bytes} bytes, and a delta takes at most {limit}"),
            "shorten it; or run the migration without deltas on each replica that can derive",
        ));
    }
    let blocks = std::mem::take(&mut found.blocks);
    let blocks = blocks.iter().map(|rows| encode_block(shape, rows)).collect::<Result<_, _>>()?;
    Ok((blocks, found))
}

impl ExportedChange {
    fn reader<'r>(&'r self, conn: &'r Connection) -> ExportReader<'r> {
        ExportReader::new(conn, &self.subject, self.ownership.unwrap_or(Ownership::Value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_read_as_it_was_written() {
        let through = Some(Position(vec![Datum::Integer(-7), Datum::Text(b"a b".to_vec())]));
        let plain = Reached { through, ..Reached::default() };
        let within = Reached {
            end: Some(Position(vec![Datum::Integer(3), Datum::Null])),
            left_out: LeftOut { user: 3, noted: 0 },
            ..plain.clone()
        };
        for reached in [plain, within] {
            let text = reached.checkpoint(EXPORTED).expect("a position");
            assert_eq!(text.strip_prefix(EXPORTED).and_then(Reached::parse), Some(reached));
        }
        for other in ["", "zz 0 0", "01", "7", "0000 0 0 x"] {
            assert_eq!(Reached::parse(other), None, "{other}");
        }
    }
}
