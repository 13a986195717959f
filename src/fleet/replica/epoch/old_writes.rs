//! What becomes of writes of the old form that arrived by replication in a closed epoch.
//!
//! # Definitions
//! An element of such a write is *known* if the object shows it, *removed* if it had an add in this life of the object
//! or its migration dot was given up, else *new*. A write to a former life brings nothing.
//!
//! # Operations
//! While other replicas may still accept old writes, nothing is decided. A plain replica that accepts them
//! ships what it derives: that is taken back, until the text that it was derived from is decided. Then, for
//! each note, in order:
//! 1. What every replica had when the epoch was closed counts: that is the *frozen list*, the only source of adds
//!    without a record. Those adds go when the object's life ends.
//! 2. The policy decides what is new. `translate` publishes its add. `reject` lists every write in quarantine,
//!    `quarantine` those with something that waits, and every policy lists what is malformed.
//! 3. Each difference between the cell and the frozen list gets a record: a remove for a migration dot that only the
//!    cell gives, an add for one that only the frozen list gives. A late replica has only the cell, and so derives the
//!    same set. It may lack what others have, so it publishes no removes. For child rows that were
//!    not written in the present life, see [`super::leftovers`].
//!
//! # Invariants
//! Notes, the rows that they lead to, quarantine and counters change in one transaction of the caller.
//! Deciding the same write twice, here or on several replicas, gives the same rows: dots are derived, and a
//! quarantine row is known by object, life and source.

use rusqlite::{Connection, params_from_iter};
use serde::Serialize;
use serde_json::{Value, json};

use super::leftovers::Leftovers;
use super::records::Records;
use crate::db::crdt::environment;
use crate::db::keys::{given, parameters};
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Doing, Sql, cells, encode, has_table, rows_of, to_json};
use crate::derived::kind::Kind;
use crate::derived::kind::reship::Reship;
use crate::derived::kind::set::OldForm;
use crate::derived::kind::set::elements::{Element, Elements};
use crate::derived::kind::set::epoch::{GONE, SHIPPED, WRITTEN};
use crate::derived::kind::set::lives::{IS_MARK, OtherAdds, clock_rows};
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::sql::SetStore;
use crate::exchange::digest::dot::{Dot, Life};
use crate::job::error::{Result, RunError};
use crate::job::state::{self, ChangeRow, QuarantineSource, Refusal, side_table};
use crate::migration::{OldWrites, SetFormat};

/// The reasons of old writes, by what they brought.
pub(super) const NEW_ELEMENT: &str = "new-element";
const MALFORMED: &str = "malformed";
pub(super) const REMOVED_ELEMENT: &str = "removed-element";
pub(super) const NOTHING_NEW: &str = "nothing-new";

/// What came of notes.
#[derive(Debug, Default)]
pub(crate) struct Settled {
    /// Notes that are done.
    pub notes: u64,
    /// New elements that were decided.
    pub elements: u64,
    /// Change records published.
    pub records: u64,
    /// What the agent that replicates the database has to write first, as SQL.
    pub owed: Vec<String>,
}

impl std::ops::AddAssign for Settled {
    fn add_assign(&mut self, other: Self) {
        self.notes += other.notes;
        self.elements += other.elements;
        self.records += other.records;
        self.owed.extend(other.owed);
    }
}

/// How many old writes of change `n` are not decided yet.
pub fn old_write_count(conn: &Connection, n: i64) -> Result<u64, DbError> {
    rows_of(conn, &side_table("oldwrite", n))
}

/// The same of all changes of a migration.
pub(crate) fn old_writes_of(conn: &Connection, id: &str) -> Result<u64, DbError> {
    ChangeRow::of(conn, id)?.iter().map(|change| old_write_count(conn, change.n)).sum()
}

/// The undecided old writes that hold an element. The other notes are about objects that were inserted or deleted,
/// of which a busy database always has some.
pub(super) fn old_values_of(conn: &Connection, sets: &[EpochSet]) -> Result<u64, DbError> {
    let count = |set: &EpochSet| {
        let notes = set.side("oldwrite");
        if !has_table(conn, &notes)? {
            return Ok(0);
        }
        let sql = format!("SELECT count(*) FROM {notes} WHERE {}", has_elements(set, "source"));
        conn.value::<u64>("count old writes", &sql, [])
    };
    sets.iter().map(count).sum()
}

