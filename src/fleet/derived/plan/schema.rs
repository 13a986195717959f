//! The SQL that a cluster's schema files need before a migration runs: columns that are to be there on
//! every node, and the tables of a set's new form. Reads the database for the types of keys; writes
//! nothing.

use std::fmt::Write;
use std::path::Path;

use rusqlite::Connection;

use crate::db::cluster::TABLES;
use crate::db::crdt::corrosion::schema::{CreateIndex, is_bare_name, why_table_is_rejected};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::{environment, reader};
use crate::db::quote::{ident, text};
use crate::db::schema::Objects;
use crate::db::{DbError, Table, has_table, with_column};
use crate::derived::kind::column::resolve::resolve_column;
use crate::derived::kind::column::schema::definition;
use crate::derived::kind::index::resolve::{Found, one_line, resolve_index};
use crate::derived::kind::resolve::{At, Origin};
use crate::derived::kind::set::tables::{adds_schema, removes_schema};
use crate::job::agent_indexes::{IndexLine, list_lines};
use crate::job::error::{Result, RunError};
use crate::job::state::Strategy;
use crate::migration::script::ParsedSql;
use crate::migration::{Change, Migration, OrSetChange};
use crate::text::name::SqlName;

/// One statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaStatement {
    /// The table that it makes or alters, as the migration file names it.
    pub table: SqlName,
    /// The statement, with the semicolon and a line break: on Corrosion as its schema files have it, with
    /// the whole table and its indexes, else what adds the column or makes the table by hand.
    pub sql: String,
    /// Whether this database has it already.
    pub exists: bool,
}

impl SchemaStatement {
    /// Whether it is the `CREATE TABLE` of `table`.
    pub(super) fn creates(&self, table: &str) -> bool {
        self.table == table && ParsedSql::new(&self.sql).has_phrase("create table")
    }
}

/// The statements for `migration`, with keys as the database at `path` has them.
pub fn schema(path: &Path, migration: &Migration) -> Result<Vec<SchemaStatement>> {
    let mut conn = reader(path)?;
    let corrosion = environment(&conn)?.corrosion;
    let mut statements = match migration.script() {
        None => Vec::new(),
        Some(script) if environment(&conn)?.crsqlite => {
            super::schema_of_sql::statements(&conn, (migration, script), corrosion)?
        }
        Some(_) => return Err(RunError::not_for_sql(migration.id.as_str())),
    };
    for (index, change) in migration.changes.iter().enumerate() {
        let generated = generated_definition(&mut conn, At(migration, index));
        let read = |name: &str| At(migration, index).table("table", Table::read(&conn, name));
        match change {
            Change::Column(change) => {
                let table = read(&change.table)?;
                let (name, constraints) =
                    (ident(&change.column), migration.column_constraints(index));
                let definition = generated
                    .unwrap_or_else(|| format!("{name} {}{constraints}", change.type_name));
                let column = (change.column.as_str(), definition.trim_end());
                add_column(&conn, &mut statements, &table, column, corrosion)?;
            }
            Change::OrSet(change) => {
                statements.extend(set(&conn, &read(&change.table)?, change, corrosion)?);
            }
            Change::Index(change) => {
                let resolved = resolve_index(&conn, At(migration, index), change)?;
                statements.push(SchemaStatement {
                    table: resolved.target.table.name.clone(),
                    sql: format!("{};\n", one_line(&resolved.target.create())),
                    exists: resolved.found == Found::Same,
                });
            }
            _ => return Err(At(migration, index).needs_server()),
        }
    }
    if corrosion {
        check_agent_accepts(&conn, migration, &statements)?;
        fit_indexes(&conn, &mut statements)?;
        for (name, sql) in TABLES {
            let (table, sql, exists) = (name.into(), sql.to_owned(), has_table(&conn, name)?);
            statements.push(SchemaStatement { table, sql, exists });
        }
    }
    Ok(statements)
}

/// The definition of a column that a run would add as a generated one. `run` reports a change that
/// does not fit.
fn generated_definition(conn: &mut Connection, at: At<'_>) -> Option<String> {
    let Change::Column(change) = &at.0.changes[at.1] else { return None };
    if change.writable {
        return None;
    }
    let target = resolve_column(conn, at, change, Origin::Rows).ok()?.target;
    (target.strategy == Strategy::Generated).then(|| definition(&target))
}

