//! `UPDATE`, `DELETE` and `INSERT` cut into their clauses, each in the author's own text. Only statements that
//! `SQLite` has compiled are cut, so nothing here reports a syntax error.

use super::select::Select;
use super::tokens::{Span, Tokens};
use crate::text::name::SqlName;

/// A statement that writes rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clauses {
    /// The whole `WITH` clause, or nothing.
    pub with: String,
    /// The names that it defines.
    pub with_names: Vec<SqlName>,
    /// The word after `OR`, in upper case.
    pub conflict: Option<String>,
    pub table: SqlName,
    pub alias: Option<String>,
    pub body: Body,
}

/// What differs between the kinds of statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Body {
    Update {
        sets: Vec<Assignment>,
        from: Option<String>,
        filter: Filter,
    },
    Delete(Filter),
    Insert {
        /// The list of columns, with its parentheses, or nothing.
        columns: String,
        select: String,
        /// All `ON CONFLICT` clauses, or nothing.
        upsert: String,
        /// For `CREATE TABLE .. AS`: everything before the `SELECT`.
        create: Option<String>,
    },
    /// `INSERT .. VALUES` and `DEFAULT VALUES`.
    #[default]
    Values,
}

/// `column = value`, or `(a, b) = (SELECT ..)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub columns: Vec<String>,
    pub value: String,
}

/// The only `ON CONFLICT` clause of an `INSERT`.
pub struct Upsert<'t> {
    /// The terms of its key with their `WHERE` clause, or nothing.
    pub target: &'t str,
    /// The text from `DO` on.
    pub action: &'t str,
}

/// Which rows an `UPDATE` or a `DELETE` is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// What follows `WHERE`.
    pub condition: Option<String>,
    /// `ORDER BY` and `LIMIT`, with these words, or nothing.
    pub order: String,
}

/// A `SELECT` each of whose rows comes from one row of the first table that it names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowByRow {
    pub with: String,
    pub columns: String,
    pub table: String,
    /// How the statement refers to that table.
    pub alias: String,
    /// What follows that table, its alias and its `INDEXED BY` in the `FROM` clause.
    pub joins: String,
    pub filter: Filter,
}

/// The number of the first token after the `WITH` clause with which `span` begins.
pub fn after_with(tokens: &Tokens<'_>, span: Span) -> usize {
    let is_verb = |at: &usize| {
        tokens.is(at.wrapping_sub(1), ")")
            && tokens.is_any(*at, "update delete insert replace select values")
    };
    tokens.outer(span.clone()).find(is_verb).unwrap_or(span.end)
}

/// The end of the `WITH` clause at the beginning of `span`, and the names that it defines.
pub(super) fn with(tokens: &Tokens<'_>, span: Span) -> (usize, Vec<SqlName>) {
    if !tokens.is(span.start, "with") {
        return (span.start, Vec::new());
    }
    let end = after_with(tokens, span.clone());
    let items = tokens.items(tokens.skip(span.start + 1, "recursive")..end);
    (end, items.iter().map(|item| tokens.name(item.start)).collect())
}

/// The table of an `UPDATE`, `INSERT` or `REPLACE`. Unlike [`Clauses::cut`], this takes any tokens.
pub fn updated_or_inserted_table(tokens: &Tokens<'_>) -> Option<SqlName> {
    let verb = if tokens.is(0, "with") { after_with(tokens, tokens.all()) } else { 0 };
    let at = if tokens.is(verb + 1, "or") { verb + 3 } else { verb + 1 };
    let is_write = tokens.is_any(verb, "update insert replace");
    is_write.then(|| tokens.qualified_name(tokens.skip(at, "into")).0)
}