/// The SQL condition that a value of the old form is not an empty set.
pub(super) fn has_elements(set: &EpochSet, value: &str) -> String {
    match set.target.old {
        OldForm::Column { format: SetFormat::Json, .. } => {
            format!("{value} COLLATE BINARY NOT IN ('', '[]')")
        }
        OldForm::Column { .. } => format!("{value} COLLATE BINARY <> ''"),
        OldForm::Rows { .. } => format!("{value} IS NOT NULL"),
    }
}

/// Which notes are taken, and what becomes of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Take {
    /// Shipped adds, which are taken back.
    Shipped,
    /// What every replica had when the epoch was closed: it counts.
    Counted,
    /// The rest, by `old_writes`.
    Rest,
    /// No notes, but the translated elements that the frozen list lacks: they are removed.
    Dropped,
    /// No notes, but the marks that the upgrade of an earlier release's set wrote: they are published.
    Marks,
}

impl Take {
    /// What follows FROM for the notes within `bounds`. Those come first, because `SQLite` seeks to
    /// the first of two lower bounds.
    fn notes(self, set: &EpochSet, bounds: &str) -> String {
        let condition = match self {
            Self::Shipped => "written = 2",
            Self::Counted => "counts",
            Self::Rest => "true",
            Self::Dropped => {
                return format!("{} WHERE {bounds} AND is_dropped", set.side("listed"));
            }
            Self::Marks => {
                let removes = &set.target.removes;
                let clocks = clock_rows(removes, &["dot".to_owned()], &["r.dot".to_owned()]);
                return format!(
                    "{} AS r WHERE {bounds} AND {IS_MARK} AND NOT EXISTS (SELECT 1 {clocks})",
                    ident(removes)
                );
            }
        };
        format!("{} WHERE {bounds} AND {condition}", set.side("oldwrite"))
    }

    /// How many notes there are to take.
    pub fn left(self, conn: &Connection, set: &EpochSet) -> Result<u64, DbError> {
        let may_exist = match self {
            Self::Marks => set.target.is_replicated() && environment(conn)?.site_versions,
            Self::Dropped => has_table(conn, &set.side("listed"))?,
            Self::Shipped | Self::Counted | Self::Rest => has_table(conn, &set.side("oldwrite"))?,
        };
        if !may_exist {
            return Ok(0);
        }
        let sql = format!("SELECT count(*) FROM {}", self.notes(set, "true"));
        conn.value("count old writes", &sql, [])
    }

    /// Finds the next `limit` notes without the write lock, from the start if `after` is empty.
    /// Returns the columns that identify each.
    pub fn find(
        self,
        conn: &Connection,
        set: &EpochSet,
        after: &[Datum],
        limit: u64,
    ) -> Result<Vec<Vec<Datum>>, DbError> {
        let columns = match self {
            Self::Marks => "dot".to_owned(),
            Self::Dropped => format!("{}, dot", list(set.target.side_keys())),
            Self::Shipped | Self::Counted | Self::Rest => "rowid".to_owned(),
        };
        let is_later = if after.is_empty() {
            "true".to_owned()
        } else {
            format!("({columns}) > ({})", parameters(after.len()))
        };
        let notes = self.notes(set, &is_later);
        let sql = format!("SELECT {columns} FROM {notes} ORDER BY {columns} LIMIT {limit}");
        conn.all("find old writes", &sql, params_from_iter(after), cells)
    }

