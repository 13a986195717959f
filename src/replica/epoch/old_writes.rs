//! What becomes of writes of the old form that arrived by replication in a closed epoch.
//!
//! # Definitions
//! An element of such a write is *known* if the object has an add with its migration dot, *removed* if that
//! dot is in the table of removes or the add was deleted, else *new*.
//!
//! # Operations
//! While other replicas may still accept old writes, nothing is decided. A plain replica that accepts them
//! ships what it derives: that is taken back, until the text that it was derived from is decided. Then, for
//! each note, in order:
//! 1. What every replica had when the epoch was closed counts: the object has the migrated adds of that text.
//! 2. If the object is gone, its clockless migrated adds go too, as in an open epoch. If it was deleted, what
//!    stands of its set is removed. What a trigger has removed during a merge is published.
//! 3. The policy decides what is new. `translate` adds the migrated add, clockless. `reject` and `quarantine`
//!    publish the dot into the removes, so that replicas that derived it agree; an operator may add the
//!    element again, with another dot. A replica that joined late may lack what others have, so it publishes
//!    no removes. `reject` lists every write in quarantine, `quarantine` those with something that waits, and
//!    every policy lists what is malformed.
//! 4. Clockless migrated adds that the source *as it is now* does not hold are published, because a replica
//!    that sees only this source can no longer derive them.
//!
//! # Publishing
//! A table of the new form has nothing but its key, so a row is published by its sentinel (`'-1'`) alone, at
//! version 1: a sentinel at 0 does not merge, and a user who adds the same row writes the same version. It
//! belongs to the publisher site, which has one version per transaction, with `seq` from 0. A row with a clock
//! row is left as it is: it was published already, is a user's, or was deleted. In plain tables a row is only
//! inserted: whatever replicates them sees it like any other.
//!
//! # Invariants
//! Notes, the rows that they lead to, quarantine and counters change in one transaction of the caller.
//! Deciding the same write twice, here or on several replicas, gives the same rows: dots are derived, and a
//! quarantine row is known by object and source.

use rusqlite::{Connection, params_from_iter};
use serde::Serialize;
use serde_json::{Value, json};

use super::parameters;
use crate::db::crdt::crsqlite::{CrTable, Publisher};
use crate::db::crdt::environment;
use crate::db::keys::same;
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Doing, Sql, encode, has_table, rows_of, to_json};
use crate::derived::kind::Kind;
use crate::derived::kind::reship::Reship;
use crate::derived::kind::set::OldForm;
use crate::derived::kind::set::elements::{Element, Elements};
use crate::derived::kind::set::epoch::{GONE, SHIPPED, WRITTEN};
use crate::derived::kind::set::mode::{EpochSet, add_columns};
use crate::derived::kind::set::sql::SetStore;
use crate::derived::kind::set::write::Difference;
use crate::exchange::digest::dot::{Dot, DotDeriver};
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
pub(crate) fn old_write_count(conn: &Connection, n: i64) -> Result<u64, DbError> {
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

/// The statements that publish a row of a table of the new form, whose columns are the parameters: one that
/// inserts it, one that gives it a key number, and one that finds its clock row or makes that. The last one has
/// further parameters: version, site and `seq`.
pub(super) fn record_sql(table: &str, columns: &[String]) -> [String; 4] {
    let CrTable { clock, pks, .. } = CrTable::named(table);
    let (names, n) = (list(columns.iter().cloned()), columns.len());
    let (row, is_row) = (list(parameters(n)), same(columns, &parameters(n)));
    let key = format!("(SELECT __crsql_key FROM {pks} WHERE {is_row})");
    let [version, site, seq] = [n + 1, n + 2, n + 3];
    [
        format!("INSERT INTO {} ({names}) VALUES ({row}) ON CONFLICT DO NOTHING", ident(table)),
        format!("INSERT OR IGNORE INTO {pks} ({names}) VALUES ({row})"),
        format!("SELECT 1 FROM {clock} WHERE key = {key}"),
        format!(
            "INSERT INTO {clock} (key, col_name, col_version, db_version, site_id, seq, ts) \
             VALUES ({key}, '-1', 1, ?{version}, ?{site}, ?{seq}, '0')"
        ),
    ]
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
}

impl Take {
    /// What follows FROM.
    fn notes(self, set: &EpochSet) -> String {
        let condition = match self {
            Self::Shipped => "written = 2",
            Self::Counted => "counts",
            Self::Rest => "true",
        };
        format!("{} WHERE {condition}", set.side("oldwrite"))
    }

    /// How many notes there are to take.
    pub fn left(self, conn: &Connection, set: &EpochSet) -> Result<u64, DbError> {
        if !has_table(conn, &set.side("oldwrite"))? {
            return Ok(0);
        }
        let sql = format!("SELECT count(*) FROM {}", self.notes(set));
        conn.value("count old writes", &sql, [])
    }

    /// Decides at most `limit` notes. The caller holds a write transaction, in which triggers do
    /// not fire. Ends before a note that would have to publish something that is only owed.
    pub fn decide(self, conn: &Connection, set: &EpochSet, limit: u64) -> Result<Settled> {
        let (what, target) = ("decide an old write", &set.target);
        let notes = format!(
            "SELECT rowid, written, source, {} FROM {} ORDER BY rowid LIMIT ?1",
            list(target.side_keys()),
            self.notes(set)
        );
        let notes = conn.all(what, &notes, [limit], |row| {
            let key = (3..3 + target.table.key.len()).map(|i| row.get(i)).collect::<Result<_, _>>();
            Ok(Note { id: row.get(0)?, why: row.get(1)?, source: row.get(2)?, key: key? })
        })?;
        let forget = format!("DELETE FROM {} WHERE rowid = ?1", set.side("oldwrite"));
        let reship = Reship::kept(conn, target.n, &target.table)?;
        let mut decider = Decider::new(conn, set)?;
        for note in notes {
            conn.execute_batch("SAVEPOINT dotfill_decide").doing(what)?;
            if !note.key.contains(&Datum::Null) {
                let elements = decider.one(self, &note)?;
                if !decider.done.owed.is_empty() {
                    let back = "ROLLBACK TO dotfill_decide; RELEASE dotfill_decide";
                    conn.execute_batch(back).doing(what)?;
                    break;
                }
                decider.done.elements += elements;
                if let Some(reship) = &reship {
                    reship.add(conn, &note.key)?;
                }
            }
            conn.run(what, &forget, [note.id])?;
            conn.execute_batch("RELEASE dotfill_decide").doing(what)?;
            decider.done.notes += 1;
        }
        Ok(decider.done)
    }
}

/// One note.
struct Note {
    id: i64,
    /// Why it was noted.
    why: u8,
    source: Datum,
    key: Vec<Datum>,
}

/// Decides notes of one set, and publishes rows, in one write transaction.
pub(super) struct Decider<'s> {
    conn: &'s Connection,
    set: &'s EpochSet,
    store: SetStore<'s>,
    /// False beside an agent of Corrosion, which would not send on what another site has published:
    /// there it is owed.
    pub can_write: bool,
    publisher: Option<Publisher>,
    done: Settled,
}

