//! Finds the rows that a write with `REPLACE` is about to remove.
//!
//! `SQLite` fires no DELETE trigger for a row that `REPLACE` removes, unless the connection has
//! recursive triggers on. Such a row can only be seen before the write, by looking up the new
//! values in each unique index. This file builds those look-ups for BEFORE triggers.
//!
//! The rows found are candidates: with `OR IGNORE`, an upsert or a partial index they stay. The
//! reader of the recorded keys must check whether each row still exists.

use rusqlite::Connection;

use super::quote::{all, ident, list, text};
use super::sql_tokens::{as_token, tokens};
use super::{DbError, KeyKind, Sql, Table, definition};
use crate::text::index::CreateIndex;
use crate::text::name::SqlName;
use crate::text::select::unwrap_parentheses;

/// The unique constraints of one table, as conditions for a BEFORE trigger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collisions {
    /// For each constraint, the condition that a stored row collides with `NEW`.
    conditions: Vec<String>,
    /// The columns that the constraints read.
    columns: Vec<String>,
}

/// A trigger that records the rows which a write may remove.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplaceTrigger {
    /// A suffix for its name: `replace_insert` or `replace_update`.
    pub name: &'static str,
    /// `BEFORE INSERT`, or `BEFORE UPDATE OF` the columns of the constraints.
    pub event: String,
    /// Its statements, each ending in a semicolon and a line break.
    pub body: String,
}

impl Collisions {
    /// Reads every unique constraint of `table`, including its key and its rowid.
    pub fn all(conn: &Connection, table: &Table) -> Result<Self, DbError> {
        Ok(Self::of(table, unique_indexes(conn, table)?, None))
    }

    /// Reads the unique constraints other than the key. That is enough when only keys are
    /// recorded: a row that is replaced through its key has the same key as the new row.
    pub fn besides_key(conn: &Connection, table: &Table) -> Result<Self, DbError> {
        Self::besides(conn, table, &key_names(table))
    }

    /// As [`Self::besides_key`], for the constraints in the table's own definition. Their columns cannot be dropped.
    pub fn declared_besides_key(conn: &Connection, table: &Table) -> Result<Self, DbError> {
        let mut indexes = unique_indexes(conn, table)?;
        indexes.retain(|index| index.is_declared);
        Ok(Self::of(table, indexes, Some(&key_names(table))))
    }

    /// Reads the unique constraints under which a colliding row can differ from the new row in
    /// one of `columns`.
    pub fn besides(conn: &Connection, table: &Table, columns: &[String]) -> Result<Self, DbError> {
        Ok(Self::of(table, unique_indexes(conn, table)?, Some(columns)))
    }

    fn of(table: &Table, indexes: Vec<UniqueIndex>, besides: Option<&[String]>) -> Self {
        let mut found = Self::default();
        let (rowid, key) = (&table.scan.terms[0].sql, &table.key[0].name);
        match table.key_kind {
            KeyKind::Integer if besides != Some(&[key.to_string()]) => {
                found.conditions.push(format!("{rowid} = NEW.{rowid}"));
                found.columns.push(key.to_string());
            }
            // Only a caller that asks for everything pays for writes that name a hidden rowid.
            KeyKind::Rowid if besides.is_none() && !table.scan.stable => {
                found.conditions.push(format!("{rowid} = NEW.{rowid}"));
            }
            _ => {}
        }
        for index in indexes {
            if !besides.is_some_and(|columns| index.fixes(table, columns)) {
                found.add(table, &index);
            }
        }
        found
    }

