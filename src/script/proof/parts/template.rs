//! The private database from which every part starts, and the rows that each part gets.
//!
//! Each part runs the file's changes of the schema, whose time grows with the schema. So the
//! template has only the objects that the file can reach.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::own_row::search_by_rowid;
use crate::analyse::keyless::without_keys;
use crate::connection::Equipment;
use crate::db::crdt::crsqlite;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{
    self, DbError, Doing, KeyKind, Overlay, Piece, Range, ReadShared, Splitter, Sql, Table,
};
use crate::job::btree::order::{RowOrder, StoredRow};
use crate::job::btree::schema::{self, Object};
use crate::job::thresholds::thresholds;
use crate::pages::{self, Leaves, PageSource, PageStore};
use crate::proof::scratch::Source;
use crate::proof::usage::TableId;
use crate::proof::{Halt, Proof, WHAT};

/// The page cache of a part, and the memory for the pages that leave it. A part that needs more
/// fails as if its disk were full.
const CACHE_KIB: u32 = 6 << 10;
const STORE_BYTES: u64 = 6 << 20;
/// The most that the rows of a part may take if they are among those pages.
const ROWS_BYTES_MAX: usize = 5 << 19;

const UNKNOWN_ORDER: &str = "has no rowids, and only SQLite can order its keys";

/// The rows of one part, by the root pages of their tables. Other split tables are empty there.
#[derive(Default)]
pub(super) struct Part {
    pieces: BTreeMap<u64, Piece>,
    bytes: u64,
    /// Rows of a table without rowids, in place of pieces.
    range: Option<(TableId, Range)>,
}

/// A split table that exists before the file.
pub(super) struct SplitTable {
    pub table: Table,
    pub order: RowOrder,
    pub root: u32,
    /// The indexes that each part builds for its own rows, so that new rows find their parents.
    keys: Vec<Object>,
    /// About its rows and its size.
    pub rows: u64,
    pub bytes: u64,
}

impl SplitTable {
    /// Packs the rows in `range` for one part, and shows each to `visit`.
    pub fn pack(
        &self,
        pages: &mut dyn PageSource,
        range: &Range,
        mut visit: impl FnMut(&StoredRow<'_>),
    ) -> Result<Leaves, DbError> {
        let mut packer = self.order.new_packer().expecting(ROWS_BYTES_MAX / 2);
        self.order.walk(pages, self.root, range, |row| {
            if packer.bytes() + row.record.len() > ROWS_BYTES_MAX {
                return Err(DbError::unusable("", "its rows are too large for a part", ""));
            }
            packer.push(row.rowid, row.record);
            visit(row);
            Ok(())
        })?;
        Ok(packer.finish())
    }
}

pub(super) struct Template<'t> {
    overlay: Overlay,
    equipment: &'t Equipment,
    pub tables: BTreeMap<TableId, SplitTable>,
    /// The indexes of those tables, whose stored entries no part reads.
    pub removed_indexes: Vec<String>,
    /// The length of its definitions.
    pub schema_bytes: usize,
}

impl<'t> Template<'t> {
    pub fn create(
        proof: &Proof<'t>,
        split: &BTreeSet<TableId>,
        has_lead_in: bool,
    ) -> Result<Self, Halt> {
        let overlay = if has_lead_in {
            proof.overlay.fork_with_file(super::lead_in::STORE_BYTES)
        } else {
            proof.overlay.fork(STORE_BYTES)
        };
        let equipment = proof.file.equipment;
        let (conn, mut tables) = (connect(&overlay, equipment)?, BTreeMap::new());
        let (mut old, mut new) = (Vec::new(), Vec::new());
        for (id, source) in split.iter().map(|id| (*id, &proof.sources[id])) {
            let objects = Object::of_table(&conn, &source.name)?;
            let table = Table::read_to_index(&conn, &source.name)?;
            let bare = without_indexes(&objects, table.key_kind);
            let bare = bare.ok_or_else(|| refuse(&table, "has a conflict clause"))?;
            let order =
                RowOrder::of(&conn, &table)?.ok_or_else(|| refuse(&table, UNKNOWN_ORDER))?;
            let Source { rows, bytes, .. } = *source;
            let root = bare.root();
            let is_parent = proof.usage.steps.iter().any(|used| used.outline.parents.contains(&id));
            let is_key = |index: &&Object| {
                is_parent && index.sql.as_ref().is_none_or(|sql| sql.starts_with("CREATE UNIQUE"))
            };
            let keys: Vec<Object> = objects[1..].iter().filter(is_key).cloned().collect();
            new.push(if is_parent { objects[0].clone() } else { bare });
            new.extend(keys.iter().cloned());
            tables.insert(id, SplitTable { table, order, root, keys, rows, bytes });
            old.extend(objects);
        }

        let triggers = keep_fired_triggers(&conn, proof)?;
        remove_unreachable(&conn, proof, &triggers)?;
        schema::replace(&conn, &old, &new)?;
        conn.execute_batch("COMMIT").doing(WHAT)?;
        for SplitTable { table, order, .. } in tables.values() {
            // A UNIQUE constraint on the columns of the key may have decided its direction.
            if RowOrder::of(&conn, table)?.as_ref() != Some(order) {
                return Err(refuse(table, UNKNOWN_ORDER));
            }
        }
        let schema_bytes = conn.value(WHAT, "SELECT sum(length(sql)) FROM sqlite_schema", [])?;
        let indexes = old.into_iter().filter(|object| object.kind == "index");
        let removed_indexes = indexes.map(|index| index.name.into()).collect();
        Ok(Self { overlay, equipment, tables, removed_indexes, schema_bytes })
    }

