//! Follows the temporary tables, views, indexes and triggers of a file from statement to statement.

use super::action::{Action, Ddl};
use crate::text::name::SqlName;
use crate::text::tokens::{Span, Tokens};

/// What a statement has to do with temporary objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Temporary {
    #[default]
    No,
    /// It changes the database, and names a temporary table or view.
    Reads,
    /// What it creates, alters, drops or writes is temporary.
    Target,
}

/// The temporary objects that exist: the name of each and that of its table.
#[derive(Clone, Debug, Default)]
pub(super) struct Temporaries(Vec<(SqlName, SqlName)>);

impl Temporaries {
    /// Classifies the statement `span`, and notes what it creates, renames and drops.
    pub fn follow(&mut self, tokens: &Tokens<'_>, span: Span, action: &Action) -> Temporary {
        let is_create = tokens.is(span.start, "create");
        let says_temporary = is_create && tokens.is_any(span.start + 1, "temp temporary");
        let Some(at) = target(tokens, span.clone(), action) else {
            return self.reads(tokens, span);
        };
        let name = tokens.qualified_name(at).0;
        let on = match action {
            Action::Schema(Ddl::Create { kind, .. }) if kind == "index" || kind == "trigger" => {
                tokens.find(at..span.end, "on").map(|on| on + 1)
            }
            _ => None,
        };
        let is_target = match schema(tokens, at) {
            Some(schema) => schema == "temp",
            None if is_create => says_temporary || on.is_some_and(|on| self.has(tokens, on)),
            None => self.has(tokens, at),
        };
        if !is_target {
            return self.reads(tokens, span);
        }
        match action {
            Action::Schema(Ddl::Drop { .. }) => {
                self.0.retain(|(object, table)| *object != name && *table != name);
            }
            Action::Schema(Ddl::RenameTable { to, .. }) => {
                let names = self.0.iter_mut().flat_map(|(object, table)| [object, table]);
                names.filter(|old| **old == name).for_each(|old| old.clone_from(to));
            }
            _ if is_create => {
                let table = on.map(|on| tokens.qualified_name(on).0);
                self.0.push((name.clone(), table.unwrap_or(name)));
            }
            _ => {}
        }
        Temporary::Target
    }

    /// Whether the name at `at` means a temporary object.
    fn has(&self, tokens: &Tokens<'_>, at: usize) -> bool {
        schema(tokens, at).map_or_else(|| self.exists(&tokens.name(at)), |schema| schema == "temp")
    }

    fn exists(&self, name: &str) -> bool {
        self.0.iter().any(|(object, _)| object == name)
    }

    /// A column with the name of a temporary table counts too, which is harmless.
    fn reads(&self, tokens: &Tokens<'_>, mut span: Span) -> Temporary {
        let is_named = !self.0.is_empty() && span.any(|at| self.exists(&tokens.name(at)));
        if is_named { Temporary::Reads } else { Temporary::No }
    }
}

/// The schema, in lower case, that precedes the name at `at`.
fn schema(tokens: &Tokens<'_>, at: usize) -> Option<String> {
    tokens.is(at + 1, ".").then(|| tokens.name(at).to_ascii_lowercase())
}

/// Where a statement names the object that it creates, alters, drops or writes.
fn target(tokens: &Tokens<'_>, span: Span, action: &Action) -> Option<usize> {
    if !matches!(action, Action::Rows | Action::Schema(_)) {
        return None;
    }
    if tokens.is_any(span.start, "create drop alter") {
        let kind = tokens.find(span, "table view index trigger")?;
        return Some(tokens.skip(tokens.skip(kind + 1, "if not exists"), "if exists"));
    }
    let has_with = tokens.is(span.start, "with");
    let verb = if has_with { crate::text::clauses::after_with(tokens, span) } else { span.start };
    let at = if tokens.is(verb + 1, "or") { verb + 3 } else { verb + 1 };
    Some(tokens.skip(tokens.skip(at, "into"), "from"))
}
