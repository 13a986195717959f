//! Reading and writing a chain, file by file.
//!
//! # Invariants
//! Each file is verified, and is the next one, before anything of it is handed out. A written file is
//! durable when the call that writes it returns, as far as its sink can promise; after the first failure
//! nothing more is written. A chain continues exactly where its last file ends.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;

use super::earlier;
use super::file::{FileKind, Origin, file_name, put_segment, seal_file};
use super::place::{ChainInput, show};
use super::{
    ChainHeader, ChainStats, DeltaError, DirectorySink, EncodedBlock, Fault, Segment, Sink,
};
use crate::text::input;

/// What comes after the header.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a public type; few items exist at a time")]
pub enum Item {
    /// Rows of one change.
    Segment(Segment),
    /// A manifest: [`ChainStats::facts`] are those of it.
    Manifest,
}

/// Reads a chain.
pub struct ChainReader {
    source: ChainInput,
    header: ChainHeader,
    stats: ChainStats,
    /// Only one file after the header is looked at, wherever it stands.
    is_lone: bool,
    origin: Origin,
}

impl ChainReader {
    /// Opens the chain in a folder.
    pub fn open_directory(dir: &Path) -> Result<Self, DeltaError> {
        Self::open(ChainInput::Folder(dir.to_owned()))
    }

    /// Opens a chain that is one stream, called `place` in messages.
    pub fn open_stream(
        place: &str,
        stream: impl Read + Send + 'static,
    ) -> Result<Self, DeltaError> {
        Self::open(ChainInput::Stream(place.to_owned(), Box::new(stream)))
    }

    /// Opens a saved stream, or one file of a folder, whose header lies beside it.
    pub(super) fn open_file(path: &Path) -> Result<Self, DeltaError> {
        let stream = || {
            let file = input::open(path).map_err(DeltaError::io("open", show(path)))?;
            Ok(ChainInput::Stream(show(path), Box::new(file)))
        };
        let first = stream()?.next(&ChainStats::default())?;
        if first.is_none_or(|first| first.kind == FileKind::Header) {
            return Self::open(stream()?);
        }
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let mut beside = Self::open_directory(dir.unwrap_or(Path::new(".")))?;
        (beside.stats.files, beside.stats.bytes) = (0, 0);
        Ok(Self { source: stream()?, is_lone: true, ..beside })
    }

    fn open(mut source: ChainInput) -> Result<Self, DeltaError> {
        let mut stats = ChainStats::default();
        let Some(file) = source.next(&stats)? else {
            return Err(source.lacks(0));
        };
        stats.check_next(&file, &file.migration, false)?;
        let origin = Origin { is_earlier: earlier::is_earlier(&file.body()), receiver: None };
        let header = if origin.is_earlier { earlier::header(file.body()) } else { file.json() };
        let header = ChainHeader { migration_digest: file.migration, ..header? };
        stats.rows = vec![0; header.shapes.len()];
        stats.add(file.kind, file.bytes.len(), file.digest);
        Ok(Self { source, header, stats, is_lone: false, origin })
    }

    /// Names the database that the chain is applied to.
    #[doc(hidden, alias = "internal")]
    pub fn apply_to(&mut self, db: &Path) {
        self.origin.receiver = Some(db.to_owned());
    }

    /// What the chain is of.
    pub fn header(&self) -> &ChainHeader {
        &self.header
    }

    /// What was read so far.
    pub fn stats(&self) -> &ChainStats {
        &self.stats
    }

    /// True if the last file read is a manifest: the chain may end here.
    pub fn is_whole(&self) -> bool {
        self.stats.is_whole
    }

    /// The next file, verified; `None` if there is none at present. A folder may have more
    /// later.
    pub fn next_item(&mut self) -> Result<Option<Item>, DeltaError> {
        let Some(file) = self.source.next(&self.stats)? else { return Ok(None) };
        let stands_alone = self.is_lone && self.stats.files == 0;
        self.stats.check_next(&file, &self.header.migration_digest, stands_alone)?;
        let (kind, bytes, digest) = (file.kind, file.bytes.len(), file.digest);
        let item = if kind == FileKind::Segment {
            let mut segment = Segment::open(file, self.header.shapes.len())?;
            segment.origin = self.origin.clone();
            self.stats.add_rows(segment.change, segment.rows);
            Item::Segment(segment)
        } else {
            let told =
                if self.origin.is_earlier { earlier::manifest(file.body()) } else { file.json() }?;
            let counts = |stats: &ChainStats| (stats.segments, stats.bytes, stats.rows.clone());
            if !stands_alone && counts(&told) != counts(&self.stats) {
                let problem = "its file count does not match the chain";
                return Err(file.part(0).fault(Fault::ORDER, problem));
            }
            self.stats.facts = told.facts;
            Item::Manifest
        };
        self.stats.add(kind, bytes, digest);
        Ok(Some(item))
    }

    /// Ends reading where nothing more came.
    pub fn finish(self) -> Result<ChainStats, DeltaError> {
        if self.is_whole() || self.is_lone {
            return Ok(self.stats);
        }
        let problem = format!(
            "ends after file {} without a manifest: it is still being written, or the rest is \
             missing; repeat the command that writes it",
            self.stats.files.saturating_sub(1)
        );
        Err(DeltaError::Place { place: self.source.place(), problem })
    }
}

