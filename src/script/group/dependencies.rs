//! Finds the earlier migrations of a deploy on which a later one depends.
//!
//! A migration depends on an earlier one if it
//! - drops, renames, deletes from, overwrites or constrains what that one has read or written in
//!   rows, or adds a trigger there;
//! - inserts, overwrites or deletes rows by what that one has computed; or
//! - puts back rows, a trigger or a unique index that the earlier one has removed.
//!
//! Tables that the deploy creates count only once they get rows from the application's tables.

use std::collections::BTreeSet;
use std::ops::Range;

use rusqlite::Connection;

use super::reads::{Definitions, names};
use super::touches::{Part, Touches};
use crate::db::effects::TableWrites;
use crate::db::quote::ident;
use crate::db::schema::{Object, Objects};
use crate::db::{self, DbError};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::script::{Action, Ddl, ParsedSql, Statement};
use crate::migration::{Change, Migration};
use crate::script::analyse::Batched;
use crate::script::analyse::rehearse::{Step, copy_schema, rehearse, statements};
use crate::script::ledger::Ledger;

/// Rehearses the migrations of a deploy in turn.
pub(crate) struct Dependencies {
    scratch: Connection,
    ledger: Ledger,
    /// The names under which the application's rows are, or have been. `None` stands for all.
    live: Option<BTreeSet<String>>,
    /// Columns that the deploy has added, and that the old version therefore does not write.
    added: BTreeSet<(String, Part)>,
    /// What was read or written.
    used: Touches,
    written: Touches,
    /// Tables that have lost rows, a unique index or their name, and dropped indexes.
    removed: Touches,
    /// For each migration, the earliest one on which it depends, or its own index.
    earliest: Vec<usize>,
}

/// Whether `files` need a rehearsal: one before the last names a table that the application has.
pub(super) fn are_possible(
    conn: &Connection,
    files: &[&Migration],
    options: &RunOptions,
) -> Result<bool, DbError> {
    let Some(live) = live_names(conn, options)? else { return Ok(true) };
    let mut earlier = files.iter().rev().skip(1).flat_map(|file| statements(file));
    Ok(!live.is_empty()
        && earlier.any(|statement| {
            may_reach_rows(statement) && !names(&statement.text).is_disjoint(&live)
        }))
}

/// Through a view, a trigger or a virtual table, later statements use tables that they do not name.
fn may_reach_rows(statement: &Statement) -> bool {
    match &statement.action {
        Action::Schema(Ddl::Create { kind, .. }) => {
            kind == "view" || kind == "trigger" || statement.text.tokens().is(1, "virtual")
        }
        Action::Schema(Ddl::AddColumn { .. }) => false,
        _ => true,
    }
}

/// A run that stops at a stage lets the application write the new tables too.
fn live_names(
    conn: &Connection,
    options: &RunOptions,
) -> Result<Option<BTreeSet<String>>, DbError> {
    if options.tuning.stage_percent.is_some_and(|percent| percent < 100.0) {
        return Ok(None);
    }
    let objects = Objects::of(conn).not_prefixed("_dotfill").not_prefixed("sqlite_");
    Ok(Some(objects.lowercase_names()?.into_iter().collect()))
}

impl Dependencies {
    pub fn new(conn: &Connection, options: &RunOptions) -> Result<Self> {
        let ledger = Ledger::new(conn)?;
        Ok(Self {
            scratch: copy_schema(conn, &ledger.equipment(options))?,
            ledger,
            live: live_names(conn, options)?,
            added: BTreeSet::new(),
            used: Touches::default(),
            written: Touches::default(),
            removed: Touches::default(),
            earliest: Vec::new(),
        })
    }

    /// Rehearses the next migration. Returns the index of the earliest one on which it depends.
    /// After an error, nothing more may be added.
    pub fn add(&mut self, migration: &Migration, options: &RunOptions) -> Result<Option<usize>> {
        self.add_begun(migration, &self.ledger.clone(), options)
    }