impl Clauses {
    /// Cuts a statement of `migration::script::Action::Rows`.
    pub fn cut(tokens: &Tokens<'_>) -> Self {
        let (verb, with_names) = with(tokens, tokens.all());
        let end = tokens.all().end;
        let mut clauses =
            Self { with: tokens.text(0..verb).to_owned(), with_names, ..Self::default() };
        let mut at = verb + 1;
        if tokens.is(verb, "replace") {
            clauses.conflict = Some("REPLACE".to_owned());
        } else if tokens.is(at, "or") {
            clauses.conflict = Some(tokens.word(at + 1).to_ascii_uppercase());
            at += 2;
        }
        if tokens.is(verb, "create") && tokens.is_any(at, "temp temporary") {
            at += 1;
        }
        for words in ["into", "from", "table", "if not exists"] {
            at = tokens.skip(at, words);
        }
        (clauses.table, at) = tokens.qualified_name(at);
        if tokens.is(verb, "create") {
            clauses.body = Body::Insert {
                columns: String::new(),
                select: tokens.text(at + 1..end).to_owned(),
                upsert: String::new(),
                create: Some(tokens.text(0..at + 1).to_owned()),
            };
            return clauses;
        }
        if tokens.is(at, "as") {
            clauses.alias = Some(tokens.name(at + 1).into());
            at += 2;
        }
        let rest = after_index_hint(tokens, at)..end;
        clauses.body = match tokens.word(verb).to_ascii_lowercase().as_str() {
            "update" => update(tokens, rest),
            "delete" => Body::Delete(filter(tokens, rest)),
            _ => insert(tokens, rest),
        };
        clauses
    }

    /// Whether a row that is written may remove others that share a unique key with it, by this statement's own clause.
    pub fn replaces(&self) -> bool {
        self.conflict.as_deref() == Some("REPLACE")
    }
}

pub(super) fn after_index_hint(tokens: &Tokens<'_>, at: usize) -> usize {
    if tokens.is(at, "indexed") { at + 3 } else { tokens.skip(at, "not indexed") }
}

fn update(tokens: &Tokens<'_>, span: Span) -> Body {
    let until = |from: usize, words| tokens.find(from..span.end, words).unwrap_or(span.end);
    let sets_end = until(span.start, "from where returning order limit");
    let from_end = until(sets_end, "where returning order limit");
    let items = tokens.items(span.start + 1..sets_end);
    Body::Update {
        sets: items.into_iter().flat_map(|item| assignments(tokens, item)).collect(),
        from: (from_end > sets_end).then(|| tokens.text(sets_end + 1..from_end).to_owned()),
        filter: filter(tokens, from_end..span.end),
    }
}

/// The assignments in all `DO UPDATE` clauses of an `INSERT`.
pub(super) fn upsert_assignments(tokens: &Tokens<'_>) -> Vec<Assignment> {
    let end = tokens.all().end;
    let sets = tokens.outer(tokens.all()).filter(|at| tokens.is(*at, "set"));
    let items = sets.flat_map(|set| {
        tokens.items(set + 1..tokens.find(set..end, "where on returning ;").unwrap_or(end))
    });
    items.flat_map(|item| assignments(tokens, item)).collect()
}

fn assignments(tokens: &Tokens<'_>, item: Span) -> Vec<Assignment> {
    let mut value = tokens.close(item.start) + 2..item.end;
    let one = |name: usize, value: Span| Assignment {
        columns: vec![tokens.name(name).into()],
        value: tokens.text(value).to_owned(),
    };
    if !tokens.is(item.start, "(") {
        return vec![one(item.start, value)];
    }
    let names = tokens.items(tokens.inside(item.start));
    if let [name] = &names[..] {
        return vec![one(name.start, value)];
    }
    while tokens.is(value.start + 1, "(") && tokens.close(value.start + 1) + 2 == value.end {
        value = tokens.inside(value.start);
    }
    if tokens.is_subquery(value.start) {
        let columns = names.iter().map(|name| tokens.name(name.start).into()).collect();
        return vec![Assignment { columns, value: tokens.text(value).to_owned() }];
    }
    let values = tokens.items(tokens.inside(value.start));
    names.iter().zip(values).map(|(name, value)| one(name.start, value)).collect()
}

pub(super) fn filter(tokens: &Tokens<'_>, span: Span) -> Filter {
    let end = tokens.find(span.clone(), "returning order limit").unwrap_or(span.end);
    let order = tokens.find(span.clone(), "order limit").unwrap_or(span.end);
    Filter {
        condition: tokens.is(span.start, "where").then(|| tokens.text(span.start + 1..end).into()),
        order: tokens.text(order..span.end).to_owned(),
    }
}

