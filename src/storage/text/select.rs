//! A simple `SELECT` and a condition, cut into parts that keep the author's text and can be put together again.

use super::parsed::ParsedSql;
use super::tokens::{Span, Tokens};

const JOIN_WORDS: &str = ", join left inner cross natural outer";

/// One `SELECT` with a `FROM` clause, and without `WITH`, `WINDOW`, compound operators, and right or full joins.
#[derive(Clone, Debug)]
pub struct Select {
    pub is_distinct: bool,
    pub columns: String,
    pub from: String,
    pub sources: Vec<Source>,
    /// The terms of `WHERE` that `AND` joins.
    pub conditions: Vec<String>,
    pub group: Vec<String>,
    /// These three clauses begin with their keywords, or are empty.
    pub having: String,
    pub order: String,
    pub limit: String,
}

/// An item of a `FROM` clause.
#[derive(Clone, Debug)]
pub struct Source {
    /// Empty for a subquery.
    pub name: String,
    pub subquery: Option<String>,
    pub alias: String,
    /// The terms of its `ON` clause.
    pub on: Vec<String>,
    pub is_left_joined: bool,
}

/// A result column. Its name is in lower case, and empty for an expression without an alias.
pub struct Output {
    pub expression: String,
    pub name: String,
}

/// `name` or `qualifier.name`, in lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnName {
    pub qualifier: Option<String>,
    pub name: String,
}

/// `left [NOT] IN (query)`, where `left` is `column`, or a row value that begins with it.
pub struct Membership {
    pub left: String,
    pub column: ColumnName,
    pub is_negated: bool,
    pub query: String,
}

impl Select {
    pub fn parse(sql: &str) -> Option<Self> {
        let tokens = Tokens::new(sql).ok().filter(|tokens| tokens.is(0, "select"))?;
        if tokens.find(tokens.all(), "union except intersect window right full").is_some() {
            return None;
        }
        let mut end = tokens.all().end;
        let [limit, order, having, group, filter, from] =
            ["limit", "order", "having", "group", "where", "from"].map(|word| {
                let start = tokens.find(0..end, word).unwrap_or(end);
                start..std::mem::replace(&mut end, start)
            });
        let text = |span: Span| tokens.text(span).to_owned();
        Some(Self {
            is_distinct: tokens.is(1, "distinct"),
            columns: text(1 + usize::from(tokens.is_any(1, "distinct all"))..end),
            from: text(from.start + 1..from.end),
            sources: parse_sources(&tokens, from.start + 1..from.end)?,
            conditions: split_terms(tokens.text(filter.start + 1..filter.end), "and"),
            group: split_list(tokens.text(group.start + 2..group.end)),
            having: text(having),
            order: text(order),
            limit: text(limit),
        })
    }

    pub fn sql(&self) -> String {
        let Self { columns, from, having, order, limit, .. } = self;
        let distinct = if self.is_distinct { "DISTINCT " } else { "" };
        let by = if self.group.is_empty() { "" } else { "GROUP BY " };
        let (condition, group) = (join_terms(&self.conditions), self.group.join(", "));
        format!(
            "SELECT {distinct}{columns} FROM {from} WHERE {condition} {by}{group} {having} {order} {limit}"
        )
    }

    pub fn outputs(&self) -> Vec<Output> {
        split_list(&self.columns).into_iter().map(Output::parse).collect()
    }

    /// Its only source, if that is `table`.
    pub fn only_source(&self, table: &str) -> Option<&Source> {
        let first = self.sources.first().filter(|_| self.sources.len() == 1);
        first.filter(|source| source.name.eq_ignore_ascii_case(table))
    }

    /// Its `ORDER BY` and `LIMIT`, or nothing if it has no limit.
    pub fn limiting_clauses(&self) -> String {
        if self.limit.is_empty() { String::new() } else { format!("{} {}", self.order, self.limit) }
    }

    /// The terms of `PARTITION BY`, for each window among its columns.
    pub fn partitions(&self) -> Vec<Vec<String>> {
        let sql = ParsedSql::new(&self.columns);
        let tokens = sql.tokens();
        let terms = |at: usize| {
            let window = tokens.inside(at + 1);
            let end = tokens.find(window.clone(), "order rows range groups").unwrap_or(window.end);
            split_list(tokens.text(tokens.skip(window.start, "partition by")..end))
        };
        tokens.all().filter(|at| tokens.is(*at, "over")).map(terms).collect()
    }
}

