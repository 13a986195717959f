//! Compares the rows of a table with their copies in the shadow.

use rusqlite::{Connection, params_from_iter};

use super::plan::Rebuild;
use super::shadow::{Shadow, equal};
use crate::db::keys::given;
use crate::db::quote::{all, ident, list};
use crate::db::{self, Datum, DbError, KeyKind, Pick, Position, Range, Sql};

const WHAT: &str = "compare a table with its copy";

/// The limits of the comparison that runs under the lock of the swap.
const LAST_ROWS: u64 = 256;
const LAST_BYTES: i64 = 4 << 20;

impl Shadow {
    /// The condition that the copy `s` does not hold the values `q.v0, q.v1, ..`.
    fn differs(&self) -> String {
        let Rebuild { result, selection, .. } = &self.rebuild;
        let same = selection.columns.iter().enumerate().filter(|(at, _)| selection.is_compared(*at)).map(|(at, name)| {
            let column = format!("s.{}", ident(name));
            // The plus has the column's affinity applied to the value, as the copy has. SQLite chooses a rowid for NULL.
            let is_chosen = result.key_kind == KeyKind::Integer && result.key[0].name.eq_ignore_ascii_case(name);
            let chosen = if is_chosen { format!(" OR q.v{at} IS NULL") } else { String::new() };
            format!("({column} IS +q.v{at} COLLATE BINARY OR typeof({column}) = 'real' AND {column} IS CAST(q.v{at} AS REAL){chosen})")
        });
        format!(
            "NOT ({})",
            all([format!("s.{} IS NOT NULL", result.scan.terms[0].sql)].into_iter().chain(same))
        )
    }

    /// Compares the rows that are picked with their copies. Returns the keys of those that differ, each with whether it only
    /// breaks a foreign key.
    pub(super) fn compare(
        &self,
        conn: &Connection,
        pick: Pick<'_>,
    ) -> Result<Vec<(Position, bool)>, DbError> {
        let (shadow, mapped, target) =
            (self.name(), self.progress.table("mapped"), &self.rebuild.result.scan);
        let values = list((0..self.rebuild.selection.values.len()).map(|at| format!("v{at}")));
        let (keys, own) = (self.side.columns(), self.side.qualified("q").columns());
        let rows = format!(
            "WITH q({keys}, {values}) AS NOT MATERIALIZED ({})",
            self.select(&format!("{}, ", self.scan.columns()), pick) + &self.without_ignored()
        );
        let (copies, held, held_keys) = if self.keeps_rowids {
            (format!("LEFT JOIN {shadow} AS s ON s.{} = q.k1", target.columns()), &shadow, target)
        } else {
            let (by_source, by_target) = (
                equal(self.side.qualified("m"), self.side.qualified("q")),
                equal(target.qualified("s"), target.over('s').qualified("m")),
            );
            (
                format!(
                    "LEFT JOIN {mapped} AS m ON {by_source} LEFT JOIN {shadow} AS s ON {by_target}"
                ),
                &mapped,
                &self.side,
            )
        };
        let picked = if let Pick::Range(range) = pick {
            held_keys.within(range)
        } else {
            given(held_keys.terms.iter().map(|term| term.sql.clone()))
        };
        let (differs, is_orphan, bounds) =
            (self.differs(), self.is_orphan(conn), || params_from_iter(pick.parameters()));
        let sql = format!(
            "{rows} SELECT count(*) = (SELECT count(*) FROM {held} WHERE {picked}) AND total({differs} OR {is_orphan}) = 0 FROM q {copies}"
        );
        if conn.value(WHAT, &sql, bounds())? {
            return Ok(Vec::new());
        }
        let held_keys = held_keys.columns();
        let sql = format!(
            "{rows} SELECT NOT ({differs}), {own} FROM q {copies} WHERE {differs} OR {is_orphan} \
             UNION ALL SELECT 0, {held_keys} FROM {held} WHERE {picked} AND ({held_keys}) NOT IN (SELECT {keys} FROM q)"
        );
        conn.all(WHAT, &sql, bounds(), |row| {
            Ok((Position(db::cells(row)?.split_off(1)), row.get(0)?))
        })
    }

    /// Compares the newest rows of a table with BLOB columns again, and notes those that differ.
    ///
    /// A write through a BLOB handle fires no trigger. It usually fills the `zeroblob` of a row that was just inserted,
    /// and may commit after that row was copied.
    pub(super) fn note_blob_writes(&self, conn: &Connection) -> Result<(), DbError> {
        let source = &self.rebuild.source;
        if !super::plan::has_blobs(source) {
            return Ok(());
        }
        let stored = source.stored_columns().take(1000);
        let lengths = list(stored.map(|column| format!("octet_length({})", ident(&column.name))));
        let (rowid, table) = (source.scan.columns(), source.sql());
        let sql = format!("SELECT {rowid}, {lengths} FROM {table} ORDER BY 1 DESC LIMIT ?1");
        let (mut after, mut bytes) = (None, 0);
        for (mut row, count) in
            conn.all(WHAT, &sql, [LAST_ROWS + 1], db::cells)?.into_iter().zip(1..)
        {
            let length = |cell: &Datum| if let Datum::Integer(bytes) = cell { *bytes } else { 0 };
            bytes += row.split_off(1).iter().map(length).sum::<i64>();
            if count > LAST_ROWS || bytes > LAST_BYTES {
                after = Some(Position(row));
                break;
            }
        }
        let differing = self.compare(conn, Pick::Range(&Range::beyond(after)))?;
        differing.iter().try_for_each(|(key, _)| self.note(conn, key))
    }
}
