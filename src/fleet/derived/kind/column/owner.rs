//! Whose a cell is: the one place that says it. Every statement that has to know contains a condition of here.
//!
//! # A plain table
//! The notes of our triggers decide, each in the order in which it was made: an insert that brought a value, or a
//! later write that changed the cell, to NULL or the default too, makes it a user's; the cell of any other insert is
//! managed; and a row that gets another key takes its claim along. The drain reads the notes, and keeps the keys
//! of users' cells in a side table. A row with a note that was not read yet is left to the drain.
//!
//! # A table of cr-sqlite
//! A cell without a clock row, or with one at version 0, is managed. So is one at version 1 that holds what an insert
//! leaves that does not name the column ([`Target::is_unwritten`]). Every other is a user's.
//!
//! The triggers of [`super::rule`] keep every write of a user above version 1, and managed cells at
//! or below it. The table of users' keys only repeats the clock rows; `recreated.rs` has the case in which it lags.
//!
//! - A managed cell that is derived keeps its clock row, at version 0: see [`CrTable::lower`].
//! - Where a full `crsql_commit_alter` may come, a filled cell without a clock row gets one at version, site and
//!   `db_version` 0. Nobody asks for it, every write of a user beats it, and the alter passes the cell over, which it
//!   would otherwise stamp at version 1, as if a user had written it.

use std::collections::HashMap;

use rusqlite::{Connection, params_from_iter};

use super::Target;
use super::drain::{Cells, on_key};
use crate::db::crdt::Layout;
use crate::db::crdt::crsqlite::{CrTable, Publisher};
use crate::db::keys::{has_row_key, row_keys};
use crate::db::quote::{list, text};
use crate::db::{Datum, DbError, Doing, Sql, encoded};
use crate::derived::kind::column::notes::NoteKind;
use crate::derived::kind::deltas::Ownership;
use crate::job::error::Result;
use crate::job::state::Strategy;

/// Which side tables hold anything, and so must be looked at for each row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Filter {
    /// Keys are noted and not yet drained: such a row is left to the drain.
    pub dirty: bool,
    /// Users' cells are known: such a row is left alone.
    pub user: bool,
}

impl Filter {
    /// Both of them.
    pub const ALL: Self = Self { dirty: true, user: true };

    /// Which of them hold anything right now.
    pub fn now(conn: &Connection, target: &Target) -> Result<Self, DbError> {
        let any = |table: String| {
            conn.value("look for dirty rows", &format!("SELECT EXISTS (SELECT 1 FROM {table})"), [])
        };
        Ok(Self { dirty: any(target.dirty_table())?, user: any(target.user_table())? })
    }
}

impl Target {
    /// The condition, after an AND, that a row of the table is managed and not noted. If values are defaults nothing
    /// is noted: the clock rows tell whose a cell is, and in a plain table a cell that differs is a user's.
    pub fn unclaimed(&self, filter: Filter) -> String {
        let mut sql = match (self.strategy, &self.layout) {
            (Strategy::Default, Layout::Plain) => " AND 0".to_owned(),
            (Strategy::Default, Layout::CrSqlite(cr)) => {
                format!(" AND NOT {}", self.claimed_by_clock_sql(cr))
            }
            (Strategy::Generated | Strategy::Derive | Strategy::Replicate, _) => String::new(),
        };
        let absent = |side: &str| {
            format!("NOT EXISTS (SELECT 1 FROM {side} WHERE {})", has_row_key(side, &self.table))
        };
        if filter.user {
            let keys = self.table.key.iter().zip(row_keys(&self.table));
            let shared = keys.filter(|(key, _)| self.table.may_be_null(&key.name));
            let shared: Vec<String> = shared.map(|(_, sql)| format!("{sql} IS NULL")).collect();
            let absent = absent(&self.user_table());
            sql = if shared.is_empty() || !self.layout.is_plain() {
                format!("{sql} AND {absent}")
            } else {
                // Rows may share a key that holds a NULL: which of them a user wrote is told by what they hold.
                let cell = format!("{}.{}", self.table.sql(), self.column_sql());
                let cell = self.is_unwritten(&cell);
                format!("{sql} AND ({absent} OR {cell} AND ({}))", shared.join(" OR "))
            };
        }
        if filter.dirty {
            sql = format!("{sql} AND {}", absent(&self.dirty_table()));
        }
        sql
    }