    /// The columns that the constraints read.
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// Returns the triggers that record colliding rows; none if no row can collide.
    ///
    /// Each statement is `{insert} SELECT {values} FROM table WHERE ..`, so `values` are
    /// expressions over the bare column names of the colliding row. An UPDATE does not record
    /// the updated row itself.
    pub fn triggers(&self, table: &Table, insert: &str, values: &str) -> Vec<ReplaceTrigger> {
        if self.conditions.is_empty() {
            return Vec::new();
        }
        let body = |more: &str| -> String {
            let from = table.sql();
            let statement =
                |found| format!("  {insert} SELECT {values} FROM {from} WHERE {found}{more};\n");
            self.conditions.iter().map(statement).collect()
        };
        let terms = table.scan.terms.iter();
        let is_updated_row =
            all(terms.map(|term| format!("{0} IS OLD.{0}{1}", term.sql, term.collate)));
        let update =
            if self.columns.is_empty() { "UPDATE".into() } else { table.update_of(&self.columns) };
        vec![
            ReplaceTrigger {
                name: "replace_insert",
                event: "BEFORE INSERT".into(),
                body: body(""),
            },
            ReplaceTrigger {
                name: "replace_update",
                event: format!("BEFORE {update}"),
                body: body(&format!(" AND NOT ({is_updated_row})")),
            },
        ]
    }

    /// As [`Self::triggers`], with an alias for a table that is named `new` or `old`, which would hide the trigger's
    /// own row. Triggers that a later run compares with their stored text cannot use it.
    pub fn aliased_triggers(
        &self,
        table: &Table,
        insert: &str,
        values: &str,
    ) -> Vec<ReplaceTrigger> {
        let mut triggers = self.triggers(table, insert, values);
        if ["new", "old"].iter().any(|name| *name == table.name) {
            let from = format!(" FROM {} ", table.sql());
            for trigger in &mut triggers {
                trigger.body = trigger.body.replace(&from, &format!("{from}AS stored "));
            }
        }
        triggers
    }

    fn add(&mut self, table: &Table, index: &UniqueIndex) {
        let reads = table.with_bases(&index.reads);
        // The index evaluates its expressions only for rows that match its WHERE, and so do we:
        // for other rows they may fail.
        let of_new_row = |expression: &str| {
            let row =
                reads.iter().map(|name| format!("{} AS {}", new(table, name), stand_in(name)));
            let filter = index
                .filter
                .as_ref()
                .map(|filter| format!(" WHERE {}", over_stand_ins(filter, &reads)));
            let (row, name, expression) =
                (list(row), table.sql(), over_stand_ins(expression, &reads));
            format!(
                "(SELECT {expression} FROM (SELECT {row}) AS {name}{})",
                filter.unwrap_or_default()
            )
        };
        let terms = index.terms.iter().map(|(term, collation)| {
            let (stored, written) = match term {
                Indexed::Column(name) => (ident(name), new(table, name)),
                Indexed::Expression(sql) if reads.is_empty() => (sql.clone(), sql.clone()),
                Indexed::Expression(sql) => (sql.clone(), of_new_row(sql)),
            };
            format!("{stored} = {written} COLLATE {}", ident(collation))
        });
        // SQLite computes a generated column of NEW from the columns that the trigger mentions.
        let bases = reads.iter().filter(|name| !index.reads.contains(name));
        let bases = bases.map(|name| format!("NEW.{0} IS NEW.{0}", ident(name)));
        self.conditions.push(all(index.filter.clone().into_iter().chain(terms).chain(bases)));
        self.columns.extend(reads);
    }
}

fn key_names(table: &Table) -> Vec<String> {
    table.key.iter().map(|key| key.name.to_string()).collect()
}

/// The quoted name that a subquery gives its copy of a column. `SQLite` renames a result column called `true` or `false`.
pub fn stand_in(column: &str) -> String {
    let is_keyword = ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(column));
    if is_keyword { ident(&format!("_dotfill_{column}")) } else { ident(column) }
}

/// `sql`, which names the columns `reads`, for a subquery that has them under their [`stand_in`] names.
pub fn over_stand_ins(sql: &str, reads: &[String]) -> String {
    let mut edited = sql.to_owned();
    for column in reads.iter().filter(|column| stand_in(column) != ident(column)) {
        let name = as_token(column);
        for (_, place) in tokens(&edited).into_iter().rev().filter(|(token, _)| *token == name) {
            edited.replace_range(place, &stand_in(column));
        }
    }
    edited
}

