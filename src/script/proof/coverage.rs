//! Decides how each table that the file writes is compared.
//!
//! | table | what the plain result is compared with |
//! |---|---|
//! | has a copy | the copy |
//! | is small | its rows in a rehearsal of the switch |
//! | only statements that the switch leaves out can write it | its rows before the file |
//! | only statements that the switch runs as written, on the real rows, can write it | nothing: `SQLite` itself writes it |
//! | any other | nothing, and the proof is undecided |

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_128;

use super::digest::Digest;
use super::layout::{Layout, list_entries};
use super::subject::{Stored, Subject, name_value};
use super::usage::{TableId, Usage};
use super::{Candidate, WHAT};
use crate::db::full_text::leaves::Leaves;
use crate::db::quote::{ident, list};
use crate::db::{self, Cells, DbError, KeyKind, ScanKey, ScanTerm, Sql, Table};

/// The most that is read of one table under the write lock.
const SMALL_ROWS_MAX: usize = 2000;
const SMALL_BYTES_MAX: usize = 1 << 20;

const COUNTERS: &str = "sqlite_sequence";

#[derive(Default)]
pub(super) struct Coverage {
    pub subjects: Vec<Subject>,
    /// The tables that the switch leaves as they are.
    pub untouched: Vec<TableId>,
    /// Why the proof cannot pass, if a table cannot be compared.
    pub gap: Option<String>,
}

/// What the file leaves of the tables that it writes or that have copies.
pub(super) struct Results {
    /// The layout of each ordinary table.
    layouts: BTreeMap<TableId, Layout>,
    /// For each FTS5 table that stores its content, that inner table.
    contents: BTreeMap<TableId, (String, Layout)>,
    has_counters: bool,
}

impl Results {
    /// `conn` has the schema that the file leaves.
    pub fn read(conn: &Connection, usage: &Usage, candidate: &Candidate) -> Result<Self, DbError> {
        let (mut layouts, mut contents) = (BTreeMap::new(), BTreeMap::new());
        for (id, name) in lasting(usage, candidate) {
            if usage.table(id).module.is_none() {
                layouts.insert(id, Layout::of_table(conn, name)?);
            } else if let Some(content) = own_content(conn, name)? {
                let layout = Layout::of_table(conn, &content)?;
                contents.insert(id, (content, layout));
            }
        }
        Ok(Self { layouts, contents, has_counters: db::has_table(conn, COUNTERS)? })
    }

    pub fn key_kind(&self, id: TableId) -> Option<KeyKind> {
        self.layouts.get(&id).map(|layout| layout.key_kind)
    }
}

/// The tables that the file writes or that have copies, and that it leaves, each with its name.
fn lasting<'u>(usage: &'u Usage, candidate: &Candidate) -> Vec<(TableId, &'u str)> {
    let mut all = usage.written();
    all.extend(candidate.copies.iter().filter_map(|copy| usage.find(&copy.table)));
    let named = all.into_iter().filter_map(|id| Some((id, usage.table(id).after.as_deref()?)));
    let mut named: Vec<_> = named.filter(|(_, name)| !name.starts_with("sqlite_")).collect();
    // A table whose ids others refer to comes before those.
    named.sort_by_key(|(id, _)| usage.writers(*id).next().map(|(at, _)| at));
    named
}

fn own_content(conn: &Connection, name: &str) -> Result<Option<String>, DbError> {
    let inner = db::full_text::fts5_tables(conn, name)?;
    Ok(inner.into_iter().find(|(ending, _)| *ending == "content").map(|(_, table)| table))
}