    /// Gives each row of the split tables to one part. A part has at most one piece of a table.
    pub fn divide(&self) -> Result<Vec<Part>, DbError> {
        let (mut parts, part_bytes) = (vec![Part::default()], thresholds().part_bytes);
        for split in self.tables.values().filter(|split| split.order.has_rowids()) {
            let root = split.root.into();
            let wanted = usize::try_from(split.bytes.div_ceil(part_bytes)).unwrap_or(usize::MAX);
            let pieces = self.overlay.divide(root, wanted.max(2))?;
            let (bytes, mut next) = (split.bytes / pieces.len() as u64, 0);
            for piece in pieces {
                let is_full = |part: &&Part| part.bytes > 0 && part.bytes + bytes > part_bytes;
                next += parts[next..].iter().take_while(is_full).count();
                if next == parts.len() {
                    parts.push(Part::default());
                }
                parts[next].pieces.insert(root, piece);
                parts[next].bytes += bytes;
                next += 1;
            }
        }
        for (id, split) in self.tables.iter().filter(|(_, split)| !split.order.has_rowids()) {
            let conn = self.connect(&self.overlay.fork(STORE_BYTES))?;
            // These are other bounds than those of the copy.
            let rows = (split.rows / 2).clamp(1, thresholds().slice_rows * 7 / 8);
            let mut splitter = Splitter::new(&split.table, rows, None).weighing(8);
            while let Some(range) = splitter.next_range(&conn)? {
                parts.push(Part { range: Some((*id, range)), ..Part::default() });
            }
        }
        Ok(parts)
    }

    /// A database with the rows of `part`, inside a transaction.
    pub fn open(&self, part: &Part) -> Result<Connection, DbError> {
        let Some((source, range)) = &part.range else { return self.begin(&self.fork(part)?) };
        let rows =
            self.tables[source].pack(&mut OverlayPages(self.overlay.clone()), range, |_| ())?;
        if rows.rows() != range.rows {
            return Err(DbError::unusable("", "it did not have all rows of its range", ""));
        }
        Ok(self.open_with_rows(*source, &rows, None)?.conn)
    }

    /// The same with `rows` as the only rows of the split tables, in table `source`. With
    /// `look_up` it reads the other tables by that, and not from the snapshot.
    pub fn open_with_rows(
        &self,
        source: TableId,
        rows: &Leaves,
        look_up: Option<ReadShared>,
    ) -> Result<OpenPart, DbError> {
        let mut pages = OverlayPages(self.fork(&Part::default())?);
        pages::append(&mut pages, self.tables[&source].root, &[rows])?;
        pages.0.read_shared_by(look_up);
        Ok(OpenPart { conn: self.begin(&pages.0)?, pages })
    }

    /// A connection to the template itself, inside a transaction. No part may be open.
    pub fn edit(&self) -> Result<Connection, DbError> {
        self.connect(&self.overlay)
    }

    /// See [`Overlay::can_share`].
    pub fn can_share(&self, pages: u64) -> bool {
        self.overlay.can_share(pages)
    }

    fn fork(&self, part: &Part) -> Result<Overlay, DbError> {
        let overlay = self.overlay.fork(STORE_BYTES);
        for SplitTable { root, order, keys, .. } in self.tables.values() {
            let root = u64::from(*root);
            let empty = if order.has_rowids() { Piece::Empty } else { Piece::EmptyWithoutRowids };
            overlay.restrict(root, part.pieces.get(&root).unwrap_or(&empty))?;
            for key in keys {
                overlay.restrict(key.root().into(), &Piece::EmptyWithoutRowids)?;
            }
        }
        Ok(overlay)
    }

    /// Connects to a fork that has the rows of a part, and builds their keys.
    fn begin(&self, overlay: &Overlay) -> Result<Connection, DbError> {
        let conn = self.connect(overlay)?;
        for key in self.tables.values().flat_map(|split| &split.keys) {
            conn.execute_batch(&format!("REINDEX main.{}", ident(&key.name))).doing(WHAT)?;
        }
        Ok(conn)
    }

    fn connect(&self, overlay: &Overlay) -> Result<Connection, DbError> {
        let conn = connect(overlay, self.equipment)?;
        // This keeps SQLite from copying whole records, for which it would skip their checks.
        conn.execute_batch("PRAGMA count_changes = ON").doing(WHAT)?;
        Ok(conn)
    }
}

/// A part whose pages can be read.
pub(super) struct OpenPart {
    pub conn: Connection,
    pages: OverlayPages,
}

