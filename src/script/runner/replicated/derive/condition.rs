//! Reads the `WHERE` clause of a fill: which of its terms only ask that the cell is still empty.

use crate::db::{Affinity, Datum, default_value};
use crate::migration::script::ParsedSql;
use crate::migration::translated::end_of_literal;
use crate::text::tokens::{Span, Tokens};

/// Which empty cells a statement asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Emptiness {
    pub null: bool,
    pub default: bool,
}

/// The column that is filled.
pub(super) struct Cell<'c> {
    pub name: &'c str,
    pub affinity: Affinity,
    pub default: Option<&'c Datum>,
}

/// An `UPDATE` whose expressions name their columns without the table or its alias.
pub(super) fn without_qualifiers(sql: &ParsedSql) -> ParsedSql {
    let (tokens, clauses) = (sql.tokens(), sql.clauses());
    let own = clauses.alias.as_ref().unwrap_or(&clauses.table);
    let is_own = |at: &usize| tokens.is(at + 1, ".") && tokens.name(*at).eq_ignore_ascii_case(own);
    let removal = |at: usize| (tokens.bytes(&(at..at + 2)), " ".to_owned());
    sql.edited(tokens.all().filter(is_own).map(removal).collect())
}

impl Cell<'_> {
    /// Splits `condition` into its test for an empty cell, and the rest.
    pub fn split(&self, condition: &str) -> (Option<Emptiness>, Option<String>) {
        let parsed = ParsedSql::new(condition);
        let tokens = parsed.tokens();
        let whole = unwrapped(&tokens, tokens.all());
        let is_disjunction = operands(&tokens, whole.clone(), "or").len() > 1;
        let terms = if is_disjunction { vec![whole] } else { operands(&tokens, whole, "and") };

        let (mut emptiness, mut rest) = (None, Vec::new());
        for term in terms {
            match self.read_test(&tokens, term.clone()) {
                Some(test) if emptiness.is_none() => emptiness = Some(test),
                _ => rest.push(tokens.text(term)),
            }
        }
        (emptiness, (!rest.is_empty()).then(|| rest.join(" AND ")))
    }

    /// Reads `c IS NULL`, `c = DEFAULT`, or both with `OR` between them.
    fn read_test(&self, tokens: &Tokens<'_>, term: Span) -> Option<Emptiness> {
        let mut found = Emptiness::default();
        for test in operands(tokens, unwrapped(tokens, term), "or") {
            let Span { start, end } = unwrapped(tokens, test);
            tokens
                .column_name(&(start..start + 1))
                .filter(|one| one.eq_ignore_ascii_case(self.name))?;

            let is = |words| end > start + 1 && tokens.skip(start + 1, words) == end;
            if is("is null") || is("isnull") {
                found.null = true;
                continue;
            }

            let compares = tokens.is_any(start + 1, "= == is")
                && end_of_literal(tokens, start + 2) == Some(end);
            let literal = compares.then(|| tokens.text(start + 2..end))?;
            default_value(self.affinity, Some(literal)).filter(|one| Some(one) == self.default)?;
            found.default = true;
        }
        Some(found)
    }
}

/// `span` without the parentheses around all of it.
fn unwrapped(tokens: &Tokens<'_>, mut span: Span) -> Span {
    while tokens.is(span.start, "(")
        && !tokens.is_subquery(span.start)
        && tokens.close(span.start) + 1 == span.end
    {
        span = tokens.inside(span.start);
    }
    span
}

/// The operands of `AND` or `OR` in `span`. One inside `CASE` or of a `BETWEEN` separates nothing.
fn operands(tokens: &Tokens<'_>, span: Span, operator: &str) -> Vec<Span> {
    let (mut all, mut start, mut cases, mut betweens) = (Vec::new(), span.start, 0_u32, 0_u32);
    for at in tokens.outer(span.clone()) {
        if tokens.is(at, "case") {
            cases += 1;
        } else if cases > 0 {
            cases -= u32::from(tokens.is(at, "end"));
        } else if tokens.is(at, "between") {
            betweens += 1;
        } else if betweens > 0 {
            betweens -= u32::from(tokens.is(at, "and"));
        } else if tokens.is(at, operator) {
            all.push(std::mem::replace(&mut start, at + 1)..at);
        }
    }
    all.push(start..span.end);
    all
}
