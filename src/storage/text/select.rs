//! A `SELECT` and a condition, cut into parts that keep the author's text and can be put together again.

use std::ops::Range;

use super::clauses::{Filter, after_index_hint, filter, with};
pub use super::normal_form::normalize;
use super::parsed::ParsedSql;
use super::tokens::{Span, Tokens};
use crate::text::name::SqlName;

/// One `SELECT` without compound operators.
#[derive(Clone, Debug)]
pub struct Select {
    /// The whole `WITH` clause, or nothing, and the names that it defines.
    pub(super) with: String,
    pub(super) with_names: Vec<SqlName>,
    pub is_distinct: bool,
    pub columns: String,
    pub from: String,
    pub sources: Vec<Source>,
    /// What follows the first source, its alias and its `INDEXED BY` in `from`.
    pub(super) joins: String,
    /// Whether it has a right or a full join.
    pub keeps_unmatched: bool,
    /// The terms of `WHERE` that `AND` joins.
    pub conditions: Vec<String>,
    pub group: Vec<String>,
    /// These three clauses begin with their keywords, or are empty.
    pub having: String,
    pub order: String,
    pub limit: String,
    pub(super) has_window_clause: bool,
    /// Its `WHERE`, `ORDER BY` and `LIMIT` as they were written.
    pub(super) filter: Filter,
}

/// An item of a `FROM` clause.
#[derive(Clone, Debug)]
pub struct Source {
    /// Empty for a subquery, a table-valued function, and a join in parentheses.
    pub name: SqlName,
    pub subquery: Option<String>,
    pub alias: String,
    /// The terms of its `ON` clause.
    pub on: Vec<String>,
    pub is_left_joined: bool,
}

/// A result column. Its name is in lower case, and empty for an expression without an alias.
pub struct Output {
    pub expression: String,
    pub name: SqlName,
    pub has_alias: bool,
}

/// `name` or `qualifier.name`, in lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnName {
    pub qualifier: Option<SqlName>,
    pub name: SqlName,
}

/// `left [NOT] IN (query)`, where `left` is `column`, or a row value that begins with it.
pub struct Membership {
    pub left: String,
    pub column: ColumnName,
    pub is_negated: bool,
    pub query: String,
}

impl Select {
    /// Cuts a `SELECT` that [`Self::sql`] can put together again. It reads tables or subqueries, and has no `WITH`, no
    /// `WINDOW`, and no right or full join.
    pub fn parse(sql: &str) -> Option<Self> {
        let select = Self::cut(&Tokens::new(sql).ok()?)?;
        let is_simple = select.with.is_empty()
            && !select.has_window_clause
            && !select.keeps_unmatched
            && !select.sources.is_empty()
            && select.sources.iter().all(|one| one.is_named() || one.subquery.is_some());
        is_simple.then_some(select)
    }

    /// Cuts the first `SELECT` of any query. That names the result columns.
    pub fn parse_first(sql: &str) -> Option<Self> {
        let tokens = Tokens::new(sql).ok()?;
        let end = tokens.find(tokens.all(), "union except intersect");
        Self::cut_until(&tokens, end.unwrap_or_else(|| tokens.statement_end()))
    }

    pub(super) fn cut(tokens: &Tokens<'_>) -> Option<Self> {
        if tokens.find(tokens.all(), "union except intersect").is_some() {
            return None;
        }
        Self::cut_until(tokens, tokens.statement_end())
    }