fn parse_sources(tokens: &Tokens<'_>, span: Span) -> Option<Vec<Source>> {
    let (mut sources, mut at, mut is_left_joined) = (Vec::new(), span.start, false);
    while at < span.end {
        let end = tokens.find(at..span.end, JOIN_WORDS).unwrap_or(span.end);
        if end == at {
            is_left_joined |= tokens.is(at, "left");
            at += 1;
            continue;
        }
        let subquery = tokens.is_subquery(at).then(|| tokens.text(tokens.inside(at)).to_owned());
        let (name, next) = match subquery {
            Some(_) => (String::new(), tokens.close(at) + 1),
            None => tokens.qualified_name(at),
        };
        if name == "(" || tokens.is(next, "(") {
            return None;
        }
        let next = tokens.skip(next, "as");
        let has_alias = next < end && !tokens.is_any(next, "on using indexed not");
        let alias = if has_alias { tokens.name(next) } else { name.clone() };
        let on = tokens.find(at..end, "on").map_or("", |on| tokens.text(on + 1..end));
        sources.push(Source { name, subquery, alias, on: split_terms(on, "and"), is_left_joined });
        (at, is_left_joined) = (end, false);
    }
    (!sources.is_empty()).then_some(sources)
}

impl Output {
    fn parse(text: String) -> Self {
        let sql = ParsedSql::new(&text);
        let tokens = sql.tokens();
        let last = tokens.all().end.saturating_sub(1);
        let has_keyword = tokens.is(last.wrapping_sub(1), "as");
        let follows_value =
            tokens.is(last.wrapping_sub(1), ")") || tokens.column_name(&(0..last)).is_some();
        let is_name = tokens.column_name(&(last..last + 1)).is_some()
            && !tokens.is_any(last, "end isnull notnull")
            && !tokens.is(0, "not");
        if has_keyword || follows_value && is_name {
            let expression = tokens.text(0..last - usize::from(has_keyword)).to_owned();
            return Self { expression, name: tokens.name(last).to_ascii_lowercase() };
        }
        let name = ColumnName::parse(&text).map(|column| column.name).unwrap_or_default();
        Self { expression: text, name }
    }
}

impl ColumnName {
    pub fn parse(sql: &str) -> Option<Self> {
        let tokens = Tokens::new(sql).ok()?;
        let name = tokens.column_name(&tokens.all())?.to_ascii_lowercase();
        Some(Self {
            qualifier: tokens.is(1, ".").then(|| tokens.name(0).to_ascii_lowercase()),
            name,
        })
    }

    /// Whether it may belong to the table that is called `alias`.
    pub fn fits(&self, alias: &str) -> bool {
        self.qualifier.as_ref().is_none_or(|qualifier| qualifier.eq_ignore_ascii_case(alias))
    }

    /// The two columns of a term that compares them by one of `signs`.
    pub fn parse_pair(term: &str, signs: &str) -> Option<[Self; 2]> {
        let tokens = Tokens::new(term).ok()?;
        let sign = tokens.find(tokens.all(), signs)?;
        let side = |span: Span| Self::parse(tokens.text(span));
        Some([side(0..sign)?, side(sign + 1..tokens.all().end)?])
    }
}

impl Membership {
    pub fn parse(term: &str) -> Option<Self> {
        let tokens = Tokens::new(term).ok()?;
        let (start, keyword) = (tokens.skip(0, "not"), tokens.find(tokens.all(), "in")?);
        let end = keyword - usize::from(tokens.is(keyword.wrapping_sub(1), "not"));
        let is_row = tokens.is(start, "(") && tokens.close(start) + 1 == end;
        let first =
            if is_row { tokens.items(tokens.inside(start)).first()?.clone() } else { start..end };
        Some(Self {
            left: tokens.text(start..end).to_owned(),
            column: ColumnName::parse(tokens.text(first))?,
            is_negated: (start > 0) != (end < keyword),
            query: final_subquery(&tokens, keyword + 1)?.to_owned(),
        })
    }

    /// Whether it is `column IN (query)`.
    pub fn is_plain(&self) -> bool {
        !self.is_negated && !self.left.starts_with('(')
    }
}

/// The subquery that begins at `open`, if nothing follows it.
pub fn final_subquery<'t>(tokens: &Tokens<'t>, open: usize) -> Option<&'t str> {
    let is_final = tokens.is_subquery(open) && tokens.close(open) + 1 == tokens.all().end;
    is_final.then(|| tokens.text(tokens.inside(open)))
}

