//! Undoes one entry of a block, unless the application has written its row since, and lists the entries that stay.

mod cycles;
mod holders;
mod locate;
mod marked;
mod mutual;
mod orphans;
mod row;
mod statements;
mod vacancies;

use std::collections::HashMap;
use std::sync::Arc;

use rusqlite::Connection;

pub(super) use self::cycles::Cycles;
use self::holders::Holders;
use self::locate::{Found, How};
use self::orphans::AbsentParents;
use self::row::Row;
use self::statements::{StatementCache, Statements};
pub(super) use self::vacancies::Vacancy;
use super::copies::Copies;
use super::guard::DEPENDED_ON;
use super::unrestored::{self, DROPPED, OVERRULED};
use crate::analyse::Verb;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::violation::RowError;
use crate::db::{DbError, KeyKind, Position, Table};
use crate::migration::script::Statement;
use crate::runner::conflicts::left::{LeftRow, shown, shown_with_rowid};
use crate::runner::conflicts::rules::RowStates;
use crate::runner::log::block::{Block, Entry, Shape, Tables, is_vacant, vacated_rowid};
use crate::runner::log::likeness::Recogniser;
use crate::runner::log::orphans::parent_key_text;
use crate::runner::log::sets::RestorableSets;
use crate::statement::key::{Key, values};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::note::Note;
use crate::text::name::SqlName;

/// The reason in the note of a doubtful key, if the insert that has replaced its row is not undone.
const REPLACED: &str = "replaced";

const WHAT: &str = "restore a row";
const LOST_PARENT: &str = "the row that it refers to was not restored";

/// A parent, as [`lost_parent`] names it.
type Parent = (String, String);

/// Why an entry is not undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stay {
    /// A write of the application wins.
    Overtaken(String),
    /// Its cell is still empty, but the row may be a new one ([`crate::runner::log::emptied`]).
    Unsure,
    /// It has the file's values, but its other cells suggest a new row ([`crate::runner::log::likeness`]).
    Unlike,
    /// It has the file's values, but the application has inserted it since.
    Reinserted,
    /// Another entry about its row stays, and is listed.
    Held,
    /// The file has replaced its row, and that insert is not undone.
    Replaced,
    /// Something prevents it that the user can remove.
    Obstacle(String),
}

/// What became of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Restored {
    Yes,
    No(Stay),
    /// A constraint or a child is in its way, which undoing another entry may remove.
    NotYet(Stay),
}

/// Undoes entries.
#[derive(Debug)]
pub(super) struct Restorer {
    tables: Tables,
    statements: StatementCache,
    foreign_keys: Vec<ForeignKey>,
    /// The tables that may have deferred foreign keys.
    deferring: Vec<String>,
    copies: Copies,
    holders: Holders,
    sets: RestorableSets,
    /// `None` if no orphans are looked for.
    absent_parents: Option<AbsentParents>,
    /// Whether the list may have notes; `None` until that is looked up.
    has_notes: Option<bool>,
    recogniser: Recogniser,
    /// What the application has written since an unfinished file began.
    marks: Vec<RowStates>,
    /// Whether it leaves the rows that may be new ones.
    has_doubts: bool,
    /// For the tables that were asked about: whether each was rebuilt, and the earlier files that have written it.
    rebuilt: HashMap<String, bool>,
    readers: HashMap<String, Vec<Ledger>>,
}

impl Restorer {
    /// `file` has the statements of the ledger's file. If it `has_doubts`, it leaves the rows that may be new ones.
    pub fn new(
        conn: &Connection,
        ledger: &Ledger,
        file: &[Statement],
        has_doubts: bool,
    ) -> Result<Self, DbError> {
        let foreign_keys = ForeignKey::all(conn)?;
        Ok(Self {
            tables: Tables::default(),
            statements: StatementCache::default(),
            foreign_keys,
            deferring: mutual::list_deferring(conn)?,
            copies: Copies::new(conn, file)?,
            holders: Holders::default(),
            sets: RestorableSets::read(conn)?,
            absent_parents: None,
            has_notes: None,
            recogniser: Recogniser::new(conn, ledger)?,
            marks: Vec::new(),
            has_doubts,
            rebuilt: HashMap::new(),
            readers: HashMap::new(),
        })
    }

