//! Runs the file on one range of a source, so that its result becomes part of the copy.
//!
//! Each part reads its rows, and what it looks up, in a short snapshot of its own. A write that it
//! misses is in the cut-over's log. The part also leaves a [`Span`] for the proof.

use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_128;

use super::memory::{Chunk, ChunkSums, CopyMemory, Memory, SharedTree, Span, chunk_rows, hash_row};
use super::template::{OpenPart, ROWS_BYTES_MAX};
use super::{Division, Rewrites};
use crate::db::record::RecordReader;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::readers::Readers;
use crate::pages::{self, Format, Keys, Leaves, Packer, PageReader, PageSource};
use crate::script::proof::subject::name_value;
use crate::script::proof::usage::{TableId, Usage};
use crate::script::proof::{Candidate, File, Halt, Proof, WHAT, Watch};

/// Makes the parts of all copies of one file. Any thread may use it.
pub(crate) struct PartMaker<'p> {
    file: &'p File<'p>,
    candidate: &'p Candidate,
    usage: Usage,
    division: Division<'p>,
    watch: Arc<Watch>,
    format: Format,
    /// The version of the schema from which the template has its root pages.
    schema_version: i64,
    trees: Vec<SharedTree>,
    /// Whether a part may read other pages of the application than those of its own rows.
    looks_up: bool,
    idle: Mutex<Vec<Arc<Mutex<Reading>>>>,
}

/// A connection that reads pages, and the hashes of those that its present part has looked up.
struct Reading {
    reader: PageReader,
    looked_up: Vec<(u32, u128)>,
}

/// Makes the parts of one copy.
pub(crate) struct CopyMaker<'m> {
    maker: &'m PartMaker<'m>,
    table: &'m str,
    source: TableId,
    chunk_rows: u64,
    /// The readers of the columns that must stay as they are: in the source and in the result.
    kept: Kept,
    memory: Mutex<CopyMemory>,
}

#[derive(Clone)]
enum Kept {
    Nothing,
    Columns {
        source: RecordReader,
        result: RecordReader,
    },
    /// Only `SQLite` can read them.
    Unknown,
}

/// A part in which the file has run.
pub(crate) struct MadePart {
    /// Its database, after the file.
    pub conn: Connection,
    pub source_rows: u64,
    /// For each step, the rows that it has written.
    pub written: Vec<u64>,
    first: i64,
    span: Span,
    looked_up: Vec<(u32, u128)>,
}

/// The rows of a part before the file.
struct SourceRows {
    leaves: Leaves,
    chunks: Vec<Chunk>,
    /// The values of their kept columns; `None` if the records alone do not give them.
    kept: Option<Vec<u8>>,
}

impl<'p> Proof<'p> {
    /// Turns a proof whose snapshot has begun into the maker of the copies, and ends that snapshot.
    /// The parts run `rewrites` in place of some statements.
    pub fn into_maker(mut self, rewrites: &Rewrites) -> Result<PartMaker<'p>, Halt> {
        // A part assigns no id, so its rows cannot depend on the counters, which change often.
        self.trees.retain(|tree| tree != "sqlite_sequence");
        let has_statistics = self.trees.iter().any(|tree| tree == "sqlite_stat1");
        let schema_version = self.reader.value(WHAT, "PRAGMA live.schema_version", [])?;
        let _snapshot = self.attach(0)?;
        let division = self.divide_with(rewrites)?;
        let trees = self.shared_trees()?;
        self.overlay.abandon();
        Ok(PartMaker {
            file: self.file,
            candidate: self.candidate,
            looks_up: has_statistics || self.sources.keys().any(|id| !division.split.contains(id)),
            format: Format::of(&self.scratch)?,
            usage: self.usage,
            division,
            watch: self.watch,
            schema_version,
            trees,
            idle: Mutex::default(),
        })
    }

    /// The b-trees that the scratch database has from the snapshot.
    pub(super) fn shared_trees(&self) -> Result<Vec<SharedTree>, DbError> {
        let sql = "SELECT name, rootpage, sql FROM main.sqlite_schema WHERE rootpage";
        let mut all: Vec<SharedTree> = self.scratch.all(WHAT, sql, [], |row| row.try_into())?;
        all.retain(|(name, ..)| self.trees.contains(name));
        Ok(all)
    }
}

