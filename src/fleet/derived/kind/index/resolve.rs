//! A change of kind `index`, resolved against one database: every refusal that can be known before
//! anything is written is found here. Builds the index on an empty table in memory: what `SQLite`
//! makes of it there is what the database must have under its name.

use std::path::Path;

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use super::IndexTarget;
use crate::db::crdt::Environment;
use crate::db::crdt::corrosion::schema::{is_bare_name, spell_table};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::expr::{self, NEVER_FAIL, never_fails};
use crate::db::index::{IndexShape, IndexTerm, Named, named, term_of, value_of};
use crate::db::quote::{ident, list, text};
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, KeyKind, Table, absent};
use crate::derived::kind::column::added::add_planned;
use crate::derived::kind::resolve::{At, known_environment};
use crate::job::agent_indexes::why_not_built;
use crate::job::error::{Result, RunError};
use crate::migration::{ColumnChange, IndexChange, IndexTerms};

/// What an expression is judged as: no column has that name.
const TERM: &str = "_dotfill_term";

/// A change of an index that fits its database.
#[derive(Clone, Debug)]
pub struct ResolvedIndex {
    /// What is built.
    pub target: IndexTarget,
    /// What has its name there.
    pub found: Found,
    /// Whether the table is one of cr-sqlite.
    pub replicated: bool,
    /// Columns that other changes of the file add, with what fills them.
    pub planned: Vec<ColumnChange>,
    /// Columns that it is of.
    pub reads: Vec<String>,
    /// Functions that it calls and that may fail for a row.
    pub fallible: Vec<String>,
    /// What the database belongs to.
    pub environment: Environment,
}

/// What has the name of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// Nothing: it is to be built.
    Absent,
    /// An index with that definition.
    Same,
    /// Something else, in words.
    Other(String),
}

impl Found {
    /// What has the name of `target` now.
    pub fn look(conn: &Connection, target: &IndexTarget) -> Result<Self, DbError> {
        Ok(match named(conn, &target.name)? {
            Named::Nothing => Self::Absent,
            Named::Other(kind) => Self::Other(format!("it is a {kind}")),
            Named::Index(shape) => match target.shape.differences(&shape) {
                differences if differences.is_empty() => Self::Same,
                differences => Self::Other(differences.join("; ")),
            },
        })
    }
}

/// What a refusal needs to know.
struct Case<'m> {
    conn: &'m Connection,
    at: At<'m>,
    change: &'m IndexChange,
}

/// Resolves `change`. What has its name there is told,
/// not judged: see [`ResolvedIndex::check`].
pub fn resolve_index(conn: &Connection, at: At<'_>, change: &IndexChange) -> Result<ResolvedIndex> {
    let case = Case { conn, at, change };
    let environment = known_environment(conn)?;
    case.check_keys()?;
    let (table, planned) = case.table()?;
    let replicated = CrTable::find(conn, &table)?.is_some();
    let (functions, reads) = case.judge(&table)?;
    let fallible: Vec<String> = functions.into_iter().filter(|name| !never_fails(name)).collect();
    if replicated {
        case.check_harmless(&table, &fallible)?;
    }
    let mut target = case.target(table)?;
    if environment.corrosion && at.0.is_translated() {
        target.as_written = case.spell_as_written();
    }
    if environment.corrosion && replicated {
        let name = &target.table.name;
        target.has_bare_table =
            spell_table(conn, name)?.is_some_and(|agents| agents != name.as_str());
    }
    target.shape = case.shape(&target, &planned)?;
    let found = Found::look(conn, &target)?;
    Ok(ResolvedIndex { target, found, replicated, planned, reads, fallible, environment })
}

impl ResolvedIndex {
    /// Refuses an index whose name is taken by something else.
    pub fn check(&self, at: At<'_>) -> Result<()> {
        let name = ident(&self.target.name);
        let Found::Other(differences) = &self.found else { return Ok(()) };
        Err(at.refused(
            "name",
            format!("{name} exists with a different definition: {differences}"),
            format!(
                "give the new index another name; or write the existing definition into the \
                 migration file; or `DROP INDEX {name}` if it is no longer needed"
            ),
        ))
    }