/// The query of a term that is `EXISTS (query)`.
pub fn parse_exists(term: &str) -> Option<&str> {
    final_subquery(&Tokens::new(term).ok().filter(|tokens| tokens.is(0, "exists"))?, 1)
}

/// The name, in lower case, and the arguments of an expression that is one call.
pub fn parse_call(expression: &str) -> Option<(String, &str)> {
    let tokens = Tokens::new(expression).ok()?;
    let name = tokens.call(0).filter(|_| tokens.close(1) + 1 == tokens.all().end)?;
    Some((name, tokens.text(tokens.inside(1))))
}

pub fn split_list(list: &str) -> Vec<String> {
    let Ok(tokens) = Tokens::new(list) else { return vec![list.to_owned()] };
    tokens.items(tokens.all()).into_iter().map(|item| tokens.text(item).to_owned()).collect()
}

/// The terms of a condition that `operator` joins, which is `and` or `or`, without their parentheses.
pub fn split_terms(condition: &str, operator: &str) -> Vec<String> {
    let Ok(tokens) = Tokens::new(condition) else { return vec![condition.to_owned()] };
    let (mut terms, mut waiting) = (Vec::new(), vec![tokens.all()]);
    while let Some(span) = waiting.pop() {
        let is_enclosed = tokens.is(span.start, "(") && tokens.close(span.start) + 1 == span.end;
        if is_enclosed && !tokens.is_subquery(span.start) {
            waiting.push(tokens.inside(span.start));
        } else if let Some(at) = find_operator(&tokens, &span).filter(|at| tokens.is(*at, operator))
        {
            waiting.extend([at + 1..span.end, span.start..at]);
        } else if !span.is_empty() {
            terms.push(tokens.text(span).to_owned());
        }
    }
    terms
}

/// The first `OR` of a condition, or else its first `AND`, outside of `CASE` and `BETWEEN`.
fn find_operator(tokens: &Tokens<'_>, span: &Span) -> Option<usize> {
    let (mut cases, mut betweens, mut first_and) = (0, 0, None);
    for at in tokens.outer(span.clone()) {
        match tokens.word(at).to_ascii_lowercase().as_str() {
            "case" => cases += 1,
            "end" if cases > 0 => cases -= 1,
            _ if cases > 0 => {}
            "between" => betweens += 1,
            "and" if betweens > 0 => betweens -= 1,
            "and" => first_and = first_and.or(Some(at)),
            "or" => return Some(at),
            _ => {}
        }
    }
    first_and
}

/// The condition that all `terms` hold.
pub fn join_terms(terms: &[String]) -> String {
    if terms.is_empty() { "1".to_owned() } else { format!("({})", terms.join(") AND (")) }
}

/// A form of `sql` that disregards case, quotes, white space, and the `alias` by which it calls its table.
pub fn normalize(sql: &str, alias: &str) -> Vec<String> {
    let Ok(tokens) = Tokens::new(sql) else { return vec![sql.to_owned()] };
    let is_alias = |at: usize| tokens.name(at).eq_ignore_ascii_case(alias);
    // A subquery may give the same name to a table of its own.
    let is_shadowed = tokens.all().any(|at| {
        is_alias(at)
            && (tokens.is_any(at + 1, "where on using") || tokens.is_any(at + 1, JOIN_WORDS))
    });
    let (mut words, mut at, mut subquery_end) = (Vec::new(), 0, 0);
    while at < tokens.all().end {
        if tokens.is_subquery(at) {
            subquery_end = subquery_end.max(tokens.close(at));
        }
        let is_inside = at < subquery_end;
        if is_alias(at) && tokens.is(at + 1, ".") && !(is_inside && is_shadowed) {
            words.extend(is_inside.then(String::new));
            at += 1;
        } else if tokens.is_literal(at) {
            words.push(tokens.word(at).to_owned());
        } else {
            words.push(tokens.name(at).to_ascii_lowercase());
        }
        at += 1;
    }
    words
}

/// An expression without subqueries, with `alias` and its dot removed from before its columns.
pub fn unqualify(expression: &str, alias: &str) -> String {
    let Ok(tokens) = Tokens::new(expression) else { return expression.to_owned() };
    let is_qualifier =
        |at: &usize| tokens.is(at + 1, ".") && tokens.name(*at).eq_ignore_ascii_case(alias);
    let qualifiers = tokens.all().filter(is_qualifier);
    tokens.replaced(qualifiers.map(|at| (tokens.bytes(&(at..at + 2)), " ".to_owned())).collect())
}