    /// As [`Self::add`], for a migration that is as far as `ledger` says.
    pub(super) fn add_begun(
        &mut self,
        migration: &Migration,
        ledger: &Ledger,
        options: &RunOptions,
    ) -> Result<Option<usize>> {
        let mut rules = Objects::of(&self.scratch).all()?;
        let mut definitions = Definitions::new(&rules);
        rules.retain(|object| object.kind == "trigger" || object.kind == "index");
        let steps = rehearse(&mut self.scratch, migration, ledger, options)?;
        self.add_derived_columns(migration);

        let own = self.earliest.len();
        self.earliest.push(own);
        let done = statements(migration).iter().take(ledger.done.len());
        done.filter(|one| one.action == Action::Rows && !inserts_constants(&one.text))
            .for_each(|one| self.follow_names(&one.text));
        for step in &steps {
            definitions.follow(step);
            match step.ddl() {
                _ if step.is_locked_only() => self.depend(self.used.earliest()),
                Some(ddl) if step.is_effective => self.follow_definition(step, ddl, &rules),
                None if step.statement.action == Action::Rows => {
                    self.follow_rows(step, &definitions);
                }
                _ => {}
            }
        }
        Ok(Some(self.earliest[own]).filter(|earliest| *earliest < own))
    }

    /// The migrations that depend on each other, with those between them.
    pub fn groups(&self) -> Vec<Range<usize>> {
        super::merge(self.earliest.iter().zip(1..).map(|(first, end)| *first..end).collect())
    }

    /// Whether a migration has written the application's rows, or rows computed from them.
    pub(super) fn has_written(&self) -> bool {
        self.written.earliest().is_some()
    }

    fn own(&self) -> usize {
        self.earliest.len() - 1
    }

    fn depend(&mut self, on: Option<usize>) {
        let own = self.own();
        self.earliest[own] = self.earliest[own].min(on.unwrap_or(own));
    }

    fn is_live(&self, name: &str) -> bool {
        self.live.as_ref().is_none_or(|live| live.contains(&name.to_ascii_lowercase()))
    }

    /// Later files may use the columns of a TOML file. Its triggers carry the application's writes.
    fn add_derived_columns(&self, migration: &Migration) {
        for change in &migration.changes {
            if let Change::Column(change) = change {
                let (table, column) = (ident(&change.table), ident(&change.column));
                // The column may exist already.
                let _ = self.scratch.execute_batch(&format!("ALTER TABLE {table} ADD {column}"));
            }
        }
    }

    /// A statement that has run may no longer compile, so it counts for all that it names.
    fn follow_names(&mut self, sql: &ParsedSql) {
        let names = names(sql);
        let tables: Vec<&String> = names
            .iter()
            .filter(|name| !matches!(db::relation(&self.scratch, name), Ok(None)))
            .collect();
        for table in tables {
            for name in &names {
                let part = if name == "*" { Part::Whole } else { Part::column(name) };
                self.used.add(table, part.clone(), self.own());
                self.written.add(table, part, self.own());
            }
        }
    }

    fn follow_rows(&mut self, step: &Step, definitions: &Definitions) {
        let Some(effects) = step.effects() else { return };
        let writes: Vec<_> =
            effects.direct.iter().chain(effects.triggers.values().flatten()).collect();
        let reads = definitions.parts_read(&mut self.scratch, step);
        let source = reads.iter().filter_map(|(table, part)| self.written.since(table, part)).min();
        let since = source.unwrap_or(self.own());

        let mut tables = reads.iter().map(|read| &read.0).chain(writes.iter().map(|write| write.0));
        let has_live_rows = source.is_some()
            || tables.any(|table| self.is_live(table))
            || step.sql.is_search_command() && self.live.as_ref().is_none_or(|all| !all.is_empty());
        if !has_live_rows {
            return;
        }
        if inserts_constants(&step.sql) && effects.triggers.is_empty() {
            self.depend(self.removed.since(&step.sql.clauses().table, &Part::Whole));
            return;
        }

        let replaces = step.batched().map_or(step.sql.clauses().replaces(), Batched::may_replace);
        for (table, writes) in writes {
            let writes = TableWrites { deletes: writes.deletes || replaces, ..writes.clone() };
            self.follow_writes(table, &writes, since);
        }
        for (table, part) in reads {
            self.used.add(&table, part, since);
        }
    }

    /// Follows writes whose values derive from the migration `since`.
    fn follow_writes(&mut self, table: &str, writes: &TableWrites, since: usize) {
        let source = self.is_live(table).then_some(since);
        if writes.deletes {
            self.depend(self.used.since(table, &Part::Whole));
            self.depend(source);
            self.used.add(table, Part::Presence, since);
            self.removed.add(table, Part::Whole, since);
        }

        for column in &writes.updates {
            let part = if column == "ROWID" { Part::Whole } else { Part::column(column) };
            if self.added.contains(&(table.to_ascii_lowercase(), part.clone())) {
                self.depend(self.used.since_if(table, |touched| *touched == part));
            } else {
                self.depend(self.used.since(table, &part));
                self.depend(source);
            }
            self.used.add(table, part.clone(), since);
            self.written.add(table, part, since);
        }

        if writes.inserts {
            // A constraint of the target may refuse the rows that an earlier migration has missed.
            self.depend(Some(since));
            self.depend(self.removed.since(table, &Part::Whole));
            self.used.add(table, Part::Whole, since);
            self.written.add(table, Part::Whole, since);
        }
    }