    /// The condition that a cell is empty and that this has no meaning of its own: if no note and
    /// no clock row tells otherwise, nobody has written it.
    pub fn is_unwritten(&self, cell: &str) -> String {
        match &self.default {
            Some(_) if self.fill_default && self.fill_null => self.is_empty(cell),
            Some(_) if self.fill_default => self.holds_default(cell),
            _ if self.fill_null => format!("{cell} IS NULL"),
            // No word, which a column might be called.
            _ => "0".to_owned(),
        }
    }

    /// As [`Self::is_unwritten`], for a value.
    pub fn is_unwritten_value(&self, cell: &Datum) -> bool {
        if *cell == Datum::Null {
            self.fill_null
        } else {
            self.fill_default && self.is_empty_value(cell)
        }
    }

    /// Whether every cell of a plain table is recomputed, whatever it holds.
    pub fn recomputes_all(&self) -> bool {
        self.overwrite && self.filter.is_none() && self.layout.is_plain()
    }

    /// The condition that a cell of a plain table is a user's when the migration begins. Where every
    /// row is recomputed, these are the cells of rows that the file does not choose.
    pub fn is_users(&self) -> String {
        let written = format!("NOT ({})", self.is_unwritten(&self.column_sql()));
        match &self.filter {
            _ if self.recomputes_all() => "0".to_owned(),
            Some(filter) if self.overwrite => {
                format!("{written} AND CASE WHEN (\n{filter}\n) THEN 0 ELSE 1 END")
            }
            _ => written,
        }
    }

    /// The condition that a cell of a plain table is a user's after our triggers were gone for a while: it
    /// differs from the derived value. If sources are followed, a dirty row is left to its notes: what it holds is
    /// older than its source.
    pub fn was_written_unnoticed(&self) -> String {
        let dirty = self.dirty_table();
        let is_outdated = if self.sources.is_empty() {
            "0".to_owned()
        } else {
            format!("EXISTS (SELECT 1 FROM {dirty} WHERE {})", has_row_key(&dirty, &self.table))
        };
        format!(
            "NOT ({}) AND NOT {is_outdated} AND {}",
            self.is_unwritten(&self.column_sql()),
            self.differs_from(&self.derived())
        )
    }

    /// The condition that a cell is a user's before the migration has begun, in a table of either layout.
    pub fn is_users_before(&self, conn: &Connection, migration: &str) -> Result<String, DbError> {
        let cr = match &self.layout {
            _ if self.table.column(&self.column).is_none() => return Ok("0".to_owned()),
            Layout::Plain => return Ok(format!("({})", self.is_users())),
            Layout::CrSqlite(cr) => cr,
        };
        let publishers = Publisher::ordinals(conn, migration)?;
        let unwritten = self.is_unwritten(&format!("{}.{}", self.table.sql(), self.column_sql()));
        Ok(format!(
            "EXISTS (SELECT 1 FROM {} WHERE key = {} AND col_name = {} AND NOT {})",
            cr.clock,
            cr.key_of_row(&self.table),
            text(&self.column),
            self.managed_clock_sql(cr, &publishers, &unwritten)
        ))
    }

    /// The code of a row's `Verdict` in an export.
    pub fn verdict(&self, ownership: Ownership, filter: Filter) -> String {
        let side = |table: &str| {
            format!("EXISTS (SELECT 1 FROM {table} WHERE {})", has_row_key(table, &self.table))
        };
        let empty = self.is_empty(&self.column_sql());
        let differs = self.differs_from(&self.derived());
        let cases = match (ownership, self.layout.crsqlite()) {
            (Ownership::Marks { nulls }, _) => [
                filter.dirty.then(|| format!("{} THEN 2", side(&self.dirty_table()))),
                filter.user.then(|| {
                    let (user, is_recreated) = (self.user_table(), self.is_recreated());
                    let row = format!("{user} WHERE {}", has_row_key(&user, &self.table));
                    format!("{} THEN (SELECT iif({is_recreated}, 2, 1) FROM {row})", side(&user))
                }),
                (!nulls).then(|| format!("{empty} THEN 3")),
            ],
            (Ownership::Clock { derived }, Some(cr)) => {
                let underived = if derived { &differs } else { "1" };
                let claims = format!("{} THEN 1", self.claimed_by_clock_sql(cr));
                [Some(claims), Some(format!("{empty} AND {underived} THEN 3")), None]
            }
            (Ownership::Value | Ownership::Clock { .. }, _) => {
                [Some(format!("{differs} THEN 1")), None, None]
            }
        };
        let cases: String = cases.iter().flatten().map(|case| format!(" WHEN {case}")).collect();
        if cases.is_empty() { "NULL".to_owned() } else { format!("CASE{cases} END") }
    }
}

