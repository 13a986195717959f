//! Whose a cell is: the one place that says it. Every statement that has to know contains a condition of here.
//!
//! # A plain table
//! The notes of our triggers decide, each in the order in which it was made: an insert that brought a value, or a
//! later write that changed the cell, to NULL or the default too, makes it a user's; the cell of any other insert is
//! managed; and a row that gets another key takes its claim along. `write::drain` reads the notes, and keeps the keys
//! of users' cells in a side table. A row with a note that was not read yet is left to the drain.
//!
//! # A table of cr-sqlite
//! A cell without a clock row, or with one at version 0, is managed. So is one at version 1 that holds what an insert
//! leaves that does not name the column ([`Target::is_unwritten`]). Every other is a user's.
//!
//! A user who empties a cell for the first time writes version 1 too. Other cells of the row would often tell that it
//! was a user; but cr-sqlite drops such a record where the cell is empty at version 1 already, and that replica
//! derives a value. All replicas find the same only if none looks.
//!
//! - A managed cell that is filled keeps its clock row, with site, `db_version` and `seq`, at version 0: it may be the
//!   last record that the row exists, which replicas that were off still ask for.
//! - Where a full `crsql_commit_alter` may come, a filled cell without a clock row gets one at version, site and
//!   `db_version` 0. Nobody asks for it, every write of a user beats it, and the alter passes the cell over, which it
//!   would otherwise stamp at version 1, as if a user had written it.

use rusqlite::Connection;

use super::Target;
use crate::crdt::Layout;
use crate::crdt::crsqlite::CrTable;
use crate::db::keys::{has_row_key, row_keys};
use crate::db::quote::{list, text};
use crate::db::{DbError, Sql};
use crate::state::Strategy;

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
            (Strategy::Default, Layout::CrSqlite(cr)) => format!(" AND NOT {}", cr.claims(self)),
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
}

impl CrTable {
    /// The condition, over a row of the clock table, that it leaves its cell managed. `unwritten` is the condition that
    /// the cell looks as if nobody had written it.
    pub fn managed(&self, target: &Target, publishers: &[i64], unwritten: &str) -> String {
        let clock = &self.clock;
        let mut ways = vec![match target.strategy {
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
    /// noted any more: an empty cell is then what somebody has written.
    pub fn claims(&self, target: &Target) -> String {
        let claims = if self.published { "" } else { " AND col_version > 0" };
        format!(
            "EXISTS (SELECT 1 FROM {} WHERE key = {} AND col_name = {}{claims})",
            self.clock,
            self.key_of_row(&target.table),
            text(&target.column)
        )
    }

    /// The statement that has the filled cells of some rows stay managed, whatever alters the table. `rows` is what
    /// follows `FROM`, up to a condition.
    pub fn keep_managed(&self, column: &str, key: &str, rows: &str) -> String {
        let (clock, column) = (&self.clock, text(column));
        if self.alter_stamps {
            return format!(
                "INSERT INTO {clock} (key, col_name, col_version, db_version, site_id, seq) \
                 SELECT {key}, {column}, 0, 0, 0, 0 FROM {rows} \
                 ON CONFLICT (key, col_name) DO UPDATE SET col_version = 0 WHERE col_version <> 0"
            );
        }
        format!(
            "UPDATE {clock} SET col_version = 0 WHERE col_name = {column} AND col_version <> 0 \
             AND key IN (SELECT {key} FROM {rows})"
        )
    }

    /// The statements that give back what [`Self::keep_managed`] took, once the cells of some rows are empty again:
    /// rows that it added go, others are as their insert left them.
    pub fn give_back(&self, column: &str, key: &str, rows: &str) -> [String; 2] {
        let (clock, column) = (&self.clock, text(column));
        let which = format!(
            "col_name = {column} AND col_version = 0 AND key IN (SELECT {key} FROM {rows})"
        );
        [
            format!("DELETE FROM {clock} WHERE db_version = 0 AND {which}"),
            format!("UPDATE {clock} SET col_version = 1 WHERE {which}"),
        ]
    }
}
