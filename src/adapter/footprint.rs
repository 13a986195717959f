//! Follows the statements of a migration: what it uses, and what it does under the framework's lock.

use super::scratch::Scratch;
use crate::migration::script::{Action, Ddl, ParsedSql};
use crate::script::group::{Tables, Tracker, Usage};
use crate::text::tokens::Tokens;

#[derive(Clone, Default)]
pub(super) struct Footprint {
    pub tracker: Tracker,
    pub usage: Usage,
    /// Whether it has a write or a definition, even a harmless one.
    pub has_changes: bool,
    /// The tables all of whose rows a single statement writes or indexes.
    pub rewritten: Tables,
    /// The tables whose rows `SQLite` deletes or changes because the migration drops their parent.
    pub cascades: Tables,
}

impl Footprint {
    /// An empty one for the statements that follow those of `tracker`.
    pub fn after(tracker: &Tracker) -> Self {
        Self { tracker: tracker.clone(), ..Self::default() }
    }

    /// Whether a write only fills a table that the migration has created from another.
    pub fn is_copy(&self, tokens: &Tokens<'_>) -> bool {
        tokens.skip(0, "insert into") > 0
            && self.usage.has_created(&tokens.qualified_name(2).0)
            && tokens.find(tokens.all(), "select").is_some()
    }

    /// Notes a statement before it runs on `scratch`.
    pub fn note(&mut self, scratch: &mut Scratch, sql: &str) {
        let sql = ParsedSql::new(sql);
        let lower = |name: &str| name.to_ascii_lowercase();
        match Action::of(&sql.tokens()) {
            Some(Action::Other) => {
                return self.tracker.note_query(&mut self.usage, &mut scratch.conn, &sql);
            }
            Some(Action::Rows) if sql.has_clause("where values limit") => {}
            Some(Action::Rows) => {
                self.rewritten.insert(lower(&sql.clauses().table));
                let tokens = sql.tokens();
                let source = tokens.find(tokens.all(), "from");
                self.rewritten.extend(source.map(|at| lower(&tokens.qualified_name(at + 1).0)));
            }
            Some(Action::Schema(Ddl::Create { kind, .. })) if kind == "index" => {
                self.rewritten.extend(sql.owning_table().map(|table| lower(&table)));
            }
            Some(Action::Schema(Ddl::DropColumn { table, .. })) => {
                self.rewritten.insert(lower(&table));
            }
            Some(Action::Schema(Ddl::Drop { kind, name })) if kind == "table" => {
                self.cascades.extend(scratch.cascading_children(&name));
            }
            Some(Action::Schema(_)) => {}
            _ => return,
        }
        self.has_changes = true;
        self.tracker.note(&mut self.usage, &mut scratch.conn, &sql);
    }

    /// Notes code that reads and writes `tables` by statements that dotfill does not see.
    pub fn note_unseen(&mut self, scratch: &Scratch, tables: &Tables) {
        self.tracker.note_unseen(&mut self.usage, &scratch.conn, tables);
    }
}