impl<'s> Decider<'s> {
    pub fn new(conn: &'s Connection, set: &'s EpochSet) -> Result<Self, DbError> {
        let (can_write, done) = (!environment(conn)?.corrosion, Settled::default());
        Ok(Self { conn, set, store: SetStore::new(&set.target), can_write, publisher: None, done })
    }

    /// Publishes an add. False if it was published before.
    pub fn add(&mut self, key: &[Datum], element: &Datum, dot: Dot) -> Result<bool, DbError> {
        let target = &self.set.target;
        let row = [key, &[element.clone(), dot.into()]].concat();
        self.publish(&target.adds, &add_columns(target), &row)
    }

    /// Publishes a remove.
    fn remove(&mut self, dot: Datum) -> Result<(), DbError> {
        self.publish(&self.set.target.removes, &["dot".to_owned()], &[dot]).map(drop)
    }

    fn publish(&mut self, table: &str, columns: &[String], row: &[Datum]) -> Result<bool, DbError> {
        let (what, conn) = ("publish a row of the new form", self.conn);
        let [insert, create_key, find, sentinel] = record_sql(table, columns);
        if !self.set.target.is_replicated() {
            return Ok(conn.run(what, &insert, params_from_iter(row))? > 0);
        }
        if conn.has(what, &find, params_from_iter(row))? {
            return Ok(false);
        }
        if !self.can_write {
            // A row that stands here without a record gets one only if it is made again.
            let (table, columns) = (ident(table), list(columns.iter().cloned()));
            let values = list(row.iter().map(ToString::to_string));
            self.done.owed.push(format!("DELETE FROM {table} WHERE ({columns}) = ({values})"));
            self.done.owed.push(format!("INSERT INTO {table} ({columns}) VALUES ({values})"));
            return Ok(true);
        }
        conn.run(what, &insert, params_from_iter(row))?;
        conn.run(what, &create_key, params_from_iter(row))?;
        let Publisher { db_version, ordinal } = match self.publisher {
            Some(publisher) => publisher,
            None => *self.publisher.insert(Publisher::advance(conn, &self.set.migration)?),
        };
        let rest = [db_version, ordinal, self.done.records.cast_signed()].map(Datum::Integer);
        conn.run(what, &sentinel, params_from_iter(row.iter().chain(&rest)))?;
        self.done.records += 1;
        Ok(true)
    }