impl Coverage {
    /// The subjects of the copies. `live` is the application's database, before the switch.
    pub fn of_copies(
        live: &Connection,
        usage: &Usage,
        results: &Results,
        candidate: &Candidate,
    ) -> Result<Vec<Subject>, DbError> {
        let mut subjects = Vec::new();
        for (id, name) in lasting(usage, candidate) {
            let Some(copy) = candidate.copy_of(name) else { continue };
            if let Some(layout) = results.layouts.get(&id) {
                let order = Table::read_to_index(live, copy)?.scan;
                let stored = Stored::Copy { table: copy.to_owned(), order };
                let mut subject = Subject::new(Some(id), name, layout.clone(), stored);
                // A hidden rowid that SQLite assigns is no data, unless something refers to it.
                let is_assigned = usage.steps.iter().any(|step| step.numbers.contains_key(&id));
                let is_read = usage.steps.iter().any(|step| step.reads_ids.contains(&id));
                let is_new = usage.table(id).before.is_none();
                subject
                    .open
                    .extend(layout.hidden_rowid().filter(|_| (is_assigned || is_new) && !is_read));
                subjects.push(subject);
                continue;
            }
            if let Some((content, layout)) = results.contents.get(&id) {
                let id_column = ScanTerm { sql: "id".to_owned(), ..ScanTerm::default() };
                let order = ScanKey { terms: vec![id_column], stable: true };
                let stored = Stored::Copy { table: format!("{copy}_content"), order };
                subjects.push(Subject::new(Some(id), content, layout.clone(), stored));
            }
            subjects.push(Subject::new(
                Some(id),
                name,
                Layout::of_entries(),
                Stored::Search(copy.to_owned()),
            ));
        }
        Ok(subjects)
    }

    /// Covers the tables that have no copy. `switched` is inside a rehearsal of the switch, which has `rewritten` some steps.
    pub fn of_others(
        switched: &Connection,
        usage: &Usage,
        results: &Results,
        candidate: &Candidate,
        rewritten: &BTreeSet<usize>,
    ) -> Result<Self, DbError> {
        let (mut coverage, all) = (Self::default(), lasting(usage, candidate));
        let left_out =
            candidate.left_out_steps.union(rewritten).flat_map(|at| &usage.steps[*at].writes);
        let copied = candidate.copies.iter().filter_map(|copy| usage.find(&copy.table));
        let inexact = usage.downstream(left_out.copied().chain(copied).collect());
        for (id, name) in all.iter().copied().filter(|(_, name)| candidate.copy_of(name).is_none())
        {
            let small = results
                .layouts
                .get(&id)
                .map(|layout| Subject::captured(switched, Some(id), name, layout));
            if let Some(subject) = small.transpose()?.flatten() {
                coverage.subjects.push(subject);
            } else if usage.writers(id).all(|(at, _)| candidate.left_out_steps.contains(&at)) {
                coverage.untouched.push(id);
            } else if inexact.contains(&id) {
                coverage.gap = Some(format!(
                    "table {} is too large to be read under the write lock",
                    ident(name)
                ));
            }
        }
        if results.has_counters && db::has_table(switched, COUNTERS)? {
            match Subject::captured(switched, None, COUNTERS, &Layout::of_counters())? {
                Some(counters) => {
                    let only =
                        Some(all.iter().map(|(_, name)| name_value(name)).collect::<BTreeSet<_>>());
                    coverage.subjects.push(Subject { only, ..counters });
                }
                None => {
                    coverage.gap =
                        Some(format!("{COUNTERS} is too large to be read under the write lock"));
                }
            }
        }
        Ok(coverage)
    }
}

impl Subject {
    /// With the rows that a table has now; `None` if they are too many.
    fn captured(
        conn: &Connection,
        id: Option<TableId>,
        name: &str,
        layout: &Layout,
    ) -> Result<Option<Self>, DbError> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        let is_small =
            |rows: &[Cells], bytes| rows.len() <= SMALL_ROWS_MAX && bytes <= SMALL_BYTES_MAX;
        each_stored_row(conn, name, layout, &mut |row| {
            bytes += row.bytes().len();
            rows.push(row.clone());
            is_small(&rows, bytes)
        })?;
        Ok(is_small(&rows, bytes).then(|| Self::new(id, name, layout.clone(), Stored::Rows(rows))))
    }
}