impl Target {
    /// The condition, over a row of the clock table, that it leaves its cell managed. `unwritten` is the condition that
    /// the cell looks as if nobody had written it.
    pub(crate) fn managed_clock_sql(
        &self,
        cr: &CrTable,
        publishers: &[i64],
        unwritten: &str,
    ) -> String {
        let clock = &cr.clock;
        let mut ways = vec![match self.strategy {
            // What a merge has left in a row that came back would be published: no tie may decide it.
            Strategy::Replicate => {
                format!("{clock}.col_version = 0 AND ({clock}.db_version = 0 OR {unwritten})")
            }
            Strategy::Generated | Strategy::Default | Strategy::Derive => {
                format!("{clock}.col_version = 0")
            }
        }];
        if !publishers.is_empty() {
            let sites = list(publishers.iter().map(i64::to_string));
            let site = format!("coalesce({clock}.site_id, 0)");
            ways.push(format!("{clock}.col_version <= 1 AND {site} IN ({sites})"));
        }
        ways.push(format!("{clock}.col_version = 1 AND {unwritten}"));
        format!("({})", ways.join(" OR "))
    }

    /// The condition, over a row of the table, that its cell has a clock row which makes it a user's, once nothing is
    /// noted any more: an empty cell is then what somebody has written, unless it [may still be filled](Self::is_fed).
    pub(crate) fn claimed_by_clock_sql(&self, cr: &CrTable) -> String {
        let claims = if cr.published {
            String::new()
        } else if self.is_fed {
            let unwritten =
                self.is_unwritten(&format!("{}.{}", self.table.sql(), self.column_sql()));
            format!(" AND NOT {}", self.managed_clock_sql(cr, &[], &unwritten))
        } else {
            " AND col_version > 0".to_owned()
        };
        format!(
            "EXISTS (SELECT 1 FROM {} WHERE key = {} AND col_name = {}{claims})",
            cr.clock,
            cr.key_of_row(&self.table),
            text(&self.column)
        )
    }

    /// The condition, over rows of both tables of cr-sqlite, that the cell is unwritten.
    pub(crate) fn unwritten_clock_sql(&self, cr: &CrTable) -> String {
        format!(
            "NOT EXISTS (SELECT 1 FROM {} WHERE {} AND NOT ({}))",
            self.table.sql(),
            self.table.has_key_of(&self.table.sql(), &self.table.keys_of(&cr.pks)),
            self.is_unwritten(&self.column_sql())
        )
    }
}

/// Whose a cell is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cell {
    /// Managed; nobody has written it since it was filled.
    Managed,
    /// Managed, and its clock row is one of version 1, which a value would make a user's.
    Inserted,
    /// A user's.
    User,
}

/// What the notes of a batch say, in the end, of the row that has a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Nothing: the table of users' keys says it.
    Known,
    /// The cell is a user's.
    User,
    /// The cell is ours.
    Ours,
    /// The row that had the key has another one now.
    Gone,
}

/// The keys of a batch of notes.
#[derive(Debug, Default)]
pub(crate) struct Noted {
    /// The id of the last note, if there was one.
    pub last: Option<i64>,
    /// Each key once, in the order of its first note, with what the notes say of it.
    pub keys: Vec<(Vec<Datum>, Claim)>,
    slots: HashMap<Vec<u8>, usize>,
}

impl Noted {
    fn claim(&mut self, key: Vec<Datum>) -> &mut Claim {
        let slot = *self.slots.entry(encoded(&key)).or_insert_with(|| {
            self.keys.push((key, Claim::Known));
            self.keys.len() - 1
        });
        &mut self.keys[slot].1
    }
}

