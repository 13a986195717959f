//! Recognises the inserted rows that are copies of values which a rollback could not restore. Those rows are not deleted.
//!
//! The undo log does not say which row an inserted row was made from, so this goes by values, and errs towards keeping a
//! row. A row counts as a copy if it has the lost row's key, or its values in all other columns of the same names.
//! It is no copy of an updated row of its own table if the file's statements rule that out.

use std::collections::{HashMap, HashSet};

use rusqlite::Connection;
use rusqlite::types::ValueRef;
use xxhash_rust::xxh3::xxh3_64;

use crate::analyse::Verb;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{Datum, DbError};
use crate::migration::script::{Action, Ddl, ParsedSql, Statement};
use crate::runner::log::block::Shape;
use crate::statement::key::values;
use crate::text::clauses::{Body, RowByRow};
use crate::text::name::SqlName;

/// The rows of one table that have lost their values in the same columns.
#[derive(Debug)]
struct Lost {
    table: String,
    /// Whether inserted rows of the same table can be copies of them.
    has_own_copies: bool,
    /// In lower case.
    columns: Vec<String>,
    /// The numbers of the key's columns.
    key: Vec<usize>,
    /// The hashes of the values of all rows, row by row.
    cells: Vec<u64>,
}

/// One way in which an inserted row can match a lost one.
#[derive(Debug, Default)]
struct Probe {
    /// The columns that must be equal: of the lost row, and of the inserted one.
    pairs: Vec<(usize, usize)>,
    /// The lost rows that `hashes` has so far.
    indexed: usize,
    hashes: HashSet<u64>,
}

/// The values that were not restored.
#[derive(Debug)]
pub(super) struct Copies {
    /// The tables, in lower case, whose inserted rows are no copies of their updated ones.
    independent: HashSet<String>,
    lost: Vec<Lost>,
    /// By the columns of the inserted rows, and the number in `lost`.
    probes: HashMap<Vec<String>, Vec<Vec<Probe>>>,
}

/// The part of an `INSERT` that gives its values, without a condition that only chooses rows.
fn value_sources(insert: &ParsedSql) -> ParsedSql {
    let Body::Insert { select, .. } = &insert.clauses().body else { return insert.clone() };
    let (with, select) = (&insert.clauses().with, ParsedSql::new(select));
    ParsedSql::new(match RowByRow::cut(&select.tokens(), &[], &|_, _| false) {
        Some(it) => format!("{with} {} {} {} {}", it.with, it.columns, ident(&it.table), it.joins),
        None => format!("{with} {}", select.as_str()),
    })
}

/// The tables into which `file` inserts only values from elsewhere, or which only one of its statements writes.
fn list_independent(conn: &Connection, file: &[Statement]) -> Result<HashSet<String>, DbError> {
    if file.iter().any(|one| matches!(one.action, Action::Schema(Ddl::RenameTable { .. }))) {
        return Ok(HashSet::new());
    }
    let writes = file.iter().filter(|one| one.action == Action::Rows).map(|one| &one.text);
    let target = |sql: &ParsedSql| sql.clauses().table.to_ascii_lowercase();
    // Values can come through a view, or through any table that the file writes.
    let mut indirect = Objects::of(conn).kinds(&["view"]).names()?;
    indirect.extend(writes.clone().map(target));
    indirect.extend(file.iter().filter_map(|one| match &one.action {
        Action::Schema(Ddl::Create { name, .. }) => Some(name.to_string()),
        _ => None,
    }));
    let indirect: Vec<&str> = indirect.iter().map(String::as_str).collect();
    // For each table: its statements, and whether one of them may insert its own values.
    let mut tables = HashMap::<String, (usize, bool)>::new();
    for sql in writes {
        let (count, may_copy) = tables.entry(target(sql)).or_default();
        *count += 1;
        *may_copy = *may_copy || sql.is_insert() && value_sources(sql).mentions(&indirect);
    }
    let independent = tables.into_iter().filter(|(_, (count, may_copy))| *count == 1 || !may_copy);
    Ok(independent.map(|(table, _)| table).collect())
}

impl Copies {
    /// For the rollback of a file that has these statements.
    pub fn new(conn: &Connection, file: &[Statement]) -> Result<Self, DbError> {
        let independent = list_independent(conn, file)?;
        Ok(Self { independent, lost: Vec::new(), probes: HashMap::new() })
    }

    pub fn is_empty(&self) -> bool {
        self.lost.is_empty()
    }