    pub fn read_schema_again(&mut self, conn: &Connection) -> Result<(), DbError> {
        (self.tables, self.foreign_keys) = (Tables::default(), ForeignKey::all(conn)?);
        self.holders = Holders::default();
        (self.absent_parents, self.deferring) = (None, mutual::list_deferring(conn)?);
        (self.rebuilt, self.readers) = (HashMap::new(), HashMap::new());
        self.sets = RestorableSets::read(conn)?;
        self.statements = StatementCache::default();
        Ok(())
    }

    fn statements_for(
        &mut self,
        conn: &Connection,
        shape: &Shape,
    ) -> Result<Option<Arc<Statements>>, DbError> {
        self.statements.get(conn, &mut self.tables, &self.foreign_keys, shape)
    }

    /// Called before it undoes the entries of another block, or in another transaction.
    pub fn forget_table_ends(&mut self) {
        self.recogniser.forget_table_ends();
    }

    /// Removes up to `rows` entries that stay from the list, before they are tried again. Returns how many.
    pub fn forget_stays(conn: &Connection, ledger: &Ledger, rows: u64) -> Result<u64, DbError> {
        ledger.forget_some_notes(conn, &Note::OF_ATTEMPT, rows)
    }

    /// The table or the column that is missing for the old values of a shape.
    pub fn missing_for(
        &mut self,
        conn: &Connection,
        shape: &Shape,
    ) -> Result<Option<String>, DbError> {
        if shape.verb == Verb::Insert {
            return Ok(None);
        }
        let name = ident(&shape.table);
        let Some(table) = self.tables.get(conn, &shape.table)? else {
            return Ok(Some(format!("table {name}")));
        };
        let is_missing = |column: &&String| {
            table.column(column).is_none() && table.scan.terms[0].sql != **column
        };
        Ok(shape
            .columns
            .iter()
            .find(is_missing)
            .map(|column| format!("column {name}.{}", ident(column))))
    }

    /// Whether a shape updates a column that a foreign key refers to.
    pub fn changes_parent_key(&self, shape: &Shape) -> bool {
        let mut keys = self.foreign_keys.iter().filter(|key| key.parent == shape.table);
        shape.verb == Verb::Update
            && keys.any(|key| key.columns.iter().any(|(_, parent)| shape.has_column(parent)))
    }

    /// Whether a shape has old values of a foreign key.
    pub fn writes_reference(&self, shape: &Shape) -> bool {
        let mut keys =
            self.foreign_keys.iter().filter(|key| key.child.as_str() == shape.table.as_str());
        keys.any(|key| key.columns.iter().any(|(child, _)| shape.has_column(child)))
    }

    /// Tells a unique key that the application has taken, or a parent that it has deleted, from an obstacle.
    pub fn judge_error(&self, shape: &Shape, error: RowError) -> Stay {
        if error.is_duplicate_in(&shape.table)
            || error.message.starts_with(DEPENDED_ON)
            || error.breaks_foreign_key() && !self.changes_parent_key(shape)
        {
            Stay::Overtaken(error.message)
        } else {
            Stay::Obstacle(error.message)
        }
    }

    /// Undoes an entry, inside the caller's transaction. The rows that an insert has replaced return only if that is undone.
    pub fn restore(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        block: &Block,
        entry: &Entry,
    ) -> Result<Restored, DbError> {
        let restored = self.check_and_write(conn, ledger, block, entry)?;
        if let Some(parents) = self.absent_parents.as_mut().filter(|_| restored == Restored::Yes) {
            parents.note_restored(&block.shapes[entry.shape], &block.old[entry.old.clone()]);
        }
        for key in entry.replaced.iter().filter(|_| matches!(restored, Restored::No(_))) {
            let row = about_row(&block.shapes[entry.shape], key);
            self.add_note(conn, ledger, Note::DoubtfulKey, &row, REPLACED)?;
        }
        Ok(restored)
    }

