//! Finds the statements whose rows compete for a unique key.
//!
//! A conflict clause decides between such rows by their order, or adds them up. So none of them may be stored late, and a
//! row of the target is incomplete until the statement ends.

use rusqlite::Connection;

use super::order::assigns_ids;
use super::{Batched, Verb};
use crate::db::quote::ident;
use crate::db::replace::{Collisions, UniqueKey};
use crate::db::{self, Affinity, DbError, KeyKind, Table};
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::select::{ColumnName, Select, normalize};

impl Batched {
    /// Whether a row that collides with another one may be no error.
    pub fn resolves_conflicts(&self) -> bool {
        matches!(self.clauses.conflict.as_deref(), Some("IGNORE" | "REPLACE"))
            || matches!(&self.clauses.body, Body::Insert { upsert, .. } if !upsert.is_empty())
            || self.target.as_ref().is_some_and(|table| table.resolves_conflicts)
    }
}

/// See [`Batched::rows_compete`].
pub(super) fn exist(batched: &Batched, scratch: &Connection) -> Result<bool, DbError> {
    let Some(target) = batched.target.as_ref().filter(|_| batched.resolves_conflicts()) else {
        return Ok(false);
    };
    let Body::Insert { columns, select, .. } = &batched.clauses.body else {
        let unique = Collisions::all(scratch, target)?;
        let sets_key = batched.query.sets.iter().any(|name| unique.columns().contains(name));
        return Ok(batched.verb == Verb::Update && (sets_key || batched.moves_rows()));
    };
    let written = batched.written_columns();
    let gives_rowid = match target.key_kind {
        KeyKind::Integer => !assigns_ids(target, columns, select),
        KeyKind::Rowid | KeyKind::WithoutRowid => {
            written.iter().any(|name| target.column(name).is_none())
        }
    };
    let mut keys = UniqueKey::all(scratch, target)?;
    keys.retain(|key| gives_rowid || !key.is_rowid);
    if keys.is_empty() {
        return Ok(false);
    }
    let rows = Select::parse(select).filter(|_| !batched.looks_up_in_upsert());
    let Some(rows) = rows.map(|select| Rows::of(scratch, batched, &select)).transpose()? else {
        return Ok(true);
    };
    Ok(!keys.iter().all(|key| rows.differ_in(target, key, &written)))
}

/// The rows of the `SELECT` of an `INSERT`.
struct Rows {
    /// The table of its first source, with its alias.
    first: Option<(Table, String)>,
    /// The expression of each result column, as far as they are known.
    values: Vec<String>,
    /// Lists of expressions with their collations. Two rows that may be stored at different times differ in each list.
    distinct_by: Vec<Vec<(String, String)>>,
}

impl Rows {
    fn of(scratch: &Connection, batched: &Batched, select: &Select) -> Result<Self, DbError> {
        let source = &select.sources[0];
        let is_table = db::relation(scratch, &source.name)?
            .is_some_and(|[kind, ..]| kind == "table")
            && !batched.clauses.with_names.contains(&source.name);
        let table = is_table.then(|| Table::read_to_index(scratch, &source.name).ok()).flatten();
        let mut values = Vec::new();
        for output in select.outputs() {
            match (output.star(), &table) {
                (None, _) => values.push(output.expression),
                (Some(star), Some(table))
                    if select.sources.len() == 1
                        || star.qualifier.is_some() && star.fits(&source.alias) =>
                {
                    values.extend(table.columns.iter().map(|column| ident(&column.name)));
                }
                (Some(_), _) => break,
            }
        }
        let binary = |term: &String| (term.clone(), "BINARY".to_owned());
        let mut distinct_by = Vec::new();
        if let Some(table) = table.as_ref().filter(|_| batched.driver().is_some()) {
            for key in UniqueKey::all(scratch, table)?.into_iter().filter(|key| key.is_whole) {
                let terms = key.columns.into_iter();
                distinct_by.push(terms.map(|(name, order)| (ident(&name), order)).collect());
            }
        }
        if !select.group.is_empty() {
            let outputs = select.outputs();
            let resolve = |term: &String| {
                let is_alias = |name: &SqlName| {
                    select.sources.len() == 1
                        && table.as_ref().is_some_and(|table| table.column(name).is_none())
                };
                let alias = ColumnName::parse(term).map(|column| column.name).filter(is_alias);
                let output = alias.and_then(|name| outputs.iter().find(|one| one.name == name));
                let numbered =
                    term.parse::<usize>().ok().and_then(|n| values.get(n.wrapping_sub(1)));
                binary(numbered.or(output.map(|one| &one.expression)).unwrap_or(term))
            };
            distinct_by.push(select.group.iter().map(resolve).collect());
        }
        if select.is_distinct && values.len() == batched.written_columns().len() {
            distinct_by.push(values.iter().map(binary).collect());
        }
        Ok(Self { first: table.map(|table| (table, source.alias.clone())), values, distinct_by })
    }