/// Refuses what a Corrosion agent rejects in its schema files.
fn check_agent_accepts(
    conn: &Connection,
    migration: &Migration,
    statements: &[SchemaStatement],
) -> Result<()> {
    for statement in statements {
        let index = CreateIndex::parse(&statement.sql);
        let rejection = match &index {
            _ if statement.exists && index.is_none() => None,
            Some(index) => {
                index.why_rejected(conn)?.map(|why| (format!("index {}", ident(&index.name)), why))
            }
            None if migration.script().is_none() => None,
            None => why_table_is_rejected(&statement.table, &statement.sql)?
                .map(|why| (format!("table {}", ident(&statement.table)), why)),
        };
        if let Some((what, why)) = rejection {
            let problem = format!("the Corrosion agent would reject {what}, because {why}");
            return Err(RunError::refused(
                migration.id.as_str(),
                problem,
                "change that in the migration",
            ));
        }
    }
    Ok(())
}

/// Makes the statements safe as a schema file. The agent drops every index that does not follow the
/// last definition of its table, so a table brings its indexes. An index that exists is spelled as
/// it is stored, and is a comment while the files must not have it.
fn fit_indexes(conn: &Connection, statements: &mut [SchemaStatement]) -> Result<(), DbError> {
    let known = list_lines(conn)?;
    let own: Vec<_> = statements.iter().flat_map(|one| CreateIndex::parse_all(&one.sql)).collect();
    let is_same = |a: &CreateIndex, b: &CreateIndex| a.name == b.name;
    let print = |IndexLine { index, is_comment }: &IndexLine| {
        if *is_comment { index.as_comment() } else { format!("{};\n", index.sql) }
    };
    for statement in statements {
        let Some(index) = CreateIndex::parse(&statement.sql) else {
            let others = known.iter().filter(|line| {
                line.index.table == statement.table
                    && !own.iter().any(|index| is_same(index, &line.index))
            });
            let others: String = others.map(print).collect();
            statement.sql.push_str(&others);
            continue;
        };
        if let Some(line) = known.iter().find(|line| is_same(&line.index, &index)) {
            statement.sql = print(line);
        }
    }
    Ok(())
}

/// Adds the statement for a column to `statements`.
pub(super) fn add_column(
    conn: &Connection,
    statements: &mut Vec<SchemaStatement>,
    table: &Table,
    (column, definition): (&str, &str),
    corrosion: bool,
) -> Result<(), DbError> {
    // A schema file has each table once, with all of its columns.
    let known = statements.iter().position(|one| corrosion && one.creates(&table.name));
    let before = known.map(|at| statements.remove(at));
    let exists = table.column(column).is_some();
    let sql = if corrosion {
        let create = if let Some(before) = &before {
            before.sql.trim_end_matches(";\n").to_owned()
        } else {
            Objects::tables(conn).named(&table.name).one()?.definition().to_owned()
        };
        let definition = bare(conn, definition, [column]);
        format!("{};\n", if exists { create } else { with_column(&create, &definition) })
    } else {
        format!("ALTER TABLE {} ADD COLUMN {definition};\n", table.sql())
    };
    let exists = exists && before.is_none_or(|before| before.exists);
    let statement = SchemaStatement { table: table.name.clone(), sql, exists };
    statements.insert(known.unwrap_or(statements.len()), statement);
    Ok(())
}

/// `sql` with these names without quotes, if they need none: an agent takes a quoted key for another column.
fn bare<'n>(conn: &Connection, sql: &str, names: impl IntoIterator<Item = &'n str>) -> String {
    let plain = names.into_iter().filter(|name| is_bare_name(conn, name));
    plain.fold(sql.to_owned(), |sql, name| sql.replace(&ident(name), name))
}

fn set(
    conn: &Connection,
    table: &Table,
    change: &OrSetChange,
    corrosion: bool,
) -> Result<[SchemaStatement; 2], DbError> {
    let replicated = CrTable::find(conn, table)?.is_some();
    let made = [
        (&change.adds, adds_schema(table, &change.adds, replicated)),
        (&change.removes, removes_schema(&change.removes, replicated)),
    ];
    Ok(made.map(|(name, mut sql)| {
        if corrosion {
            let keys = table.key.iter().map(|key| key.name.as_str());
            sql = bare(conn, &sql, keys.chain([&*change.adds, &change.removes]));
        } else if replicated {
            let by_hand = "with cr-sqlite alone (a Corrosion agent does it itself)";
            let _ = writeln!(sql, "-- {by_hand}: SELECT crsql_as_crr({});", text(name));
        }
        SchemaStatement {
            table: name.as_str().into(),
            sql,
            exists: Table::read(conn, name).is_ok(),
        }
    }))
}
