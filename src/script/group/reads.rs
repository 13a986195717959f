//! What a statement reads, including through its triggers and through search indexes.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use super::touches::Part;
use crate::db::quote::ident;
use crate::db::schema::Object;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::script::analyse;
use crate::script::analyse::rehearse::Step;

/// Every token as a name in lower case.
pub(super) fn names(sql: &ParsedSql) -> BTreeSet<String> {
    let tokens = sql.tokens();
    tokens.all().map(|at| tokens.name(at).to_ascii_lowercase()).collect()
}

/// The definitions whose reads [`Step::reads`] leaves out, by their names in lower case.
#[derive(Default)]
pub(super) struct Definitions {
    triggers: BTreeMap<String, ParsedSql>,
    /// The external content table of each search index.
    contents: BTreeMap<String, String>,
}

impl Definitions {
    pub fn new(objects: &[Object]) -> Self {
        let mut definitions = Self::default();
        // Triggers and virtual tables have no b-tree.
        for object in objects.iter().filter(|object| object.root_page == 0 && object.kind != "view")
        {
            definitions.add(&object.kind, &object.name, &ParsedSql::new(object.definition()));
        }
        definitions
    }

    /// Adds what `step` creates.
    pub fn follow(&mut self, step: &Step) {
        if let Action::Schema(Ddl::Create { kind, name }) = &step.statement.action
            && step.is_effective
        {
            self.add(kind, name, &step.sql);
        }
    }

    fn add(&mut self, kind: &str, name: &str, sql: &ParsedSql) {
        if kind == "trigger" {
            self.triggers.insert(name.to_ascii_lowercase(), sql.clone());
        } else if let Some(table) = sql.content_table() {
            self.contents.insert(name.to_ascii_lowercase(), table);
        }
    }

    /// A trigger or a search index counts as reading every column of its sources.
    pub fn parts_read(&self, scratch: &mut Connection, step: &Step) -> Vec<(String, Part)> {
        let mut reads = Vec::from_iter(step.reads());
        for name in self.indirect_sources(step) {
            // A word that names no table or view does not compile.
            let all = format!("SELECT * FROM {}", ident(&name));
            reads.extend(analyse::reads(scratch, &all).unwrap_or_default());
        }

        let mut parts = Vec::new();
        for (table, columns) in reads {
            parts.extend(columns.iter().map(|column| (table.clone(), Part::column(column))));
            parts.push((table, Part::Presence));
        }
        if step.effects().is_some_and(|effects| !effects.triggers.is_empty()) {
            parts.push((step.sql.clauses().table.clone(), Part::Whole));
        }
        parts
    }

    /// The words that may name a table which `step` reads indirectly.
    fn indirect_sources(&self, step: &Step) -> BTreeSet<String> {
        let mut sources = BTreeSet::new();
        for table in step.reads().into_keys().filter(|table| !step.changes(table)) {
            sources.extend(self.contents.get(&table.to_ascii_lowercase()).cloned());
        }

        for (trigger, writes) in step.effects().into_iter().flat_map(|all| &all.triggers) {
            let Some(sql) = self.triggers.get(&trigger.to_ascii_lowercase()) else { continue };
            let mut named = names(sql);
            // An insert already counts as using its whole table.
            for (table, _) in writes.iter().filter(|(_, write)| write.inserts) {
                named.remove(&table.to_ascii_lowercase());
            }
            sources.extend(named);
        }
        sources
    }
}