    fn check_and_write(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        block: &Block,
        entry: &Entry,
    ) -> Result<Restored, DbError> {
        let (shape, old) = (&block.shapes[entry.shape], &block.old[entry.old.clone()]);
        if self.has_notes(conn, ledger)? {
            if shape.verb != Verb::Insert && self.has_lost_parent(conn, ledger, shape, old)? {
                return Ok(Restored::No(Stay::Overtaken(LOST_PARENT.to_owned())));
            }
            match note(conn, ledger, Note::DoubtfulKey, &about_row(shape, &entry.key))? {
                Some(_) if shape.verb != Verb::Delete => return Ok(Restored::No(Stay::Held)),
                Some(reason) if reason == REPLACED => return Ok(Restored::No(Stay::Replaced)),
                _ => {}
            }
        }
        let Some(statements) = self.statements_for(conn, shape)? else {
            let why =
                if shape.verb == Verb::Delete { "its table no longer fits it" } else { DROPPED };
            return Ok(Restored::No(Stay::Overtaken(why.to_owned())));
        };
        let row = Row::new(conn, &statements, old, &[]);
        let found = self.locate(ledger, &row, (block, entry))?;
        let key = &found.key;
        // An entry whose row has other values now stays without a mark.
        if (shape.verb == Verb::Delete || found.is_unchanged(entry))
            && let Some(stay) = self.find_marked((conn, ledger), (shape, old), key)?
            && (shape.verb != Verb::Update || row.would_change(key, &shape.columns)?)
        {
            return Ok(Restored::No(stay));
        }
        if let Some(stay) = self.doubt(&row, (block, entry), &found)? {
            return Ok(Restored::No(stay));
        }
        if self.would_be_orphan(conn, (shape, old), key)? {
            return Ok(Restored::NotYet(Stay::Overtaken(marked::DELETED_PARENT.to_owned())));
        }
        match self.write((conn, ledger), &statements, (entry, old), found) {
            Err(error) if error.is_row_error() && !conn.is_autocommit() => {
                let error = RowError::of(error)?;
                // The children of a deleted row whose unique key is taken must not be restored meanwhile.
                let may_wait = shape.verb != Verb::Delete || error.breaks_foreign_key();
                let stay = self.judge_error(shape, error);
                Ok(if may_wait { Restored::NotYet(stay) } else { Restored::No(stay) })
            }
            done => done,
        }
    }

    /// Why an update is not undone although its row has the file's values, if that may be a new row.
    fn doubt(
        &mut self,
        row: &Row<'_>,
        (block, entry): (&Block, &Entry),
        found: &Found,
    ) -> Result<Option<Stay>, DbError> {
        let (&Row { conn, table, shape, .. }, key) = (row, &found.key);
        let is_doubtful = entry.description.is_some() || found.how == How::Reinserted;
        // A parent key is unique, so it identifies its row; and children may be restored before it.
        if !(is_doubtful && self.has_doubts)
            || shape.verb != Verb::Update
            || !found.is_unchanged(entry)
            || self.changes_parent_key(shape)
        {
            return Ok(None);
        }
        let recogniser = &mut self.recogniser;
        let stay = if found.how == How::Logged {
            recogniser.may_be_new(conn, table, (block, entry), key)?.then_some(Stay::Unlike)
        } else if let Some(signs) = recogniser.read_signs(conn, table, (block, entry), key)? {
            (signs.changed > 0).then_some(Stay::Unlike)
        } else {
            (found.how == How::Reinserted && !row.covers_whole_row()).then_some(Stay::Reinserted)
        };
        Ok(if stay.is_some() && row.would_change(key, &shape.columns)? { stay } else { None })
    }

