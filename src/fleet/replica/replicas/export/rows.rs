//! Reading managed values by key, each range in a snapshot that ends with it.

use rusqlite::Connection;

use crate::db::{Datum, DbError, Doing, Pick, Position, Range, is_row_error};
use crate::derived::kind::Subject;
use crate::derived::kind::deltas::{Exported, Ownership};

/// Reads rows of one change, whose table is walked by its key.
#[derive(Debug)]
pub(crate) struct ExportReader<'a> {
    conn: &'a Connection,
    subject: &'a Subject,
    ownership: Ownership,
}

impl<'a> ExportReader<'a> {
    /// Reads `subject` through `conn`. Of a set, `ownership` says only whether others' changes are noted: whose an add is
    /// can be told from the add.
    pub fn new(conn: &'a Connection, subject: &'a Subject, ownership: Ownership) -> Self {
        Self { conn, subject, ownership }
    }

    /// Reads a range as far as it fits into one block, in one snapshot. The second range is the rest,
    /// if there may be one. Where it is cut depends on its rows alone.
    pub fn read(&self, range: &Range) -> Result<(Exported, Option<Range>), DbError> {
        let _snapshot = self.conn.unchecked_transaction().doing("begin a snapshot")?;
        let rest = |left_at: Option<Position>| {
            let after = left_at.filter(|at| *at != range.through)?;
            Some(Range { after: Some(after), through: range.through.clone(), rows: 0 })
        };
        let (pick, mut found) = (Pick::Range(range), Exported::default());
        match self.ship(&self.statement(pick)?, pick, &mut found) {
            Err(DbError::Sql { source, .. }) if is_row_error(&source) => {}
            left_at => return Ok((found, rest(left_at?))),
        }
        // Some row's expression fails: whose its cell is cannot be told by the value.
        let mut found = Exported::default();
        for one in range.one_by_one(self.conn, self.subject.table())? {
            let pick = Pick::Range(&one);
            self.ship_one(&self.statement(pick)?, pick, &mut found)?;
            if found.is_full() {
                return Ok((found, rest(Some(one.through))));
            }
        }
        Ok((found, None))
    }

    /// Reads the rows with the first of these keys, as many as fit into one block, in one snapshot:
    /// [`Exported::passed`] of them.
    pub fn read_keys(&self, keys: &[Vec<Datum>]) -> Result<Exported, DbError> {
        let _snapshot = self.conn.unchecked_transaction().doing("begin a snapshot")?;
        let (sql, mut found) = (self.statement(Pick::One(&[]))?, Exported::default());
        for key in keys {
            let before = found.passed;
            self.ship_one(&sql, Pick::One(key), &mut found)?;
            found.missing += u64::from(found.passed == before);
            found.passed = before + 1;
            if found.is_full() {
                break;
            }
        }
        Ok(found)
    }

    /// Adds one row; one whose expression fails counts as a user's.
    fn ship_one(&self, sql: &str, pick: Pick<'_>, found: &mut Exported) -> Result<(), DbError> {
        match self.ship(sql, pick, found) {
            Err(DbError::Sql { source, .. }) if is_row_error(&source) => {
                found.user += 1;
                found.passed += 1;
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// Selects the rows of a range, or those of any one key; holds for this snapshot.
    fn statement(&self, pick: Pick<'_>) -> Result<String, DbError> {
        self.subject.require_ship(self.conn)?.export_sql(self.conn, self.ownership, pick)
    }

    /// Adds rows until there are enough: the position at which that was.
    fn ship(
        &self,
        sql: &str,
        pick: Pick<'_>,
        found: &mut Exported,
    ) -> Result<Option<Position>, DbError> {
        self.subject.require_ship(self.conn)?.export(self.conn, sql, pick, found)
    }
}