/// Returns the value that the write stores in a column: `REPLACE` turns a NULL in a NOT NULL
/// column into the column's default.
fn new(table: &Table, name: &str) -> String {
    let column = table.column(name).filter(|column| column.not_null);
    let default = column.and_then(|column| {
        super::default_value(
            super::Affinity::of(&column.type_name, table.strict),
            column.default.as_deref(),
        )
    });
    match default {
        None | Some(super::Datum::Null) => format!("NEW.{}", ident(name)),
        Some(default) => format!("coalesce(NEW.{}, {default})", ident(name)),
    }
}

/// One term of an index.
enum Indexed {
    Column(String),
    /// SQL in parentheses.
    Expression(String),
}

struct UniqueIndex {
    /// Each with its collation.
    terms: Vec<(Indexed, String)>,
    /// The WHERE of a partial index, in parentheses.
    filter: Option<String>,
    /// The columns that terms and filter name.
    reads: Vec<String>,
    /// Whether it belongs to a constraint in the table's definition.
    is_declared: bool,
}

impl UniqueIndex {
    /// Whether two rows that collide in this index are equal in all of `columns`.
    fn fixes(&self, table: &Table, columns: &[String]) -> bool {
        columns.iter().all(|column| {
            let key = table.key.iter().find(|key| key.name.as_str() == *column);
            self.terms.iter().any(|(term, collation)| {
                matches!(term, Indexed::Column(name) if name == column)
                    && (collation == "BINARY" || key.is_some_and(|key| key.collation == *collation))
            })
        })
    }
}

/// A unique index of a table, or its rowid.
pub struct UniqueKey {
    /// Its terms that are columns, each with its collation in upper case.
    pub columns: Vec<(SqlName, String)>,
    /// Whether it has neither an expression nor a condition.
    pub is_whole: bool,
    pub is_rowid: bool,
}

impl UniqueKey {
    pub fn all(conn: &Connection, table: &Table) -> Result<Vec<Self>, DbError> {
        let of_index = |index: UniqueIndex| {
            let count = index.terms.len();
            let column = |(term, collation)| match term {
                Indexed::Column(name) => Some((SqlName::from(name), collation)),
                Indexed::Expression(_) => None,
            };
            let columns: Vec<_> = index.terms.into_iter().filter_map(column).collect();
            let is_whole = columns.len() == count && index.filter.is_none();
            Self { columns, is_whole, is_rowid: false }
        };
        let mut keys: Vec<_> = unique_indexes(conn, table)?.into_iter().map(of_index).collect();
        let rowid = match table.key_kind {
            KeyKind::Integer => Some(table.key[0].name.as_str()),
            KeyKind::Rowid => super::table::ROWID.into_iter().find(|it| table.column(it).is_none()),
            KeyKind::WithoutRowid => None,
        };
        keys.extend(rowid.map(|name| Self {
            columns: vec![(name.into(), "BINARY".to_owned())],
            is_whole: true,
            is_rowid: true,
        }));
        Ok(keys)
    }
}

/// The sets of columns, in lower case, that identify a row: the key, the names of the rowid, and the unique indexes
/// that have neither an expression nor a condition.
pub fn unique_keys(conn: &Connection, table: &Table) -> Result<Vec<Vec<String>>, DbError> {
    let indexes = UniqueKey::all(conn, table)?.into_iter().filter(|it| it.is_whole && !it.is_rowid);
    let names = |key: UniqueKey| key.columns.iter().map(|it| it.0.to_ascii_lowercase()).collect();
    let mut keys: Vec<Vec<String>> = indexes.map(names).collect();
    keys.push(table.key.iter().map(|key| key.name.to_ascii_lowercase()).collect());
    let rowids = super::table::ROWID.into_iter().filter(|name| table.column(name).is_none());
    keys.extend(rowids.map(|name| vec![name.to_owned()]));
    Ok(keys)
}