    fn write(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        statements: &Statements,
        (entry, old): (&Entry, &[u8]),
        found: Found,
    ) -> Result<Restored, DbError> {
        let row = Row::new(conn, statements, old, &self.foreign_keys);
        let (table, shape) = (&*statements.table, &statements.shape);
        match shape.verb {
            Verb::Update => {
                row.undo_update(entry, found, self.tables.defaults(table, &shape.columns))
            }
            Verb::Insert => {
                let defaults = self.tables.defaults(table, &statements.added);
                row.undo_insert(entry, found, defaults, &mut self.copies)
            }
            Verb::Delete => {
                let (restored, has_moved) = row.insert_again(&found)?;
                if restored == Restored::Yes {
                    let place = if has_moved {
                        Key::Integer(conn.last_insert_rowid())
                    } else {
                        found.key.clone()
                    };
                    self.note_return(conn, ledger, table, &found.key, has_moved)?;
                    // A mark there is about an earlier row, or about a write that the restored values include.
                    let marks = RowStates::of(&self.marks, &table.name);
                    marks.map_or(Ok(()), |marks| marks.remove(conn, &place))?;
                    let declared = || shape.old_values(old, table.key.iter().map(|key| &key.name));
                    self.sets.restore(conn, table, declared)?;
                }
                Ok(restored)
            }
        }
    }

    /// Has undo logs follow the row that was deleted at `key`, and has just been inserted again.
    fn note_return(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        table: &Table,
        key: &Key,
        has_moved: bool,
    ) -> Result<(), DbError> {
        let (&Key::Integer(former), KeyKind::Rowid) = (key, table.key_kind) else { return Ok(()) };
        let (name, new) = (table.name.as_str(), conn.last_insert_rowid());
        // A note about a later row with that rowid no longer holds.
        let outdates_note =
            self.has_notes(conn, ledger)? && ledger.find_moved(conn, name, key)?.is_some();
        if !has_moved && !outdates_note {
            return Ok(());
        }
        if !self.readers.contains_key(name) {
            self.readers.insert(name.to_owned(), ledger.list_readers(conn, name)?);
        }
        self.has_notes = Some(true);
        if is_vacant(table, key) {
            // A cut-over has found the rowid taken. Earlier files know the row by that.
            let logged = vacated_rowid(former);
            ledger.note_move(conn, &self.readers[name], name, [logged, new])?;
            return ledger.note_move(conn, &[], name, [former, new]);
        }
        ledger.note_move(conn, &self.readers[name], name, [former, new])
    }

    /// Lists an entry that stays, and returns that item. The children of a deleted row that is not restored are not restored
    /// either, nor its earlier values: they would go to whichever row has taken its key.
    pub fn leave(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        (block, entry): (&Block, &Entry),
        stay: Stay,
    ) -> Result<LeftRow, DbError> {
        let (shape, old) = (&block.shapes[entry.shape], &block.old[entry.old.clone()]);
        let table = self.tables.fitting(conn, shape)?;
        let key_names: Vec<&SqlName> =
            table.iter().flat_map(|table| &table.key).map(|key| &key.name).collect();
        let is_deleted = shape.verb == Verb::Delete;
        let (mut place, mut declared) = (entry.key.clone(), None);
        if let Some(statements) = self.statements_for(conn, shape)? {
            let row = Row::new(conn, &statements, old, &[]);
            let found = self.locate(ledger, &row, (block, entry))?;
            let is_missing = found.cells.is_none() && row.table.key_kind == KeyKind::Rowid;
            if found.how == How::Unknown {
                declared = Some(place.position().to_string());
            } else if is_deleted || is_missing {
                let key = row.logged_key(block, entry);
                declared = key.map(|key| shown_with_rowid(row.table, &key, &entry.key));
            }
            place = found.key;
        }
        let key = declared.map_or_else(|| shown(conn, table.as_deref(), &place), Ok)?;
        if is_deleted || matches!(stay, Stay::Unsure | Stay::Unlike | Stay::Reinserted) {
            let position = place.position();
            let key = table
                .as_ref()
                .filter(|_| !is_deleted)
                .map(|table| position.key(conn, table))
                .transpose()?;
            let key_cells = key_names
                .iter()
                .map(|name| name.as_str())
                .zip(key.iter().flat_map(|key| &key.0).map(|value| value.as_ref()));
            // The application has overruled the values of a replaced row, like those of an updated one.
            if stay != Stay::Replaced {
                let cells =
                    key_cells.chain(shape.columns.iter().map(String::as_str).zip(values(old)));
                self.copies.add(shape, &key_names, cells);
            }
            self.add_note(conn, ledger, Note::DoubtfulKey, &about_row(shape, &entry.key), "")?;
        }
        let mut lost = if is_deleted { self.list_keys(block, entry) } else { Vec::new() };
        // The rows of a table that refers to itself may wait for each other's keys, and are then restored together.
        let is_own = |key: &ForeignKey| {
            key.child.as_str() == shape.table.as_str() && key.parent == shape.table
        };
        let moves_keys = self.changes_parent_key(shape) && !self.foreign_keys.iter().any(is_own);
        if moves_keys && let Some(statements) = self.statements_for(conn, shape)? {
            let row = Row::new(conn, &statements, old, &self.foreign_keys);
            lost.extend(row.former_parents(&entry.key)?);
        }
        for parent in lost {
            self.add_note(conn, ledger, Note::LostParent, &parent, "")?;
        }
        let mut row = LeftRow {
            line: 0,
            table: shape.table.to_string(),
            key,
            reason: String::new(),
            matches: Some(true),
        };
        row.reason = match stay {
            Stay::Held => return Ok(row),
            Stay::Replaced => OVERRULED.to_owned(),
            Stay::Unsure => "another cell has changed since its value was removed, so it may be a new row with the same key".to_owned(),
            Stay::Unlike => "its other cells have changed since, so it may be a new row with the same key".to_owned(),
            Stay::Reinserted => "it was inserted again since, so it may be a new row with the same key".to_owned(),
            Stay::Overtaken(why) | Stay::Obstacle(why) => why,
        };
        unrestored::leave(conn, ledger, &row)?;
        Ok(row)
    }