fn each_stored_row(
    conn: &Connection,
    table: &str,
    layout: &Layout,
    more: &mut dyn FnMut(&Cells) -> bool,
) -> Result<(), DbError> {
    let columns = list(layout.columns.iter().map(|column| ident(column)));
    each_result(conn, &format!("SELECT {columns} FROM main.{}", ident(table)), more)
}

pub(super) fn each_result(
    conn: &Connection,
    sql: &str,
    more: &mut dyn FnMut(&Cells) -> bool,
) -> Result<(), DbError> {
    db::scan(conn, (WHAT, sql), [], &mut |row| Ok(more(row)))
}

/// The rows of a table of the scratch database, or what a search index finds, without regard to the names of columns.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Contents {
    /// How many values a row has; 0 if there is none.
    pub width: usize,
    digest: Digest,
}

impl Contents {
    pub fn read(conn: &Connection, name: &str, module: Option<&str>) -> Result<Self, DbError> {
        let mut contents = Self::default();
        match module {
            None => contents.add_table(conn, name)?,
            Some(module @ ("fts3" | "fts4" | "fts5")) => {
                contents.add_entries(conn, name, module)?;
                own_content(conn, name)?
                    .map_or(Ok(()), |table| contents.add_table(conn, &table))?;
            }
            Some(_) => {
                let sql = format!("SELECT * FROM main.{}", ident(name));
                each_result(conn, &sql, &mut |row| contents.add(row))?;
            }
        }
        Ok(contents)
    }

    fn add(&mut self, row: &Cells) -> bool {
        self.digest.add(row.bytes());
        self.width = self.width.max(row.len());
        true
    }

    fn add_table(&mut self, conn: &Connection, name: &str) -> Result<(), DbError> {
        each_stored_row(conn, name, &Layout::of_table(conn, name)?, &mut |row| self.add(row))
    }

    fn add_entries(&mut self, conn: &Connection, name: &str, module: &str) -> Result<(), DbError> {
        let sql = format!("SELECT * FROM {}", list_entries(conn, module, "main", name)?);
        // This query also has FTS5 flush the entries of the open transaction.
        conn.has(WHAT, &sql, [])?;
        match Leaves::of_default_format(conn, name)? {
            Some(index) => index.each_term(&mut |term, rows| {
                let numbers = rows.iter().map(|(id, hash)| [id.to_le_bytes(), hash.to_le_bytes()]);
                let numbers: Vec<_> = numbers.collect();
                let rows = xxh3_128(numbers.as_flattened().as_flattened());
                self.digest.add(&[&rows.to_le_bytes(), term].concat());
            })?,
            None => each_result(conn, &sql, &mut |row| self.add(row))?,
        }
        super::layout::drop_entries(conn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_contents_of_a_search_index_follow_its_open_transaction_but_not_its_segments() {
        for options in ["", ", detail = column", ", content = '', contentless_delete = 1"] {
            let conn = Connection::open_in_memory().expect("a database");
            let content = if options.contains("content") { "" } else { ", content = ''" };
            let create = format!("CREATE VIRTUAL TABLE s USING fts5(a, b{content}{options})");
            conn.execute_batch(&create).expect(options);
            let after = |sql: &str| {
                conn.execute_batch(sql).expect(sql);
                Contents::read(&conn, "s", Some("fts5")).expect(sql)
            };
            let insert =
                |values: &str| format!("INSERT INTO s (rowid, a, b) VALUES (1, {values});");
            let delete = match content {
                "" => "DELETE FROM s WHERE rowid = 1;",
                _ => "INSERT INTO s (s, rowid, a, b) VALUES ('delete', 1, 'x', 'y');",
            };
            let before = after(&format!("{} BEGIN", insert("'x', 'y'")));
            assert!(after(&format!("{delete} {}", insert("'x', 'y'"))) == before, "{options}");
            assert!(after(&format!("{delete} {}", insert("'y', 'x'"))) != before, "{options}");
        }
    }
}
