//! A chain as `apply` reads it: what is checked before anything is written, then its rows, decoded ahead of
//! the writer and handed out in blocks.

use std::collections::HashSet;
use std::io::Read;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use rusqlite::Connection;

use super::Deltas;
use crate::db::crdt::reader;
use crate::db::threads;
use crate::db::{DbError, Doing, Sql};
use crate::derived::kind::resolve::{At, Origin};
use crate::exchange::segment::{
    ChainHeader, ChainReader, ChainStats, Coming, DeltaError, Fault, Item, Rows, Segment,
};
use crate::job::error::{Result, RunError};
use crate::job::ordered::HandOut;
use crate::migration::{Change, Migration};
use crate::replica::replicas::shapes::{is_shipped, misfit, shape_of};

/// How often a signal is looked for while a stream has not begun.
const LOOK: Duration = Duration::from_millis(5);
/// Blocks that are decoded ahead of the writer.
const AHEAD: usize = 1;
/// A block takes one place in the queue of the workers, and a further one for each so many bytes.
const PLACE_BYTES: usize = 2 << 20;
/// How long the writer waits for a block before it looks after its lease and for signals.
const WAIT: Duration = Duration::from_millis(50);
/// How often a chain that is followed is looked at for more.
const POLL: Duration = Duration::from_millis(200);

/// What is known of a chain before any of it is applied: nothing of a stream.
#[derive(Default)]
pub(crate) struct Known {
    pub stats: ChainStats,
    pub again: AgainKeys,
}

/// Opens a chain; of a folder everything is verified first.
pub(crate) fn open(deltas: Deltas, cancel: &AtomicBool) -> Result<(ChainReader, Known)> {
    let dir = match deltas {
        Deltas::Stream(stream) => return Ok((begin(stream, cancel)?, Known::default())),
        Deltas::Folder(dir) => dir,
    };
    let mut chain = ChainReader::open_directory(&dir)?;
    let (header, mut again) = (chain.header().clone(), AgainKeys::default());
    while let Some(item) = chain.next_item()? {
        if let Item::Segment(segment) = item
            && segment.coming() == Some(Coming::Again)
        {
            again.add(&segment, &header)?;
        }
        if cancel.load(Ordering::Relaxed) {
            return Err(RunError::Interrupted { doing: "verifying the deltas" });
        }
    }
    let known = Known { stats: chain.stats().clone(), again };
    Ok((ChainReader::open_directory(&dir)?, known))
}

/// Waits for the beginning of a stream, which may never come, or for a signal.
fn begin(stream: Box<dyn Read + Send>, cancel: &AtomicBool) -> Result<ChainReader> {
    // Nobody waits for this thread: it may be reading from a pipe that says nothing.
    let opening = threads::detached(|| ChainReader::open_stream("standard input", stream))?;
    while !opening.is_finished() {
        if cancel.load(Ordering::Relaxed) {
            return Err(RunError::Interrupted { doing: "waiting for deltas" });
        }
        std::thread::sleep(LOOK);
    }
    Ok(opening.join().map_err(|_| RunError::Panicked { doing: "reading deltas" })??)
}

/// The migration that a chain carries.
pub(crate) fn migration(header: &ChainHeader) -> Result<Migration> {
    let name = format!("{}.toml", header.migration);
    let migration =
        Migration::parse(&header.migration_text, Path::new(&name)).map_err(RunError::Migration)?;
    let fits = |(shape, change): (_, &Change)| match change {
        // A column may get its values in another way.
        Change::Column(_) => true,
        Change::Index(_) => !is_shipped(shape),
        _ => is_shipped(shape),
    };
    let sound = migration.id == header.migration
        && migration.digest == header.migration_digest
        && migration.changes.len() == header.shapes.len()
        && header.shapes.iter().zip(&migration.changes).all(fits);
    if sound {
        return Ok(migration);
    }
    Err(RunError::refused(
        header.migration.as_str(),
        "the deltas were made by a release of dotfill that reads the migration file differently",
        "export them again with this release",
    ))
}

