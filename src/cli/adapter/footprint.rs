//! Which values a migration reads, and which it removes, noted one statement at a time.
//!
//! The engine compares whole files. This also covers what no file has: the queries of the
//! migration's code, and statements that the framework is about to run on its own connection.

use std::collections::BTreeSet;

use super::scratch::{ColumnName, Compiled, Scratch};
use crate::migration::script::tokens::Tokens;

pub(super) type Columns = BTreeSet<ColumnName>;

#[derive(Clone, Default)]
pub(super) struct Footprint {
    /// What the migration's code has read.
    queried: Columns,
    /// What its writes have read.
    read: Columns,
    /// What it has copied into a new table, from a table that it has not dropped yet.
    copied: Columns,
    /// Every column that a table has had when a definition named it.
    known: Columns,
    created: BTreeSet<String>,
    /// The columns whose values it drops, renames, overwrites or deletes.
    pub removed: Columns,
    /// The tables whose rows or definition it may change.
    pub changed: BTreeSet<String>,
    /// The tables all of whose rows a single statement writes or indexes.
    pub rewritten: BTreeSet<String>,
    /// The tables whose rows `SQLite` deletes or changes because the migration drops their parent.
    pub cascades: BTreeSet<String>,
    has_written: bool,
}

impl Footprint {
    /// Whether it writes rows, other than to rebuild a table.
    pub fn writes_rows(&self) -> bool {
        self.has_written || !self.copied.is_empty()
    }

    /// The columns that its result may be computed from.
    pub fn sources(&self) -> Columns {
        self.queried.iter().chain(&self.read).chain(&self.copied).cloned().collect()
    }

    /// Whether a write only fills a table that the migration has created from another.
    pub fn is_copy(&self, tokens: &Tokens<'_>) -> bool {
        let target = tokens.qualified_name(2).0.to_ascii_lowercase();
        tokens.skip(0, "insert into") > 0
            && self.created.contains(&target)
            && tokens.find(tokens.all(), "select").is_some()
    }

    /// Notes a statement before it runs on `scratch`. [`Self::note_schema`] follows a definition.
    pub fn note(&mut self, scratch: &mut Scratch, sql: &str, tokens: &Tokens<'_>) {
        let is_definition = tokens.is_any(0, "create alter drop");
        if !is_definition && !tokens.is_any(0, "select values with insert replace update delete") {
            return;
        }
        let Ok(compiled) = scratch.compile(sql) else { return self.note_unknown(scratch, tokens) };

        let mut read = &scratch.value_columns(&compiled.read) & &compiled.columns;
        if tokens.is(0, "insert") && tokens.all().any(|at| tokens.skip(at, "* from") > at) {
            // SQLite reports no columns when it transfers whole records.
            let named = scratch.value_columns(&names(tokens)).into_iter();
            read.extend(named.filter(|name| !compiled.written.contains(&name.table)));
        }
        let has = |words| tokens.find(tokens.all(), words).is_some();
        if tokens.is(0, "create") && has("index")
            || !compiled.is_query && !has("where values limit")
        {
            let all = if tokens.is(0, "update") { &compiled.updated } else { &read };
            self.rewritten.extend(all.iter().map(|name| name.table.clone()));
        }

        if is_definition {
            self.note_definition(scratch, tokens, read);
        } else if compiled.is_query {
            self.queried.extend(read);
        } else {
            self.note_write(scratch, tokens, &compiled, read);
        }
    }

    /// Notes code that reads and writes `tables` by statements that dotfill does not see.
    pub fn note_unseen(&mut self, scratch: &Scratch, tables: &BTreeSet<String>) {
        self.queried.extend(scratch.value_columns(tables));
        self.changed.extend(tables.iter().cloned());
        self.has_written = true;
    }

    /// Notes that the migration continues with writes that dotfill does not see.
    pub fn assume_writes(&mut self) {
        self.has_written = true;
    }

    /// A statement that only the framework's connection can compile may use any column of the
    /// tables that it names.
    fn note_unknown(&mut self, scratch: &Scratch, tokens: &Tokens<'_>) {
        let columns = scratch.value_columns(&names(tokens));
        if !tokens.is(0, "select") {
            self.changed.extend(columns.iter().map(|name| name.table.clone()));
            self.has_written = true;
        }
        if tokens.find(tokens.all(), "delete drop").is_some() {
            self.removed.extend(columns.iter().cloned());
        }
        self.read.extend(columns);
    }