    /// Adds the row of an entry of `shape`, whose `key` columns may be among its `cells`.
    pub fn add<'v>(
        &mut self,
        shape: &Shape,
        key: &[&SqlName],
        cells: impl Iterator<Item = (&'v str, ValueRef<'v>)>,
    ) {
        let (columns, hashes): (Vec<String>, Vec<u64>) =
            cells.map(|(name, value)| (name.to_ascii_lowercase(), hash(value))).unzip();
        let table = &shape.table;
        let has_own_copies =
            shape.verb != Verb::Update || !self.independent.contains(&table.to_ascii_lowercase());
        let is_alike = |lost: &&mut Lost| {
            lost.table == table.as_str()
                && lost.columns == columns
                && lost.has_own_copies == has_own_copies
        };
        match self.lost.iter_mut().find(is_alike) {
            Some(lost) => lost.cells.extend(hashes),
            None if columns.is_empty() => {}
            None => {
                let number = |name: &&SqlName| columns.iter().position(|one| one == *name);
                let key = key.iter().filter_map(number).collect();
                let table = table.clone();
                self.lost.push(Lost {
                    table: table.into(),
                    has_own_copies,
                    columns,
                    key,
                    cells: hashes,
                });
            }
        }
    }

    /// The table of a lost row that an inserted row may be a copy of. `row` has the encoded guards of `shape`.
    pub fn source_of(&mut self, shape: &Shape, row: &[u8]) -> Option<&str> {
        if self.lost.is_empty() {
            return None;
        }
        let cells: Vec<u64> = values(row).map(hash).collect();
        let probes = self.probes.entry(shape.guards.clone()).or_default();
        let new = self.lost[probes.len()..].iter().map(|lost| lost.probes(&shape.guards));
        probes.extend(new);
        let all = self.lost.iter().zip(probes);
        all.filter(|(lost, _)| lost.has_own_copies || lost.table != shape.table.as_str()).find_map(
            |(lost, probes)| {
                probes
                    .iter_mut()
                    .any(|probe| probe.matches(lost, &cells))
                    .then_some(lost.table.as_str())
            },
        )
    }
}

impl Lost {
    fn probes(&self, inserted: &[String]) -> Vec<Probe> {
        let inserted: Vec<String> = inserted.iter().map(|name| name.to_ascii_lowercase()).collect();
        let same_name =
            |at: usize| Some((at, inserted.iter().position(|name| *name == self.columns[at])?));
        let others = (0..self.columns.len()).filter(|at| !self.key.contains(at));
        let mut ways: Vec<Vec<(usize, usize)>> = vec![others.filter_map(same_name).collect()];
        if let [key] = self.key[..] {
            // `id` is also copied as `job_id` or `old_id`.
            let named =
                (0..inserted.len()).filter(|at| inserted[*at].ends_with(&self.columns[key]));
            ways.extend(named.map(|at| vec![(key, at)]));
        } else {
            ways.extend(self.key.iter().map(|at| same_name(*at)).collect::<Option<Vec<_>>>());
        }
        ways.retain(|pairs| !pairs.is_empty());
        if ways.is_empty() {
            let from = if self.key.is_empty() {
                (0..self.columns.len()).collect()
            } else {
                self.key.clone()
            };
            ways.extend(
                from.into_iter()
                    .flat_map(|from| (0..inserted.len()).map(move |to| vec![(from, to)])),
            );
        }
        ways.into_iter().map(|pairs| Probe { pairs, ..Probe::default() }).collect()
    }
}

impl Probe {
    fn matches(&mut self, lost: &Lost, inserted: &[u64]) -> bool {
        for row in lost.cells.chunks(lost.columns.len()).skip(self.indexed) {
            self.hashes.extend(combine(self.pairs.iter().map(|(from, _)| row[*from])));
            self.indexed += 1;
        }
        combine(self.pairs.iter().map(|(_, to)| inserted[*to]))
            .is_some_and(|hash| self.hashes.contains(&hash))
    }
}

/// 0 for NULL. A number equals its text, because the copy's column may have another affinity.
fn hash(value: ValueRef<'_>) -> u64 {
    match value {
        ValueRef::Null => 0,
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => xxh3_64(bytes),
        ValueRef::Integer(_) | ValueRef::Real(_) => {
            let text = Datum::from(value).to_string();
            xxh3_64(text.strip_suffix(".0").unwrap_or(&text).as_bytes())
        }
    }
}

/// `None` if all values are NULL.
fn combine(hashes: impl Iterator<Item = u64>) -> Option<u64> {
    Some(hashes.fold(0_u64, |sum, hash| sum.rotate_left(7) ^ hash)).filter(|sum| *sum != 0)
}
