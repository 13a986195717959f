//! Takes a table back without copying it: its rows stay where they are, and it gets its former name and definition.
//!
//! `SQLite` checks nothing when a definition is replaced, so all of this must hold:
//!
//! - The table has no loss, and the down file neither writes its rows nor adds a column.
//! - Both definitions have the same columns in the same order, with the same affinities, collations and generated values,
//!   and the same key and automatic indexes.
//! - The present definition has every `NOT NULL` and `CHECK` of the former one, so no row violates that.
//! - The defaults are the same, unless every row stores all of its columns.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::down::{Down, Pairing};
use super::is_same;
use super::loss::Loss;
use crate::db::application::Definition;
use crate::db::quote::ident;
use crate::db::{self, Affinity, Datum, DbError, Doing, KeyKind, Sql, Table};
use crate::job::btree::schema::{self, Object};
use crate::text::index::CreateIndex;
use crate::text::lexer::unquoted;
use crate::text::parsed::ParsedSql;
use crate::text::table::{Constraint, ConstraintKind, CreateTable};
use crate::text::tokens::Tokens;

const WHAT: &str = "restore the definition of a table";

/// The tables that keep their rows.
#[derive(Default)]
pub(super) struct Redefinitions {
    /// Their numbers among the former tables.
    pub tables: BTreeSet<usize>,
    /// The statements that give their columns the former names, after the down file.
    pub renames: Vec<String>,
    /// The names of their indexes that have the former entries.
    pub indexes: Vec<String>,
}

impl Redefinitions {
    /// Finds them, and applies the renames to [`Down::left_schema`].
    pub fn find(down: &Down<'_>, losses: &[Loss]) -> Result<Self, DbError> {
        let (mut found, left) = (Self::default(), &down.left_schema);
        for (at, (pairing, loss)) in down.old.iter().zip(losses).enumerate() {
            let Some(source) = pairing.source.as_ref().filter(|_| loss.is_empty()) else {
                continue;
            };
            let Some(renames) = renames(down, pairing, source) else { continue };
            left.execute_batch("BEGIN").doing(WHAT)?;
            // A rename fails if two columns exchange their names. The table is copied then.
            let fits = renames.iter().all(|sql| left.execute_batch(sql).is_ok())
                && Form::read(left, &source.name)?.can_become(
                    &Form::read(&down.former_schema, &pairing.table.name)?,
                    has_whole_rows(down, pairing),
                );
            left.execute_batch(if fits { "COMMIT" } else { "ROLLBACK" }).doing(WHAT)?;
            if fits {
                found.tables.insert(at);
                found.renames.extend(renames);
                found.indexes.extend(same_indexes(down, &pairing.table, &source.name)?);
            }
        }
        Ok(found)
    }
}

/// The statements that rename the columns of `source`, if the down file has only carried each of them.
fn renames(down: &Down<'_>, pairing: &Pairing<'_>, source: &Table) -> Option<Vec<String>> {
    let new = Some(&down.new[pairing.carrier?]).filter(|new| !new.is_written)?;
    let mut statements = Vec::new();
    for (old, cell) in pairing.columns[..pairing.declared()].iter().zip(&pairing.cells) {
        let now = cell.as_ref()?;
        new.successor.as_ref()?.origin(now)?;
        if now != old {
            let (table, now, old) = (source.sql(), ident(now), ident(old));
            statements.push(format!("ALTER TABLE {table} RENAME COLUMN {now} TO {old}"));
        }
    }
    Some(statements)
}

/// Whether no row of a table is older than one of its columns. Such a row shows the column's default.
fn has_whole_rows(down: &Down<'_>, pairing: &Pairing<'_>) -> bool {
    pairing.carrier.is_some_and(|at| {
        let mut successors = down.kept.tables.iter().flat_map(|old| &old.successor);
        down.kept.adds_no_column && !successors.any(|one| one.table == down.new[at].log.table.name)
    })
}

/// The former indexes of `table` that `source` has under the same name, and with the same terms.
fn same_indexes(down: &Down<'_>, table: &Table, source: &str) -> Result<Vec<String>, DbError> {
    let terms = |sql: &str| {
        let index = CreateIndex::parse(sql)?;
        Some((index.is_unique, spelling(index.body, table)))
    };
    let is_former = |index: &Object| {
        let own = index.sql.as_deref().and_then(terms);
        down.target.iter().any(|one| {
            (&one.kind, one.name.as_str()) == (&index.kind, index.name.as_str())
                && one.table == table.name
                && own.is_some()
                && terms(&one.sql) == own
        })
    };
    let indexes = Object::of_table(&down.left_schema, source)?.into_iter();
    Ok(indexes
        .filter(|one| one.kind == "index" && is_former(one))
        .map(|one| one.name.into())
        .collect())
}