/// Writes a chain.
pub struct ChainWriter {
    sink: Box<dyn Sink>,
    header: Arc<ChainHeader>,
    stats: ChainStats,
    checkpoints: Vec<Option<String>>,
    /// Of every file, by ordinal.
    digests: Vec<[u8; 32]>,
    latched: bool,
}

impl ChainWriter {
    /// Begins a chain: writes its header.
    pub fn create(sink: Box<dyn Sink>, header: &ChainHeader) -> Result<Self, DeltaError> {
        let mut writer = Self::new(sink, header.clone());
        writer.put_json(FileKind::Header, header)?;
        Ok(writer)
    }

    /// Continues the chain in a folder, or begins one if there is none. Every file is verified,
    /// and what a kill left half written is removed. Folder and files get the permissions of the
    /// database `db` that the data is from.
    pub fn resume(dir: &Path, header: &ChainHeader, db: Option<&Path>) -> Result<Self, DeltaError> {
        let sink = Box::new(DirectorySink::open(dir, db)?);
        if ChainInput::Folder(dir.to_owned()).next(&ChainStats::default())?.is_none() {
            return Self::create(sink, header);
        }
        let mut reader = ChainReader::open_directory(dir)?;
        if reader.origin.is_earlier {
            return Err(earlier::read_only(show(dir)));
        }
        let name = file_name(0, FileKind::Header);
        header.check_same(reader.header(), show(&dir.join(name)))?;
        let mut writer = Self::new(sink, reader.header().clone());
        writer.digests.push(reader.stats.digest);
        while let Some(item) = reader.next_item()? {
            writer.digests.push(reader.stats.digest);
            if let Item::Segment(segment) = item {
                writer.checkpoints[segment.change] = Some(segment.checkpoint);
            }
        }
        writer.stats = reader.stats;
        Ok(writer)
    }

    fn new(sink: Box<dyn Sink>, header: ChainHeader) -> Self {
        let changes = header.shapes.len();
        let stats = ChainStats { rows: vec![0; changes], ..ChainStats::default() };
        let (checkpoints, digests) = (vec![None; changes], Vec::new());
        let header = Arc::new(header);
        Self { sink, header, stats, checkpoints, digests, latched: false }
    }

    /// What the chain is of.
    #[doc(hidden, alias = "internal")]
    pub fn header(&self) -> Arc<ChainHeader> {
        Arc::clone(&self.header)
    }

    /// The checkpoint of the last durable segment of a change.
    pub fn checkpoint(&self, change: usize) -> Option<&str> {
        self.checkpoints.get(change)?.as_deref()
    }

    /// The digest of the file with that ordinal, which stands for the chain up to there.
    pub fn digest_of(&self, ordinal: u32) -> Option<[u8; 32]> {
        self.digests.get(usize::try_from(ordinal).ok()?).copied()
    }

    /// The ordinal of the last file.
    pub fn last_ordinal(&self) -> u32 {
        self.stats.files.saturating_sub(1)
    }

    /// What the chain holds so far.
    pub fn stats(&self) -> &ChainStats {
        &self.stats
    }

    /// True if the last file is a manifest.
    pub fn ends_in_manifest(&self) -> bool {
        self.stats.is_whole
    }

    /// The folder or stream, for messages.
    #[doc(hidden, alias = "internal")]
    pub fn place(&self) -> String {
        self.sink.place()
    }

    /// Writes one segment with these blocks of `change`; it is durable on return. Nothing is
    /// written if there is neither a block nor another checkpoint.
    pub fn push(
        &mut self,
        change: usize,
        blocks: &[EncodedBlock],
        checkpoint: &str,
    ) -> Result<(), DeltaError> {
        self.header.shape(change)?;
        if blocks.is_empty() && self.checkpoint(change) == Some(checkpoint) {
            return Ok(());
        }
        let mut bytes = self.stats.begin(FileKind::Segment, &self.header.migration_digest);
        put_segment(&mut bytes, &self.header.migration, change, blocks, checkpoint)?;
        self.put(FileKind::Segment, bytes)?;
        self.stats.add_rows(change, blocks.iter().map(|block| block.rows as u64).sum());
        self.checkpoints[change] = Some(checkpoint.to_owned());
        Ok(())
    }

    /// Writes a manifest, with which the chain is whole; it may go on behind it. `facts` are kept as they are.
    pub fn finish(&mut self, facts: &[(&str, String)]) -> Result<&ChainStats, DeltaError> {
        let facts = facts.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        self.stats.facts = facts.collect();
        self.put_json(FileKind::Manifest, &self.stats.clone())?;
        Ok(&self.stats)
    }

    fn put_json(&mut self, kind: FileKind, body: &impl Serialize) -> Result<(), DeltaError> {
        let mut bytes = self.stats.begin(kind, &self.header.migration_digest);
        let problem = |error: serde_json::Error| DeltaError::Shape(error.to_string());
        serde_json::to_writer(&mut bytes, body).map_err(problem)?;
        self.put(kind, bytes)
    }

    /// Writes a file that lacks its length and digest.
    fn put(&mut self, kind: FileKind, mut bytes: Vec<u8>) -> Result<(), DeltaError> {
        let digest = seal_file(&mut bytes)?;
        if std::mem::replace(&mut self.latched, true) {
            return Err(DeltaError::Latched(self.sink.place()));
        }
        self.sink.put(&file_name(self.stats.files, kind), &bytes)?;
        self.latched = false;
        self.stats.add(kind, bytes.len(), digest);
        self.digests.push(digest);
        Ok(())
    }
}