    /// Whether an entry about a row of `table` may be held, or may name its row by a former rowid.
    pub fn has_notes_about(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        table: &str,
    ) -> Result<bool, DbError> {
        Ok(self.has_notes(conn, ledger)?
            && ledger.has_notes_about(conn, &[Note::DoubtfulKey, Note::NewRowid], table)?)
    }

    /// Whether an inserted row may be the only copy of a value that was not restored.
    pub fn has_lost_values(&self) -> bool {
        !self.copies.is_empty()
    }

    fn has_notes(&mut self, conn: &Connection, ledger: &Ledger) -> Result<bool, DbError> {
        if self.has_notes.is_none() {
            self.has_notes = Some(ledger.has_notes(conn)?);
        }
        Ok(self.has_notes == Some(true))
    }

    fn add_note(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        note: Note,
        (table, key): &(String, String),
        value: &str,
    ) -> Result<(), DbError> {
        self.has_notes = Some(true);
        ledger.write_note(conn, note, (table, key), value)
    }

    fn has_lost_parent(
        &self,
        conn: &Connection,
        ledger: &Ledger,
        shape: &Shape,
        old: &[u8],
    ) -> Result<bool, DbError> {
        for key in self.foreign_keys.iter().filter(|key| key.child.as_str() == shape.table.as_str())
        {
            if let Some(values) = shape.old_values(old, key.columns.iter().map(|(child, _)| child))
                && note(conn, ledger, Note::LostParent, &lost_parent(key, &values))?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// How a note names the row at `key`.
fn about_row(shape: &Shape, key: &Key) -> (String, String) {
    (shape.table.to_ascii_lowercase(), key.position().to_text())
}

fn note(
    conn: &Connection,
    ledger: &Ledger,
    note: Note,
    (table, key): &(String, String),
) -> Result<Option<String>, DbError> {
    ledger.read_note(conn, note, (table, key))
}

/// How the list names the parent that has these values.
fn lost_parent(key: &ForeignKey, values: &Position) -> (String, String) {
    let columns = list(key.columns.iter().map(|(_, parent)| ident(parent)));
    (format!("{}({columns})", ident(&key.parent)).to_ascii_lowercase(), parent_key_text(values))
}