    /// Decides the notes that were `found`. The caller holds a write transaction, in which triggers
    /// do not fire. Ends before a note that would have to publish something that is only owed.
    pub fn decide(
        self,
        conn: &Connection,
        set: &EpochSet,
        found: &[Vec<Datum>],
    ) -> Result<Settled> {
        match self {
            Self::Marks => return publish_marks(conn, set, found),
            Self::Dropped => return remove_dropped(conn, set, found),
            Self::Shipped | Self::Counted | Self::Rest => {}
        }
        let (what, target) = ("decide an old write", &set.target);
        let read = format!(
            "SELECT rowid, written, source, life, {} FROM {}",
            list(target.side_keys()),
            self.notes(set, "rowid = ?1")
        );
        let to_note = |row: &rusqlite::Row<'_>| {
            let key = (4..4 + target.table.key.len()).map(|i| row.get(i)).collect::<Result<_, _>>();
            let life = row.get::<_, Option<u32>>(3)?.map(Life);
            Ok(Note { id: row.get(0)?, why: row.get(1)?, source: row.get(2)?, life, key: key? })
        };
        let forget = format!("DELETE FROM {} WHERE rowid = ?1", set.side("oldwrite"));
        let reship = Reship::kept(conn, target.n, &target.table)?;
        let (mut decider, mut done) = (Decider::new(conn, set)?, Settled::default());
        for id in found {
            let Some(note) = conn.first(what, &read, params_from_iter(id), to_note)? else {
                continue;
            };
            conn.execute_batch("SAVEPOINT dotfill_decide").doing(what)?;
            if !note.key.contains(&Datum::Null) {
                let elements = decider.one(self, &note)?;
                if !decider.records.owed.is_empty() {
                    let back = "ROLLBACK TO dotfill_decide; RELEASE dotfill_decide";
                    conn.execute_batch(back).doing(what)?;
                    break;
                }
                done.elements += elements;
                if let Some(reship) = &reship {
                    reship.add(conn, &note.key)?;
                }
            }
            conn.run(what, &forget, [note.id])?;
            conn.execute_batch("RELEASE dotfill_decide").doing(what)?;
            done.notes += 1;
        }
        Ok(Settled { records: decider.records.count, owed: decider.records.owed, ..done })
    }
}

fn publish_marks(conn: &Connection, set: &EpochSet, marks: &[Vec<Datum>]) -> Result<Settled> {
    let mut records = Records::new(conn, set)?;
    for mark in marks.iter().flatten() {
        records.remove(mark.clone())?;
    }
    Ok(Settled { notes: records.count, elements: 0, records: records.count, owed: records.owed })
}

/// Removes the translated elements that old clients have dropped, unless a later list has them again.
fn remove_dropped(conn: &Connection, set: &EpochSet, adds: &[Vec<Datum>]) -> Result<Settled> {
    let (what, sides) = ("remove a translated element", set.target.side_keys());
    let from = Take::Dropped.notes(set, &given(sides.into_iter().chain(["dot".to_owned()])));
    let read = format!("SELECT element FROM {from}");
    let forget = format!("DELETE FROM {from}");
    let (store, mut records, mut notes) = (SetStore::new(&set.target), Records::new(conn, set)?, 0);
    for add in adds {
        let [key @ .., dot] = &add[..] else { continue };
        let element: &Datum = &conn.value(what, &read, params_from_iter(add))?;
        let owed = records.owed.len();
        if !store.is_listed(conn, key, element)? {
            records.remove(dot.clone())?;
        }
        if records.owed.len() == owed {
            notes += conn.run(what, &forget, params_from_iter(key.iter().chain([dot])))?;
        }
    }
    Ok(Settled { notes, elements: 0, records: records.count, owed: records.owed })
}

/// One note.
struct Note {
    id: i64,
    /// Why it was noted.
    why: u8,
    source: Datum,
    /// The life of the object at that time; unknown in a plain table, and for the notes of earlier releases.
    life: Option<Life>,
    key: Vec<Datum>,
}

/// Whether an object has an undecided note after `note`, for one of these `reasons`.
pub(super) fn has_later_note(
    conn: &Connection,
    set: &EpochSet,
    key: &[Datum],
    note: i64,
    reasons: &[u8],
) -> Result<bool, DbError> {
    let note = Datum::Integer(note);
    let parameters = params_from_iter(key.iter().chain([&note]));
    conn.has("look for later old writes", &set.later_note_sql(reasons), parameters)
}