    /// Whether no two rows collide in `key` of `target`, whose `written` columns take their values.
    fn differ_in(&self, target: &Table, key: &UniqueKey, written: &[String]) -> bool {
        let alias = self.first.as_ref().map_or("", |(_, alias)| alias);
        let is_kept = |(term, collation): &(String, String)| {
            key.columns.iter().any(|(column, own)| {
                let at = written.iter().position(|name| name == column);
                let value = at.and_then(|at| self.values.get(at));
                value.is_some_and(|value| normalize(value, alias) == normalize(term, alias))
                    && (own == "BINARY" || own == collation)
                    && self.stays_distinct(term, target.affinity_of(column))
            })
        };
        self.distinct_by.iter().any(|terms| terms.iter().all(is_kept))
    }

    /// Whether different values of `term` are still different in a column with this `affinity`, as `'1'` and `'01'` are
    /// not in one of integers. An expression is taken to give values of one type.
    fn stays_distinct(&self, term: &str, affinity: Affinity) -> bool {
        let source = ColumnName::parse(term).zip(self.first.as_ref());
        let source = source.filter(|(column, (table, alias))| {
            column.fits(alias) && table.column(&column.name).is_some()
        });
        source.is_none_or(|(column, (table, _))| {
            match (table.affinity_of(&column.name), affinity) {
                (_, Affinity::Blob)
                | (Affinity::Integer, Affinity::Numeric | Affinity::Text)
                | (Affinity::Numeric, Affinity::Integer) => true,
                (own, other) => own == other,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::analyse;
    use super::*;
    use crate::function::Functions;
    use crate::migration::script::ParsedSql;

    #[test]
    fn rows_compete_unless_each_key_is_fed_by_a_key() {
        let mut conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch(
            "CREATE TABLE s (id INTEGER PRIMARY KEY, up INT, code TEXT UNIQUE, n INT);
             CREATE TABLE same (id INTEGER PRIMARY KEY, up INT, code TEXT UNIQUE, n INT);
             CREATE TABLE numbers (id INTEGER PRIMARY KEY, k INT UNIQUE, n INT);
             CREATE TABLE words (k TEXT COLLATE NOCASE PRIMARY KEY, n INT);
             CREATE TABLE lowered (k TEXT, n INT); CREATE UNIQUE INDEX low ON lowered (lower(k));
             CREATE TABLE free (k, n)",
        )
        .expect("a schema");
        for (sql, compete) in [
            ("INSERT INTO numbers (k, n) SELECT up, n FROM s", false),
            ("INSERT OR IGNORE INTO numbers (k, n) SELECT up, n FROM s", true),
            ("INSERT OR IGNORE INTO numbers (k, n) SELECT s.id AS k, n FROM s", false),
            ("INSERT OR IGNORE INTO numbers SELECT up, id, n FROM s", true),
            ("INSERT OR IGNORE INTO numbers (k, n) SELECT code, n FROM s", true),
            ("INSERT OR IGNORE INTO numbers (k) SELECT b.id FROM s JOIN same b USING (up)", true),
            ("REPLACE INTO numbers (k, n) SELECT up, sum(n) FROM s GROUP BY up", false),
            ("REPLACE INTO numbers (k, n) SELECT up / 2 AS h, sum(n) FROM s GROUP BY h", false),
            ("REPLACE INTO numbers (k, n) SELECT up, sum(n) FROM s GROUP BY 1, code", true),
            ("REPLACE INTO numbers (k) SELECT DISTINCT up FROM s", false),
            ("REPLACE INTO numbers (k, n) SELECT DISTINCT up, n FROM s", true),
            ("INSERT INTO same SELECT * FROM s WHERE 1 ON CONFLICT DO NOTHING", false),
            ("INSERT INTO words SELECT code, n FROM s WHERE 1 ON CONFLICT DO NOTHING", true),
            ("INSERT OR IGNORE INTO lowered SELECT code, n FROM s", true),
            ("INSERT OR IGNORE INTO free SELECT up, n FROM s", false),
            ("INSERT OR IGNORE INTO free (rowid, n) SELECT up, n FROM s", true),
            ("UPDATE OR IGNORE s SET n = 1", false),
            ("UPDATE OR IGNORE s SET code = lower(code)", true),
            ("UPDATE OR REPLACE free SET rowid = n", true),
            ("UPDATE s SET code = lower(code)", false),
        ] {
            let batched = analyse(&mut conn, &Functions::default(), &ParsedSql::new(sql));
            assert_eq!(batched.expect(sql).expect(sql).rows_compete, compete, "{sql}");
        }
    }
}