    /// `rules` are the triggers and indexes that existed before this migration.
    fn follow_definition(&mut self, step: &Step, ddl: &Ddl, rules: &[Object]) {
        match ddl {
            Ddl::Create { kind, .. } if kind == "trigger" => {
                let names = names(&step.sql);
                self.depend(
                    names.iter().filter_map(|name| self.used.since(name, &Part::Whole)).min(),
                );
            }
            Ddl::Create { name, .. } => {
                if let Some(table) = step.indexed_table().filter(|_| step.sql.has_any("unique")) {
                    self.constrain(&table, &step.sql);
                    self.depend(self.removed.since(name, &Part::Whole));
                }
            }
            Ddl::Drop { kind, name } => {
                let is_dropped =
                    |rule: &&Object| rule.kind == *kind && rule.name.eq_ignore_ascii_case(name);
                if let Some(rule) = rules.iter().find(is_dropped) {
                    self.remove_rule(rule);
                }
                if kind != "trigger" {
                    self.remove_name(name);
                }
            }
            Ddl::RenameTable { from, to } => self.rename_table(from, to),
            Ddl::AddColumn { table, column } => self.add_column(table, column, &step.sql),
            Ddl::DropColumn { table, column } => self.remove_column(table, column),
            Ddl::RenameColumn { table, from, to } => {
                self.used.rename_column(table, from, to);
                self.written.rename_column(table, from, to);
                self.remove_column(table, from);
            }
            Ddl::Alter { table } => self.constrain(table, &step.sql),
        }
    }

    fn constrain(&mut self, table: &str, sql: &ParsedSql) {
        let mut names = names(sql);
        // A constraint on a generated column also constrains the columns that it reads.
        if let Ok(table) = db::Table::read(&self.scratch, table) {
            let columns = names.iter().filter_map(|name| table.column(name));
            let named: Vec<_> = columns.map(|column| column.name.clone()).collect();
            names.extend(table.with_bases(&named).iter().map(|name| name.to_ascii_lowercase()));
        }
        let is_constrained = |part: &Part| match part {
            Part::Column(name) => names.contains(name),
            Part::Whole => true,
            Part::Presence => false,
        };
        self.depend(self.used.since_if(table, is_constrained));
        self.depend(self.removed.since(table, &Part::Whole));
    }

    /// Follows the drop of a trigger or an index, which a later migration may replace under any name.
    fn remove_rule(&mut self, rule: &Object) {
        if !self.is_live(&rule.table) {
            return;
        }
        if rule.kind == "trigger" {
            self.used.add(&rule.table, Part::Presence, self.own());
        } else if ParsedSql::new(rule.definition()).has_any("unique") {
            self.removed.add(&rule.table, Part::Presence, self.own());
        }
    }

    fn remove_name(&mut self, name: &str) {
        self.depend(self.used.since(name, &Part::Whole));
        if self.is_live(name) {
            self.removed.add(name, Part::Whole, self.own());
        }
    }

    fn rename_table(&mut self, from: &str, to: &str) {
        self.remove_name(from);
        self.depend(self.removed.since(to, &Part::Whole));
        self.used.rename_table(from, to);
        self.written.rename_table(from, to);

        if let (true, Some(live)) = (self.is_live(from), &mut self.live) {
            live.insert(to.to_ascii_lowercase());
        }
    }

    fn add_column(&mut self, table: &str, column: &str, sql: &ParsedSql) {
        if sql.checks_rows() {
            self.constrain(table, sql);
        }
        // The old version writes a column that takes the name of one of its own.
        let part = Part::column(column);
        if self.used.since_if(table, |touched| *touched == part).is_none() {
            self.added.insert((table.to_ascii_lowercase(), part));
        }
    }

    fn remove_column(&mut self, table: &str, column: &str) {
        self.depend(self.used.since(table, &Part::column(column)));
        if self.is_live(table) {
            self.used.add(table, Part::column(column), self.own());
        }
    }
}

/// Whether a statement only adds rows that no write of the application can change.
fn inserts_constants(sql: &ParsedSql) -> bool {
    sql.tokens().is(0, "insert")
        && sql.inserts_values()
        && !sql.has_any("select update replace")
        && !sql.is_search_command()
}