/// Whether an object of a plain table was deleted after `note`, and that is not decided yet.
pub(super) fn is_deleted_after(
    conn: &Connection,
    set: &EpochSet,
    key: &[Datum],
    note: i64,
) -> Result<bool, DbError> {
    Ok(!set.target.is_replicated()
        && has_table(conn, &set.side("oldwrite"))?
        && has_later_note(conn, set, key, note, &[GONE])?)
}

/// What an element of an old write is to its set.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Novelty {
    New,
    Known,
    Removed,
}

/// Decides notes of one set, in one write transaction.
struct Decider<'s> {
    conn: &'s Connection,
    set: &'s EpochSet,
    store: SetStore<'s>,
    records: Records<'s>,
    leftovers: Option<Leftovers<'s>>,
}

impl<'s> Decider<'s> {
    fn new(conn: &'s Connection, set: &'s EpochSet) -> Result<Self, DbError> {
        set.index_old_writes(conn)?;
        let records = Records::new(conn, set)?;
        let leftovers = Leftovers::new(conn, set);
        Ok(Self { conn, set, store: SetStore::new(&set.target), records, leftovers })
    }

    /// Decides one note; returns how many new elements it brought.
    fn one(&mut self, take: Take, note: &Note) -> Result<u64> {
        let (conn, key, target) = (self.conn, &note.key, &self.set.target);
        if note.why == SHIPPED {
            for (element, dot) in self.store.ours_of(conn, &mut target.dots.clone(), key)? {
                if dot.is(&note.source) {
                    self.store.delete(conn, key, &element, dot)?;
                }
            }
            return Ok(0);
        }
        let now = self.store.one_object(conn, key, |old| Ok::<_, RunError>(sound(old)))?;
        self.store.end_hidden_adds(conn, key)?;
        if note.why == GONE && !target.is_replicated() {
            // No object has life 0, so a replay of these writes adds nothing.
            let sql = "UPDATE _dotfill_quarantine SET detail = json_set(detail, '$.life', 0) \
                       WHERE status = 'waiting' AND source = 'write' AND change_n = ?1 AND object = ?2";
            let object = name_object(self.set, key).to_string();
            conn.run("end the held writes of a deleted object", sql, (target.n, object))?;
        }
        if note.life.is_none() && take == Take::Rest {
            self.finish_removes(note, now.is_none())?;
        }
        let frozen = self.delete_ended_adds(key, now.is_some())?;
        let life = target.lives().read_one(conn, key)?;
        let has_ended = note.life.is_some_and(|then| then != life)
            || is_deleted_after(conn, self.set, key, note.id)?;
        let Some(now) = now.filter(|_| !has_ended) else { return Ok(0) };

        if take == Take::Counted {
            let is_list = note.why == WRITTEN && matches!(target.old, OldForm::Column { .. });
            self.store.derive_from(
                conn,
                key,
                if is_list { sound(&self.elements(note)) } else { now },
            )?;
            return Ok(0);
        }
        let new = if note.why == WRITTEN { self.written(note, life)? } else { 0 };
        if let Some(leftovers) = &self.leftovers {
            let others = now.iter().filter(|it| !frozen.iter().any(|(element, _)| element == *it));
            leftovers.hide(&self.store, &mut self.records, (note.id, key), others.cloned())?;
        }
        for (element, dot) in frozen.into_iter().filter(|(element, _)| !now.contains(element)) {
            match target.lives().find_others(conn, key, &element, dot)? {
                OtherAdds::None => _ = self.records.add(key, &element, dot)?,
                // Only this late replica has derived the leftover.
                OtherAdds::Blocker => self.store.delete(conn, key, &element, dot)?,
                // With a record, a superseded add would be visible again.
                OtherAdds::Removed | OtherAdds::Visible => self.records.remove(dot.into())?,
            }
        }
        Ok(new)
    }