    fn note_write(
        &mut self,
        scratch: &Scratch,
        tokens: &Tokens<'_>,
        compiled: &Compiled,
        read: Columns,
    ) {
        self.changed.extend(compiled.written.iter().cloned());
        self.removed.extend(scratch.value_columns(&compiled.deleted));
        if self.is_copy(tokens) {
            return self.note_copy(tokens, read);
        }

        // A value that is computed from itself is converted, not lost.
        let end = tokens.find(tokens.all(), "where").unwrap_or(tokens.all().end);
        let is_converted = |name: &ColumnName| {
            self.queried.contains(name)
                || (0..end).filter(|at| names_column(tokens, *at, name)).count() > 1
        };
        self.removed.extend(compiled.updated.iter().filter(|name| !is_converted(name)).cloned());
        if !tokens.is(0, "delete") {
            self.read.extend(
                read.into_iter()
                    .filter(|name| compiled.updated.len() > 1 || !compiled.updated.contains(name)),
            );
        }
        self.has_written = true;
    }

    /// A column that goes into two columns of a copy is the source of one, even in a rebuild.
    fn note_copy(&mut self, tokens: &Tokens<'_>, read: Columns) {
        let [start, end] = ["select", "from"]
            .map(|word| tokens.find(tokens.all(), word).unwrap_or(tokens.all().end));
        let items = tokens.items((start + 1).min(end)..end);
        for name in &read {
            let uses = items.iter().filter(|item| {
                tokens.is(item.end - 1, "*")
                    || (item.start..item.end).any(|at| names_column(tokens, at, name))
            });
            if uses.count() > 1 {
                self.read.insert(name.clone());
                self.has_written = true;
            }
        }
        self.copied.extend(read);
    }

    fn note_definition(&mut self, scratch: &Scratch, tokens: &Tokens<'_>, read: Columns) {
        let Some(table) = defined_table(tokens) else {
            // An index, a view or a trigger changes no value.
            self.changed.insert("sqlite_schema".to_owned());
            return;
        };
        let columns = scratch.value_columns([&table]);
        self.known.extend(columns.iter().cloned());
        self.changed.insert(table.clone());

        if tokens.is(0, "drop") {
            self.removed.extend(columns.difference(&self.copied).cloned());
            self.copied.retain(|name| name.table != table);
            self.cascades.extend(scratch.cascading_children(&table));
        } else if tokens.is(0, "alter") {
            self.rewritten.extend(tokens.find(tokens.all(), "drop").map(|_| table));
        } else if columns.is_empty() {
            if tokens.find(tokens.all(), "select").is_some() {
                self.note_copy(tokens, read);
            }
            self.created.insert(table);
        }
    }

    /// Notes the columns that are missing after a definition has run on `scratch`.
    pub fn note_schema(&mut self, scratch: &Scratch, tokens: &Tokens<'_>) {
        let Some(table) = defined_table(tokens).filter(|_| !tokens.is(0, "drop")) else { return };
        let renamed = tokens.all().find(|at| tokens.skip(*at, "rename to") > *at);
        let tables: Vec<_> = renamed
            .map(|at| tokens.name(at + 2).to_ascii_lowercase())
            .into_iter()
            .chain([table])
            .collect();

        let present = scratch.value_columns(&tables);
        let missing = self.known.difference(&present).filter(|name| tables.contains(&name.table));
        self.removed.extend(missing.cloned());
    }

    /// Notes the tables that the migration has copied, dropped and not created again.
    pub fn note_end(&mut self, scratch: &Scratch) {
        self.removed.extend(self.known.difference(&scratch.value_columns(&self.changed)).cloned());
    }
}

/// The table that a statement creates, alters or drops.
fn defined_table(tokens: &Tokens<'_>) -> Option<String> {
    let keyword = (1..3).find(|at| tokens.is(*at, "table"))?;
    let name = tokens.skip(tokens.skip(keyword + 1, "if exists"), "if not exists");
    Some(tokens.qualified_name(name).0.to_ascii_lowercase())
}

fn names(tokens: &Tokens<'_>) -> BTreeSet<String> {
    let words = tokens.all().filter(|at| !tokens.is_literal(*at));
    words.map(|at| tokens.name(at).to_ascii_lowercase()).collect()
}

fn names_column(tokens: &Tokens<'_>, at: usize, name: &ColumnName) -> bool {
    !tokens.is_literal(at) && tokens.name(at).eq_ignore_ascii_case(&name.column)
}