/// Refuses rows of another table than this replica has.
pub(crate) fn check_shapes(db: &Path, migration: &Migration, header: &ChainHeader) -> Result<()> {
    let mut conn = reader(db)?;
    for (index, shape) in header.shapes.iter().enumerate().filter(|(_, shape)| is_shipped(shape)) {
        let at = At(migration, index);
        let subject = at.values(&at.resolve(&mut conn, Origin::Deltas)?)?;
        if let Some(problem) = misfit(shape, &shape_of(&subject, true)) {
            let table = subject.table().sql();
            return Err(RunError::refused(
                migration.id.as_str(),
                format!("the deltas do not fit table {table}: {problem}"),
                "give the table the same key and column type as on the replica that exported them",
            ));
        }
    }
    Ok(())
}

/// The keys that a folder brings again, each with the place of its last value, so that no older value is
/// ever seen where the folder has been applied before. In a temporary database of our own: memory stays
/// bounded.
#[derive(Default)]
pub(crate) struct AgainKeys(Option<Connection>);

impl AgainKeys {
    fn add(&mut self, segment: &Segment, header: &ChainHeader) -> Result<()> {
        let what = "remember the rows that come again";
        if self.0.is_none() {
            let conn = crate::db::open_private("").doing(what)?;
            let schema = "PRAGMA journal_mode = OFF; \
                          CREATE TABLE again (change INTEGER, key BLOB, at INTEGER, \
                          PRIMARY KEY (change, key)) WITHOUT ROWID; BEGIN;";
            conn.execute_batch(schema).doing(what)?;
            self.0 = Some(conn);
        }
        for (conn, block) in self.0.iter().cycle().zip(0..segment.blocks()) {
            let rows = segment.decode(block, header)?;
            for i in 0..rows.len() {
                let row = (segment.change, rows.encoded_key(i), segment.ordinal);
                conn.run(what, "INSERT OR REPLACE INTO again VALUES (?1, ?2, ?3)", row)?;
            }
        }
        Ok(())
    }

    /// Whether a key of a segment comes in a later one.
    fn comes_after(&self, segment: &Segment, key: &[u8]) -> Result<bool, DbError> {
        let Some(conn) = &self.0 else { return Ok(false) };
        let sql = "SELECT 1 FROM again WHERE change = ?1 AND key = ?2 AND at > ?3";
        let row = (segment.change, key, segment.ordinal);
        conn.has("look for a row that comes again", sql, row)
    }
}

/// These rows of a block alone.
pub(crate) fn pick(rows: &Rows, numbers: &[usize]) -> Rows {
    let mut some = Rows::new(rows.keys.len());
    for i in numbers {
        some.push(rows.key(*i), rows.value(*i));
    }
    some
}

/// Rows of one change, in the order of the chain.
pub(crate) struct Block {
    /// The position of the change in its file.
    pub change: usize,
    pub rows: Rows,
    /// The rows of the chain before it.
    pub serial: u64,
    /// Rows of it that are left out, because they come again.
    pub passed: u64,
    /// Whether its rows may have come before.
    pub is_again: bool,
}

/// What comes next.
pub(crate) enum Fed<B> {
    Block(B),
    /// Nothing has come for a while.
    Waiting,
    /// The chain is complete up to here.
    Manifest,
    /// Everything that is there has been fed, and more may come: the chain is followed.
    Idle(ChainStats),
    /// Nothing further.
    End(ChainStats),
}

impl Fed<Block> {
    /// Converts the block, if this is one.
    pub fn map<B>(self, convert: impl FnOnce(Block) -> Result<B>) -> Result<Fed<B>> {
        Ok(match self {
            Self::Block(block) => Fed::Block(convert(block)?),
            Self::Waiting => Fed::Waiting,
            Self::Manifest => Fed::Manifest,
            Self::Idle(end) => Fed::Idle(end),
            Self::End(end) => Fed::End(end),
        })
    }
}

