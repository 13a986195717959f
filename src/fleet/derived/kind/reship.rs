//! The keys whose rows a chain of deltas has to have again, because they were derived again since it
//! began: added by every drain, read by whoever ships, forgotten once a segment is durable.

use rusqlite::{Connection, params_from_iter};

use crate::db::keys::{given, key_index, parameters, side_declarations, side_keys};
use crate::db::quote::list;
use crate::db::{Datum, DbError, Sql, Table, has_table};

/// The keys of one target.
#[derive(Debug)]
pub(crate) struct Reship {
    keys: usize,
    sql: ReshipSql,
}

impl Reship {
    /// The keys of change `n`, whose rows are told by the key of `table`.
    pub fn new(n: i64, table: &Table) -> Self {
        Self { keys: table.key.len(), sql: ReshipSql::new(n, table) }
    }

    /// The same, if a chain is fed with it.
    pub fn kept(conn: &Connection, n: i64, table: &Table) -> Result<Option<Self>, DbError> {
        Ok(Self::is_kept(conn, n)?.then(|| Self::new(n, table)))
    }

    /// Whether a chain is fed with change `n`.
    pub fn is_kept(conn: &Connection, n: i64) -> Result<bool, DbError> {
        has_table(conn, &format!("_dotfill_reship_{n}"))
    }

    /// The id of the last key that change `n` has here; 0 if there is none.
    pub fn last(conn: &Connection, n: i64) -> Result<i64, DbError> {
        let sql = format!("SELECT coalesce(max(id), 0) FROM _dotfill_reship_{n}");
        conn.value("look for the last row to ship again", &sql, [])
    }

    /// Adds a key, inside the caller's transaction. One that is there already moves to the end.
    pub fn add(&self, conn: &Connection, key: &[Datum]) -> Result<(), DbError> {
        let what = "remember a row to ship again";
        let id = Datum::Integer(conn.value(what, &self.sql.add, params_from_iter(key))?);
        let older = params_from_iter(key.iter().chain([&id]));
        conn.run(what, &self.sql.remove_older, older).map(drop)
    }

    /// At most `limit` keys after id `after`, in order, with their ids.
    pub fn after(
        &self,
        conn: &Connection,
        after: i64,
        limit: usize,
    ) -> Result<Vec<(i64, Vec<Datum>)>, DbError> {
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        conn.all("read the rows to ship again", &self.sql.select, [after, limit], |row| {
            let key = (1..=self.keys).map(|i| row.get(i)).collect::<Result<_, _>>()?;
            Ok((row.get(0)?, key))
        })
    }

    /// Forgets the keys up to id `last`, inside the caller's transaction.
    pub fn forget(&self, conn: &Connection, last: i64) -> Result<(), DbError> {
        conn.run("forget rows that were shipped again", &self.sql.remove, [last]).map(drop)
    }
}

/// The statements that create the table of keys whose rows are to be shipped again, if it is absent.
pub(crate) fn reship_schema(n: i64, table: &Table) -> String {
    let name = format!("_dotfill_reship_{n}");
    let keys = side_declarations(table, 'k');
    format!("CREATE TABLE IF NOT EXISTS {name} (id INTEGER PRIMARY KEY, {keys});\n")
        + &key_index(table, &name)
}

/// The statements of one change.
#[derive(Clone, Debug)]
pub(crate) struct ReshipSql {
    /// Adds a key (the parameters) with an id above all that ever were, and returns the id.
    pub add: String,
    /// Removes what was added for a key (the parameters) before an id (the last parameter).
    pub remove_older: String,
    /// Ids and keys after an id, in order, at most as many as the second parameter says.
    pub select: String,
    /// Removes the keys up to an id.
    pub remove: String,
}

impl ReshipSql {
    /// The statements for change `n`, whose rows are told by the key of `table`.
    pub fn new(n: i64, table: &Table) -> Self {
        let (reship, sides, count) =
            (format!("_dotfill_reship_{n}"), side_keys(table), table.key.len());
        let keys = list(sides.clone());
        Self {
            add: format!(
                "INSERT INTO {reship} (id, {keys}) SELECT 1 + max(\
                 coalesce((SELECT max(id) FROM {reship}), 0), \
                 coalesce((SELECT last_id FROM _dotfill_shipped WHERE migration = \
                 (SELECT migration FROM _dotfill_changes WHERE n = {n})), 0)), {} RETURNING id",
                parameters(count)
            ),
            remove_older: format!(
                "DELETE FROM {reship} WHERE {} AND id < ?{}",
                given(sides),
                count + 1
            ),
            select: format!("SELECT id, {keys} FROM {reship} WHERE id > ?1 ORDER BY id LIMIT ?2"),
            remove: format!("DELETE FROM {reship} WHERE id <= ?1"),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::derived::kind::column::plans::places;

    #[test]
    fn statements_seek() {
        for place in places() {
            let shipped = "CREATE TABLE IF NOT EXISTS _dotfill_shipped \
                           (migration TEXT PRIMARY KEY, last_id INTEGER);
                           CREATE TABLE IF NOT EXISTS _dotfill_changes \
                           (n INTEGER PRIMARY KEY, migration TEXT)";
            place.conn.execute_batch(shipped).expect("a table");
            let (n, table) = (place.target.n, &place.target.table);
            place.conn.execute_batch(&reship_schema(n, table)).expect("a side table");
            let sql = ReshipSql::new(n, table);
            for sql in [&sql.add, &sql.remove_older, &sql.remove] {
                place.assert_seeks(sql);
            }
            place.assert_takes_the_first(&sql.select);
        }
    }
}