impl OpenPart {
    /// Ends its use of the reader that [`Template::open_with_rows`] was given.
    pub fn stop_looking_up(&self) {
        self.pages.0.read_shared_by(None);
    }

    /// Shows the committed rows of a table, which has that `order`.
    pub fn walk(
        &mut self,
        table: &str,
        order: &RowOrder,
        mut visit: impl FnMut(&StoredRow<'_>),
    ) -> Result<(), DbError> {
        let root = Object::existing(&self.conn, table)?.root();
        order.walk(&mut self.pages, root, &Range::beyond(None), |row| {
            visit(row);
            Ok(())
        })
    }
}

/// The pages of a private database.
#[derive(Clone)]
pub(in crate::proof) struct OverlayPages(pub Overlay);

impl PageSource for OverlayPages {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        self.0.read_page(page, to)
    }
}

impl PageStore for OverlayPages {
    fn write(&mut self, page: u32, bytes: &[u8]) -> Result<(), DbError> {
        self.0.write_page(page, bytes)
    }

    fn allocate(&mut self) -> Result<u32, DbError> {
        self.0.add_page()
    }
}

fn refuse(table: &Table, problem: &str) -> Halt {
    Halt::NotInParts(format!("table {} {problem}", table.sql()))
}

fn connect(overlay: &Overlay, equipment: &Equipment) -> Result<Connection, DbError> {
    let conn = overlay.connect()?;
    crsqlite::register(&conn)?;
    db::absent::refuse_collations(&conn).doing(WHAT)?;
    equipment.equip(&conn)?;
    db::fire_triggers(&conn, true)?;
    let begin = format!("PRAGMA journal_mode = OFF; PRAGMA cache_size = -{CACHE_KIB}; BEGIN");
    conn.execute_batch(&begin).doing(WHAT).map(|()| conn)
}

/// The first of `objects` as a table without indexes, since those have the entries of all parts.
fn without_indexes(objects: &[Object], key: KeyKind) -> Option<Object> {
    let (table, indexes) = objects.split_first()?;
    if indexes.iter().all(|index| index.sql.is_some()) {
        return Some(table.clone());
    }
    Some(Object { sql: Some(without_keys(table.sql.as_ref()?, key)?), ..table.clone() })
}

/// Has the triggers that the file fires search by rowid. Returns them.
fn keep_fired_triggers(conn: &Connection, proof: &Proof<'_>) -> Result<Vec<Object>, DbError> {
    let (fired, mut triggers) = (proof.list_fired_triggers(), Vec::new());
    if fired.is_empty() {
        return Ok(triggers);
    }
    for trigger in Objects::of(conn).kinds(&["trigger"]).all()? {
        if fired.contains(trigger.name.to_ascii_lowercase().as_str()) {
            let sql = Some(search_by_rowid(conn, trigger.definition())?);
            triggers.push(Object { sql, ..trigger });
        }
    }
    schema::write(conn, &triggers).map(|()| triggers)
}

/// Removes all triggers but the `fired` ones, and each table or view that the file neither uses nor
/// names, directly or through a definition. If this removed too much, a statement would fail to compile.
fn remove_unreachable(
    conn: &Connection,
    proof: &Proof<'_>,
    fired: &[Object],
) -> Result<(), DbError> {
    let sql = "SELECT lower(name), lower(sql) FROM main.sqlite_schema \
               WHERE type IN ('table', 'view') AND name NOT GLOB 'sqlite_*'";
    let mut unreached: Vec<(String, String)> = conn.all(WHAT, sql, [], |row| row.try_into())?;

    let is_letter = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let steps = proof.file.steps.iter().map(|step| step.sql.to_ascii_lowercase());
    let sources = proof.sources.values().map(|source| source.name.to_ascii_lowercase());
    let triggers = fired.iter().map(|trigger| trigger.definition().to_ascii_lowercase());
    let mut texts: Vec<String> = steps.chain(sources).chain(triggers).collect();
    while !texts.is_empty() {
        let words = texts.iter().flat_map(|text| text.split(|letter| !is_letter(letter)));
        let words: BTreeSet<&str> = words.collect();
        let is_reached = |(name, sql): &mut (String, String)| {
            // A virtual table creates its inner tables with their names in single quotes.
            let owner = name.rsplit_once('_').filter(|_| sql.starts_with("create table '"));
            !name.chars().all(is_letter)
                || words.contains(name.as_str())
                || owner.is_some_and(|(owner, _)| words.contains(owner))
        };
        let reached = unreached.extract_if(.., is_reached).map(|(_, sql)| sql).collect();
        texts = reached;
    }

    let names: serde_json::Value = unreached.into_iter().map(|(name, _)| name).collect();
    let kept: serde_json::Value = fired.iter().map(|trigger| trigger.rowid).collect();
    let delete = "DELETE FROM main.sqlite_schema WHERE lower(tbl_name) IN (SELECT value FROM json_each(?1)) \
                  OR type = 'trigger' AND rowid NOT IN (SELECT value FROM json_each(?2))";
    schema::edit(conn, || conn.execute(delete, [names.to_string(), kept.to_string()]).map(drop))
}