/// Whether a `REPLACE` can remove a row of `table` without taking its position. No trigger need fire for that row.
pub fn removes_unnoticed(conn: &Connection, table: &Table) -> Result<bool, DbError> {
    let sql = "SELECT 1 FROM pragma_index_list(?1) WHERE \"unique\" AND (origin <> 'pk' OR ?2)";
    conn.has("list unique indexes", sql, (&table.name, table.key_kind == super::KeyKind::Rowid))
}

fn unique_indexes(conn: &Connection, table: &Table) -> Result<Vec<UniqueIndex>, DbError> {
    let what = format!("read the unique indexes of {}", table.sql());
    let sql = "SELECT name FROM pragma_index_list(?1) WHERE \"unique\" ORDER BY name";
    let names: Vec<String> = conn.all(&what, sql, [&table.name], |row| row.get(0))?;
    let read = |name: &String| {
        let create = definition_of(conn, name)?;
        let (written, condition) =
            CreateIndex::parse(&create).map_or_default(|it| (it.terms, it.condition));
        let mut reads = Vec::new();
        let mut render = |part: &str| expression(table, part, &mut reads);
        let filter = condition.map(|sql| render(unwrap_parentheses(sql)));
        let sql = "SELECT seqno, name, upper(coll) FROM pragma_index_xinfo(?1) WHERE key";
        let terms = conn.all(&what, sql, [name], |row| {
            let term = match (row.get(1)?, written.get::<usize>(row.get(0)?)) {
                (Some(column), _) => Indexed::Column(column),
                (None, term) => Indexed::Expression(render(term.map_or("", |it| it.bare))),
            };
            Ok((term, row.get(2)?))
        })?;
        for (term, _) in &terms {
            if let Indexed::Column(name) = term {
                reads.push(name.clone());
            }
        }
        Ok(UniqueIndex { terms, filter, reads, is_declared: create.is_empty() })
    };
    names.iter().map(read).collect()
}

/// Returns the statement that created an index; empty for the index of a constraint.
fn definition_of(conn: &Connection, index: &str) -> Result<String, DbError> {
    if index.starts_with("sqlite_autoindex_") {
        return Ok(String::new());
    }
    Ok(definition(conn, "index", index)?.unwrap_or_default())
}