/// The tokens of an expression, with one spelling for keywords and for the columns of `table`.
fn spelling(sql: &str, table: &Table) -> Vec<String> {
    let Ok(tokens) = Tokens::new(sql) else { return vec![sql.to_owned()] };
    let word = |at: usize| {
        let word = tokens.word(at);
        // These words have another meaning in quotes.
        let is_value = word.starts_with(|first: char| first == '\'' || first.is_ascii_digit())
            || tokens.is_any(at, "null current_time current_date current_timestamp");
        match table.column(&tokens.name(at)) {
            Some(column) if !is_value => ident(&column.name.to_ascii_lowercase()),
            _ if word.starts_with(['\'', '"']) => word.to_owned(),
            _ => word.to_ascii_lowercase(),
        }
    };
    tokens.unwrapped(tokens.all()).map(word).collect()
}

/// How a table stores its rows, and which rows it admits.
pub(super) struct Form {
    pub table: Table,
    /// For each column, its `COLLATE` clauses and the expression that generates it; `None` if the definition is not understood.
    pub clauses: Option<Vec<Vec<String>>>,
    pub checks: BTreeSet<Vec<String>>,
    pub has_counter: bool,
    /// The fields of the automatic indexes, and which columns are stored.
    layout: Vec<Vec<Datum>>,
}

impl Form {
    pub fn read(conn: &Connection, name: &str) -> Result<Self, DbError> {
        let table = Table::read_to_index(conn, name)?;
        let sql = "SELECT substr(i.name, length('sqlite_autoindex_' || ?1) + 1), i.origin, x.seqno, x.cid, x.\"desc\", upper(x.coll), x.key \
                   FROM pragma_index_list(?1) AS i, pragma_index_xinfo(i.name) AS x WHERE i.origin <> 'c' \
                   UNION ALL SELECT NULL, NULL, cid, hidden, pk, NULL, NULL FROM pragma_table_xinfo(?1) ORDER BY 1, 3";
        let layout = conn.all(WHAT, sql, [&table.name], db::cells)?;
        let text = db::definition(conn, "table", &table.name)?.unwrap_or_default();
        let Some(definition) = CreateTable::parse(&text) else {
            return Ok(Self {
                table,
                clauses: None,
                checks: BTreeSet::new(),
                has_counter: false,
                layout,
            });
        };
        let words = |clause: &Constraint<'_>| match clause.kind {
            ConstraintKind::Collate => {
                vec![format!("collate {}", unquoted(clause.argument).to_ascii_lowercase())]
            }
            ConstraintKind::Generated { .. } => spelling(clause.argument, &table),
            _ => Vec::new(),
        };
        let clauses = |at| definition.constraints_of(at).flat_map(words).collect();
        Ok(Self {
            clauses: Some((0..table.columns.len()).map(clauses).collect()),
            checks: definition.checks().map(|check| spelling(check, &table)).collect(),
            has_counter: ParsedSql::new(definition.body).has_any("autoincrement"),
            table,
            layout,
        })
    }

    /// The affinity and the clauses of a column, which decide how its values compare.
    pub fn comparison(&self, column: &str) -> Option<(Affinity, &Vec<String>)> {
        let mut columns = self.table.columns.iter().zip(self.clauses.as_ref()?);
        let (column, clauses) = columns.find(|(one, _)| one.name == column)?;
        Some((Affinity::of(&column.type_name, self.table.strict), clauses))
    }

    fn can_become(&self, former: &Self, has_whole_rows: bool) -> bool {
        let (new, old) = (&self.table, &former.table);
        let fits = |(now, was): (&db::Column, &db::Column)| {
            let is_rowid = new.key_kind == KeyKind::Integer && now.key_position == 1;
            now.name == was.name
                && Affinity::of(&now.type_name, new.strict)
                    == Affinity::of(&was.type_name, old.strict)
                && (!old.strict || new.strict && is_same(&now.type_name, &was.type_name))
                && (now.not_null || is_rowid || !was.not_null)
                && (has_whole_rows || now.default == was.default)
        };
        self.clauses.is_some()
            && (&self.clauses, &self.layout) == (&former.clauses, &former.layout)
            && (new.key_kind, self.has_counter) == (old.key_kind, former.has_counter)
            && self.checks.is_superset(&former.checks)
            && new.columns.iter().zip(&old.columns).all(fits)
    }
}

/// Gives tables and indexes their former `definitions`, inside the caller's transaction.
pub(super) fn apply(conn: &Connection, definitions: &[Definition]) -> Result<(), DbError> {
    let mut rows = Vec::new();
    for one in definitions {
        rows.push(Object { sql: Some(one.sql.clone()), ..Object::existing(conn, &one.name)? });
    }
    if rows.is_empty() { Ok(()) } else { schema::write(conn, &rows) }
}