    /// Refuses to build an index that the Corrosion agent with this configuration could not take
    /// over.
    pub(crate) fn check_agent_accepts(
        &self,
        conn: &Connection,
        at: At<'_>,
        config: Option<&Path>,
    ) -> Result<()> {
        if self.found != Found::Absent || !self.environment.corrosion || !self.replicated {
            return Ok(());
        }
        let why = why_not_built(conn, config, &self.target.create())?;
        why.map_or(Ok(()), |(problem, remedy)| Err(at.refused("name", problem, remedy)))
    }
}

/// SQL for people: expressions are put on lines of their own where they are run.
pub(crate) fn one_line(sql: &str) -> String {
    sql.replace("(\n", "(").replace("\n)", ")")
}

impl Case<'_> {
    /// Refuses what only servers have.
    fn check_keys(&self) -> Result<()> {
        let change = self.change;
        let key = match (&change.using, change.include.is_empty(), change.nulls_distinct) {
            (Some(_), ..) => "using",
            (_, false, _) => "include",
            (.., false) => "nulls_distinct",
            _ => return Ok(()),
        };
        Err(self.at.refused(
            key,
            "SQLite has no such indexes: the key is for PostgreSQL and CockroachDB",
            "leave it out, or build the index on a server with `dotfill ensure`",
        ))
    }

    /// The table with the columns that other changes of the file add to it.
    fn table(&self) -> Result<(Table, Vec<ColumnChange>)> {
        let mut table =
            self.at.table("table", Table::read_to_index(self.conn, &self.change.table))?;
        let planned = add_planned(&mut table, self.at.0, self.at.1);
        Ok((table, planned))
    }

    /// Has `SQLite` judge the expressions; returns the functions that they call, and the columns that
    /// the index is of.
    fn judge(&self, table: &Table) -> Result<(Vec<String>, Vec<String>)> {
        let (mut functions, mut reads, mut columns) = (Vec::new(), Vec::new(), Vec::new());
        let mut judge = |key: &str, sql: &str| {
            if sql.len() > expr::SCHEMA_TEXT_MAX {
                return Err(self.at.refused(
                    key,
                    format!(
                        "an index is part of the schema, which every connection reads, and an \
                         expression of {} bytes is too long for that",
                        sql.len()
                    ),
                    "fill a column with the value, and index that column",
                ));
            }
            let judged = expr::judge(table, TERM, sql).map_err(|problem| {
                self.at.refused(
                    key,
                    format!("{sql:?} is refused: {problem}"),
                    "write deterministic SQL over the columns of the same row",
                )
            })?;
            functions.extend(judged.functions);
            reads.extend(judged.sources);
            Ok::<_, RunError>(())
        };
        for term in self.change.terms.parts() {
            match (term.column, term.expression) {
                (Some(column), _) => columns.push(column.into_owned()),
                (None, text) => judge("expressions", text.unwrap_or_default())?,
            }
        }
        self.check_columns(table, &columns)?;
        if let Some(filter) = &self.change.filter {
            judge("where", filter)?;
        }
        functions.sort_unstable();
        functions.dedup();
        reads.append(&mut columns);
        Ok((functions, table.with_bases(&reads)))
    }

    fn check_columns(&self, table: &Table, names: &[String]) -> Result<()> {
        let Some(missing) = names.iter().find(|name| table.column(name).is_none()) else {
            return Ok(());
        };
        Err(self.at.refused(
            "columns",
            format!(
                "table {} has no column {}; it has {}",
                table.sql(),
                ident(missing),
                list(table.columns.iter().map(|column| column.name.to_string()))
            ),
            "correct the name, or add the column with a [[change]]",
        ))
    }

    /// Nothing that we leave behind may make a merge fail.
    fn check_harmless(&self, table: &Table, fallible: &[String]) -> Result<()> {
        let table = table.sql();
        if self.change.unique {
            return Err(self.at.refused(
                "unique",
                format!(
                    "table {table} is replicated by cr-sqlite, which allows no unique index \
                     besides the primary key: if two replicas each write such a row, the merge \
                     silently leaves one value out, and the replicas differ from then on"
                ),
                "leave unique out, and let the application look for duplicates; or make the terms \
                 the primary key of a new table",
            ));
        }
        let Some(function) = fallible.first() else { return Ok(()) };
        let key = match &self.change.terms {
            IndexTerms::Columns(_) => "where",
            IndexTerms::Expressions(_) => "expressions",
        };
        Err(self.at.refused(
            key,
            format!(
                "{function}() may fail for some row, and table {table} is replicated by cr-sqlite: \
                 a write of such a row would fail, and a merge that brings one would fail or lose it"
            ),
            format!(
                "derive the value into a column (kind = \"column\", on_error = \"skip\") and index \
                 that; or use only {}",
                NEVER_FAIL.join(", ")
            ),
        ))
    }

    /// Refuses a term that only the application can sort.
    fn check_collations(&self, shape: &IndexShape) -> Result<()> {
        let known = |term: &&IndexTerm| crate::db::COLLATIONS.contains(&&*term.collation);
        let Some(term) = shape.terms.iter().find(|term| !known(term)) else { return Ok(()) };
        Err(self.at.refused(
            self.change.terms.key(),
            format!("{term} uses a collation that only the application has"),
            "let the application build the index, or name another collation: expressions = \
             ['\"name\" COLLATE NOCASE']",
        ))
    }

    fn target(&self, table: Table) -> Result<IndexTarget> {
        let change = self.change;
        let parts = change.terms.parts();
        let stored_by = stored_by(self.conn, &table)?;
        let evaluates =
            matches!(change.terms, IndexTerms::Expressions(_)) || change.filter.is_some();
        let shape = IndexShape {
            table: table.name.to_ascii_lowercase(),
            unique: change.unique,
            terms: Vec::new(),
            filter: None,
        };
        Ok(IndexTarget {
            name: change.name.clone(),
            table,
            terms: parts.iter().map(value_of).collect(),
            listed: list(parts.iter().map(term_of)),
            as_written: None,
            has_bare_table: false,
            is_owned: self.at.0.owns_index(self.at.1),
            filter: change.filter.clone(),
            unique: change.unique,
            evaluates,
            shape,
            stored_by,
        })
    }

    /// The statement of the SQL file from which the change was translated, after `CREATE INDEX`.
    fn spell_as_written(&self) -> Option<String> {
        let IndexChange { name, table, terms: IndexTerms::Expressions(terms), filter, .. } =
            self.change
        else {
            return None;
        };
        let spell = |it: &str| if is_bare_name(self.conn, it) { it.to_owned() } else { ident(it) };
        let filter = filter.as_ref().map_or_default(|sql| format!(" WHERE {sql}"));
        Some(format!("{} ON {} ({}){filter}", spell(name), spell(table), terms.join(", ")))
    }

    /// What the schema has once the index is built: read off an empty copy of the table.
    fn shape(&self, target: &IndexTarget, planned: &[ColumnChange]) -> Result<IndexShape> {
        let refused = |error: &rusqlite::Error| {
            self.at.refused(
                self.change.terms.key(),
                format!("SQLite refuses the index {}: {}", ident(&target.name), expr::plain(error)),
                "correct its columns, expressions or where",
            )
        };
        let stored = Objects::tables(self.conn).named(&target.table.name).one()?;
        let court =
            court(stored.definition(), &target.table, planned).map_err(|error| refused(&error))?;
        court.execute_batch(&target.create()).map_err(|error| refused(&error))?;
        match named(&court, &target.name)? {
            Named::Index(shape) => self.check_collations(&shape).map(|()| shape),
            Named::Nothing | Named::Other(_) => Err(self.at.refused(
                "name",
                format!("SQLite cannot create an index named {}", one_line(&target.create())),
                "give it another name",
            )),
        }
    }
}