impl PartMaker<'_> {
    /// An empty memory for the copies that this makes.
    pub fn new_memory(&self) -> Memory {
        Memory { trees: self.trees.clone(), ..Memory::default() }
    }

    /// The maker of the copy of `table`, if the bytecode confirms that each of its rows has the
    /// rowid of the one row of `source` from which it derives. `source` has about so many `rows`.
    pub fn for_copy(
        &self,
        live: &Connection,
        table: &str,
        source: &str,
        rows: u64,
    ) -> Result<Option<CopyMaker<'_>>, DbError> {
        let copy = self.candidate.copies.iter().find(|copy| copy.table == table);
        let origin = self.usage.find(table).and_then(|id| self.division.origins.get(&id));
        let origin = origin.filter(|origin| {
            let name = self.usage.table(origin.source).before.as_deref();
            origin.keeps_rowids && name.is_some_and(|name| name.eq_ignore_ascii_case(source))
        });
        let Some((copy, origin)) = copy.zip(origin) else { return Ok(None) };

        let mut kept = Kept::Nothing;
        if let Some(claim) = &copy.kept {
            let names = claim.columns.iter().map(|(old, new)| (old.as_str(), new.as_str()));
            let (old, new): (Vec<&str>, Vec<&str>) = names.unzip();
            let in_source = RecordReader::new(live, source, &old)?;
            let in_result = RecordReader::new(live, &copy.stored_in, &new)?;
            let readers = in_source.zip(in_result);
            kept =
                readers.map_or(Kept::Unknown, |(source, result)| Kept::Columns { source, result });
        }
        Ok(Some(CopyMaker {
            maker: self,
            table: &copy.table,
            source: origin.source,
            chunk_rows: chunk_rows(rows),
            kept,
            memory: Mutex::new(CopyMemory::of_source(source)),
        }))
    }

    /// Does `work` with a reader that is inside a short snapshot.
    fn in_snapshot<T>(
        &self,
        readers: &Readers,
        work: impl FnOnce(&Arc<Mutex<Reading>>) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        let idle = self.idle.lock().pop();
        let reading = if let Some(reading) = idle {
            reading
        } else {
            let reader = PageReader::open(readers.db())?;
            Arc::new(Mutex::new(Reading { reader, looked_up: Vec::new() }))
        };
        let _short = readers.begin_short_read();
        // After an error the connection is dropped, which ends its snapshot.
        self.begin_snapshot(reading.lock().reader.conn())?;
        let done = work(&reading)?;
        reading.lock().reader.conn().execute_batch("COMMIT").doing(WHAT)?;
        self.idle.lock().push(reading);
        Ok(done)
    }

    fn begin_snapshot(&self, conn: &Connection) -> Result<(), Halt> {
        db::begin_snapshot(conn)?;
        let is_same = conn.setting::<i64>("schema_version")? == self.schema_version
            && (!self.looks_up || self.division.template.can_share(conn.setting("page_count")?));
        if is_same { Ok(()) } else { Err(Halt::NotInParts("the database has changed".to_owned())) }
    }
}