    fn cut_until(tokens: &Tokens<'_>, last: usize) -> Option<Self> {
        let (verb, with_names) = with(tokens, 0..last);
        if !tokens.is(verb, "select") {
            return None;
        }
        let mut end = last;
        let [limit, order, window, having, group, condition, from] =
            ["limit", "order", "window", "having", "group", "where", "from"].map(|word| {
                let start = tokens.find(verb..end, word).unwrap_or(end);
                start..std::mem::replace(&mut end, start)
            });
        let text = |span: Span| tokens.text(span).to_owned();
        let group = tokens.items(group.start + 2..group.end);
        let items = split_at_joins(tokens, from.start + 1..from.end);
        let sources: Vec<_> = items.iter().map(|item| Source::cut(tokens, item)).collect();
        let joins = sources.first().map_or(from.end, |(_, after)| *after);
        Some(Self {
            with: text(0..verb),
            with_names,
            is_distinct: tokens.is(verb + 1, "distinct"),
            columns: text(verb + 1 + usize::from(tokens.is_any(verb + 1, "distinct all"))..end),
            from: text(from.start + 1..from.end),
            sources: sources.into_iter().map(|(source, _)| source).collect(),
            joins: text(joins..from.end),
            keeps_unmatched: items.iter().any(|item| item.is_joined_by(tokens, "right full")),
            conditions: split_terms(tokens.text(condition.start + 1..condition.end), "and"),
            group: group.into_iter().map(|term| text(tokens.unwrapped(term))).collect(),
            having: text(having),
            order: text(order),
            limit: text(limit),
            has_window_clause: !window.is_empty(),
            filter: filter(tokens, from.end..last),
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
        Output::parse_all(&self.columns)
    }

    /// Its only source, if that is `table`.
    pub fn only_source(&self, table: &str) -> Option<&Source> {
        let first = self.sources.first().filter(|_| self.sources.len() == 1);
        first.filter(|source| source.name == table)
    }

    /// Its only source, if that has a name, and no clause but `WHERE` follows it.
    pub fn filtered_source(&self) -> Option<&Source> {
        let is_plain = !self.is_distinct
            && self.group.is_empty()
            && [&self.having, &self.order, &self.limit].iter().all(|clause| clause.is_empty());
        self.sources.first().filter(|first| is_plain && self.sources.len() == 1 && first.is_named())
    }

    /// Its `ORDER BY` and `LIMIT`, or nothing if it has no limit.
    pub fn limiting_clauses(&self) -> String {
        if self.limit.is_empty() { String::new() } else { format!("{} {}", self.order, self.limit) }
    }

    /// The expressions of its `ORDER BY`, each with whether it descends.
    pub fn sort_terms(&self) -> Vec<(String, bool)> {
        let sql = ParsedSql::new(&self.order);
        let tokens = sql.tokens();
        let cut = |mut term: Span| {
            if term.len() > 2
                && tokens.is(term.end - 2, "nulls")
                && tokens.is_any(term.end - 1, "first last")
            {
                term.end -= 2;
            }
            let expression = tokens.without_direction(term);
            let descends = tokens.is(expression.end, "desc");
            (tokens.text(tokens.unwrapped(expression)).to_owned(), descends)
        };
        tokens.items(2..tokens.all().end).into_iter().map(cut).collect()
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

/// `sql` with the definition of each named window in the place of its name, and without the `WINDOW` clauses. A clause
/// stays if one of its windows extends another, or is extended.
pub fn inline_windows(sql: &str) -> String {
    let Ok(tokens) = Tokens::new(sql) else { return sql.to_owned() };
    let last = tokens.all().end;
    let edits_of_query = |select: usize| {
        let end = tokens.find(select..last, ") union except intersect").unwrap_or(last);
        let clause = tokens.find(select..end, "window").filter(|at| tokens.is(at + 2, "as"))?;
        let after = tokens.find(clause..end, "order limit").unwrap_or(end);
        let windows = tokens.items(clause + 1..after);
        let named =
            |at: usize| windows.iter().find(|one| tokens.name(one.start) == tokens.name(at));
        let is_in_subquery = |at: usize| {
            (select..at).any(|open| tokens.is_subquery(open) && tokens.close(open) > at)
        };
        let mut edits = vec![(tokens.bytes(&(clause..after)), String::new())];
        for over in (select..end).filter(|at| tokens.is(*at, "over") && !is_in_subquery(*at)) {
            if !tokens.is(over + 1, "(") {
                let definition = tokens.text(named(over + 1).map(|one| one.start + 2..one.end)?);
                edits.push((tokens.bytes(&(over + 1..over + 2)), definition.to_owned()));
            } else if named(over + 2).is_some() {
                return None;
            }
        }
        let is_simple = |one: &Span| {
            named(one.start + 3).is_none() && !one.clone().any(|at| tokens.is(at, "select"))
        };
        windows.iter().all(is_simple).then_some(edits)
    };
    let queries = tokens.all().filter(|at| tokens.is(*at, "select"));
    tokens.replaced(queries.filter_map(edits_of_query).flatten().collect())
}

/// An item of a `FROM` clause, and the comma or the words that join it to those before it.
struct Joined {
    operator: Span,
    item: Span,
}

impl Joined {
    fn is_joined_by(&self, tokens: &Tokens<'_>, words: &str) -> bool {
        self.operator.clone().any(|at| tokens.is_any(at, words))
    }
}

fn split_at_joins(tokens: &Tokens<'_>, from: Span) -> Vec<Joined> {
    // A word such as `left` can also be a name.
    let operator_at = |at: usize| {
        let is_kind = |at: &usize| tokens.is_any(*at, "natural left right full outer inner cross");
        let last = at + (at..at + 3).take_while(is_kind).count();
        let is_join = tokens.is(last, "join") && !tokens.expects_operand(at);
        (is_join || tokens.is(at, ",")).then_some(at..last + 1)
    };
    let (mut all, mut operator) = (Vec::new(), from.start..from.start);
    while operator.end < from.end {
        let next = tokens.outer(operator.end..from.end).find_map(operator_at);
        let next = next.unwrap_or(from.end..from.end);
        all.push(Joined { item: operator.end..next.start, operator });
        operator = next;
    }
    all
}

impl Source {
    /// Also returns the number of the token after its alias and its `INDEXED BY`.
    fn cut(tokens: &Tokens<'_>, joined: &Joined) -> (Self, usize) {
        let Span { start, end } = joined.item;
        let (mut name, mut next) = if tokens.is(start, "(") {
            (SqlName::default(), start)
        } else {
            tokens.qualified_name(start)
        };
        let mut alias = name.clone();
        if tokens.is(next, "(") {
            (name, next) = (SqlName::default(), tokens.close(next) + 1);
        }
        if next < end && !tokens.is_any(next, "on using indexed not") {
            next = tokens.skip(next, "as") + 1;
            alias = tokens.name(next - 1);
        }
        let on = tokens.find(next..end, "on").map_or("", |on| tokens.text(on + 1..end));
        let source = Self {
            name,
            subquery: tokens
                .is_subquery(start)
                .then(|| tokens.text(tokens.inside(start)).to_owned()),
            alias: alias.into(),
            on: split_terms(on, "and"),
            is_left_joined: joined.is_joined_by(tokens, "left"),
        };
        (source, after_index_hint(tokens, next))
    }

    /// Whether it is a table, a view or a common table expression.
    pub(super) fn is_named(&self) -> bool {
        !self.name.is_empty()
    }
}

impl Output {
    /// The columns in the list of a `SELECT`.
    pub fn parse_all(columns: &str) -> Vec<Self> {
        split_list(columns).into_iter().map(Self::parse).collect()
    }

    fn parse(text: String) -> Self {
        let sql = ParsedSql::new(&text);
        let tokens = sql.tokens();
        let last = tokens.all().end.saturating_sub(1);
        let has_keyword = tokens.is(last.wrapping_sub(1), "as");
        let is_name = (tokens.is_identifier(last) || tokens.word(last).starts_with('\''))
            && !tokens.is_any(last, "isnull notnull")
            && count_open_cases(&tokens, 0..last) == 0;
        if has_keyword || is_name && !tokens.expects_operand(last) {
            let expression = tokens.text(0..last - usize::from(has_keyword)).to_owned();
            return Self {
                expression,
                name: tokens.name(last).to_ascii_lowercase().into(),
                has_alias: true,
            };
        }
        let name = ColumnName::parse(&text).map_or_default(|column| column.name);
        Self { expression: text, name, has_alias: false }
    }

    /// If it is `*` or `table.*`, that as a column with the name `*`.
    pub fn star(&self) -> Option<ColumnName> {
        let tokens = Tokens::new(&self.expression).ok()?;
        let last = tokens.all().last().filter(|last| tokens.is(*last, "*"))?;
        Some(ColumnName::ending_at(&tokens, last))
    }
}

/// The number of `CASE` expressions that begin in `span` and end after it.
fn count_open_cases(tokens: &Tokens<'_>, span: Span) -> usize {
    tokens.outer(span).fold(0, |open, at| step_cases(tokens, at, open))
}

/// How many `CASE` expressions are open after token `at`, if `open` are before it.
pub(super) fn step_cases(tokens: &Tokens<'_>, at: usize, open: usize) -> usize {
    let closes = tokens.is(at, "end") && !tokens.expects_operand(at);
    (open + usize::from(tokens.is(at, "case"))).saturating_sub(usize::from(closes))
}

impl ColumnName {
    pub fn parse(sql: &str) -> Option<Self> {
        let tokens = Tokens::new(sql).ok()?;
        tokens.column_name(&tokens.all())?;
        Some(Self::ending_at(&tokens, tokens.unwrapped(tokens.all()).end - 1))
    }

    fn ending_at(tokens: &Tokens<'_>, last: usize) -> Self {
        let lower = |at: usize| SqlName::from(tokens.name(at).to_ascii_lowercase());
        let qualifier = tokens.is(last.wrapping_sub(1), ".").then(|| lower(last.wrapping_sub(2)));
        Self { qualifier, name: lower(last) }
    }

    /// Whether it is a column of `NEW` or `OLD`, given that it is in a trigger.
    pub fn is_of_trigger_row(&self) -> bool {
        matches!(self.qualifier.as_deref(), Some("new" | "old"))
    }

    /// Whether it may belong to the table that is called `alias`.
    pub fn fits(&self, alias: &str) -> bool {
        self.qualifier.as_ref().is_none_or(|qualifier| qualifier == alias)
    }

    /// The two columns of a term that compares them by one of `signs`.
    pub fn parse_pair(term: &str, signs: &str) -> Option<[Self; 2]> {
        let tokens = Tokens::new(term).ok()?;
        let sign = tokens.find(tokens.all(), signs)?;
        let side = |span: Span| Self::parse(tokens.text(span));
        Some([side(0..sign)?, side(sign + 1..tokens.all().end)?])
    }

    /// The pairs of columns that a term requires to be equal: one, or those of two row values.
    pub fn parse_equated(term: &str) -> Vec<[Self; 2]> {
        let Ok(tokens) = Tokens::new(term) else { return Vec::new() };
        let Some(sign) = tokens.find(tokens.all(), "= == is") else { return Vec::new() };
        let [left, right] = [0..sign, sign + 1..tokens.all().end].map(|side| {
            let items = tokens.items(tokens.unwrapped(side)).into_iter();
            items.map(|item| Self::parse(tokens.text(item))).collect::<Option<Vec<_>>>()
        });
        let pairs =
            left.zip(right).into_iter().flat_map(|(left, right)| left.into_iter().zip(right));
        pairs.map(<[Self; 2]>::from).collect()
    }
}

impl Membership {
    pub fn parse(term: &str) -> Option<Self> {
        let tokens = Tokens::new(term).ok()?;
        let (start, keyword) = (tokens.skip(0, "not"), tokens.find(tokens.all(), "in")?);
        let end = keyword - usize::from(tokens.is(keyword.wrapping_sub(1), "not"));
        let items = tokens.items(tokens.unwrapped(start..end));
        let first = tokens.text(items.first()?.clone());
        Some(Self {
            left: if items.len() == 1 { first } else { tokens.text(start..end) }.to_owned(),
            column: ColumnName::parse(first)?,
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
    let Span { start, end } = tokens.unwrapped(tokens.all());
    let name = tokens.call(start).filter(|_| tokens.close(start + 1) + 1 == end)?;
    Some((name, tokens.text(tokens.inside(start + 1))))
}

/// An expression without the parentheses around all of it.
pub fn unwrap_parentheses(expression: &str) -> &str {
    Tokens::new(expression).map_or(expression, |tokens| tokens.text(tokens.unwrapped(tokens.all())))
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
        let operands = split_operands(&tokens, span, operator);
        match &operands[..] {
            [only] => {
                terms.extend((!only.is_empty()).then(|| tokens.text(only.clone()).to_owned()));
            }
            _ => waiting.extend(operands.into_iter().rev()),
        }
    }
    terms
}

/// The operands, with their own parentheses, if `operator` is the outermost of a condition. Otherwise the condition without its
/// parentheses. The `operator` is `and` or `or`.
pub fn split_operands(tokens: &Tokens<'_>, condition: Span, operator: &str) -> Vec<Span> {
    let whole = tokens.unwrapped(condition);
    let (mut all, mut start, mut cases, mut betweens) = (Vec::new(), whole.start, 0, 0_u32);
    for at in tokens.outer(whole.clone()) {
        cases = step_cases(tokens, at, cases);
        match tokens.word(at).to_ascii_lowercase().as_str() {
            _ if cases > 0 => {}
            "between" => betweens += 1,
            "and" if betweens > 0 => betweens -= 1,
            word if word == operator => all.push(std::mem::replace(&mut start, at + 1)..at),
            "or" => return Vec::from([whole]),
            _ => {}
        }
    }
    all.push(start..whole.end);
    all
}

/// The condition that all `terms` hold.
pub fn join_terms(terms: &[String]) -> String {
    if terms.is_empty() { "1".to_owned() } else { format!("({})", terms.join(") AND (")) }
}

/// An expression without subqueries, with `alias` and its dot removed from before its columns.
pub fn unqualify(expression: &str, alias: &str) -> String {
    let Ok(tokens) = Tokens::new(expression) else { return expression.to_owned() };
    tokens.replaced(find_qualifiers(&tokens, alias).map(|bytes| (bytes, " ".to_owned())).collect())
}

/// The bytes of each `alias.` or `schema.alias.` before a column.
pub fn find_qualifiers(tokens: &Tokens<'_>, alias: &str) -> impl Iterator<Item = Range<usize>> {
    let is_qualifier = move |at: &usize| {
        tokens.is(at + 1, ".") && !tokens.is(at + 3, ".") && tokens.name(*at) == alias
    };
    tokens.all().filter(is_qualifier).map(|at| {
        let start = if tokens.is(at.wrapping_sub(1), ".") { at.saturating_sub(2) } else { at };
        tokens.bytes(&(start..at + 2))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_that_are_names_separate_nothing() {
        let sql = "SELECT ALL a + end b, (main.t.c), t.'d', x COLLATE nocase, like m, a end, CASE WHEN a THEN end END \
                   FROM t AS left JOIN u ON u.right = left LEFT OUTER JOIN v natural_v \
                   WHERE CASE WHEN end > 1 AND a THEN 1 END AND (a BETWEEN 1 AND 2 AND (b OR c))";
        let select = Select::parse(sql).expect("a select");
        let names: Vec<String> = select.outputs().into_iter().map(|one| one.name.into()).collect();
        assert_eq!(names, ["b", "c", "d", "", "m", "end", ""]);
        let sources = select.sources.iter().map(|one| (&*one.alias, one.is_left_joined));
        assert!(sources.eq([("left", false), ("u", false), ("natural_v", true)]));
        assert_eq!(select.sources[1].on, ["u.right = left"]);
        assert_eq!(
            select.conditions,
            ["CASE WHEN end > 1 AND a THEN 1 END", "a BETWEEN 1 AND 2", "b OR c"]
        );
    }

    #[test]
    fn a_qualifier_goes_with_its_schema() {
        assert_eq!(unqualify("main.t.a+'T'.b+u.t", "t"), " a+ b+u.t");
    }
}