    /// Completes the work of a trigger that ends a set by removes. In a plain table, adds may have arrived since the
    /// deletion. The removes that an earlier release's trigger wrote during a merge have no record.
    fn finish_removes(&mut self, note: &Note, is_deleted: bool) -> Result<(), DbError> {
        for (_, dot) in self.store.adds(self.conn, &note.key)? {
            if (is_deleted && note.why == GONE)
                || self.set.target.lives().is_removed(self.conn, &dot)?
            {
                self.records.remove(dot)?;
            }
        }
        Ok(())
    }

    /// Deletes the derived adds of an object's former lives, and returns the others.
    fn delete_ended_adds(&self, key: &[Datum], exists: bool) -> Result<Vec<(Datum, Dot)>, DbError> {
        let (conn, mut current) = (self.conn, Vec::new());
        let derived = self.store.ours_of(conn, &mut self.set.target.dots.clone(), key)?;
        let life = self.set.target.lives().read_one(conn, key)?;
        let (elements, stored): (Vec<_>, Vec<_>) = derived.into_iter().unzip();
        for ((element, wanted), dot) in
            self.store.with_dots(conn, key, elements)?.into_iter().zip(stored)
        {
            if exists && (dot == wanted || dot == wanted.in_life(life)) {
                current.push((element, dot));
            } else {
                self.store.delete(conn, key, &element, dot)?;
            }
        }
        Ok(current)
    }

    /// The elements of what was written.
    fn elements<'n>(&self, note: &'n Note) -> Elements<'n> {
        match (&self.set.target.old, &note.source) {
            (OldForm::Column { format, .. }, source) => Elements::of_text(source.as_ref(), *format),
            // A merge makes a row first and its element afterwards.
            (OldForm::Rows { .. }, Datum::Null) => Elements::default(),
            (OldForm::Rows { .. }, source) => Elements::of_values([source.as_ref()]),
        }
    }

    /// Decides one element of a write. `has_add` says whether the object has the add with its migration dot.
    fn decide_element(
        &mut self,
        key: &[Datum],
        element: &Datum,
        dot: Dot,
        has_add: bool,
    ) -> Result<Novelty> {
        let (conn, set) = (self.conn, self.set);
        let is_given_up = set.target.lives().is_removed(conn, &dot.into())?
            || !has_add && self.store.is_clocked(conn, key, (element.as_ref(), dot))?;
        let novelty = match set.target.lives().find_others(conn, key, element, dot)? {
            OtherAdds::Visible => Novelty::Known,
            OtherAdds::Removed => Novelty::Removed,
            OtherAdds::None | OtherAdds::Blocker if is_given_up => Novelty::Removed,
            OtherAdds::None | OtherAdds::Blocker if has_add => Novelty::Known,
            OtherAdds::None | OtherAdds::Blocker => Novelty::New,
        };
        if novelty == Novelty::New && set.old_writes == OldWrites::Translate {
            self.records.add(key, element, dot)?;
        } else if !(has_add || is_given_up || set.mode.is_late) {
            self.records.remove(dot.into())?;
        }
        Ok(novelty)
    }

    /// Decides the elements of a write, counts it, and lists it in quarantine if somebody has to
    /// know of it.
    fn written(&mut self, note: &Note, life: Life) -> Result<u64> {
        let (conn, set, key) = (self.conn, self.set, &note.key);
        let (elements, adds) = (self.elements(note), self.store.adds(conn, key)?);
        let (mut new, mut known, mut gone) = (Vec::new(), Vec::new(), Vec::new());
        for (element, dot) in self.store.with_dots(conn, key, sound(&elements))? {
            let has_add = adds.iter().any(|(_, stored)| dot.is(stored));
            match self.decide_element(key, &element, dot, has_add)? {
                Novelty::New => new.push(to_json(&element)),
                Novelty::Known => known.push(to_json(&element)),
                Novelty::Removed => gone.push(to_json(&element)),
            }
        }
        let is_malformed = !elements.flaws.is_empty();
        let reason = match (new.is_empty(), is_malformed, gone.is_empty()) {
            (false, _, _) => NEW_ELEMENT,
            (true, true, _) => MALFORMED,
            (true, false, false) => REMOVED_ELEMENT,
            (true, false, true) => NOTHING_NEW,
        };
        // What may be done about it, if it has brought something new.
        let (outcome, is_listed, first) = match set.old_writes {
            OldWrites::Translate => ("translated", is_malformed, ""),
            OldWrites::Reject => (
                "rejected",
                note.source != Datum::Null,
                "`dotfill quarantine replay` adds the new elements after all; ",
            ),
            OldWrites::Quarantine => (
                "quarantined",
                is_malformed || !new.is_empty(),
                "`dotfill quarantine replay` shows the new elements, `dotfill quarantine drop` \
                 discards them; ",
            ),
        };
        let count = "INSERT INTO _dotfill_outcomes (change_n, outcome, reason, writes) \
                     VALUES (?1, ?2, ?3, 1) ON CONFLICT (change_n, outcome, reason) \
                     DO UPDATE SET writes = writes + 1";
        conn.run("count an old write", count, (set.target.n, outcome, reason))?;
        if is_listed {
            let flaws: Vec<&str> = elements.flaws.iter().map(|flaw| flaw.as_str()).collect();
            let action = format!(
                "{}upgrade the client that wrote it; it resyncs from `dotfill export {} --snapshot \
                 FILE`",
                if new.is_empty() { "" } else { first },
                set.migration
            );
            let mut detail = json!({
                "source": to_json(&note.source), "policy": set.old_writes.as_str(), "new": new,
                "removed": gone, "known": known, "flaws": flaws, "action": action,
            });
            if set.target.is_replicated() {
                detail["life"] = json!(life.0);
            }
            list_write(conn, set, note, reason, &detail)?;
        }
        Ok(new.len() as u64)
    }
}