fn insert(tokens: &Tokens<'_>, span: Span) -> Body {
    let start = if tokens.is(span.start, "(") { tokens.close(span.start) + 1 } else { span.start };
    let end = tokens.find(start..span.end, "returning").unwrap_or(span.end);
    let is_upsert =
        |at: &usize| tokens.skip(*at, "on conflict") > *at && tokens.is_any(at + 2, "( do");
    let upsert = tokens.outer(start..end).find(is_upsert).unwrap_or(end);
    if tokens.find(start..upsert, "select").is_none() {
        return Body::Values;
    }
    Body::Insert {
        columns: tokens.text(span.start..start).to_owned(),
        select: tokens.text(start..upsert).to_owned(),
        upsert: tokens.text(upsert..end).to_owned(),
        create: None,
    }
}

impl<'t> Upsert<'t> {
    /// Cuts the `upsert` of [`Body::Insert`]. Returns `None` unless that is one clause.
    pub fn parse(upsert: &'t str) -> Option<Self> {
        let tokens = Tokens::new(upsert).ok()?;
        let (start, end) = (tokens.find(tokens.all(), "do")?, tokens.all().end);
        let is_only = tokens.find(start..end, "on").is_none();
        is_only.then(|| Self { target: tokens.text(2..start), action: tokens.text(start..end) })
    }
}

impl Filter {
    /// Whether each row of a table gives at least one row, if `joins` follow that table.
    pub fn takes_every_row(&self, joins: &str) -> bool {
        let is_left_join = |tokens: Tokens<'_>| {
            let mut joins = tokens.outer(tokens.all()).filter(|at| tokens.is_any(*at, "join ,"));
            joins.all(|at| tokens.is_any(at.wrapping_sub(1), "left outer"))
        };
        let has_limit = |tokens: Tokens<'_>| tokens.find(tokens.all(), "limit").is_some();
        self.condition.is_none()
            && Tokens::new(joins).is_ok_and(is_left_join)
            && !Tokens::new(&self.order).is_ok_and(has_limit)
    }
}

/// The names in the `columns` of an `INSERT`.
pub fn listed_columns(columns: &str) -> Vec<String> {
    Tokens::new(columns).map_or_default(|tokens| tokens.listed_names(tokens.inside(0)))
}

/// Whether these result `columns` name `column`, or all columns.
pub fn selects(columns: &str, column: &str) -> bool {
    let Ok(tokens) = Tokens::new(columns) else { return false };
    tokens.items(tokens.all()).iter().any(|item| tokens.is(item.end - 1, "*"))
        || tokens.all().any(|at| tokens.name(at) == column)
}

impl RowByRow {
    /// Cuts a `SELECT`, if it has that form. `defined` are the names of an enclosing `WITH` clause, and
    /// `is_aggregate` knows functions by name and number of arguments.
    pub fn cut(
        tokens: &Tokens<'_>,
        defined: &[SqlName],
        is_aggregate: &dyn Fn(&str, usize) -> bool,
    ) -> Option<Self> {
        let select = Select::cut(tokens)?;
        let first = select.sources.first().filter(|source| source.is_named())?;
        let mut defined = select.with_names.iter().chain(defined);
        let combines_rows = select.is_distinct
            || !select.group.is_empty()
            || !select.having.is_empty()
            || select.has_window_clause
            || select.keeps_unmatched
            || aggregates(tokens, with(tokens, tokens.all()).0..tokens.all().end, is_aggregate);
        if combines_rows || defined.any(|name| name == first.name) {
            return None;
        }
        Some(Self {
            table: first.name.to_string(),
            alias: first.alias.clone(),
            with: select.with,
            columns: select.columns,
            joins: select.joins,
            filter: select.filter,
        })
    }
}

/// Whether an aggregate or a window function is called in `span`, outside of its subqueries.
pub fn aggregates(
    tokens: &Tokens<'_>,
    span: Span,
    is_aggregate: &dyn Fn(&str, usize) -> bool,
) -> bool {
    let mut at = span.start;
    while at < span.end {
        let arguments = || {
            let inside = tokens.inside(at + 1);
            let end = tokens.find(inside.clone(), "order").unwrap_or(inside.end);
            tokens.items(inside.start..end).len()
        };
        if tokens.call(at).is_some_and(|name| is_aggregate(&name, arguments())) {
            return true;
        }
        at = if tokens.is_subquery(at) { tokens.close(at) } else { at } + 1;
    }
    false
}