/// An empty copy of the table in memory, with the columns that earlier changes add. What the table
/// says of functions and collations that only the application has is no matter of the index.
fn court(create: &str, table: &Table, planned: &[ColumnChange]) -> rusqlite::Result<Connection> {
    let court = crate::db::open_in_memory()?;
    absent::imitate(&court, create)?;
    // The application may have text in double quotes; the migration has names there.
    for off in [DbConfig::SQLITE_DBCONFIG_DQS_DDL, DbConfig::SQLITE_DBCONFIG_DQS_DML] {
        court.set_db_config(off, false)?;
    }
    for column in planned {
        let definition = format!("{} {}", ident(&column.column), column.type_name);
        court.execute_batch(&format!("ALTER TABLE {} ADD COLUMN {definition}", table.sql()))?;
    }
    Ok(court)
}

/// The name of the index that a WITHOUT ROWID table is stored by.
fn stored_by(conn: &Connection, table: &Table) -> Result<Option<String>, DbError> {
    if table.key_kind != KeyKind::WithoutRowid {
        return Ok(None);
    }
    let sql =
        format!("SELECT name FROM pragma_index_list({}) WHERE origin = 'pk'", text(&table.name));
    conn.query_row(&sql, [], |row| row.get(0)).map(Some).doing("look for the table's own index")
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::migration::{Change, Migration};

    const TABLES: [&str; 5] = [
        "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b TEXT COLLATE NOCASE)",
        "CREATE TABLE t (id TEXT NOT NULL PRIMARY KEY, a TEXT, b TEXT COLLATE NOCASE)",
        "CREATE TABLE t (id INT NOT NULL UNIQUE, a TEXT, b TEXT COLLATE NOCASE)",
        "CREATE TABLE t (id TEXT PRIMARY KEY, a TEXT, b TEXT COLLATE NOCASE) WITHOUT ROWID",
        "CREATE TABLE t (id TEXT, a TEXT, b TEXT COLLATE NOCASE, k INT, \
         PRIMARY KEY (k DESC, id)) WITHOUT ROWID",
    ];

    const INDEXES: [&str; 7] = [
        "columns = ['a', 'b']",
        "columns = ['a DESC', 'b COLLATE RTRIM']",
        "expressions = ['lower(a) DESC', 'b']",
        "columns = ['b']",
        "expressions = ['lower(a)', 'b']",
        "expressions = ['\"b\" COLLATE RTRIM']",
        "columns = ['b']\nwhere = 'a IS NOT NULL'",
    ];

    fn plan_of(conn: &Connection, sql: &str) -> Vec<String> {
        let mut statement = conn.prepare(&format!("EXPLAIN QUERY PLAN {sql}")).expect(sql);
        let detail = |row: &rusqlite::Row<'_>| row.get(3);
        statement.query_map([], detail).and_then(Iterator::collect).expect("a plan")
    }

    /// A count that the index answered for the table would verify nothing, and a look-up that scanned
    /// it would never end.
    #[test]
    fn the_table_answers_for_itself_and_entries_are_sought() {
        for (table, rest) in TABLES.iter().flat_map(|t| INDEXES.iter().map(move |i| (t, i))) {
            let conn = Connection::open_in_memory().expect("memory");
            conn.execute_batch(table).expect(table);
            let text =
                format!("id = 'm'\n[[change]]\nkind = 'index'\nname = 'i'\ntable = 't'\n{rest}\n");
            let migration = Migration::parse(&text, "m.toml".as_ref()).expect(rest);
            let Change::Index(change) = &migration.changes[0] else { panic!("an index") };
            let resolved = resolve_index(&conn, At(&migration, 0), change).expect(rest);
            assert_eq!(resolved.found, Found::Absent);
            let target = resolved.target;
            conn.execute_batch(&target.create()).expect(rest);
            assert_eq!(Found::look(&conn, &target).expect("a look"), Found::Same, "{rest}");
            let by_index = |line: &String| line.contains("INDEX i") || line.contains("INDEX i ");
            let rows = plan_of(&conn, &target.count_rows());
            assert!(!rows.iter().any(by_index), "{table} {rest}: {rows:?}");
            let entries = plan_of(&conn, &target.count_entries());
            assert!(entries.iter().any(by_index), "{table} {rest}: {entries:?}");
            let missing = plan_of(&conn, &target.missing());
            let inner = missing.iter().rfind(|line| by_index(line)).expect("the index");
            assert!(inner.starts_with("SEARCH t "), "{table} {rest}: {missing:?}");
            let outer = missing.iter().find(|line| line.starts_with("SCAN t")).expect("the table");
            assert!(!by_index(outer), "{table} {rest}: {missing:?}");
        }
    }
}