    /// Decides one note; returns how many new elements it brought.
    fn one(&mut self, take: Take, note: &Note) -> Result<u64> {
        let (conn, key) = (self.conn, &note.key);
        let mut dots = self.set.target.dots.clone();
        if note.why == SHIPPED {
            for (element, dot) in self.store.ours_of(conn, &mut dots, key)? {
                if note.source == dot.into() {
                    self.store.delete(conn, key, &element, dot)?;
                }
            }
            return Ok(0);
        }
        let now = self.store.one_object(conn, key, |elements| {
            Ok::<_, RunError>(elements.sound.iter().map(Element::to_datum).collect::<Vec<_>>())
        })?;
        let adds = self.store.adds(conn, key)?.into_iter();
        let adds: Vec<Datum> = adds.map(|(_, dot)| dot).collect();
        if let (Some(now), Take::Counted) = (&now, take) {
            self.count(note, now, &adds)?;
            return Ok(0);
        }
        for dot in &adds {
            if (now.is_none() && note.why == GONE) || self.is_removed(dot)? {
                self.remove(dot.clone())?;
            }
        }
        let new = match &now {
            Some(_) if note.why == WRITTEN => self.written(note, &adds, &mut dots)?,
            _ => 0,
        };
        for (element, dot) in self.store.ours_of(conn, &mut dots, key)? {
            match &now {
                None => self.store.delete(conn, key, &element, dot)?,
                Some(now) if !now.contains(&element) => drop(self.add(key, &element, dot)?),
                Some(_) => {}
            }
        }
        Ok(new)
    }

    fn is_removed(&self, dot: &Datum) -> Result<bool, DbError> {
        let sql = format!("SELECT 1 FROM {} WHERE dot = ?1", ident(&self.set.target.removes));
        self.conn.has("look for a remove", &sql, [dot])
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

    /// Gives the object the migrated adds of what was written, as in an open epoch.
    fn count(&self, note: &Note, now: &[Datum], adds: &[Datum]) -> Result<(), DbError> {
        let (conn, target) = (self.conn, &self.set.target);
        let want = match &target.old {
            OldForm::Column { .. } if note.why == WRITTEN => {
                self.elements(note).sound.iter().map(Element::to_datum).collect()
            }
            _ => now.to_vec(),
        };
        if target.is_replicated() {
            // A trigger removed these because the object was made again, before this replica knew that others
            // accept old writes.
            let [_, _, published, _] = record_sql(&target.removes, &["dot".to_owned()]);
            let delete = format!("DELETE FROM {} WHERE dot = ?1", ident(&target.removes));
            for dot in adds {
                if !conn.has("look for a remove", &published, [dot])? {
                    conn.run("take a remove back", &delete, [dot])?;
                }
            }
        }
        self.store.set(conn, &note.key, &self.store.difference(conn, &note.key, want)?).map(drop)
    }

    /// Decides the elements of a write, counts it, and lists it in quarantine if somebody has to
    /// know of it.
    fn written(&mut self, note: &Note, adds: &[Datum], dots: &mut DotDeriver) -> Result<u64> {
        let (conn, set) = (self.conn, self.set);
        let elements = self.elements(note);
        dots.object(note.key.iter().map(Datum::as_ref));
        let (mut new, mut known, mut gone) = (Vec::new(), Vec::new(), Vec::new());
        for element in &elements.sound {
            let (dot, element) = (dots.element(element.as_ref()), element.to_datum());
            let shown = to_json(&element);
            let is_removed = self.is_removed(&dot.into())?;
            if !is_removed && adds.contains(&dot.into()) {
                known.push(shown);
            } else if is_removed
                || self.store.is_clocked(conn, &note.key, (element.as_ref(), dot))?
            {
                gone.push(shown);
            } else {
                new.push(shown);
                if set.old_writes == OldWrites::Translate {
                    let missing = vec![(element, dot)];
                    self.store.set(
                        conn,
                        &note.key,
                        &Difference { surplus: Vec::new(), missing },
                    )?;
                } else if !set.mode.is_late {
                    self.remove(dot.into())?;
                }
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
            let detail = json!({
                "source": to_json(&note.source), "policy": set.old_writes.as_str(), "new": new,
                "removed": gone, "known": known, "flaws": flaws, "action": action,
            });
            list_write(conn, set, note, reason, &detail)?;
        }
        Ok(new.len() as u64)
    }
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
    let identity = blake3::hash(&identity).to_hex();
    let key: Vec<Value> = note.key.iter().map(to_json).collect();
    let refusal = Refusal {
        migration: Some(&set.migration),
        change_n: Some(set.target.n),
        source: QuarantineSource::Write,
        identity: identity.as_str(),
        object: &json!({ "table": set.target.table.name, "key": key }),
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
pub(crate) fn outcomes(conn: &Connection, migration: &str) -> Result<Vec<OutcomeCount>, DbError> {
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
