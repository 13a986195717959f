//! Runs the file on one range of a source, so that its result becomes part of the copy.
//!
//! Each part reads its rows, and what it looks up, in a short snapshot of its own. A write that it
//! misses is in the cut-over's log. The part also leaves a [`Span`] for the proof.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_128;

use super::memory::{Chunk, ChunkSums, Chunker, CopyMemory, Memory, SharedTree, Span};
use super::rehearsal::Origin;
use super::template::{OpenPart, SplitTable};
use super::{Division, Rewrites, Steps};
use crate::db::record::RecordReader;
use crate::db::{self, DbError, Doing, Range, Sql, Table};
use crate::job::btree::order::{RowOrder, SortKey, StoredRow};
use crate::job::btree::schema::Object;
use crate::job::readers::Readers;
use crate::job::thresholds::thresholds;
use crate::pages::{self, Leaves, PageReader, PageSource};
use crate::proof::subject::name_value;
use crate::proof::usage::Usage;
use crate::proof::{Candidate, File, Halt, Measured, Proof, WHAT, Watch};

/// About the size of the source rows of a part. Larger ones leave the processor's cache.
const PART_BYTES: u64 = 640 << 10;
/// A part has more rows than a slice only if that leaves so many parts for the threads.
const PARTS_MIN: u64 = 32;

/// Makes the parts of all copies of one file. Any thread may use it.
pub(crate) struct PartMaker<'p> {
    file: &'p File<'p>,
    candidate: &'p Candidate,
    usage: Usage,
    division: Division<'p>,
    watch: Arc<Watch>,
    /// The version of the schema from which the template has its root pages.
    schema_version: i64,
    trees: Vec<SharedTree>,
    measured: Measured,
    /// See [`Memory::shared_rows`].
    shared_rows: Option<u128>,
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
    origin: Origin,
    split: &'m SplitTable,
    /// That of the copy.
    order: RowOrder,
    /// The columns that must stay as they are, in the source and in the result.
    kept_before: Option<ColumnHash>,
    kept_after: Option<ColumnHash>,
    memory: Mutex<CopyMemory>,
}

/// The hash of some columns of consecutive rows.
#[derive(Clone)]
struct ColumnHash {
    /// `None` once a value needs more than its record.
    reader: Option<RecordReader>,
    hash: u64,
}

impl ColumnHash {
    fn new(live: &Connection, table: &str, columns: &[&str]) -> Result<Self, DbError> {
        Ok(Self { reader: RecordReader::new(live, table, columns)?, hash: 0 })
    }

    #[inline]
    fn add(&mut self, row: &StoredRow<'_>) {
        let mut hash = self.hash;
        self.reader.take_if(|reader| {
            reader
                .visit(row.rowid, row.record, |_, value| hash = db::hash_value(value, hash))
                .is_none()
        });
        self.hash = hash;
    }

    fn may_differ(&self, other: &Self) -> bool {
        self.reader.is_none() || other.reader.is_none() || self.hash != other.hash
    }
}

/// A part in which the file has run.
pub(crate) struct MadePart {
    /// Its database, after the file.
    pub conn: Connection,
    pub source_rows: u64,
    /// For each step, the rows that it has written.
    pub written: Vec<u64>,
    start: SortKey,
    span: Span,
    looked_up: Vec<(u32, u128)>,
}

/// What [`MadePart`] shows, of a part that the proof cannot remember.
pub(crate) struct NewRows {
    pub conn: Connection,
    pub source_rows: u64,
    pub written: Vec<u64>,
}

/// The file's run on one range.
struct RangeRun {
    rows: SourceRows,
    part: OpenPart,
    written: Vec<u64>,
    looked_up: Vec<(u32, u128)>,
}

/// The rows of a part before the file.
struct SourceRows {
    leaves: Leaves,
    chunks: Vec<Chunk>,
    kept: Option<ColumnHash>,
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
        let shared_rows = self.hash_shared_rows(&division)?;
        if shared_rows.is_some() {
            let origin = |table: &str| division.origins.get(&self.usage.find(table)?);
            let mut origins = self.candidate.copies.iter().filter_map(|copy| origin(&copy.table));
            if !origins.any(|origin| origin.keeps_keys || origin.keeps_order) {
                return Err(Halt::NotInParts("no copy keeps its keys".to_owned()));
            }
            self.freeze_shared_rows(&division)?;
        }
        self.overlay.abandon();
        let has_shared_tables =
            has_statistics || self.sources.keys().any(|id| !division.split.contains(id));
        Ok(PartMaker {
            file: self.file,
            candidate: self.candidate,
            looks_up: has_shared_tables && shared_rows.is_none(),
            shared_rows,
            usage: self.usage,
            division,
            watch: self.watch,
            schema_version,
            trees,
            measured: self.measured,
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
        let (trees, measured) = (self.trees.clone(), self.measured.clone());
        Memory { trees, measured, shared_rows: self.shared_rows, ..Memory::default() }
    }

    /// The maker of the copy of `table`, if the bytecode confirms that each of its rows has the
    /// key of the one row of `source` from which it derives.
    pub fn for_copy(
        &self,
        live: &Connection,
        table: &str,
        source: &str,
    ) -> Result<Option<CopyMaker<'_>>, DbError> {
        self.for_origin(live, [table, source], |origin| origin.keeps_keys)
    }