fn sound(elements: &Elements<'_>) -> Vec<Datum> {
    elements.sound.iter().map(Element::to_datum).collect()
}

/// Returns an object's name in the quarantine.
fn name_object(set: &EpochSet, key: &[Datum]) -> Value {
    let key: Vec<Value> = key.iter().map(to_json).collect();
    json!({ "table": set.target.table.name, "key": key })
}

/// Lists a write in quarantine, once.
fn list_write(
    conn: &Connection,
    set: &EpochSet,
    note: &Note,
    reason: &str,
    detail: &Value,
) -> Result<(), DbError> {
    let mut identity = set.target.n.to_le_bytes().to_vec();
    note.key.iter().chain([&note.source]).for_each(|one| encode(one.as_ref(), &mut identity));
    if let Some(life) = note.life.filter(|life| *life != Life::FIRST) {
        identity.extend(life.0.to_le_bytes());
    }
    let identity = blake3::hash(&identity).to_hex();
    let refusal = Refusal {
        migration: Some(&set.migration),
        change_n: Some(set.target.n),
        source: QuarantineSource::Write,
        identity: identity.as_str(),
        object: &name_object(set, &note.key),
        reason,
        detail,
    };
    refusal.insert(conn).map(drop)
}

/// How many old writes were decided in one way for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct OutcomeCount {
    /// `rejected`, `translated` or `quarantined`.
    pub outcome: String,
    /// What the writes brought.
    pub reason: String,
    /// Writes, since the epoch was closed first.
    pub writes: u64,
}

/// What became of the old writes of a migration. What a trigger refused is not among them: a
/// refusal rolls its own trace back.
pub fn outcomes(conn: &Connection, migration: &str) -> Result<Vec<OutcomeCount>, DbError> {
    if !state::knows_quarantine(conn)? {
        return Ok(Vec::new());
    }
    let sql = "SELECT o.outcome, o.reason, sum(o.writes) FROM _dotfill_outcomes AS o \
               JOIN _dotfill_changes AS c ON c.n = o.change_n WHERE c.migration = ?1 \
               GROUP BY o.outcome, o.reason ORDER BY o.outcome, o.reason";
    conn.all("read what became of old writes", sql, [migration], |row| {
        Ok(OutcomeCount { outcome: row.get(0)?, reason: row.get(1)?, writes: row.get(2)? })
    })
}