/// The blocks of a chain, in order.
pub(crate) struct Feed {
    blocks: Receiver<Result<Fed<Block>>>,
}

impl Feed {
    /// Starts decoding. Where the chain is followed, it is looked at for more now and then.
    ///
    /// Nobody waits for the decoder's thread to end: it may be reading from a pipe that says nothing.
    /// It ends when it finds that nobody listens.
    pub fn start(chain: ChainReader, again: AgainKeys, follow: bool) -> Result<Self, DbError> {
        let (send, blocks) = bounded(AHEAD);
        threads::detached(move || {
            if let Err(error) = decode(chain, &again, follow, &send) {
                // Who no longer listens needs no reason either.
                let _ = send.send(Err(error));
            }
        })?;
        Ok(Self { blocks })
    }

    /// Hands out what comes, until the chain ends or nobody wants more.
    pub(crate) fn hand_out(&self, hand_out: HandOut<'_, Fed<Block>>) -> Result<()> {
        loop {
            let fed = match self.blocks.recv_timeout(WAIT) {
                Ok(fed) => fed?,
                Err(RecvTimeoutError::Timeout) => Fed::Waiting,
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(RunError::Panicked { doing: "reading deltas" });
                }
            };
            let is_end = matches!(fed, Fed::End(_));
            let bytes = if let Fed::Block(block) = &fed { block.rows.byte_size() } else { 0 };
            let is_wanted =
                hand_out(fed) && (0..bytes / PLACE_BYTES).all(|_| hand_out(Fed::Waiting));
            if is_end || !is_wanted {
                return Ok(());
            }
        }
    }
}

/// Reads, verifies and decodes the chain until it ends, or nobody listens.
fn decode(
    mut chain: ChainReader,
    again: &AgainKeys,
    follow: bool,
    blocks: &Sender<Result<Fed<Block>>>,
) -> Result<()> {
    let (header, mut serial) = (chain.header().clone(), 0);
    loop {
        let segment = match chain.next_item()? {
            Some(Item::Segment(segment)) => segment,
            Some(Item::Manifest) if blocks.send(Ok(Fed::Manifest)).is_err() => return Ok(()),
            Some(Item::Manifest) => continue,
            None => {
                let read = chain.stats().clone();
                let fed = if follow { Fed::Idle(read) } else { Fed::End(read) };
                if blocks.send(Ok(fed)).is_err() || !follow {
                    return Ok(());
                }
                std::thread::sleep(POLL);
                continue;
            }
        };
        let Some(coming) = segment.coming() else {
            let problem = "rows in an unknown encoding".into();
            let (file, fault) = (segment.name, Fault::NEWER);
            return Err(DeltaError::File { file, offset: 0, fault, problem }.into());
        };
        for i in 0..segment.blocks() {
            let block =
                Block { serial, ..block(&segment, i, coming == Coming::Again, &header, again)? };
            serial += block.rows.len() as u64;
            if blocks.send(Ok(Fed::Block(block))).is_err() {
                return Ok(());
            }
        }
    }
}

/// One block, without rows whose key comes again later.
fn block(
    segment: &Segment,
    i: usize,
    is_again: bool,
    header: &ChainHeader,
    again: &AgainKeys,
) -> Result<Block> {
    let mut rows = segment.decode(i, header)?;
    let read = rows.len();
    if is_again || again.0.is_some() {
        let (mut last, mut seen) = (Vec::with_capacity(read), HashSet::new());
        for i in (0..read).rev() {
            let key = rows.encoded_key(i);
            if !again.comes_after(segment, &key)? && (!is_again || seen.insert(key)) {
                last.push(i);
            }
        }
        last.reverse();
        rows = pick(&rows, &last);
    }
    let passed = (read - rows.len()) as u64;
    Ok(Block { change: segment.change, rows, serial: 0, passed, is_again })
}