impl Cells<'_> {
    /// The first notes, as what they say of each key.
    #[doc(hidden, alias = "internal")]
    pub fn take(&self, conn: &Connection, limit: u64) -> Result<Noted, DbError> {
        let what = "read the dirty rows";
        let keys = self.target.table.key.len();
        let mut statement = conn.prepare_cached(&self.sql.take).doing(what)?;
        let mut rows = statement.query([limit.cast_signed()]).doing(what)?;
        let mut noted = Noted::default();
        while let Some(row) = rows.next().doing(what)? {
            let columns = |from: usize| {
                (from..from + keys).map(|i| row.get(i)).collect::<rusqlite::Result<Vec<Datum>>>()
            };
            noted.last = Some(row.get(0).doing(what)?);
            let key = columns(2).doing(what)?;
            match NoteKind::from_code(row.get(1).doing(what)?) {
                Some(NoteKind::Insert { unwritten: true }) => {
                    let shared = key.contains(&Datum::Null);
                    let claim = noted.claim(key);
                    *claim = if shared { *claim } else { Claim::Ours };
                }
                Some(NoteKind::Insert { unwritten: false } | NoteKind::Target { same: false }) => {
                    *noted.claim(key) = Claim::User;
                }
                Some(NoteKind::Key) => {
                    self.take_move(conn, &mut noted, columns(2 + keys).doing(what)?, key)?;
                }
                Some(NoteKind::Source | NoteKind::Target { same: true } | NoteKind::SameValue)
                | None => {
                    noted.claim(key);
                }
            }
        }
        Ok(noted)
    }

    /// A row went from key `old` to key `new`, and its claim with it.
    fn take_move(
        &self,
        conn: &Connection,
        noted: &mut Noted,
        old: Vec<Datum>,
        new: Vec<Datum>,
    ) -> Result<(), DbError> {
        if encoded(&old) == encoded(&new) {
            noted.claim(new);
            return Ok(());
        }
        let claim = match *noted.claim(old.clone()) {
            Claim::Known if self.clock.is_some() => Claim::Known,
            Claim::Known if self.is_user(conn, &old)? => Claim::User,
            Claim::Known | Claim::Gone => Claim::Ours,
            known @ (Claim::User | Claim::Ours) => known,
        };
        // A key that holds a NULL may be shared: the rows that still have it keep their claim.
        if !old.contains(&Datum::Null) {
            *noted.claim(old) = Claim::Gone;
        }
        *noted.claim(new) = claim;
        Ok(())
    }

    /// Whose a dirty cell is; `find` is the statement of [`super::clock::ClockSql::find`].
    pub fn owner(
        &self,
        (conn, find): (&Connection, &str),
        key: &[Datum],
        claim: Claim,
        cell: &Datum,
    ) -> Result<Cell, DbError> {
        if self.clock.is_some() {
            let found: Option<(i64, bool)> =
                conn.first("read a clock row", find, params_from_iter(key), |row| row.try_into())?;
            return Ok(match found {
                None | Some((0, true)) => Cell::Managed,
                Some((_, true)) => Cell::Inserted,
                Some((_, false)) => Cell::User,
            });
        }
        let user = match claim {
            Claim::User => true,
            Claim::Known => self.is_user(conn, key)?,
            Claim::Ours | Claim::Gone => false,
        };
        // Which of the rows that share a key a user wrote is told by what they hold.
        let shared = key.contains(&Datum::Null);
        let ours = !user || shared && self.target.is_unwritten_value(cell);
        Ok(if ours { Cell::Managed } else { Cell::User })
    }

    pub(crate) fn is_user(&self, conn: &Connection, key: &[Datum]) -> Result<bool, DbError> {
        conn.has("look for a user-owned cell", &self.sql.is_user, params_from_iter(key))
    }

    /// A row that got another key may have slipped past the seeder.
    pub(crate) fn settle_in(&self, conn: &Connection, limit: u64) -> Result<u64> {
        let noted = self.take(conn, limit)?;
        let Some(last) = noted.last else { return Ok(0) };
        for (key, claim) in &noted.keys {
            let held = match conn.has("look at a dirty row", &self.sql.held, params_from_iter(key))
            {
                // The row's condition fails: the fill tells it.
                Err(error) if error.is_row_error() => false,
                held => held?,
            };
            let user = match claim {
                Claim::User => true,
                Claim::Known => held || self.is_user(conn, key)?,
                Claim::Ours | Claim::Gone => held,
            };
            on_key(conn, if user { &self.sql.add_user } else { &self.sql.remove_user }, key)?;
        }
        Ok(conn.run("remove the marks of derived rows", &self.sql.remove, [last])?)
    }

    /// Brings the table of users' keys up to the notes. Removes first: two keys that differ may be equal under their
    /// collation.
    pub fn keep_claims(
        &self,
        conn: &Connection,
        keys: &[(Vec<Datum>, Claim)],
    ) -> Result<(), DbError> {
        for (key, claim) in keys {
            if matches!(claim, Claim::Ours | Claim::Gone) {
                on_key(conn, &self.sql.remove_user, key)?;
            }
        }
        let users = keys.iter().filter(|(_, claim)| *claim == Claim::User);
        users.into_iter().try_for_each(|(key, _)| on_key(conn, &self.sql.add_user, key))
    }
}