    /// The same if it confirms that `SQLite` numbers the rows in the order of those of `source`, or the table has no rowids.
    /// Only [`CopyMaker::make_new_rows`] can make them.
    pub fn for_new_rows(
        &self,
        live: &Connection,
        table: &str,
        source: &str,
    ) -> Result<Option<CopyMaker<'_>>, DbError> {
        let maker = self.for_origin(live, [table, source], |_| true)?;
        Ok(maker.filter(|maker| maker.origin.keeps_order || !maker.order.has_rowids()))
    }

    fn for_origin(
        &self,
        live: &Connection,
        [table, source]: [&str; 2],
        fits: fn(&Origin) -> bool,
    ) -> Result<Option<CopyMaker<'_>>, DbError> {
        let copy = self.candidate.copies.iter().find(|copy| copy.table == table);
        let origin = self.usage.find(table).and_then(|id| self.division.origins.get(&id));
        let origin = origin.filter(|origin| {
            let name = self.usage.table(origin.source).before.as_deref();
            fits(origin) && name.is_some_and(|name| name.eq_ignore_ascii_case(source))
        });
        let Some((copy, origin)) = copy.zip(origin) else { return Ok(None) };
        let split = &self.division.template.tables[&origin.source];
        let stored = Table::read_to_index(live, &copy.stored_in)?;
        let order = RowOrder::of(live, &stored)?;
        let order = order.filter(|order| !origin.keeps_keys || has_same_key(split, &stored, order));
        let Some(order) = order else { return Ok(None) };

        let mut kept_before = None;
        let mut kept_after = None;
        if let Some(claim) = &copy.kept {
            let names = claim.columns.iter().map(|(old, new)| (old.as_str(), new.as_str()));
            let (old, new): (Vec<&str>, Vec<&str>) = names.unzip();
            kept_before = Some(ColumnHash::new(live, source, &old)?);
            kept_after = Some(ColumnHash::new(live, &copy.stored_in, &new)?);
        }
        Ok(Some(CopyMaker {
            maker: self,
            table: &copy.table,
            origin: *origin,
            split,
            order,
            kept_before,
            kept_after,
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
        readers.prepare_to_observe()?;
        let _short = readers.begin_short_read();
        // After an error the connection is dropped, which ends its snapshot.
        self.begin_snapshot(readers, reading.lock().reader.conn())?;
        let done = work(&reading)?;
        reading.lock().reader.conn().execute_batch("COMMIT").doing(WHAT)?;
        self.idle.lock().push(reading);
        Ok(done)
    }

    fn begin_snapshot(&self, readers: &Readers, conn: &Connection) -> Result<(), Halt> {
        conn.execute_batch("BEGIN").doing(WHAT)?;
        readers.observe(conn, "main")?;
        let is_same = conn.setting::<i64>("schema_version")? == self.schema_version
            && (!self.looks_up || self.division.template.can_share(conn.setting("page_count")?));
        if is_same { Ok(()) } else { Err(Halt::NotInParts("the database has changed".to_owned())) }
    }
}

impl CopyMaker<'_> {
    pub fn order(&self) -> &RowOrder {
        &self.order
    }

    /// How many source rows a part should have. Each part changes the schema, which takes about as
    /// long as a thousand short rows.
    pub fn part_rows(&self) -> u64 {
        let SplitTable { rows, bytes, .. } = *self.split;
        let fitting = PART_BYTES / (bytes / rows.max(1)).max(1);
        let usual = thresholds().slice_rows;
        fitting.clamp(1, (rows / PARTS_MIN).clamp(usual, 2 * usual))
    }

    /// The size of the source's records in `range`; `None` unless the source has rowids.
    pub fn weigh(&self, conn: &Connection, range: &Range) -> Result<Option<u64>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let root = Object::existing(conn, &self.split.table.name)?.root();
        self.split.order.weigh(&mut pages::pages_of(conn)?, root, range)
    }

    /// Runs the file on the source rows in `range`, and shows the resulting records to
    /// `visit` in their order.
    ///
    /// # Errors
    /// Any failure of the file is one, and so is a part that is too large. Slices then decide.
    pub fn make(
        &self,
        readers: &Readers,
        range: &Range,
        mut visit: impl FnMut(i64, &[u8]),
    ) -> Result<MadePart, Halt> {
        let RangeRun { mut rows, mut part, written, looked_up } = self.run_range(readers, range)?;
        let order = &self.order;
        let start = order.start_of(range);
        let end = order.sort_key(&range.through);
        let mut sums = ChunkSums::new(order, &rows.chunks);
        let mut kept = self.kept_after.clone();
        let mut is_inside = true;
        part.walk(self.table, order, |row| {
            is_inside &= row.follows(&start) && !row.follows(&end);
            sums.add(row);
            if let Some(kept) = &mut kept {
                kept.add(row);
            }
            visit(row.rowid, row.record);
        })?;
        if !is_inside {
            return Err(Halt::NotInParts("a row has left its part".to_owned()));
        }

        for (chunk, result) in rows.chunks.iter_mut().zip(sums.sums) {
            chunk.result = result;
        }
        let span = Span {
            after: range.after.clone(),
            chunks: rows.chunks,
            looked_up: Vec::new(),
            counters: read_counters(&part.conn)?,
            is_unproven: rows
                .kept
                .zip(kept)
                .is_some_and(|(before, after)| before.may_differ(&after)),
        };
        let source_rows = rows.leaves.rows();
        Ok(MadePart { conn: part.conn, source_rows, written, start, span, looked_up })
    }

    /// As [`Self::make`], for rows that the caller numbers or sorts. Nothing of them can be remembered.
    /// A step that writes the same rows in every part counts them only in the first range.
    pub fn make_new_rows(
        &self,
        readers: &Readers,
        range: &Range,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<NewRows, Halt> {
        let RangeRun { rows, mut part, mut written, .. } = self.run_range(readers, range)?;
        part.walk(self.table, &self.order, |row| visit(row.record))?;
        for (rows, step) in written.iter_mut().zip(&self.maker.division.steps) {
            *rows *= u64::from(step.writes_split || range.after.is_none());
        }
        Ok(NewRows { conn: part.conn, source_rows: rows.leaves.rows(), written })
    }

    fn run_range(&self, readers: &Readers, range: &Range) -> Result<RangeRun, Halt> {
        let maker = self.maker;
        let read = |reading: &Arc<Mutex<Reading>>| self.read_source(&reading.lock().reader, range);
        if !maker.looks_up {
            return self.run(maker.in_snapshot(readers, read)?, None);
        }
        maker.in_snapshot(readers, |reading| {
            let ran = self.run(read(reading)?, Some(look_up_by(Arc::clone(reading))))?;
            ran.part.stop_looking_up();
            Ok(RangeRun { looked_up: std::mem::take(&mut reading.lock().looked_up), ..ran })
        })
    }

    /// Remembers a part whose records go into the copy.
    pub fn remember(&self, part: MadePart) {
        self.memory.lock().add(part.start, part.span, &part.looked_up);
    }

    pub fn into_memory(self) -> CopyMemory {
        self.memory.into_inner()
    }

    fn read_source(&self, reader: &PageReader, range: &Range) -> Result<SourceRows, Halt> {
        let mut kept = self.kept_before.clone();
        let mut chunker = Chunker::new(&self.split.order, self.split.rows);
        let leaves = self.split.pack(&mut reader.pages()?, range, |row| {
            if let Some(kept) = &mut kept {
                kept.add(row);
            }
            chunker.add(row);
        })?;
        Ok(SourceRows { leaves, chunks: chunker.finish(range.through.clone()), kept })
    }

    fn run(&self, rows: SourceRows, look_up: Option<db::ReadShared>) -> Result<RangeRun, Halt> {
        let PartMaker { division, file, usage, watch, .. } = self.maker;
        let mut part =
            division.template.open_with_rows(self.origin.source, &rows.leaves, look_up)?;
        watch.end_with(&mut part.conn)?;
        let done = division.run_steps(&part.conn, (file, usage), Steps::OfPart, Duration::ZERO)?;
        part.conn.execute_batch("COMMIT").doing(WHAT)?;
        Ok(RangeRun { rows, part, written: done.written, looked_up: Vec::new() })
    }
}

/// Whether `copy`, which has that `order`, stores the keys of `source` unchanged and in the same order.
fn has_same_key(source: &SplitTable, copy: &Table, order: &RowOrder) -> bool {
    let mut columns = source.table.key.iter().zip(&copy.key);
    *order == source.order
        && (source.order.has_rowids() || columns.all(|(old, new)| old.affinity == new.affinity))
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