impl CopyMaker<'_> {
    /// Runs the file on the source rows with these `rowids`, and shows the resulting records to
    /// `visit` in their order.
    ///
    /// # Errors
    /// Any failure of the file is one, and so is a part that is too large. Slices then decide.
    pub fn make(
        &self,
        readers: &Readers,
        rowids: &RangeInclusive<i64>,
        visit: &mut dyn FnMut(i64, &[u8]),
    ) -> Result<MadePart, Halt> {
        let maker = self.maker;
        let mut kept = self.kept.clone();
        let mut read = |reading: &Arc<Mutex<Reading>>| {
            self.read_source(&reading.lock().reader, rowids, &mut kept)
        };
        let (rows, (mut part, written), looked_up) = if maker.looks_up {
            maker.in_snapshot(readers, |reading| {
                let rows = read(reading)?;
                let ran = self.run(&rows.leaves, Some(look_up_by(Arc::clone(reading))))?;
                ran.0.stop_looking_up();
                Ok((rows, ran, std::mem::take(&mut reading.lock().looked_up)))
            })?
        } else {
            let rows = maker.in_snapshot(readers, read)?;
            let ran = self.run(&rows.leaves, None)?;
            (rows, ran, Vec::new())
        };

        let mut sums = ChunkSums::new(&rows.chunks);
        let mut kept_values = rows.kept.as_ref().map(|old| Vec::with_capacity(old.len()));
        let mut is_inside = true;
        part.walk(self.table, &mut |rowid, record| {
            is_inside &= rowids.contains(&rowid);
            sums.add(rowid, record);
            if let (Kept::Columns { result, .. }, Some(out)) = (&mut kept, &mut kept_values)
                && result.read(rowid, record, out).is_none()
            {
                kept_values = None;
            }
            visit(rowid, record);
        })?;
        if !is_inside {
            return Err(Halt::NotInParts("a row has left its part".to_owned()));
        }

        let results = rows.chunks.iter().zip(sums.sums);
        let span = Span {
            chunks: results.map(|(chunk, result)| Chunk { result, ..*chunk }).collect(),
            looked_up: Vec::new(),
            counters: read_counters(&part.conn)?,
            is_unproven: kept_values.is_none() || kept_values != rows.kept,
        };
        let source_rows = rows.leaves.rows();
        Ok(MadePart {
            conn: part.conn,
            source_rows,
            written,
            first: *rowids.start(),
            span,
            looked_up,
        })
    }

    /// Remembers a part whose records go into the copy.
    pub fn remember(&self, part: MadePart) {
        self.memory.lock().add(part.first, part.span, &part.looked_up);
    }

    pub fn into_memory(self) -> CopyMemory {
        self.memory.into_inner()
    }

    fn read_source(
        &self,
        reader: &PageReader,
        rowids: &RangeInclusive<i64>,
        kept: &mut Kept,
    ) -> Result<SourceRows, Halt> {
        let format = self.maker.format;
        let root = self.maker.division.template.root_of(self.source);
        let mut packer = Packer::new(format, Keys::Rowids).expecting(ROWS_BYTES_MAX / 2);
        let mut kept_values = (!matches!(kept, Kept::Unknown)).then(Vec::new);
        let mut chunks = Vec::new();
        let mut open = Chunk::default();
        let mut open_rows = 0;
        pages::walk(&mut reader.pages()?, format, root, rowids.clone(), &mut |rowid, record| {
            if packer.bytes() + record.len() > ROWS_BYTES_MAX {
                return Err(DbError::unusable("", "its rows are too large for a part", ""));
            }
            packer.push(rowid, record);
            if let (Kept::Columns { source, .. }, Some(out)) = (&mut *kept, &mut kept_values)
                && source.read(rowid, record, out).is_none()
            {
                kept_values = None;
            }
            if open_rows == self.chunk_rows {
                chunks.push(std::mem::take(&mut open));
                open_rows = 0;
            }
            open.source = open.source.wrapping_add(hash_row(rowid, record));
            open.through = rowid;
            open_rows += 1;
            Ok(())
        })?;
        chunks.push(Chunk { through: *rowids.end(), ..open });
        Ok(SourceRows { leaves: packer.finish(), chunks, kept: kept_values })
    }

    fn run(
        &self,
        rows: &Leaves,
        look_up: Option<db::ReadShared>,
    ) -> Result<(OpenPart, Vec<u64>), Halt> {
        let PartMaker { division, file, usage, watch, format, .. } = self.maker;
        let mut part = division.template.open_with_rows(*format, self.source, rows, look_up)?;
        watch.end_with(&mut part.conn)?;
        let written = division.run_file(&part.conn, file, usage)?;
        part.conn.execute_batch("COMMIT").doing(WHAT)?;
        Ok((part, written))
    }
}

/// Lets a part read the application's pages in the snapshot of `reading`, which notes each.
fn look_up_by(reading: Arc<Mutex<Reading>>) -> db::ReadShared {
    Box::new(move |page, to| {
        let mut reading = reading.lock();
        let is_read = reading.reader.read(page, to).is_ok();
        reading.looked_up.push((page, xxh3_128(to)));
        is_read
    })
}

fn read_counters(conn: &Connection) -> Result<Vec<(Vec<u8>, i64)>, DbError> {
    if !db::has_table(conn, "sqlite_sequence")? {
        return Ok(Vec::new());
    }
    conn.all(WHAT, "SELECT name, seq FROM main.sqlite_sequence WHERE seq > 0", [], |row| {
        Ok((name_value(&row.get::<_, String>(0)?), row.get(1)?))
    })
}