/// Returns this part of a `CREATE INDEX` as an expression on one line, and adds the columns
/// that it names to `reads`. A string in double quotes gets single quotes, because a connection
/// may accept the former in an index and reject it in a trigger.
pub fn expression(table: &Table, sql: &str, reads: &mut Vec<String>) -> String {
    let (part, mut words) = (tokens(sql), Vec::new());
    for (at, (token, place)) in part.iter().enumerate() {
        let written = &sql[place.clone()];
        let next = part.get(at + 1).map(|(next, _)| next.as_str());
        let is_value = !matches!(next, Some("(" | ".")) && (at == 0 || part[at - 1].0 != "collate");
        // These two words are constants only if no column has their name.
        let is_constant = token == "true" || token == "false";
        let column = table
            .columns
            .iter()
            .find(|c| as_token(&c.name) == *token || is_constant && c.name == token);
        let quoted = written.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        words.push(match (column, quoted) {
            (None, Some(inner)) if is_value => text(&inner.replace("\"\"", "\"")),
            (Some(column), _) if is_constant => ident(&column.name),
            _ => written.to_owned(),
        });
        reads.extend(column.filter(|_| is_value).map(|column| column.name.to_string()));
    }
    format!("({})", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ids that the triggers record for `write`, and those that it really removes.
    fn recorded_and_removed(schema: &str, write: &str) -> (Vec<i64>, Vec<i64>) {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(schema).expect(schema);
        conn.execute_batch("CREATE TABLE seen (id); CREATE TABLE old AS SELECT id FROM t")
            .expect("tables");
        let table = Table::read(&conn, "t").expect("a table");
        let collisions = Collisions::all(&conn, &table).expect("indexes");
        for ReplaceTrigger { name, event, body } in
            collisions.triggers(&table, "INSERT INTO seen", "id")
        {
            let sql = format!("CREATE TRIGGER {name} {event} ON t BEGIN {body} END");
            conn.execute_batch(&sql).expect(&sql);
        }
        conn.execute_batch(write).expect(write);
        let ids = |sql| conn.all("read", sql, [], |row| row.get(0)).expect("ids");
        (
            ids("SELECT DISTINCT id FROM seen ORDER BY 1"),
            ids("SELECT id FROM old EXCEPT SELECT id FROM t ORDER BY 1"),
        )
    }

    #[test]
    fn rows_that_replace_removes_are_recorded() {
        let rows = "INSERT INTO t (id, a, b) VALUES (1, 'x', 1), (2, 'y', 2)";
        for (columns, index, write) in [
            ("a UNIQUE, b", "", "REPLACE INTO t VALUES (3, 'x', 3)"),
            ("a UNIQUE, b", "", "UPDATE OR REPLACE t SET a = 'x' WHERE id = 2"),
            ("a UNIQUE ON CONFLICT REPLACE, b", "", "INSERT INTO t VALUES (3, 'x', 3)"),
            ("a, b INT, UNIQUE (a, b)", "", "REPLACE INTO t VALUES (3, 'x', '1')"),
            ("a, b", "(a COLLATE NOCASE)", "REPLACE INTO t VALUES (3, 'X', 3)"),
            ("a, b", "(lower(\"a\") DESC) -- c", "REPLACE INTO t VALUES (3, 'X', 3)"),
            ("a, b", "(a) WHERE t.b < 5", "REPLACE INTO t VALUES (3, 'x', 3)"),
            ("a NOT NULL DEFAULT 'x' UNIQUE, b", "", "REPLACE INTO t VALUES (3, NULL, 3)"),
            ("a, b, g AS (b + length(a))", "(g)", "UPDATE OR REPLACE t SET b = 1 WHERE id = 2"),
        ] {
            let index = match index {
                "" => String::new(),
                terms => format!("CREATE UNIQUE INDEX i ON t {terms}\n"),
            };
            let schema =
                format!("CREATE TABLE t (id INTEGER PRIMARY KEY, {columns}); {index}; {rows}");
            assert_eq!(recorded_and_removed(&schema, write), (vec![1], vec![1]), "{schema}");
        }
    }

    #[test]
    fn an_update_does_not_record_its_own_row() {
        let schema = "CREATE TABLE t (id INT PRIMARY KEY, a UNIQUE) WITHOUT ROWID;
                      INSERT INTO t VALUES (1, 'x')";
        assert_eq!(recorded_and_removed(schema, "UPDATE t SET id = 1, a = 'x'"), (vec![], vec![]));
    }

    #[test]
    fn an_expression_is_not_evaluated_outside_its_partial_index() {
        let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, a);
                      CREATE UNIQUE INDEX i ON t (a ->> 'k') WHERE json_valid(a);
                      INSERT INTO t VALUES (1, '{\"k\":1}'), (2, 'no json')";
        let write = "REPLACE INTO t VALUES (3, 'neither'), (4, '{\"k\": 1}')";
        assert_eq!(recorded_and_removed(schema, write), (vec![1], vec![1]));
    }

    #[test]
    fn a_table_with_only_its_key_needs_no_trigger() {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch("CREATE TABLE t (id TEXT PRIMARY KEY, a)").expect("a table");
        let table = Table::read(&conn, "t").expect("a table");
        let collisions = Collisions::besides_key(&conn, &table).expect("indexes");
        assert_eq!(collisions.triggers(&table, "INSERT INTO seen", "id"), []);
    }
}
